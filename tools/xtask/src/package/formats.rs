//! Each kind of package, made by the tool of the system that installs it.

use std::env::consts::ARCH;
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};

use super::tree::{PROGRAM, copy, set_dates, set_mode, write};
use super::{Release, VERSION, files, git, said, sources};

/// `date` is in seconds since 1970.
pub(super) fn reproducible_tar(date: &str) -> Command {
    let mut tar = Command::new("tar");
    tar.args(["--create", "--format=gnu", "--sort=name", "--owner=root:0", "--group=root:0"]);
    tar.args(["--use-compress-program=gzip --no-name", &format!("--mtime=@{date}")]);
    tar
}

/// `bin` and `share`, to be unpacked anywhere.
pub(super) fn archive(release: &Release, tree: &Path, folder: &Path) -> Result<()> {
    let mut tar = reproducible_tar(&release.date);
    tar.arg(format!("--transform=s,^usr,basalt-{VERSION},"));
    tar.arg("--file").arg(folder.join(format!("basalt-{VERSION}-linux-{ARCH}.tar.gz")));
    said(tar.current_dir(tree).args(["usr/bin", "usr/share"])).map(drop)
}

/// Of the commit, which cargo alone builds.
pub(super) fn source(folder: &Path) -> Result<()> {
    let prefix = format!("--prefix=basalt-{VERSION}/");
    let file = folder.join(format!("basalt-{VERSION}-source.tar.gz"));
    said(git().args(["archive", &prefix, "--output"]).arg(file).arg("HEAD")).map(drop)
}

pub(super) fn rpm(release: &Release, tree: &Path, scratch: &Path, folder: &Path) -> Result<()> {
    let mut build = Command::new("rpmbuild");
    for (name, path) in
        [("basalt_tree", tree), ("_topdir", scratch), ("_dbpath", scratch), ("_rpmdir", folder)]
    {
        build.arg(format!("--define={name} {}", path.display()));
    }
    let version = package_version();
    build.arg(format!("--define=basalt_version {version}"));
    build.arg(format!("--define=_rpmfilename basalt-{version}-1.{ARCH}.rpm"));
    build.env("SOURCE_DATE_EPOCH", &release.date);
    said(build.arg("-bb").arg(sources().join("basalt.spec"))).map(drop)
}

pub(super) fn debian(release: &Release, tree: &Path, folder: &Path) -> Result<()> {
    let (from, to, files) = (sources().join("debian"), tree.join("DEBIAN"), files(tree)?);
    let kib = files.iter().map(|file| Ok(fs::metadata(tree.join(file))?.len().div_ceil(1024)));
    let control = fs::read_to_string(from.join("control"))?
        .replace("@VERSION@", &format!("{}-1", package_version()))
        .replace("@ARCHITECTURE@", &said(Command::new("dpkg").arg("--print-architecture"))?)
        .replace("@KIB@", &kib.sum::<Result<u64>>()?.to_string())
        .replace("@GLIBC@", &glibc(&tree.join(PROGRAM))?);
    write(&to.join("control"), control)?;
    write(&to.join("md5sums"), said(Command::new("md5sum").current_dir(tree).args(files))? + "\n")?;
    copy(&from.join("conffiles"), &to.join("conffiles"))?;
    for script in ["postinst", "prerm", "postrm"] {
        copy(&from.join(script), &to.join(script))?;
        set_mode(&to.join(script), 0o755)?;
    }
    set_mode(&to, 0o755)?;
    set_dates(release, tree)?;
    let mut build = Command::new("dpkg-deb");
    build.args(["--root-owner-group", "-Zgzip", "-z6", "--build"]).arg(tree).arg(folder);
    said(build.env("SOURCE_DATE_EPOCH", &release.date))?;
    Ok(fs::remove_dir_all(to)?)
}

/// rpm and dpkg sort a pre-release before its release if a tilde introduces the suffix.
fn package_version() -> String {
    VERSION.replace('-', "~")
}

/// The oldest one that the program runs with.
fn glibc(program: &Path) -> Result<String> {
    let headers = said(Command::new("objdump").arg("--private-headers").arg(program))?;
    let minor = |word: &str| word.strip_prefix("GLIBC_2.")?.split('.').next()?.parse::<u32>().ok();
    let newest = headers.split_whitespace().filter_map(minor).max();
    Ok(format!("2.{}", newest.context("the program names no version of glibc")?))
}
