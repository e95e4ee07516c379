//! Buffers request bodies in unnamed temporary files: a long body until its signature can be
//! verified, or a POST upload until it has fully arrived. The file is outside the store and
//! disappears with its request or the process.
//!
//! Invariants: senders may be unauthenticated, so each node limits the number and total size of
//! spooled bodies. They use at most half of the space that would otherwise be free on the file
//! system. Space is reserved for bytes received, not for the declared length. No core blocks on the
//! file system.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard};

use basalt_engine::handle::RuntimeHandle;
use basalt_engine::runtime::file_system::{Kind, Space};
use basalt_engine::seam::{Spawn, SpawnBlocking};
use basalt_store::shared_memory::{Charge, SharedMemory};
use basalt_wire::client_address::ClientAddress;
use bytes::Bytes;
use futures_util::stream::{self, LocalBoxStream, StreamExt};

use crate::error::{Code, S3Error};

/// The size of each read or write, and therefore a body's memory use.
pub const PIECE_BYTES: usize = 256 << 10;
const BODIES_MAX: usize = 64;
const BODIES_PER_CLIENT_MAX: usize = 48;
const BYTES_MAX: u64 = 16 << 30;
/// The same, where files are memory.
const MEMORY_BYTES_MAX: u64 = 64 << 20;

/// A node's spool. Clones share it.
#[derive(Clone, Debug)]
pub struct Spool(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    directory: PathBuf,
    bytes_max: u64,
    /// Counts the files if they are in memory.
    memory: SharedMemory,
    /// The client of each body that waits.
    bodies: Mutex<Vec<ClientAddress>>,
    bytes: AtomicU64,
    failures: AtomicU64,
}

impl Spool {
    /// `/var/tmp` comes before `/tmp`, which often is memory.
    pub fn in_temporary_directory(memory: SharedMemory) -> Self {
        let lasting = Path::new("/var/tmp");
        match std::env::var_os("TMPDIR") {
            None if lasting.is_dir() => Self::new(lasting.to_owned(), BYTES_MAX, memory),
            _ => Self::new(std::env::temp_dir(), BYTES_MAX, memory),
        }
    }

    pub fn new(directory: PathBuf, bytes_max: u64, memory: SharedMemory) -> Self {
        Self(Arc::new(Shared {
            directory,
            bytes_max,
            memory,
            bodies: Mutex::default(),
            bytes: 0.into(),
            failures: 0.into(),
        }))
    }

    pub async fn begin(
        &self,
        client: ClientAddress,
        runtime: &RuntimeHandle,
    ) -> Result<Spooled, S3Error> {
        let room = self.room_for(client).map_err(|error| self.refusal(&error))?;
        let made = runtime.spawn_blocking(move || {
            Ok(SpoolFile { file: tempfile::tempfile_in(&room.spool.0.directory)?, room })
        });
        let kept = made.await.flatten().map_err(|error| self.refusal(&error))?;
        Ok(Spooled { runtime: runtime.clone(), spool: self.clone(), kept: Some(kept) })
    }

    fn room_for(&self, client: ClientAddress) -> io::Result<SpoolReservation> {
        let mut bodies = self.bodies();
        let of_client = bodies.iter().filter(|other| **other == client).count();
        if bodies.len() >= BODIES_MAX || of_client >= BODIES_PER_CLIENT_MAX {
            return Err(io::ErrorKind::QuotaExceeded.into());
        }
        bodies.push(client);
        Ok(SpoolReservation {
            spool: self.clone(),
            client,
            bytes: 0,
            memory: self.0.memory.charge(0),
        })
    }

    fn bodies(&self) -> MutexGuard<'_, Vec<ClientAddress>> {
        self.0.bodies.lock().expect("no code panics while it holds the lock")
    }

    fn refusal(&self, error: &io::Error) -> S3Error {
        if error.kind() != io::ErrorKind::QuotaExceeded {
            self.complain(error);
        }
        let text = "No temporary space is available to buffer the request body. Bodies without \
            the header x-amz-content-sha256 need it, and so do POST uploads when memory \
            is low. Try again later.";
        S3Error::new(Code::SlowDown, text)
    }

    /// Logs with decreasing frequency, because any client can cause this error.
    fn complain(&self, error: &io::Error) {
        let times = self.0.failures.fetch_add(1, Relaxed) + 1;
        if !times.is_power_of_two() {
            return;
        }
        tracing::warn!(
            directory = %self.0.directory.display(),
            %error,
            times,
            "cannot buffer a POST upload or an upload without x-amz-content-sha256 in a \
             temporary file: set TMPDIR to another directory"
        );
    }
}

fn take(taken: &AtomicU64, more: u64, limit: u64) -> io::Result<()> {
    let add = |before: u64| Some(before + more).filter(|sum| *sum <= limit);
    let added = taken.fetch_update(Relaxed, Relaxed, add);
    added.map(drop).map_err(|_| io::ErrorKind::QuotaExceeded.into())
}

/// The space reserved by one body, released on drop.
struct SpoolReservation {
    spool: Spool,
    client: ClientAddress,
    bytes: u64,
    memory: Charge,
}

impl Drop for SpoolReservation {
    fn drop(&mut self) {
        self.spool.0.bytes.fetch_sub(self.bytes, Relaxed);
        let mut bodies = self.spool.bodies();
        let place = bodies.iter().position(|client| *client == self.client);
        bodies.swap_remove(place.expect("the body was counted"));
    }
}

/// A temporary file. Every operation may block, including drop. The file is closed before its
/// reservation is released.
struct SpoolFile {
    file: File,
    room: SpoolReservation,
}

impl SpoolFile {
    fn append(&mut self, piece: &[u8]) -> io::Result<()> {
        let shared = &self.room.spool.0;
        let free = Space::of(&self.file)?.free_bytes;
        let mut limit = shared.bytes_max.min(free.midpoint(shared.bytes.load(Relaxed)));
        let is_in_memory = Kind::of(&self.file)?.is_memory();
        if is_in_memory {
            limit = limit.min(MEMORY_BYTES_MAX);
        }
        take(&shared.bytes, piece.len() as u64, limit)?;
        let end = self.room.bytes;
        self.room.bytes += piece.len() as u64;
        if is_in_memory {
            self.room.memory.resize(self.room.bytes);
        }
        self.file.write_all_at(piece, end)
    }

    /// Empty at the end.
    fn read(&self, at: u64) -> io::Result<Bytes> {
        let mut piece = vec![0; (self.room.bytes - at).min(PIECE_BYTES as u64) as usize];
        self.file.read_exact_at(&mut piece, at)?;
        Ok(piece.into())
    }
}

/// One spooled body.
pub struct Spooled {
    runtime: RuntimeHandle,
    spool: Spool,
    /// `None` while another thread has it, and after a failure.
    kept: Option<SpoolFile>,
}

impl Spooled {
    pub(crate) async fn append(&mut self, piece: Bytes) -> Result<(), S3Error> {
        let appended = self.spawn_blocking(move |kept| kept.append(&piece)).await;
        appended.map_err(|error| self.spool.refusal(&error))
    }

    /// Reads the body back. A read error ends the stream early, so the signed hash does not match.
    pub(crate) fn replay(self) -> LocalBoxStream<'static, Bytes> {
        let next = |(mut spooled, at): (Self, u64)| async move {
            let read = spooled.spawn_blocking(move |kept| kept.read(at)).await;
            let piece = read.inspect_err(|error| spooled.spool.complain(error)).ok()?;
            let end = at + piece.len() as u64;
            (end > at).then_some((piece, (spooled, end)))
        };
        stream::unfold((self, 0), next).boxed_local()
    }

    async fn spawn_blocking<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&mut SpoolFile) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let mut kept = self.kept.take().expect("nobody goes on after a failure");
        let (done, kept) =
            self.runtime.spawn_blocking(move || work(&mut kept).map(|done| (done, kept))).await??;
        self.kept = Some(kept);
        Ok(done)
    }
}

impl Drop for Spooled {
    fn drop(&mut self) {
        let Some(kept) = self.kept.take() else { return };
        let runtime = self.runtime.clone();
        // Where no thread can be begun it is closed here.
        self.runtime.spawn(async move { drop(runtime.spawn_blocking(move || drop(kept)).await) });
    }
}
