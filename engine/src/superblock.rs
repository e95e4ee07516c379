//! The superblock: a drive's identity, its region layout and the root of its checkpoint.
//!
//! This file encodes one copy, as `docs/internals/format.md` specifies. [`copies`] reads and writes
//! all of them.

mod copies;

use crate::buffer::Buffer;
use crate::checksum::{RUN_BLOCKS, crc64, extent_blocks};
use crate::drive_key::{DRIVE_KEY_BYTES, DriveKey, DriveKeys};
use crate::encoding::{Fields, read_u16, read_u32, read_u64, read_u128};
use crate::format::{
    Extent, FORMAT, FrameOwner, LEGACY_FORMAT, REDUNDANT_METADATA_FORMAT, SEVERAL_FILES_FORMAT,
    Span, StoredLocation, map_bytes, put_map,
};
use crate::level::FeatureLevel;
use crate::removed_pools::RemovedPools;
use crate::request::SetMap;
use crate::units::{
    BLOCK_BYTES, BlockCount, BlockIndex, DeploymentId, DriveId, SET_DRIVES_MAX, SetIndex,
};

pub use copies::{Copies, FarSearch, SEGMENTS_START_MAX, erase, open, write};

/// Where the copies in the first MiB are stored.
pub const COPIES: [BlockIndex; 4] =
    [BlockIndex(0), BlockIndex(64), BlockIndex(128), BlockIndex(192)];
/// The number of the copy that follows the journal.
const FAR_COPY: usize = COPIES.len();
/// The first block behind the superblock's region.
pub const REGION_END: BlockIndex = BlockIndex(256);

/// What every copy begins with.
pub const MAGIC: &[u8; 8] = b"BsltSupr";
const MAP_AT: usize = 176;
const LENGTH: usize = MAP_AT + map_bytes(SET_DRIVES_MAX);
/// The offset of the map's generation. Releases without generations write zeros there.
const GENERATION_AT: usize = LENGTH.next_multiple_of(4);
/// The offsets of the current and the previous drive key. An absent key is stored as zeros.
const DRIVE_KEYS_AT: [usize; 2] = [GENERATION_AT + 4, GENERATION_AT + 4 + DRIVE_KEY_BYTES];
/// The offsets of the fields of [`Files`]. Releases that do not know these fields ignore them, and write zeros.
const LENGTH_AT: usize = 1024;
const TRUNCATED_AT: usize = LENGTH_AT + 8;
/// The first frame of the manifest's second copy; ignored likewise.
const MANIFEST_COPY_AT: usize = TRUNCATED_AT + 8;
/// From format 4 on: the format that describes the rest of the drive.
const BASE_FORMAT_AT: usize = MANIFEST_COPY_AT + 24;
/// From format 5 on: whether the drive has several data files.
const SEVERAL_FILES_AT: usize = BASE_FORMAT_AT + 2;
/// From format 6 on.
const REMOVED_POOLS_AT: usize = SEVERAL_FILES_AT + 1;
/// From format 8 on: the format that the drive would have without redundant metadata, and whether it has that.
const PLAIN_FORMAT_AT: usize = 1196;
const REDUNDANT_AT: usize = PLAIN_FORMAT_AT + 2;
/// Releases that do not know these fields ignore them, and write zeros.
const INSTANCE_AT: usize = REDUNDANT_AT + 2;
const LAST_POOL_AT: usize = INSTANCE_AT + 8;
/// No block number or length reaches this, so that none overflows as a number of bytes.
const BLOCKS_MAX: u64 = 1 << 50;
const CRC_AT: usize = BLOCK_BYTES - 8;
const FORMING: u8 = 1;
const CLOSED: u8 = 2;
const PROVISIONAL: u8 = 4;

const _: () = assert!(DRIVE_KEYS_AT[1] + DRIVE_KEY_BYTES <= LENGTH_AT);
const _: () = assert!(COPIES[3].0 < REGION_END.0);

/// Where the regions of a drive are stored; fixed when it is formatted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Regions {
    pub journal: Extent,
    pub segments_start: BlockIndex,
    pub segment_length: BlockCount,
}

impl Regions {
    /// The block of the superblock's far copy. `None` if the journal has that block, as earlier
    /// releases formatted it.
    pub fn far_copy(&self) -> Option<BlockIndex> {
        (self.journal.end() < self.segments_start).then(|| BlockIndex(self.segments_start.0 - 1))
    }

    /// The number of the segment that holds all of a span, if one does.
    pub fn segment_of(&self, (from, bytes): Span) -> Option<u32> {
        let from = from.checked_sub(self.segments_start.offset_bytes())?;
        let length = self.segment_length.bytes();
        u32::try_from(from / length).ok().filter(|_| from % length + bytes <= length)
    }

    /// Whether the location is valid within these regions.
    pub fn have(&self, stored: &StoredLocation) -> bool {
        stored.spans().all(|span| self.segment_of(span).is_some()) && holds_its_runs(stored)
    }

    fn are_valid(&self) -> bool {
        self.journal.start >= REGION_END
            && (self.journal.end().0..BLOCKS_MAX).contains(&self.segments_start.0)
            && (1..BLOCKS_MAX).contains(&self.segment_length.0)
    }
}

/// Whether the extents of a shard are as long as its runs, and are cut only between runs.
fn holds_its_runs(stored: &StoredLocation) -> bool {
    let StoredLocation::Runs { data_blocks, extents } = stored else { return true };
    let Some((_, before_last)) = extents.split_last() else { return false };
    let blocks = extents.iter().try_fold(0u64, |sum, extent| sum.checked_add(extent.length.0));
    *data_blocks < BLOCKS_MAX
        && blocks == Some(extent_blocks(BlockCount(*data_blocks)).0)
        && before_last.iter().all(|extent| extent.length.0.is_multiple_of(RUN_BLOCKS + 1))
}

/// The facts that a drive records about its data files, or its device.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Files {
    /// The drive has further data files, or is about to get the first of them.
    pub are_several: bool,
    /// The feature level that the drive format stores. It is the initial one before format 5.
    pub level: FeatureLevel,
    /// Length of the storage at the last checkpoint; 0 where it is not recorded.
    pub length: BlockCount,
    /// The block at which the storage was found truncated, while some of the lost data is not healed yet.
    pub truncated_at: Option<BlockIndex>,
    /// The drive has no peers, so its metadata survives a bad block by itself.
    pub has_redundant_metadata: bool,
    /// The last checkpoint was written when the drive was closed. Release 0.4.0 records that only with
    /// redundant metadata.
    pub was_closed: bool,
    /// The [`Storage::instance`](crate::seam::Storage::instance) in which the drive was last known
    /// to be intact; 0 if it is not recorded.
    pub instance: u64,
}

impl Files {
    /// Raises the level, if a drive format stores it.
    #[must_use]
    pub fn raised_to(self, level: FeatureLevel) -> Self {
        if level > self.level && level.drive_format().is_some() {
            Self { level, ..self }
        } else {
            self
        }
    }
}

/// Where a drive's durable state begins.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Root {
    /// The manifest of the last checkpoint; `None` before the first.
    pub manifest: Option<ManifestLocation>,
    /// The same manifest in other blocks. `None` in format 1, and where an earlier release wrote the checkpoint.
    pub manifest_copy: Option<ManifestLocation>,
    /// The first batch that the checkpoint does not cover.
    pub journal_at: BlockIndex,
    pub journal_sequence: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ManifestLocation {
    pub checkpoint: u64,
    pub extent: Extent,
    pub body_crc: u64,
}

/// The number of sets in the deployment, as a drive knows it. It only grows, when pools are added.
/// It is zero if the drive was formatted before the count was stored, and has not been opened since.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct SetCount {
    /// The sets created at the first start. Sets with higher indexes were added later.
    pub founded: u16,
    /// All sets, including those added later.
    pub formed: u16,
    /// The counts include the sets of these pools.
    pub removed: RemovedPools,
    /// A random id of the pool that raised `formed` last; 0 where it is not known.
    pub last_pool: u64,
}

impl SetCount {
    /// Whether `set` came with a pool after the first start.
    pub fn is_added(&self, set: SetIndex) -> bool {
        self.founded > 0 && set.0 >= self.founded
    }

    pub fn new(founded: u16, formed: u16) -> Self {
        Self { founded, formed, ..Self::default() }
    }

    /// The count with which to format new sets, whose first maps are `maps`. They are the last of `formed`.
    pub fn with_new_sets(founded: u16, formed: u16, maps: &[SetMap]) -> Self {
        let drive = maps.last().and_then(|map| map.drives.first()).filter(|_| formed > founded);
        Self {
            last_pool: drive.map_or(0, |it| (it.drive.0 as u64).max(1)),
            ..Self::new(founded, formed)
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Superblock {
    /// The format of the checkpoint.
    pub format: u16,
    /// Counts the updates of the superblock.
    pub sequence: u64,
    pub drive: DriveId,
    pub deployment: DeploymentId,
    pub set: SetIndex,
    /// Position of the drive in its set.
    pub position: u8,
    pub sets: SetCount,
    /// Set from the format of the drive until all drives of the deployment are formatted.
    pub forming: bool,
    /// Set from the format of an added set until the earlier sets have recorded it. Releases that do
    /// not know the flag ignore it, and clear it.
    pub provisional: bool,
    /// Mixed into the checksums of frames; see `format`.
    pub salt: u64,
    pub drive_keys: DriveKeys,
    pub regions: Regions,
    /// The number of process starts that the root covers.
    pub life: u64,
    pub root: Root,
    /// The position at which the scrub resumes: the upper half of a payload's id.
    pub scrub_at: u64,
    pub files: Files,
    pub map: SetMap,
}

impl Superblock {
    pub fn owner(&self) -> FrameOwner {
        FrameOwner {
            drive: self.drive,
            salt: self.salt,
            has_parity: self.files.has_redundant_metadata,
        }
    }

    /// Keeps the later of the two lists. Only format 6 can store one.
    pub(crate) fn learn_removed(&mut self, removed: RemovedPools) {
        self.sets.removed = self.sets.removed.max(removed);
        if !self.sets.removed.is_empty() {
            self.files = self.files.raised_to(FeatureLevel::Migrations);
        }
    }

    /// The format that a release has to know to open the drive.
    pub fn stored_format(&self) -> u16 {
        match self.files.has_redundant_metadata {
            true => self.plain_format().max(REDUNDANT_METADATA_FORMAT),
            false => self.plain_format(),
        }
    }

    fn plain_format(&self) -> u16 {
        let without_level = if self.files.are_several { SEVERAL_FILES_FORMAT } else { self.format };
        self.files.level.drive_format().unwrap_or(without_level)
    }

    /// Whether `map` has the drive's position.
    pub(crate) fn has_place_in(&self, map: &SetMap) -> bool {
        usize::from(self.position) < map.drives.len()
    }

    /// The block of the copy with this number, if the drive has that copy.
    fn block_of(&self, copy: usize) -> Option<BlockIndex> {
        COPIES.get(copy).copied().or_else(|| self.regions.far_copy().filter(|_| copy == FAR_COPY))
    }

    /// Every copy, with its block.
    pub(crate) fn encode_copies(&self) -> impl Iterator<Item = (BlockIndex, Buffer)> {
        (0..=FAR_COPY).filter_map(|copy| Some((self.block_of(copy)?, self.encode(copy))))
    }

    pub(crate) fn encode(&self, copy: usize) -> Buffer {
        let mut buffer = Buffer::zeroed(BlockCount(1));
        let mut put = |at: usize, bytes: &[u8]| buffer[at..at + bytes.len()].copy_from_slice(bytes);
        put(0, MAGIC);
        put(8, &self.stored_format().to_le_bytes());
        if self.stored_format() > FORMAT {
            put(BASE_FORMAT_AT, &self.format.to_le_bytes());
        }
        if self.files.level.drive_format().is_some() {
            put(SEVERAL_FILES_AT, &[self.files.are_several.into()]);
        }
        put(REMOVED_POOLS_AT, &self.sets.removed.encode());
        if self.files.has_redundant_metadata {
            put(PLAIN_FORMAT_AT, &self.plain_format().to_le_bytes());
            put(REDUNDANT_AT, &[1]);
        }
        let flags = u8::from(self.forming) * FORMING
            + u8::from(self.files.was_closed) * CLOSED
            + u8::from(self.provisional) * PROVISIONAL;
        put(10, &[copy as u8, flags]);
        put(12, &(LENGTH as u32).to_le_bytes());
        put(16, &self.drive.0.to_le_bytes());
        put(32, &self.deployment.0.to_le_bytes());
        put(48, &self.sequence.to_le_bytes());
        put(56, &self.block_of(copy).expect("the drive has this copy").0.to_le_bytes());
        put(64, &self.set.0.to_le_bytes());
        put(66, &[self.position]);
        put(68, &self.sets.founded.to_le_bytes());
        put(70, &self.sets.formed.to_le_bytes());
        put(72, &self.salt.to_le_bytes());
        put(80, &self.regions.journal.start.0.to_le_bytes());
        put(88, &self.regions.journal.length.0.to_le_bytes());
        put(96, &self.regions.segments_start.0.to_le_bytes());
        put(104, &self.regions.segment_length.0.to_le_bytes());
        put(112, &self.life.to_le_bytes());
        if let Some(manifest) = &self.root.manifest {
            put(120, &manifest.checkpoint.to_le_bytes());
            put(128, &manifest.extent.start.0.to_le_bytes());
            put(136, &manifest.extent.length.0.to_le_bytes());
            put(144, &manifest.body_crc.to_le_bytes());
        }
        if let Some(copy) = &self.root.manifest_copy {
            put(MANIFEST_COPY_AT, &copy.extent.start.0.to_le_bytes());
            put(MANIFEST_COPY_AT + 8, &copy.extent.length.0.to_le_bytes());
            put(MANIFEST_COPY_AT + 16, &copy.body_crc.to_le_bytes());
        }
        put(152, &self.root.journal_at.0.to_le_bytes());
        put(160, &self.root.journal_sequence.to_le_bytes());
        put(168, &self.scrub_at.to_le_bytes());
        let mut map = Vec::with_capacity(map_bytes(SET_DRIVES_MAX));
        put_map(&mut map, &self.map);
        put(MAP_AT, &map);
        put(GENERATION_AT, &self.map.generation.to_le_bytes());
        for (at, drive_key) in
            DRIVE_KEYS_AT.into_iter().zip([self.drive_keys.present, self.drive_keys.previous])
        {
            put(at, &drive_key.map_or([0; DRIVE_KEY_BYTES], |drive_key| drive_key.0));
        }
        put(LENGTH_AT, &self.files.length.0.to_le_bytes());
        put(TRUNCATED_AT, &self.files.truncated_at.map_or(0, |at| at.0).to_le_bytes());
        put(LAST_POOL_AT, &self.sets.last_pool.to_le_bytes());
        put(INSTANCE_AT, &self.files.instance.to_le_bytes());
        let crc = crc64(&buffer[..CRC_AT]);
        buffer[CRC_AT..].copy_from_slice(&crc.to_le_bytes());
        buffer
    }

    pub(crate) fn decode(block: &[u8], copy: usize) -> Option<Self> {
        let sound = block.len() == BLOCK_BYTES
            && &block[..8] == MAGIC
            && read_u64(block, CRC_AT) == crc64(&block[..CRC_AT])
            && usize::from(block[10]) == copy
            && read_u32(block, 12) as usize == LENGTH;
        if !sound {
            return None;
        }
        let has_redundant_metadata = block[REDUNDANT_AT] != 0;
        let stored = read_u16(block, if has_redundant_metadata { PLAIN_FORMAT_AT } else { 8 });
        let level = FeatureLevel::highest(|level| level.drive_format() == Some(stored));
        let (format, are_several) = match (level, stored) {
            (FeatureLevel::Initial, SEVERAL_FILES_FORMAT) => {
                (read_u16(block, BASE_FORMAT_AT), true)
            }
            (FeatureLevel::Initial, format) => (format, false),
            _ => (read_u16(block, BASE_FORMAT_AT), block[SEVERAL_FILES_AT] != 0),
        };
        if !(LEGACY_FORMAT..=FORMAT).contains(&format) {
            return None;
        }
        let extent = |at| Fields::of(&block[at..at + 16]).extent().ok();
        let manifest = match read_u64(block, 120) {
            0 => None,
            checkpoint => {
                let body_crc = read_u64(block, 144);
                Some(ManifestLocation { checkpoint, extent: extent(128)?, body_crc })
            }
        };
        let manifest_copy = manifest.zip(extent(MANIFEST_COPY_AT)).map(|(first, extent)| {
            ManifestLocation { extent, body_crc: read_u64(block, MANIFEST_COPY_AT + 16), ..first }
        });
        let segment_length = BlockCount(read_u64(block, 104));
        let journal = extent(80)?;
        let journal_at = BlockIndex(read_u64(block, 152));
        let [present, previous] = DRIVE_KEYS_AT.map(|at| {
            block[at..]
                .first_chunk()
                .copied()
                .filter(|drive_key| *drive_key != [0; DRIVE_KEY_BYTES])
                .map(DriveKey)
        });
        let superblock = Self {
            format,
            sequence: read_u64(block, 48),
            drive: DriveId(read_u128(block, 16)),
            deployment: DeploymentId(read_u128(block, 32)),
            set: SetIndex(read_u16(block, 64)),
            position: block[66],
            sets: SetCount {
                founded: read_u16(block, 68),
                formed: read_u16(block, 70),
                removed: RemovedPools::decode(&block[REMOVED_POOLS_AT..])?,
                last_pool: read_u64(block, LAST_POOL_AT),
            },
            forming: block[11] & FORMING != 0,
            provisional: block[11] & PROVISIONAL != 0,
            salt: read_u64(block, 72),
            drive_keys: DriveKeys { present, previous },
            regions: Regions {
                journal,
                segments_start: BlockIndex(read_u64(block, 96)),
                segment_length,
            },
            life: read_u64(block, 112),
            root: Root {
                manifest,
                manifest_copy,
                journal_at,
                journal_sequence: read_u64(block, 160),
            },
            scrub_at: read_u64(block, 168),
            files: Files {
                are_several,
                level,
                length: BlockCount(read_u64(block, LENGTH_AT)),
                truncated_at: Some(BlockIndex(read_u64(block, TRUNCATED_AT))).filter(|at| at.0 > 0),
                has_redundant_metadata,
                was_closed: block[11] & CLOSED != 0,
                instance: read_u64(block, INSTANCE_AT),
            },
            map: SetMap {
                generation: read_u32(block, GENERATION_AT),
                ..Fields::of(&block[MAP_AT..LENGTH]).map().ok()?
            },
        };
        let in_journal = journal_at >= journal.start && journal_at <= journal.end();
        let has_its_veil = present.is_some() == (superblock.format == FORMAT);
        let has_valid_lengths =
            superblock.regions.are_valid() && superblock.files.length.0 < BLOCKS_MAX;
        let is_in_place = superblock.block_of(copy) == Some(BlockIndex(read_u64(block, 56)));
        (has_valid_lengths && in_journal && has_its_veil && is_in_place).then_some(superblock)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::Member;
    use crate::units::Epoch;

    pub(super) fn sample(sequence: u64) -> Superblock {
        Superblock {
            format: FORMAT,
            sequence,
            drive: DriveId(1),
            deployment: DeploymentId(2),
            set: SetIndex(3),
            position: 4,
            sets: SetCount::new(2, 11),
            forming: true,
            provisional: false,
            salt: 5,
            drive_keys: DriveKeys::default()
                .rotated([1; DRIVE_KEY_BYTES])
                .rotated([2; DRIVE_KEY_BYTES]),
            regions: Regions {
                journal: Extent { start: REGION_END, length: BlockCount(63) },
                segments_start: BlockIndex(320),
                segment_length: BlockCount(32),
            },
            life: 6,
            root: Root {
                manifest: Some(ManifestLocation {
                    checkpoint: 7,
                    extent: Extent { start: BlockIndex(330), length: BlockCount(1) },
                    body_crc: 8,
                }),
                manifest_copy: Some(ManifestLocation {
                    checkpoint: 7,
                    extent: Extent { start: BlockIndex(360), length: BlockCount(1) },
                    body_crc: 12,
                }),
                journal_at: BlockIndex(300),
                journal_sequence: 9,
            },
            scrub_at: 10,
            files: Files {
                are_several: true,
                level: FeatureLevel::Initial,
                length: BlockCount(640),
                truncated_at: Some(BlockIndex(400)),
                ..Files::default()
            },
            map: SetMap {
                epoch: Epoch(10),
                generation: 11,
                drives: (0..16).map(|id| Member { drive: DriveId(id), voting: id != 3 }).collect(),
            },
        }
    }

    #[test]
    fn a_superblock_round_trips() {
        for copy in 0..=FAR_COPY {
            let block = sample(1).encode(copy);
            assert_eq!(Superblock::decode(&block, copy), Some(sample(1)));
            assert_eq!(Superblock::decode(&block, (copy + 1) % 4), None);
        }
        let none = Superblock {
            root: Root { manifest: None, manifest_copy: None, ..sample(1).root },
            ..sample(1)
        };
        assert_eq!(Superblock::decode(&none.encode(0), 0), Some(none));
    }

    #[test]
    fn format_5_keeps_the_base_format_and_the_number_of_files() {
        for are_several in [false, true] {
            let files =
                Files { are_several, level: FeatureLevel::ClusterRecords, ..sample(1).files };
            let superblock = Superblock { files, ..sample(1) };
            let block = superblock.encode(0);
            assert_eq!(
                (&block[8..10], &block[1064..1067]),
                (&[5, 0][..], &[3, 0, are_several.into()][..])
            );
            assert_eq!(Superblock::decode(&block, 0), Some(superblock));
        }
    }

    #[test]
    fn format_8_keeps_the_format_that_it_extends() {
        for (level, plain) in [
            (FeatureLevel::Initial, 4),
            (FeatureLevel::Compression, 7),
            (FeatureLevel::KeyReplacement, 8),
            (FeatureLevel::TrainingData, 9),
        ] {
            let files =
                Files { level, has_redundant_metadata: true, was_closed: true, ..sample(1).files };
            let superblock = Superblock { files, ..sample(1) };
            let block = superblock.encode(0);
            assert_eq!(
                (&block[8..12], &block[1196..1199]),
                (&[plain.max(8), 0, 0, 3][..], &[plain, 0, 1][..])
            );
            assert_eq!(Superblock::decode(&block, 0), Some(superblock));
        }
    }

    #[test]
    fn removed_pools_need_format_6() {
        let mut superblock = sample(1);
        superblock.learn_removed(RemovedPools::default().with(0..2).unwrap());
        let block = superblock.encode(0);
        assert_eq!(block[8..10], [6, 0]);
        assert_eq!(block[1064..1072], [3, 0, 1, 1, 0, 0, 2, 0]);
        assert_eq!(Superblock::decode(&block, 0), Some(superblock));
    }

    #[test]
    fn offsets_of_the_file_and_manifest_copy_fields() {
        let block = sample(1).encode(0);
        let numbers = [1024, 1032, 1040, 1048, 1056].map(|at| read_u64(&block, at));
        assert_eq!(numbers, [640, 400, 360, 1, 12]);
        assert_eq!([8, 1064].map(|at| read_u16(&block, at)), [4, 3]);
        let one_file = Superblock { files: Files::default(), ..sample(1) }.encode(0);
        assert_eq!([8, 1064].map(|at| read_u16(&one_file, at)), [3, 0]);
    }

    /// Drives that were formatted before the counts were kept have zeros there.
    #[test]
    fn offsets_of_the_set_counts() {
        let block = sample(1).encode(0);
        assert_eq!(block[64..72], [3, 0, 4, 0, 2, 0, 11, 0]);
        let unknown = Superblock { sets: SetCount::default(), ..sample(1) };
        assert_eq!(unknown.encode(0)[67..72], [0; 5]);
    }

    #[test]
    fn a_location_whose_extents_do_not_hold_its_runs_is_invalid() {
        let regions = Regions { segment_length: BlockCount(1024), ..sample(1).regions };
        let have = |data_blocks, lengths: &[u64]| {
            let extent =
                |length: &u64| Extent { start: BlockIndex(320), length: BlockCount(*length) };
            regions.have(&StoredLocation::Runs {
                data_blocks,
                extents: lengths.iter().map(extent).collect(),
            })
        };
        assert!(have(300, &[302]) && have(300, &[257, 45]));
        assert!(!have(300, &[301]) && !have(300, &[200, 102]) && !have(300, &[]));
        assert!(!have(u64::MAX, &[302]));
    }

    #[test]
    fn every_changed_byte_is_found() {
        let mut block = sample(1).encode(2);
        for at in 0..block.len() {
            block[at] ^= 4;
            assert_eq!(Superblock::decode(&block, 2), None, "byte {at}");
            block[at] ^= 4;
        }
    }
}
