//! Reads what is left on the drives of a deployment that cannot serve any more.
//!
//! A [`Rescue`] is an ordinary [`Store`] over a mailbox that replaces the quorum. For each key, the
//! mailbox collects the records of all drives, chooses one, and presents it as decided. Listings,
//! versions, erasure decoding, decryption and decompression are the store's own.
//!
//! | Module | Job |
//! |---|---|
//! | `drives` | places the drives in their sets, judges which are current, and reads from all of them |
//! | `ranking` | orders the records of one key, without I/O |
//! | `shards` | checks whether a record's data is there |
//! | `records`, `buckets` | choose the record to serve; name the buckets whose record is lost |
//! | `listing`, `mailbox` | answer the store's requests |
//! | `survey`, `report` | find and describe what is lost or may be out of date |
//!
//! Invariants: no request changes a drive. The version that a key serves never changes during a
//! rescue, so a client that reads an object in ranges cannot mix two versions.

mod buckets;
mod drives;
mod listing;
mod mailbox;
mod ranking;
mod records;
mod report;
mod shards;
mod survey;

use std::rc::Rc;

use basalt_engine::handle::RuntimeHandle;
use basalt_engine::seam::Storage;
use basalt_engine::units::{DeploymentId, Key};
use basalt_store::Store;
use futures_channel::mpsc;

pub use drives::{GivenDrive, SeveralDeployments};
pub use report::{Finding, Severity};
pub use survey::Totals;

use drives::Drives;
use records::Records;

/// The most keys with a corrupt shard that wait for [`Rescue::watch_reads`].
const SUSPECTS_MAX: usize = 1024;

pub struct Rescue<S> {
    records: Rc<Records<S>>,
    store: Store,
    suspects: std::cell::Cell<Option<mpsc::Receiver<Key>>>,
}

impl<S: Storage> Rescue<S> {
    /// `given` may have any drives of one deployment, in any order, and several copies of a drive.
    /// `deployment` is used if none has a superblock. Reads hold at most `payload_bytes` of data.
    pub async fn open(
        runtime: RuntimeHandle,
        given: Vec<GivenDrive<S>>,
        deployment: Option<DeploymentId>,
        payload_bytes: u64,
    ) -> Result<Self, SeveralDeployments> {
        let drives = Rc::new(Drives::place(given, deployment).await?);
        let shards = mailbox::store(&runtime, &drives, None, payload_bytes);
        let records = Rc::new(Records::new(runtime.clone(), Rc::clone(&drives), shards));
        records.load_buckets().await;
        let (suspect, suspects) = mpsc::channel(SUSPECTS_MAX);
        let source = Some((Rc::clone(&records), suspect));
        let store = mailbox::store(&runtime, &drives, source, payload_bytes);
        Ok(Self { records, store, suspects: Some(suspects).into() })
    }

    /// Its writes fail.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Adds each bucket of `minio_buckets` whose record is lost, and one named `lost-bucket-ID` for
    /// other objects without a bucket. Call it once, before the store is used.
    pub async fn recover_buckets(&self, minio_buckets: &[String], report: &dyn Fn(Finding)) {
        for name in minio_buckets {
            self.records.recover_named(name, self.store.minio().incarnation(name), report).await;
        }
        self.records.recover_unnamed(report).await;
    }

    /// Reports what the drives' records show to be lost or possibly out of date. It reads no
    /// object data that a listing would not read, so a later read can still find a shard corrupt.
    pub async fn survey(
        &self,
        with_versions: bool,
        report: &dyn Fn(Finding),
        on_progress: &dyn Fn(Totals),
    ) -> Totals {
        self.records.survey(with_versions, report, on_progress).await
    }

    /// Verifies each object in which a read meets a corrupt shard. One that is lost is reported,
    /// and left out of later listings. Runs as long as the store exists.
    pub async fn watch_reads(&self, report: &dyn Fn(Finding)) {
        if let Some(suspects) = self.suspects.take() {
            self.records.verify_suspects(suspects, report).await;
        }
    }
}
