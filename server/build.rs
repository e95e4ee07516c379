//! Passes the commit of the sources to the compiler, as `SOURCE_COMMIT`.
//!
//! `cargo run` also passes the variable to the server, which warns about unknown names with `BASALT_`.

use std::path::Path;
use std::process::Command;

/// `git archive` replaces this with the commit.
const ARCHIVED: &str = "$Format:%H$";

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    // The reflog changes whenever HEAD does, also through its branch.
    for name in ["HEAD", "logs/HEAD"] {
        if let Some(path) = rev_parse(&["--git-path", name]).filter(|it| Path::new(it).exists()) {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    let commit = rev_parse(&["HEAD"]).unwrap_or_else(|| ARCHIVED.to_owned());
    println!("cargo::rustc-env=SOURCE_COMMIT={}", commit.get(..12).unwrap_or("unknown"));
}

/// Asks this repository only, not one in whose folder the sources were unpacked.
fn rev_parse(arguments: &[&str]) -> Option<String> {
    let mut git = Command::new("git");
    let output = git.args(["--git-dir=../.git", "rev-parse"]).args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
