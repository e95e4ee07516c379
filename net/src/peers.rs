//! The client side of peer connections: one core's channels to every other node, maintained while
//! the core runs.
//!
//! A request to a disconnected node fails immediately as unavailable and was not executed. A
//! request in flight when a connection ends gets no reply and may have been executed. A node that
//! is silent for [`SUSPECT_AFTER`] is treated as disconnected until it sends again, which bounds
//! the wait for a hung node. An idle channel tests its node only while that node's
//! [beacon](crate::changes) is overdue.
//!
//! A request sent with [`Mailbox::send_required`](crate::mailbox::Mailbox::send_required) is
//! "required": instead of failing, it is held (queued on this core) until the node is reachable or
//! has been offline for [`RECONNECT_WAIT_MAX`]. When any local channel reconnects to the node, all
//! others retry immediately and hold requests again ([`Reachability`]).
//!
//! A channel to a serving node is used only after it has carried an [echo](Call::echo). A node that
//! only small packets reach therefore stays disconnected.
//!
//! Each node grants a credit in bytes for unanswered requests. Requests beyond the credit wait in a
//! bounded queue ([`credit`]).

mod connect;
mod credit;
mod sizes;
mod stepwise;

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::future::Future;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use basalt_engine::Error;
use basalt_engine::backoff::Backoff;
use basalt_engine::level::FeatureLevel;
use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::{Moment, Runtime};
use basalt_engine::units::{DriveIndex, SetIndex};
use futures_channel::oneshot;
use futures_util::future::{Either, select};

use crate::changes::{BeaconSchedule, Changes, next_tick};
use crate::link::heartbeats::{CLIENT_CHECK_INTERVAL, Side};
use crate::link::{Frame, Link, LinkError, Stream};
use crate::mailbox::ReplySender;
use crate::node::NodeIndex;
use crate::own_stalls::OwnStalls;
use crate::reachability::Reachability;
use crate::service::HANDSHAKE;
use crate::view::View;
use crate::wire::Malformed;
use crate::wire::handshake::{ChannelKind, Identity, Negotiated};
use crate::wire::message::{Call, CallAnswer, RequestBatch};
use connect::Connection;
use credit::{Charge, Credit};
use sizes::{channel_for, cost, may_wait};
use stepwise::LaterSteps;

/// Requests to a node that has been silent for this long are no longer awaited.
const SUSPECT_AFTER: Duration = Duration::from_millis(1000);
/// How long requests sent with `send_required` wait for an unreachable node. After that they fail
/// immediately until the node reconnects.
const RECONNECT_WAIT_MAX: Duration = Duration::from_secs(5);
/// The interval between checks for silent nodes.
const SUSPICION_CHECK_INTERVAL: Duration = CLIENT_CHECK_INTERVAL;
/// The maximum length of each queue of request batches: those that wait for a drive's credit,
/// and those that wait for an unreachable node.
const WAITING_MAX: usize = 1024;
/// The delay between connection attempts.
const RECONNECT: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));
/// A disconnection is logged only after this long, because restarts cause brief ones.
const LOG_AFTER: Duration = Duration::from_secs(1);
const UNASKED: Malformed = Malformed("reply without a matching request");
const NO_ECHO: &str = "small packets reach it, but large ones do not; check the MTU of the network";

/// Makes connections to nodes.
pub trait Dial: 'static {
    type Stream: Stream;
    fn dial(&self, to: NodeIndex) -> impl Future<Output = io::Result<Self::Stream>>;
    /// The node's name in logs and error messages.
    fn name(&self, of: NodeIndex) -> String;
}

/// One core's connections to all other nodes. Clones share them.
pub struct Peers<R: Runtime, D: Dial> {
    shared: Rc<Shared<R, D>>,
}

impl<R: Runtime, D: Dial> Clone for Peers<R, D> {
    fn clone(&self) -> Self {
        Self { shared: self.shared.clone() }
    }
}

struct Shared<R: Runtime, D> {
    runtime: R,
    dial: D,
    identity: Identity,
    reach: Reachability,
    /// Indexed by node. This node's own entry is unused.
    channels: Vec<PeerChannels<R>>,
    /// Whether this core logs connection changes. One core per node does.
    logs_changes: bool,
    own_stalls: Rc<OwnStalls>,
}

/// The connections to one node.
struct PeerChannels<R: Runtime> {
    /// In the order of [`ChannelKind::ALL`].
    by_kind: [PeerChannel<R>; ChannelKind::ALL.len()],
    /// The most recent reason why the node is not connected.
    connect_error: RefCell<Option<String>>,
    /// When the steps channel was lost, or first failed to connect.
    lost: Cell<Moment>,
    /// Whether the disconnection was logged.
    is_logged: Cell<bool>,
}

/// One channel, across reconnections.
struct PeerChannel<R: Runtime> {
    state: RefCell<State<R>>,
    /// Requests sent with `send_required` that wait for the node to become reachable.
    held: RefCell<VecDeque<QueuedBatch>>,
    /// How long the node has been unreachable, in units of [`SUSPICION_CHECK_INTERVAL`]. Counting
    /// checks excludes time in which this core was not running. It is reset when any channel
    /// reconnects to the node.
    checks_unreachable: Cell<u32>,
    reach: Reachability,
    node: NodeIndex,
    /// The node's reconnection count in [`Reachability`] when this channel last read it.
    returns: Cell<u32>,
}

enum State<R: Runtime> {
    Down,
    Up(ConnectedChannel<R>),
}

/// The state of a connected channel.
struct ConnectedChannel<R: Runtime> {
    link: Link<R>,
    /// Whether the node is still starting and would refuse drive requests. It closes this
    /// connection once it has started.
    is_starting: bool,
    view: Option<Arc<View>>,
    credit: Credit,
    tickets: BTreeMap<u32, InFlightBatch>,
    next_ticket: u32,
    calls: BTreeMap<u32, oneshot::Sender<CallAnswer>>,
}

/// A request batch in flight.
struct InFlightBatch {
    /// `None` once the replies are no longer awaited.
    answers: Option<ReplySender>,
    /// The drives that have not replied yet, each with the credit that its request reserves.
    open: Vec<(DriveIndex, Charge)>,
    set: SetIndex,
    later: LaterSteps,
}

/// A request batch that has not been sent yet.
struct QueuedBatch {
    set: SetIndex,
    requests: Vec<(DriveIndex, Request)>,
    answers: ReplySender,
}

impl<R: Runtime, D: Dial> Peers<R, D> {
    /// `reach` is shared by all cores of this node. No connection is made before
    /// [`Self::connect_all`].
    pub fn new(
        runtime: R,
        dial: D,
        identity: Identity,
        reach: Reachability,
        logs_changes: bool,
    ) -> Self {
        let peer = |node| PeerChannels {
            by_kind: ChannelKind::ALL.map(|_| PeerChannel::new(&reach, node)),
            connect_error: RefCell::new(None),
            lost: Cell::new(runtime.now()),
            is_logged: Cell::new(false),
        };
        let (channels, own_stalls) = (reach.nodes().map(peer).collect(), Rc::default());
        let shared = Shared { runtime, dial, identity, reach, channels, logs_changes, own_stalls };
        Self { shared: Rc::new(shared) }
    }

    /// Maintains channels to every other node while the core runs.
    pub fn connect_all(&self, lanes: &[ChannelKind]) {
        for node in self.others() {
            for &channel in lanes {
                self.shared.runtime.spawn(self.clone().keep_connected(node, channel));
            }
        }
        self.shared.runtime.spawn(self.clone().watch(lanes.to_vec()));
    }

    /// Sends this node's beacons while the core runs. One core of a serving node calls this.
    pub fn start_beacons(&self) {
        self.shared.runtime.spawn(self.clone().send_beacons());
    }

    pub fn changes(&self) -> &Changes {
        self.shared.reach.changes()
    }

    pub fn reachability(&self) -> &Reachability {
        &self.shared.reach
    }

    /// Every node but this one.
    pub fn others(&self) -> impl Iterator<Item = NodeIndex> + use<R, D> {
        let this = self.shared.identity.this;
        self.shared.reach.nodes().filter(move |node| *node != this)
    }

    pub fn name(&self, node: NodeIndex) -> String {
        self.shared.dial.name(node)
    }

    /// Whether requests to the node can be sent now.
    pub fn is_connected(&self, node: NodeIndex) -> bool {
        matches!(*self.line(node, ChannelKind::Steps).state.borrow(), State::Up(_))
    }

    /// The nodes whose drives this core can use now.
    pub fn serving(&self) -> Vec<NodeIndex> {
        let serves = |node: &NodeIndex| match &*self.line(*node, ChannelKind::Steps).state.borrow()
        {
            State::Up(up) => !up.is_starting,
            State::Down => false,
        };
        self.others().filter(serves).collect()
    }

    /// The highest feature level that all nodes support; the initial level if any is disconnected.
    pub fn supported_level(&self) -> FeatureLevel {
        FeatureLevel::highest(|level| self.all_support_version(level.message_version()))
    }

    /// The stalls of this core, which the checks of its channels detect.
    pub fn own_stalls(&self) -> Rc<OwnStalls> {
        Rc::clone(&self.shared.own_stalls)
    }

    /// The oldest message version in use with a connected node.
    pub fn oldest_version(&self) -> Option<u8> {
        self.others()
            .filter_map(|node| match &*self.line(node, ChannelKind::Steps).state.borrow() {
                State::Up(up) => Some(up.link.version()),
                State::Down => None,
            })
            .min()
    }

    fn all_support_version(&self, version: u8) -> bool {
        self.others().all(|node| match &*self.line(node, ChannelKind::Steps).state.borrow() {
            State::Up(up) => up.link.version() >= version,
            State::Down => false,
        })
    }

    /// Why the node is not connected, as far as it is known.
    pub fn connect_error(&self, node: NodeIndex) -> Option<String> {
        self.shared.channels[usize::from(node.0)].connect_error.borrow().clone()
    }

    /// Sends requests to `node`'s drives of one erasure set. Each gets at most one reply. If the
    /// node is unreachable they fail immediately, unless they come from `send_required`: those wait
    /// up to [`RECONNECT_WAIT_MAX`] for it to reconnect.
    pub fn ask(
        &self,
        node: NodeIndex,
        set: SetIndex,
        requests: Vec<(DriveIndex, Request)>,
        answers: ReplySender,
    ) {
        let channel = channel_for(&requests, answers.drives_asked());
        self.line(node, channel).ask(QueuedBatch { set, requests, answers });
    }

    /// Sends a call to the node itself rather than to its drives. Returns `None` if the node is not
    /// connected, or if the connection ends first.
    pub async fn call(&self, node: NodeIndex, call: &Call) -> Option<CallAnswer> {
        // Reads of MinIO's files are large and must not delay protocol steps, so they use the
        // bulk channel if it is connected. A starting node has none.
        let is_bulk = matches!(call, Call::Minio(_))
            && matches!(*self.line(node, ChannelKind::Bulk).state.borrow(), State::Up(_));
        let channel = if is_bulk { ChannelKind::Bulk } else { ChannelKind::Steps };
        let (answer, view) = match &mut *self.line(node, channel).state.borrow_mut() {
            State::Up(up) => match up.view.as_ref().and_then(|_| View::intercept(call)) {
                Some(answer) => return Some(answer),
                None => (up.call(call), up.view.clone()),
            },
            State::Down => return None,
        };
        let answer = answer.await.ok()?;
        Some(match view {
            Some(view) => view.import(answer),
            None => answer,
        })
    }

    async fn keep_connected(self, node: NodeIndex, channel: ChannelKind) {
        let mut retry = 0u32;
        loop {
            let pause = RECONNECT.delay(retry, self.shared.runtime.random_u64());
            let returns = self.shared.reach.returns(node);
            let looking = std::pin::pin!(self.look_for(node, channel, pause));
            let found_by_another = std::pin::pin!(self.another_return(node, returns));
            retry = match select(looking, found_by_another).await {
                Either::Left((Some(connection), _)) => {
                    self.run(node, channel, connection).await;
                    self.shared.runtime.sleep(RECONNECT.first).await;
                    0
                }
                Either::Left((None, _)) => retry.saturating_add(1),
                // Another channel has reconnected. Start a new attempt, because a connection
                // request sent during the outage would be retransmitted only much later.
                Either::Right(_) => 0,
            };
        }
    }

    /// Tries to connect once, and sleeps for `pause` on failure.
    async fn look_for(
        &self,
        node: NodeIndex,
        channel: ChannelKind,
        pause: Duration,
    ) -> Option<Connection<D::Stream>> {
        match self.connect(node, channel).await {
            Ok(connected) => Some(connected),
            Err(connect_error) => {
                self.log_connect_error(node, channel, connect_error);
                self.shared.runtime.sleep(pause).await;
                None
            }
        }
    }

    /// Waits until the node's reconnection count differs from `returns`.
    async fn another_return(&self, node: NodeIndex, returns: u32) {
        while self.shared.reach.returns(node) == returns {
            self.shared.runtime.sleep(SUSPICION_CHECK_INTERVAL).await;
        }
    }

    async fn connect(
        &self,
        node: NodeIndex,
        channel: ChannelKind,
    ) -> Result<Connection<D::Stream>, String> {
        let connecting = self.dial_and_handshake(node, channel);
        match self.shared.runtime.timeout(HANDSHAKE, connecting).await {
            Some(connected) => connected.map_err(|error| error.to_string()),
            None => Err(format!("the peer did not respond within {} s", HANDSHAKE.as_secs())),
        }
    }

    async fn run(
        &self,
        node: NodeIndex,
        channel: ChannelKind,
        Connection { stream, agreed, view }: Connection<D::Stream>,
    ) {
        let link = Link::new(self.shared.runtime.clone(), Side::Client, agreed.version);
        let (line, connected) = (self.line(node, channel), OnceCell::new());
        let start_using = || {
            connected.get_or_init(|| self.shared.reach.connected(node));
            *line.state.borrow_mut() =
                State::Up(ConnectedChannel::new(link.clone(), agreed, view.clone()));
            line.look();
            self.log_connected(node, channel);
        };
        match agreed.is_starting || agreed.version < Call::echo().since() {
            true => start_using(),
            false => link.call(0, &Call::echo()),
        }
        let take = |frame| {
            view.iter().try_for_each(|view| self.shared.identity.views.check(view))?;
            if let State::Up(up) = &mut *line.state.borrow_mut() {
                return up.take(frame);
            }
            let Frame::CallAnswer(..) = frame else { return Err(UNASKED) };
            start_using();
            Ok(())
        };
        let mut running = std::pin::pin!(link.run(&stream, take));
        let end = match self.shared.runtime.timeout(HANDSHAKE, running.as_mut()).await {
            Some(end) => end,
            None if connected.get().is_some() => running.await,
            None => return self.log_connect_error(node, channel, NO_ECHO.to_owned()),
        };
        // Steps are small, and would go on passing where shards do not.
        if let (LinkError::Silent, State::Up(steps)) =
            (&end, &mut *self.line(node, ChannelKind::Steps).state.borrow_mut())
        {
            drop(steps.call(&Call::echo()));
        }
        // Dropping the old state fails every request that awaits a reply.
        let former = std::mem::replace(&mut *line.state.borrow_mut(), State::Down);
        if let State::Up(mut up) = former {
            up.credit
                .take_waiting()
                .into_iter()
                .for_each(|ask| line.defer(ask, "its node is not connected"));
        }
        self.log_connect_error(node, channel, end.to_string());
    }

    /// Periodically checks all channels, to time out requests to hung or offline nodes.
    async fn watch(self, lanes: Vec<ChannelKind>) {
        loop {
            next_tick(&self.shared.runtime).await;
            let now = self.shared.runtime.now();
            self.shared.own_stalls.tick(now);
            for node in self.others() {
                let is_overdue = self.changes().is_overdue(node, now);
                for channel in lanes.iter().map(|lane| self.line(node, *lane)) {
                    if let State::Up(up) = &*channel.state.borrow() {
                        up.link.check_client(up.awaits_replies(), is_overdue);
                    }
                    channel.look();
                }
            }
        }
    }

    async fn send_beacons(self) {
        let mut schedule = BeaconSchedule::default();
        loop {
            next_tick(&self.shared.runtime).await;
            let now = self.shared.runtime.now();
            let Some(has_changed) = schedule.take_due(self.changes(), now) else { continue };
            self.changes().note_beacon(self.shared.identity.this, has_changed, now);
            for node in self.others() {
                if let State::Up(up) = &*self.line(node, ChannelKind::Steps).state.borrow() {
                    up.link.send_beacon(has_changed);
                }
            }
        }
    }

    fn line(&self, node: NodeIndex, channel: ChannelKind) -> &PeerChannel<R> {
        &self.shared.channels[usize::from(node.0)].by_kind[channel.index()]
    }

    fn log_connected(&self, node: NodeIndex, channel: ChannelKind) {
        let peer = &self.shared.channels[usize::from(node.0)];
        if channel != ChannelKind::Steps {
            return;
        }
        *peer.connect_error.borrow_mut() = None;
        if peer.is_logged.replace(false) {
            tracing::info!(node = self.name(node), "node is connected again");
        }
    }

    /// Records why a node is not connected. After [`LOG_AFTER`], logs each new reason once.
    fn log_connect_error(&self, node: NodeIndex, channel: ChannelKind, connect_error: String) {
        if channel != ChannelKind::Steps {
            return;
        }
        let peer = &self.shared.channels[usize::from(node.0)];
        let now = self.shared.runtime.now();
        let known = peer.connect_error.replace(Some(connect_error.clone()));
        if known.is_none() {
            peer.lost.set(now);
        }
        let is_news = !peer.is_logged.get() || known.as_ref() != Some(&connect_error);
        if self.shared.logs_changes && is_news && now.since(peer.lost.get()) >= LOG_AFTER {
            peer.is_logged.set(true);
            let name = self.name(node);
            tracing::warn!(
                node = name,
                trouble = connect_error,
                "node is not connected; its drives are offline"
            );
        }
    }
}

impl<R: Runtime> PeerChannel<R> {
    fn new(reach: &Reachability, node: NodeIndex) -> Self {
        Self {
            state: RefCell::new(State::Down),
            held: RefCell::default(),
            checks_unreachable: Cell::new(0),
            reach: reach.clone(),
            node,
            returns: Cell::new(reach.returns(node)),
        }
    }

    fn ask(&self, ask: QueuedBatch) {
        let reason = match &mut *self.state.borrow_mut() {
            State::Up(up) if up.is_starting => "its node is starting",
            State::Up(up) if !up.is_suspect() => return up.ask(ask),
            State::Up(_) => "its node is not responding",
            State::Down => "its node is not connected",
        };
        self.defer(ask, reason);
    }

    /// Queues an unsendable batch if it comes from `send_required` and the node has not timed out
    /// yet. Otherwise fails it.
    fn defer(&self, ask: QueuedBatch, reason: &'static str) {
        let mut held = self.held.borrow_mut();
        match ask.answers.are_required() && !self.is_given_up() && held.len() < WAITING_MAX {
            true => held.push_back(ask),
            false => ask.refuse(reason),
        }
    }

    fn is_given_up(&self) -> bool {
        self.note_return();
        SUSPICION_CHECK_INTERVAL * self.checks_unreachable.get() >= RECONNECT_WAIT_MAX
    }

    /// Restarts the timeout if another channel has reconnected, because this one will follow soon.
    fn note_return(&self) {
        let returns = self.reach.returns(self.node);
        if self.returns.replace(returns) != returns {
            self.checks_unreachable.set(0);
        }
    }

    /// Sends the batches in `held` if the node is reachable, and otherwise fails those that timed
    /// out.
    fn look(&self) {
        self.note_return();
        let unsent = match &mut *self.state.borrow_mut() {
            State::Up(up) if up.is_starting && !up.is_suspect() => VecDeque::new(),
            State::Up(up) if !up.is_suspect() => {
                self.checks_unreachable.set(0);
                self.held.take().into_iter().for_each(|ask| up.ask(ask));
                return;
            }
            State::Up(up) => {
                // Flag a change in this node's next beacon. If only one direction of the connection
                // has failed, that is how the other node learns of it.
                self.reach.changes().note_change();
                up.stop_waiting()
            }
            State::Down => VecDeque::new(),
        };
        self.checks_unreachable.set(self.checks_unreachable.get().saturating_add(1));
        // Recheck every held batch: its caller may be gone, or the node may have timed out.
        let held = self.held.take();
        held.into_iter()
            .chain(unsent)
            .for_each(|ask| self.defer(ask, "its node is not responding"));
    }
}

impl<R: Runtime> ConnectedChannel<R> {
    fn new(link: Link<R>, agreed: Negotiated, view: Option<Arc<View>>) -> Self {
        Self {
            link,
            is_starting: agreed.is_starting,
            view,
            credit: Credit::new(agreed.credit_bytes.into()),
            tickets: BTreeMap::new(),
            next_ticket: 0,
            calls: BTreeMap::new(),
        }
    }

    fn awaits_replies(&self) -> bool {
        !self.tickets.is_empty() || !self.calls.is_empty()
    }

    fn is_suspect(&self) -> bool {
        self.link.silent_for() >= SUSPECT_AFTER
    }

    /// Stops waiting for the requests in flight, which may have been executed. Returns the batches
    /// that were waiting for credit, which were never sent.
    fn stop_waiting(&mut self) -> VecDeque<QueuedBatch> {
        for ticket in self.tickets.values_mut() {
            (ticket.answers, ticket.later) = (None, LaterSteps::default());
        }
        self.calls.clear();
        self.credit.take_waiting()
    }

    fn ask(&mut self, ask: QueuedBatch) {
        if let Some(ask) = self.credit.admit(ask) {
            self.send(ask);
        }
    }

    fn send(&mut self, ask: QueuedBatch) {
        let open: Vec<_> =
            ask.requests.iter().map(|(drive, of)| (*drive, Charge::of(of))).collect();
        let QueuedBatch { set, mut requests, answers } = ask;
        let (ticket, version) = (self.take_number(), self.link.version());
        let later = LaterSteps::split_off(version, &mut requests);
        let may_wait = may_wait(&requests, answers.is_abandoned());
        self.link.ask(RequestBatch { ticket, set, requests, may_wait });
        self.tickets.insert(ticket, InFlightBatch { answers: Some(answers), open, set, later });
    }

    fn take_number(&mut self) -> u32 {
        self.next_ticket = self.next_ticket.wrapping_add(1);
        self.next_ticket
    }

    fn call(&mut self, call: &Call) -> oneshot::Receiver<CallAnswer> {
        let (sender, answer) = oneshot::channel();
        if self.link.version() < call.since() {
            let reason = "its node runs an older release that does not support this request";
            // The caller is waiting for a reply.
            let _ = sender.send(CallAnswer::Refused(reason.to_owned()));
            return answer;
        }
        let number = self.take_number();
        self.calls.insert(number, sender);
        self.link.call(number, call);
        answer
    }

    fn take(&mut self, frame: Frame) -> Result<(), Malformed> {
        match frame {
            Frame::Answers(answers) => {
                for (ticket, drive, reply) in answers {
                    self.answered(ticket, drive, reply)?;
                }
                while let Some(ask) = self.credit.next_admitted() {
                    self.send(ask);
                }
                Ok(())
            }
            Frame::CallAnswer(number, answer) => {
                if let Some(asked) = self.calls.remove(&number) {
                    // The caller may be gone.
                    let _ = asked.send(answer);
                }
                Ok(())
            }
            Frame::Asks(_) | Frame::Call(..) | Frame::Beacon { .. } => {
                Err(Malformed("request received where only replies are expected"))
            }
        }
    }

    fn answered(&mut self, number: u32, drive: DriveIndex, reply: Reply) -> Result<(), Malformed> {
        let ticket = self.tickets.get_mut(&number).ok_or(UNASKED)?;
        let at = ticket.open.iter().position(|(asked, _)| *asked == drive).ok_or(UNASKED)?;
        if let Some(step) = ticket.later.after(drive, &reply) {
            let (set, requests) = (ticket.set, vec![(drive, step)]);
            self.link.ask(RequestBatch { ticket: number, set, requests, may_wait: false });
            return Ok(());
        }
        let (_, charge) = ticket.open.swap_remove(at);
        self.credit.release((ticket.set, drive), charge);
        if let Some(answers) = &ticket.answers {
            answers.send(drive, reply);
        }
        if ticket.open.is_empty() {
            self.tickets.remove(&number);
        }
        Ok(())
    }
}

impl QueuedBatch {
    fn cost(&self) -> u64 {
        self.requests.iter().map(|(_, request)| cost(request)).sum()
    }

    /// Fails every request of this unsent batch as unavailable.
    fn refuse(self, reason: &'static str) {
        for (drive, _) in self.requests {
            let reply = Reply::Failed(Error::Unavailable { reason });
            self.answers.send(drive, reply);
        }
    }
}

#[cfg(test)]
mod tests;
