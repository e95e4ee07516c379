//! The error type of start-up and commands: what failed, the cause and the remedy.

use std::fmt;
use std::process::ExitCode;

/// The error category, which determines the exit code.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// The machine does not match the command line: a drive, port or file is unusable. A retry may
    /// succeed once that is fixed. Exit code 1.
    Machine,
    /// The command line or the environment is wrong, and will be until it is changed. Exit code 2,
    /// the same as for an unknown flag.
    Usage,
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub struct CommandError {
    pub kind: Kind,
    pub what: String,
    pub cause: String,
    pub remedy: String,
}

impl CommandError {
    /// The form for API responses and the log.
    pub fn one_line(&self) -> String {
        format!("{}: {}; {}", self.what, self.cause, self.remedy)
    }

    pub fn usage(
        what: impl Into<String>,
        cause: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        Self { kind: Kind::Usage, what: what.into(), cause: cause.into(), remedy: remedy.into() }
    }

    pub fn machine(
        what: impl Into<String>,
        cause: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        Self { kind: Kind::Machine, what: what.into(), cause: cause.into(), remedy: remedy.into() }
    }

    pub fn exit_code(&self) -> ExitCode {
        match self.kind {
            Kind::Machine => ExitCode::from(1),
            Kind::Usage => ExitCode::from(2),
        }
    }
}

impl fmt::Display for CommandError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "error: {}", self.what)?;
        writeln!(f, "cause: {}", self.cause)?;
        write!(f, "remedy: {}", self.remedy)
    }
}
