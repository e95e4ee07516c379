//! Buffers request bodies in unnamed temporary files: a long body until its signature can be
//! verified, or a POST upload until it has fully arrived. The file is outside the store and
//! disappears with its request or the process.
//!
//! Invariants: senders may be unauthenticated, so each node limits the number and total size of
//! spooled bodies. They use at most half of the space that would otherwise be free on the file
//! system. One client gets at most three quarters of the bodies and of the space. A client is an
//! address, because the access key is not verified yet. Space is reserved for bytes received, not
//! for the declared length. No core blocks on the file system.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard};

use basalt_encoding::client_address::ClientAddress;
use basalt_engine::handle::RuntimeHandle;
use basalt_engine::runtime::file_system::{Kind, Space};
use basalt_engine::seam::{Spawn, SpawnBlocking};
use basalt_sets::shared_memory::{Charge, SharedMemory};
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
    /// Has only the clients with a spooled body.
    clients: Mutex<BTreeMap<ClientAddress, ClientUsage>>,
    failures: AtomicU64,
}

#[derive(Default, Debug)]
struct ClientUsage {
    bodies: usize,
    bytes: u64,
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
            clients: Mutex::default(),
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
        let mut clients = self.clients();
        let total: usize = clients.values().map(|usage| usage.bodies).sum();
        let of_client = clients.get(&client).map_or(0, |usage| usage.bodies);
        if total >= BODIES_MAX || of_client >= BODIES_PER_CLIENT_MAX {
            return Err(io::ErrorKind::QuotaExceeded.into());
        }
        clients.entry(client).or_default().bodies += 1;
        Ok(SpoolReservation {
            spool: self.clone(),
            client,
            bytes: 0,
            memory: self.0.memory.charge(0),
        })
    }

    fn clients(&self) -> MutexGuard<'_, BTreeMap<ClientAddress, ClientUsage>> {
        self.0.clients.lock().expect("no code panics while it holds the lock")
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

/// The space reserved by one body, released on drop.
struct SpoolReservation {
    spool: Spool,
    client: ClientAddress,
    bytes: u64,
    memory: Charge,
}

impl SpoolReservation {
    /// Reserves `more` bytes on a file system that has `free_bytes` left, and on which all bodies
    /// together may use `bytes_max`.
    fn grow(&mut self, more: u64, free_bytes: u64, bytes_max: u64) -> io::Result<()> {
        let mut clients = self.spool.clients();
        let total: u64 = clients.values().map(|usage| usage.bytes).sum();
        let limit = bytes_max.min(free_bytes.midpoint(total));
        let usage = clients.get_mut(&self.client).expect("the body was counted");
        if total + more > limit || usage.bytes + more > limit - limit / 4 {
            return Err(io::ErrorKind::QuotaExceeded.into());
        }
        usage.bytes += more;
        self.bytes += more;
        Ok(())
    }
}

impl Drop for SpoolReservation {
    fn drop(&mut self) {
        let mut clients = self.spool.clients();
        let usage = clients.get_mut(&self.client).expect("the body was counted");
        usage.bodies -= 1;
        usage.bytes -= self.bytes;
        if usage.bodies == 0 {
            clients.remove(&self.client);
        }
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
        let free = Space::of(&self.file)?.free_bytes;
        let mut bytes_max = self.room.spool.0.bytes_max;
        let is_in_memory = Kind::of(&self.file)?.is_memory();
        if is_in_memory {
            bytes_max = bytes_max.min(MEMORY_BYTES_MAX);
        }
        let end = self.room.bytes;
        self.room.grow(piece.len() as u64, free, bytes_max)?;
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
