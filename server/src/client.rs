//! Recognises and parses a command line for the [client](basalt_client): that of the binary under the
//! name `mc`, or one of the client's commands after `basalt`.

pub(crate) mod switches;

use std::ffi::{OsStr, OsString};
use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;

use basalt_client::{FULL_CLIENT, Flags, Program};
use clap::error::ErrorKind;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};

use crate::cli::{GlobalFlags, help};
use crate::ready::Ready;

/// The top-level commands of `mc` that this client lacks.
const NOT_INCLUDED: [&str; 15] = [
    "batch",
    "cors",
    "encrypt",
    "get",
    "head",
    "idp",
    "legalhold",
    "ping",
    "put",
    "replicate",
    "retention",
    "sql",
    "tree",
    "undo",
    "watch",
];

const UNKNOWN: [ErrorKind; 3] = [
    ErrorKind::InvalidSubcommand,
    ErrorKind::UnknownArgument,
    ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand,
];

#[derive(Parser, Debug)]
#[command(
    name = "mc",
    version = crate::version::full(),
    about = "Basalt's client for S3 stores, which takes the arguments of MinIO's mc",
    args_override_self = true,
    max_term_width = crate::cli::HELP_COLUMNS
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    flags: Flags,
}

#[derive(Subcommand, Debug)]
enum Command {
    #[command(flatten)]
    Client(Box<basalt_client::Command>),
    /// Wait until a server can serve requests
    Ready(Ready),
}

/// The result of a client's command line.
pub enum Outcome {
    Ended(ExitCode),
    /// `mc ready`, which the server's command of that name serves.
    Ready(Ready, GlobalFlags),
}

/// The client's commands, for the help, the completions and the man pages of `basalt`.
pub(crate) fn commands() -> impl Iterator<Item = clap::Command> {
    let all = basalt_client::Command::augment_subcommands(clap::Command::new("basalt"));
    Vec::from_iter(all.get_subcommands().cloned()).into_iter()
}

/// `None` if the command line is not for the client.
pub fn program(arguments: &[OsString]) -> Option<Program> {
    let (name, arguments) = arguments.split_first()?;
    if Path::new(name).file_name() == Some(OsStr::new("mc")) {
        return Some(Program::Mc);
    }
    let (mut words, mut is_value) = (Vec::new(), false);
    for word in arguments.iter().map(|word| word.to_string_lossy()) {
        let is_flag = word.starts_with('-');
        let takes_value = matches!(&*word, "-C" | "--config-dir" | "-S" | "--certs-dir");
        if !std::mem::replace(&mut is_value, takes_value) && !is_flag {
            words.push(word);
        }
    }
    let is_for_server = || crate::cli::Cli::read([name].into_iter().chain(arguments)).is_ok();
    let is_for_client = match (words.first()?.as_ref(), words.len()) {
        // Without arguments, `version` prints the version of the program.
        ("version", 1) => false,
        // The server's flags may come first, and their values may be any word.
        (first, _) if arguments[0] != first && is_for_server() => false,
        (first, _) => {
            let is_named = |it: clap::Command| {
                it.get_name() == first || it.get_all_aliases().any(|it| it == first)
            };
            NOT_INCLUDED.contains(&first) || commands().any(is_named)
        }
    };
    is_for_client.then_some(Program::Basalt)
}

pub fn run(program: Program, arguments: Vec<OsString>) -> Outcome {
    let name = if program == Program::Mc { "mc" } else { "basalt" };
    let command = help::grouped(Cli::command().name(name).bin_name(name));
    let switches::Rewritten { arguments, unset } = switches::rewrite(arguments, &command);
    let command =
        command.mut_args(|flag| if unset.contains(flag.get_id()) { flag.env(None) } else { flag });
    let parsed = command.try_get_matches_from(arguments);
    match parsed.and_then(|matches| Cli::from_arg_matches(&matches)) {
        Ok(Cli { command: Command::Client(command), flags }) => {
            Outcome::Ended(basalt_client::run(program, flags, *command))
        }
        Ok(Cli { command: Command::Ready(mut ready), flags }) => {
            ready.insecure |= flags.insecure;
            ready.aliases = flags.config_dir;
            Outcome::Ready(
                ready,
                GlobalFlags { json: flags.json, quiet: flags.quiet, ..GlobalFlags::default() },
            )
        }
        Err(error) => {
            // There is nowhere left to report a closed output to.
            let _ = error.print();
            if UNKNOWN.contains(&error.kind()) {
                let _ = writeln!(io::stderr(), "remedy: {FULL_CLIENT}");
            }
            Outcome::Ended(if error.use_stderr() {
                program.exit_code(true)
            } else {
                ExitCode::SUCCESS
            })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_definition_passes_claps_checks() {
        Cli::command().debug_assert();
    }

    #[test]
    fn the_commands_of_the_server_keep_their_meaning() {
        let program = |line: &str| program(&Vec::from_iter(line.split(' ').map(OsString::from)));
        for line in [
            "basalt",
            "basalt version",
            "basalt --json version",
            "basalt ready",
            "basalt server cp",
            "minio -C config server /data",
            "minio --log-dir admin server /data",
            "basalt help cp",
        ] {
            assert_eq!(program(line), None, "{line}");
        }
        for line in [
            "basalt version enable a/b",
            "basalt -C dir --json ls a",
            "basalt policy get a/b",
            "basalt mv a b",
        ] {
            assert_eq!(program(line), Some(Program::Basalt), "{line}");
        }
        assert_eq!(program("/usr/bin/mc server"), Some(Program::Mc));
    }
}
