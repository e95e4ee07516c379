//! Sends requests to the drives of a set: chooses which to ask first, and how long to wait for
//! optional replies.
//!
//! [`DriveLatencies`] holds a core's latency estimates. Every measured request goes through [`ErasureSets::ask`],
//! and each reply is timed on arrival even if the caller has stopped waiting. [`ErasureSets::run`]
//! carries requests and replies between a slot protocol state machine and the drives.

use std::cell::{RefCell, RefMut};
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::Error as DriveError;
use basalt_engine::backoff::{Backoff, full_jitter};
use basalt_engine::handle::RuntimeHandle;
use basalt_engine::request::{Refusal, Reply, Request};
use basalt_engine::seam::{Clock, Moment, Random};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveIndex, SET_DRIVES_MAX, SetIndex};
use basalt_net::budget::HedgeBudget;
use basalt_net::exchange::{Exchange, Step};
use basalt_net::lag::{Lag, LatencyBaseline};
use basalt_net::latency::{DriveStates, LatencyClass, SetLatency};
use basalt_net::mailbox::{BatchInfo, Mailbox, Replies, ReplyObserver};
use basalt_net::node::NodeIndex;
use basalt_net::queueing_delay::QueueingDelay;
use basalt_net::quorum::Quorums;
use smallvec::SmallVec;

use super::ErasureSets;
use super::overload::SetLoad;
use crate::api::StorageClass;

/// How long drives may take to answer one step of the protocol.
pub const STEP_DEADLINE: Duration = Duration::from_secs(5);
/// The wait for an optional reply is this many times its usual latency.
const LATE_FACTOR: u32 = 2;
/// If the budget for extra requests is used up, other drives are asked only after this long.
pub(crate) const LAST_RESORT: Duration = Duration::from_secs(1);
/// A drive counts as hung if it replies this much later than those that suffice without it. A
/// frozen node is suspected sooner, and its drives then count as offline.
pub(crate) const HUNG_AFTER: Duration = Duration::from_millis(1_500);
/// The window of the random back-off grows by at least this with each lost ballot.
const BACKOFF_STEP: Duration = Duration::from_millis(5);
/// How often the round trip time is doubled for that window, and the limit of the result.
const BACKOFF_DOUBLINGS_MAX: u32 = 5;
const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// The longest wait for an optional reply from a drive that writes.
pub(crate) const HEDGE_DELAY_MAX: Duration = Duration::from_millis(50);

/// The minimum wait for late replies. Giving up too early causes shard rebuilds, objects on fewer
/// drives, and needless requests.
fn hedge_delay_min(work: LatencyClass) -> Duration {
    Duration::from_millis(match work {
        LatencyClass::Look | LatencyClass::ReadSmall | LatencyClass::ReadLarge => 2,
        LatencyClass::Step | LatencyClass::WriteSmall | LatencyClass::WriteLarge => 5,
    })
}

/// The longest back-off after `lost` ballots. A competitor needs two or three undisturbed round
/// trips to win, so proposers that retry sooner keep outbidding each other.
fn backoff_window(lost: u32, round_trip: Duration) -> Duration {
    let scaled = Backoff::new(round_trip, BACKOFF_MAX).ceiling(lost.min(BACKOFF_DOUBLINGS_MAX));
    scaled.max(BACKOFF_STEP * lost)
}

/// A core's estimates of drive latency.
pub(crate) struct DriveLatencies {
    clock: RuntimeHandle,
    queueing_delay: Rc<QueueingDelay>,
    /// By set.
    paces: RefCell<Vec<SetLatency>>,
    lags: RefCell<Vec<Lag>>,
    pub(super) loads: Vec<Rc<SetLoad>>,
    budget: RefCell<HedgeBudget>,
}

impl DriveLatencies {
    pub(crate) fn new(
        clock: RuntimeHandle,
        queueing_delay: Rc<QueueingDelay>,
        quorums: &[Quorums],
    ) -> Rc<Self> {
        let paces = quorums.iter().map(|quorums| SetLatency::new(*quorums)).collect();
        let lags = RefCell::new(quorums.iter().map(|quorums| Lag::new(quorums.drives)).collect());
        Rc::new(Self {
            loads: quorums.iter().map(|it| SetLoad::new(clock.clone(), it.drives)).collect(),
            clock,
            queueing_delay,
            paces: RefCell::new(paces),
            lags,
            budget: RefCell::default(),
        })
    }

    pub(super) fn with<T>(
        &self,
        set: SetIndex,
        with: impl FnOnce(&mut SetLatency, Moment) -> T,
    ) -> T {
        let (pace, now) = (&mut self.paces.borrow_mut()[usize::from(set.0)], self.clock.now());
        pace.allow_for(self.queueing_delay.at(now));
        with(pace, now)
    }

    fn lag(&self, set: SetIndex) -> RefMut<'_, Lag> {
        RefMut::map(self.lags.borrow_mut(), |lags| &mut lags[usize::from(set.0)])
    }

    fn repute(&self, set: SetIndex, work: LatencyClass) -> (LatencyBaseline, Moment) {
        self.with(set, |pace, now| {
            (
                LatencyBaseline {
                    usual: pace.usual(work).unwrap_or(HEDGE_DELAY_MAX),
                    backed_off: pace.backed_off(now),
                },
                now,
            )
        })
    }

    fn begin(&self, question: &BatchInfo) {
        self.loads[usize::from(question.set.0)].sent(question);
        if question.work.is_read() {
            self.lag(question.set).asked(question.open, question.sent);
        }
    }
}

impl ReplyObserver for DriveLatencies {
    fn answered(&self, question: &BatchInfo, drive: DriveIndex, reply: &Reply) {
        if matches!(reply, Reply::Failed(DriveError::Unavailable { .. })) {
            return self.unanswered(question, drive);
        }
        let BatchInfo { set, work, sent, .. } = *question;
        self.with(set, |pace, now| {
            self.loads[usize::from(set.0)].answered_at(question, drive, now);
            pace.answered(drive, work, now.since(sent), now);
            match reply {
                Reply::Accepted { .. } => pace.wrote(drive, work, now.since(sent), now),
                Reply::Done => pace.staged(drive, work, now.since(sent), now),
                Reply::Failed(DriveError::Full { .. })
                | Reply::Refused { refusal: Refusal::Full, .. } => pace.full(drive, now),
                _ => {}
            }
        });
        if work.is_read() {
            let (repute, now) = self.repute(set, work);
            self.lag(set).answered(drive, sent, repute, now);
        }
    }

    fn unanswered(&self, question: &BatchInfo, drive: DriveIndex) {
        self.loads[usize::from(question.set.0)].unanswered(question, drive);
        if question.work.is_read() {
            self.lag(question.set).failed(drive);
        }
        self.with(question.set, |pace, now| pace.failed(drive, now));
    }
}

/// [`Mailbox::send`] or [`Mailbox::send_required`].
pub(crate) type SendFn = fn(&dyn Mailbox, SetIndex, Vec<(DriveIndex, Request)>) -> Replies;

/// A request to several drives and the replies so far.
pub struct DriveQuery {
    pub replies: Replies,
    set: SetIndex,
    pub work: LatencyClass,
    pub sent: Moment,
    /// The drives that have not answered.
    pub open: DriveSet,
}

impl DriveQuery {
    fn nothing(set: SetIndex, now: Moment) -> Self {
        Self {
            replies: Replies::none(),
            set,
            work: LatencyClass::Look,
            sent: now,
            open: DriveSet::EMPTY,
        }
    }

    /// Merges a later query of the same kind into this one.
    pub(crate) fn add(&mut self, later: Self) {
        self.replies = std::mem::replace(&mut self.replies, Replies::none()).and(later.replies);
        self.open |= later.open;
    }

    /// A reply that has already arrived, if any.
    pub(crate) fn try_next(&mut self) -> Option<(DriveIndex, Reply)> {
        self.replies.try_next().inspect(|(drive, _)| self.open.remove(*drive))
    }
}

impl ErasureSets {
    /// Sends requests that are all of one kind, and has their answers timed.
    pub(crate) fn ask(&self, set: SetIndex, requests: Vec<(DriveIndex, Request)>) -> DriveQuery {
        self.ask_by(<dyn Mailbox>::send, set, requests)
    }

    /// As [`Self::ask`], for requests that may wait for others, so that their time says nothing.
    pub(crate) fn ask_untimed(
        &self,
        set: SetIndex,
        requests: Vec<(DriveIndex, Request)>,
    ) -> DriveQuery {
        let open = requests.iter().map(|(drive, _)| *drive).collect();
        let replies = self.mailbox().send(set, requests);
        DriveQuery { replies, open, ..DriveQuery::nothing(set, self.runtime().now()) }
    }

    /// As [`Self::ask`], for callers that fail without the replies ([`Mailbox::send_required`]).
    pub(crate) fn send_required(
        &self,
        set: SetIndex,
        requests: Vec<(DriveIndex, Request)>,
    ) -> DriveQuery {
        self.ask_by(<dyn Mailbox>::send_required, set, requests)
    }

    /// The attempts of a caller that fails if too few drives answer; the second is sent as
    /// required. There is no second attempt after drives have timed out.
    pub(crate) fn tries(&self) -> impl Iterator<Item = SendFn> {
        let patience = self.runtime().now().plus(STEP_DEADLINE);
        let again = std::iter::once(<dyn Mailbox>::send_required as SendFn);
        std::iter::once(<dyn Mailbox>::send as SendFn)
            .chain(again.filter(move |_| self.runtime().now() < patience))
    }

    fn ask_by(
        &self,
        send: SendFn,
        set: SetIndex,
        requests: Vec<(DriveIndex, Request)>,
    ) -> DriveQuery {
        let sent = self.runtime().now();
        let Some((_, first)) = requests.first() else { return DriveQuery::nothing(set, sent) };
        let work = LatencyClass::of(first);
        let open = requests.iter().map(|(drive, _)| *drive).collect();
        self.state.latencies.budget.borrow_mut().earn(requests.len());
        let question = BatchInfo { set, work, sent, open };
        self.state.latencies.begin(&question);
        let replies =
            send(self.mailbox(), set, requests).observed_by(self.state.latencies.clone(), question);
        DriveQuery { replies, set, work, sent, open }
    }

    /// The next answer; `None` when there are no more or the deadline passed.
    pub(crate) async fn next_answer(
        &self,
        asked: &mut DriveQuery,
        deadline: Moment,
    ) -> Option<(DriveIndex, Reply)> {
        if let Some(answer) = asked.try_next() {
            return Some(answer);
        }
        let next = self.next_before(&mut asked.replies, deadline).await;
        next.inspect(|(drive, _)| asked.open.remove(*drive))
    }

    /// As [`Self::next_answer`], for a `deadline` that ends the timeout `usual`. It is later on a congested set.
    pub(crate) async fn next_required(
        &self,
        asked: &mut DriveQuery,
        deadline: Moment,
        usual: Duration,
    ) -> Option<(DriveIndex, Reply)> {
        if let Some(answer) = asked.try_next() {
            return Some(answer);
        }
        let next = self.next_extended((asked.set, &mut asked.replies), deadline, usual).await;
        next.inspect(|(drive, _)| asked.open.remove(*drive))
    }

    /// The next reply; `None` when there are no more or the deadline passed.
    pub async fn next_before(
        &self,
        replies: &mut Replies,
        deadline: Moment,
    ) -> Option<(DriveIndex, Reply)> {
        let clock = self.runtime();
        let next = replies.next();
        clock.timeout(deadline.since(clock.now()), next).await.flatten()
    }

    /// How long to wait for an optional reply.
    pub(crate) fn hedge_delay(&self, set: SetIndex, work: LatencyClass) -> Duration {
        let usual = self.state.latencies.with(set, |pace, _| pace.usual(work));
        usual.map_or(HEDGE_DELAY_MAX, |usual| {
            (usual * LATE_FACTOR).clamp(hedge_delay_min(work), HEDGE_DELAY_MAX)
        })
    }

    /// How long the slowest drive takes to answer a read of a key; `None` before enough have been timed.
    pub fn response_time(&self, set: SetIndex) -> Option<Duration> {
        self.state.latencies.with(set, |pace, _| pace.slowest(LatencyClass::Look))
    }

    /// Records that the outstanding drives timed out. Late reads cause no back-off ([`Lag`]).
    pub(crate) fn note_late(&self, asked: &DriveQuery) {
        if asked.work.is_read() {
            return;
        }
        self.state.latencies.with(asked.set, |pace, now| {
            pace.late(asked.open, asked.work, now.since(asked.sent), now);
        });
    }

    /// Reads the set's record of which drives return their shards late.
    pub(crate) fn lag<T>(&self, set: SetIndex, which: impl FnOnce(&Lag) -> T) -> T {
        which(&self.state.latencies.lag(set))
    }

    /// The time after which a requested shard is late, based on the drives' current latency.
    pub(crate) fn late_after(&self, asked: &DriveQuery) -> Duration {
        let (repute, now) = self.state.latencies.repute(asked.set, asked.work);
        self.state.latencies.lag(asked.set).limit(repute, now)
    }

    /// Records that the outstanding shards have been awaited without result, from `since` on.
    pub(crate) fn note_waited(&self, asked: &DriveQuery, since: Moment) {
        let (repute, now) = self.state.latencies.repute(asked.set, asked.work);
        self.state.latencies.lag(asked.set).waited(asked.open, since, repute, now);
    }

    /// As [`Self::note_waited`], if it was called for these shards before.
    pub(crate) fn note_waited_again(&self, asked: &DriveQuery, since: Moment) {
        let (repute, now) = self.state.latencies.repute(asked.set, asked.work);
        self.state.latencies.lag(asked.set).waited_again(asked.open, since, repute, now);
    }

    /// Records that the outstanding shards have been awaited for [`HUNG_AFTER`]. Writes avoid
    /// their drives too, if those are among the `suspects`.
    pub(crate) fn note_hung_reads(&self, asked: &DriveQuery, suspects: DriveSet) {
        self.state.latencies.lag(asked.set).hung(asked.open);
        let hung = asked.open & suspects;
        self.state.latencies.with(asked.set, |pace, now| pace.hung_on_read(hung, now));
    }

    /// Counts a failure for each drive whose reply was unusable.
    pub(crate) fn note_useless(&self, set: SetIndex, drives: DriveSet) {
        self.state.latencies.with(set, |pace, now| {
            drives.iter().for_each(|drive| pace.failed(drive, now));
        });
    }

    /// The drives that are asked last and not waited for.
    pub(crate) fn backed_off(&self, set: SetIndex) -> DriveSet {
        self.state.latencies.with(set, |pace, now| pace.backed_off(now))
    }

    /// The drives that new payloads of this core avoid, because they would delay a write.
    pub fn slow_drives(&self, set: SetIndex) -> DriveSet {
        self.drive_states(set).slow
    }

    pub fn drive_states(&self, set: SetIndex) -> DriveStates {
        self.state.latencies.with(set, |pace, now| pace.states(now))
    }

    /// When `drives` count as hung, now that the others have answered a request `sent` earlier.
    /// Only the first request waits long. On a busy set, they get as long again as the others took.
    pub(crate) fn hung_at(&self, set: SetIndex, drives: DriveSet, sent: Moment) -> Moment {
        let wait = match drives.is_subset(self.drive_states(set).hung) {
            true => self.hedge_delay(set, LatencyClass::Step),
            false => self.timeout(set, HUNG_AFTER),
        };
        let now = self.runtime().now();
        now.plus(wait.max(now.since(sent)))
    }

    /// The drives for which a read or a write of this core has waited in vain.
    pub fn unresponsive_drives(&self, set: SetIndex) -> DriveSet {
        self.drive_states(set).hung | self.lag(set, Lag::lagging)
    }

    pub(crate) fn note_hung(&self, set: SetIndex, drives: DriveSet) {
        self.state.latencies.with(set, |pace, now| pace.hung(drives, now));
    }

    pub fn note_slow(&self, set: SetIndex, drives: DriveSet) {
        self.state.latencies.with(set, |pace, now| pace.slow(drives, now));
    }

    /// Whether so many requests may be sent only because others are late.
    pub(crate) fn may_ask_extra(&self, requests: usize) -> bool {
        self.state.latencies.budget.borrow_mut().spend(requests)
    }

    /// `count` voting drives to ask first, and the first of them. This node's drives come first,
    /// then those of as few other nodes as possible, because each node that is asked costs two
    /// frames. The other nodes are chosen in rotation from `start`. Backed-off drives come last.
    pub(crate) fn drives_to_ask(
        &self,
        set: SetIndex,
        start: DriveIndex,
        count: usize,
    ) -> (DriveSet, Option<DriveIndex>) {
        let drives = self.quorums(set).drives as u8;
        let (backed_off, voting) = (self.backed_off(set), self.voting_drives(set));
        let rests = |drive: &DriveIndex| backed_off.contains(*drive);
        let away = |drive: &DriveIndex| self.mailbox().remote_node(set, *drive);
        let around = (0..drives).map(|step| DriveIndex((start.0 + step) % drives));
        let around = around.filter(|drive| voting.contains(*drive));
        // As a rule on a single node, the first drives around the set need no ranking.
        let mut nearest = around.clone().take(count);
        let first: DriveSet = nearest.clone().collect();
        if first.is_disjoint(backed_off) && first.iter().all(|drive| away(&drive).is_none()) {
            return (first, nearest.next());
        }
        let by_rest = around.clone().filter(|drive| !rests(drive)).chain(around.filter(rests));
        let mut nodes: SmallVec<Option<NodeIndex>, SET_DRIVES_MAX> = [None].into();
        let mut turn = |node| {
            nodes.iter().position(|known| *known == node).unwrap_or_else(|| {
                nodes.push(node);
                nodes.len() - 1
            })
        };
        let mut ranked: SmallVec<_, SET_DRIVES_MAX> =
            by_rest.map(|drive| ((rests(&drive), turn(away(&drive))), drive)).collect();
        ranked.sort_by_key(|(rank, _)| *rank);
        let mut asked = ranked.iter().take(count).map(|(_, drive)| *drive);
        (asked.clone().collect(), asked.next())
    }

    /// `count` drives around the set, from `start` on.
    pub(crate) fn drives_from(&self, set: SetIndex, start: DriveIndex, count: usize) -> DriveSet {
        let drives = self.quorums(set).drives as u8;
        (0..drives).take(count).map(|step| DriveIndex((start.0 + step) % drives)).collect()
    }

    /// Chooses among the `asked` drives the one to ask for a co-staged payload whose first copy is
    /// on `start`. It prefers a drive of this node that has a copy under every storage class.
    pub(crate) fn drive_with_copy(
        &self,
        set: SetIndex,
        start: DriveIndex,
        asked: DriveSet,
    ) -> DriveSet {
        let drives = self.quorums(set).drives as u8;
        let classes = [StorageClass::Standard, StorageClass::ReducedRedundancy];
        let parity = classes.map(|class| self.parity(set, class));
        let rotation = (0..drives).map(|step| DriveIndex((start.0 + step) % drives));
        let order = self.failure_domains(set).interleave(rotation);
        let with_copy = order.iter().take(1 + usize::from(parity[0].min(parity[1])));
        let local = with_copy.filter(|drive| self.mailbox().remote_node(set, **drive).is_none());
        local.chain(&order).copied().find(|drive| asked.contains(*drive)).into_iter().collect()
    }

    /// Whether a payload can still be completed if one drive, or one other node, takes no shards.
    pub fn survives_a_node(&self, set: SetIndex, class: StorageClass) -> bool {
        let drives = DriveSet::all(self.drive_count(set)).iter();
        let mut nodes: SmallVec<NodeIndex, SET_DRIVES_MAX> =
            drives.filter_map(|drive| self.mailbox().remote_node(set, drive)).collect();
        nodes.sort_unstable();
        let most = nodes.chunk_by(NodeIndex::eq).map(<[_]>::len).max().unwrap_or(1);
        usize::from(self.parity(set, class)) >= most
    }

    /// The drives that a write relies on: those that answered, without backed-off ones if the rest
    /// suffice.
    pub(crate) fn to_write_to(&self, set: SetIndex, answered: DriveSet) -> DriveSet {
        let prompt = answered - self.backed_off(set);
        let is_enough = prompt.len() >= self.quorums(set).accept;
        if is_enough { prompt } else { answered }
    }

    /// Runs a state machine to its outcome. Also returns its last query, which may still yield replies.
    pub async fn run<E: Exchange>(
        &self,
        set: SetIndex,
        waiter: Waiter,
        machine: &mut E,
    ) -> (E::Outcome, DriveQuery) {
        let mut asked = DriveQuery::nothing(set, self.runtime().now());
        let mut until = WaitUntil::Answered(asked.sent);
        let (mut round, mut round_trip) = (0, Duration::ZERO);
        let mut unreachable = None;
        let ask = |requests| match waiter {
            Waiter::Insistent => self.send_required(set, requests),
            Waiter::Client | Waiter::Upkeep => self.ask(set, requests),
        };
        let mut step = machine.start();
        loop {
            match step {
                Step::Send(requests) => {
                    asked = ask(requests);
                    until = WaitUntil::Answered(asked.sent.plus(STEP_DEADLINE));
                }
                Step::SendSome(requests) => {
                    let others = self.quorums(set).drives - requests.len();
                    asked = ask(requests);
                    let late = asked.sent.plus(self.hedge_delay(set, asked.work));
                    until = WaitUntil::OthersAreAsked(late, others);
                }
                Step::SendOptional(requests) if !self.is_overloaded(set) => {
                    asked.add(ask(requests));
                    until = WaitUntil::Answered(self.runtime().now().plus(STEP_DEADLINE))
                        .unless_hung(asked.open, self.hung_at(set, asked.open, asked.sent));
                }
                Step::SendMore(requests) | Step::SendOptional(requests) => {
                    asked.add(ask(requests));
                    until = WaitUntil::Answered(self.runtime().now().plus(STEP_DEADLINE));
                }
                Step::Linger => {
                    if let WaitUntil::Answered(limit) | WaitUntil::Hung { limit, .. } = until {
                        let patience = match waiter {
                            Waiter::Client => self.hedge_delay(set, LatencyClass::Step),
                            Waiter::Upkeep | Waiter::Insistent => HEDGE_DELAY_MAX,
                        };
                        let late = limit.min(self.runtime().now().plus(patience));
                        until = WaitUntil::Late { late, limit };
                    }
                }
                Step::Wait => {
                    // The replies that were optional are needed after all.
                    if let WaitUntil::Late { limit, .. } | WaitUntil::Hung { limit, .. } = until {
                        until = WaitUntil::Answered(limit);
                    }
                }
                Step::WaitUnlessHung(drives) => {
                    until = until.unless_hung(drives, self.hung_at(set, drives, asked.sent));
                }
                Step::CheckPayload(record) => {
                    let operation = record.operation();
                    let within_reach = match unreachable == Some(operation) {
                        true => self.is_within_reach(&record).await,
                        false => self.is_within_reach_now(&record).await,
                    };
                    step = if within_reach || unreachable.replace(operation) == Some(operation) {
                        machine.on_payload(within_reach)
                    } else {
                        // A new ballot shows whether the record was overwritten and freed meanwhile.
                        machine.retry()
                    };
                    continue;
                }
                Step::Pause => {
                    round += 1;
                    let limit = backoff_window(round, round_trip);
                    let pause = full_jitter(limit, self.runtime().random_u64());
                    self.runtime().sleep(pause).await;
                    step = machine.retry();
                    continue;
                }
                Step::Done(outcome) => return (outcome, asked),
            }
            // Most replies arrive together, so taking them needs no read of the clock.
            if let Some((drive, reply)) = asked.try_next() {
                step = machine.on_reply(drive, reply);
                continue;
            }
            step = match self.next_until(&mut asked, &mut until, waiter).await {
                Some((drive, reply)) => {
                    round_trip = self.runtime().now().since(asked.sent);
                    machine.on_reply(drive, reply)
                }
                None => {
                    self.note_late(&asked);
                    machine.on_deadline()
                }
            };
        }
    }

    /// The next reply; `None` when the wait is over.
    async fn next_until(
        &self,
        asked: &mut DriveQuery,
        until: &mut WaitUntil,
        waiter: Waiter,
    ) -> Option<(DriveIndex, Reply)> {
        let only_backed_off =
            waiter == Waiter::Client && asked.open.is_subset(self.backed_off(asked.set));
        let deadline = match *until {
            WaitUntil::Answered(limit) => {
                return self.next_required(asked, limit, STEP_DEADLINE).await;
            }
            WaitUntil::Hung { at, .. } => at,
            // Take the replies that have arrived, and wait for no others.
            WaitUntil::Late { .. } | WaitUntil::OthersAreAsked(..) if only_backed_off => {
                self.runtime().now()
            }
            WaitUntil::Late { late, .. } | WaitUntil::OthersAreAsked(late, _) => late,
        };
        let answer = self.next_answer(asked, deadline).await;
        match *until {
            WaitUntil::OthersAreAsked(_, others)
                if answer.is_none()
                    && others > 0
                    && !only_backed_off
                    && !self.may_ask_extra(others) =>
            {
                let late = asked.sent.plus(LAST_RESORT);
                *until = WaitUntil::OthersAreAsked(late, 0);
                self.next_required(asked, late, LAST_RESORT).await
            }
            WaitUntil::Hung { at, drives, .. }
                if answer.is_none() && self.runtime().now() >= at =>
            {
                self.note_hung(asked.set, drives);
                None
            }
            _ => answer,
        }
    }
}

/// What ends the wait for the drives that have not answered.
#[derive(Clone, Copy, Debug)]
enum WaitUntil {
    /// Only this limit: the state machine needs their replies.
    Answered(Moment),
    /// Their replies are optional, and the state machine continues without them from `late` on. If
    /// it needs them after all, it waits until `limit`.
    Late { late: Moment, limit: Moment },
    /// From this moment on, other drives are asked. The number is the extra requests still to be
    /// charged to the budget.
    OthersAreAsked(Moment, usize),
    /// As `Late`, and `drives` count as hung from `at` on.
    Hung { drives: DriveSet, at: Moment, limit: Moment },
}

impl WaitUntil {
    fn unless_hung(self, drives: DriveSet, at: Moment) -> Self {
        match self {
            Self::Hung { at: earlier, limit, .. } => {
                Self::Hung { drives, at: at.min(earlier), limit }
            }
            Self::Answered(limit) | Self::Late { limit, .. } => {
                Self::Hung { drives, at: at.min(limit), limit }
            }
            Self::OthersAreAsked(..) => unreachable!("a write asks all of its drives at once"),
        }
    }
}

/// The kind of caller that waits for an outcome.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Waiter {
    /// It continues without backed-off drives as soon as it can.
    Client,
    /// It prefers to have the replies of all drives.
    Upkeep,
    /// It would fail without drives that may be back shortly, so it waits for them.
    Insistent,
}
