//! The files of an installation, laid out as below `/`. Every format packs this one tree.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::{Release, VERSION, files, git, said, sources};
use crate::command;

pub(super) const PROGRAM: &str = "usr/bin/basalt";
const DEFAULTS: &str = "etc/default/basalt";
const DOCUMENTS: [&str; 9] = [
    "README.md",
    "ARCHITECTURE.md",
    "SECURITY.md",
    "LICENSE",
    "docs",
    "engine/test-vectors.md",
    "net/test-vectors.md",
    "tools/monitoring/alerts.yml",
    "tools/monitoring/basalt.json",
];
const COMPLETIONS: [(&str, &str); 3] = [
    ("bash", "usr/share/bash-completion/completions/basalt"),
    ("fish", "usr/share/fish/vendor_completions.d/basalt.fish"),
    ("zsh", "usr/share/zsh/vendor-completions/_basalt"),
];

/// The program in the tree is stripped. Its symbols go to the file `symbols`.
pub(super) fn lay_out(release: &Release, tree: &Path, symbols: &Path) -> Result<()> {
    let program = tree.join(PROGRAM);
    fs::create_dir_all(tree.join("usr/bin"))?;
    let objcopy = |options: &[&str], to: &Path| {
        said(Command::new("objcopy").args(options).arg(&release.program).arg(to))
    };
    objcopy(&["--only-keep-debug", "--compress-debug-sections"], symbols)?;
    objcopy(&["--strip-all", &format!("--add-gnu-debuglink={}", symbols.display())], &program)?;
    let version = said(Command::new(&program).arg("--version"))?;
    ensure!(
        version.starts_with(&format!("basalt {VERSION} ")),
        "the program is {version}, not {VERSION}"
    );

    for (shell, path) in COMPLETIONS {
        write(&tree.join(path), said(Command::new(&program).args(["completion", shell]))? + "\n")?;
    }
    let pages = tree.join("usr/share/man/man1");
    fs::create_dir_all(&pages)?;
    said(Command::new(&program).args(["manual", "pages"]).arg(&pages))?;
    said(Command::new("gzip").current_dir(&pages).args(["-9", "--no-name"]).args(files(&pages)?))?;

    copy(&sources().join("basalt.service"), &tree.join("usr/lib/systemd/system/basalt.service"))?;
    copy(&sources().join("basalt.default"), &tree.join(DEFAULTS))?;
    let documents = tree.join("usr/share/doc/basalt");
    for name in said(git().arg("ls-files").args(DOCUMENTS))?.lines() {
        copy(&command::repository().join(name), &documents.join(name))?;
    }
    write(&documents.join("copyright"), release.dependencies.notices())?;
    write(&documents.join("basalt.cdx.json"), release.dependencies.bill())?;

    // Whatever the umask is.
    said(Command::new("chmod").args(["-R", "u=rwX,go=rX,g-s"]).arg(tree))?;
    set_mode(&tree.join(DEFAULTS), 0o600)?;
    set_dates(release, tree)
}

/// Packers only set back what is later than the date, and a clock may be behind it.
pub(super) fn set_dates(release: &Release, tree: &Path) -> Result<()> {
    let date = format!("--date=@{}", release.date);
    said(Command::new("find").arg(tree).args(["-exec", "touch", &date, "{}", "+"])).map(drop)
}

pub(super) fn copy(from: &Path, to: &Path) -> Result<()> {
    write(to, fs::read(from).with_context(|| format!("reading {}", from.display()))?)
}

pub(super) fn write(path: &Path, bytes: impl AsRef<[u8]>) -> Result<()> {
    fs::create_dir_all(path.parent().context("a file has a folder")?)?;
    fs::write(path, bytes).with_context(|| format!("writing {}", path.display()))?;
    set_mode(path, 0o644)
}

pub(super) fn set_mode(path: &Path, mode: u32) -> Result<()> {
    Ok(fs::set_permissions(path, Permissions::from_mode(mode))?)
}
