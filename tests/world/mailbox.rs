//! Message delivery between a simulated node's cores and local or remote drives, with delays,
//! reordering, and lost requests and replies. Messages to another node cross a link
//! ([`super::network`]).
//!
//! When a reply is lost, the caller learns only that none will come. The loss is never reported as
//! "unavailable", because that reply means that the drive did nothing.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use basalt_cluster::format::LocationContents;
use basalt_cluster::supervisor::DriveSupervisor;
use basalt_engine::Error;
use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::{Clock, Spawn};
use basalt_engine::sim::SimRuntime;
use basalt_engine::units::{DriveIndex, SetIndex};
use basalt_net::mailbox::{Mailbox, Replies, ReplySender};
use basalt_net::node::NodeIndex;
use basalt_net::queueing_delay::QueueingDelay;

use super::drive_location::SimDriveLocation;
use super::network::{Delays, NotSent};
use super::observer::Observer;
use super::peering::SimPeers;
use super::processes::Fleet;

/// How often a request that waits for an offline node checks whether the node is back.
const HELD_LOOK: Duration = Duration::from_millis(100);

pub type SimHost = DriveSupervisor<SimDriveLocation, SimRuntime>;
/// The drives of a node, each with the core that owns it.
pub type Hosts = Rc<BTreeMap<(SetIndex, DriveIndex), (SimRuntime, Rc<SimHost>)>>;

/// The delays and fault rates of messages.
#[derive(Clone, Debug)]
pub struct Wire {
    pub delay: Range<Duration>,
    /// The chance in a million that a message takes `slow` longer.
    pub slow_ppm: u32,
    pub slow: Range<Duration>,
    /// The chance in a million that the owner core's queue is full and refuses the request.
    pub refused_ppm: u32,
    pub request_lost_ppm: u32,
    pub reply_lost_ppm: u32,
    /// The chance in a million that a request to another node arrives twice, with independent
    /// delays.
    pub doubled_ppm: u32,
}

impl Wire {
    pub fn sound() -> Self {
        Self {
            delay: Duration::from_micros(1)..Duration::from_micros(20),
            slow_ppm: 0,
            slow: Duration::ZERO..Duration::ZERO,
            refused_ppm: 0,
            request_lost_ppm: 0,
            reply_lost_ppm: 0,
            doubled_ppm: 0,
        }
    }

    pub(super) fn delay(&self, runtime: &SimRuntime) -> Duration {
        let mut delay = runtime.delay(self.delay.clone());
        if runtime.chance(self.slow_ppm) {
            delay += runtime.delay(self.slow.clone());
        }
        delay
    }
}

/// Alters requests and replies in transit, to prove that the checks detect the resulting errors.
pub trait Tamper {
    fn request(&self, _host: &SimHost, _drive: DriveIndex, request: Request) -> Request {
        request
    }
    fn reply(&self, _host: &SimHost, _drive: DriveIndex, reply: Reply) -> Reply {
        reply
    }
    /// A reply that the drive's node sends before the drive has executed the request.
    fn early(&self, _request: &Request) -> Option<Reply> {
        None
    }
    /// A made-up reply to a request that was sent but not answered. Correct code gives none.
    fn unanswered(&self) -> Option<Reply> {
        None
    }
    /// Alters the contents that a starting node sees at a drive position.
    fn found(&self, found: LocationContents) -> LocationContents {
        found
    }
}

/// What every mailbox of a cluster shares.
pub struct Wires {
    pub fleet: Rc<Fleet>,
    /// The number of drives in each set.
    pub drives: Vec<usize>,
    pub wire: Rc<RefCell<Wire>>,
    pub tamper: Option<Rc<dyn Tamper>>,
    pub observer: Rc<Observer>,
}

/// The mailbox of one core of the node `here`.
#[derive(Clone)]
pub struct SimMailbox {
    core: SimRuntime,
    here: usize,
    hosts: Hosts,
    wires: Rc<Wires>,
    /// Set if nodes use the production peer connections.
    peers: Option<SimPeers>,
    /// The drives on other cores, of the sets whose local drives belong to several cores. As in
    /// production, the wait for those cores is measured.
    on_other_cores: Rc<BTreeSet<(SetIndex, DriveIndex)>>,
    queueing_delay: Rc<QueueingDelay>,
}

impl SimMailbox {
    pub fn new(
        core: SimRuntime,
        here: usize,
        hosts: Hosts,
        wires: Rc<Wires>,
        peers: Option<SimPeers>,
        on_other_cores: BTreeSet<(SetIndex, DriveIndex)>,
    ) -> Self {
        let (on_other_cores, queueing_delay) = (Rc::new(on_other_cores), Rc::default());
        Self { core, here, hosts, wires, peers, on_other_cores, queueing_delay }
    }
}

impl Mailbox for SimMailbox {
    fn drive_count(&self, set: SetIndex) -> usize {
        self.wires.drives[usize::from(set.0)]
    }

    fn remote_node(&self, set: SetIndex, drive: DriveIndex) -> Option<NodeIndex> {
        let node = self.wires.fleet.spread.node(set, drive);
        (node != self.here).then_some(NodeIndex(node as u16))
    }

    fn send(&self, set: SetIndex, requests: Vec<(DriveIndex, Request)>) -> Replies {
        let (answers, replies) = Replies::expect(requests.len());
        self.hand_out(set, requests, &answers);
        replies
    }

    fn send_required(&self, set: SetIndex, requests: Vec<(DriveIndex, Request)>) -> Replies {
        let (answers, replies) = Replies::need(requests.len());
        self.hand_out(set, requests, &answers);
        replies
    }

    fn notify(&self, set: SetIndex, requests: Vec<(DriveIndex, Request)>) {
        let (answers, _) = Replies::expect(0);
        self.hand_out(set, requests, &answers);
    }

    fn queueing_delay(&self) -> Rc<QueueingDelay> {
        self.queueing_delay.clone()
    }
}

impl SimMailbox {
    fn hand_out(&self, set: SetIndex, requests: Vec<(DriveIndex, Request)>, answers: &ReplySender) {
        let mut there: BTreeMap<usize, Vec<(DriveIndex, Request)>> = BTreeMap::new();
        for (drive, request) in requests {
            let node = self.wires.fleet.spread.node(set, drive);
            match node != self.here && self.peers.is_some() {
                true => there.entry(node).or_default().push((drive, request)),
                false => self.clone().hold(set, drive, request, answers.clone()),
            }
        }
        for (node, requests) in there {
            self.send_to(node, set, requests, answers.clone());
        }
    }

    /// Sends a request. If the caller cannot proceed without the reply (`send_required`) and the
    /// node is offline but may return soon, the request waits until it returns or times out.
    fn hold(self, set: SetIndex, drive: DriveIndex, request: Request, answers: ReplySender) {
        let fleet = &self.wires.fleet;
        let node = fleet.spread.node(set, drive);
        let is_held = node != self.here && fleet.network.may_return((self.here, node));
        if !is_held || !answers.are_required() {
            return self.send_one(set, drive, request, move |reply| answers.send(drive, reply));
        }
        let core = self.core.clone();
        core.schedule(HELD_LOOK, move || self.hold(set, drive, request, answers));
    }

    fn send_one(
        &self,
        set: SetIndex,
        drive: DriveIndex,
        request: Request,
        deliver: impl FnOnce(Reply) + 'static,
    ) {
        let wire = self.wires.wire.borrow().clone();
        let core = self.core.clone();
        let delays = Delays { there: wire.delay(&core), back: wire.delay(&core) };
        if core.chance(wire.refused_ppm) {
            let error = Error::Unavailable { reason: "the queue is full" };
            return core.schedule(delays.back, move || deliver(Reply::Failed(error)));
        }
        let request_is_lost = core.chance(wire.request_lost_ppm);
        let deliver = Unanswered::guard(&self.wires, deliver);
        if request_is_lost {
            return;
        }
        let reply_is_lost = core.chance(wire.reply_lost_ppm);
        let node = self.wires.fleet.spread.node(set, drive);
        let (wires, observer) = (self.wires.clone(), self.wires.observer.clone());
        let asked = observer.asks(set, drive, &request);
        let deliver = move |reply: Reply| {
            if reply_is_lost {
                return;
            }
            if let Some(asked) = &asked {
                observer.reply_delivered(asked, &reply);
            }
            deliver.answered(reply);
        };
        if node == self.here {
            let hosts = Some(self.hosts.clone());
            let back = core.clone();
            self.peers.iter().for_each(|peers| peers.changes().note_request(&request));
            let answer = move |reply| back.schedule(delays.back, move || deliver(reply));
            let measured =
                self.on_other_cores.contains(&(set, drive)).then(|| self.queueing_delay());
            core.schedule(delays.there, move || {
                serve_measuring(&wires, hosts.as_ref(), (set, drive), request, answer, measured);
            });
            return;
        }
        if wire.doubled_ppm > 0 && core.chance(wire.doubled_ppm) {
            let delays = Delays { there: wire.delay(&core), back: wire.delay(&core) };
            self.send_again(node, delays, (set, drive), request.clone());
        }
        let (here, failed) = (self.here, deliver);
        let failed = Rc::new(Cell::new(Some(failed)));
        let deliver = failed.clone();
        let take = |cell: &Cell<Option<_>>| cell.take().expect("one of both happens, once");
        let served = wires.clone();
        let sent = wires.fleet.network.call(
            (here, node),
            delays,
            move |answer| {
                let hosts = served.fleet.hosts(node);
                serve(&served, hosts.as_ref(), (set, drive), request, answer);
            },
            move |reply| take(&deliver)(reply),
        );
        if sent == Err(NotSent) {
            let error = Error::Unavailable { reason: "the node does not answer" };
            core.schedule(Duration::ZERO, move || take(&failed)(Reply::Failed(error)));
        }
    }

    /// Sends a duplicate of a request, and discards its reply.
    fn send_again(
        &self,
        node: usize,
        delays: Delays,
        set_position: (SetIndex, DriveIndex),
        request: Request,
    ) {
        let wires = self.wires.clone();
        let ask = move |answer| {
            let hosts = wires.fleet.hosts(node);
            serve(&wires, hosts.as_ref(), set_position, request, answer);
        };
        // If the link is down, no duplicate is sent.
        let _ = self.wires.fleet.network.call((self.here, node), delays, ask, drop);
    }

    /// Sends requests over this core's peer connections to `node`.
    fn send_to(
        &self,
        node: usize,
        set: SetIndex,
        requests: Vec<(DriveIndex, Request)>,
        answers: ReplySender,
    ) {
        let (wires, peers) = (self.wires.clone(), self.peers.as_ref().expect("it has some"));
        let asks = |(drive, request): &(DriveIndex, Request)| {
            (*drive, wires.observer.asks(set, *drive, request))
        };
        let mut open: BTreeMap<_, _> = requests.iter().map(asks).collect();
        let (sender, mut replies) = match answers.are_required() {
            true => Replies::need(answers.drives_asked()),
            false => Replies::expect(answers.drives_asked()),
        };
        peers.ask(NodeIndex(node as u16), set, requests, sender);
        self.core.spawn(async move {
            while let Some((drive, reply)) = replies.next().await {
                let asked = open.remove(&drive).expect("a drive answers once");
                if let Some(asked) = asked {
                    wires.observer.reply_delivered(&asked, &reply);
                }
                answers.send(drive, reply);
            }
            for drive in open.into_keys() {
                let said = wires.tamper.as_ref().and_then(|tamper| tamper.unanswered());
                said.into_iter().for_each(|reply| answers.send(drive, reply));
            }
        });
    }
}

/// The receiver of a reply. If no reply comes it is just dropped, unless a `Tamper` makes one up.
struct Unanswered<F: FnOnce(Reply)> {
    deliver: Option<F>,
    tamper: Option<Rc<dyn Tamper>>,
}

impl<F: FnOnce(Reply)> Unanswered<F> {
    fn guard(wires: &Wires, deliver: F) -> Self {
        Self { deliver: Some(deliver), tamper: wires.tamper.clone() }
    }

    fn answered(mut self, reply: Reply) {
        let deliver = self.deliver.take().expect("answered once");
        deliver(reply);
    }
}

impl<F: FnOnce(Reply)> Drop for Unanswered<F> {
    fn drop(&mut self) {
        let said = self.tamper.as_ref().and_then(|tamper| tamper.unanswered());
        if let (Some(deliver), Some(reply)) = (self.deliver.take(), said) {
            deliver(reply);
        }
    }
}

/// Handles a request that has reached the drive's node, on the drive's owner core.
pub fn serve(
    wires: &Rc<Wires>,
    hosts: Option<&Hosts>,
    drive: (SetIndex, DriveIndex),
    request: Request,
    answer: impl FnOnce(Reply) + 'static,
) {
    serve_measuring(wires, hosts, drive, request, answer, None);
}

/// As [`serve`]. Notes in `queueing_delay` how long the request waits for that core.
fn serve_measuring(
    wires: &Rc<Wires>,
    hosts: Option<&Hosts>,
    (set, drive): (SetIndex, DriveIndex),
    request: Request,
    answer: impl FnOnce(Reply) + 'static,
    queueing_delay: Option<Rc<QueueingDelay>>,
) {
    let Some((owner, host)) = hosts.and_then(|hosts| hosts.get(&(set, drive)).cloned()) else {
        let error = Error::Unavailable { reason: "no core owns it" };
        return answer(Reply::Failed(error));
    };
    let tamper = wires.tamper.clone();
    let request = match &tamper {
        Some(tamper) => tamper.request(&host, drive, request),
        None => request,
    };
    let observer = wires.observer.clone();
    if let Some(reply) = tamper.as_ref().and_then(|tamper| tamper.early(&request)) {
        answer(reply);
        owner.spawn(async move { drop(observer.overhear(&host, set, drive, request).await) });
        return;
    }
    let queued = queueing_delay.map(|delay| (delay, owner.clone(), owner.now()));
    owner.spawn(async move {
        if let Some((delay, clock, since)) = queued {
            delay.note(clock.now().since(since), clock.now());
        }
        let reply = observer.overhear(&host, set, drive, request).await;
        answer(match tamper {
            Some(tamper) => tamper.reply(&host, drive, reply),
            None => reply,
        });
    });
}
