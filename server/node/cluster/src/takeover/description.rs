//! The facts about a MinIO deployment that every node needs to read its files. They are fixed at
//! the takeover, and stored in each drive's marker and as a cluster record.

use basalt_minio::{DriveId, Layout};
use serde::{Deserialize, Serialize};

/// A drive's place in Basalt's layout.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Slot {
    pub set: u16,
    pub position: u8,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Description {
    pub layout: Layout,
    /// MinIO's set N is Basalt's set N.
    pub sets: Vec<SetDescription>,
    /// The master keys that were configured at the takeover.
    pub master_keys: Vec<KeyFingerprint>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SetDescription {
    /// MinIO's id of the set's first drive, which every format.json of the set contains.
    pub id: [u8; 16],
    /// For each of MinIO's positions, Basalt's. They differ if drives were mounted in another order.
    pub positions: Vec<u8>,
    /// The size of the smallest drive.
    pub drive_bytes: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeyFingerprint {
    pub name: String,
    pub digest: String,
}

impl Description {
    pub fn slot(&self, drive: DriveId) -> Option<Slot> {
        let positions = &self.sets.get(usize::from(drive.set))?.positions;
        Some(Slot { set: drive.set, position: *positions.get(usize::from(drive.position))? })
    }

    pub fn drive(&self, slot: Slot) -> Option<DriveId> {
        let positions = &self.sets.get(usize::from(slot.set))?.positions;
        let (position, _) = (0..).zip(positions).find(|(_, it)| **it == slot.position)?;
        Some(DriveId { set: slot.set, position })
    }
}
