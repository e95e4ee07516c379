//! Limits the memory of large admin calls. A node runs one call of each kind at a time. An import
//! takes its memory from the node's shared pool, and is rejected if it needs too much.

use std::sync::Arc;
use std::time::Duration;

use basalt_encoding::admin::error::{AdminError, Reason};
use basalt_engine::seam::Clock;
use basalt_s3::error::S3Error;
use basalt_s3::protocol::target::Query;
use basalt_sets::shared_memory::Charge;
use futures_util::lock::{Mutex, OwnedMutexGuard};

use super::AdminApi;
use crate::calls::archive::{self, Parsing};
use crate::calls::{buckets, iam};
use crate::route::AdminRoute;

/// The running call may be on another core, so a waiting one polls.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long an import waits for workers to release memory. Stalled ones must not prevent it.
const RELEASE_WAIT_MAX: Duration = Duration::from_secs(5);

const BENCHMARK_BYTES_MIN: u64 = 96 << 20;

/// The limits of a node. Clones share them.
#[derive(Clone, Debug)]
pub struct AdminMemory {
    import_bytes_max: u64,
    /// One for each [`Kind`].
    running: [Arc<Mutex<()>>; 5],
}

impl AdminMemory {
    pub fn new(import_bytes_max: u64) -> Self {
        Self { import_bytes_max, running: Default::default() }
    }

    /// The most that a benchmark's load generator may take. The console's defaults always fit.
    pub(super) fn benchmark_bytes_max(&self) -> u64 {
        self.import_bytes_max.max(BENCHMARK_BYTES_MIN)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Import,
    /// Archives all identities or all bucket settings.
    Export,
    /// Loads all identities.
    Listing,
    /// A listing that may wait for an LDAP server.
    DirectoryListing,
    /// Compares all identities with those of the other sites.
    SiteStatus,
}

impl Kind {
    fn of(route: &AdminRoute<'_>, query: &Query) -> Option<Self> {
        use AdminRoute::{OfBuckets, OfIdentities};
        use iam::Call;
        match route {
            OfBuckets(buckets::Call::Import) | OfIdentities(Call::Import | Call::ImportAndTell) => {
                Some(Self::Import)
            }
            OfBuckets(buckets::Call::Export) if query.filled("bucket").is_none() => {
                Some(Self::Export)
            }
            OfIdentities(Call::Export) => Some(Self::Export),
            OfIdentities(
                Call::ListUsers
                | Call::ListGroups
                | Call::ListPolicies
                | Call::PolicyEntities
                | Call::ListAccessKeysOfUsers
                | Call::ListAccessKeysOfProviders,
            ) => Some(Self::Listing),
            OfIdentities(Call::DirectoryEntities | Call::ListAccessKeysInDirectory) => {
                Some(Self::DirectoryListing)
            }
            AdminRoute::OfSites(basalt_services::sites::calls::Call::Status) => {
                Some(Self::SiteStatus)
            }
            _ => None,
        }
    }
}

/// A call's permission to run, and its memory. A client that disconnects cannot stop a thread, so
/// each thread that works for the call holds this too.
pub(super) struct Turn {
    _running: OwnedMutexGuard<()>,
    memory: Charge,
}

impl AdminApi {
    /// Waits until the call may run. A small call needs no turn.
    pub(super) async fn admit(
        &self,
        route: &AdminRoute<'_>,
        query: &Query,
        body: &mut Vec<u8>,
    ) -> Result<Option<Arc<Turn>>, S3Error> {
        let Some(kind) = Kind::of(route, query) else { return Ok(None) };
        let running = loop {
            match self.memory.running[kind as usize].try_lock_owned() {
                Some(guard) => break guard,
                None => self.store.runtime().sleep(POLL_INTERVAL).await,
            }
        };
        let mut turn = Turn { _running: running, memory: self.store.shared_memory().charge(0) };
        if kind == Kind::Import {
            turn = self.reserve_for_import(turn, route, query, body).await?;
        }
        Ok(Some(Arc::new(turn)))
    }

    async fn reserve_for_import(
        &self,
        turn: Turn,
        route: &AdminRoute<'_>,
        query: &Query,
        archive: &mut Vec<u8>,
    ) -> Result<Turn, S3Error> {
        let (parsing, bucket) = match route {
            AdminRoute::OfBuckets(_) => (Parsing::OneByOne, query.filled("bucket")),
            _ => (Parsing::AllAtOnce, None),
        };
        let folder = bucket.map(|name| format!("{name}/")).unwrap_or_default();
        let (limit, bytes) = (self.memory.import_bytes_max, std::mem::take(archive));
        let estimate =
            move || (archive::memory_needed(&bytes, &folder, parsing, limit), bytes, turn);
        let (Some(needed), bytes, mut turn) = self.run_in_turn(estimate).await? else {
            let text = format!(
                "importing this archive needs more than the {} MiB that this node's memory budget allows. Nothing was \
                 imported. Raise BASALT_MEMORY and import it again",
                limit >> 20
            );
            return Err(AdminError::because(Reason::BodyTooLong, text).into());
        };
        *archive = bytes;
        turn.memory.resize(needed);
        let (pool, runtime) = (self.store.shared_memory(), self.store.runtime());
        let deadline = runtime.now().plus(RELEASE_WAIT_MAX);
        while pool.free_bytes() == 0 && pool.used_bytes() > needed && runtime.now() < deadline {
            runtime.sleep(POLL_INTERVAL).await;
        }
        Ok(turn)
    }
}
