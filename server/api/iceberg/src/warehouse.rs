//! The catalog's state on one core, and the context of one operation on one warehouse.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};

use basalt_engine::handle::RuntimeHandle;
use basalt_engine::seam::{Clock, Random, SpawnBlocking};
use basalt_iam::identity::Identities;
use basalt_jobs::Jobs;
use basalt_s3::auth::Authorizer;
use basalt_s3::bucket::replication::config::ReplicationConfig;
use basalt_s3::events::Notifier;
use basalt_s3::limits::timeouts::ConnectionWatchdog;
use basalt_sets::rules::replication::uuid;
use basalt_store::{Bucket, Store};
use bytes::Bytes;
use futures_util::lock::Mutex;

use crate::error::{ErrorKind, Result};
use crate::file_cache::FileCache;
use crate::in_use::InUseCache;
use crate::record_store::RecordStore;

/// Parsing and writing this much JSON takes about a millisecond.
const INLINE_BYTES_MAX: usize = 128 << 10;

pub struct Catalog {
    pub(crate) store: Store,
    pub(crate) events: Rc<Notifier>,
    pub(crate) identities: Identities,
    pub(crate) auth: Rc<Authorizer>,
    pub(crate) replication: Rc<ReplicationConfig>,
    pub(crate) files: FileCache,
    pub(crate) in_use: InUseCache,
    /// Where the listing of a record's exported copies starts, by their prefix.
    pub(crate) export_cursors: RefCell<BTreeMap<String, Bytes>>,
    records: RefCell<Rc<dyn RecordStore>>,
    /// This core's commits to a table take turns, since all but one would lose their race. So do
    /// its reads of a metadata file, which one can do for all. Safety does not depend on it.
    turns: RefCell<BTreeMap<String, Weak<Mutex<()>>>>,
}

pub(crate) struct Warehouse<'a> {
    pub(crate) catalog: &'a Catalog,
    pub(crate) records: Rc<dyn RecordStore>,
    pub(crate) bucket: Rc<Bucket>,
    /// Counts a request's memory. Background work has none.
    pub(crate) watch: Option<&'a ConnectionWatchdog>,
}

impl Catalog {
    pub fn new(
        store: &Store,
        events: Rc<Notifier>,
        auth: Rc<Authorizer>,
        replication: Rc<ReplicationConfig>,
    ) -> Rc<Self> {
        let catalog = Rc::new(Self {
            store: store.clone(),
            events,
            identities: auth.identities.clone(),
            auth,
            replication,
            in_use: InUseCache::default(),
            files: FileCache::new(&store.shared_memory()),
            records: RefCell::new(Rc::new(store.catalog_records())),
            export_cursors: RefCell::default(),
            turns: RefCell::default(),
        });
        store.lifecycle().set_table_files(Rc::<Self>::downgrade(&catalog));
        catalog
    }

    /// Runs `work`, whose time grows with `bytes`. Long work runs on another thread, so that the core
    /// keeps serving.
    pub(crate) async fn compute<T: Send + 'static>(
        &self,
        bytes: usize,
        work: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> Result<T> {
        if bytes <= INLINE_BYTES_MAX {
            return work();
        }
        self.store.runtime().spawn_compute(work).await.map_err(|error| {
            ErrorKind::Unavailable.with(format!("A thread of the catalog failed: {error}."))
        })?
    }

    pub fn set_record_store(&self, records: Rc<dyn RecordStore>) {
        self.records.replace(records);
    }

    /// Reads the warehouse's bucket from the erasure set of the record `key`.
    pub(crate) async fn open<'a>(
        &'a self,
        name: &str,
        key: &str,
        watch: Option<&'a ConnectionWatchdog>,
    ) -> Result<Warehouse<'a>> {
        let bucket = self.store.catalog_records().bucket_for(name, key).await?;
        Ok(Warehouse { catalog: self, records: self.records.borrow().clone(), bucket, watch })
    }
}

impl Warehouse<'_> {
    pub(crate) fn store(&self) -> &Store {
        &self.catalog.store
    }

    pub(crate) fn runtime(&self) -> &RuntimeHandle {
        self.store().runtime()
    }

    pub(crate) fn name(&self) -> &str {
        &self.bucket.name
    }

    /// `BUCKET/KEY`.
    pub(crate) fn path_of(&self, key: &[u8]) -> Vec<u8> {
        [self.name().as_bytes(), b"/", key].concat()
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.runtime().wall().0
    }

    /// The time by which snapshots expire and files count as orphans.
    pub(crate) fn confirmed_ms(&self) -> Result<u64> {
        match self.runtime().confirmed_wall().0 {
            0 => Err(basalt_store::Error::UNCONFIRMED_TIME.into()),
            now_ms => Ok(now_ms),
        }
    }

    pub(crate) fn new_uuid(&self) -> String {
        uuid(self.runtime().random_u128())
    }

    pub(crate) fn turn_of(&self, key: &str) -> Rc<Mutex<()>> {
        let (mut turns, name) = (self.catalog.turns.borrow_mut(), [self.name(), key].join("/"));
        turns.retain(|_, turn| turn.strong_count() > 0);
        turns.get(&name).and_then(Weak::upgrade).unwrap_or_else(|| {
            let turn = Rc::default();
            turns.insert(name, Rc::downgrade(&turn));
            turn
        })
    }
}
