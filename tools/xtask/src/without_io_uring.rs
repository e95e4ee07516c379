//! `cargo xtask without-io-uring`: runs a command where servers and tests have to fall back to epoll.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use basalt_harness::{Denial, forbid_io_uring};
use clap::Args;

use crate::verdict::Verdict;

#[derive(Args)]
pub(crate) struct Options {
    program: OsString,
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<OsString>,
}

/// Returns only if the command cannot start.
pub(crate) fn run(Options { program, arguments }: &Options) -> Result<Verdict> {
    forbid_io_uring(Denial::PermissionError)?;
    Err(Command::new(program).args(arguments).exec())
        .with_context(|| format!("starting {}", program.display()))
}

/// `command`, run through this task of the program `xtask`.
pub(crate) fn wrap(xtask: &Path, command: &Command) -> Command {
    let mut wrapped = Command::new(xtask);
    wrapped.args(["without-io-uring", "--"]).arg(command.get_program()).args(command.get_args());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => wrapped.env(name, value),
            None => wrapped.env_remove(name),
        };
    }
    if let Some(directory) = command.get_current_dir() {
        wrapped.current_dir(directory);
    }
    wrapped
}
