//! The client commands of the binary, such as `basalt cp` and `basalt admin info`. They take the
//! arguments of MinIO's `mc`, share its aliases, and give its exit codes and JSON fields.
//!
//! The modules depend on each other in this order:
//!
//! | | |
//! |---|---|
//! | `commands` | One module for each command: its flags, requests and output |
//! | `transfer`, `compare`, `removal` | Copy, compare and delete many files and objects |
//! | `session`, `listing`, `location` | What an argument names, and what is there |
//! | `remote`, `aliases` | Requests to one S3 store, with retries |
//! | `deletion` | The only calls that delete or replace a local file |
//! | `input`, `output`, `error`, `units`, `variables` | Text for and from the user |
//!
//! All I/O blocks, and transfers use threads. No server code runs in a client's process.

mod aliases;
mod commands;
mod compare;
mod deletion;
mod error;
mod input;
mod listing;
mod location;
mod output;
mod remote;
mod removal;
mod session;
mod transfer;
mod units;
mod variables;
mod verified;

use std::path::PathBuf;
use std::process::ExitCode;

pub use commands::Command;
pub use session::{Flags, Program};

/// The remedy for a command or flag that this client lacks.
pub const FULL_CLIENT: &str = "use a command and flags that --help lists. For others, build MinIO's mc \
    with `go install github.com/minio/mc@latest`";

pub fn run(program: Program, flags: Flags, command: Command) -> ExitCode {
    let session = session::Session::new(program, flags);
    let outcome = command.run(&session);
    match outcome {
        Ok(()) if !session.output.has_failed() => ExitCode::SUCCESS,
        Ok(()) => ExitCode::FAILURE,
        Err(error) => {
            session.output.report_fatal(&error);
            program.exit_code(error.kind == error::Kind::Usage)
        }
    }
}

/// The URL of the alias `name`, and the directory with its CAs in `CAs/`. `None` if it is not set, or
/// if the configuration cannot be read.
pub fn find_alias(config_dir: Option<PathBuf>, name: &str) -> Option<(String, PathBuf)> {
    let from_environment = || std::env::var_os("MC_CONFIG_DIR").map(PathBuf::from);
    let aliases = aliases::Aliases::new(config_dir.or_else(from_environment));
    let alias = aliases::is_valid_name(name).then(|| aliases.get(name).ok())???;
    Some((alias.url, aliases.certs_dir()))
}
