//! The released server, built from the history of this repository.
//!
//! Its three crates are compiled as they were, without optimisation, and with today's dependencies
//! beside theirs: cargo then finds those built already. Nothing that today's build leaves in the
//! same folder is overwritten, since the crates and the binary are named after the commit.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::command;

const COMMIT: &str = "6e64282";
const CRATES: [&str; 3] = ["engine", "net", "server"];
const LIMIT: Duration = Duration::from_secs(1800);

/// Why it cannot be built here, if it cannot.
pub(crate) fn hindrance() -> Option<String> {
    let mut git = Command::new("git");
    git.current_dir(command::repository()).args(["cat-file", "-e", COMMIT]);
    command::output(&mut git, LIMIT).is_err().then(|| {
        format!(
            "Commit {COMMIT} is not in the history of this checkout. In a shallow clone run \
             `git fetch --unshallow`; or name a server of that commit with --released"
        )
    })
}

/// Builds the server. Only cargo decides whether an earlier build is current, because the build also
/// depends on today's manifests.
pub(super) fn program() -> Result<PathBuf> {
    let target = std::env::var_os("CARGO_TARGET_DIR").map_or_else(command::target, PathBuf::from);
    let target = std::path::absolute(target)?;
    let name = format!("basalt-{COMMIT}");
    println!("building the server of commit {COMMIT}");
    let workspace = target.join("released");
    unpack(&workspace.join(COMMIT))?;
    write_manifests(&workspace, &name)?;
    let mut build = command::cargo();
    build.args(["build", "--quiet", "--release", "--bin", &name, "--target-dir"]).arg(&target);
    for name in CRATES {
        build.arg(format!("--config=profile.release.package.basalt-{name}.opt-level=0"));
    }
    command::output(build.arg("--manifest-path").arg(workspace.join("Cargo.toml")), LIMIT)?;
    Ok(target.join("release").join(name))
}

fn unpack(into: &Path) -> Result<()> {
    fs::create_dir_all(into).with_context(|| format!("creating {}", into.display()))?;
    let archive = into.with_extension("tar");
    let mut git = Command::new("git");
    git.current_dir(command::repository()).args(["archive", "--output"]).arg(&archive);
    command::output(git.arg(COMMIT).args(CRATES), LIMIT)?;
    command::output(Command::new("tar").arg("-xf").arg(&archive).arg("-C").arg(into), LIMIT)?;
    Ok(())
}

fn write_manifests(workspace: &Path, program: &str) -> Result<()> {
    let today = command::repository();
    let read = |folder: &Path| {
        let path = folder.join("Cargo.toml");
        fs::read_to_string(&path).with_context(|| format!("reading {}", path.display()))
    };
    let root = read(&today)?;
    let members = format!("resolver = \"3\"\nmembers = [\"{COMMIT}/*\"]\n");
    let root = root.replace(table(&root, "workspace")?, &members);
    // Patches are today's, like the dependencies that they apply to.
    let based = |lines: &str, base: &Path| {
        lines.replace("path = \"", &format!("path = \"{}/", base.display()))
    };
    let (own, patches) =
        (table(&root, "workspace.dependencies")?, table(&root, "patch.crates-io")?);
    let root =
        root.replace(own, &based(own, Path::new(COMMIT))).replace(patches, &based(patches, &today));
    for name in CRATES {
        let folder = workspace.join(COMMIT).join(name);
        let (then, now) = (read(&folder)?, read(&today.join(name))?);
        let had = table(&then, "dependencies")?;
        let has = match name {
            "server" => dependencies_of_server(&now)?,
            _ => table(&now, "dependencies")?.to_owned(),
        };
        let is_gone = |line: &&str| has.lines().all(|kept| crate_in(kept) != crate_in(line));
        let both: Vec<&str> = has.lines().chain(had.lines().filter(is_gone)).collect();
        let manifest = then.replace(had, &both.join("\n"));
        let manifest = manifest.replace("name = \"basalt\"", &format!("name = \"{program}\""));
        fs::write(folder.join("Cargo.toml"), manifest)?;
    }
    fs::write(workspace.join("Cargo.toml"), root)?;
    fs::copy(today.join("Cargo.lock"), workspace.join("Cargo.lock"))?;
    Ok(())
}

/// The libraries that the server uses today, itself or through its crates.
fn dependencies_of_server(manifest: &str) -> Result<String> {
    let mut manifests = vec![manifest.to_owned()];
    for entry in fs::read_dir(command::repository().join("server"))? {
        manifests.extend(fs::read_to_string(entry?.path().join("Cargo.toml")).ok());
    }
    let mut lines = BTreeSet::new();
    for manifest in &manifests {
        lines.extend(table(manifest, "dependencies").unwrap_or_default().lines());
    }
    lines.retain(|line| line.ends_with(".workspace = true") && !line.starts_with("basalt-"));
    Ok(Vec::from_iter(lines).join("\n"))
}

fn crate_in(dependency: &str) -> Option<&str> {
    dependency.split(['.', ' ']).next()
}

/// The lines of one table of a manifest.
fn table<'a>(manifest: &'a str, name: &str) -> Result<&'a str> {
    let (_, rest) = manifest
        .split_once(&format!("[{name}]\n"))
        .with_context(|| format!("a manifest without [{name}]"))?;
    Ok(rest.split_once("\n[").map_or(rest, |(table, _)| table))
}
