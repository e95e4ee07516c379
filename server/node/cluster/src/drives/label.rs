//! Finds a drive by its superblock at the other paths of its node, while the node runs. Nothing is locked or written,
//! because those paths may be in use.

use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use basalt_engine::buffer::Buffer;
use basalt_engine::superblock::{Copies, REGION_END};
use basalt_engine::units::{BlockCount, DeploymentId, DriveIndex, SetIndex};
use rustix::fs::OFlags;

use super::device::direct;
use super::storage_of;

/// The superblock identity expected at a drive position, and the paths where that drive may be.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Label {
    pub deployment: DeploymentId,
    pub set: SetIndex,
    pub position: DriveIndex,
    /// All paths of the node.
    pub paths: Arc<[PathBuf]>,
}

impl Label {
    /// Whether a drive with this label can be read at `path`. This call blocks.
    pub fn is_at(&self, path: &Path) -> bool {
        let Ok(region) = read_superblocks(path) else { return false };
        Copies::in_region(&region).chosen().is_some_and(|found| {
            (found.deployment, found.set, found.position)
                == (self.deployment, self.set, self.position.0)
        })
    }
}

/// Reads from the device, and not from the page cache. This call blocks.
pub(crate) fn read_superblocks(path: &Path) -> io::Result<Buffer> {
    let mut region = Buffer::zeroed(BlockCount(REGION_END.0));
    direct(OFlags::empty()).open(storage_of(path))?.read_exact_at(&mut region, 0)?;
    Ok(region)
}
