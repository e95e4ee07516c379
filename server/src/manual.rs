//! Generates shell completions, man pages and the settings reference from the tables that the
//! server uses, so they cannot diverge from it.

use std::fmt::Write as _;
use std::io::{self, Write as _};
use std::path::Path;

use basalt_config::catalog::{Section, Setting, Subsystem, is_variable, subsystems};
use basalt_config::environment::VARIABLES;
use basalt_config::environment::value_files::WITH_FILE;
use basalt_config::error::CommandError;
use basalt_config::minio_variables::{Condition, RULES, Rule, Stop};
use clap::Arg;
use clap_complete::Shell;

use crate::cli;
use crate::cli::minio_flags::MINIO_FLAGS;

const FLAGS: &str = "\
# Settings

<!-- Made by `basalt manual settings`; a test compares the two. -->

A flag overrides its variable, and a variable overrides a value stored by `mc admin config set`. Drives are the exception: the
environment overrides the command line. The [file of `--config`](../operating/pools.md#list-pools-in-a-file) overrides both.
[Install](../getting-started/install.md#environment-files) describes environment files.

## Flags of `basalt server`

| flag | |
|---|---|
";

const ENVIRONMENT: &str = "
## Environment

Each variable is read as `BASALT_NAME` and as `MINIO_NAME`; the first takes precedence. The log names
variables that are set and have no effect. The [runtime settings](#runtime-settings) have variables too.

| variable | |
|---|---|
";

const UNSUPPORTED: &str = "
## MinIO's other flags and variables

Basalt does not start with the following, because ignoring them would weaken security or leave clients without a service. Variables are shown
without their prefix, and `…` stands for any ending. A value that begins with `env://` also stops the start.

| name | stops the start if | because | remedy |
|---|---|---|---|
";

const IGNORED: &str = "
The following variables have no effect, and the log says why. That also holds for unknown variables, and for those of the
[runtime settings](#runtime-settings) that are accepted without effect. Kubernetes' service variables, such as `MINIO_PORT`, are skipped silently.

";

const STORED: &str = "
## Runtime settings

`mc admin config set ALIAS SUBSYSTEM KEY=VALUE` stores these settings for all nodes ([Administration](../operating/administration.md#settings)).
Without a key, the command describes each key, and says why one has no effect. A subsystem that is shown with `[:NAME]` can have further
targets, whose variables end in `_NAME`. Message brokers and databases have [their own page](broker-settings.md).
";

const BROKERS: &str = "\
# Broker settings

<!-- Made by `basalt manual settings`; a test compares the two. -->

These [runtime settings](settings.md#runtime-settings) configure [message brokers and databases](../operating/brokers.md).
";

pub fn print_completion(shell: Shell) {
    // Without the flags that have no effect, which would be offered though they are hidden.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut cli::with_client_commands(), "basalt", &mut script);
    print(&script);
}

pub fn print_version() {
    print(cli::command().render_version().as_bytes());
}

pub fn print_settings() {
    print(settings().as_bytes());
}

pub fn write_pages(directory: &Path) -> Result<(), CommandError> {
    clap_mangen::generate_to(cli::command(), directory).map_err(|error| {
        let what = format!("cannot write man pages to {}", directory.display());
        CommandError::machine(
            what,
            error.to_string(),
            "name a directory that this user may write to",
        )
    })
}

fn print(text: &[u8]) {
    // A reader that wants no more (`| head`) is no failure.
    let _ = io::stdout().lock().write_all(text);
}

/// Two pages of the manual, one after the other.
fn settings() -> String {
    let server = cli::server_command();
    let shown =
        server.get_arguments().filter(|flag| !flag.is_hide_set() && flag.get_id() != "help");
    let mut page = FLAGS.to_owned();
    page.extend(shown.map(flag_row));
    page += ENVIRONMENT;
    // A name that ends in `…` stands for the variables of a subsystem.
    let own = VARIABLES.iter().filter(|(name, _)| !name.ends_with('…') && !is_variable(name));
    page.extend(own.map(|(name, meaning)| row(&[&code(name), meaning])));
    let about = "`NAME_FILE` names a [file with the value](../getting-started/install.md#secrets-in-files) of";
    page += &sentence(about, WITH_FILE.into_iter().map(str::to_owned));
    page += &unsupported();
    page += STORED;
    page.extend(subsystems().iter().filter(|one| !one.is_broker()).map(section));
    page += BROKERS;
    page.extend(subsystems().iter().filter(|one| one.is_broker()).map(section));
    page
}

fn unsupported() -> String {
    let names = |rule: &Rule| Vec::from_iter(rule.names.iter().map(|name| code(name))).join(", ");
    let mut text = UNSUPPORTED.to_owned();
    text.extend(MINIO_FLAGS.iter().filter_map(|flag| {
        let (name, refusal) = (format!("`--{}`", flag.name), flag.refusal?);
        Some(row(&[&name, "given", refusal.cause, refusal.remedy]))
    }));
    text.extend(RULES.iter().filter_map(|rule| {
        let stop = rule.stop.as_ref()?;
        Some(row(&[&names(rule), &condition(stop), rule.reason, stop.remedy]))
    }));
    let ignored = MINIO_FLAGS.iter().filter(|flag| flag.refusal.is_none());
    let ignored = ignored.map(|flag| format!("--{}", flag.name));
    text += &sentence("These flags have no effect, and the log names them", ignored);
    text += IGNORED;
    let ignored = RULES.iter().filter(|rule| rule.stop.is_none());
    text + &Vec::from_iter(ignored.map(names)).join(", ") + ".\n"
}

fn condition(stop: &Stop) -> String {
    let condition = match stop.condition {
        Condition::Set => "set".to_owned(),
        Condition::SetWith(other) => format!("set with `{other}`"),
        Condition::SetWithout(other) => format!("set without `{other}`"),
        Condition::NotOff => "not `off`".to_owned(),
        Condition::NotZero => "not `0`".to_owned(),
        Condition::ShorterThan(limit) => format!("below `{}h`", limit.as_secs() / 3600),
        Condition::AsRootWith(other) => format!("set with `{other}`, and the server runs as root"),
    };
    match stop.unless_off {
        Some(switch) => format!("{condition}, unless `{switch}` is `off`"),
        None => condition,
    }
}

fn flag_row(flag: &Arg) -> String {
    let mut help = flag.get_help().map(ToString::to_string).unwrap_or_default();
    let words: Vec<_> = flag.get_possible_values().iter().map(|of| code(of.get_name())).collect();
    if !words.is_empty() {
        let _ = write!(help, ": {}", words.join(", "));
    }
    row(&[&code(&flag.to_string()), &help])
}

fn section(subsystem: &'static Subsystem) -> String {
    let Subsystem { name, description, settings } = subsystem;
    let target = if subsystem.has_targets() { "[:NAME]" } else { "" };
    let mut text = format!("\n### `{name}{target}`: {description}\n");
    let (here, others): (Vec<&Setting>, Vec<_>) = settings.iter().partition(|one| one.has_effect());
    if !here.is_empty() {
        text += "\n| key | variable | default | |\n|---|---|---|---|\n";
    }
    for one in here {
        let variable = Section { subsystem, target: "" }.variable(one);
        text += &row(&[&code(one.key), &code(&variable), &code(one.usual), one.description]);
    }
    let (fixed, idle): (Vec<&Setting>, Vec<_>) = others.into_iter().partition(|one| one.is_fixed());
    text += &sentence("Accepted without effect", idle.iter().map(|one| one.key.to_owned()));
    let fixed = fixed.iter().map(|one| format!("{}={}", one.key, one.usual));
    text + &sentence("Fixed values", fixed)
}

fn sentence(about: &str, names: impl Iterator<Item = String>) -> String {
    let names: Vec<String> = names.map(|name| code(&name)).collect();
    if names.is_empty() { String::new() } else { format!("\n{about}: {}.\n", names.join(", ")) }
}

fn row(cells: &[&str]) -> String {
    format!("| {} |\n", cells.join(" | "))
}

fn code(text: &str) -> String {
    if text.is_empty() { String::new() } else { format!("`{text}`") }
}
