//! Generates shell completions, man pages and the settings reference from the tables that the
//! server uses, so they cannot diverge from it.

use std::fmt::Write as _;
use std::io::{self, Write as _};
use std::path::Path;

use basalt_config::catalog::{Section, Setting, Subsystem, subsystems};
use basalt_config::environment::VARIABLES;
use basalt_config::error::CommandError;
use clap::{Arg, CommandFactory};
use clap_complete::Shell;

use crate::cli::{self, Cli};

const FLAGS: &str = "\
# Settings

<!-- Made by `basalt manual settings > docs/reference/settings.md`; a test compares the two. -->

A flag overrides its variable, and a variable overrides a value stored by `mc admin config set`. Drives are the exception: the
environment overrides the command line. [Install](../getting-started/install.md#environment-files) describes environment files.

## Flags of `basalt server`

| flag | |
|---|---|
";

const ENVIRONMENT: &str = "
## Environment

Each variable is read as `BASALT_NAME` and as `MINIO_NAME`; the first takes precedence. The log names
variables that are set and have no effect.

| variable | |
|---|---|
";

const STORED: &str = "
## Runtime settings

`mc admin config set ALIAS SUBSYSTEM KEY=VALUE` stores these settings for all nodes ([Administration](../operating/administration.md#settings)).
";

pub fn print_completion(shell: Shell) {
    // Without the flags that have no effect, which would be offered though they are hidden.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "basalt", &mut script);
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

fn settings() -> String {
    let server = cli::server_command();
    let (hidden, shown): (Vec<_>, Vec<_>) = server.get_arguments().partition(|of| of.is_hide_set());
    let mut page = FLAGS.to_owned();
    page.extend(shown.into_iter().filter(|flag| flag.get_id() != "help").map(flag_row));
    let hidden = hidden.into_iter().filter_map(Arg::get_long).map(|name| format!("--{name}"));
    page += &sentence("MinIO flags that are accepted and have no effect", hidden);
    page += ENVIRONMENT;
    page.extend(VARIABLES.iter().map(|(name, meaning)| row(&[&code(name), meaning])));
    page += STORED;
    page.extend(subsystems().iter().map(section));
    page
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
    let mut text = format!("\n### `{name}`: {description}\n");
    if subsystem.has_targets() {
        let _ = writeln!(
            text,
            "\nName additional targets `{name}:NAME`; their variables end in `_NAME`."
        );
    }
    let (here, others): (Vec<&Setting>, Vec<_>) = settings.iter().partition(|one| one.has_effect());
    if !here.is_empty() {
        text += "\n| key | variable | default | |\n|---|---|---|---|\n";
    }
    for one in here {
        let variable = Section { subsystem, target: "" }.variable(one);
        text += &row(&[&code(one.key), &code(&variable), &code(one.usual), one.description]);
    }
    let (fixed, idle): (Vec<&Setting>, Vec<_>) = others.into_iter().partition(|one| one.is_fixed());
    if !idle.is_empty() {
        text += "\n| accepted without effect | why |\n|---|---|\n";
    }
    for alike in idle.chunk_by(|one, next| one.description == next.description) {
        let keys: Vec<String> = alike.iter().map(|one| code(one.key)).collect();
        text += &row(&[&keys.join(", "), alike[0].description]);
    }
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
