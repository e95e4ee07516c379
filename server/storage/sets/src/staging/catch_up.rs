//! Brings drives back into a write whose body is still arriving. A drive drops out when it is too slow or its node is
//! offline, and a node that restarts forgets its unsealed shards. Without this, a long write would lose one more shard at
//! each step of a rolling restart.
//!
//! A drive that answers again has its shard reopened. It gets all further runs from the writer, and the earlier ones are
//! rebuilt from the unsealed shards of the other drives. Durability does not depend on the bookkeeping here: a drive seals
//! only a shard of which it has written every run.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::ops::Range;
use std::time::Duration;

use basalt_engine::Error as DriveError;
use basalt_engine::backoff::Backoff;
use basalt_engine::drive::STAGING_RENEWAL;
use basalt_engine::record::Layout;
use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::{Clock, Moment, Random};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveIndex, Key, OperationId, PayloadId, SetIndex};

use super::Stager;
use super::long_writes::LongWrite;
use crate::error::Error;
use crate::payload::rebuild::rebuild_run;

/// The interval between checks of the drives that have dropped out.
const INTERVAL: Duration = Duration::from_millis(250);
/// A writer that sends nothing for so long would not notice a restart, so it asks the drives.
const PROBE_AFTER: Duration = Duration::from_secs(1);
/// How long drives may take to open a shard, or to answer a probe.
const DEADLINE: Duration = Duration::from_secs(1);
/// Between two attempts on a drive that is online. It doubles, so that a slow or full drive costs little.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(32));

/// The drives that receive the shards of one payload. The writer and the catch-up share it.
pub(crate) struct Recipients {
    /// The drives that have done every step that was sent to them, or may still do it.
    alive: Cell<DriveSet>,
    runs_sent: Cell<u64>,
    /// The runs that were sent before a drive came back, and are not rebuilt yet.
    gaps: RefCell<BTreeMap<DriveIndex, Range<u64>>>,
    /// How many runs had been sent when a drive last came back.
    reopened_at: RefCell<BTreeMap<DriveIndex, u64>>,
    /// Set while the body of several windows arrives.
    published: OnceCell<LongWrite>,
}

impl Recipients {
    pub(crate) fn new(drives: DriveSet) -> Self {
        let (runs_sent, gaps, reopened_at, published) = Default::default();
        Self { alive: Cell::new(drives), runs_sent, gaps, reopened_at, published }
    }

    pub(crate) fn alive(&self) -> DriveSet {
        self.alive.get()
    }

    pub(crate) fn add(&self, drives: DriveSet) {
        self.alive.update(|alive| alive | drives);
        self.publish();
    }

    pub(crate) fn remove(&self, drives: DriveSet) {
        self.alive.update(|alive| alive - drives);
        self.publish();
    }

    fn publish(&self) {
        if let Some(published) = self.published.get() {
            published.update(self.complete(self.alive()));
        }
    }

    pub(crate) fn note_run_sent(&self) {
        self.runs_sent.update(|runs| runs + 1);
    }

    /// The drives that have come back since `run` was sent, and get it from the catch-up.
    pub(crate) fn reopened_after(&self, run: u64) -> DriveSet {
        let reopened = self.reopened_at.borrow();
        reopened.iter().filter(|(_, runs)| **runs > run).map(|(drive, _)| *drive).collect()
    }

    /// Those of `drives` whose shards have no gap.
    pub(crate) fn complete(&self, drives: DriveSet) -> DriveSet {
        drives - self.gaps.borrow().keys().copied().collect()
    }

    /// The run to rebuild next, and the drives that need it: those that are nearest to having a complete shard.
    fn next_gap(&self) -> Option<(u64, DriveSet)> {
        let gaps = self.gaps.borrow();
        let open = || gaps.iter().filter(|(drive, _)| self.alive().contains(**drive));
        let run = open().map(|(_, gap)| gap.start).max()?;
        Some((run, open().filter(|(_, gap)| gap.start == run).map(|(drive, _)| *drive).collect()))
    }

    fn note_rebuilt(&self, drive: DriveIndex, run: u64) {
        let mut gaps = self.gaps.borrow_mut();
        gaps.entry(drive).and_modify(|gap| gap.start = run + 1);
        gaps.retain(|_, gap| !gap.is_empty());
        drop(gaps);
        self.publish();
    }
}

/// The payload that is being written.
pub(crate) struct Target<'a> {
    pub stager: &'a Stager,
    pub key: &'a Key,
    pub operation: OperationId,
    pub layout: &'a Layout,
    pub recipients: &'a Recipients,
}

impl Target<'_> {
    /// Runs beside the writer, and is dropped when the body has ended.
    pub(crate) async fn catch_up_forever(&self) -> Infallible {
        let clock = self.stager.runtime();
        let writes = self.stager.state.long_writes.borrow().clone();
        self.recipients.published.get_or_init(|| writes.add(self.layout, self.recipients.alive()));
        let mut backoff = BTreeMap::<DriveIndex, (u32, Moment)>::new();
        let (mut runs_seen, mut seen_at, mut probes) = (0, clock.now(), 0);
        let (mut has_rebuilt, mut renewed) = (false, clock.now());
        loop {
            if !has_rebuilt {
                clock.sleep(INTERVAL).await;
            }
            let (runs, now) = (self.recipients.runs_sent.get(), clock.now());
            if runs == 0 {
                continue;
            }
            if now.since(renewed) >= STAGING_RENEWAL {
                let keep = |drive| (drive, Request::Keep { payloads: vec![self.layout.payload] });
                let requests = self.recipients.alive().iter().map(keep).collect();
                self.stager.sets().mailbox().notify(self.set(), requests);
                renewed = now;
            }
            if runs != runs_seen {
                (runs_seen, seen_at) = (runs, now);
            } else if now.since(seen_at) >= PROBE_AFTER {
                Box::pin(self.probe(probes)).await;
                (probes, seen_at) = (probes + 1, clock.now());
            }
            let is_due = |drive: &DriveIndex| backoff.get(drive).is_none_or(|(_, at)| *at <= now);
            let due = self.dropped_out().iter().filter(is_due).collect();
            for drive in Box::pin(self.reopen(due)).await.iter() {
                let retry = backoff.get(&drive).map_or(0, |(retry, _)| retry + 1);
                let pause = BACKOFF.delay(retry, clock.random_u64());
                backoff.insert(drive, (retry, clock.now().plus(pause)));
            }
            has_rebuilt = Box::pin(self.rebuild_next_run()).await;
        }
    }

    /// Catches up all drives that answer, for a writer that has too few complete shards at the end of the body.
    pub(crate) async fn catch_up_now(&self) {
        self.reopen(self.dropped_out()).await;
        while self.rebuild_next_run().await {}
    }

    fn set(&self) -> SetIndex {
        SetIndex(self.layout.set)
    }

    fn dropped_out(&self) -> DriveSet {
        self.layout.drives()
            - self.recipients.alive()
            - self.stager.sets().drive_states(self.set()).slow
    }

    /// Reopens the shards of `drives`. Returns those that are not offline.
    async fn reopen(&self, drives: DriveSet) -> DriveSet {
        let (payload, length_blocks) = (self.layout.payload, self.layout.shard_blocks().0);
        let (key, operation) = (self.key, self.operation);
        let open = Request::StageOpen { payload, key: key.clone(), operation, length_blocks };
        let mut online = drives;
        ask(self.stager, (self.set(), drives), open, |drive, reply| match reply {
            Reply::Done => {
                let gap = 0..self.recipients.runs_sent.get();
                tracing::debug!(set = self.layout.set, drive = drive.0, ?gap, "shard reopened");
                self.recipients.reopened_at.borrow_mut().insert(drive, gap.end);
                self.recipients.gaps.borrow_mut().insert(drive, gap);
                self.recipients.add(DriveSet::one(drive));
            }
            Reply::Failed(DriveError::Unavailable { .. }) => online.remove(drive),
            _ => {}
        })
        .await;
        online
    }

    /// Takes out the drives that have forgotten their shards. One drive of each node is asked first, and
    /// another in each `round`, because a drive can also be closed and opened alone.
    async fn probe(&self, round: usize) {
        let (alive, mut by_node) = (self.recipients.alive(), BTreeMap::<_, Vec<_>>::new());
        for drive in alive.iter() {
            let node = self.stager.sets().mailbox().remote_node(self.set(), drive);
            by_node.entry(node).or_default().push(drive);
        }
        let samples = by_node.values().map(|drives| drives[round % drives.len()]).collect();
        if !self.without_shard(samples).await.is_empty() {
            self.recipients.remove(self.without_shard(alive).await);
        }
    }

    async fn without_shard(&self, drives: DriveSet) -> DriveSet {
        unsealed_on(self.stager, self.layout, drives).await.1
    }

    /// Returns whether a gap has become smaller, or its drive has dropped out again.
    async fn rebuild_next_run(&self) -> bool {
        let Some((run, drives)) = self.recipients.next_gap() else { return false };
        let sources = self.recipients.complete(self.recipients.alive());
        let mut has_progressed = false;
        for (drive, outcome) in
            rebuild_run(&self.stager.payload_io(), self.key, self.layout, run, sources, drives)
                .await
        {
            match outcome {
                Ok(()) => self.recipients.note_rebuilt(drive, run),
                // The run is still being written, a node is offline, or it is of a release that reads only sealed shards.
                Err(Error::Unreadable { .. } | Error::Unknown { .. } | Error::Overloaded) => {
                    continue;
                }
                Err(_) => self.recipients.remove(DriveSet::one(drive)),
            }
            has_progressed = true;
        }
        has_progressed
    }
}

/// Those of `drives` that have an unfinished shard of the payload, and those that answer that they have none.
pub(super) async fn unsealed_on(
    stager: &Stager,
    layout: &Layout,
    drives: DriveSet,
) -> (DriveSet, DriveSet) {
    let (payload, mut with, mut without) = (layout.payload, DriveSet::EMPTY, DriveSet::EMPTY);
    // Drives list unsealed shards among their orphans.
    let request = Request::Orphans { after: payload.0.checked_sub(1).map(PayloadId), limit: 1 };
    ask(stager, (SetIndex(layout.set), drives), request, |drive, reply| {
        if let Reply::Orphans { entries, .. } = reply {
            let has_shard = entries.iter().any(|entry| entry.payload == payload);
            if has_shard { &mut with } else { &mut without }.insert(drive);
        }
    })
    .await;
    (with, without)
}

pub(super) async fn ask(
    stager: &Stager,
    (set, drives): (SetIndex, DriveSet),
    request: Request,
    mut take: impl FnMut(DriveIndex, Reply),
) {
    if drives.is_empty() {
        return;
    }
    let requests = drives.iter().map(|drive| (drive, request.clone())).collect();
    let mut replies = stager.sets().mailbox().send(set, requests);
    let deadline = stager.runtime().now().plus(DEADLINE);
    while let Some((drive, reply)) = stager.sets().next_before(&mut replies, deadline).await {
        take(drive, reply);
    }
}
