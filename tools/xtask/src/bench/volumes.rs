//! Gives each drive of a comparison an XFS of its own, as on a real server. On one shared volume, the
//! drives of a store with a file for each object would all wait for the same journal.
//!
//! Each file system is on a loop device that reads and writes its sparse image directly.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::command;

const LIMIT: Duration = Duration::from_secs(60);
const VOLUME_BYTES: u64 = 64 << 30;

/// The root of a user namespace cannot mount XFS, and does not own the control device.
static ARE_POSSIBLE: LazyLock<bool> = LazyLock::new(|| {
    let is_roots = |path| fs::metadata(path).is_ok_and(|it| it.uid() == 0);
    ["/proc/self", "/dev/loop-control"].into_iter().all(is_roots)
        && command::find_program("mkfs.xfs").is_some()
});

/// Where the drives are, for the method of a table.
pub(super) fn method() -> &'static str {
    if *ARE_POSSIBLE { "an XFS for each drive" } else { "all drives on one volume" }
}

/// Fails if `--record` would publish a comparison on one volume.
pub(super) fn require() -> Result<()> {
    anyhow::ensure!(
        *ARE_POSSIBLE,
        "--record gives each drive an XFS: run it as root, with xfsprogs"
    );
    Ok(())
}

/// Keeps earlier writes and removals on any volume out of the next measurement.
pub(super) fn flush() -> Result<()> {
    command::output(&mut Command::new("sync"), Duration::from_secs(1200)).map(drop)
}

/// Mounted file systems. Their images are freed when they are dropped.
#[derive(Default)]
pub(super) struct Volumes(Vec<PathBuf>);

impl Volumes {
    /// Mounts a new file system at `path`, if this user can.
    pub(super) fn mount(&mut self, path: &Path) -> Result<()> {
        if !*ARE_POSSIBLE {
            return Ok(());
        }
        let run = |command: &mut Command| command::output(command, LIMIT);
        let image = path.with_extension("image");
        fs::create_dir_all(path)?;
        File::create(&image)?.set_len(VOLUME_BYTES)?;
        run(Command::new("mkfs.xfs").args(["-q", "-K"]).arg(&image))?;
        let device =
            run(Command::new("losetup").args(["--find", "--show", "--direct-io=on"]).arg(&image))?;
        let device = String::from_utf8(device)?.trim().to_owned();
        let mounted = run(Command::new("mount").args(["-o", "noatime", &device]).arg(path));
        // The device stays until the file system is unmounted.
        run(Command::new("losetup").args(["--detach", &device]))?;
        mounted.with_context(|| format!("mounting {}", path.display()))?;
        self.0.push(path.to_owned());
        Ok(fs::remove_file(image)?)
    }

    /// Detaches the file system at `path`, if there is one. Its open files keep working.
    pub(super) fn unmount(&mut self, path: &Path) -> Result<()> {
        for path in self.0.extract_if(.., |mounted| mounted == path) {
            command::output(Command::new("umount").arg("--lazy").arg(path), LIMIT)?;
        }
        Ok(())
    }
}

impl Drop for Volumes {
    fn drop(&mut self) {
        for path in self.0.clone() {
            let _unmounted = self.unmount(&path);
        }
    }
}
