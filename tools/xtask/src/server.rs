//! The program, command line and environment with which a task starts a [`Server`].
//!
//! Any program with this command line works: `PROGRAM server --address HOST:PORT DRIVES`.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
pub(crate) use basalt_harness::{Server, bytes_of, free_address};

use crate::authority::Authority;
use crate::s3::{Access, Client, Credentials};
use crate::workspace::Build;

/// How many directories, and how many of them can be lost when everything is settled.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Layout {
    pub(crate) drives: usize,
    pub(crate) parity: usize,
}

impl Layout {
    pub(crate) const FOUR: Self = Self { drives: 4, parity: 2 };
    pub(crate) const SIXTEEN: Self = Self { drives: 16, parity: 4 };

    /// The one asked for, or both.
    pub(crate) fn chosen(asked: Option<Self>) -> Vec<Self> {
        asked.map_or_else(|| vec![Self::FOUR, Self::SIXTEEN], |layout| vec![layout])
    }

    /// Drives that have to live for a write: the quorum that accepts a record.
    pub(crate) fn write_quorum(self) -> usize {
        self.drives - self.drives.div_ceil(2) + 1
    }
}

impl std::str::FromStr for Layout {
    type Err = &'static str;

    fn from_str(drives: &str) -> Result<Self, Self::Err> {
        match drives {
            "4" => Ok(Self::FOUR),
            "16" => Ok(Self::SIXTEEN),
            _ => Err("4 or 16 directories"),
        }
    }
}

impl std::fmt::Display for Layout {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}+{}", self.drives - self.parity, self.parity)
    }
}

/// How to start a server; it can be started again on the same folder.
#[derive(Clone, Debug)]
pub(crate) struct Launch {
    pub(crate) program: PathBuf,
    /// Holds the drives' directories `d1`, `d2`, ... and the log.
    pub(crate) folder: PathBuf,
    /// As the command line names the drives; those of other nodes are among them.
    pub(crate) drives: Vec<String>,
    /// A program with arguments that starts the server's in its own place, as `nsenter` does.
    pub(crate) within: Vec<String>,
    pub(crate) flags: Vec<&'static str>,
    /// Beside the credentials.
    pub(crate) environment: Vec<(&'static str, String)>,
    pub(crate) layout: Layout,
    pub(crate) address: SocketAddr,
    pub(crate) credentials: Credentials,
    /// Whose certificate the server shows; without one it speaks HTTP.
    pub(crate) authority: Option<Authority>,
}

impl Launch {
    pub(crate) fn new(program: &Path, folder: &Path, layout: Layout) -> Result<Self> {
        fs::create_dir_all(folder).with_context(|| format!("creating {}", folder.display()))?;
        let folder = fs::canonicalize(folder)?;
        Ok(Self {
            program: program.to_owned(),
            drives: vec![format!("{}/d{{1...{}}}", folder.display(), layout.drives)],
            within: Vec::new(),
            flags: Vec::new(),
            environment: Vec::new(),
            folder,
            layout,
            address: free_address()?,
            credentials: Credentials {
                access: "basaltadmin".into(),
                secret: "basaltsecret".into(),
            },
            authority: None,
        })
    }

    /// A server that speaks HTTPS, with a certificate of an authority made for it.
    pub(crate) fn secured(self) -> Result<Self> {
        let authority = Authority::create(&self.folder.join("certificates"), self.address.ip())?;
        Ok(Self { authority: Some(authority), ..self })
    }

    /// A server with so many cores that they divide a set, however few processors there are.
    pub(crate) fn divided(mut self) -> Self {
        self.environment.push(("BASALT_CORES", "4".to_owned()));
        self
    }

    pub(crate) fn endpoint(&self) -> String {
        let scheme = if self.authority.is_some() { "https" } else { "http" };
        format!("{scheme}://{}", self.address)
    }

    /// The directory of a drive; drives are counted from 0, directories from 1.
    pub(crate) fn drive(&self, index: usize) -> PathBuf {
        self.folder.join(format!("d{}", index + 1))
    }

    pub(crate) fn client(&self, timeout: Duration) -> Client {
        self.root().connect(timeout)
    }

    fn root(&self) -> basalt_harness::Client {
        let trust = self.authority.as_ref().map(|authority| authority.trust.clone());
        let access = Access { trust, ..Access::new(self.credentials.clone()) };
        basalt_harness::Client { address: self.address, access }
    }

    pub(crate) fn start(&self) -> Result<Server> {
        let mut command = command_within(&self.within, &self.program);
        command.args(["server", "--address", &self.address.to_string()]);
        if let Some(authority) = &self.authority {
            command.arg("--certs-dir").arg(&authority.server_folder);
        }
        command
            .args(&self.flags)
            .args(&self.drives)
            .env("MINIO_ROOT_USER", &self.credentials.access)
            .env("MINIO_ROOT_PASSWORD", &self.credentials.secret)
            .env("MINIO_PROMETHEUS_AUTH_TYPE", "public")
            .env("NO_COLOR", "1")
            // The checkout may be in a container's own file system.
            .env("BASALT_ALLOW_BUFFERED", "on")
            .envs(self.environment.iter().map(|(name, value)| (name, value)))
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        Server::spawn(&mut command, self.root(), Some(&self.folder.join("server.log")))
    }
}

/// Starts `program` through `launcher`, unless that is empty.
pub(crate) fn command_within(launcher: &[String], program: &Path) -> Command {
    let [first, arguments @ ..] = launcher else { return Command::new(program) };
    let mut command = Command::new(first);
    command.args(arguments).arg(program);
    command
}

/// The server program: the one named, or `basalt` built from this repository.
pub(crate) fn program(named: Option<&Path>) -> Result<PathBuf> {
    if let Some(program) = named {
        ensure!(program.is_file(), "there is no program {}", program.display());
        return Ok(program.to_owned());
    }
    Build::current().build_server()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quorums_are_those_of_the_protocol() {
        let quorum = |drives| Layout { drives, parity: 1 }.write_quorum();
        let table = [(1, 1), (2, 2), (3, 2), (4, 3), (5, 3), (6, 4), (8, 5), (12, 7), (16, 9)];
        for (drives, expected) in table {
            assert_eq!(quorum(drives), expected, "{drives} drives");
        }
        assert_eq!(Layout::SIXTEEN.to_string(), "12+4");
    }
}
