//! One local directory during a takeover: whether it holds the expected MinIO drive, and the
//! operations on it. All methods except `new` block.
//!
//! Invariant: a file is reported as absent only by a drive that was identified before and after the
//! request. An empty directory is offline; it is blank once Basalt has formatted it for its slot.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, PoisonError};
use std::{fs, io};

use basalt_engine::runtime::thread_pool::ThreadPool;
use basalt_minio::{Reply, Request};

use super::audit::AuditedFiles;
use super::calls::{DriveFiles, Failure};
use super::description::Slot;
use super::fence::{self, FORMAT_FILE};
use super::marker::{MARKER_FILE, Marker, Stage};
use super::space;
use super::survey::MinioDrive;
use crate::drives::{self, Drive, device};

const READING_THREADS: usize = 16;
const WRITING_THREADS: usize = 4;

pub(super) struct LocalDrive {
    pub(super) slot: Slot,
    pub(super) location: Drive,
    pub(super) files: basalt_minio::Drive<AuditedFiles>,
    pub(super) readers: Arc<ThreadPool>,
    pub(super) writers: Arc<ThreadPool>,
    /// The moment until which requests fail at once, because one has timed out.
    pub(super) suspended_until: AtomicU64,
    identified: Mutex<Option<Arc<Identified>>>,
    /// Held while the marker or format.json is replaced.
    marking: Mutex<()>,
}

/// What the directory held when it was last examined.
struct Identified {
    has_minio_files: bool,
    /// While this path leads to the same file, the same drive is mounted.
    proof: (PathBuf, FileId),
}

/// Device and inode.
type FileId = (u64, u64);

fn file_id(path: &Path) -> io::Result<FileId> {
    fs::metadata(path).map(|file| (file.dev(), file.ino()))
}

impl Identified {
    fn still_holds(&self) -> bool {
        file_id(&self.proof.0).is_ok_and(|id| id == self.proof.1)
    }
}

impl LocalDrive {
    pub(super) fn new(slot: Slot, location: Drive, cache_bytes: usize, is_check: bool) -> Self {
        Self {
            slot,
            files: basalt_minio::Drive::with_cache(
                AuditedFiles::new(location.path.clone(), is_check),
                cache_bytes,
            ),
            location,
            readers: ThreadPool::new("minio-read", READING_THREADS),
            writers: ThreadPool::new("minio-write", WRITING_THREADS),
            suspended_until: AtomicU64::new(0),
            identified: Mutex::default(),
            marking: Mutex::default(),
        }
    }

    pub(super) fn read(&self, takeover: &Marker, request: Request) -> Result<Reply, Failure> {
        self.with_files(takeover, || Ok(self.files.serve(request)?))
    }

    pub(super) fn measure(&self, takeover: &Marker) -> Result<DriveFiles, Failure> {
        Ok(DriveFiles {
            has_files: self.identify(takeover).is_ok_and(|found| found.has_minio_files),
            other_bytes: space::other_bytes(&self.location).map_err(Failure::of)?,
        })
    }

    pub(super) fn remove(
        &self,
        takeover: &Marker,
        remove: impl FnOnce(&Path) -> io::Result<()>,
    ) -> Result<(), Failure> {
        self.with_files(takeover, || {
            match self.advance(takeover, Stage::Converting).map_err(Failure::of)? {
                Stage::Reverted => Err(Failure::of("the drive was returned to MinIO")),
                _ => remove(&self.location.path).map_err(Failure::of),
            }
        })
    }

    pub(super) fn fence(&self, marker: &Marker) -> Result<(), Failure> {
        let _marking = self.marking.lock();
        match device::is_device_path(&self.location.path) {
            true => Ok(()),
            false => fence::fence(&self.location.path, marker).map_err(Failure::of),
        }
    }

    pub(super) fn mark(&self, takeover: &Marker, stage: Stage) -> Result<(), Failure> {
        let path = &self.location.path;
        if device::is_device_path(path) {
            return Ok(());
        }
        // An unidentified directory may be a mount point, and must stay empty.
        if !path.join(MARKER_FILE).exists() {
            self.identify(takeover)?;
        }
        self.advance(takeover, stage).map(drop).map_err(Failure::of)
    }

    fn advance(&self, takeover: &Marker, stage: Stage) -> io::Result<Stage> {
        let _marking = self.marking.lock();
        let reached = Marker { stage, ..takeover.clone() }.advance(&self.location.path)?;
        if stage == Stage::Reverted {
            fence::set_fenced(&self.location.path, false)?;
        }
        Ok(reached)
    }

    fn with_files<T>(
        &self,
        takeover: &Marker,
        work: impl FnOnce() -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let identified = self.identify(takeover)?;
        if !identified.has_minio_files {
            return Err(Failure::Blank);
        }
        let outcome = work();
        if identified.still_holds() { outcome } else { Err(Failure::of("it was unmounted")) }
    }

    fn identify(&self, takeover: &Marker) -> Result<Arc<Identified>, Failure> {
        let cached = || self.identified.lock().unwrap_or_else(PoisonError::into_inner);
        let known = cached().clone();
        if let Some(known) = known.filter(|known| known.still_holds()) {
            return Ok(known);
        }
        let identified = Arc::new(self.examine(takeover).map_err(Failure::of)?);
        *cached() = Some(Arc::clone(&identified));
        Ok(identified)
    }

    fn examine(&self, takeover: &Marker) -> io::Result<Identified> {
        let (path, minio) = (&self.location.path, &takeover.minio);
        let [format_proof, data_proof] = [path.join(FORMAT_FILE), drives::storage_of(path)]
            .map(|file| file_id(&file).map(|id| (file, id)));
        let is_formatted = || self.location.label.as_ref().is_some_and(|label| label.is_at(path));
        let Some(format) = fence::read_format(path)? else {
            return match is_formatted() && !fence::has_system_objects(path) {
                true => Ok(Identified { has_minio_files: false, proof: data_proof? }),
                false => Err(io::Error::other(format!("it has no {FORMAT_FILE}; is it mounted?"))),
            };
        };
        let found = MinioDrive::of(&format);
        let is_expected = minio.drive(self.slot).is_some_and(|drive| {
            (found.deployment, found.set_id, found.position)
                == (minio.layout.deployment, minio.sets[usize::from(drive.set)].id, drive.position)
        });
        if !is_expected {
            return Err(io::Error::other("it holds another drive of MinIO"));
        }
        if !format.is_fenced || !(path.join(MARKER_FILE).exists() || is_formatted()) {
            return Err(io::Error::other("it was returned to MinIO, or partly emptied"));
        }
        Ok(Identified { has_minio_files: true, proof: format_proof? })
    }
}
