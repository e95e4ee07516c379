//! Limits the memory for importing archives: a node runs one import at a time, and rejects one that needs too much.

use std::sync::Arc;
use std::time::Duration;

use basalt_engine::seam::Clock;
use basalt_s3::error::S3Error;
use basalt_s3::protocol::target::Query;
use basalt_wire::admin::error::{AdminError, Reason};
use futures_util::lock::{Mutex, OwnedMutexGuard};

use super::AdminApi;
use crate::calls::archive::{self, Parsing};
use crate::route::AdminRoute;

/// The running import may be on another core, so a waiting one polls.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Clones share the memory.
#[derive(Clone, Debug)]
pub struct ImportMemory {
    limit_bytes: u64,
    in_use: Arc<Mutex<()>>,
}

impl ImportMemory {
    pub fn of_node(budget_bytes: u64) -> Self {
        Self { limit_bytes: budget_bytes / 4, in_use: Arc::default() }
    }
}

impl AdminApi {
    /// Waits until `archive` may be imported. The caller holds the guard until the import ends.
    pub(super) async fn admit_import(
        &self,
        route: &AdminRoute<'_>,
        query: &Query,
        archive: &mut Vec<u8>,
    ) -> Result<OwnedMutexGuard<()>, S3Error> {
        let guard = loop {
            match self.import_memory.in_use.try_lock_owned() {
                Some(guard) => break guard,
                None => self.store.runtime().sleep(POLL_INTERVAL).await,
            }
        };
        let (parsing, bucket) = match route {
            AdminRoute::OfBuckets(_) => (Parsing::OneByOne, query.filled("bucket")),
            _ => (Parsing::AllAtOnce, None),
        };
        let folder = bucket.map(|name| format!("{name}/")).unwrap_or_default();
        let (limit, bytes) = (self.import_memory.limit_bytes, std::mem::take(archive));
        let estimate = move || (archive::memory_needed(&bytes, &folder, parsing, limit), bytes);
        let (Some(_), bytes) = self.run_in_turn(estimate).await? else {
            let text = format!(
                "importing this archive needs more than {} MiB, a quarter of this node's memory budget. Nothing was \
                 imported. Raise BASALT_MEMORY and import it again",
                limit >> 20
            );
            return Err(AdminError::because(Reason::BodyTooLong, text).into());
        };
        *archive = bytes;
        Ok(guard)
    }
}
