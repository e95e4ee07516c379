//! `cargo xtask release`: makes all files of a release in `target/package`. Each architecture builds
//! its own, and `--merge` joins them. Nothing is uploaded.

use std::env::consts::ARCH;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use clap::Args;

use super::{CHECKSUMS, Outdated, VERSION, files, git, lacking, said, write_checksums};
use crate::command;
use crate::verdict::Verdict;

const CHART: &str = "tools/helm/basalt";
/// The Containerfile's targets, and what each adds to the image's tag and file name.
const IMAGES: [(&str, &str); 2] = [("compatible", ""), ("minimal", "-minimal")];

#[derive(Args)]
pub(crate) struct Options {
    /// The commit's tag: `v` and the version
    tag: String,
    /// Pack this program, in place of one that is built for the release
    #[arg(long, value_name = "PROGRAM")]
    server: Option<PathBuf>,
    /// Instead of building, verify and join the folders that each architecture has built
    #[arg(long, value_name = "FOLDER", num_args = 1.., conflicts_with = "server")]
    merge: Vec<PathBuf>,
}

pub(crate) fn run(options: &Options) -> Result<Verdict> {
    let chart = fs::read_to_string(command::repository().join(CHART).join("Chart.yaml"))?;
    check_versions(&options.tag, &chart)?;
    let folder = super::folder();
    if options.merge.is_empty() {
        if let Some(missing) = lacking(&[("podman", "podman"), ("mmdebstrap", "mmdebstrap")]) {
            anyhow::bail!(missing);
        }
        let changes = said(git().args(["status", "--porcelain", "--untracked-files=no"]))?;
        ensure!(changes.is_empty(), "commit or undo these changes first:\n{changes}");
        let release = super::make(options.server.as_deref(), Outdated::Fail)?;
        archive_chart(&release.date, &folder)?;
        save_images(&release.date, &folder)?;
    } else {
        merge(&options.merge, &folder)?;
    }
    println!("{}:\n{}", folder.display(), write_checksums(&folder)?);
    Ok(Verdict::of(true))
}

fn check_versions(tag: &str, chart: &str) -> Result<()> {
    ensure!(
        tag.strip_prefix('v') == Some(VERSION),
        "the tag is {tag}, but the version in Cargo.toml is {VERSION}; correct one of them"
    );
    let line = format!("version: {VERSION}");
    ensure!(chart.lines().any(|it| it == line), "{CHART}/Chart.yaml must have `{line}`");
    Ok(())
}

fn archive_chart(date: &str, folder: &Path) -> Result<()> {
    let mut tar = super::formats::reproducible_tar(date);
    tar.arg("--file").arg(folder.join(format!("basalt-{VERSION}.tgz")));
    said(tar.current_dir(command::repository().join(CHART).join("..")).arg("basalt")).map(drop)
}

/// The images hold the Debian package's binary, on a Debian made from its packages. No registry is needed.
fn save_images(date: &str, folder: &Path) -> Result<()> {
    let scratch = tempfile::tempdir_in(command::target())?;
    let at = |name: &str| scratch.path().join(name);
    // What these programs mount ends with them. The `vfs` driver also works within a container.
    let isolated = |program: &str| {
        let mut unshare = Command::new("unshare");
        unshare.args(["--mount", program]).current_dir(command::repository());
        unshare
    };
    let podman = |arguments: &[&str]| {
        let mut podman = isolated("podman");
        podman.args(["--storage-driver=vfs", "--cgroup-manager=cgroupfs", "--events-backend=none"]);
        podman.arg("--root").arg(at("storage")).arg("--runroot").arg(at("run")).args(arguments);
        podman
    };
    println!("making the base image");
    let options =
        ["--mode=root", "--variant=minbase", "--aptopt=Acquire::Retries \"5\"", "bookworm"];
    said(isolated("mmdebstrap").args(options).arg(at("debian.tar")))?;
    let package =
        files(folder)?.into_iter().find(|it| it.extension().is_some_and(|it| it == "deb"));
    let package = folder.join(package.context("no Debian package was made")?);
    let contents =
        command::output(Command::new("dpkg-deb").arg("--fsys-tarfile").arg(package), super::LIMIT)?;
    fs::write(at("binary.tar"), contents)?;
    for name in ["debian", "binary"] {
        said(podman(&["import"]).arg(at(&format!("{name}.tar"))).arg(format!("localhost/{name}")))?;
    }
    for (target, suffix) in IMAGES {
        println!("building the {target} image");
        let tag = format!("localhost/basalt:{VERSION}{suffix}");
        let mut build =
            podman(&["build", "--isolation=chroot", "--pull-never", "--timestamp", date]);
        build.args(["--build-arg=DEBIAN=localhost/debian", "--build-arg=BINARY=localhost/binary"]);
        // Podman's defaults may exceed this process's hard limits.
        build.args(["--ulimit=nofile=1024:1024", "--ulimit=nproc=1024:1024"]);
        said(build.args([
            "--file=tools/container/Containerfile",
            "--target",
            target,
            "--tag",
            &tag,
            ".",
        ]))?;
        let file = folder.join(format!("basalt-{VERSION}-image{suffix}-{ARCH}.tar"));
        said(podman(&["save", &tag, "--output"]).arg(&file))?;
        said(Command::new("gzip").arg("--no-name").arg(file))?;
    }
    Ok(())
}

/// A file that several architectures make, such as the chart, must be the same in all.
fn merge(parts: &[PathBuf], folder: &Path) -> Result<()> {
    fs::create_dir_all(folder)?;
    ensure!(files(folder)?.is_empty(), "{} is not empty; move or remove it", folder.display());
    for part in parts {
        let mut verify = Command::new("sha256sum");
        said(verify.current_dir(part).args(["--check", "--quiet", CHECKSUMS]))
            .with_context(|| format!("verifying {}", part.display()))?;
        for name in files(part)?.into_iter().filter(|name| name != Path::new(CHECKSUMS)) {
            let (from, to) = (part.join(&name), folder.join(&name));
            let is_compatible = !to.exists() || fs::read(&from)? == fs::read(&to)?;
            ensure!(
                is_compatible,
                "{} differs from another folder's; build all from one commit",
                from.display()
            );
            fs::copy(from, to)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tag_and_the_chart_must_have_the_version() {
        let chart =
            fs::read_to_string(command::repository().join(CHART).join("Chart.yaml")).unwrap();
        check_versions(&format!("v{VERSION}"), &chart).unwrap();
        assert!(check_versions("v0.0.1", &chart).is_err());
        assert!(check_versions(&format!("v{VERSION}"), "version: 0.0.1").is_err());
    }

    #[test]
    fn only_intact_folders_of_one_commit_are_merged() {
        let home = tempfile::tempdir().unwrap();
        let part = |name: &str, chart: &str| {
            let folder = home.path().join(name);
            fs::create_dir(&folder).unwrap();
            fs::write(folder.join(name), name)
                .and_then(|()| fs::write(folder.join("chart"), chart))
                .unwrap();
            write_checksums(&folder).unwrap();
            folder
        };
        let merged = |parts: &[&PathBuf]| {
            let folder = tempfile::tempdir().unwrap();
            merge(&Vec::from_iter(parts.iter().copied().cloned()), folder.path())?;
            files(folder.path())
        };
        let (amd, arm, other) = (part("amd", "1"), part("arm", "1"), part("other", "2"));
        assert_eq!(merged(&[&amd, &arm]).unwrap(), ["amd", "arm", "chart"].map(PathBuf::from));
        assert!(merged(&[&amd, &other]).is_err());
        fs::write(arm.join("arm"), "damaged").unwrap();
        assert!(merged(&[&amd, &arm]).is_err());
    }
}
