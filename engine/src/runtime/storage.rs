//! One data file or block device of a drive ([`super::files`]) as a [`Storage`]. All its I/O runs on
//! a ring of its own, which a thread of its own feeds. No call on the file system is made on the
//! core. It uses direct I/O if the file system can, and otherwise the [`page_cache`].
//!
//! The file is held with an exclusive lock for as long as it is open, so two processes never write
//! one drive. [`Storage::probe`] compares what the path leads to now with the file that is open: a
//! drive whose directory was renamed, deleted or replaced is no longer there.
//!
//! A device has all of its length from the start, and is opened exclusively in place of the lock:
//! it cannot be mounted or formatted meanwhile. A discard in flight keeps it open, like a write.

mod btrfs;
mod device;
pub mod file_system;
mod page_cache;
mod sparse;

use std::cell::Cell;
use std::ffi::CString;
use std::fs::{File, OpenOptions};
use std::io::{self, Seek, SeekFrom};
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use super::CoreRuntime;
use super::ring::{Finished, Operation, Ring};
use crate::buffer::{Buffer, SharedBuffer};
use crate::error::{Error, Result};
use crate::format::Extent;
use crate::seam::{Geometry, SpawnBlocking, Storage, WriteSync};
use crate::units::{BLOCK_BYTES, BlockCount, BlockIndex};
use file_system::{Space, is_unsupported, sync_directory};
use page_cache::SerialFlushes;

/// A clone is the same open file.
#[derive(Clone)]
pub struct DirectStorage {
    inner: Rc<Inner>,
}

struct Inner {
    runtime: CoreRuntime,
    ring: Rc<Ring>,
    path: PathBuf,
    place: FileIdentity,
    instance: u64,
    is_dated_back: bool,
    length: Cell<BlockCount>,
    length_max: BlockCount,
    file_max: BlockCount,
    is_device: bool,
    discards: Cell<bool>,
    is_sparse: Cell<bool>,
    unreserved: Cell<BlockCount>,
    /// `None` with direct I/O.
    cache_flushes: Option<SerialFlushes>,
}

/// File properties determined at open.
struct FileProperties {
    place: FileIdentity,
    instance: u64,
    is_dated_back: bool,
    length: BlockCount,
    file_max: BlockCount,
    is_device: bool,
    discards: bool,
    is_direct: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    Read,
    Write,
}

/// Identifies a file by device and inode.
#[derive(Clone, Copy, PartialEq, Eq)]
struct FileIdentity {
    device: u64,
    inode: u64,
}

impl DirectStorage {
    /// Opens the data file at `path`, which may grow to `length_max`; or the block device there.
    pub async fn open(runtime: &CoreRuntime, path: &Path, length_max: BlockCount) -> Result<Self> {
        Self::with_file(runtime, path, length_max, open_present).await
    }

    /// As [`Self::open`], with a descriptor that cannot write. It works on a read-only file system.
    pub(super) async fn open_read_only(runtime: &CoreRuntime, path: &Path) -> Result<Self> {
        Self::with_file(runtime, path, BlockCount(0), open_for_reading).await
    }

    /// Makes an empty data file at `path`, which must not exist.
    pub async fn create(
        runtime: &CoreRuntime,
        path: &Path,
        length_max: BlockCount,
    ) -> Result<Self> {
        Self::with_file(runtime, path, length_max, create_durably).await
    }

    async fn with_file(
        runtime: &CoreRuntime,
        path: &Path,
        length_max: BlockCount,
        open: fn(&Path) -> Result<(File, FileProperties)>,
    ) -> Result<Self> {
        let at = path.to_path_buf();
        let opened =
            Ring::open(&runtime.core.rings, &runtime.core.waiters, thread_name(path), move || {
                open(&at)
            })
            .await;
        let (ring, facts) = opened.map_err(|error| {
            let known = super::limits::explain_start(&error);
            let remedy = known.map_or("Check the limits of this process", |known| known.remedy);
            refused(path, format!("its I/O thread cannot start: {error}"), remedy)
        })??;
        let FileProperties {
            place,
            instance,
            is_dated_back,
            length,
            file_max,
            is_device,
            discards,
            is_direct,
        } = facts;
        Ok(Self {
            inner: Rc::new(Inner {
                runtime: runtime.clone(),
                ring,
                path: path.to_path_buf(),
                place,
                instance,
                is_dated_back,
                length: Cell::new(length),
                length_max: if is_device { length } else { length_max.max(length) },
                file_max,
                is_device,
                discards: Cell::new(discards),
                is_sparse: Cell::new(!is_device),
                unreserved: Cell::new(BlockCount(0)),
                cache_flushes: (!is_direct).then(SerialFlushes::default),
            }),
        })
    }

    /// The longest file that its file system allows.
    pub(super) fn file_max(&self) -> BlockCount {
        self.inner.file_max
    }

    pub(super) fn is_device(&self) -> bool {
        self.inner.is_device
    }

    pub(super) fn is_given_up(&self) -> bool {
        self.inner.ring.is_closed()
    }

    async fn run(&self, operation: Operation) -> Finished {
        self.inner.ring.begin(operation).await
    }

    async fn sync(&self, metadata: bool) -> Result<()> {
        let sync = async || self.run(Operation::Sync { metadata }).await.result;
        let result = match &self.inner.cache_flushes {
            Some(flushes) => flushes.run(sync).await,
            None => sync().await,
        };
        result.map_err(|errno| Error::FlushFailed { errno })
    }

    /// Extends the file. Without fallocate, the new blocks get their space only when they are written.
    async fn extend(&self, from: BlockCount, to: BlockCount) -> std::result::Result<(), i32> {
        let (from_bytes, length_bytes) = (from.bytes(), to.bytes() - from.bytes());
        match self.run(Operation::Allocate { from_bytes, length_bytes, mode: 0 }).await.result {
            Err(errno) if is_unsupported(errno) => self.inner.is_sparse.set(false),
            result => return result,
        }
        let (at, buffer) = (BlockIndex(to.0 - 1), Buffer::zeroed(BlockCount(1)).into());
        self.run(Operation::Write { at, buffer, sync: WriteSync::Cached }).await.result
    }

    async fn fallocate(&self, operation: &'static str, range: Extent, mode: i32) -> Result<()> {
        self.check_within(operation, range.start, range.length)?;
        let (from_bytes, length_bytes) = range.span();
        match self.run(Operation::Allocate { from_bytes, length_bytes, mode }).await.result {
            Ok(()) => Ok(()),
            Err(errno) if is_unsupported(errno) => {
                self.inner.is_sparse.set(false);
                Ok(())
            }
            Err(errno) => Err(self.io_error(operation, range.start, errno).await),
        }
    }

    /// Block numbers come from the drive, and the file may have been truncated since they were written.
    fn check_within(
        &self,
        operation: &'static str,
        at: BlockIndex,
        length: BlockCount,
    ) -> Result<()> {
        let is_within = at.0.saturating_add(length.0) <= self.inner.length.get().0;
        is_within.then_some(()).ok_or(Error::Io { operation, at, errno: libc::ENXIO })
    }

    /// The error for `errno`, which the file system answered to `operation`.
    async fn io_error(&self, operation: &'static str, at: BlockIndex, errno: i32) -> Error {
        match errno {
            libc::ENOSPC | libc::EDQUOT => {
                let space = self.spawn_blocking(Space::of).await.unwrap_or_default();
                Error::Full { free_bytes: space.free_bytes, capacity_bytes: space.total_bytes }
            }
            libc::ESHUTDOWN => Error::Unavailable { reason: "its I/O has been shut down" },
            _ => Error::Io { operation, at, errno },
        }
    }

    /// Makes a call that the ring has no operation for, on a thread of its own.
    async fn spawn_blocking<T: Send + 'static>(
        &self,
        call: impl FnOnce(&OwnedFd) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        // SAFETY: the descriptor is open for as long as the ring is held.
        let file = unsafe { BorrowedFd::borrow_raw(self.inner.ring.file()) };
        let file = file.try_clone_to_owned()?;
        self.inner.runtime.spawn_blocking(move || call(&file)).await?
    }
}

fn call_failed(operation: &'static str) -> impl Fn(io::Error) -> Error {
    move |error| {
        let errno = error.raw_os_error().unwrap_or(libc::EIO);
        Error::Io { operation, at: BlockIndex(0), errno }
    }
}

/// A file's inode and time of creation, which no program copies. Device numbers change with a reboot.
fn instance_of(file: &std::fs::Metadata) -> u64 {
    let created =
        file.created().ok().and_then(|time| time.duration_since(std::time::UNIX_EPOCH).ok());
    (file.ino().rotate_left(32) ^ created.map_or(0, |since| since.as_nanos() as u64)).max(1)
}

impl Storage for DirectStorage {
    fn instance(&self) -> u64 {
        self.inner.instance
    }

    /// A write sets both of a file's times, and `cp -a` or `rsync -a` then sets one back.
    fn may_be_overwritten(&self) -> bool {
        self.inner.is_dated_back
    }

    fn geometry(&self) -> Geometry {
        Geometry {
            length: self.inner.length.get(),
            length_max: self.inner.length_max,
            unreserved: self.inner.unreserved.get(),
            discards: self.inner.discards.get(),
        }
    }

    async fn read(&self, at: BlockIndex, buffer: Buffer) -> (Buffer, Result<()>) {
        if let Err(error) = self.check_within("read", at, buffer.length_blocks()) {
            return (buffer, Err(error));
        }
        let finished = self.run(Operation::Read { at, buffer }).await;
        let Operation::Read { buffer, .. } = finished.operation else { unreachable!() };
        match finished.result {
            Ok(()) => (buffer, Ok(())),
            Err(errno) => (buffer, Err(self.io_error("read", at, errno).await)),
        }
    }

    async fn write(
        &self,
        at: BlockIndex,
        buffer: impl Into<SharedBuffer>,
        sync: WriteSync,
    ) -> Result<()> {
        let buffer = buffer.into();
        self.check_within("write", at, buffer.length_blocks())?;
        // In the page cache, RWF_DSYNC could consume the error that a concurrent flush has to report.
        let needs_flush = sync == WriteSync::Durable && self.inner.cache_flushes.is_some();
        let sync = if needs_flush { WriteSync::Cached } else { sync };
        let result = self.run(Operation::Write { at, buffer, sync }).await.result;
        match result {
            Ok(()) if needs_flush => Box::pin(self.flush()).await,
            Ok(()) => Ok(()),
            Err(errno) => Err(self.io_error("write", at, errno).await),
        }
    }

    async fn flush(&self) -> Result<()> {
        self.sync(false).await
    }

    async fn grow(&self, length: BlockCount) -> Result<()> {
        let present = self.inner.length.get();
        if length <= present {
            return Ok(());
        }
        if length > self.inner.length_max {
            return Err(Error::Limit { what: "length of a drive", limit: self.inner.length_max.0 });
        }
        if let Err(errno) = self.extend(present, length).await {
            return Err(self.io_error("grow", BlockIndex(present.0), errno).await);
        }
        self.sync(true).await?;
        self.inner.length.set(self.inner.length.get().max(length));
        Ok(())
    }

    async fn discard(&self, at: BlockIndex, length: BlockCount) -> Result<()> {
        self.check_within("discard", at, length)?;
        if self.inner.ring.is_closed() {
            return Err(self.io_error("discard", at, libc::ESHUTDOWN).await);
        }
        if !self.inner.discards.get() || length.0 == 0 {
            return Ok(());
        }
        let discarded = self.spawn_blocking(move |file| device::discard(file, at, length)).await;
        match discarded.map_err(|error| error.raw_os_error().unwrap_or(libc::EIO)) {
            Ok(()) => Ok(()),
            Err(libc::EOPNOTSUPP) => {
                self.inner.discards.set(false);
                Ok(())
            }
            Err(errno) => Err(Error::Io { operation: "discard", at, errno }),
        }
    }

    fn is_sparse(&self) -> bool {
        self.inner.is_sparse.get()
    }

    async fn unreserve(&self, range: Extent) -> Result<()> {
        let mode = libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE;
        self.fallocate("hole punching", range, mode).await
    }

    async fn reserve(&self, range: Extent) -> Result<()> {
        // Unlike growth, this must not hide that the file was truncated.
        self.fallocate("space reservation", range, libc::FALLOC_FL_KEEP_SIZE).await
    }

    async fn unreserved(&self) -> Result<Vec<Extent>> {
        self.spawn_blocking(sparse::unreserved_ranges).await.map_err(call_failed("fiemap"))
    }

    async fn probe(&self) -> Result<()> {
        let path = CString::new(self.inner.path.as_os_str().as_bytes())
            .map_err(|_| Error::Unavailable { reason: "its path has a zero byte" })?;
        let length = self.inner.length.get();
        // SAFETY: an all-zero statx is a valid value.
        let answer: Box<libc::statx> = Box::new(unsafe { std::mem::zeroed() });
        let finished = self.run(Operation::Stat { path, answer }).await;
        let Operation::Stat { answer, .. } = finished.operation else { unreachable!() };
        if finished.result.is_err() {
            return Err(Error::Unavailable { reason: "its path is not accessible" });
        }
        let device = libc::makedev(answer.stx_dev_major, answer.stx_dev_minor);
        if (FileIdentity { device, inode: answer.stx_ino }) != self.inner.place {
            return Err(Error::Unavailable { reason: "its path now refers to a different file" });
        }
        let is_file = u32::from(answer.stx_mode) & libc::S_IFMT == libc::S_IFREG;
        if is_file && answer.stx_size < length.bytes() {
            return Err(Error::Unavailable { reason: "its data file was truncated" });
        }
        // A drive may answer metadata calls and reads, yet hang on every write.
        self.inner.ring.progress().await;
        Ok(())
    }

    fn give_up(&self) {
        self.inner.ring.give_up();
    }

    async fn free(&self) -> Result<BlockCount> {
        let measured = self.spawn_blocking(|file| {
            Ok((Space::of(file)?.free_bytes, sparse::unreserved_blocks(file)?))
        });
        let (free_bytes, unreserved) = measured.await.map_err(call_failed("statfs"))?;
        self.inner.unreserved.set(unreserved.min(self.inner.length.get()));
        let growth = self.inner.length_max.0 - self.inner.length.get().0 + unreserved.0;
        Ok(BlockCount(growth.min(free_bytes / BLOCK_BYTES as u64)))
    }
}

/// The thread name that shows an operator the drive: `io-` and its directory or device, truncated to fit.
fn thread_name(path: &Path) -> String {
    let drive = if path.starts_with("/dev") { Some(path) } else { path.parent() };
    let name = drive.and_then(Path::file_name).unwrap_or_default();
    format!("io-{}", name.to_string_lossy().replace('\0', ""))
}

fn open_present(path: &Path) -> Result<(File, FileProperties)> {
    open_file(path, OpenOptions::new().read(true).write(true), Access::Write)
}

fn open_for_reading(path: &Path) -> Result<(File, FileProperties)> {
    open_file(path, OpenOptions::new().read(true), Access::Read)
}

fn create_durably(path: &Path) -> Result<(File, FileProperties)> {
    let mut options = OpenOptions::new();
    let opened = open_file(
        path,
        options.read(true).write(true).create_new(true).mode(0o600),
        Access::Write,
    )?;
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    sync_directory(directory.unwrap_or(Path::new("."))).map_err(|error| {
        let reason = format!("its directory cannot be made durable: {error}");
        refused(path, reason, "Check the file system")
    })?;
    Ok(opened)
}

fn open_file(
    path: &Path,
    options: &mut OpenOptions,
    access: Access,
) -> Result<(File, FileProperties)> {
    // For an existing path, O_EXCL affects only block devices.
    let file = options
        .custom_flags(libc::O_CLOEXEC | libc::O_EXCL)
        .open(path)
        .map_err(|error| refused_open(path, &error))?;
    let unknown = |error| refused(path, format!("cannot be examined: {error}"), "Check the drive");
    let metadata = file.metadata().map_err(unknown)?;
    let is_device = metadata.file_type().is_block_device();
    let length_bytes = if is_device {
        device::length_bytes(&file).map_err(unknown)?
    } else if metadata.is_file() {
        lock(&file, path, access)?;
        if access == Access::Write {
            btrfs::disable_copy_on_write(&file, path);
        }
        metadata.len()
    } else {
        let reason = "is not a regular file, nor a block device".to_owned();
        return Err(refused(
            path,
            reason,
            "Specify a directory on a file system, or a block device",
        ));
    };
    let is_direct = page_cache::bypass(&file).map_err(unknown)?;
    if is_direct {
        check_direct_io(&file, path, length_bytes)?;
    } else if access == Access::Write {
        page_cache::empty(&file).map_err(|error| {
            refused(path, format!("cannot be flushed: {error}"), "Check the file system")
        })?;
    }
    let facts = FileProperties {
        place: FileIdentity { device: metadata.dev(), inode: metadata.ino() },
        instance: if is_device { 0 } else { instance_of(&metadata) },
        is_dated_back: !is_device && metadata.ctime() > metadata.mtime(),
        length: BlockCount(length_bytes / BLOCK_BYTES as u64),
        file_max: if is_device {
            BlockCount(length_bytes / BLOCK_BYTES as u64)
        } else {
            file_max(&file)
        },
        is_device,
        discards: is_device && device::discards(metadata.rdev()),
        is_direct,
    };
    Ok((file, facts))
}

/// The longest file of whole MiB that the file system of `file` allows. The kernel refuses to seek beyond that, so
/// nothing has to be written to find it out.
fn file_max(mut file: &File) -> BlockCount {
    let (mut allowed, mut refused) = (1u64, 1 << 42);
    while refused - allowed > 1 {
        let mebibytes = allowed.midpoint(refused);
        match file.seek(SeekFrom::Start(mebibytes << 20)) {
            Ok(_) => allowed = mebibytes,
            Err(_) => refused = mebibytes,
        }
    }
    BlockCount::covering(allowed << 20)
}

fn refused(path: &Path, reason: String, remedy: &str) -> Error {
    Error::Refused { path: path.to_path_buf(), reason, remedy: remedy.to_owned() }
}

fn refused_open(path: &Path, error: &io::Error) -> Error {
    let remedy = match error.raw_os_error() {
        Some(libc::EBUSY) => return Error::InUse { path: path.to_path_buf() },
        Some(libc::EACCES | libc::EPERM) => "Give the user of this process read and write access",
        Some(libc::EROFS) => {
            "Mount the file system for writing, or read the drive with `basalt server --rescue`"
        }
        _ => "Check the path and the drive",
    };
    refused(path, format!("cannot be opened: {error}"), remedy)
}

/// Takes the lock, which the kernel drops with the open file. Readers share it, and do without it
/// on a file system that has no locks.
fn lock(file: &File, path: &Path, access: Access) -> Result<()> {
    let kind = if access == Access::Write { libc::LOCK_EX } else { libc::LOCK_SH };
    // SAFETY: plain system call on an open descriptor.
    if unsafe { libc::flock(file.as_raw_fd(), kind | libc::LOCK_NB) } == 0 {
        return Ok(());
    }
    let error = io::Error::last_os_error();
    if error.kind() == io::ErrorKind::WouldBlock {
        return Err(Error::InUse { path: path.to_path_buf() });
    }
    if access == Access::Read {
        return Ok(());
    }
    let reason = format!("cannot be locked against a second server: {error}");
    Err(refused(path, reason, "Mount its file system with support for flock"))
}

/// Reads the first block, so that a device whose unit of direct I/O is larger than a block is
/// found out now and not at the first request.
fn check_direct_io(file: &File, path: &Path, length_bytes: u64) -> Result<()> {
    if length_bytes < BLOCK_BYTES as u64 {
        return Ok(());
    }
    let mut block = Buffer::zeroed(BlockCount(1));
    // A bad sector is no reason to refuse the drive: its superblock has other copies.
    let is_bad_sector = |error: &io::Error| {
        matches!(error.raw_os_error(), Some(libc::EIO | libc::ENODATA | libc::EILSEQ))
    };
    let error = file.read_exact_at(&mut block, 0).err().filter(|error| !is_bad_sector(error));
    error.map_or(Ok(()), Err).map_err(|error| {
        let reason = format!("a block of {BLOCK_BYTES} bytes cannot be read directly: {error}");
        refused(
            path,
            reason,
            "Use a drive with sectors of at most 4096 bytes, and check its health",
        )
    })
}

#[cfg(test)]
mod tests;
