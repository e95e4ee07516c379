//! The space of erasure sets, which decides their shares and whether a pool can be decommissioned.

use basalt_engine::record::COPY_BYTES_MAX;
use basalt_engine::request::DriveStatus;
use basalt_engine::units::SetIndex;
use basalt_sets::api::StorageClass;
use basalt_sets::error::{Error, Result};
use basalt_sets::placement::PARTITIONS;
use basalt_sets::placement::assignment::{Assignment, SHARE_BYTES};
pub(super) use basalt_sets::staging::space::FILL_PERCENT_MAX;

use super::Rebalancer;
use crate::Jobs;

/// An estimate of what a key takes in the index of a drive.
const KEY_BYTES: u64 = 256;
/// A full set is drained in about this many moves. A cancellation takes effect between two.
const MOVES_PER_SET: u64 = 16;

/// In bytes of objects, without parity.
#[derive(Clone, Copy, Default)]
pub(super) struct Space {
    pub capacity: u64,
    pub used: u64,
    pub free: u64,
}

/// For a source of this `capacity`, if `partitions` hold `bytes`.
pub(super) fn partitions_per_move(capacity: u64, bytes: u64, partitions: u16) -> u16 {
    let per_partition = bytes / u64::from(partitions.max(1));
    (capacity / MOVES_PER_SET / per_partition.max(1)).clamp(1, PARTITIONS.into()) as u16
}

/// The space that objects take on a set without their parity, if any of its `drives` has answered. The median drive
/// counts for all, because a new drive holds too little, and one that was offline too much or too little.
pub fn stored_bytes<'a>(
    drives: impl IntoIterator<Item = &'a DriveStatus>,
    data_drives: u64,
) -> Option<u64> {
    let mut bytes = Vec::from_iter(drives.into_iter().map(|drive| drive.payload_bytes));
    bytes.sort_unstable();
    Some(bytes.get(bytes.len() / 2)? * data_drives)
}

/// How many of `partitions` with so many `keys` fit into the `free` bytes of a drive without their data. Each key
/// may be a small object, which cannot overflow.
pub(super) fn partitions_of_keys_that_fit(free: u64, keys: u64, partitions: u16) -> u16 {
    let fitting = (free / (KEY_BYTES + COPY_BYTES_MAX)).min(keys.max(1));
    (fitting * u64::from(partitions) / keys.max(1)) as u16
}

pub(super) fn share(capacity: u64) -> u32 {
    u32::try_from((capacity / SHARE_BYTES).max(1)).unwrap_or(u32::MAX)
}

pub(super) fn shares(spaces: &[Space]) -> Vec<u32> {
    spaces.iter().map(|space| share(space.capacity)).collect()
}

/// A set that would get too full under `next`, with the bytes that it would receive and can take.
/// Keys are hashed, so all partitions are assumed to be of the same size.
pub(super) fn shortage(next: &Assignment, spaces: &[Space]) -> Option<(SetIndex, u64, u64)> {
    let used: u128 = spaces.iter().map(|space| u128::from(space.used)).sum();
    let mut sets = (0..).map(SetIndex).zip(spaces.iter().zip(next.counts_at_most()));
    sets.find_map(|(set, (space, partitions))| {
        let (needed, available) = (received(used, partitions, space), space.available());
        (!next.is_leaving(set) && needed > available).then_some((set, needed, available))
    })
}

/// Whether some set that stays has room for a payload of `bytes` after all other data has moved.
pub(super) fn takes_last(next: &Assignment, spaces: &[Space], bytes: u64) -> bool {
    let others = spaces.iter().map(|space| space.used).sum::<u64>().saturating_sub(bytes);
    let mut sets = (0..).map(SetIndex).zip(spaces.iter().zip(next.counts_at_most()));
    sets.any(|(set, (space, partitions))| {
        let arriving = received(others.into(), partitions, space);
        !next.is_leaving(set) && arriving + bytes <= space.available()
    })
}

/// The bytes that a set lacks of its part of `used`.
fn received(used: u128, partitions: u16, space: &Space) -> u64 {
    ((used * u128::from(partitions) / u128::from(PARTITIONS)) as u64).saturating_sub(space.used)
}

impl Space {
    fn available(self) -> u64 {
        self.free.saturating_sub(self.capacity / 100 * (100 - FILL_PERCENT_MAX))
    }
}

impl Rebalancer {
    /// By set number. Removed sets have no space. Every set in the result may enter the assignment.
    pub(super) async fn spaces(&self) -> Result<Vec<Space>> {
        let mut spaces = vec![Space::default(); self.store.sets().formed_count().into()];
        let sets = self.store.sets().indexes();
        self.store.sets().record_count().await?;
        for set in sets {
            spaces[usize::from(set.0)] = self.space(set).await?;
        }
        Ok(spaces)
    }

    pub(super) fn data_drives(&self, set: SetIndex) -> u64 {
        let sets = self.store.sets();
        sets.drive_count(set) as u64 - u64::from(sets.parity(set, StorageClass::Standard))
    }

    /// The size of the versions whose keys are on the set, as clients see it.
    pub async fn live_bytes(&self, set: SetIndex) -> Option<u64> {
        let usages = self.store.buckets().usage_of_set(set).await.ok()?;
        Some(usages.values().map(|usage| usage.bytes).sum())
    }

    /// The [`stored_bytes`] of the set.
    pub async fn held_bytes(&self, set: SetIndex) -> Option<u64> {
        stored_bytes(&self.statuses(set).await, self.data_drives(set))
    }

    /// The smallest and the fullest drive count for all.
    pub(super) async fn space(&self, set: SetIndex) -> Result<Space> {
        let drives = self.statuses(set).await;
        if let short_by @ 1.. =
            self.store.sets().quorums(set).accept.saturating_sub(drives.len()) as u32
        {
            return Err(Error::Unavailable { set, action: "take part in rebalancing", short_by });
        }
        let data = self.data_drives(set);
        let used = drives.iter().map(|drive| drive.payload_bytes + drive.keys * KEY_BYTES);
        // MinIO's files take space that the drives do not report.
        let unconverted = Box::pin(self.store.converter().unconverted_bytes(set)).await?;
        let capacity = data * drives.iter().map(|drive| drive.capacity_bytes).min().unwrap_or(0);
        let share = self.store.registers().assignment_cache().known().share_bytes(set);
        Ok(Space {
            // The survey may not have counted all files yet.
            capacity: unconverted.map_or(capacity, |bytes| share.max(capacity + bytes)),
            used: data * used.max().unwrap_or(0) + unconverted.unwrap_or(0),
            free: data * drives.iter().map(|drive| drive.free_bytes).min().unwrap_or(0),
        })
    }
}
