//! A drive on an ext4 file system of its own, which is small enough to fill. It needs root.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::command;
use crate::server::Launch;
use crate::slow::succeeded;
use crate::soak::await_true;

const LIMIT: Duration = Duration::from_secs(60);
/// A drive that is formatted with this much free space gets segments of 16 MiB.
const FORMAT_BYTES: u64 = 1200 << 20;

pub(crate) struct Volume(PathBuf);

impl Volume {
    /// Makes `drive` a link into a new file system. Ballast takes part of it until [`Self::enlarge`],
    /// so that the drive gets many segments and its reserves are a small share, as on a large drive.
    pub(crate) fn mount(drive: &Path, bytes: u64) -> Result<Self> {
        let run = |command: &mut Command| command::output(command, LIMIT);
        let (image, volume) = (drive.with_extension("image"), Self(drive.with_extension("volume")));
        fs::create_dir_all(&volume.0)?;
        File::create(&image)?.set_len(bytes)?;
        run(Command::new("mkfs.ext4").args(["-q", "-m0", "-N64", "-O^has_journal"]).arg(&image))?;
        let mounted = run(Command::new("mount").args(["-o", "loop"]).args([&image, &volume.0]));
        fs::remove_file(image)?;
        mounted.context("mounting a file system, which needs root")?;
        let ballast = (bytes - FORMAT_BYTES).to_string();
        run(Command::new("fallocate").args(["-l", &ballast]).arg(volume.0.join("ballast")))?;
        fs::create_dir(volume.0.join("drive"))?;
        std::os::unix::fs::symlink(volume.0.join("drive"), drive)?;
        Ok(volume)
    }

    /// Call this once the drives are formatted. Returns when `node` has noticed.
    pub(crate) fn enlarge(volumes: &[Self], node: &Launch) -> Result<()> {
        let smallest = || {
            Ok::<_, anyhow::Error>(
                drive_space(node)?.iter().map(|(total, _)| *total).reduce(f64::min).unwrap_or(0.0),
            )
        };
        await_true("the drives report their size", || Ok(smallest()? > 0.0))?;
        let ballast = |volume: &Self| volume.0.join("ballast");
        // A drive announces less than its file system has.
        let grown = smallest()? + fs::metadata(ballast(&volumes[0]))?.len() as f64 / 2.0;
        volumes.iter().map(ballast).try_for_each(fs::remove_file)?;
        await_true("the drives have grown", || Ok(smallest()? > grown))
    }

    /// The space that the drive takes on the file system.
    pub(crate) fn taken_bytes(&self) -> Result<u64> {
        Ok(fs::metadata(self.0.join("drive/basalt.data"))?.blocks() * 512)
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        let _unmounted = command::output(Command::new("umount").arg("--lazy").arg(&self.0), LIMIT);
    }
}

/// The announced and the used bytes of each of the node's drives.
pub(crate) fn drive_space(node: &Launch) -> Result<Vec<(f64, f64)>> {
    let metrics =
        String::from_utf8(succeeded(node.client(LIMIT).probe("/minio/v2/metrics/node"))?.body)?;
    let values = |name: &'static str| {
        metrics
            .lines()
            .filter_map(move |line| line.strip_prefix(name)?.rsplit(' ').next()?.parse().ok())
    };
    Ok(values("minio_node_drive_total_bytes").zip(values("minio_node_drive_used_bytes")).collect())
}
