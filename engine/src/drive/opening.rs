//! Formats and opens a drive: superblock, manifest, counters, journal. Opening reads only the keys
//! and payloads that the journal refers to, so its duration does not depend on the number of
//! objects.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use super::format1::Format1State;
use super::free_space::announced;
use super::mirror_writer::MirrorWriter;
use super::page_loader::Reader;
use super::panics::contained;
use super::read_copies::ReadCopier;
use super::read_leases::Readers;
use super::shard_check::ShardCheck;
use super::torn_copy::LastStop;
use super::truncation::restore_length;
use super::upgrade::upgrade_layout;
use super::{
    Checkpointer, Compactor, Drive, Job, Merger, Scrubber, Space, State, SuperblockWriter,
};
use crate::buffer::Buffer;
use crate::checkpoint::format1::Manifest;
use crate::checkpoint::{LoadedManifest, read_copies};
use crate::checksum::extent_blocks;
use crate::drive_key::DriveKeys;
use crate::error::{Class, Error, Result};
use crate::flush::Flushes;
use crate::format::{Entry, Extent, FORMAT, FORMAT_WITHOUT_DRIVE_KEY, LEGACY_FORMAT};
use crate::index::Index;
use crate::index::counts::Counts;
use crate::journal::replay::{ReplayReport, replay};
use crate::journal::{Boundary, Journal, Mutation};
use crate::level::FeatureLevel;
use crate::read_copy::table::ReadCopyTable;
use crate::request::SetMap;
use crate::seam::{Runtime, Storage, WriteSync};
use crate::segment::Segments;
use crate::superblock::{
    self, Files, ManifestLocation, REGION_END, Regions, Root, SEGMENTS_START_MAX, SetCount,
    Superblock,
};
use crate::superseded::Superseded;
use crate::tree::run::Runs;
use crate::tree::scan::{Scan, Step};
use crate::tree::{Table, Tree};
use crate::units::{BlockCount, BlockIndex, DeploymentId, DriveId, SetIndex};
use crate::yielding::Yielder;

/// The default journal length. Small drives get a shorter one.
const JOURNAL_BLOCKS: BlockCount = BlockCount(24 << 20 >> 12);
/// The minimum journal length, at which an entry with the longest small payload fits in a batch.
const JOURNAL_BLOCKS_MIN: BlockCount = BlockCount(2 << 20 >> 12);
/// The default segment length. Small drives get shorter ones.
const SEGMENT_BLOCKS: BlockCount = BlockCount(64 << 20 >> 12);
/// The minimum segment length, at which one run of a shard (1 MiB of data and its checksum block)
/// fits with little waste.
pub(super) const SEGMENT_BLOCKS_MIN: BlockCount = BlockCount(2 << 20 >> 12);
/// The fewest segments with which a drive can be formatted.
pub(super) const SEGMENTS_MIN: u64 = 16;
/// Blocks written at once when the journal is filled with zeros.
const ZERO_FILL_BLOCKS: BlockCount = BlockCount(256);
/// Entries replayed per batch. Their index rows are read concurrently.
const ENTRIES_AT_ONCE: usize = 256;

/// The parameters for formatting a drive.
#[derive(Clone, Debug)]
pub struct FormatOptions {
    pub drive: DriveId,
    pub deployment: DeploymentId,
    pub set: SetIndex,
    pub position: u8,
    pub sets: SetCount,
    pub level: FeatureLevel,
    pub map: SetMap,
    /// Overrides for the lengths that are otherwise derived from the capacity.
    pub journal_blocks: Option<BlockCount>,
    pub segment_blocks: Option<BlockCount>,
}

impl<R: Runtime, S: Storage> Drive<R, S> {
    /// Formats `storage`, erasing its contents. The drive is `forming` until [`Self::mark_formed`].
    pub async fn format(runtime: &R, storage: &S, format: &FormatOptions) -> Result<()> {
        let regions =
            plan_regions(storage.geometry().length_max, storage.first_file_max(), format)?;
        storage.grow(BlockCount(regions.segments_start.0)).await?;
        // The journal and the far copy go first, so that the storage is blank once no superblock is left.
        let length = BlockCount(regions.segments_start.0 - REGION_END.0);
        zero_journal(storage, Extent { start: REGION_END, length }).await?;
        superblock::erase(storage).await?;
        let mut superblock = Superblock {
            format: FORMAT,
            sequence: 1,
            drive: format.drive,
            deployment: format.deployment,
            set: format.set,
            position: format.position,
            sets: format.sets,
            forming: true,
            // The map of a replacement names its predecessor.
            provisional: format.sets.is_added(format.set)
                && format.map.drives.iter().any(|member| member.drive == format.drive),
            salt: runtime.random_u64(),
            drive_keys: DriveKeys::default().rotated(runtime.random_secret()),
            regions,
            life: 0,
            root: Root {
                manifest: None,
                manifest_copy: None,
                journal_at: regions.journal.start,
                journal_sequence: 1,
            },
            scrub_at: 0,
            files: Files {
                has_redundant_metadata: format.map.drive_count() == 1,
                ..Files::default().raised_to(format.level)
            },
            map: format.map.clone(),
        };
        superblock.learn_removed(format.sets.removed);
        superblock::write(storage, &superblock).await
    }

    /// Opens a formatted drive, and recovers its state from the checkpoint and the journal.
    pub async fn open(runtime: R, storage: S) -> Result<Rc<Self>> {
        Self::open_within(runtime, storage, SetCount::default(), u64::MAX).await
    }

    /// As [`Self::open`], with about `memory_bytes` of memory for the index. The deployment's set
    /// count `sets` is made durable before the drive serves any request. That needs no free space,
    /// so it also works on a full drive.
    pub async fn open_within(
        runtime: R,
        storage: S,
        sets: SetCount,
        memory_bytes: u64,
    ) -> Result<Rc<Self>> {
        let opening = Self::open_uncontained(runtime.clone(), storage, sets, memory_bytes);
        contained(&runtime, Box::pin(opening)).await
    }

    async fn open_uncontained(
        runtime: R,
        storage: S,
        sets: SetCount,
        memory_bytes: u64,
    ) -> Result<Rc<Self>> {
        let found = superblock::open(&storage)
            .await?
            .ok_or(Error::Unavailable { reason: "it is not formatted" })?;
        if !found.has_place_in(&found.map) {
            return Err(Error::Corrupt { what: "superblock", at: BlockIndex(0) });
        }
        let mut superblock = found.clone();
        if found.sets.formed < sets.formed
            || (found.sets.formed == sets.formed && sets.last_pool != 0)
        {
            superblock.sets = SetCount { removed: found.sets.removed, ..sets };
        }
        superblock.learn_removed(sets.removed);
        if found.format == FORMAT_WITHOUT_DRIVE_KEY {
            superblock.format = FORMAT;
            superblock.drive_keys = found.drive_keys.rotated(runtime.random_secret());
        }
        superblock.files.are_several |= storage.geometry().length > storage.first_file_max();
        if found.files.instance == 0 {
            superblock.files.instance = storage.instance();
        }
        if superblock != found {
            superblock.sequence += 1;
            superblock::write(&storage, &superblock).await?;
        }
        let installed = superblock.map.clone();
        let turn = async || runtime.sleep(Duration::ZERO).await;
        restore_length(&storage, &mut superblock, found.files.length).await?;
        let mut loaded =
            LoadedDrive::read(&storage, superblock.clone(), memory_bytes, turn).await?;
        // The storage may have grown since the last checkpoint, and earlier releases record no length.
        let needed = loaded.state.get_mut().segments.end();
        if needed > found.files.length && restore_length(&storage, &mut superblock, needed).await? {
            loaded.state.get_mut().forget_index(&runtime);
            loaded = LoadedDrive::read(&storage, superblock.clone(), memory_bytes, turn).await?;
        }
        let had_mirrors = superblock.files.has_redundant_metadata;
        let stop = LastStop::of(&found, loaded.head.sequence, &storage);
        if upgrade_layout(&storage, &mut superblock, &loaded).await? {
            loaded.state.get_mut().forget_index(&runtime);
            loaded = LoadedDrive::read(&storage, superblock.clone(), memory_bytes, turn).await?;
        }
        let has_mirrors = superblock.files.has_redundant_metadata;
        loaded.make_read_only_if_alone(&runtime, &storage, superblock).await?;
        let drive = Self::of(runtime, storage, loaded);
        drive.installed.replace(installed);
        drive.begin_life().await?;
        ShardCheck::start(&drive, stop);
        if has_mirrors && !had_mirrors {
            drive.mirror_writer.mirror_all(&drive);
        }
        Ok(drive)
    }

    pub(super) fn of(runtime: R, storage: S, LoadedDrive { state, head }: LoadedDrive) -> Rc<Self> {
        let (storage, superblock) = (Rc::new(storage), state.borrow().superblock.clone());
        let journal = Journal::resume(
            runtime.clone(),
            Rc::clone(&storage),
            superblock.owner(),
            superblock.regions.journal,
            superblock.root.journal_at,
            head,
        );
        let jobs = std::array::from_fn(|_| Job::new(runtime.clone()));
        let [growth, discards, compactions, merges, checkpoints, read_copies, mirrors] =
            jobs.clone();
        Rc::new(Self {
            flushes: Flushes::new(runtime.clone(), Rc::clone(&storage)),
            superblock_writer: SuperblockWriter::new(Rc::clone(&storage)),
            runtime,
            storage,
            journal,
            state,
            installed: RefCell::default(),
            direct_writer: Default::default(),
            space: Space::new(growth, discards),
            compactor: Compactor::new(compactions),
            merger: Merger::new(merges),
            snapshot: Default::default(),
            turns: Default::default(),
            healing_queue: Default::default(),
            checkpointer: Checkpointer::new(checkpoints),
            read_copier: ReadCopier::new(read_copies),
            mirror_writer: MirrorWriter::new(mirrors),
            jobs,
            scrubber: Scrubber::resume(superblock.scrub_at),
            shard_check: ShardCheck::default(),
        })
    }

    /// Whether a damaged drive's missing data has become readable.
    pub async fn is_readable_again(self: &Rc<Self>) -> bool {
        self.contain(self.reads_whole(), |_| false).await
    }

    async fn reads_whole(self: &Rc<Self>) -> bool {
        assert!(self.damaged().is_some(), "a sound drive goes on writing");
        let lost_page = self.state.borrow().lost_page.clone();
        if let Some(page) = lost_page {
            // In format 1 the tree is rebuilt when the drive opens.
            let is_format1 = self.state.borrow().format1.is_some();
            return is_format1 || self.reader().read(&page).await.is_ok();
        }
        let Ok(Some(superblock)) = superblock::open(&*self.storage).await else { return false };
        let memory_bytes = self.state.borrow().index.memory_limit();
        let loaded =
            LoadedDrive::read(&*self.storage, superblock, memory_bytes, self.reader().turn);
        loaded.await.is_ok_and(|loaded| {
            let mut state = loaded.state.into_inner();
            state.forget_index(&self.runtime);
            state.damage.is_none()
        })
    }

    async fn begin_life(self: &Rc<Self>) -> Result<()> {
        if let Some(damage) = self.damaged() {
            tracing::error!(%damage, "the drive is damaged and serves reads only");
            return Ok(());
        }
        let mut ranges = Vec::new();
        if self.storage.is_sparse() {
            ranges = self.storage.unreserved().await?;
            let segments = &mut self.state.borrow_mut().segments;
            ranges.iter().for_each(|range| segments.note_unreserved(*range));
        }
        self.space.measure(self).await;
        self.read_copier.restore(self, &ranges).await;
        let life = {
            let mut state = self.state.borrow_mut();
            state.superblock.life += 1;
            state.superblock.life
        };
        // A checkpoint also records this start. If there is no space for one, the drive still
        // opens: it can serve reads, and deletes may free space.
        let needs_repair =
            self.state.borrow().report_manifest_fault() || self.state.borrow().has_journal_fault;
        if needs_repair || self.journal.is_half_full() || self.state.borrow().index.is_overfull() {
            match self.checkpoint().await {
                Ok(()) => return Ok(()),
                Err(error) => self.journal.check().map_err(|_| error)?,
            }
        }
        let mut mutation = Mutation::default();
        mutation.push(&Entry::Start { life });
        self.journal.append_start(mutation);
        self.merger.start(self);
        self.checkpointer.tidy_up(self);
        Ok(())
    }
}

pub(super) async fn zero_journal<S: Storage>(storage: &S, journal: Extent) -> Result<()> {
    let mut at = journal.start;
    while at < journal.end() {
        let left = BlockCount(journal.end().0 - at.0);
        let buffer = Buffer::zeroed(ZERO_FILL_BLOCKS.min(left));
        let length = buffer.length_blocks();
        storage.write(at, buffer, WriteSync::Cached).await?;
        at = at.plus(length);
    }
    storage.flush().await
}

/// The state loaded from a drive.
pub(super) struct LoadedDrive {
    pub(super) state: RefCell<State>,
    /// The journal position for the next batch.
    pub(super) head: Boundary,
}

impl LoadedDrive {
    /// Loads the checkpoint and journal that `superblock` points to. Missing data is recorded as
    /// damage, and the rest is still loaded. Fails if the storage is unreachable, which is not
    /// damage.
    pub(super) async fn read<S: Storage>(
        storage: &S,
        superblock: Superblock,
        memory_bytes: u64,
        turn: impl AsyncFn(),
    ) -> Result<Self> {
        let (manifest, format) = (superblock.root.manifest, superblock.format);
        let state = RefCell::new(State::new(superblock, memory_bytes));
        state.borrow_mut().format1 = (format == LEGACY_FORMAT).then(Format1State::default);
        let reader = Reader { storage, state: &state, durable: 0, turn };
        reader.note(match manifest {
            Some(place) if format == LEGACY_FORMAT => reader.read_format1(place).await,
            Some(place) => reader.read_checkpoint(place).await,
            None => Ok(()),
        })?;
        let (end, regions) = (storage.geometry().length, state.borrow().superblock.regions);
        if end.0 < regions.segments_start.0 {
            reader
                .note(Err(Error::Corrupt { what: "truncated journal", at: BlockIndex(end.0) }))?;
        }
        let head = reader.read_journal().await?;
        let rebuilt = state.borrow_mut().rebuild_segments(storage.geometry().length);
        reader.note(rebuilt)?;
        Ok(Self { state, head })
    }
}

impl<S: Storage, T: AsyncFn()> Reader<'_, S, T> {
    async fn read_checkpoint(&self, place: ManifestLocation) -> Result<()> {
        let owner = self.state.borrow().superblock.owner();
        let copy = self.state.borrow().superblock.root.manifest_copy;
        let LoadedManifest { runs, frames, fault } =
            read_copies(self.storage, owner, place, copy).await?;
        {
            let mut state = self.state.borrow_mut();
            state.index = index_of(&state.superblock, runs, state.index.memory_limit());
            (state.manifest, state.manifest_fault) = (frames, fault);
        }
        let (mut counts, mut rows) = (Counts::default(), Scan::of(&[Table::Counts], &[]));
        let read =
            self.walk(&mut rows, &mut |_, row| counts.read_back(row).map(|()| Step::Next)).await;
        self.state.borrow_mut().index.counts = counts;
        read
    }

    /// Loads a format 1 checkpoint entirely into memory, as the release that wrote it did. The rows
    /// are frozen, so the first checkpoint writes them as a run.
    async fn read_format1(&self, place: ManifestLocation) -> Result<()> {
        let owner = self.state.borrow().superblock.owner();
        let manifest = Manifest::read(self.storage, owner, place).await?;
        for run in &manifest.runs {
            for (number, page) in run.pages.iter().enumerate() {
                let read = async {
                    let entries = run.read_page(self.storage, owner, number).await?;
                    for some in entries.chunks(ENTRIES_AT_ONCE) {
                        self.replay(some.to_vec(), page.start).await?;
                        (self.turn)().await;
                    }
                    Ok(())
                };
                self.note(read.await)?;
            }
        }
        let mut state = self.state.borrow_mut();
        state.index.freeze();
        state.manifest = vec![place.extent];
        state.format1.get_or_insert_default().manifest = manifest;
        Ok(())
    }

    async fn read_journal(&self) -> Result<Boundary> {
        let superblock = self.state.borrow().superblock.clone();
        let (owner, root, region) =
            (superblock.owner(), superblock.root, superblock.regions.journal);
        let start = Boundary { at: root.journal_at, sequence: root.journal_sequence };
        let (mut entries, mut applied) = (Vec::new(), Ok(()));
        let apply = async |batch: Boundary, entry| {
            entries.push(entry);
            if entries.len() == ENTRIES_AT_ONCE {
                applied = self.replay(std::mem::take(&mut entries), batch.at).await;
            }
            applied.is_ok()
        };
        let mut turns = Yielder::new(&self.turn);
        let ReplayReport { head, damage, reconstructed, gone, .. } =
            replay(self.storage, owner, region, start, &mut turns, apply).await;
        gone.map_or(Ok(()), Err)?;
        self.state.borrow_mut().has_journal_fault = reconstructed.is_some();
        // The last batch may be a write that a power cut interrupted.
        if let Some((at, _)) = reconstructed.filter(|(_, batch)| batch + 1 < head.sequence) {
            tracing::warn!(
                block = at.0,
                "a corrupt block of the journal was reconstructed from parity. Check the health of the device"
            );
        }
        self.note(applied)?;
        self.note(self.replay(entries, head.at).await)?;
        self.note(damage.map_or(Ok(()), |at| Err(Error::Corrupt { what: "journal", at })))?;
        Ok(head)
    }

    /// Records lost data as damage and returns `Ok`. Other errors are passed on.
    fn note(&self, read: Result<()>) -> Result<()> {
        match read.map_err(|error| self.state.borrow_mut().note_damage(error, None)) {
            Err(error) if error.class() != Class::Drive => Err(error),
            _ => Ok(()),
        }
    }
}

pub(super) fn index_of(superblock: &Superblock, mut runs: Runs, memory_bytes: u64) -> Index {
    runs.wants_mirrors = superblock.files.has_redundant_metadata;
    let Superblock { set, position, regions, salt, .. } = *superblock;
    let mut index = Index::new(set, position, regions, Tree::new(salt, runs), memory_bytes);
    index.encryption.switch_to(superblock.drive_keys);
    index.make_room(0);
    index
}

impl State {
    /// The state of an empty drive.
    pub(super) fn new(superblock: Superblock, memory_bytes: u64) -> Self {
        let Superblock { regions, root, .. } = superblock;
        Self {
            index: index_of(&superblock, Runs::default(), memory_bytes),
            segments: Segments::new(regions.segments_start, regions.segment_length),
            manifest: Vec::new(),
            manifest_fault: None,
            has_journal_fault: false,
            checkpoints: root.manifest.map_or(0, |manifest| manifest.checkpoint),
            format1: None,
            damage: None,
            lost_page: None,
            is_read_only: false,
            staging: BTreeMap::new(),
            stagings: 0,
            superseded: Superseded::default(),
            closing: false,
            claims: BTreeMap::new(),
            readers: Readers::default(),
            read_copies: ReadCopyTable::new(memory_bytes),
            allows_read_copies: true,
            departed: None,
            superblock,
        }
    }

    /// Logs that a copy of the manifest is lost, and returns whether one is.
    fn report_manifest_fault(&self) -> bool {
        let Some(error) = &self.manifest_fault else { return false };
        tracing::warn!(
            set = self.superblock.set.0,
            position = self.superblock.position,
            %error,
            "one copy of the drive's manifest cannot be read: the other is used, and both are written again"
        );
        true
    }

    /// Applies a journal entry. Returns whether it was valid.
    pub(super) fn replay(&mut self, entry: Entry) -> bool {
        match &entry {
            Entry::Start { life } => self.superblock.life = self.superblock.life.max(*life),
            Entry::Map(map) if !self.superblock.has_place_in(map) => return false,
            Entry::Map(map) if map.epoch >= self.superblock.map.epoch => {
                self.superblock.map = map.clone();
            }
            _ => {}
        }
        self.index.apply(entry)
    }

    fn rebuild_segments(&mut self, length: BlockCount) -> Result<()> {
        self.segments.set_capacity(length, length);
        let own = self.index_extents().map(|own| (own.end().offset_bytes(), own.length.bytes()));
        for (end, bytes) in own.collect::<Vec<_>>().into_iter().chain(self.index.counts.segments())
        {
            self.segments.take_over(end, bytes)?;
        }
        self.segments.go_on();
        Ok(())
    }
}

/// The capacity that a new drive announces if its storage can reach `storage_bytes`.
pub fn announced_bytes(storage_bytes: u64) -> u64 {
    announced_bytes_with(storage_bytes, segment_length(storage_bytes))
}

/// Whether a storage that can reach `storage_bytes` is large enough for a drive.
pub fn can_be_formatted(storage_bytes: u64) -> bool {
    let length = BlockCount::covering(storage_bytes);
    let (journal, segment) = region_lengths(length, length);
    length.0 >= REGION_END.0 + journal.0 + SEGMENTS_MIN * segment.0
}

/// As [`announced_bytes`], for a drive that is formatted with segments of another length.
pub fn announced_bytes_with(storage_bytes: u64, segment: BlockCount) -> u64 {
    let length = BlockCount::covering(storage_bytes);
    let (journal, _) = region_lengths(length, length);
    let segments = length.0.saturating_sub(REGION_END.0 + journal.0) / segment.0;
    announced(BlockCount(segments * segment.0), segment).bytes()
}

/// Where the segment with this number starts on a device of this `length`, as this release and as
/// releases before 0.3.0 format it. A segment that holds anything has data there.
pub fn segment_starts(length: BlockCount, number: u64) -> [BlockIndex; 2] {
    let (journal, segment) = region_lengths(length, length);
    let former =
        if journal == JOURNAL_BLOCKS { SEGMENTS_START_MAX } else { REGION_END.plus(journal) };
    [REGION_END.plus(journal), former].map(|first| first.plus(BlockCount(number * segment.0)))
}

/// The length of a new drive's segments if its storage can reach `storage_bytes`.
pub fn segment_length(storage_bytes: u64) -> BlockCount {
    let length = BlockCount::covering(storage_bytes);
    region_lengths(length, length).1
}

/// The lengths of the journal and of a segment.
fn region_lengths(capacity: BlockCount, first_file: BlockCount) -> (BlockCount, BlockCount) {
    let scaled = |part: u64, least: BlockCount, most: BlockCount| {
        let length = BlockCount((capacity.0 / part).max(1));
        BlockCount(1 << length.0.ilog2()).clamp(least, most)
    };
    let journal_max = BlockCount(first_file.0 / 2).clamp(JOURNAL_BLOCKS_MIN, JOURNAL_BLOCKS);
    // Size short segments to hold a whole number of shard runs, or much of each would stay empty.
    let whole_runs = extent_blocks(scaled(64, SEGMENT_BLOCKS_MIN, SEGMENT_BLOCKS));
    (scaled(32, JOURNAL_BLOCKS_MIN, journal_max), whole_runs.min(SEGMENT_BLOCKS))
}

/// Divides `capacity` into regions. The journal fits in the `first_file`, so interrupted formatting
/// leaves only that file.
fn plan_regions(
    capacity: BlockCount,
    first_file: BlockCount,
    format: &FormatOptions,
) -> Result<Regions> {
    let (journal_length, segment_length) = region_lengths(capacity, first_file);
    let journal_length = format.journal_blocks.unwrap_or(journal_length);
    let segment_length = format.segment_blocks.unwrap_or(segment_length);
    // The last of the journal's blocks goes to the superblock's far copy.
    let journal = Extent { start: REGION_END, length: BlockCount(journal_length.0 - 1) };
    let regions =
        Regions { journal, segments_start: REGION_END.plus(journal_length), segment_length };
    let least = regions.segments_start.0 + SEGMENTS_MIN * segment_length.0;
    if capacity.0 < least {
        return Err(Error::Full {
            free_bytes: capacity.bytes(),
            capacity_bytes: BlockCount(least).bytes(),
        });
    }
    Ok(regions)
}
