//! Keeps a drive that went back in time, such as one restored from a snapshot, out of every quorum.
//!
//! A drive that was just opened is *unchecked*: requests wait while its [watermark](Watermark) is compared with the
//! copies on the other drives. If a copy is higher, the drive is *out of date*. It then serves shards, which have
//! checksums, and helps like an empty drive to decide the map in which it loses its vote. After that it is healed like
//! any drive that joins its set. Drives that were unreachable at the opening are asked until they answer.
//!
//! If instead a write quorum of the others went back, the drive has *diverged*: its keys may have other records in the same
//! slots. It stays out until the operator has chosen one history.

use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::drive::Drive;
use basalt_engine::request::{Member, Reply, Request};
use basalt_engine::seam::{Moment, Runtime};
use basalt_engine::subset::DriveSet;
use basalt_net::quorum::Quorums;
use basalt_sets::watermark::{Comparison, Divergence, Watermark};
use basalt_store::{Error, Store};
use futures_channel::oneshot;
use futures_util::future::select;

use super::{DriveLocation, DriveSupervisor, asks_a_candidate, quorum_wait};

/// How long an unchecked drive waits for other nodes: once a read quorum of other drives has answered, and before.
/// Both are below the time for which a request waits for a drive.
const WAIT_FOR_ALL: Duration = Duration::from_secs(1);
const WAIT_FOR_QUORUM: Duration = Duration::from_secs(3);
/// Between two attempts to reach a drive: during that wait, and afterwards.
const RETRY_AT_OPENING: Duration = Duration::from_millis(20);
const RETRY: Duration = Duration::from_secs(1);
/// How long a drive may take to answer afterwards.
const ANSWER_DEADLINE: Duration = Duration::from_secs(5);
/// A watermark is raised at most once in this time for each drive of the set, since every drive stores it.
const RAISE_INTERVAL_PER_DRIVE: Duration = Duration::from_millis(250);

#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(super) enum Freshness {
    #[default]
    Unchecked,
    Current,
    OutOfDate,
    /// Out of date, and taking over the map in which it does not vote.
    Rejoining,
    /// Too few drives have answered to rule that out.
    PossiblyDiverged,
    Diverged,
}

/// How the supervisor handles a request.
pub(super) enum Screened {
    Serve,
    /// The request is screened again when this resolves.
    Wait(oneshot::Receiver<()>),
    Refuse(&'static str),
}

/// The state of the check, for the drive that is open.
#[derive(Default)]
pub(super) struct RollbackCheck {
    freshness: Cell<Freshness>,
    /// The other drives whose copies were found not to be higher.
    compared: Cell<DriveSet>,
    /// The drive is known not to have diverged.
    shares_history: Cell<bool>,
    /// The drive has changed since its watermark was last raised.
    has_changed: Cell<bool>,
    /// Why the drive could not be demoted, as last logged.
    obstacle: RefCell<String>,
    /// Dropping a sender resumes the request, or the task that runs the check.
    requests: RefCell<Vec<oneshot::Sender<()>>>,
    task: Cell<Option<oneshot::Sender<()>>>,
    /// Dropping it cancels what that task is doing.
    step: Cell<Option<oneshot::Sender<()>>>,
}

impl RollbackCheck {
    pub(super) fn reset(&self, freshness: Freshness) {
        self.freshness.set(freshness);
        self.compared.set(DriveSet::EMPTY);
        self.shares_history.set(false);
        self.has_changed.set(true);
        self.obstacle.take();
        self.step.take();
        self.task.take();
    }

    pub(super) fn is_out_of_date(&self) -> bool {
        self.freshness.get() == Freshness::OutOfDate
    }

    pub(super) fn is_unchecked(&self) -> bool {
        self.freshness.get() == Freshness::Unchecked
    }

    pub(super) fn has_diverged(&self) -> bool {
        matches!(self.freshness.get(), Freshness::PossiblyDiverged | Freshness::Diverged)
    }

    pub(super) fn note_change(&self) {
        if !self.has_changed.replace(true) {
            self.task.take();
        }
    }
}

/// Whether a drive that forgets this request would give wrong answers.
pub(super) fn is_change(request: &Request) -> bool {
    match request {
        Request::Accept { .. } | Request::CloseBucket { .. } => true,
        Request::Learn { key, .. } => !Watermark::is_key(key),
        _ => false,
    }
}

pub(super) fn reads_watermark(request: &Request) -> bool {
    matches!(request, Request::Digest { key, .. } if Watermark::is_key(key))
}

impl<B: DriveLocation, R: Runtime> DriveSupervisor<B, R> {
    pub(super) fn screen(&self, drive: &Drive<R, B::Storage>, request: &mut Request) -> Screened {
        const OUT_OF_DATE: Screened = Screened::Refuse("the drive is out of date");
        if self.awaits_quorum.get() {
            return match quorum_wait::is_served(request) {
                true => Screened::Serve,
                false => Screened::Refuse("too few drives of its set are online"),
            };
        }
        match (self.rollback.freshness.get(), &*request) {
            // Taking its own watermark from another drive would hide the difference.
            (Freshness::Current, Request::Learn { key, .. })
                if Watermark::is_key(key)
                    && *key == Watermark::key(self.position)
                    && self.votes(drive) =>
            {
                self.rollback.compared.set(DriveSet::EMPTY);
                self.rollback.task.take();
                Screened::Refuse("only the drive itself raises its watermark")
            }
            (Freshness::Current, _) | (_, Request::ReadRun { .. } | Request::ReadSmall { .. }) => {
                Screened::Serve
            }
            (freshness, request)
                if freshness != Freshness::Rejoining && reads_watermark(request) =>
            {
                Screened::Serve
            }
            (Freshness::Unchecked, _) => {
                let (sender, receiver) = oneshot::channel();
                self.rollback.requests.borrow_mut().push(sender);
                Screened::Wait(receiver)
            }
            (Freshness::OutOfDate, Request::Prepare { .. } | Request::Accept { .. })
                if asks_a_candidate(self.set, self.position, request) =>
            {
                // It takes no newer map in which it still votes: its old one shows which purges it has missed. The
                // voting drives enforce the epoch.
                if let Request::Prepare { epoch, .. } | Request::Accept { epoch, .. } = request {
                    *epoch = drive.map().epoch.min(*epoch);
                }
                Screened::Serve
            }
            (Freshness::OutOfDate | Freshness::Rejoining, _) => OUT_OF_DATE,
            (Freshness::PossiblyDiverged | Freshness::Diverged, _) => {
                Screened::Refuse("its set was restored without it")
            }
        }
    }

    fn votes(&self, drive: &Drive<R, B::Storage>) -> bool {
        let member = Member { drive: drive.id(), voting: true };
        drive.map().drives[usize::from(self.position.0)] == member
    }

    /// Checks each drive that is opened here, and raises its watermark, for as long as the core runs.
    pub(super) async fn guard_against_rollback(self: Rc<Self>, store: Store) {
        let drives = store.sets().mailbox().drive_count(self.set);
        let others = DriveSet::all(drives) - DriveSet::one(self.position);
        let (check, next_raise) = (&self.rollback, Cell::new(self.runtime.now()));
        loop {
            if let Some(drive) = self.drive() {
                // Requests to a drive that is opened meanwhile wait for this task.
                let (sender, reopened) = oneshot::channel();
                check.step.set(Some(sender));
                select(reopened, pin!(self.step(&drive, &store, others, &next_raise))).await;
            }
            check.requests.take();
            let (sender, woken) = oneshot::channel();
            check.task.set(Some(sender));
            match self.pause(others, next_raise.get()) {
                Some(pause) => drop(self.runtime.timeout(pause, woken).await),
                None => drop(woken.await),
            }
        }
    }

    async fn step(
        &self,
        drive: &Rc<Drive<R, B::Storage>>,
        store: &Store,
        others: DriveSet,
        next_raise: &Cell<Moment>,
    ) {
        let (check, drives) = (&self.rollback, others.len() + 1);
        if check.is_unchecked() {
            self.check_at_opening(drive, store, others).await;
            check.requests.take();
        } else if self.keeps_watermark(drive)
            || check.freshness.get() == Freshness::PossiblyDiverged
        {
            self.compare(drive, store, others, ANSWER_DEADLINE).await;
            self.check_divergence(drive, store, ANSWER_DEADLINE).await;
        }
        // No write succeeds without a write quorum, and a drive that is out of date must not overtake its copies.
        let has_quorum = check.compared.get().len() + 1 >= Quorums::of(drives).accept;
        let is_due = check.has_changed.get() && self.runtime.now() >= next_raise.get();
        if is_due && has_quorum && check.shares_history.get() && self.keeps_watermark(drive) {
            next_raise.set(self.runtime.now().plus(RAISE_INTERVAL_PER_DRIVE * drives as u32));
            check.has_changed.set(false);
            match self.raise_watermark(drive).await {
                Some(watermark) => {
                    let store = store.clone();
                    self.runtime
                        .spawn(async move { store.sets().publish_watermark(watermark).await });
                }
                None => check.has_changed.set(true),
            }
        }
    }

    fn keeps_watermark(&self, drive: &Rc<Drive<R, B::Storage>>) -> bool {
        self.rollback.freshness.get() == Freshness::Current
            && self.has(drive)
            && drive.map().drive_count() > 1
            && self.votes(drive)
    }

    /// How long the task sleeps unless it is woken; `None` while it has nothing to do.
    fn pause(&self, others: DriveSet, next_raise: Moment) -> Option<Duration> {
        let check = &self.rollback;
        let Some(drive) = self.drive() else { return Some(RETRY) };
        let until_raise = next_raise.since(self.runtime.now());
        match check.freshness.get() {
            Freshness::Unchecked => Some(Duration::ZERO),
            _ if others.is_empty() => None,
            _ if !self.keeps_watermark(&drive) || check.compared.get() != others => Some(RETRY),
            _ if !check.shares_history.get() => Some(RETRY),
            _ => check.has_changed.get().then_some(until_raise),
        }
    }

    async fn check_at_opening(
        &self,
        drive: &Rc<Drive<R, B::Storage>>,
        store: &Store,
        others: DriveSet,
    ) {
        let (check, began) = (&self.rollback, self.runtime.now());
        let read_quorum = Quorums::of(others.len() + 1).read;
        let time_left = || {
            let has_quorum = check.compared.get().len() >= read_quorum;
            let timeout = if has_quorum { WAIT_FOR_ALL } else { WAIT_FOR_QUORUM };
            began.plus(timeout).since(self.runtime.now())
        };
        loop {
            self.compare(drive, store, others, time_left().min(WAIT_FOR_ALL)).await;
            if !self.has(drive) || check.freshness.get() != Freshness::Unchecked {
                return;
            }
            // The drives of this node are open by now, or offline. Other nodes may still be connecting or starting.
            let silent = (others & store.sets().occupied(self.set)) - check.compared.get();
            let may_answer =
                silent.iter().any(|at| store.sets().mailbox().remote_node(self.set, at).is_some());
            if !may_answer || time_left() <= RETRY_AT_OPENING {
                break;
            }
            self.runtime.sleep(RETRY_AT_OPENING).await;
        }
        self.check_divergence(drive, store, WAIT_FOR_ALL).await;
        if self.has(drive) && check.is_unchecked() {
            check.freshness.set(Freshness::Current);
        }
    }

    /// Compares the watermark with those of `others` that have not answered yet.
    async fn compare(
        &self,
        drive: &Rc<Drive<R, B::Storage>>,
        store: &Store,
        others: DriveSet,
        within: Duration,
    ) {
        let check = &self.rollback;
        let asked = others - check.compared.get();
        let comparison =
            store.sets().compare_watermark(self.set, self.position, asked, within).await;
        match comparison {
            _ if !self.has(drive) => {}
            Comparison::NotBehind(drives) => check.compared.update(|before| before | drives),
            Comparison::Behind { own, highest } => {
                check.freshness.set(Freshness::OutOfDate);
                // A drive that is being healed is expected to lag.
                if self.votes(drive) {
                    tracing::error!(
                        drive = self.location.name(),
                        set = self.set.0,
                        watermark = own,
                        expected = highest,
                        last_resort = crate::LAST_RESORT,
                        "drive is out of date: it was restored from a snapshot or lost writes. It counts \
                         towards no quorum until it is healed. Drives that were copied one by one while \
                         their server ran are a torn copy, of which most are out of date"
                    );
                }
            }
        }
    }

    async fn check_divergence(
        &self,
        drive: &Rc<Drive<R, B::Storage>>,
        store: &Store,
        within: Duration,
    ) {
        let (check, reachable) = (&self.rollback, self.rollback.compared.get());
        if check.shares_history.get() || reachable.is_empty() || check.is_out_of_date() {
            return;
        }
        match store.sets().divergence(self.set, self.position, reachable, within).await {
            _ if !self.has(drive) => {}
            Divergence::Unknown => {}
            Divergence::None => {
                check.shares_history.set(true);
                check.freshness.set(Freshness::Current);
            }
            Divergence::Suspected => {
                if check.freshness.replace(Freshness::PossiblyDiverged)
                    != Freshness::PossiblyDiverged
                {
                    tracing::warn!(
                        drive = self.location.name(),
                        set = self.set.0,
                        last_resort = crate::LAST_RESORT,
                        "drive stays offline: other drives of its set are older than it, and \
                         too few are online to tell whether the set was restored without it. \
                         Bring the other drives online"
                    );
                }
            }
            Divergence::Proven => {
                check.freshness.set(Freshness::Diverged);
                tracing::error!(
                    drive = self.location.name(),
                    set = self.set.0,
                    last_resort = crate::LAST_RESORT,
                    "drive stays offline: most drives of its set were restored from a snapshot, \
                     and it was not. Stop its node, and restore the drive from the same \
                     snapshot or put an empty drive in its place"
                );
            }
        }
    }

    /// Makes the next watermark durable on the drive itself.
    async fn raise_watermark(&self, drive: &Rc<Drive<R, B::Storage>>) -> Option<Watermark> {
        let (set, position) = (self.set, self.position);
        let read = Request::Digest { key: Watermark::key(position), payload: false };
        let Reply::Digest(digest) = drive.handle(read).await else { return None };
        let watermark = Watermark { set, position, value: Watermark::value_in(&digest) + 1 };
        let stored = drive.handle(watermark.request(drive.map().epoch)).await;
        matches!(stored, Reply::Accepted { .. }).then_some(watermark)
    }

    pub(super) fn warn_not_demoted(&self, reason: String) {
        if self.rollback.obstacle.replace(reason.clone()) != reason {
            let (drive, set) = (self.location.name(), self.set.0);
            tracing::warn!(drive, set, reason, "out-of-date drive cannot be healed yet");
        }
    }

    /// Has a drive that is out of date lose its vote, so that it is healed.
    pub(super) async fn demote(
        &self,
        drive: &Rc<Drive<R, B::Storage>>,
        store: &Store,
    ) -> Result<(), String> {
        self.copy_closed_buckets(store).await;
        let joined = match store.membership().join(self.set, self.position, drive.id()).await {
            // Another drive has changed the map first. The watch tries again.
            Err(Error::Conflict | Error::PreconditionFailed) => return Ok(()),
            joined => joined,
        };
        let map = joined.map_err(|error| {
            format!(
                "{error}. Bring the other drives online. If more than half of the set's drives are out \
                 of date, restore all of them from one point in time"
            )
        })?;
        store.sets().learn_map(self.set, map.clone());
        self.rollback.freshness.set(Freshness::Rejoining);
        if let Err(error) = drive.rejoin(map.clone()).await {
            self.rollback.freshness.set(Freshness::OutOfDate);
            return Err(error.to_string());
        }
        self.rollback.reset(Freshness::Current);
        self.announce_joined(&map, store).await.map_err(|error| error.to_string())
    }
}
