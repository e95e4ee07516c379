//! The jobs of a queue: each reads one pending item, sends it and records the outcome.
//!
//! Invariants: a target that orders versions by arrival gets a key's versions one at a time, oldest
//! first. A transfer counts only if the target still has the same address when it ends.

use std::cell::Cell;
use std::rc::Rc;

use basalt_engine::seam::Clock;
use basalt_engine::units::SetIndex;
use basalt_jobs::{Jobs, PendingItem, PendingSubject, PendingVersion};
use basalt_notify::events::Kind;
use basalt_s3::stats::ReplicationCounts;
use basalt_sets::rules::replication::{Rules, TargetId, Targets};
use basalt_store::{PendingRemoval, Result, VersionName};
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::link::{Link, TargetConfig};
use super::queue::{JobResult, Queue};
use super::scheduler::{HANDOVER, REQUEST_LIFETIME};
use super::transfer::{KeyReplication, ReplicationOutcome, TransferResult};
use crate::remote::Remote;

/// Concurrent versions of one key. More would only compete for the key's next slot at the target.
const VERSIONS_IN_FLIGHT: usize = 4;
/// A removal that has not happened after this was refused, or its request has failed.
const REMOVAL_TAKES_MS: u64 = 3600 * 1000;

/// The operation to replicate to a target.
#[derive(Clone, Copy)]
enum Change<'a> {
    Version(&'a PendingVersion),
    Removal(&'a PendingRemoval),
}

/// The targets that get a delete again, after it has reached `target`.
fn repeat_targets(rules: &Rules, target: TargetId, may_have_delayed_requests: bool) -> Targets {
    // A site that has sent the version on and then expired it cannot forward the delete.
    let mut targets = rules.sites();
    if !targets.remove(&target) {
        targets.clear();
    }
    targets.extend(may_have_delayed_requests.then_some(target));
    targets
}

impl Queue {
    pub(super) async fn run_job(&self, item: &PendingItem, is_retry: bool) -> JobResult {
        let (store, bucket, set) = (self.sender.store(), &self.bucket, item.set);
        let replication = store.replication();
        let or = |otherwise| {
            move |has_progressed| if has_progressed { JobResult::Progressed } else { otherwise }
        };
        let (name, result): (&[u8], _) = match &item.subject {
            PendingSubject::Versions(key)
                if self.sender.other_home(&bucket.name, key).is_some() =>
            {
                let hand_over = async {
                    replication.move_pending_versions(bucket, key).await?;
                    if is_retry {
                        replication.reconcile_moved(item).await?;
                    }
                    // The job runs again only if the former set still lists the item.
                    Ok(JobResult::Failed)
                };
                (key, Box::pin(hand_over).await)
            }
            PendingSubject::Versions(key) => {
                (key, self.with_key(key, Box::pin(self.send_versions(key))).await)
            }
            PendingSubject::Removal(task) => {
                (task.as_bytes(), Box::pin(self.run_removal((set, task))).await)
            }
            PendingSubject::CatchingUp => (
                b"",
                replication.catch_up_with_rules(set, bucket).await.map(or(JobResult::Deferred)),
            ),
            PendingSubject::Rescan => {
                (b"", replication.rescan(set, bucket).await.map(or(JobResult::Failed)))
            }
            PendingSubject::Resync(target) => (
                b"",
                replication
                    .continue_resync(set, bucket, *target)
                    .await
                    .map(or(JobResult::Deferred)),
            ),
            PendingSubject::Checkpoint(task) => (
                task.as_bytes(),
                Box::pin(replication.sweep_checkpoint(bucket, (set, task)))
                    .await
                    .map(or(JobResult::Failed)),
            ),
        };
        result.unwrap_or_else(|error| {
            if item.subject == PendingSubject::CatchingUp && !is_retry {
                tracing::warn!(bucket = bucket.name, %error, "replication of existing versions is delayed and \
                    will be retried; lifecycle rules wait for it");
            } else {
                store.registers().report_skipped("replication", (&bucket.name, name), &error);
            }
            self.sender.reporter.error(&error);
            JobResult::Failed
        })
    }

    /// The bucket's rules. They are read again unless the cached ones name all `pending` targets.
    async fn rules_for(&self, pending: &Targets) -> Result<Rc<Rules>> {
        if let Some(link) = &self.link
            && let Ok(config) = link.config(&self.bucket).await
            && pending.is_subset(&config.rules.targets())
        {
            return Ok(Rc::clone(&config.rules));
        }
        let store = self.sender.store();
        let bucket = store.buckets().get(&self.bucket.name).await?;
        Ok(store.replication_queue().rules(&bucket).await?.unwrap_or_default())
    }

    async fn send_versions(&self, key: &Bytes) -> Result<JobResult> {
        let replication = self.sender.store().replication();
        let mut others = self.rules_for(&Targets::new()).await?.targets();
        others.retain(|target| self.link.as_ref().is_none_or(|link| link.target != *target));
        let versions = replication.pending_versions_except(&self.bucket, key, &others).await?;
        let (mut versions, is_behind) = (versions.iter().peekable(), Cell::new(false));
        let (mut running, mut result) = (FuturesUnordered::new(), Ok(JobResult::NoWork));
        loop {
            let merges = self.link.as_ref().is_some_and(|link| link.merges.get() == Some(true));
            let limit = if merges { VERSIONS_IN_FLIGHT } else { 1 };
            // The target's lifecycle rules may remove a delete marker that arrives before the versions it hides.
            while let Some(version) =
                versions.next_if(|next| running.len() < if next.is_marker { 1 } else { limit })
            {
                let must_wait = is_behind.get() && (version.is_marker || !merges);
                running.push(self.send_version(key, version, must_wait, &is_behind));
            }
            let Some(next) = running.next().await else { return result };
            is_behind.set(is_behind.get() || next.is_err());
            result = result.and_then(|result| Ok(result.max(next?)));
        }
    }

    /// Sets `is_behind` if the target is left without the version.
    async fn send_version(
        &self,
        key: &Bytes,
        version: &PendingVersion,
        must_wait: bool,
        is_behind: &Cell<bool>,
    ) -> Result<JobResult> {
        let mut void = &version.pending - &self.rules_for(&version.pending).await?.targets();
        let (mut arrived, mut has_failed) = (Targets::new(), false);
        if let Some(link) = &self.link
            && (&version.pending - &void).contains(&link.target)
            && !must_wait
        {
            match self.transfer(link, key, Change::Version(version)).await {
                Some(Ok(ReplicationOutcome::Arrived(_))) => drop(arrived.insert(link.target)),
                Some(Ok(ReplicationOutcome::Void)) => drop(void.insert(link.target)),
                unsent => {
                    has_failed = unsent.is_some();
                    is_behind.update(|was| {
                        was || !version.is_replica && !version.arrived.contains(&link.target)
                    });
                }
            }
        }
        let replication = self.sender.store().replication();
        replication
            .record_replication((&self.bucket, key), version, (&arrived, &void), has_failed)
            .await?;
        Ok(match (arrived.is_empty() && void.is_empty(), has_failed) {
            (false, _) => JobResult::Progressed,
            (true, true) => JobResult::Failed,
            (true, false) => JobResult::Deferred,
        })
    }

    async fn run_removal(&self, task: (SetIndex, &str)) -> Result<JobResult> {
        let (store, bucket) = (self.sender.store(), &self.bucket);
        let Some(removal) = store.replication_queue().pending_removal(bucket, task).await? else {
            return Ok(JobResult::NoWork);
        };
        let (replication, key) = (store.replication(), Bytes::from(removal.key.clone()));
        if let Some(home) = self.sender.other_home(&bucket.name, &key) {
            replication.note_removal(bucket, (home, task.1), &removal).await?;
            replication.change_removal(bucket, task, &Targets::clear).await?;
            return Ok(JobResult::Progressed);
        }
        let rules = self.rules_for(&removal.pending).await?;
        let unnamed = &removal.pending - &rules.targets();
        if !unnamed.is_empty() {
            // Sites get new target IDs when their bucket is created again.
            let replace =
                |pending: &mut Targets| *pending = &(&*pending - &unnamed) | &rules.sites();
            replication.change_removal(bucket, task, &replace).await?;
            return Ok(JobResult::Progressed);
        }
        let Some(link) = self.link.as_ref().filter(|link| removal.pending.contains(&link.target))
        else {
            return Ok(JobResult::NoWork);
        };
        let age_ms = store.runtime().wall().0.saturating_sub(removal.asked_ms);
        let may_have_moved =
            store.rebalancer().may_have_moved_keys() && u128::from(age_ms) < HANDOVER.as_millis();
        if may_have_moved || self.sender.now() < self.sender.deletes_from.get() {
            return Ok(JobResult::Deferred);
        }
        let send = async {
            let is_for_sites = !removal.pending.is_disjoint(&rules.sites());
            if replication.has_removed(bucket, &removal, is_for_sites).await? {
                match self.transfer(link, &key, Change::Removal(&removal)).await {
                    Some(Ok(_)) => {}
                    Some(Err(_)) => return Ok(JobResult::Failed),
                    None => return Ok(JobResult::Deferred),
                }
                if !removal.is_repeated {
                    let targets = repeat_targets(
                        &rules,
                        link.target,
                        self.sender.may_have_delayed_requests(),
                    );
                    store
                        .replication_queue()
                        .repeat_removal((task.0, bucket), &removal, targets, REQUEST_LIFETIME)
                        .await?;
                }
            } else if !removal.is_repeated && age_ms <= REMOVAL_TAKES_MS {
                return Ok(JobResult::Failed);
            }
            let finish = |pending: &mut Targets| pending.retain(|target| *target != link.target);
            replication.change_removal(bucket, task, &finish).await.map(|()| JobResult::Progressed)
        };
        self.with_key(&key, send).await
    }

    /// Returns `None` if the target is paused, or has moved to another address meanwhile.
    async fn transfer(
        &self,
        link: &Link,
        key: &Bytes,
        change: Change<'_>,
    ) -> Option<TransferResult> {
        let _worker = link.begin_transfer()?;
        let began = self.sender.now();
        let result = match link.config(&self.bucket).await {
            Ok(config) => {
                let result = Box::pin(self.send(link, &config, key, change)).await;
                if link.config(&self.bucket).await.ok()?.target.endpoint != config.target.endpoint {
                    return None;
                }
                result
            }
            Err(error) => Err(error),
        };
        if link.note_result((&self.bucket.name, key), &result, began) {
            self.retry_all();
        }
        self.report_outcome(link, change, &result);
        self.announce(key, change, &result).await;
        Some(result)
    }

    /// Runs before the outcome is recorded, so that a crash repeats the transfer and its event.
    async fn announce(&self, key: &Bytes, change: Change<'_>, result: &TransferResult) {
        let (name, has_failed_before) = match change {
            Change::Version(version) => (Some(version.name), version.has_failed),
            Change::Removal(removal) if removal.is_repeated => return,
            Change::Removal(removal) => (VersionName::parse(&removal.name), false),
        };
        let kind = match result {
            Ok(ReplicationOutcome::Arrived(_)) => Kind::ReplicationCompleted,
            Err(_) if !has_failed_before => Kind::ReplicationFailed,
            Ok(ReplicationOutcome::Void) | Err(_) => return,
        };
        self.sender.replicator.events.announce_background(kind, &self.bucket.name, key, name).await;
    }

    async fn send(
        &self,
        link: &Link,
        config: &TargetConfig,
        key: &Bytes,
        change: Change<'_>,
    ) -> TransferResult {
        if let Some(refusal) = link.refusal.borrow().clone() {
            return Err(refusal);
        }
        let transfer = KeyReplication {
            store: self.sender.store(),
            remote: Remote { client: &self.sender.replicator.client, target: &config.target },
            target: link.target,
            rules: &config.rules,
            bucket: &self.bucket,
            key,
            link,
            budget: &config.budget,
        };
        match change {
            Change::Version(version) => {
                let _admitted = config.budget.admit(version.size).await;
                transfer.version(version).await
            }
            Change::Removal(removal) => {
                let _admitted = config.budget.admit(0).await;
                transfer.removal(removal).await
            }
        }
    }

    /// Every attempt to send a change to a target ends here.
    fn report_outcome(&self, link: &Link, change: Change<'_>, result: &TransferResult) {
        let (reporter, target) = (&self.sender.reporter, link.target);
        let mut counts = ReplicationCounts::default();
        match result {
            Ok(ReplicationOutcome::Arrived(bytes)) => {
                reporter.add_processed(1);
                if let Change::Version(version) = change
                    && !version.is_marker
                {
                    let is_first = !version.is_replica && !version.arrived.contains(&target);
                    counts.sent.add(u64::from(is_first || *bytes > 0), *bytes);
                }
            }
            Ok(ReplicationOutcome::Void) => {}
            Err(error) => {
                reporter.error(&format!("bucket {}, target {target}: {error}", self.bucket.name));
                counts
                    .failed
                    .add(1, if let Change::Version(version) = change { version.size } else { 0 });
            }
        }
        link.count(counts);
    }
}
