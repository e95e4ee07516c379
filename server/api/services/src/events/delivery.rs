//! Delivers one target's events from one erasure set, oldest first, and enforces `queue_limit`.
//!
//! An event that fails while the target is available moves to a second queue, which is retried at
//! its own pace. Invariant: an event leaves a queue only after the target has accepted it, or after it
//! is durable in the second queue.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use basalt_cluster::runner::{Ownership, Reporter};
use basalt_engine::seam::{Clock, Moment};
use basalt_engine::units::{Key, SetIndex};
use basalt_notify::attempt::{Attempt, Outcome};
use basalt_notify::events::Subject;
use basalt_notify::webhook::{Backlog, Endpoint};
use basalt_store::{Error, EventBatch, OpenBatch, Result, Store, set_aside_queue};
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{join, join_all, try_join_all};

use super::order::{Disposal, dispose, removal_steps};

/// How long the previous owner may still be sending.
const HANDOVER: Duration = Duration::from_secs(3);
/// New events wait for the next retry, so the pause during an outage stays short.
const OUTAGE_DOUBLINGS_MAX: u32 = 2;
/// After a write to the queue it is listed at the first interval, which then doubles up to the second.
const POLL: (Duration, Duration) = (Duration::from_millis(1), Duration::from_secs(2));
const POLL_DURING_RETRY: Duration = Duration::from_millis(50);
/// The queues are counted at the first interval while they are in use, and otherwise at the second.
const COUNT: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(60));
/// A long queue is counted less often: 100,000 batches every 20 seconds.
const COUNT_PAUSE_PER_BATCH: Duration = Duration::from_micros(200);
/// A younger batch is not dropped, so a burst loses nothing while the target keeps up.
const DROP_AGE_MS: u64 = 10_000;
/// Dropping has to keep up with all the cores that add batches.
const DROPS_IN_FLIGHT: usize = 512;
/// The batches that are delivered together end at the first of these limits.
const ROUND_BATCHES: u64 = 256;
const ROUND_EVENTS: u64 = 1024;
const ROUND_BYTES: u64 = 2 << 20;
const UNREADABLE_RETRY: Duration = Duration::from_secs(10);
const SET_ASIDE_BATCH_EVENTS: usize = 64;

pub(super) struct TargetQueues {
    store: Store,
    set: SetIndex,
    target: String,
    set_aside: String,
    endpoint: Rc<Endpoint>,
    reporter: Reporter,
    /// At the last count.
    backlog: Cell<Backlog>,
    /// The damaged batches, and until when listings leave them out.
    unreadable: RefCell<BTreeMap<Key, Moment>>,
    has_ended: Cell<bool>,
}

/// When a queue is tried next.
#[derive(Default)]
struct Retry {
    at: Moment,
    failures: u32,
}

#[derive(Default)]
struct Progress {
    /// The batches of the last listing. A listing is not a snapshot, so it may show a batch without an earlier one. It
    /// does include the predecessors of every batch that the previous listing showed.
    listed: BTreeSet<Key>,
    /// The keys whose new events are set aside behind an earlier one. `None` until they are read.
    held: Option<BTreeSet<u64>>,
    /// The keys of the events that were held since the pass last listed its queue.
    newly_held: BTreeSet<u64>,
    pass: Pass,
    queued: Retry,
    set_aside: Retry,
    counted: Option<(Moment, Duration)>,
    is_in_use: bool,
}

/// A pass over the events that are set aside.
#[derive(Default)]
struct Pass {
    after: Option<Key>,
    /// The keys whose later events this pass does not send.
    failed: BTreeSet<u64>,
}

/// Batches that were read, and their events in order.
struct Round {
    batches: Vec<OpenBatch>,
    documents: Vec<Bytes>,
    keys: Vec<u64>,
}

impl TargetQueues {
    pub(super) fn new(
        (store, set): (Store, SetIndex),
        target: &str,
        endpoint: Rc<Endpoint>,
        reporter: Reporter,
    ) -> Self {
        let (target, set_aside) = (target.to_owned(), set_aside_queue(target));
        let (backlog, unreadable, has_ended) = Default::default();
        Self { store, set, target, set_aside, endpoint, reporter, backlog, unreadable, has_ended }
    }

    pub(super) fn has_ended(&self) -> bool {
        self.has_ended.get()
    }

    pub(super) fn length(&self) -> u64 {
        self.backlog.get().queued + self.backlog.get().set_aside
    }

    fn set_backlog(&self, backlog: Backlog) {
        self.backlog.set(backlog);
        self.endpoint.set_backlog(self.set, backlog);
    }

    fn now(&self) -> Moment {
        self.store.runtime().now()
    }

    pub(super) async fn run(self: Rc<Self>, ownership: Ownership) {
        let runtime = self.store.runtime();
        if self.store.event_queue().node_count(self.set) > 1 {
            runtime.sleep(HANDOVER).await;
        }
        let mut watch = self.store.event_queue().watch(self.set, &self.target);
        let (mut progress, mut pause) = (Progress::default(), POLL.0);
        while self.may_deliver(&ownership).await {
            match self.step(&mut progress, &ownership).await {
                Ok(true) => pause = POLL.0,
                Ok(false) if self.now() < progress.queued.at => {
                    runtime.sleep(progress.queued.at.since(self.now()).min(POLL.1)).await;
                }
                Ok(false) => {
                    let is_written = runtime.timeout(pause, pin!(watch.written())).await.is_some();
                    progress.is_in_use |= is_written;
                    pause = if is_written { POLL.0 } else { POLL.1.min(2 * pause) };
                }
                Err(error) => {
                    self.report(&error);
                    runtime.sleep(POLL.1).await;
                }
            }
        }
        self.set_backlog(Backlog::default());
        self.has_ended.set(true);
    }

    async fn may_deliver(&self, ownership: &Ownership) -> bool {
        !self.endpoint.is_removed() && ownership.is_owner().await
    }

    fn report(&self, error: &Error) {
        self.reporter.error(&format_args!("{}: {error}", self.target));
    }

    /// Returns whether there is more to do at once.
    async fn step(&self, progress: &mut Progress, ownership: &Ownership) -> Result<bool> {
        self.count_if_due(progress).await?;
        if self.store.sets().is_copy() {
            return Ok(false);
        }
        if progress.held.is_none() {
            progress.held = Some(self.keys_set_aside().await?);
        }
        if self.now() < progress.queued.at {
            return Ok(false);
        }
        if self.backlog.get().set_aside > 0 && self.now() >= progress.set_aside.at {
            self.retry_set_aside(progress, ownership).await?;
            return Ok(true);
        }
        self.deliver_queued(progress).await
    }

    async fn deliver_queued(&self, progress: &mut Progress) -> Result<bool> {
        // The second half is what the next round can send.
        let mut batches = self.list(&self.target, None, 2).await?;
        let listed = batches.iter().map(|batch| batch.key.clone()).collect();
        let earlier = std::mem::replace(&mut progress.listed, listed);
        let known = batches.iter().take_while(|batch| earlier.contains(&batch.key)).count();
        let has_new = known < batches.len();
        progress.is_in_use |= !batches.is_empty();
        batches.truncate(known.min(round_length(&batches)));
        let round = self.read(batches).await?;
        if round.batches.is_empty() {
            return Ok(has_new);
        }

        let held = progress.held.as_mut().expect("the keys are read first");
        let attempt = self.send(&round, held, false).await;
        let disposals = dispose(&round.keys, &attempt.outcomes, held);
        let has_failed = attempt.outage.is_some() || !attempt.retry_after.is_zero();
        progress.queued.failures = progress.queued.failures.min(OUTAGE_DOUBLINGS_MAX);
        self.schedule(&mut progress.queued, has_failed.then_some(&attempt));
        let mut set_aside = Vec::new();
        for (index, disposal) in disposals.iter().enumerate() {
            if *disposal == Disposal::Hold {
                held.insert(round.keys[index]);
                progress.newly_held.insert(round.keys[index]);
            }
            if matches!(disposal, Disposal::Hold | Disposal::Reject) {
                self.endpoint.report_set_aside(&round.documents[index], &attempt.outcomes[index]);
                set_aside.push(round.documents[index].clone());
            }
        }
        for documents in set_aside.chunks(SET_ASIDE_BATCH_EVENTS) {
            let backlog = self.backlog.get();
            if backlog.set_aside == 0 {
                progress.set_aside = Retry::default();
                self.schedule(&mut progress.set_aside, Some(&attempt));
            }
            self.set_backlog(Backlog {
                set_aside: backlog.set_aside + documents.len() as u64,
                ..backlog
            });
            self.store.event_queue().transfer(self.set, &self.set_aside, documents).await?;
        }
        self.retain(&round, |index| disposals[index] == Disposal::Keep).await?;
        Ok(true)
    }

    /// Continues the pass over the events that are set aside. The target may take long to fail them,
    /// so new events are delivered meanwhile.
    async fn retry_set_aside(&self, progress: &mut Progress, ownership: &Ownership) -> Result<()> {
        let (mut pass, has_ended) = (std::mem::take(&mut progress.pass), Cell::new(false));
        progress.newly_held.clear();
        // A listing beside a transfer could show a batch without its predecessor.
        let batches = self.list(&self.set_aside, pass.after.clone(), 2).await?;
        let retry = self.retry_round(batches, &mut pass).inspect(|_| has_ended.set(true));
        let deliver = async {
            while self.may_deliver(ownership).await {
                let has_more =
                    self.now() >= progress.queued.at && self.deliver_queued(progress).await?;
                if has_ended.get() {
                    break;
                }
                if !has_more {
                    self.store.runtime().sleep(POLL_DURING_RETRY).await;
                }
            }
            Ok(())
        };
        let (attempt, delivered) = join(retry, deliver).await;
        // After an error the pass starts again.
        let (attempt, is_last) = (attempt?, pass.after.is_none());
        let must_wait = is_last || attempt.outage.is_some() || !attempt.retry_after.is_zero();
        if must_wait || attempt.accepted() > 0 {
            let failed = Some(&attempt).filter(|it| it.accepted() == 0);
            self.schedule(&mut progress.set_aside, failed);
        }
        match is_last {
            true => progress.held = Some(&pass.failed | &progress.newly_held),
            false => progress.pass = pass,
        }
        delivered
    }

    async fn retry_round(
        &self,
        mut batches: Vec<EventBatch>,
        Pass { after, failed }: &mut Pass,
    ) -> Result<Attempt> {
        let is_last = round_length(&batches) == batches.len();
        batches.truncate(round_length(&batches));
        *after = batches.last().filter(|_| !is_last).map(|batch| batch.key.clone());
        let round = self.read(batches).await?;
        let attempt = self.send(&round, failed, true).await;
        let disposals = dispose(&round.keys, &attempt.outcomes, failed);
        let holds = |disposal: &Disposal| matches!(disposal, Disposal::Keep | Disposal::Hold);
        failed.extend(round.keys.iter().zip(&disposals).filter(|it| holds(it.1)).map(|it| it.0));
        self.retain(&round, |index| disposals[index] != Disposal::Remove).await?;
        Ok(attempt)
    }

    fn schedule(&self, retry: &mut Retry, failed: Option<&Attempt>) {
        *retry = failed.map_or_else(Retry::default, |attempt| Retry {
            at: self.now().plus(self.endpoint.pause_after(attempt, retry.failures)),
            failures: retry.failures.saturating_add(1),
        });
    }

    /// The first batches after `after`, up to enough for this many `rounds`.
    async fn list(&self, queue: &str, after: Option<Key>, rounds: u64) -> Result<Vec<EventBatch>> {
        let (mut scan, mut size) =
            (self.store.event_queue().scan_from(self.set, queue, after), Size::default());
        let mut batches = Vec::new();
        self.unreadable.borrow_mut().retain(|_, until| self.now() < *until);
        while !size.fills(rounds)
            && let Some(batch) = scan.next_batch().await?
        {
            if !self.unreadable.borrow().contains_key(&batch.key) {
                size.add(&batch);
                batches.push(batch);
            }
        }
        Ok(batches)
    }

    /// Leaves out a damaged batch, which would stop all others.
    async fn read(&self, batches: Vec<EventBatch>) -> Result<Round> {
        let (queue, mut open) = (self.store.event_queue(), Vec::new());
        let reads = join_all(batches.iter().map(|batch| queue.read(batch.clone()))).await;
        for (batch, read) in batches.into_iter().zip(reads) {
            match read {
                Err(error @ Error::Unreadable { .. }) => {
                    self.report(&error);
                    self.unreadable
                        .borrow_mut()
                        .insert(batch.key, self.now().plus(UNREADABLE_RETRY));
                }
                read => open.push(read?),
            }
        }
        let documents = Vec::from_iter(open.iter().flat_map(|it| it.documents.iter().cloned()));
        let keys = documents.iter().map(|document| Subject::of(document).key_hash()).collect();
        Ok(Round { batches: open, documents, keys })
    }

    /// Sends the events whose keys are not `held`. The result has an outcome for all.
    async fn send(&self, round: &Round, held: &BTreeSet<u64>, are_set_aside: bool) -> Attempt {
        let sent =
            Vec::from_iter((0..round.keys.len()).filter(|at| !held.contains(&round.keys[*at])));
        let mut all = Attempt::all(round.keys.len(), Outcome::Pending);
        if sent.is_empty() {
            return all;
        }
        let (documents, keys): (Vec<_>, Vec<_>) =
            sent.iter().map(|at| (round.documents[*at].clone(), round.keys[*at])).unzip();
        let attempt = self.endpoint.send_events(&documents, &keys, are_set_aside).await;
        self.reporter.add_processed(attempt.accepted() as u64);
        sent.into_iter().zip(attempt.outcomes).for_each(|(at, outcome)| all.outcomes[at] = outcome);
        Attempt { outcomes: all.outcomes, ..attempt }
    }

    /// Removes the events of the round from their batches, except those that `stays` selects.
    async fn retain(&self, round: &Round, stays: impl Fn(usize) -> bool) -> Result<()> {
        let (mut changed, mut leaving, mut indexes) = (Vec::new(), Vec::new(), 0..round.keys.len());
        for batch in &round.batches {
            let (kept, gone): (Vec<_>, Vec<_>) =
                indexes.by_ref().take(batch.documents.len()).partition(|index| stays(*index));
            if kept.is_empty() || !gone.is_empty() {
                let kept = Vec::from_iter(kept.into_iter().map(|at| round.documents[at].clone()));
                changed.push((batch, kept));
                leaving.push(Vec::from_iter(gone.into_iter().map(|at| round.keys[at])));
            }
        }
        let queue = self.store.event_queue();
        for step in removal_steps(&leaving) {
            let writes = step.into_iter().map(|at| queue.retain(changed[at].0, &changed[at].1));
            join_all(writes).await.into_iter().collect::<Result<()>>()?;
        }
        Ok(())
    }

    /// A new owner does not know which of these events were rejected, and holds the keys of all.
    async fn keys_set_aside(&self) -> Result<BTreeSet<u64>> {
        let (mut keys, mut after) = (BTreeSet::new(), None);
        loop {
            let batches = self.list(&self.set_aside, after, 1).await?;
            let Some(last) = batches.last() else { return Ok(keys) };
            after = Some(last.key.clone());
            keys.extend(self.read(batches).await?.keys);
        }
    }

    async fn count_if_due(&self, progress: &mut Progress) -> Result<()> {
        let is_in_use = progress.is_in_use || self.length() > 0;
        let interval = if is_in_use { COUNT.0 } else { COUNT.1 };
        if progress.counted.is_some_and(|(at, least)| self.now().since(at) < interval.max(least)) {
            return Ok(());
        }
        let (queued, set_aside) =
            (self.enforce_limit(&self.target).await?, self.enforce_limit(&self.set_aside).await?);
        self.set_backlog(Backlog { queued: queued.events, set_aside: set_aside.events });
        if set_aside.batches == 0 {
            (progress.held, progress.pass) = (Some(BTreeSet::new()), Pass::default());
            progress.newly_held.clear();
        }
        let least = COUNT_PAUSE_PER_BATCH * (queued.batches + set_aside.batches) as u32;
        (progress.counted, progress.is_in_use) = (Some((self.now(), least)), false);
        Ok(())
    }

    /// Drops the batches that begin beyond the queue's limit, and counts the others.
    async fn enforce_limit(&self, name: &str) -> Result<Size> {
        let queue = self.store.event_queue();
        let (nodes, now_ms) = (queue.node_count(self.set), self.store.runtime().wall().0);
        let (mut scan, mut size, mut excess) =
            (queue.scan(self.set, name), Size::default(), Vec::new());
        let drop_batch = async |batch: EventBatch| {
            queue.remove(&batch).await.map(|()| self.endpoint.count_dropped(batch.events))
        };
        while let Some(batch) = scan.next_batch().await? {
            let is_old = now_ms.abs_diff(batch.stored_at.0) >= DROP_AGE_MS;
            if is_old && self.endpoint.is_full_at(size.events / nodes, size.bytes / nodes) {
                excess.push(batch);
            } else {
                size.add(&batch);
            }
            if excess.len() == DROPS_IN_FLIGHT {
                try_join_all(excess.drain(..).map(&drop_batch)).await?;
            }
        }
        try_join_all(excess.into_iter().map(&drop_batch)).await.map(|_| size)
    }
}

#[derive(Default)]
struct Size {
    batches: u64,
    events: u64,
    bytes: u64,
}

impl Size {
    fn add(&mut self, batch: &EventBatch) {
        self.batches += 1;
        self.events += batch.events;
        self.bytes += batch.bytes;
    }

    fn fills(&self, rounds: u64) -> bool {
        self.batches >= rounds * ROUND_BATCHES
            || self.events >= rounds * ROUND_EVENTS
            || self.bytes >= rounds * ROUND_BYTES
    }
}

/// How many of the first batches make one round.
fn round_length(batches: &[EventBatch]) -> usize {
    let mut size = Size::default();
    let has_room = |batch: &&EventBatch| {
        let has_room = !size.fills(1);
        size.add(batch);
        has_room
    };
    batches.iter().take_while(has_room).count()
}
