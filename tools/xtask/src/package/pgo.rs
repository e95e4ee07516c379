//! Profile-guided optimisation of the packaged server: records the profile, and builds with it.
//!
//! No two recordings are equal, so the profile is committed, and a commit still always gives the same
//! program. A profile names functions by their symbols. Those change with the compiler, the version
//! and the dependencies, and the compiler then ignores the profile without a message.

use std::env::consts::ARCH;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, bail, ensure};

use super::{LIMIT, program, said, sources};
use crate::{bench, command};

/// The symbols also depend on the architecture.
const PROFILED_ARCH: &str = "x86_64";
/// The end of the server crate's name in a symbol. The hash before it covers all dependencies.
const SERVER_CRATE: &[u8] = b"_13basalt_server";
const HASH_BYTES: usize = 10;
const OUTDATED: &str = "the profile in tools/package is of another compiler, version or set of \
    dependencies, so the server is slower than it can be; run `cargo xtask package \
    --record-profile`, and commit the new profile";

/// What to do if the profile does not match the program.
#[derive(Clone, Copy)]
pub(super) enum Outdated {
    Warn,
    Fail,
}

fn committed_profile() -> PathBuf {
    sources().join(format!("{PROFILED_ARCH}.profdata.xz"))
}

/// Builds the server, with the profile if it is of this architecture.
pub(super) fn build(date: &str, outdated: Outdated) -> Result<PathBuf> {
    if ARCH != PROFILED_ARCH {
        return program::build(date, &[]);
    }
    let mut xz = Command::new("xz");
    let profile = command::output(xz.args(["-d", "--stdout"]).arg(committed_profile()), LIMIT)?;
    let path = program::folder().join("basalt.profdata");
    // Cargo would compile everything again for a newer file.
    if fs::read(&path).ok().as_ref() != Some(&profile) {
        fs::create_dir_all(program::folder())?;
        fs::write(&path, &profile)?;
    }
    // By default, LLVM optimises what the profile has not seen for size. That includes healing, and
    // the kernels for other processors.
    let flags = [format!("-Cprofile-use={}", path.display()), "-Cllvm-args=-pgso=false".to_owned()];
    let program = program::build(date, &flags)?;
    match (is_profile_of(&profile, &fs::read(&program)?), outdated) {
        (true, _) => {}
        (false, Outdated::Warn) => println!("warning: {OUTDATED}"),
        (false, Outdated::Fail) => bail!(OUTDATED),
    }
    Ok(program)
}

/// Runs the usual workloads on an instrumented server, and replaces the committed profile.
pub(super) fn record(date: &str) -> Result<()> {
    ensure!(ARCH == PROFILED_ARCH, "only packages for {PROFILED_ARCH} use a profile");
    let (mut merge, counts) = (Command::new(llvm_profdata()?), program::folder().join("counts"));
    let server = program::build(date, &[format!("-Cprofile-generate={}", counts.display())])?;
    if counts.exists() {
        fs::remove_dir_all(&counts)?;
    }
    bench::run_usual_load(&server)?;
    // A sparse profile omits the functions that never ran, which would otherwise count as cold.
    let merged = program::folder().join("merged.profdata");
    said(merge.args(["merge", "--sparse", "--output"]).arg(&merged).arg(counts))?;
    let mut xz = Command::new("xz");
    let packed = command::output(xz.args(["-9e", "--stdout"]).arg(merged), LIMIT)?;
    fs::write(committed_profile(), &packed)?;
    println!("wrote {} ({} KiB)", committed_profile().display(), packed.len() >> 10);
    Ok(())
}

/// The program must be of the compiler's own LLVM.
fn llvm_profdata() -> Result<PathBuf> {
    let mut rustc = Command::new("rustc");
    let libraries = said(rustc.current_dir(command::repository()).arg("--print=target-libdir"))?;
    let program = Path::new(&libraries).with_file_name("bin/llvm-profdata");
    ensure!(program.is_file(), "there is no llvm-profdata; run `rustup component add llvm-tools`");
    Ok(program)
}

fn is_profile_of(profile: &[u8], program: &[u8]) -> bool {
    server_crate_hash(profile).is_some_and(|hash| Some(hash) == server_crate_hash(program))
}

fn server_crate_hash(symbols: &[u8]) -> Option<&[u8]> {
    let mut windows = symbols.windows(HASH_BYTES + SERVER_CRATE.len());
    windows.find_map(|window| window.strip_suffix(SERVER_CRATE))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_profile_matches_only_a_program_with_the_same_symbols() {
        let program =
            b"\0_RNvCs7Hq2LmXw9aB_11basalt_sets3get\0_RNvCs3kZ0pYt5RcD_13basalt_server3run";
        assert!(is_profile_of(b"_RNvCs3kZ0pYt5RcD_13basalt_server4stop", program));
        assert!(!is_profile_of(b"_RNvCs9aaaaaaaaaa_13basalt_server4stop", program));
        assert!(!is_profile_of(b"no symbols", b"no symbols"));
    }
}
