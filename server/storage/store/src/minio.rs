//! Access to the drives of a MinIO deployment that Basalt has taken over. See `docs/internals/minio.md`.
//!
//! Invariant: a key is read from MinIO's files exactly until its log has all of MinIO's versions. A
//! tombstone therefore hides those files, and no tombstone is purged until conversion has ended.

pub mod kept;
mod phase;
pub mod records;
pub mod space;
pub(crate) mod spent;
pub mod usage;

use std::cell::{Cell, OnceCell};
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::seam::{Clock, Moment, Spawn};
use basalt_engine::units::{Incarnation, Key, Keyspace, OBJECT_KEY_BYTES_MAX};
use basalt_minio::{Deployment, DriveError, DriveId, KeyFiles};
use basalt_sets::error::{Error, Result};
use basalt_sets::format::replication_status::VersionReplication;
use basalt_sets::register::head::KeyRead;
use basalt_sets::register::{RegisterState, Registers};
use basalt_sets::sets::ErasureSets;
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use serde::Serialize;
use serde::de::DeserializeOwned;
use sha2::{Digest, Sha256};

use crate::layer::Layer;
use crate::value::{SystemValues, ValuesState};

pub use phase::{Phase, Takeover};
pub use records::check_version;

/// How often a core that serves MinIO's keys checks whether conversion has ended.
const PHASE_CHECK_INTERVAL: Duration = Duration::from_secs(5);
const RACES_MAX: usize = 64;
const BUCKETS: &str = "minio/bucket/";

/// Removes MinIO's files from a drive of any node.
pub trait FileRemover {
    /// The removal is durable when this returns. Files that are absent count as removed.
    fn remove(
        &self,
        drive: DriveId,
        removal: Removal,
    ) -> LocalBoxFuture<'static, std::result::Result<(), DriveError>>;
}

#[derive(Clone, Debug)]
pub enum Removal {
    /// Data files first, then metadata files, then the directories that became empty.
    Keys(Vec<KeyFiles>),
    /// All directories without a file below them in this bucket. An interrupted removal leaves some.
    EmptyDirectories(String),
    /// Unfinished uploads and temporary files.
    Uploads,
}

/// MinIO's drives and the state of their takeover.
pub type Minio = Layer<MinioState>;

/// The layers that [`Minio`] uses, and its state on one core.
pub struct MinioState {
    sets: ErasureSets,
    registers: Rc<RegisterState>,
    values: Rc<ValuesState>,
    attached: OnceCell<(Deployment, Rc<dyn FileRemover>)>,
    is_converted: Cell<bool>,
    allows_random_etags: Cell<bool>,
    phase_checked_at: Cell<Option<Moment>>,
}

impl MinioState {
    pub(crate) fn new(
        sets: &ErasureSets,
        registers: &Rc<RegisterState>,
        values: &Rc<ValuesState>,
    ) -> Rc<Self> {
        Rc::new(Self {
            sets: sets.clone(),
            registers: registers.clone(),
            values: values.clone(),
            attached: OnceCell::new(),
            is_converted: Cell::default(),
            allows_random_etags: Cell::default(),
            phase_checked_at: Cell::default(),
        })
    }
}

/// Whether MinIO's files, if it has any, still define the key that was `read`.
pub fn awaits_import(read: &KeyRead) -> bool {
    match read.head() {
        // A later generation proves that conversion has ended, and a tombstone may have been purged.
        None => read.found.generation <= 1,
        Some((_, head)) => {
            head.kind().is_version() && VersionReplication::of(head.metadata()).is_import_incomplete
        }
    }
}

/// Whether S3 cannot name this path, which someone put on the drives by hand.
pub fn is_too_long(key: &[u8]) -> bool {
    key.len() > OBJECT_KEY_BYTES_MAX
}

/// An id that every node derives from the same `fields`.
pub fn derived_id(fields: &[&[u8]]) -> u128 {
    let mut hash = Sha256::new();
    for field in fields {
        hash.update((field.len() as u64).to_le_bytes());
        hash.update(field);
    }
    u128::from_le_bytes(*hash.finalize().first_chunk().expect("SHA-256 has 32 bytes"))
}

pub fn to_json(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).expect("texts and numbers").into()
}

pub fn from_json<T: DeserializeOwned>(name: &str, bytes: &[u8]) -> Result<T> {
    serde_json::from_slice(bytes)
        .map_err(|error| Error::Takeover(format!("the record {name} cannot be decoded: {error}")))
}

impl Minio {
    fn registers(&self) -> Registers {
        self.lower_layer(&self.state.registers).for_records()
    }

    pub fn values(&self) -> SystemValues {
        self.layer(&self.state.values).for_records()
    }

    /// Gives this core access to MinIO's drives. It must precede all requests and workers.
    pub fn attach(&self, deployment: Deployment, remover: Rc<dyn FileRemover>) {
        assert!(self.state.attached.set((deployment, remover)).is_ok(), "a core is attached once");
    }

    /// Applies the flag `--no-compat`, with which MinIO gave objects ETags that are not their MD5.
    pub fn allow_random_etags(&self, is_allowed: bool) {
        self.state.allows_random_etags.set(is_allowed);
    }

    pub fn allows_random_etags(&self) -> bool {
        self.state.allows_random_etags.get()
    }

    pub fn is_attached(&self) -> bool {
        self.state.attached.get().is_some()
    }

    pub fn deployment(&self) -> Result<&Deployment> {
        Ok(&self.attachment()?.0)
    }

    pub fn remover(&self) -> Result<&dyn FileRemover> {
        Ok(&*self.attachment()?.1)
    }

    fn attachment(&self) -> Result<&(Deployment, Rc<dyn FileRemover>)> {
        self.state.attached.get().ok_or(Error::NotLoaded { what: "MinIO's drives" })
    }

    /// The incarnation of an imported bucket. A bucket that is created again gets a random one, and
    /// so does not inherit MinIO's files.
    pub fn incarnation(&self, bucket: &str) -> Incarnation {
        let id = derived_id(&[&self.state.sets.deployment().0.to_le_bytes(), bucket.as_bytes()]);
        Incarnation((id as u64).clamp(1, Incarnation::ANY.0 - 1))
    }

    /// Whether the bucket may have keys that are only in MinIO's files.
    pub fn backs(&self, bucket: &str, incarnation: Incarnation) -> bool {
        self.may_have_keys() && self.incarnation(bucket) == incarnation
    }

    /// It stays `true` for a few seconds after conversion, which only costs lookups.
    pub fn may_have_keys(&self) -> bool {
        if !self.is_attached() || self.state.is_converted.get() {
            return false;
        }
        let (runtime, checked_at) = (self.state.sets.runtime(), &self.state.phase_checked_at);
        if checked_at.get().is_none_or(|at| runtime.now().since(at) > PHASE_CHECK_INTERVAL) {
            checked_at.set(Some(runtime.now()));
            let this = self.clone();
            runtime.spawn(async move {
                if let Err(error) = this.state().await {
                    tracing::debug!(%error, "could not read the phase of the takeover");
                }
            });
        }
        true
    }

    /// Whether a takeover has begun and its conversion has not ended.
    pub async fn is_unconverted(&self) -> Result<bool> {
        Ok(self.is_attached()
            && !self.state.is_converted.get()
            && self.state().await?.is_none_or(|takeover| takeover.phase != Phase::Converted))
    }

    /// Reads Basalt's log of a key in an imported bucket.
    pub async fn read_log(&self, bucket: &str, key: &[u8]) -> Result<KeyRead> {
        let (registers, stored) =
            (self.registers(), Key::new(Keyspace::Objects, self.incarnation(bucket), key));
        for _ in 0..RACES_MAX {
            let partition = registers.partition(bucket, key);
            let home = registers.assignment().await?.set(partition);
            let routed =
                registers.with_scope(basalt_sets::handle::KeyScope::Request { partition, home });
            let first = registers.place_on(home, bucket, key).first_drive;
            match routed.read_head(home, &stored, first, false).await {
                Err(Error::Moved) => {}
                read => return read,
            }
        }
        Err(Error::Moved)
    }

    /// Changes a cluster record that holds JSON.
    pub async fn update<T: Serialize + DeserializeOwned>(
        &self,
        name: &str,
        change: impl Fn(Option<T>) -> Result<T>,
    ) -> Result<()> {
        let values = self.values();
        for _ in 0..RACES_MAX {
            let before = values.get_for_update(name).await?;
            let old = before.bytes.as_ref().map(|bytes| from_json(name, bytes)).transpose()?;
            // An unchanged value is written too, since an interrupted write may have left it undecided.
            match values.update(before, Some(to_json(&change(old)?))).await {
                Err(Error::Conflict) => {}
                stored => return stored,
            }
        }
        Err(Error::Conflict)
    }

    /// Records that a bucket was imported, or that clients have deleted all its keys and then the bucket.
    pub(crate) async fn note_bucket(&self, name: &str, is_emptied: bool) -> Result<()> {
        self.update(&format!("{BUCKETS}{name}"), |was| Ok(is_emptied || was == Some(true))).await
    }

    /// Whether MinIO had a bucket of this name, even if it was deleted since.
    pub async fn was_imported(&self, bucket: &str) -> Result<bool> {
        Ok(self.values().get(&format!("{BUCKETS}{bucket}")).await?.is_some())
    }

    pub async fn was_emptied(&self, bucket: &str) -> Result<bool> {
        let name = format!("{BUCKETS}{bucket}");
        self.values().get(&name).await?.map_or(Ok(false), |bytes| from_json(&name, &bytes))
    }

    /// The names of the imported buckets in order, including those that were deleted since.
    pub async fn buckets(&self) -> Result<Vec<String>> {
        Ok(self.values().list(BUCKETS).await?.into_iter().map(|(name, _)| name).collect())
    }
}
