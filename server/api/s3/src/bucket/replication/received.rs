//! Counts received replicas: in memory for this node's metrics, and on the drives for the bucket's
//! replication status. A failure may lose the counts of the last seconds.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::seam::{Clock, Random, Spawn};
use basalt_jobs::Jobs;
use basalt_store::{Error, Feature};
use bytes::Bytes;

use super::config::ReplicationConfig;
use super::responses::BUCKETS_MAX;
use crate::protocol::operation::Operation;
use crate::protocol::request::Request;
use crate::stats::Amount;

/// A core stores its counts after one to two times this delay, so that cores rarely collide.
const STORE_DELAY_MS: u64 = 2000;

/// One core's counts, by bucket.
#[derive(Default)]
pub(super) struct ReceivedReplicas {
    totals: RefCell<BTreeMap<String, Amount>>,
    /// Each entry has a task that will store it.
    unstored: RefCell<BTreeMap<String, Amount>>,
}

impl ReplicationConfig {
    /// The replicas that this core has received.
    pub fn received(&self) -> BTreeMap<String, Amount> {
        self.responses.received.totals.borrow().clone()
    }

    pub(crate) fn count_received(self: &Rc<Self>, request: &Request) {
        let length =
            request.header("x-amz-decoded-content-length").or(request.header("content-length"));
        let length = length.and_then(|length| length.parse().ok());
        // The header is not verified unless the body was read in chunks.
        let length = length.filter(|length| *length <= basalt_store::PUT_BYTES_MAX).unwrap_or(0);
        let (count, bytes) = match request.operation {
            Operation::PutObject => (1, length),
            Operation::PutPart => (0, length),
            Operation::CompleteUpload => (1, 0),
            _ => return,
        };
        if self.store.sets().supports(Feature::RECEIVED_TOTALS) {
            self.store_later(request.bucket(), request.key(), Amount { count, bytes });
        }
        let mut totals = self.responses.received.totals.borrow_mut();
        if totals.len() < BUCKETS_MAX || totals.contains_key(request.bucket()) {
            totals.entry(request.bucket().to_owned()).or_default().add(count, bytes);
        }
    }

    fn store_later(self: &Rc<Self>, bucket: &str, key: &Bytes, amount: Amount) {
        let unstored = &self.responses.received.unstored;
        if let Some(waiting) = unstored.borrow_mut().get_mut(bucket) {
            return waiting.add(amount.count, amount.bytes);
        }
        unstored.borrow_mut().insert(bucket.to_owned(), amount);
        self.store.runtime().spawn(Rc::clone(self).store_received(bucket.to_owned(), key.clone()));
    }

    async fn store_received(self: Rc<Self>, bucket: String, key: Bytes) {
        let runtime = self.store.runtime();
        let delay_ms = STORE_DELAY_MS + runtime.random_u64() % STORE_DELAY_MS;
        runtime.sleep(Duration::from_millis(delay_ms)).await;
        let amount =
            self.responses.received.unstored.borrow_mut().remove(&bucket).unwrap_or_default();
        match self
            .store
            .replication()
            .add_received(&bucket, &key, (amount.count, amount.bytes))
            .await
        {
            Ok(()) => {}
            Err(Error::PreconditionFailed) => self.store_later(&bucket, &key, amount),
            Err(error) => {
                tracing::debug!(bucket, %error, "could not store the count of received replicas")
            }
        }
    }
}
