//! Rewrites a command line written for MinIO into the form that clap parses.
//!
//! A container's command may begin with the word `minio`, or `silo` after a fork of MinIO. MinIO also accepts flags before `server`,
//! long flags with one hyphen, and switches written as `--quiet=true`.

use std::ffi::{OsStr, OsString};

use basalt_config::parse::is_on;
use clap::{Arg, Command};

/// Words after `--log-compress` that are its value, besides those for on and off.
const COMPRESSIONS: [&str; 7] = ["bzip2", "gz", "gzip", "lz4", "none", "xz", "zstd"];

/// `server` is the built subcommand. Command lines of other subcommands are returned unchanged.
pub(super) fn rewrite(arguments: Vec<OsString>, server: &Command) -> Vec<OsString> {
    let mut words = arguments.iter().peekable();
    let Some(program) = words.next() else { return arguments };
    let (mut is_after_minio, mut subcommand) = (false, None::<&[&str]>);
    let mut rest: Vec<OsString> = Vec::new();
    while let Some(word) = words.next() {
        if let Some((flag, value)) = find_flag(server, word) {
            let name = flag.get_long().expect("every flag has a long name");
            let takes_value = flag.get_action().takes_values();
            match value {
                Some(value) if !takes_value && is_on(value).is_ok() => {
                    rest.extend((is_on(value) == Ok(true)).then(|| format!("--{name}").into()));
                }
                // Release 0.2.0 required a value for this switch. It must not become a drive.
                _ if name == "log-compress" => {
                    let is_value = |word: &str| is_on(word).is_ok() || COMPRESSIONS.contains(&word);
                    rest.push(format!("--{name}").into());
                    words.next_if(|word| value.is_none() && word.to_str().is_some_and(is_value));
                }
                Some(value) => rest.push(format!("--{name}={value}").into()),
                None => {
                    rest.push(format!("--{name}").into());
                    rest.extend(words.next_if(|_| takes_value).cloned());
                }
            }
            continue;
        }
        match (subcommand, word.to_str()) {
            (Some(_), Some("--")) => rest.extend([word].into_iter().chain(&mut words).cloned()),
            (Some(_), _) => rest.push(word.clone()),
            (None, Some("minio" | "silo")) if !is_after_minio => is_after_minio = true,
            (None, Some("server")) => subcommand = Some(&["server"]),
            (None, Some("check")) if is_after_minio => subcommand = Some(&["minio", "check"]),
            (None, Some("--version" | "-v" | "-V")) => {
                return vec![program.clone(), "--version".into()];
            }
            (None, _) => break,
        }
    }
    let Some(subcommand) = subcommand else { return arguments };
    let subcommand = subcommand.iter().map(OsString::from);
    [program.clone()].into_iter().chain(subcommand).chain(rest).collect()
}

/// The flag that `word` names, and the value after its `=`.
fn find_flag<'a>(server: &'a Command, word: &'a OsStr) -> Option<(&'a Arg, Option<&'a str>)> {
    let word = word.to_str()?;
    let word = word.strip_prefix("--").or_else(|| word.strip_prefix('-'))?;
    let (name, value) =
        word.split_once('=').map_or((word, None), |(name, value)| (name, Some(value)));
    let is_named = |flag: &&Arg| {
        flag.get_long() == Some(name) || flag.get_short().is_some_and(|it| name.chars().eq([it]))
    };
    let mut flags = server.get_arguments().filter(|flag| flag.get_id() != "help");
    Some((flags.find(is_named)?, value))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rewritten(line: &str) -> String {
        let words = ["basalt"].into_iter().chain(line.split(' ')).map(OsString::from).collect();
        let words = rewrite(words, &crate::cli::server_command());
        words[1..].join(OsStr::new(" ")).into_string().unwrap()
    }

    #[test]
    fn command_lines_for_minio_are_rewritten() {
        for (given, expected) in [
            ("minio server /data", "server /data"),
            ("--json minio --quiet server /data", "server --json --quiet /data"),
            ("minio -S server server minio", "server --certs-dir server minio"),
            ("silo server /data", "server /data"),
            ("--no-compat server /data", "server --no-compat /data"),
            ("server /data -console-address :9001", "server /data --console-address :9001"),
            ("server -address=:1 --S=/c /data", "server --address=:1 --certs-dir=/c /data"),
            ("server --quiet=true --json=false /data", "server --quiet /data"),
            ("minio check -address :1 /data", "minio check --address :1 /data"),
            ("server --log-compress true /data", "server --log-compress /data"),
            ("server --log-compress=gzip on", "server --log-compress on"),
            ("server --log-compress gzip /data", "server --log-compress /data"),
            ("minio --version", "--version"),
            ("-v", "--version"),
        ] {
            assert_eq!(rewritten(given), expected);
        }
    }

    #[test]
    fn other_command_lines_are_unchanged() {
        for line in [
            "minio",
            "minio --help",
            "--json minio revert --offline server",
            "minio convert start http://node1:9000",
            "inspect server",
            "help server",
            "server -h",
            "server -S/certs -- -quiet",
        ] {
            assert_eq!(rewritten(line), line);
        }
    }
}
