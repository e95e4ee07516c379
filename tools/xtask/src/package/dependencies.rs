//! Lists the server's crates and the console's bundled npm packages, as a bill of materials for
//! scanners and as licence notices.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::{VERSION, files, said};
use crate::command;

const CONSOLE: &str = "server/api/console";
const LOCK_FILE: &str = "package-lock.json";
/// How the names of files with terms begin.
const TERMS: [&str; 5] = ["LICENSE", "LICENCE", "COPYING", "COPYRIGHT", "NOTICE"];

pub(super) struct Dependencies(BTreeSet<Dependency>);

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Dependency {
    /// As package URLs name it.
    kind: &'static str,
    name: String,
    version: String,
    licence: String,
    terms: BTreeSet<String>,
}

impl Dependencies {
    pub(super) fn find() -> Result<Self> {
        let console = bundled(&command::repository().join(CONSOLE))?;
        Ok(Self(crates()?.into_iter().chain(console).collect()))
    }

    /// In CycloneDX.
    pub(super) fn bill(&self) -> String {
        let component = |Dependency { kind, name, version, licence, .. }: &Dependency| {
            let purl = format!("pkg:{kind}/{name}").replace('@', "%40");
            json!({
                "type": "library",
                "name": name,
                "version": version,
                "purl": format!("{purl}@{}", version.replace('+', "%2B")),
                "licenses": [{"expression": licence}],
            })
        };
        let bill = json!({
            "bomFormat": "CycloneDX",
            "specVersion": "1.5",
            "version": 1,
            "metadata": {"component": {"type": "application", "name": "basalt", "version": VERSION}},
            "components": self.0.iter().map(component).collect::<Value>(),
        });
        format!("{bill:#}\n")
    }

    /// The list, and then each text once.
    pub(super) fn notices(&self) -> String {
        let mut notices =
            "Basalt is under the Apache License 2.0: see LICENSE. It is built with:\n\n".to_owned();
        let mut texts: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for Dependency { kind, name, version, licence, terms } in &self.0 {
            notices += &format!("  {name} {version} ({kind}): {licence}\n");
            for text in terms {
                texts.entry(text).or_default().push(name);
            }
        }
        for (text, names) in texts {
            notices += &format!("\n\n======== {}\n\n{text}\n", names.join(", "));
        }
        notices
    }
}

impl Dependency {
    /// Cargo and npm describe a package by the same words.
    fn new(kind: &'static str, name: &str, package: &Value, folder: &Path) -> Result<Self> {
        let field = |of| package[of].as_str().with_context(|| format!("{name} names no {of}"));
        let mut terms = BTreeSet::new();
        for file in files(folder)? {
            let name = file.file_name().unwrap_or_default().to_string_lossy().to_uppercase();
            let is_code = [".RS", "JS", ".TS", ".MAP"].iter().any(|end| name.ends_with(end));
            if !is_code && TERMS.iter().any(|start| name.starts_with(start)) {
                let text = fs::read(folder.join(file))?;
                terms.insert(String::from_utf8_lossy(&text).trim_end().to_owned());
            }
        }
        // A slash is the older way to say it.
        let licence = field("license")?.split('/').map(str::trim).collect::<Vec<_>>().join(" OR ");
        let (name, version) = (name.to_owned(), field("version")?.to_owned());
        Ok(Self { kind, name, version, licence, terms })
    }
}

fn crates() -> Result<Vec<Dependency>> {
    let cargo = |arguments: &str| said(command::cargo().args(arguments.split(' ')));
    // The metadata are of the whole workspace; the tree tells what the server has of that.
    let tree = cargo("tree --locked --package=basalt-server --edges=no-dev --prefix=none")?;
    let used = tree.lines().filter_map(|line| line.split(" (").next()?.split_once(" v"));
    let metadata = cargo("metadata --locked --format-version=1 --filter-platform=host-tuple")?;
    let metadata: Value = metadata.parse().context("cargo metadata")?;
    let packages = metadata["packages"].as_array().context("cargo metadata without packages")?;
    let mut crates = Vec::new();
    for (name, version) in used.collect::<BTreeSet<_>>() {
        let package = packages.iter().find(|of| of["name"] == name && of["version"] == version);
        let package = package.with_context(|| format!("cargo metadata without {name}"))?;
        if !package["source"].is_null() {
            let folder = package["manifest_path"].as_str().map(Path::new).and_then(Path::parent);
            crates.push(Dependency::new("cargo", name, package, folder.context("its folder")?)?);
        }
    }
    Ok(crates)
}

/// They are fetched for their terms, which the lock file does not have.
fn bundled(console: &Path) -> Result<Vec<Dependency>> {
    if !console.join(LOCK_FILE).exists() {
        return Ok(Vec::new());
    }
    let scratch = tempfile::tempdir()?;
    for name in ["package.json", LOCK_FILE] {
        fs::copy(console.join(name), scratch.path().join(name))?;
    }
    let install = "ci --omit=dev --omit=optional --ignore-scripts --no-audit --prefer-offline";
    said(Command::new("npm").current_dir(&scratch).args(install.split(' ')))?;
    let lock: Value = fs::read_to_string(console.join(LOCK_FILE))?.parse().context(LOCK_FILE)?;
    let packages = lock["packages"].as_object().context("a lock file without packages")?;
    let installed = packages.iter().filter_map(|(path, package)| {
        let ((_, name), folder) = (path.rsplit_once("node_modules/")?, scratch.path().join(path));
        folder.join("package.json").exists().then(|| Dependency::new("npm", name, package, &folder))
    });
    installed.collect()
}
