//! The command line: `basalt server`, the drive commands and the documentation commands.
//! [`crate::client`] reads the commands of the S3 client.
//!
//! Flags shared with MinIO have MinIO's meaning. [`minio_flags`] lists MinIO's other flags.

pub(crate) mod help;
pub mod minio_flags;
mod minio_syntax;

use std::iter;
use std::path::{Path, PathBuf};

use basalt_cluster::drives::DATA_FILE;
use basalt_config::confirmation::StartupCheck;
use basalt_config::environment::VARIABLES;
use basalt_config::environment::value_files::WITH_FILE;
use clap::{ArgMatches, Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use clap_complete::Shell;

use crate::minio::Minio;
use minio_flags::{MINIO_FLAGS, MinioFlag};

/// The fixed width at which help text wraps, so that it looks the same everywhere.
pub(crate) const HELP_COLUMNS: usize = 100;
/// The man page lists the client's commands after the server's.
const CLIENT_DISPLAY_ORDER: usize = 100;

#[derive(Parser, Debug)]
#[command(
    name = "basalt",
    version = crate::version::full(),
    about = "An S3-compatible, erasure-coded object store",
    args_override_self = true,
    max_term_width = HELP_COLUMNS
)]
pub struct Cli {
    #[command(subcommand)]
    pub command: Command,
    #[command(flatten)]
    pub global: GlobalFlags,
}

/// Flags that are accepted before or after the subcommand.
#[derive(Args, Clone, Default, Debug)]
pub struct GlobalFlags {
    /// Log as JSON, one object per line
    #[arg(long, global = true)]
    pub json: bool,
    /// Print no start-up information
    #[arg(long, global = true)]
    pub quiet: bool,
    /// Leave addresses and credentials out of the start-up information
    #[arg(long, global = true)]
    pub anonymous: bool,
    /// Directory with public.crt and private.key; if they exist, the server uses HTTPS instead of
    /// HTTP. Subdirectories may hold more pairs [default: ~/.minio/certs]
    #[arg(long, short = 'S', global = true, value_name = "DIR")]
    pub certs_dir: Option<PathBuf>,
}

#[derive(Subcommand, Debug)]
pub enum Command {
    /// Serve objects from the drives of this node
    Server(Server),
    /// Check this machine's network cards, drives and limits, and print how to fix them
    #[command(
        after_help = "Changes nothing. Exit codes: 0 at most warnings, 1 errors, 2 invalid arguments."
    )]
    Doctor(Doctor),
    /// Wait until a server can serve requests; for health checks
    Ready(crate::ready::Ready),
    /// Copy a running one-node deployment as of one moment
    Backup(crate::backup::Backup),
    /// Put a backup onto the drives of a stopped server, or verify it
    Restore(crate::restore::Restore),
    /// Show the contents of a drive that is not in use
    Inspect(Inspect),
    /// Copy the objects on stopped or damaged drives into a directory
    #[command(after_help = EXPORT_NOTES)]
    Export(Export),
    /// Mark drives as lost and heal onto their empty replacements
    #[command(after_help = REPLACE_NOTES)]
    Replace(Replace),
    /// Give up a lost erasure set and its objects, and start it again on empty drives
    #[command(after_help = GIVE_UP_SET_NOTES)]
    GiveUpSet(GiveUpSet),
    /// Check, revert or convert a takeover of MinIO's drives
    #[command(subcommand, after_help = crate::minio::NOTES)]
    Minio(Minio),
    /// Check for environment files that systemd would misread
    CheckDefaults {
        /// Files such as /etc/default/basalt; missing files are skipped
        #[arg(value_name = "FILE", required = true)]
        files: Vec<PathBuf>,
    },
    /// Measure the drives, network and S3 speed of a running cluster
    Bench(crate::bench::Bench),
    /// Print a shell completion script
    Completion { shell: Shell },
    /// Generate man pages or the settings reference
    #[command(subcommand, hide = true)]
    Manual(Manual),
    /// Print the version; with enable, suspend or info, manage the versioning of a bucket
    Version,
}

#[derive(Subcommand, Debug)]
pub enum Manual {
    /// Print the reference of flags, variables and settings, in Markdown
    Settings,
    /// Write man pages into a directory
    Pages { directory: PathBuf },
}

#[derive(Args, Clone, Default, Debug)]
pub struct Server {
    /// One directory or block device per drive; for several nodes, the same list of URLs on every
    /// node. {1...4} expands to 1 to 4. Each argument with a range is a separate pool; arguments
    /// without ranges form one pool
    #[arg(value_name = "DIR")]
    pub drives: Vec<String>,
    /// YAML file with pools, addresses and more, in MinIO's format; overrides DIR and the flags
    #[arg(long, value_name = "FILE")]
    pub config: Option<String>,
    /// Deprecated: look for certificates in DIR/certs or DIR, unless --certs-dir is given
    #[arg(long, short = 'C', value_name = "DIR")]
    pub config_dir: Option<PathBuf>,
    /// Listen address for S3 clients [default: :9000]
    #[arg(long, value_name = "HOST:PORT")]
    pub address: Option<String>,
    /// Listen address for the console [default: port 62000 if S3 uses 9000, or else one from
    /// 61000 to 64999; a free port if that is taken]
    #[arg(long, value_name = "HOST:PORT")]
    pub console_address: Option<String>,
    /// Separate listen address for other nodes; all nodes must use the same port [default: the S3
    /// address]
    #[arg(long, value_name = "HOST:PORT")]
    pub peer_address: Option<String>,
    /// Let an empty directory on tmpfs or overlay replace a lost drive, or join as a new pool
    #[arg(long)]
    pub allow_buffered: bool,
    /// Skip the MD5 of uploads without Content-MD5, and give them a random ETag
    #[arg(long)]
    pub no_compat: bool,
    /// Start despite a check for a likely mistake; the error message names the check
    #[arg(long, value_name = "WORD", value_delimiter = ',')]
    pub confirm: Vec<StartupCheck>,
    /// Take over MinIO's drives despite a difference that `basalt minio check` names, as KIND or
    /// KIND/SUBJECT; can be repeated
    #[arg(long, value_name = "NAME")]
    pub accept: Vec<String>,
    /// Serve what can be verified on damaged or incomplete drives: read-only, to root alone, and
    /// without a quorum. DIR may be any drives of a deployment, in any order
    #[arg(long)]
    pub rescue: bool,
    /// The given flags that Basalt does not implement.
    #[arg(skip)]
    pub minio_flags: Vec<MinioFlag>,
}

#[derive(Args, Clone, Debug)]
pub struct Doctor {
    /// The drives, as given to the server [default: BASALT_VOLUMES]
    #[arg(value_name = "DIR")]
    pub drives: Vec<String>,
    /// The server's YAML file, instead of the drives [default: BASALT_CONFIG]
    #[arg(long, value_name = "FILE", conflicts_with = "drives")]
    pub config: Option<String>,
}

#[derive(Args, Clone, Debug)]
pub struct Inspect {
    /// The drive's directory or block device
    #[arg(value_name = "DRIVE")]
    pub drive: PathBuf,
    /// Show only this object
    #[arg(long, value_name = "BUCKET/KEY")]
    pub key: Option<String>,
    /// Read everything and verify every checksum
    #[arg(long)]
    pub verify: bool,
}

#[derive(Args, Clone, Debug)]
pub struct Export {
    /// Any drives of one deployment, in any order. {1...4} expands to 1 to 4
    #[arg(value_name = "DRIVE", required = true)]
    pub drives: Vec<String>,
    /// A new or empty directory, or that of an earlier export, which is then resumed
    #[arg(long, value_name = "DIRECTORY")]
    pub to: PathBuf,
    /// Also copy noncurrent versions, into _basalt/versions
    #[arg(long)]
    pub versions: bool,
    /// Write each object's headers, tags and retention to _basalt/metadata.jsonl
    #[arg(long)]
    pub metadata: bool,
    /// File with the keys of SSE-C objects, one on each line, in base64 or hexadecimal
    #[arg(long, value_name = "FILE")]
    pub customer_keys: Option<PathBuf>,
}

#[derive(Args, Clone, Debug)]
pub struct Replace {
    /// Empty directories or block devices of the replacement drives on this machine
    #[arg(value_name = "DIR", required = true)]
    pub drives: Vec<PathBuf>,
}

#[derive(Args, Clone, Debug)]
pub struct GiveUpSet {
    /// Empty directories or block devices at all of the set's paths on this machine
    #[arg(value_name = "DIR", required = true)]
    pub drives: Vec<PathBuf>,
    /// Accept that the set's objects are lost
    #[arg(long, value_name = "WORD", value_parser = ["data-loss"])]
    pub confirm: Option<String>,
}

const EXPORT_NOTES: &str = "\
Writes nothing to the drives, and needs no quorum. For encrypted objects, set the server's master
key or key service in the environment. _basalt/report.txt names what is lost or may be out of date.
See docs/operating/rescue.md.

Exit codes: 0 everything is exported, 1 the report names problems or the export stopped, 2 invalid
arguments.";

const GIVE_UP_SET_NOTES: &str = "\
Use this only if more than half of a set's drives are permanently lost; otherwise use `basalt
replace`. First save what is left with `basalt export` or `basalt server --rescue`. Run this on
every node of the set. It cannot be undone. See docs/operating/lost-set.md.";

const REPLACE_NOTES: &str = "\
The server heals a swapped drive automatically. If several drives are missing, or the server has
just started, an empty directory may instead be a drive that is not mounted yet. The server then
waits, logs the path and asks for this command. After the command, the server heals each new drive
as far as the other drives hold its data. If you find the old drive before healing ends, put it
back: it rejoins its erasure set.";

impl Cli {
    /// Parses the command line. Syntax errors and `--help` are returned as errors for clap to print.
    pub fn read<I, T>(arguments: I) -> Result<Self, clap::Error>
    where
        I: IntoIterator<Item = T>,
        T: Into<std::ffi::OsString> + Clone,
    {
        let arguments = arguments.into_iter().map(Into::into).collect();
        let arguments = minio_syntax::rewrite(arguments, &server_command());
        let all = command();
        let arguments = crate::client::switches::rewrite(arguments, &all).arguments;
        let matches = all.try_get_matches_from(arguments)?;
        if let Some(question) = question_among_drives(&matches) {
            return Err(command().try_get_matches_from(question).expect_err("clap answers it"));
        }
        let mut cli = Self::from_arg_matches(&matches)?;
        let server = match &mut cli.command {
            Command::Server(server) => server,
            Command::Minio(Minio::Check(check)) => {
                check.server.rescue = false;
                &mut check.server
            }
            _ => return Ok(cli),
        };
        let innermost =
            iter::successors(Some(&matches), |outer| Some(outer.subcommand()?.1)).last();
        let is_given = |flag: &MinioFlag| innermost.is_some_and(|matches| flag.is_given(matches));
        server.minio_flags = MINIO_FLAGS.into_iter().filter(is_given).collect();
        Ok(cli)
    }
}

/// The command line that `basalt server help` and the like stand for, unless a drive of that name exists.
fn question_among_drives(matches: &ArgMatches) -> Option<Vec<&str>> {
    let (name, matches) = matches.subcommand()?;
    let words = ["drives", "drive"].iter().find_map(|id| matches.try_get_raw(id).ok()?)?;
    let is_drive = |word: &str| Path::new(word).join(DATA_FILE).exists();
    words.filter_map(|word| word.to_str()).find_map(|word| match word {
        "help" if !is_drive(word) => Some(vec!["basalt", name, "--help"]),
        "version" if !is_drive(word) => Some(vec!["basalt", "--version"]),
        _ => None,
    })
}

/// All commands, including those that [`crate::client`] parses. Reading one of those here fails.
pub(crate) fn with_client_commands() -> clap::Command {
    let listed = crate::client::commands().filter(|command| command.get_name() != "version");
    Cli::command().subcommands(listed.map(|command| command.display_order(CLIENT_DISPLAY_ORDER)))
}

pub(crate) fn command() -> clap::Command {
    let with_hidden = |command: clap::Command| command.args(MINIO_FLAGS.map(MinioFlag::argument));
    help::grouped(with_client_commands())
        .mut_subcommand("server", |server| with_hidden(server.after_help(server_notes())))
        .mut_subcommand("minio", |minio| {
            minio.mut_subcommand("check", |check| {
                with_hidden(check).mut_arg("rescue", |flag| flag.hide(true))
            })
        })
}

/// `basalt server`, including the global flags.
pub(crate) fn server_command() -> clap::Command {
    let mut command = command();
    command.build();
    command.find_subcommand("server").expect("it is declared").clone()
}

fn server_notes() -> String {
    let variables: String =
        VARIABLES.iter().map(|(name, meaning)| format!("  {name:<24} {meaning}\n")).collect();
    let with_file =
        WITH_FILE.chunks(5).map(|names| names.join(" ")).collect::<Vec<_>>().join("\n  ");
    format!(
        "\
Examples:
  One drive:
    basalt server /mnt/data

  Four drives in one erasure set; with the default parity, reads survive the loss of any two:
    basalt server /mnt/drive{{1...4}}

  Sixteen drives with parity 6:
    BASALT_STORAGE_CLASS_STANDARD=EC:6 basalt server /mnt/drive{{1...16}}

  Four nodes with four drives each; run this on every node, with the same root credentials:
    basalt server http://node{{1...4}}:9000/mnt/drive{{1...4}}

  With MinIO's unit and environment file (/etc/default/minio), unchanged:
    basalt server $MINIO_OPTS $MINIO_VOLUMES

  On the drives of a stopped MinIO, keeping its objects, users and settings (see `basalt minio`):
    basalt server --confirm minio /mnt/drive{{1...4}}

  A trial in memory, where nothing is kept:
    basalt server /dev/shm/data

Environment (each as BASALT_NAME or MINIO_NAME; BASALT_ takes precedence):
{variables}
NAME_FILE names a file with the value, and is also looked up in /run/secrets. NAME is one of:
  {with_file}

MINIO_OPTS is for the unit file, which puts it on the command line; the server itself does not read
it. Without ROOT_USER and ROOT_PASSWORD, the first start generates both and stores them in the file
.basalt-root-NAME beside the first drive, where NAME is the name of its directory, or in
.basalt-root on a container's volume. Both must be set for a deployment of several nodes, and for a
node whose first drive is in /dev.

Exit codes: 0 stopped on request, 1 problem with the machine (a drive, a port, a file),
2 invalid command line or environment."
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(arguments: &[&str]) -> Result<Cli, clap::Error> {
        Cli::read(std::iter::once("basalt").chain(arguments.iter().copied()))
    }

    fn server(arguments: &[&str]) -> (Server, GlobalFlags) {
        match read(arguments).unwrap() {
            Cli { command: Command::Server(server), global } => (server, global),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn the_command_definition_passes_claps_checks() {
        command().debug_assert();
    }

    #[test]
    fn flags_are_accepted_in_any_position() {
        let (after, _) = server(&["server", "/data", "--address", ":9100"]);
        let (before, global) = server(&["--json", "server", "--address=:9100", "/data"]);
        assert_eq!(after.address, before.address);
        assert_eq!(after.drives, ["/data"]);
        assert!(global.json);
        let (_, global) = server(&["server", "-S", "/certs", "--quiet", "--anonymous", "/data"]);
        assert_eq!(global.certs_dir, Some("/certs".into()));
        assert!(global.quiet && global.anonymous && !global.json);
    }

    #[test]
    fn unimplemented_minio_flags_are_recorded() {
        let (given, _) = server(&["server", "--memlimit", "4GiB", "--no-compat", "/data"]);
        assert_eq!(Vec::from_iter(given.minio_flags.iter().map(|flag| flag.name)), ["memlimit"]);
        assert!(given.no_compat);
        assert_eq!(given.drives, ["/data"]);
        assert!(server(&["server", "--interface=", "/data"]).0.minio_flags.is_empty());
    }

    /// The lists are those of MinIO's releases of 2025, including hidden flags.
    #[test]
    fn every_flag_of_minio_is_read() {
        let switches = "anonymous compat json log-compress no-compat quiet";
        let with_values = "address certs-dir S config config-dir C conn-user-timeout console-address \
            crossdomain-xml dns-cache-ttl ftp idle-timeout interface listeners log-dir log-prefix \
            log-size max-idle-conns-per-host memlimit read-header-timeout recv-buf-size \
            send-buf-size sftp shutdown-timeout";
        for (names, value) in [(switches, None), (with_values, Some("1"))] {
            for flag in names.split(' ').map(|name| format!("--{name}")) {
                let flag = Vec::from_iter([flag.as_str()].into_iter().chain(value));
                let line = [&["minio"], &flag[..], &["server"], &flag[..], &["/data"]].concat();
                assert_eq!(server(&line).0.drives, ["/data"], "{line:?}");
                assert!(read(&[&["minio", "check"], &flag[..]].concat()).is_ok(), "{flag:?}");
            }
        }
    }

    #[test]
    fn unknown_flags_name_the_near_match() {
        let error = read(&["server", "--adress", ":9000", "/data"]).unwrap_err().to_string();
        assert!(error.contains("--adress") && error.contains("'--address'"), "{error}");
        assert!(read(&["serve", "/data"]).unwrap_err().to_string().contains("server"));
    }

    #[test]
    fn inspect() {
        let Cli { command: Command::Inspect(inspect), .. } =
            read(&["inspect", "/mnt/d1", "--key", "photos/a/b.jpg", "--verify"]).unwrap()
        else {
            panic!("inspect");
        };
        assert_eq!(inspect.drive, PathBuf::from("/mnt/d1"));
        assert_eq!(inspect.key.as_deref(), Some("photos/a/b.jpg"));
        assert!(inspect.verify);
    }
}
