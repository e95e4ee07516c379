//! The command that runs the tests of `engine/kernels` under qemu-user, and what it needs.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use crate::command;

const TARGET: &str = "aarch64-unknown-linux-gnu";
const LINKER: &str = "aarch64-linux-gnu-gcc";
const EMULATOR: &str = "qemu-aarch64";

pub(super) fn tests() -> Command {
    let mut cargo = command::cargo();
    cargo.args(["test", "--release", "-p", "basalt-kernels", "--target", TARGET]);
    // In its own folder, the step does not wait for the builds of others.
    cargo.arg("--target-dir").arg(command::target().join("aarch64"));
    cargo.args(["--", "codec::", "checksum::", "md5::"]);
    cargo.env("CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER", LINKER);
    let runner = format!("{EMULATOR} -cpu neoverse-n1 -L /usr/aarch64-linux-gnu");
    cargo.env("CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_RUNNER", runner);
    cargo
}

/// What this machine lacks to run [`tests`].
pub(super) fn missing() -> Option<String> {
    if [EMULATOR, LINKER].iter().any(|program| command::find_program(program).is_none()) {
        return Some("Install qemu-user, gcc-aarch64-linux-gnu and libc6-dev-arm64-cross.".into());
    }
    let mut rustc = Command::new("rustc");
    rustc.args(["--print", "target-libdir", "--target", TARGET]);
    let has_library = command::output(&mut rustc, Duration::from_secs(60))
        .is_ok_and(|path| Path::new(String::from_utf8_lossy(&path).trim()).is_dir());
    (!has_library).then(|| format!("Run `rustup target add {TARGET}`."))
}
