//! Compiles the server for the packages, without any path or time of the build machine.

use std::path::PathBuf;

use anyhow::{Context, Result};

use crate::{command, workspace};

/// Builds apart from other builds, whose programs hold the paths of their sources and the time.
/// `rustc_flags` do not apply to build scripts and macros, because the target is named.
pub(super) fn build(date: &str, rustc_flags: &[String]) -> Result<PathBuf> {
    let home = std::env::var_os("CARGO_HOME").map(PathBuf::from);
    let home = home.or_else(|| Some(std::env::home_dir()?.join(".cargo")));
    let places = [(home.context("cargo's home")?, "/cargo"), (command::repository(), "/basalt")];
    let flags = |flag| places.each_ref().map(|(of, to)| format!("{flag}={}={to}", of.display()));
    let rustc_flags = [&flags("--remap-path-prefix")[..], rustc_flags].concat();
    let mut build = command::cargo();
    build.args(["build", "--release", "--locked", "--package", "basalt-server"]);
    build.args(["--target=host-tuple", "--message-format=json-render-diagnostics"]);
    build.arg("--target-dir").arg(folder());
    build.env("SOURCE_DATE_EPOCH", date).env("CARGO_PROFILE_RELEASE_DEBUG", "line-tables-only");
    build.env("CARGO_ENCODED_RUSTFLAGS", rustc_flags.join("\x1f"));
    build.env("CFLAGS", flags("-ffile-prefix-map").join(" "));
    workspace::built_program(&mut build, "basalt")
}

pub(super) fn folder() -> PathBuf {
    command::target().join("package-build")
}
