//! The storage of a drive: one block device, or as many data files as its length needs.
//!
//! A file system limits the size of a file, ext4 to 16 TiB. Where a data file reaches that limit, the drive continues in a
//! further file beside it. The name of that file has its first block, so no block depends on the length of another
//! file or on the present limit.
//!
//! The length of the storage ends at the first gap: a file that is short or missing. The drive takes that for a truncation
//! (`drive/truncation.rs`), and growth fills the gap. Each file has its own lock, ring and thread.

use std::cell::{Cell, RefCell};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use futures_util::future::{join_all, try_join_all};

use super::storage::Access;
use super::{CoreRuntime, DirectStorage};
use crate::buffer::{Buffer, SharedBuffer};
use crate::error::{Error, Result};
use crate::format::Extent;
use crate::seam::{Geometry, SpawnBlocking, Storage, WriteSync};
use crate::units::{BLOCK_BYTES, BlockCount, BlockIndex};

/// The first data file of a drive, in its directory.
pub const DATA_FILE: &str = "basalt.data";
/// Begins the names of the data files that a return to MinIO has set aside. They stay at the top of
/// the drive, because MinIO would take a directory for a bucket.
pub const SET_ASIDE_PREFIX: &str = "basalt.reverted-";
/// Follows the name of the first file, and is followed by a block number.
const FURTHER: &str = ".from-block-";
/// The folder in a drive's directory that holds the old drive during a reshape.
pub const PREVIOUS_FOLDER: &str = "basalt.previous";
/// The maximum length of a drive.
const BLOCKS_MAX: BlockCount = BlockCount(1 << 50);
/// Share of the space that is left to the file system itself, in percent.
const SPARE_PERCENT: u64 = 5;
/// The same after a takeover. MinIO fills a file system to 99 %, and its objects have to fit again.
pub const TAKEOVER_SPARE_PERCENT: u64 = 1;

/// How far a drive in a directory grows.
#[derive(Clone, Copy, Default, Debug)]
pub struct Growth {
    /// Drives on its file system, this one included.
    pub sharing: usize,
    /// A limit for each file below that of the file system.
    pub file_max: Option<BlockCount>,
    /// The deployment was taken over from MinIO.
    pub is_takeover: bool,
    /// It is one of the two drives of a directory during a reshape.
    pub may_have_twin: bool,
}

/// The capacity of a drive that now holds `held_bytes`, on a file system with `free_bytes` and
/// `sharing` drives. The result stays the same while they all grow.
pub fn capacity_bytes(held_bytes: u64, free_bytes: u64, sharing: usize) -> u64 {
    capacity_beside(SPARE_PERCENT, held_bytes, free_bytes, sharing)
}

fn capacity_beside(spare_percent: u64, held_bytes: u64, free_bytes: u64, sharing: usize) -> u64 {
    let own = held_bytes + free_bytes / sharing.max(1) as u64;
    held_bytes.max(own - own / 100 * spare_percent)
}

/// The bytes that a new drive can hold before the old one in its directory, which has `twin_bytes`, frees any.
pub fn first_capacity_bytes(free_bytes: u64, twin_bytes: u64) -> u64 {
    capacity_with_twin(SPARE_PERCENT, 0, free_bytes, twin_bytes)
}

/// As [`capacity_beside`], if a twin takes `twin_bytes` of the same share. The two leave the spare together.
/// A new drive may take half of it, because the old one frees space only once both are formatted.
fn capacity_with_twin(
    spare_percent: u64,
    held_bytes: u64,
    free_bytes: u64,
    twin_bytes: u64,
) -> u64 {
    let own = held_bytes + free_bytes;
    let spare = (own + twin_bytes) / 100 * spare_percent;
    held_bytes.max(own.saturating_sub(spare)).max(own.saturating_sub(spare / 2).min(spare / 2))
}

/// The space that the data file at `first` and its further files take. `None` if there is no such file. This call blocks.
pub fn held_bytes(first: &Path) -> Option<u64> {
    let taken = |file: std::fs::Metadata| file.len().min(file.blocks() * 512);
    let further = further_files(first).into_iter().flatten();
    let further = further.flat_map(|(_, path)| std::fs::metadata(path)).map(taken);
    Some(taken(std::fs::metadata(first).ok()?) + further.sum::<u64>())
}

/// The first data file of the other drive in the directory, and whether `first` is that of the old drive.
fn twin_of(first: &Path) -> Option<(PathBuf, bool)> {
    let (folder, name) = (first.parent()?, first.file_name()?);
    Some(match folder.ends_with(PREVIOUS_FOLDER) {
        true => (folder.with_file_name(name), true),
        false => (folder.join(PREVIOUS_FOLDER).join(name), false),
    })
}

/// The name of the further file that continues the data file called `first` at block `start`.
pub fn further_file_name(first: &str, start: BlockIndex) -> String {
    format!("{first}{FURTHER}{}", start.0)
}

/// The first block of the file called `name`, if it is a further file of the data file called `first`.
pub fn further_file_start(first: &str, name: &str) -> Option<BlockIndex> {
    let number = name.strip_prefix(first)?.strip_prefix(FURTHER)?;
    let start = number.parse::<u64>().ok().filter(|start| start.to_string() == number)?;
    (1..BLOCKS_MAX.0).contains(&start).then_some(BlockIndex(start))
}

/// The further files of the data file at `first`, in order. This call blocks.
pub fn further_files(first: &Path) -> io::Result<Vec<(BlockIndex, PathBuf)>> {
    let name = first.file_name().unwrap_or_default().to_string_lossy();
    let directory = first.parent().filter(|parent| !parent.as_os_str().is_empty());
    let mut found = Vec::new();
    for entry in std::fs::read_dir(directory.unwrap_or(Path::new(".")))? {
        let entry = entry?;
        let start = further_file_start(&name, &entry.file_name().to_string_lossy());
        found.extend(start.map(|start| (start, entry.path())));
    }
    found.sort_unstable();
    Ok(found)
}

pub struct DriveStorage {
    runtime: CoreRuntime,
    path: PathBuf,
    sharing: usize,
    spare_percent: u64,
    file_max: BlockCount,
    /// In order; the first begins at block 0.
    files: RefCell<Vec<Rc<DataFile>>>,
    /// The length up to the first gap.
    length: Cell<BlockCount>,
    /// The attainable length, as of the last measurement of the file system.
    length_max: Cell<BlockCount>,
    twin: Option<Twin>,
}

struct Twin {
    first_file: PathBuf,
    /// Whether the twin is the new drive, and has not been formatted yet.
    is_expected: Cell<bool>,
    blocks: Cell<Option<BlockCount>>,
}

struct DataFile {
    start: BlockIndex,
    storage: DirectStorage,
    /// Cached writes that have ended, and how many of them a flush has covered.
    written: Cell<u64>,
    flushed: Cell<u64>,
}

impl DataFile {
    /// A former process may have left writes in the cache: the first flush reaches every file.
    fn new(start: BlockIndex, storage: DirectStorage) -> Rc<Self> {
        Rc::new(Self { start, storage, written: Cell::new(1), flushed: Cell::new(0) })
    }

    fn end(&self) -> BlockIndex {
        self.start.plus(self.storage.geometry().length)
    }

    fn within(&self, at: BlockIndex) -> BlockIndex {
        BlockIndex(at.0 - self.start.0)
    }

    /// Errors name blocks of the drive, not of the file.
    fn located(&self, result: Result<()>) -> Result<()> {
        result.map_err(|error| match error {
            Error::Io { operation, at, errno } => {
                Error::Io { operation, at: BlockIndex(self.start.0 + at.0), errno }
            }
            other => other,
        })
    }

    async fn read(&self, at: BlockIndex, buffer: Buffer) -> (Buffer, Result<()>) {
        let (buffer, result) = self.storage.read(self.within(at), buffer).await;
        (buffer, self.located(result))
    }

    async fn write(&self, at: BlockIndex, buffer: SharedBuffer, sync: WriteSync) -> Result<()> {
        let result = self.storage.write(self.within(at), buffer, sync).await;
        self.written.update(|written| written + u64::from(sync == WriteSync::Cached));
        self.located(result)
    }

    async fn flush(&self) -> Result<()> {
        let covered = self.written.get();
        if self.flushed.get() < covered {
            self.storage.flush().await?;
            self.flushed.update(|flushed| flushed.max(covered));
        }
        Ok(())
    }
}

impl DriveStorage {
    /// Opens the data file at `path` with its further files, or the block device there.
    pub async fn open(runtime: &CoreRuntime, path: &Path, growth: Growth) -> Result<Self> {
        let first = DirectStorage::open(runtime, path, BLOCKS_MAX).await?;
        Self::with_first(runtime, path, first, growth, Access::Write).await
    }

    /// As [`Self::open`], with descriptors that cannot write. It works on a read-only file system.
    pub async fn open_read_only(runtime: &CoreRuntime, path: &Path) -> Result<Self> {
        let first = DirectStorage::open_read_only(runtime, path).await?;
        Self::with_first(runtime, path, first, Growth::default(), Access::Read).await
    }

    /// Makes an empty data file at `path`, which must not exist.
    pub async fn create(runtime: &CoreRuntime, path: &Path, growth: Growth) -> Result<Self> {
        let first = DirectStorage::create(runtime, path, BLOCKS_MAX).await?;
        Self::with_first(runtime, path, first, growth, Access::Write).await
    }

    async fn with_first(
        runtime: &CoreRuntime,
        path: &Path,
        first: DirectStorage,
        growth: Growth,
        access: Access,
    ) -> Result<Self> {
        let (length, file_max) = (first.geometry().length, first.file_max());
        let storage = Self {
            runtime: runtime.clone(),
            path: path.to_path_buf(),
            sharing: growth.sharing,
            spare_percent: if growth.is_takeover { TAKEOVER_SPARE_PERCENT } else { SPARE_PERCENT },
            file_max: growth.file_max.map_or(file_max, |given| given.min(file_max)),
            files: RefCell::new(vec![DataFile::new(BlockIndex(0), first)]),
            length: Cell::new(length),
            length_max: Cell::new(length),
            twin: twin_of(path).filter(|_| growth.may_have_twin).map(|(first_file, is_old)| Twin {
                first_file,
                is_expected: Cell::new(is_old),
                blocks: Cell::default(),
            }),
        };
        if !storage.is_device() {
            storage.open_further(access).await?;
            if access == Access::Write {
                storage.free().await?;
            }
        }
        Ok(storage)
    }

    async fn open_further(&self, access: Access) -> Result<()> {
        let first = self.path.clone();
        let listed = self.runtime.spawn_blocking(move || further_files(&first)).await.flatten();
        let listed = listed.map_err(|error| Error::Refused {
            path: self.path.clone(),
            reason: format!("its directory cannot be listed: {error}"),
            remedy: "Check the drive".to_owned(),
        })?;
        for (start, path) in listed {
            if self.file_at(start).0.end() > start {
                return Err(Error::Refused {
                    path,
                    reason: "it overlaps the previous data file".to_owned(),
                    remedy: "Restore all data files of the drive from the same backup".to_owned(),
                });
            }
            let file = match access {
                Access::Read => DirectStorage::open_read_only(&self.runtime, &path).await?,
                Access::Write => DirectStorage::open(&self.runtime, &path, BLOCKS_MAX).await?,
            };
            self.insert(DataFile::new(start, file));
        }
        Ok(())
    }

    pub fn file_count(&self) -> usize {
        self.files.borrow().len()
    }

    fn is_device(&self) -> bool {
        self.files.borrow()[0].storage.is_device()
    }

    fn all(&self) -> Vec<Rc<DataFile>> {
        self.files.borrow().clone()
    }

    fn insert(&self, file: Rc<DataFile>) {
        let mut files = self.files.borrow_mut();
        let index = files.partition_point(|other| other.start < file.start);
        files.insert(index, file);
        drop(files);
        self.note_length();
    }

    fn note_length(&self) {
        let mut end = BlockIndex(0);
        for file in self.files.borrow().iter() {
            end = if file.start == end { file.end() } else { break };
        }
        self.length.set(BlockCount(end.0));
    }

    /// The file that `at` belongs to, and the block at which the next file begins.
    fn file_at(&self, at: BlockIndex) -> (Rc<DataFile>, BlockIndex) {
        let files = self.files.borrow();
        let next = files.partition_point(|file| file.start <= at);
        (
            Rc::clone(&files[next - 1]),
            files.get(next).map_or(BlockIndex(u64::MAX), |next| next.start),
        )
    }

    /// The file that `at` belongs to, and the block up to which that file can grow.
    fn growing_at(&self, at: BlockIndex) -> (Rc<DataFile>, BlockIndex) {
        let (file, next) = self.file_at(at);
        let limit = file.start.plus(self.file_max).max(file.end()).min(next);
        (file, limit)
    }

    /// Splits `bytes` bytes from `at` on by file. Each part has its file, its first block, and its byte range.
    fn parts(
        &self,
        at: BlockIndex,
        bytes: usize,
    ) -> Vec<(Rc<DataFile>, BlockIndex, std::ops::Range<usize>)> {
        let (mut parts, mut done) = (Vec::new(), 0);
        while done < bytes {
            let from = at.plus(BlockCount((done / BLOCK_BYTES) as u64));
            let (file, next) = self.file_at(from);
            let blocks = (next.0 - from.0).min(((bytes - done) / BLOCK_BYTES) as u64);
            let end = done + blocks as usize * BLOCK_BYTES;
            parts.push((file, from, done..end));
            done = end;
        }
        parts
    }

    /// The parts of `range`, each with its file and in that file's blocks.
    fn ranges(&self, range: Extent) -> impl Iterator<Item = (Rc<DataFile>, Extent)> {
        let parts = self.parts(range.start, range.length.bytes() as usize);
        parts.into_iter().map(|(file, from, bytes)| {
            let (start, length) = (file.within(from), BlockCount::covering(bytes.len() as u64));
            (file, Extent { start, length })
        })
    }

    /// A read that crosses the end of a file. It is rare, so its parts are copied.
    async fn read_across(&self, at: BlockIndex, mut buffer: Buffer) -> (Buffer, Result<()>) {
        for (file, from, bytes) in self.parts(at, buffer.len()) {
            let part = Buffer::unwritten(BlockCount::covering(bytes.len() as u64));
            match file.read(from, part).await {
                (part, Ok(())) => buffer[bytes].copy_from_slice(&part),
                (_, failed) => return (buffer, failed),
            }
        }
        (buffer, Ok(()))
    }

    /// Resolves when all parts have ended, also where one has failed.
    async fn write_across(&self, at: BlockIndex, buffer: &[u8], sync: WriteSync) -> Result<()> {
        let writes = self.parts(at, buffer.len()).into_iter().map(async |(file, from, bytes)| {
            let mut part = Buffer::unwritten(BlockCount::covering(bytes.len() as u64));
            part.copy_from_slice(&buffer[bytes]);
            file.write(from, part.into(), sync).await
        });
        join_all(writes).await.into_iter().collect()
    }

    async fn measure_twin(&self) -> Option<BlockCount> {
        let twin = self.twin.as_ref()?;
        let path = twin.first_file.clone();
        // If no thread can start, the last measurement is kept.
        if let Ok(held) = self.runtime.spawn_blocking(move || held_bytes(&path)).await {
            twin.is_expected.update(|is_expected| is_expected && held.is_none());
            let held = held.or(twin.is_expected.get().then_some(0));
            twin.blocks.set(held.map(BlockCount::covering));
        }
        twin.blocks.get()
    }

    async fn add_file(&self, start: BlockIndex) -> Result<()> {
        let first = Rc::clone(&self.files.borrow()[0]);
        // The directory at the path must still be the drive's, and the drive in use.
        first.storage.probe().await?;
        let mut path = self.path.clone().into_os_string();
        path.push(further_file_name("", start));
        let file = DirectStorage::create(&self.runtime, path.as_ref(), BLOCKS_MAX).await?;
        if first.storage.is_given_up() {
            file.give_up();
        }
        self.insert(DataFile::new(start, file));
        Ok(())
    }
}

impl Storage for DriveStorage {
    fn geometry(&self) -> Geometry {
        let length = self.length.get();
        let discards = self.files.borrow()[0].storage.geometry().discards;
        let unreserved =
            self.files.borrow().iter().map(|it| it.storage.geometry().unreserved.0).sum();
        let unreserved = BlockCount(unreserved).min(length);
        Geometry { length, length_max: self.length_max.get().max(length), unreserved, discards }
    }

    fn instance(&self) -> u64 {
        self.files.borrow()[0].storage.instance()
    }

    fn may_be_overwritten(&self) -> bool {
        self.files.borrow()[0].storage.may_be_overwritten()
    }

    fn first_file_max(&self) -> BlockCount {
        BlockCount(self.growing_at(BlockIndex(0)).1.0)
    }

    async fn read(&self, at: BlockIndex, buffer: Buffer) -> (Buffer, Result<()>) {
        let (file, next) = self.file_at(at);
        match buffer.length_blocks().0 <= next.0 - at.0 {
            true => file.read(at, buffer).await,
            false => Box::pin(self.read_across(at, buffer)).await,
        }
    }

    async fn write(
        &self,
        at: BlockIndex,
        buffer: impl Into<SharedBuffer>,
        sync: WriteSync,
    ) -> Result<()> {
        let (buffer, (file, next)): (SharedBuffer, _) = (buffer.into(), self.file_at(at));
        match buffer.length_blocks().0 <= next.0 - at.0 {
            true => file.write(at, buffer, sync).await,
            false => Box::pin(self.write_across(at, &buffer, sync)).await,
        }
    }

    async fn flush(&self) -> Result<()> {
        match &self.all()[..] {
            [only] => only.storage.flush().await,
            all => join_all(all.iter().map(|file| file.flush())).await.into_iter().collect(),
        }
    }

    async fn grow(&self, length: BlockCount) -> Result<()> {
        let length_max = self.geometry().length_max;
        if length > length_max {
            return Err(Error::Limit { what: "length of a drive", limit: length_max.0 });
        }
        while self.length.get() < length {
            let end = BlockIndex(self.length.get().0);
            let (file, limit) = self.growing_at(end);
            if end == limit {
                self.add_file(end).await?;
                continue;
            }
            let grown = file.storage.grow(BlockCount(length.0.min(limit.0) - file.start.0)).await;
            self.note_length();
            file.located(grown)?;
        }
        Ok(())
    }

    /// Only a device discards anything, and it is one file.
    async fn discard(&self, at: BlockIndex, length: BlockCount) -> Result<()> {
        match self.is_device() {
            true => self.file_at(at).0.storage.discard(at, length).await,
            false => Ok(()),
        }
    }

    fn is_sparse(&self) -> bool {
        self.files.borrow().iter().all(|file| file.storage.is_sparse())
    }

    async fn unreserve(&self, range: Extent) -> Result<()> {
        for (file, part) in self.ranges(range) {
            file.located(file.storage.unreserve(part).await)?;
        }
        Ok(())
    }

    async fn reserve(&self, range: Extent) -> Result<()> {
        for (file, part) in self.ranges(range) {
            file.located(file.storage.reserve(part).await)?;
        }
        Ok(())
    }

    async fn unreserved(&self) -> Result<Vec<Extent>> {
        let mut ranges = Vec::new();
        for file in self.all() {
            let of_drive =
                |range: Extent| Extent { start: BlockIndex(file.start.0 + range.start.0), ..range };
            ranges.extend(file.storage.unreserved().await?.into_iter().map(of_drive));
        }
        Ok(ranges)
    }

    fn twin_blocks(&self) -> Option<BlockCount> {
        self.twin.as_ref()?.blocks.get()
    }

    async fn probe(&self) -> Result<()> {
        try_join_all(self.all().iter().map(|file| file.storage.probe())).await.map(drop)
    }

    fn give_up(&self) {
        self.all().iter().for_each(|file| file.storage.give_up());
    }

    async fn free(&self) -> Result<BlockCount> {
        if self.is_device() {
            return Ok(BlockCount(0));
        }
        let twin = self.measure_twin().await;
        let (mut free, mut held) = (BlockCount(0), 0);
        for file in self.all() {
            free = file.storage.free().await?;
            let Geometry { length, unreserved, .. } = file.storage.geometry();
            held += length.bytes() - unreserved.bytes();
        }
        let (spare, share) = (self.spare_percent, free.bytes() / self.sharing.max(1) as u64);
        let capacity = match twin {
            None => capacity_beside(spare, held, free.bytes(), self.sharing),
            Some(twin) => capacity_with_twin(spare, held, share, twin.bytes()),
        } / BLOCK_BYTES as u64;
        let Geometry { length, unreserved, .. } = self.geometry();
        // The holes of a drive with a twin are not filled before the file grows.
        self.length_max.set(BlockCount(capacity + twin.map_or(0, |_| unreserved.0)));
        Ok(BlockCount(capacity.saturating_sub(length.0 - unreserved.0)))
    }
}
