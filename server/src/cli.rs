//! The command line: `basalt server`, the drive commands and the documentation commands.
//!
//! Flags shared with MinIO have MinIO's meaning. Flags accepted only for compatibility are reported
//! at start-up. Flags that would silently mean something else are rejected.

use std::path::{Path, PathBuf};

use basalt_cluster::drives::DATA_FILE;
use basalt_config::confirmation::StartupCheck;
use basalt_config::environment::VARIABLES;
use clap::{ArgMatches, Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use clap_complete::Shell;

/// Where the help text is broken, so that it reads the same everywhere.
const HELP_COLUMNS: usize = 100;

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
    /// Check this machine's network cards, drives and limits, and print commands that fix them
    #[command(
        after_help = "Changes nothing. Exit codes: 0 at most warnings, 1 errors, 2 invalid arguments."
    )]
    Doctor(Doctor),
    /// Show the contents of a drive that is not in use
    Inspect(Inspect),
    /// Mark drives as lost and heal onto their empty replacements
    #[command(after_help = REPLACE_NOTES)]
    Replace(Replace),
    /// Give up a lost erasure set and its objects, and start it again on empty drives
    #[command(after_help = GIVE_UP_SET_NOTES)]
    GiveUpSet(GiveUpSet),
    /// Check, revert or convert a takeover of MinIO's drives
    #[command(subcommand, after_help = crate::minio::NOTES)]
    Minio(crate::minio::Minio),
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
    /// Print the version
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
    /// Listen address for S3 clients [default: :9000]
    #[arg(long, value_name = "HOST:PORT")]
    pub address: Option<String>,
    /// Listen address for the console [default: a free port]
    #[arg(long, value_name = "HOST:PORT")]
    pub console_address: Option<String>,
    /// Separate listen address for other nodes; all nodes must use the same port [default: the S3
    /// address]
    #[arg(long, value_name = "HOST:PORT")]
    pub peer_address: Option<String>,
    /// Heal lost drives onto empty directories on tmpfs or overlay, without `basalt replace`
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
    /// Flags of [`WITHOUT_EFFECT`] that were given.
    #[arg(skip)]
    pub without_effect: Vec<&'static str>,
}

#[derive(Args, Clone, Debug)]
pub struct Doctor {
    /// The drives, as given to the server [default: BASALT_VOLUMES]
    #[arg(value_name = "DIR")]
    pub drives: Vec<String>,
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

const GIVE_UP_SET_NOTES: &str = "\
Use this only if more than half of a set's drives are permanently lost; otherwise use `basalt
replace`. Run it on every node of the set. It cannot be undone. See docs/operating/lost-set.md.";

const REPLACE_NOTES: &str = "\
The server heals a swapped drive automatically. If several drives are missing, or the server has
just started, an empty directory may instead be a drive that is not mounted yet. The server then
waits, logs the path and asks for this command. After the command, the server heals each new drive
as far as the other drives hold its data. If you find the old drive before healing ends, put it
back: it rejoins its erasure set.";

/// MinIO's tuning flags, which are accepted with their values and ignored.
const WITHOUT_EFFECT: [&str; 14] = [
    "conn-user-timeout",
    "crossdomain-xml",
    "dns-cache-ttl",
    "idle-timeout",
    "log-compress",
    "log-dir",
    "log-prefix",
    "log-size",
    "max-idle-conns-per-host",
    "memlimit",
    "read-header-timeout",
    "recv-buf-size",
    "send-buf-size",
    "shutdown-timeout",
];

impl Cli {
    /// Reads the command line. Errors of it, and `--help`, are clap's to print.
    pub fn read<I, T>(arguments: I) -> Result<Self, clap::Error>
    where
        I: IntoIterator<Item = T>,
        T: Into<std::ffi::OsString> + Clone,
    {
        let matches = command().try_get_matches_from(arguments)?;
        if let Some(question) = question_among_drives(&matches) {
            return Err(command().try_get_matches_from(question).expect_err("clap answers it"));
        }
        let mut cli = Self::from_arg_matches(&matches)?;
        if let (Command::Server(server), Some(matches)) =
            (&mut cli.command, matches.subcommand_matches("server"))
        {
            server.without_effect = without_effect(matches);
        }
        Ok(cli)
    }
}

/// The command line that is meant by `basalt server help` and the like. A drive of that name stays one.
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

pub(crate) fn command() -> clap::Command {
    let hidden = |name: &'static str| clap::Arg::new(name).long(name).hide(true);
    let with_hidden = |command: clap::Command| {
        command.args(WITHOUT_EFFECT.map(|name| hidden(name).num_args(1).value_name("VALUE")))
    };
    Cli::command()
        .mut_subcommand("server", |server| with_hidden(server.after_help(server_notes())))
        .mut_subcommand("minio", |minio| minio.mut_subcommand("check", with_hidden))
}

fn without_effect(matches: &ArgMatches) -> Vec<&'static str> {
    let given = |name: &&'static str| {
        matches.value_source(name) == Some(clap::parser::ValueSource::CommandLine)
    };
    WITHOUT_EFFECT.into_iter().filter(given).collect()
}

fn server_notes() -> String {
    let variables: String =
        VARIABLES.iter().map(|(name, meaning)| format!("  {name:<24} {meaning}\n")).collect();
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
MINIO_OPTS is for the unit file, which puts it on the command line; the server itself does not read
it. Without ROOT_USER and ROOT_PASSWORD, the first start generates both and stores them in the file
.basalt-root-NAME beside the first drive, where NAME is the name of its directory. Both must be set
for a deployment of several nodes, and for a node whose first drive is in /dev.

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
    fn clap_finds_no_fault() {
        command().debug_assert();
    }

    #[test]
    fn flags_stand_anywhere() {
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
    fn flags_without_effect_are_noticed() {
        let (given, _) = server(&["server", "--memlimit", "4GiB", "--no-compat", "/data"]);
        assert_eq!(given.without_effect, ["memlimit"]);
        assert!(given.no_compat);
        assert_eq!(given.drives, ["/data"]);
        assert!(server(&["server", "/data"]).0.without_effect.is_empty());
    }

    #[test]
    fn unknown_flags_name_the_near_match() {
        let error = read(&["server", "--adress", ":9000", "/data"]).unwrap_err().to_string();
        assert!(error.contains("--adress") && error.contains("'--address'"), "{error}");
        assert!(read(&["server", "--ftp", "address=:8021", "/data"]).is_err());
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
