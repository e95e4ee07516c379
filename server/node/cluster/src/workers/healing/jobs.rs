//! The keys that are being healed. Each runs in a task of its own, so that a large object delays no other.

use std::collections::BTreeMap;

use basalt_engine::seam::Spawn;
use basalt_engine::units::{Key, SetIndex};
use basalt_store::repair::settle::SettleOutcome;
use basalt_store::{Error, Result, Store};
use futures_channel::oneshot;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};

use super::scan::Candidate;

pub(super) struct Finished {
    pub candidate: Candidate,
    pub result: Result<SettleOutcome>,
}

pub(super) struct Jobs {
    store: Store,
    set: SetIndex,
    /// Each key, and whether its object is large.
    running: BTreeMap<Key, bool>,
    results: FuturesUnordered<LocalBoxFuture<'static, Finished>>,
}

impl Jobs {
    pub(super) fn new(store: Store, set: SetIndex) -> Self {
        Self { store, set, running: BTreeMap::new(), results: FuturesUnordered::new() }
    }

    pub(super) fn is_running(&self, key: &Key) -> bool {
        self.running.contains_key(key)
    }

    pub(super) fn has_capacity_for(&self, candidate: &Candidate) -> bool {
        let limits = self.store.repair().healing_limits(self.set);
        let alike = self.running.values().filter(|is_large| **is_large == candidate.is_large);
        self.running.len() < limits.total
            && alike.count() < if candidate.is_large { limits.large } else { limits.small }
    }

    pub(super) fn start(&mut self, candidate: Candidate) {
        self.running.insert(candidate.key.clone(), candidate.is_large);
        let (sender, receiver) = oneshot::channel();
        let (store, set, key) = (self.store.clone(), self.set, candidate.key.clone());
        self.store.runtime().spawn(async move {
            // The healer is gone only if its core is stopping.
            let _ = sender.send(store.repair().settle_key(set, &key).await);
        });
        let finished = receiver
            .map(|result| Finished { candidate, result: result.unwrap_or(Err(Error::Overloaded)) });
        self.results.push(finished.boxed_local());
    }

    /// Waits for a job to finish. One has to be running.
    pub(super) async fn next_finished(&mut self) -> Finished {
        let finished = self.results.next().await.expect("a job is running");
        self.running.remove(&finished.candidate.key);
        finished
    }

    pub(super) fn try_next_finished(&mut self) -> Option<Finished> {
        let finished = self.results.next().now_or_never()??;
        self.running.remove(&finished.candidate.key);
        Some(finished)
    }
}
