//! Chooses a payload's layout: codec, shard counts, stripe unit and drive order. The layout is
//! chosen when a PUT begins, stored in the record and never recomputed.

use basalt_engine::codec;
use basalt_engine::record::{COPY_BYTES_MAX, Layout};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveIndex, OperationId, PayloadId, SET_DRIVES_MAX, SetIndex};
use basalt_net::redundancy::{FailureDomains, Width};

/// The inputs for choosing a layout.
#[derive(Clone, Copy, Debug)]
pub struct LayoutParams {
    pub set: SetIndex,
    /// Drives in the set.
    pub drives: u8,
    /// Parity shards of the object's storage class.
    pub parity: u8,
    pub width: Width,
    /// The drive that holds shard 0; the others follow in rotation.
    pub first_drive: u8,
    pub nodes: FailureDomains,
}

/// The stripe unit of a wide layout. A range of 1 MiB is on five of its drives.
const UNIT_BYTES_WIDE: u32 = 256 * 1024;
/// Such a range is on about all drives of a narrow layout anyway. Its stripes fit in the CPU cache instead.
const UNIT_BYTES_NARROW: u32 = 128 * 1024;
const NARROW_DATA_SHARDS_MAX: u8 = 6;

/// What a payload holds, wherever its shards are. The fields are those of [`Layout`].
#[derive(Clone, Copy)]
pub struct Content {
    pub bytes: u64,
    pub original_bytes: u64,
    pub part: u16,
}

impl Content {
    pub fn uncompressed(bytes: u64, part: u16) -> Self {
        Self { bytes, original_bytes: 0, part }
    }

    pub fn of(layout: &Layout) -> Self {
        Self { bytes: layout.bytes, original_bytes: layout.original_bytes, part: layout.part }
    }
}

pub fn choose(payload: PayloadId, content: Content, spread: LayoutParams) -> Layout {
    assert!(spread.width.data >= 1 && spread.width.data + spread.parity <= spread.drives);
    let Content { bytes, original_bytes, part } = content;
    let copies = (bytes <= COPY_BYTES_MAX && original_bytes == 0) || spread.width.data == 1;
    let (codec, data_shards) = if copies { (0, 1) } else { (1, spread.width.data) };
    let shards = data_shards + spread.parity;
    let unit_bytes =
        if data_shards > NARROW_DATA_SHARDS_MAX { UNIT_BYTES_WIDE } else { UNIT_BYTES_NARROW };
    Layout {
        payload,
        bytes,
        original_bytes,
        codec,
        data_shards,
        parity_shards: spread.parity,
        unit_bytes,
        set: spread.set.0,
        part,
        order: order(spread, shards),
    }
}

/// The rotation that begins at the key's first drive. Offline drives come last, so that as few
/// shards as possible are pending. If only some online drives get a shard, prompt ones are chosen,
/// on as many nodes as possible.
fn order(spread: LayoutParams, shards: u8) -> [u8; SET_DRIVES_MAX] {
    let (Width { prompt, online, offline, .. }, shards) = (spread.width, usize::from(shards));
    assert!(shards <= (online | offline).len(), "no shard is placed on a slow drive");
    let rotation = (0..spread.drives).map(|i| DriveIndex((spread.first_drive + i) % spread.drives));
    let among = |drives: DriveSet| rotation.clone().filter(move |drive| drives.contains(*drive));
    let (first, then) = match shards < online.len() {
        true => (spread.nodes.interleave(among(prompt)), online - prompt),
        false => (among(online).collect(), offline),
    };
    let mut order = [0; SET_DRIVES_MAX];
    for (place, drive) in order[..shards].iter_mut().zip(first.into_iter().chain(among(then))) {
        *place = drive.0;
    }
    order
}

/// The shard number that checksums are bound to: all whole copies are identical.
pub(crate) fn checksum_shard(layout: &Layout, index: usize) -> usize {
    if layout.codec == codec::COPIES { 0 } else { index }
}

/// The id of the one payload that an operation stages. Drives store an id that is so near in a byte.
pub fn payload_of(operation: OperationId) -> PayloadId {
    PayloadId(operation.0 ^ 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two data and two parity shards from drive 3 on. Each node has two consecutive drives.
    fn spread(drives: u8, offline: DriveSet) -> LayoutParams {
        let online = DriveSet::all(drives.into()) - offline;
        let width = Width { data: 2, prompt: online, online, offline };
        let nodes = FailureDomains::of((0..drives).map(|drive| drive / 2));
        LayoutParams { set: SetIndex(0), drives, parity: 2, width, first_drive: 3, nodes }
    }

    #[test]
    fn copies_are_spread_over_the_nodes() {
        let layout = choose(PayloadId(1), Content::uncompressed(1, 0), spread(8, DriveSet::EMPTY));
        assert_eq!(layout.order[..3], [3, 4, 6]);
    }

    #[test]
    fn small_objects_are_copied_and_larger_ones_coded() {
        let small = choose(
            PayloadId(1),
            Content::uncompressed(COPY_BYTES_MAX, 0),
            spread(4, DriveSet::EMPTY),
        );
        assert_eq!((small.codec, small.data_shards, small.parity_shards), (0, 1, 2));
        assert_eq!(small.order[..3], [3, 0, 1]);
        assert!(small.is_co_staged());
        let large = choose(
            PayloadId(1),
            Content::uncompressed(COPY_BYTES_MAX + 1, 0),
            spread(4, DriveSet::EMPTY),
        );
        assert_eq!((large.codec, large.data_shards, large.parity_shards), (1, 2, 2));
        assert_eq!(large.order[..4], [3, 0, 1, 2]);
    }

    #[test]
    fn drives_that_are_down_come_last() {
        let down = [0, 3].map(DriveIndex).into_iter().collect();
        let layout = choose(PayloadId(1), Content::uncompressed(1 << 20, 0), spread(4, down));
        assert_eq!(layout.order[..4], [1, 2, 3, 0]);
    }
}
