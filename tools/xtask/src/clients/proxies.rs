//! `cargo xtask proxies`: installs and runs the test of the manual's nginx and HAProxy configurations.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use clap::Args;

use super::catalogue::script;
use super::install::Installed;
use super::report::Checks;
use super::scratch;
use crate::verdict::Verdict;
use crate::{command, server};

const LIMIT: Duration = Duration::from_secs(600);

#[derive(Args)]
pub(crate) struct Options {
    /// Test this server binary instead of building one
    #[arg(long, value_name = "PROGRAM")]
    server: Option<PathBuf>,
}

pub(crate) fn missing_program() -> Option<String> {
    let programs = ["/usr/sbin/nginx", "/usr/sbin/haproxy", "/usr/bin/openssl", "/bin/ss"];
    let missing = programs.into_iter().find(|program| !Path::new(program).is_file());
    missing.map(|program| format!("Install {program}."))
}

pub(crate) fn run(options: &Options) -> Result<Verdict> {
    if let Some(remedy) = missing_program() {
        bail!("{remedy}");
    }
    let test = match script("aws", "boto3", "use_proxies.py").install()? {
        Installed::Ready(test) => test,
        Installed::Absent(reason) => bail!("{reason}"),
    };
    let server = fs::canonicalize(server::program(options.server.as_deref())?)?;
    let folder = scratch()?;
    let mut python = Command::new(&test.path);
    python.args(&test.arguments).arg(server).current_dir(folder.path());
    // The user's AWS settings must not reach boto3.
    python.env_clear().env("HOME", folder.path()).env("AWS_EC2_METADATA_DISABLED", "true");
    let mut checks = Checks::new("proxy");
    let status = command::lines(&mut python, LIMIT, |line| {
        if !checks.read_line(line) {
            println!("{line}");
        }
    })?;
    ensure!(status.success(), "the test ended with {status}");
    println!("{}", checks.verdict);
    Ok(checks.verdict)
}
