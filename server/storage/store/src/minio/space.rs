//! Predicts whether the drives have the space to finish a conversion. `basalt minio check` and
//! `basalt minio convert start` share this calculation. No I/O.
//!
//! A scan of MinIO's keys yields a [`Demand`] for each erasure set. Unless noted otherwise, sizes are
//! bytes on each drive of a set.

use basalt_engine::checksum::{RUN_BLOCKS, extent_blocks};
use basalt_engine::drive::{self, RESERVE_SEGMENTS, SLACK_DIVISOR};
use basalt_engine::record::{COPY_BYTES_MAX, SMALL_SHARD_BYTES_MAX};
use basalt_engine::runtime::files::TAKEOVER_SPARE_PERCENT;
use basalt_engine::units::{BLOCK_BYTES, BlockCount};
use basalt_minio::{Object, Version};
use basalt_sets::sets::ClassParity;
use serde::{Deserialize, Serialize};

use super::records;

/// Segments have 2, 4, … or 64 MiB.
const SEGMENT_SIZES: usize = 6;
/// The index, the manifests, small objects and compaction each have a partly filled segment.
const OPEN_SEGMENTS: u64 = 4;
/// The index rows of a version or a payload, without its key and metadata.
const ROW_BYTES: u64 = 128;
/// The stub and the descriptor of a compressed, encrypted or tiered version.
const STUB_BYTES: u64 = 512;
/// The index takes this many percent of its rows, with the reserve for its merges.
const INDEX_PERCENT: u64 = 250;
/// Keys are hashed to the sets. A set must take this many standard deviations more than its share.
const DEVIATIONS: f64 = 3.0;

/// The segment length of a drive that has `now` bytes, and gets `later` bytes once MinIO's files are
/// gone. The reserve consists of whole segments, so a segment takes at most 1/24 of `now`.
pub fn segment_length(now: u64, later: u64) -> BlockCount {
    drive::segment_length(later.clamp(now, now.max(now / 24 * 64)))
}

/// The drives and the parity of an erasure set.
#[derive(Clone, Copy, Debug)]
pub struct Coding {
    pub drives: u64,
    pub parity: ClassParity,
}

impl Coding {
    pub fn data_shards(self) -> u64 {
        self.drives.saturating_sub(self.parity.standard.into()).max(1)
    }

    pub fn data_shards_of(self, version: &Version) -> u64 {
        let ClassParity { standard, reduced_redundancy } = self.parity;
        let parity = if version.is_reduced_redundancy { reduced_redundancy } else { standard };
        self.drives.saturating_sub(parity.into()).max(1)
    }
}

/// The space that the keys of one of MinIO's erasure sets take before and after their conversion.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub struct Demand {
    files: u64,
    shards: u64,
    index: u64,
    /// The space that each key's files free for that key. A key that shrinks does not make up for one
    /// that grows, because it may come later.
    reused: u64,
    /// Its files are removed only after all its versions are copied.
    largest_key: u64,
    /// The sum of the squares of the keys' sizes.
    squares: f64,
    /// For each segment size.
    packings: [Packing; SEGMENT_SIZES],
}

/// Fills segments with shards, which are cut only between runs. Both numbers are blocks.
#[derive(Clone, Copy, Default, Debug, Serialize, Deserialize)]
struct Packing {
    filled: u64,
    wasted: u64,
}

impl Packing {
    fn add(&mut self, segment: u64, data_blocks: u64) {
        let (run, mut runs) = (RUN_BLOCKS + 1, data_blocks / RUN_BLOCKS);
        let fitting = runs.min(segment.saturating_sub(self.filled) / run);
        (self.filled, runs) = (self.filled + fitting * run, runs - fitting);
        if runs > 0 {
            let (per_segment, rest) = (segment / run, segment % run);
            self.wasted += segment.saturating_sub(self.filled) + (runs - 1) / per_segment * rest;
            self.filled = ((runs - 1) % per_segment + 1) * run;
        }
        let tail = extent_blocks(BlockCount(data_blocks % RUN_BLOCKS)).0;
        if self.filled + tail > segment {
            self.wasted += segment.saturating_sub(self.filled);
            self.filled = 0;
        }
        self.filled += tail;
    }
}

fn segment_blocks(size: usize) -> u64 {
    drive::segment_length(128 << 20 << size).0
}

impl Demand {
    pub fn add(&mut self, key: &[u8], object: &Object, coding: Coding) {
        let (mut shards, mut rows) = (0_u64, 0);
        for version in &object.versions {
            let parts = version.encoding.parts.iter().filter(|_| version.has_local_data);
            for part in parts.clone() {
                let bytes =
                    self.add_payload(part.stored_size, coding.data_shards_of(version), coding);
                shards = shards.saturating_add(bytes);
                rows += part.index.len() as u64;
            }
            // Each of several parts also has a key of its own.
            let payload_rows = match parts.count() as u64 {
                parts @ 2.. => 2 * parts,
                parts => parts,
            };
            let pairs = version.headers.iter().chain(&version.tags);
            rows += (1 + payload_rows) * (ROW_BYTES + key.len() as u64)
                + pairs.map(|(name, value)| (name.len() + value.len()) as u64).sum::<u64>()
                + if records::is_plain(version) { 0 } else { STUB_BYTES };
        }
        let (files, index) = (object.file_bytes(), rows * INDEX_PERCENT / 100);
        let needed = shards.saturating_add(index);
        self.files = self.files.saturating_add(files);
        self.shards = self.shards.saturating_add(shards);
        self.index = self.index.saturating_add(index);
        self.reused =
            self.reused.saturating_add(needed.min((files as f64 * usable_share()) as u64));
        self.largest_key = self.largest_key.max(needed);
        self.squares += (needed as f64).powi(2);
    }

    /// Returns the space that the payload takes.
    fn add_payload(&mut self, bytes: u64, data_shards: u64, coding: Coding) -> u64 {
        if bytes <= COPY_BYTES_MAX {
            let copies = coding.drives - data_shards + 1;
            return (bytes * copies).div_ceil(coding.drives);
        }
        let shard = bytes.div_ceil(data_shards).next_multiple_of(64);
        if shard <= SMALL_SHARD_BYTES_MAX {
            // Some are padded to whole blocks.
            return shard + shard / 16;
        }
        let blocks = BlockCount::covering(shard);
        for (size, packing) in self.packings.iter_mut().enumerate() {
            packing.add(segment_blocks(size), blocks.0);
        }
        extent_blocks(blocks).bytes()
    }

    fn wasted(&self, segment: BlockCount) -> u64 {
        let size = (0..SEGMENT_SIZES).rfind(|size| segment_blocks(*size) <= segment.0);
        self.packings[size.unwrap_or(0)].wasted.saturating_mul(BLOCK_BYTES as u64)
    }
}

/// The part of a file system's free space that a drive announces.
fn usable_share() -> f64 {
    (1.0 - TAKEOVER_SPARE_PERCENT as f64 / 100.0) * (1.0 - 1.0 / SLACK_DIVISOR as f64)
}

/// One drive before the conversion.
#[derive(Clone, Copy, Debug)]
pub struct Room {
    /// As the drive announces them.
    pub capacity_bytes: u64,
    pub free_bytes: u64,
    pub segment: BlockCount,
    /// All else on its file system. A drive that lacks some of MinIO's files frees no more than this.
    pub other_bytes: u64,
}

impl Room {
    /// The drive that a takeover would format on a file system of this size.
    pub fn of_file_system(total_bytes: u64, free_bytes: u64) -> Self {
        let now = free_bytes - free_bytes / 100 * TAKEOVER_SPARE_PERCENT;
        let segment = segment_length(now, total_bytes);
        let announced = drive::announced_bytes_with(now, segment);
        let other_bytes = total_bytes.saturating_sub(free_bytes);
        Self { capacity_bytes: announced, free_bytes: announced, segment, other_bytes }
    }
}

/// One of Basalt's erasure sets.
#[derive(Clone, Debug)]
pub struct SetForecast {
    pub coding: Coding,
    /// Keys are placed in proportion to this.
    pub weight: u64,
    /// That of MinIO's files on the same drives.
    pub demand: Demand,
}

/// The bytes that the file system of a drive in `sets[set]` lacks. A surplus is negative.
pub fn shortage(sets: &[SetForecast], set: usize, room: Room) -> i64 {
    let own = &sets[set];
    let share = own.weight as f64 / sets.iter().map(|it| it.weight as f64).sum::<f64>().max(1.0);
    if share == 0.0 {
        return -(room.free_bytes as i64);
    }
    let (mut all, mut wasted, mut squares, mut largest_key) = (0.0, 0.0, 0.0, 0.0_f64);
    for SetForecast { coding, demand, .. } in sets {
        let scale = coding.data_shards() as f64 / own.coding.data_shards() as f64;
        all += demand.shards as f64 * scale + demand.index as f64;
        wasted += demand.wasted(room.segment) as f64 * scale;
        squares += demand.squares * scale * scale;
        largest_key = largest_key.max(demand.largest_key as f64 * scale);
    }
    let received = (all * share + DEVIATIONS * (squares * share * (1.0 - share)).sqrt()).min(all);
    let freed = own.demand.files.min(room.other_bytes) as f64 * usable_share();
    let growth = (received - freed.min(own.demand.reused as f64)).max(0.0);

    // The slack that a drive leaves to dead data also covers the unusable ends of segments.
    let segment = room.segment.bytes() as f64;
    let capacity = room.capacity_bytes as f64 + RESERVE_SEGMENTS as f64 * segment + freed;
    let unusable = wasted * share + OPEN_SEGMENTS as f64 * segment;
    let beyond_slack = (unusable - capacity / (SLACK_DIVISOR - 1) as f64).max(0.0);

    // A drive grows by whole segments.
    let needed = growth + largest_key + beyond_slack + segment;
    ((needed - room.free_bytes as f64) / usable_share()).ceil() as i64
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// A single drive with `count` objects.
    fn set(count: u64, bytes: u64) -> SetForecast {
        let parity = ClassParity { standard: 0, reduced_redundancy: 0 };
        let (coding, mut demand) = (Coding { drives: 1, parity }, Demand::default());
        for _ in 0..count {
            demand.largest_key = demand.add_payload(bytes, 1, coding);
            demand.shards += demand.largest_key;
        }
        demand.files = count * bytes;
        demand.reused = (demand.files as f64 * usable_share()) as u64;
        demand.squares = (count * bytes * bytes) as f64;
        SetForecast { coding, weight: 1, demand }
    }

    #[test]
    fn segment_length_follows_the_final_drive_size_as_far_as_the_current_one_allows() {
        let mib = |now, later| segment_length(now * MIB, later * MIB).bytes() / MIB;
        assert_eq!(
            [mib(400, 400), mib(400, 4000), mib(50, 4000), mib(2000, 20_000)],
            [4, 16, 2, 64]
        );
    }

    #[test]
    fn only_the_ends_of_segments_that_no_run_fits_are_wasted() {
        let wasted = |data_blocks| {
            let mut packing = Packing::default();
            (0..101).for_each(|_| packing.add(514, data_blocks));
            packing.wasted
        };
        assert_eq!([256, 1024, 199, 257].map(wasted), [0, 0, 50 * 114, 100 * 255]);
    }

    #[test]
    fn waste_in_the_small_segments_of_an_earlier_release_is_counted() {
        let sets = [set(3000, 1200 << 10)];
        let room = Room::of_file_system(4000 * MIB, 480 * MIB);
        assert!(shortage(&sets, 0, room) < 0);
        assert!(shortage(&sets, 0, Room { segment: BlockCount(1028), ..room }) > 0);
    }

    #[test]
    fn a_drive_without_files_and_a_set_with_few_files_need_space_for_their_share() {
        let room = Room::of_file_system(4000 * MIB, 1000 * MIB);
        assert!(shortage(&[set(3000, MIB)], 0, room) < 0);
        assert!(shortage(&[set(3000, MIB)], 0, Room { other_bytes: 0, ..room }) > 0);
        let sets = [set(3000, MIB), set(0, MIB)];
        assert!(shortage(&sets, 0, room) < 0 && shortage(&sets, 1, room) > 0);
    }
}
