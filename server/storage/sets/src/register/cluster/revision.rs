//! A cluster record of random bytes, whose change invalidates the caches of all cores.
//!
//! A writer only needs the value to change after its own change. Writers therefore do not retry
//! against each other: those of one core share a write, and a write that loses to another core's
//! counts as done.

use std::rc::Rc;
use std::time::Duration;

use basalt_engine::backoff::full_jitter;
use basalt_engine::seam::{Clock, Random};
use basalt_engine::units::{Incarnation, Key, Keyspace};
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;

use super::{ClusterRecords, Consistency};
use crate::error::{Error, Result};
use crate::shared_read::SharedRead;

/// How long callers are batched into one write while the core's previous write is still running.
const COLLECT_MAX: Duration = Duration::from_secs(1);
/// The longest random pause between a writer's read and its write. If several cores start together,
/// one then writes first, and most others find its value instead of competing with its ballot.
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// One core's writer of a revision record.
pub struct Revision {
    key: Key,
    writes: Rc<SharedRead<()>>,
}

impl Revision {
    pub fn new(name: &str) -> Self {
        let key = Key::new(Keyspace::System, Incarnation::default(), name.as_bytes());
        Self { key, writes: Rc::new(SharedRead::collecting_for(COLLECT_MAX)) }
    }

    /// Returns when a write quorum has a value that no core had read before this call.
    pub fn replace<'a>(&'a self, records: &'a ClusterRecords) -> LocalBoxFuture<'a, Result<()>> {
        let write = || replace(records.clone(), self.key.clone()).boxed_local();
        self.writes.join(records.runtime(), write).boxed_local()
    }
}

async fn replace(records: ClusterRecords, key: Key) -> Result<()> {
    let runtime = records.runtime();
    let value = Bytes::copy_from_slice(&runtime.random_u128().to_le_bytes());
    loop {
        let before = records.read(&key, Consistency::Acknowledged).await?;
        let pause = full_jitter(PAUSE_MAX, runtime.random_u64());
        runtime.sleep(pause).await;
        match records.write(&key, before.unchanged(), Some(records.content(value.clone()))).await {
            // Another writer's value was chosen after the read, which is just as good. That writer
            // may fail before a write quorum has it, so complete it here.
            Err(Error::Conflict) if before.consistency == Consistency::Linearizable => {
                return records.complete(&key).await.map(drop);
            }
            // The other writer's value may be older than this call, so try again.
            Err(Error::Conflict) => {}
            outcome => return outcome.map(drop),
        }
    }
}
