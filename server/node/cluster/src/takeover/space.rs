//! Measures the file system and the data file of a drive, for the estimate of conversion's space
//! and for the used space that is reported meanwhile. All calls block.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::{fs, io};

use basalt_engine::runtime::files::further_files;
use basalt_engine::superblock::Copies;
use serde::{Deserialize, Serialize};

use crate::drives::{self, Drive, device};

/// One drive's share of its file system.
#[derive(Clone, Copy, Debug)]
pub struct FileSystemShare {
    pub total_bytes: u64,
    pub free_bytes: u64,
}

impl FileSystemShare {
    pub(crate) fn of(path: &Path, sharing: usize) -> io::Result<Self> {
        let space = rustix::fs::statvfs(path)?;
        let [total_bytes, free_bytes] = [space.f_blocks, space.f_bavail]
            .map(|blocks| blocks * space.f_frsize / sharing.max(1) as u64);
        Ok(Self { total_bytes, free_bytes })
    }
}

/// What a formatted drive's status does not report.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct DriveSpace {
    pub segment_blocks: u64,
    /// The space in use on its share of the file system, without its data files.
    pub other_bytes: u64,
}

impl DriveSpace {
    pub(super) fn of(drive: &Drive) -> io::Result<Self> {
        let copies = Copies::in_region(&drives::label::read_superblocks(&drive.path)?);
        let superblock = copies.chosen().ok_or_else(|| io::Error::other("it is not formatted"))?;
        let segment_blocks = superblock.regions.segment_length.0;
        Ok(Self { segment_blocks, other_bytes: other_bytes(drive)? })
    }
}

/// See [`DriveSpace::other_bytes`].
pub(super) fn other_bytes(Drive { path, sharing, .. }: &Drive) -> io::Result<u64> {
    if device::is_device_path(path) {
        return Ok(0);
    }
    let (first, share) = (drives::storage_of(path), FileSystemShare::of(path, *sharing)?);
    let files = further_files(&first)?.into_iter().map(|(_, path)| path).chain([first]);
    let held: u64 = files.flat_map(fs::metadata).map(|file| file.blocks() * 512).sum();
    Ok(share.total_bytes.saturating_sub(share.free_bytes + held))
}
