//! `cargo xtask containers`: builds both images around a server binary, and runs the set-ups of
//! `tools/container/setups` and the checks of the chart under Podman.
//!
//! A set-up starts the image as an application's Compose file does, without that application. The
//! container must become healthy, stop cleanly and keep its volume's data.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use clap::Args;

use super::catalogue::{MC, script};
use super::install::{Installed, Origin, Program};
use super::minio;
use super::report::Checks;
use crate::verdict::Verdict;
use crate::{command, package, server};

const LIMIT: Duration = Duration::from_secs(1800);
/// The programs that Debian provides, and their packages.
const PROGRAMS: [(&str, &str); 8] = [
    ("podman", "podman"),
    ("crun", "crun"),
    ("/usr/lib/podman/aardvark-dns", "aardvark-dns"),
    ("/usr/sbin/iptables", "iptables"),
    ("mmdebstrap", "mmdebstrap"),
    ("ip", "iproute2"),
    ("openssl", "openssl"),
    ("strip", "binutils"),
];
/// From conda-forge. `.ci/run` installs the same.
const TOOLS: &str = "docker-compose=5.5.1 kubernetes-helm=4.2.0 kubernetes-server=1.34.3 \
                     kubernetes-client=1.34.3 etcd=3.4.16";

#[derive(Args)]
pub(crate) struct Options {
    /// Test this server binary instead of building one; it must run on Debian 12
    #[arg(long, value_name = "PROGRAM")]
    server: Option<PathBuf>,
    /// Do not repeat the set-ups on an image of MinIO
    #[arg(long)]
    short: bool,
    /// Run only this check (may be repeated); an unknown name lists them all
    #[arg(long, value_name = "CHECK")]
    only: Vec<String>,
}

fn tools() -> PathBuf {
    command::target().join("toolchains/containers")
}

/// Why this machine cannot run the containers.
pub(crate) fn hindrance() -> Option<String> {
    let missing_tools = || {
        let prefix = tools();
        let install = format!("micromamba create --prefix {} -c conda-forge", prefix.display());
        (!prefix.join("bin/docker-compose").is_file())
            .then(|| format!("Install Compose, Helm and Kubernetes: {install} {TOOLS}"))
    };
    let no_namespaces = || {
        let error = command::output(isolated(&["--net"]).arg("true"), LIMIT).err()?;
        Some(format!("Containers need root and namespaces: {error}"))
    };
    let on_overlay = || {
        let mut stat = Command::new("stat");
        stat.args(["--file-system", "--format=%T"]).arg(command::repository());
        (command::output(&mut stat, LIMIT).ok()?.trim_ascii() == b"overlayfs")
            .then(|| "Podman cannot store images on an overlay. Move the checkout.".to_owned())
    };
    package::lacking(&PROGRAMS)
        .or_else(on_overlay)
        .or_else(missing_tools)
        .or_else(|| minio::missing(true))
        .or_else(no_namespaces)
}

pub(crate) fn run(options: &Options) -> Result<Verdict> {
    if let Some(hindrance) = hindrance() {
        bail!("{hindrance}");
    }
    let server = fs::canonicalize(server::program(options.server.as_deref())?)?;
    let folder = command::target().join("containers");
    fs::create_dir_all(&folder)?;

    println!("building the images");
    let mut build = isolated_script("container_images.py", &[], &folder)?;
    build.arg(server).arg(minio::newest_program()).arg(install(&MC)?.path);
    command::output(&mut build, LIMIT)?;

    let mut test = isolated_script("use_containers.py", &["--net"], &folder)?;
    test.arg(tools().join("bin")).args((!options.short).then_some("--with-minio"));
    test.args(options.only.iter().flat_map(|name| ["--only", name]));
    // The user's settings for Docker, Kubernetes and proxies must not reach the tests.
    test.env_clear().env("PATH", "/usr/local/bin:/usr/bin:/usr/sbin:/bin:/sbin");
    let mut checks = Checks::new("container");
    let status = command::lines(&mut test, LIMIT, |line| {
        if !checks.read_line(line) {
            println!("{line}");
        }
    })?;
    ensure!(status.success(), "the test ended with {status}");
    println!("{}", checks.verdict);
    Ok(checks.verdict)
}

/// Runs a program in namespaces that end with it, together with its mounts and containers.
fn isolated(namespaces: &[&str]) -> Command {
    let mut unshare = Command::new("unshare");
    unshare.args(["--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]).args(namespaces);
    unshare
}

fn isolated_script(name: &'static str, namespaces: &[&str], folder: &Path) -> Result<Command> {
    let python = install(&script("containers", "testcontainers", name))?;
    let mut unshare = isolated(namespaces);
    unshare.arg(python.path).args(python.arguments).arg(folder);
    Ok(unshare)
}

fn install(origin: &Origin) -> Result<Program> {
    match origin.install()? {
        Installed::Ready(program) => Ok(program),
        Installed::Absent(reason) => bail!("{reason}"),
    }
}
