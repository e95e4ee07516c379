//! Passes the commit of the sources to the compiler, as `SOURCE_COMMIT`.
//!
//! `cargo run` also passes the variable to the server, which warns about unknown names with `BASALT_`.

use std::path::Path;
use std::process::Command;

/// `git archive` replaces this with the commit.
const ARCHIVED: &str = "$Format:%H$";

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    // A development build names no commit, so that committing compiles nothing again.
    let is_release = std::env::var("PROFILE").is_ok_and(|profile| profile == "release");
    let commit = if is_release { watch_commit() } else { String::new() };
    println!("cargo::rustc-env=SOURCE_COMMIT={}", commit.get(..12).unwrap_or("unknown"));
}

/// Returns the commit, and makes cargo run this script again when it changes.
fn watch_commit() -> String {
    // The reflog changes whenever HEAD does, also through its branch.
    for name in ["HEAD", "logs/HEAD"] {
        if let Some(path) = rev_parse(&["--git-path", name]).filter(|it| Path::new(it).exists()) {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    rev_parse(&["HEAD"]).unwrap_or_else(|| ARCHIVED.to_owned())
}

/// Asks this repository only, not one in whose folder the sources were unpacked.
fn rev_parse(arguments: &[&str]) -> Option<String> {
    let mut git = Command::new("git");
    let output = git.args(["--git-dir=../.git", "rev-parse"]).args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
