//! `cargo xtask package`: builds the packages and archives in `target/package`.
//!
//! The output is reproducible for a given commit and binary: timestamps are the commit's, files
//! belong to root, entries are sorted by name, and no path or name of the build machine is
//! included.

mod dependencies;
mod formats;
mod pgo;
mod program;
pub(crate) mod release;
mod tree;
mod trial;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;

use crate::verdict::Verdict;
use crate::{command, server};
use dependencies::Dependencies;
use pgo::Outdated;

const VERSION: &str = env!("CARGO_PKG_VERSION");
const CHECKSUMS: &str = "SHA256SUMS";
const LIMIT: Duration = Duration::from_secs(30 * 60);

#[derive(Args)]
pub(crate) struct Options {
    /// Pack this program, in place of one that is built for the release
    #[arg(long, value_name = "PROGRAM")]
    server: Option<PathBuf>,
    /// Pack twice and compare; as root, also install and use the packages in a new Debian
    #[arg(long)]
    test: bool,
    /// Instead of packing, record a new profile for profile-guided optimisation in tools/package
    #[arg(long, conflicts_with_all = ["server", "test"])]
    record_profile: bool,
}

/// What packages are made of.
struct Release {
    program: PathBuf,
    /// Seconds since 1970.
    date: String,
    dependencies: Dependencies,
}

pub(crate) fn run(options: &Options) -> Result<Verdict> {
    if options.record_profile {
        pgo::record(&date()?)?;
        return Ok(Verdict::of(true));
    }
    let (release, folder) = (make(options.server.as_deref(), Outdated::Warn)?, folder());
    let checksums = write_checksums(&folder)?;
    println!("{}:\n{checksums}", folder.display());
    let mut verdict = Verdict::of(true);
    if options.test {
        verdict.check("packed again, all is the same", pack_again(&release, &checksums));
        verdict += trial::run(&folder)?;
        println!("{verdict}");
    }
    Ok(verdict)
}

fn folder() -> PathBuf {
    command::target().join("package")
}

/// The time of the commit, in seconds since 1970.
fn date() -> Result<String> {
    std::env::var("SOURCE_DATE_EPOCH").or_else(|_| said(git().args(["log", "-1", "--format=%ct"])))
}

/// Replaces the contents of [`folder`].
fn make(server: Option<&Path>, outdated: Outdated) -> Result<Release> {
    if let Some(hindrance) = hindrance() {
        anyhow::bail!(hindrance);
    }
    let date = date()?;
    let program =
        if server.is_some() { server::program(server)? } else { pgo::build(&date, outdated)? };
    let (release, folder) =
        (Release { program, date, dependencies: Dependencies::find()? }, folder());
    if folder.exists() {
        fs::remove_dir_all(&folder).context("removing former packages")?;
    }
    fs::create_dir_all(&folder)?;
    pack(&release, &folder)?;
    Ok(release)
}

/// Why nothing can be packed here.
pub(crate) fn hindrance() -> Option<String> {
    let programs = [
        ("dpkg-deb", "dpkg"),
        ("rpmbuild", "rpm"),
        ("objcopy", "binutils"),
        ("npm", "npm"),
        ("xz", "xz-utils"),
    ];
    lacking(&programs).or_else(|| {
        let error = said(git().args(["rev-parse", "HEAD"])).err()?;
        Some(format!("Packages are made of a checkout of git: {error}"))
    })
}

/// Of programs, each with Debian's package of it.
pub(crate) fn lacking(programs: &[(&str, &str)]) -> Option<String> {
    let (program, package) = programs.iter().find(|of| command::find_program(of.0).is_none())?;
    Some(format!("There is no {program}: install the package {package}"))
}

/// Fills an empty folder.
fn pack(release: &Release, folder: &Path) -> Result<()> {
    let scratch = tempfile::tempdir_in(command::target())?;
    let tree = scratch.path().join("tree");
    let symbols = format!("basalt-{VERSION}-linux-{}.debug", std::env::consts::ARCH);
    tree::lay_out(release, &tree, &folder.join(symbols))?;
    formats::archive(release, &tree, folder)?;
    formats::rpm(release, &tree, &scratch.path().join("rpm"), folder)?;
    formats::debian(release, &tree, folder)?;
    formats::source(folder)?;
    let bill = format!("basalt-{VERSION}-linux-{}.cdx.json", std::env::consts::ARCH);
    Ok(fs::write(folder.join(bill), release.dependencies.bill())?)
}

fn write_checksums(folder: &Path) -> Result<String> {
    let checksums = said(Command::new("sha256sum").current_dir(folder).args(files(folder)?))?;
    fs::write(folder.join(CHECKSUMS), format!("{checksums}\n"))?;
    Ok(checksums)
}

fn pack_again(release: &Release, checksums: &str) -> Result<String> {
    let folder = tempfile::tempdir_in(command::target())?;
    pack(release, folder.path())?;
    let again = write_checksums(folder.path())?;
    ensure!(again == checksums, "now they are\n{again}");
    Ok(String::new())
}

/// All below a folder, by their paths from there, in order.
fn files(folder: &Path) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).with_context(|| format!("reading {}", folder.display()))? {
        let entry = entry?;
        let name = PathBuf::from(entry.file_name());
        match entry.file_type()?.is_dir() {
            true => found.extend(files(&entry.path())?.iter().map(|below| name.join(below))),
            false => found.push(name),
        }
    }
    found.sort_unstable();
    Ok(found)
}

/// The unit, the scripts and the descriptions of the packages.
fn sources() -> PathBuf {
    command::repository().join("tools/package")
}

fn git() -> Command {
    let mut git = Command::new("git");
    git.current_dir(command::repository());
    git
}

fn said(command: &mut Command) -> Result<String> {
    Ok(String::from_utf8_lossy(&command::output(command, LIMIT)?).trim_end().to_owned())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Cargo looks at every manifest of a repository, and asks which is meant where several have programs. So
    /// the project's tools are declared as examples.
    #[test]
    fn cargo_install_finds_one_package_with_a_program() {
        let mut find = Command::new("find");
        find.current_dir(command::repository());
        find.args(
            "( -name target -o -name node_modules ) -prune -o -name Cargo.toml -print".split(' '),
        );
        let mut found = BTreeSet::new();
        for manifest in said(&mut find).unwrap().lines() {
            let ask = ["metadata", "--no-deps", "--format-version=1", "--manifest-path", manifest];
            let metadata: serde_json::Value =
                said(command::cargo().args(ask)).unwrap().parse().unwrap();
            let packages = metadata["packages"].as_array().unwrap().iter();
            let targets = packages.flat_map(|package| package["targets"].as_array().unwrap());
            let programs = targets.filter(|target| target["kind"][0] == "bin");
            found.extend(programs.map(|target| target["name"].as_str().unwrap().to_owned()));
        }
        assert_eq!(Vec::from_iter(found), ["basalt"]);
    }
}
