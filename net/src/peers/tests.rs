//! Tests two nodes over simulated connections that fragment and delay bytes, disconnect, stall and
//! flip bits. Each drive must reply to a request at most once, the reply must arrive unchanged, and
//! no caller may wait forever.

mod idle;

use std::cell::Cell;
use std::io::IoSlice;

use basalt_engine::buffer::{Buffer, SharedBuffer};
use basalt_engine::request::RunRead;
use basalt_engine::seam::{Clock, Spawn};
use basalt_engine::sim::{SimRuntime, Simulation, check_seeds};
use basalt_engine::units::{
    BlockCount, DeploymentId, Incarnation, Key, Keyspace, OperationId, PayloadId,
};
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use futures_util::task::AtomicWaker;

use super::*;
use crate::link::heartbeats::SILENCE_MAX;
use crate::mailbox::Replies;
use crate::service::{self, Service};
use crate::wire::handshake::{Secret, Versions};
use crate::wire::message::{RequestBatch, VERSION};

/// One direction of a connection.
#[derive(Default)]
struct Pipe {
    bytes: RefCell<VecDeque<u8>>,
    reader: AtomicWaker,
    ended: Cell<bool>,
}

/// The network's injected faults, and its count of connections.
struct Network {
    runtime: SimRuntime,
    /// The probability per write, in parts per million, that the connection is cut. The next two
    /// fields give it for a flipped bit and for a stall.
    cut_ppm: Cell<u32>,
    flip_ppm: Cell<u32>,
    stall_ppm: Cell<u32>,
    refuses: Cell<bool>,
    /// Whether connection attempts time out, as in a network partition.
    is_cut: Cell<bool>,
    dialed: Cell<u32>,
}

struct SimStream {
    network: Rc<Network>,
    incoming: Rc<Pipe>,
    outgoing: Rc<Pipe>,
    stalled: Cell<bool>,
}

impl Drop for SimStream {
    fn drop(&mut self) {
        self.end();
    }
}

impl SimStream {
    fn pair(network: &Rc<Network>) -> (Self, Self) {
        let (one, two) = (Rc::new(Pipe::default()), Rc::new(Pipe::default()));
        let end = |incoming: &Rc<Pipe>, outgoing: &Rc<Pipe>| Self {
            network: network.clone(),
            incoming: incoming.clone(),
            outgoing: outgoing.clone(),
            stalled: Cell::new(false),
        };
        (end(&one, &two), end(&two, &one))
    }

    fn end(&self) {
        for pipe in [&self.incoming, &self.outgoing] {
            pipe.ended.set(true);
            pipe.reader.wake();
        }
    }
}

impl Stream for SimStream {
    async fn read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        std::future::poll_fn(|context| {
            self.incoming.reader.register(context.waker());
            let mut bytes = self.incoming.bytes.borrow_mut();
            if bytes.is_empty() {
                return match self.incoming.ended.get() {
                    true => std::task::Poll::Ready(Ok(0)),
                    false => std::task::Poll::Pending,
                };
            }
            let most = bytes.len().min(buffer.len());
            let count = 1 + self.network.runtime.draw(|prng| prng.index(most));
            for (to, from) in buffer.iter_mut().zip(bytes.drain(..count)) {
                *to = from;
            }
            std::task::Poll::Ready(Ok(count))
        })
        .await
    }

    async fn write(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let runtime = &self.network.runtime;
        runtime.sleep(runtime.delay(Duration::from_micros(10)..Duration::from_millis(2))).await;
        if runtime.chance(self.network.cut_ppm.get()) {
            self.end();
        }
        if self.outgoing.ended.get() {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        if runtime.chance(self.network.stall_ppm.get()) {
            self.stalled.set(true);
        }
        let mut bytes: Vec<u8> = slices.iter().flat_map(|slice| slice.iter().copied()).collect();
        bytes.truncate(1 + runtime.draw(|prng| prng.index(bytes.len())));
        let count = bytes.len();
        if runtime.chance(self.network.flip_ppm.get()) {
            let bit = runtime.draw(|prng| prng.index(count * 8));
            bytes[bit / 8] ^= 1 << (bit % 8);
        }
        // A stalled connection accepts bytes and discards them.
        if !self.stalled.get() {
            self.outgoing.bytes.borrow_mut().extend(bytes);
            self.outgoing.reader.wake();
        }
        Ok(count)
    }
}

/// Connects to the one other node.
#[derive(Clone)]
struct SimDial {
    network: Rc<Network>,
    server: SimRuntime,
    service: Rc<Drives>,
    theirs: Rc<RefCell<Identity>>,
}

impl Dial for SimDial {
    type Stream = SimStream;

    async fn dial(&self, _to: NodeIndex) -> io::Result<SimStream> {
        let runtime = &self.network.runtime;
        runtime.sleep(Duration::from_micros(50)).await;
        if self.network.refuses.get() {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        if self.network.is_cut.get() {
            runtime.sleep(Duration::from_secs(1)).await;
            return Err(io::ErrorKind::TimedOut.into());
        }
        self.network.dialed.set(self.network.dialed.get() + 1);
        let (here, there) = SimStream::pair(&self.network);
        let identity = self.theirs.borrow().clone();
        let serving =
            service::serve(self.server.clone(), there, identity, CREDIT, self.service.clone(), ());
        self.server.spawn(serving.map(|_| ()));
        Ok(here)
    }

    fn name(&self, of: NodeIndex) -> String {
        format!("node {}", of.0)
    }
}

const CREDIT: u32 = 100 * 1024;
const HUNG_DRIVE: DriveIndex = DriveIndex(15);
const HANG: Duration = Duration::from_secs(30);
const SLOW_CALL: Call = Call::Positions;

/// Fake drives that reply after a random delay and count the bytes of outstanding requests.
struct Drives {
    runtime: SimRuntime,
    open_bytes: Rc<Cell<u64>>,
    most_bytes: Rc<Cell<u64>>,
}

impl Service for Drives {
    fn ask(&self, asked: RequestBatch) -> Replies {
        let (sender, replies) = Replies::expect(asked.requests.len());
        for (drive, request) in asked.requests {
            let sender = sender.clone();
            let pause = self.runtime.delay(Duration::ZERO..Duration::from_millis(20));
            let pause = if drive == HUNG_DRIVE { HANG } else { pause };
            let (open, cost) = (self.open_bytes.clone(), cost(&request));
            open.set(open.get() + cost);
            self.most_bytes.set(self.most_bytes.get().max(open.get()));
            self.runtime.schedule(pause, move || {
                open.set(open.get() - cost);
                sender.send(drive, answer(request));
            });
        }
        replies
    }

    fn call(&self, from: NodeIndex, call: Call) -> LocalBoxFuture<'static, CallAnswer> {
        assert_eq!(from, NodeIndex(0));
        let said = format!("{call:?}");
        let clock = self.runtime.clone();
        async move {
            if call == SLOW_CALL {
                clock.sleep(10 * SILENCE_MAX).await;
            }
            CallAnswer::Refused(said)
        }
        .boxed_local()
    }
}

/// A reply derived from the request, so that the client can verify that the request arrived intact.
fn answer(request: Request) -> Reply {
    match request {
        // Payload 0 simulates a full drive.
        Request::StageOpen { payload: PayloadId(0), .. } => {
            Reply::Failed(Error::Full { free_bytes: 0, capacity_bytes: 1 })
        }
        Request::StageOpen { length_blocks: 2, .. } | Request::StageWrite { run: 0, .. } => {
            Reply::Done
        }
        Request::StageSeal { payload } => Reply::Holds(vec![true; payload.0 as usize]),
        Request::StageWhole { .. } | Request::Unsettled { .. } | Request::Status => Reply::Done,
        Request::StageWrite { payload, run, buffer } => {
            assert!(buffer.iter().all(|byte| *byte == payload.0 as u8), "bytes of its own");
            Reply::Holds(vec![true; run as usize])
        }
        Request::ReadRun { payload, blocks, .. } => {
            let mut buffer = Buffer::zeroed(BlockCount(blocks));
            buffer.fill(payload.0 as u8);
            let checksums = vec![payload.0 as u64; blocks as usize].into();
            Reply::Run(RunRead { buffer, data_start_blocks: 0, checksums, crcs: None })
        }
        other => panic!("nobody asks {other:?}"),
    }
}

fn identity(this: u16) -> Identity {
    Identity {
        this: NodeIndex(this),
        versions: Versions::SUPPORTED,
        topology: [1; 32],
        views: Default::default(),
        deployment: Some(DeploymentId(1)),
        secret: Secret::new([2; 32]),
    }
}

#[derive(Clone)]
struct World {
    network: Rc<Network>,
    peers: Peers<SimRuntime, SimDial>,
    client: SimRuntime,
    server: SimRuntime,
    /// The peak of outstanding request bytes at the drives.
    most_bytes: Rc<Cell<u64>>,
    dial: SimDial,
    reach: Reachability,
}

fn world(simulation: &Simulation, theirs: Identity) -> World {
    let (client, server) = (simulation.group(), simulation.group());
    let network = Rc::new(Network {
        runtime: client.clone(),
        cut_ppm: Cell::new(0),
        flip_ppm: Cell::new(0),
        stall_ppm: Cell::new(0),
        refuses: Cell::new(false),
        is_cut: Cell::new(false),
        dialed: Cell::new(0),
    });
    let most_bytes = Rc::new(Cell::new(0));
    let service = Drives {
        runtime: server.clone(),
        open_bytes: Rc::default(),
        most_bytes: most_bytes.clone(),
    };
    let dial = SimDial {
        network: network.clone(),
        server: server.clone(),
        service: Rc::new(service),
        theirs: Rc::new(RefCell::new(theirs)),
    };
    let reach = Reachability::new(2);
    let peers = Peers::new(client.clone(), dial.clone(), identity(0), reach.clone(), false);
    peers.connect_all(&ChannelKind::ALL);
    World { network, peers, client, server, most_bytes, dial, reach }
}

impl World {
    /// Another core of the same client node.
    fn another_core(&self) -> Self {
        let (client, reach) = (self.client.clone(), self.reach.clone());
        let peers = Peers::new(client, self.dial.clone(), identity(0), reach, false);
        peers.connect_all(&ChannelKind::ALL);
        Self { peers, ..self.clone() }
    }

    /// Sends requests to three drives and checks the replies. Returns how many succeeded.
    async fn ask(&self, number: u8) -> usize {
        self.ask_by(number, Replies::expect).await
    }

    /// Like [`Self::ask`], but the requests wait for an unreachable node instead of failing.
    async fn send_required(&self, number: u8) -> usize {
        self.ask_by(number, Replies::need).await
    }

    async fn ask_by(&self, number: u8, expect: fn(usize) -> (ReplySender, Replies)) -> usize {
        let payload = PayloadId(u128::from(number));
        let mut buffer = Buffer::zeroed(BlockCount(1 + u64::from(number % 5)));
        buffer.fill(number);
        let buffer = SharedBuffer::from(buffer);
        let requests = vec![
            (DriveIndex(0), Request::StageWrite { payload, run: 3, buffer }),
            (DriveIndex(1), Request::ReadRun { payload, first_block: 0, blocks: 7, keeps: true }),
            (DriveIndex(5), Request::ReadRun { payload, first_block: 0, blocks: 1, keeps: true }),
        ];
        let (sender, mut replies) = expect(requests.len());
        self.peers.ask(NodeIndex(1), SetIndex(0), requests, sender);
        let mut answered = Vec::new();
        let mut done = 0;
        while let Some((drive, reply)) = replies.next().await {
            assert!(!answered.contains(&drive), "a second answer");
            answered.push(drive);
            match reply {
                Reply::Failed(Error::Unavailable { .. }) => continue,
                Reply::Holds(held) => assert_eq!((drive.0, held.len()), (0, 3)),
                Reply::Run(run) => {
                    assert_eq!(
                        run.crcs,
                        Some(basalt_engine::checksum::block_crcs(&run.buffer).collect())
                    );
                    let blocks = if drive.0 == 1 { 7 } else { 1 };
                    assert_eq!(run.checksums.len(), blocks);
                    assert!(run.buffer.iter().all(|byte| *byte == number));
                }
                other => panic!("nobody said {other:?}"),
            }
            done += 1;
        }
        done
    }
}

#[test]
#[ignore = "slow"]
fn every_request_ends_and_a_healthy_network_loses_nothing() {
    check_seeds(
        "-p basalt-net every_request_ends_and_a_healthy_network_loses_nothing",
        300,
        |seed| {
            let simulation = Simulation::new(seed);
            let world = Rc::new(world(&simulation, identity(1)));
            let client = world.client.clone();
            let (ended, asked) = (Rc::new(Cell::new(0)), 60);
            let (network, connect_error) = (world.network.clone(), seed % 4);
            simulation.block_on(&client.clone(), {
                let (world, ended) = (world.clone(), ended.clone());
                async move {
                    world.client.sleep(Duration::from_millis(200)).await;
                    assert!(world.peers.is_connected(NodeIndex(1)));
                    network.cut_ppm.set(if connect_error == 1 { 10_000 } else { 0 });
                    network.flip_ppm.set(if connect_error == 2 { 10_000 } else { 0 });
                    network.stall_ppm.set(if connect_error == 3 { 3_000 } else { 0 });
                    for number in 0..asked {
                        let (world, ended) = (world.clone(), ended.clone());
                        client.spawn(async move {
                            let done = world.ask(number).await;
                            assert!(connect_error != 0 || done == 3, "lost in a sound network");
                            ended.set(ended.get() + 1);
                        });
                        let pause = client.delay(Duration::ZERO..Duration::from_millis(60));
                        client.sleep(pause).await;
                    }
                    client.sleep(Duration::from_secs(10)).await;
                    for ppm in [&network.cut_ppm, &network.flip_ppm, &network.stall_ppm] {
                        ppm.set(0);
                    }
                    client.sleep(Duration::from_secs(10)).await;
                    assert_eq!(ended.get(), asked, "somebody waits for ever");
                    assert_eq!(world.ask(7).await, 3, "nothing is wrong any more");
                    if connect_error == 0 {
                        assert_eq!(world.network.dialed.get(), 3, "one connection for each lane");
                        assert!(world.most_bytes.get() <= u64::from(CREDIT), "beyond its credit");
                    }
                }
            });
        },
    );
}

#[test]
fn requests_fail_without_a_connection_and_succeed_once_connected() {
    let simulation = Simulation::new(1);
    let world = Rc::new(world(&simulation, identity(1)));
    world.network.refuses.set(true);
    simulation.block_on(&world.client.clone(), async move {
        world.client.sleep(Duration::from_secs(1)).await;
        assert_eq!(world.ask(1).await, 0);
        assert_eq!(world.peers.call(NodeIndex(1), &Call::Identify { ticket: 4 }).await, None);
        assert_eq!(world.peers.connect_error(NodeIndex(1)).as_deref(), Some("connection refused"));
        world.network.refuses.set(false);
        world.client.sleep(Duration::from_secs(2)).await;
        assert_eq!(world.ask(1).await, 3);
        let answer = world.peers.call(NodeIndex(1), &Call::Identify { ticket: 4 }).await;
        assert_eq!(answer, Some(CallAnswer::Refused("Identify { ticket: 4 }".to_owned())));
        assert_eq!(world.peers.connect_error(NodeIndex(1)), None);
    });
}

#[test]
fn mismatched_nodes_report_the_reason_and_never_connect() {
    let other_secret = Identity { secret: Secret::new([9; 32]), ..identity(1) };
    let other_topology = Identity { topology: [9; 32], ..identity(1) };
    for (theirs, expected) in [(other_secret, "password"), (other_topology, "arguments")] {
        let simulation = Simulation::new(1);
        let world = world(&simulation, theirs);
        simulation.block_on(&world.client.clone(), async move {
            world.client.sleep(Duration::from_secs(3)).await;
            let connect_error = world.peers.connect_error(NodeIndex(1)).expect("it is told");
            assert!(connect_error.contains(expected), "{connect_error}");
            assert_eq!(world.ask(1).await, 0);
        });
    }
}

#[test]
fn requests_to_a_hung_node_fail_quickly() {
    let simulation = Simulation::new(5);
    let world = Rc::new(world(&simulation, identity(1)));
    simulation.block_on(&world.client.clone(), async move {
        let clock = world.client.clone();
        clock.sleep(Duration::from_secs(1)).await;
        world.network.stall_ppm.set(1_000_000);
        let asked = clock.now();
        assert_eq!(world.ask(1).await, 0);
        let waited = clock.now().since(asked);
        assert!(waited < SUSPECT_AFTER + 2 * SUSPICION_CHECK_INTERVAL, "{waited:?}");
        let asked = clock.now();
        assert_eq!(world.ask(2).await, 0);
        assert_eq!(clock.now(), asked, "it is suspect");
    });
}

#[test]
fn replies_that_arrive_while_a_core_is_paused_are_not_lost() {
    check_seeds(
        "-p basalt-net replies_that_arrive_while_a_core_is_paused_are_not_lost",
        50,
        |seed| {
            let simulation = Simulation::new(seed);
            let world = Rc::new(world(&simulation, identity(1)));
            let outside = simulation.group();
            simulation.block_on(&outside.clone(), async move {
                outside.sleep(Duration::from_secs(1)).await;
                let done = Rc::new(Cell::new(0));
                let (asking, sum) = (world.clone(), done.clone());
                world.client.spawn(async move { sum.set(asking.ask(1).await) });
                outside.sleep(outside.delay(Duration::ZERO..Duration::from_millis(10))).await;
                world.client.pause();
                // The server's own timeout is unchanged, so the pause must stay below it.
                outside.sleep(outside.delay(SUSPECT_AFTER..2 * SUSPECT_AFTER)).await;
                world.client.resume();
                outside.sleep(Duration::from_secs(1)).await;
                assert_eq!(done.get(), 3, "the other node was taken for silent");
                assert_eq!(world.network.dialed.get(), 3, "a sound connection was cut");
            });
        },
    );
}

#[test]
fn a_required_request_waits_until_its_node_is_back() {
    check_seeds("-p basalt-net a_required_request_waits_until_its_node_is_back", 50, |seed| {
        let simulation = Simulation::new(seed);
        let world = Rc::new(world(&simulation, identity(1)));
        simulation.block_on(&world.client.clone(), async move {
            let clock = world.client.clone();
            clock.sleep(Duration::from_secs(1)).await;
            // In half of the cases the pause is long enough for the channel to be closed as silent.
            let (silent, away) = (2 * SUSPECT_AFTER, RECONNECT_WAIT_MAX - SUSPECT_AFTER);
            let pause = clock.delay(silent..away);
            world.server.pause();
            clock.schedule(pause, {
                let server = world.server.clone();
                move || server.resume()
            });
            clock.sleep(SUSPECT_AFTER + 2 * SUSPICION_CHECK_INTERVAL).await;
            let asked = clock.now();
            assert_eq!(world.ask(1).await, 0);
            assert_eq!(clock.now(), asked, "who can do without it does not wait");
            assert_eq!(world.send_required(2).await, 3);
            let waited = clock.now().since(asked);
            assert!(waited < RECONNECT_WAIT_MAX, "{waited:?}");
        });
    });
}

#[test]
fn no_protocol_step_waits_for_the_pages_of_background_work() {
    let simulation = Simulation::new(1);
    let world = world(&simulation, identity(1));
    simulation.block_on(&world.client.clone(), async move {
        world.client.sleep(Duration::from_secs(1)).await;
        let ask = |request| {
            let (sender, replies) = Replies::expect(1);
            world.peers.ask(NodeIndex(1), SetIndex(0), vec![(DriveIndex(0), request)], sender);
            replies
        };
        // The credit suffices for only a few pages at a time.
        let page = |_| ask(Request::Unsettled { after: None, limit: 2000 });
        let mut pages = Vec::from_iter((0..50).map(page));
        assert!(matches!(ask(Request::Status).next().await, Some((_, Reply::Done))));
        assert!(pages[49].next().now_or_never().is_none(), "the step has waited for all pages");
        for page in &mut pages {
            assert!(matches!(page.next().await, Some((_, Reply::Done))));
        }
    });
}

fn read_blocks(world: &World, drives: &[DriveIndex], blocks: u64) -> Replies {
    let (sender, replies) = Replies::expect(drives.len());
    let read = |drive: &DriveIndex| {
        (*drive, Request::ReadRun { payload: PayloadId(1), first_block: 0, blocks, keeps: true })
    };
    world.peers.ask(NodeIndex(1), SetIndex(0), drives.iter().map(read).collect(), sender);
    replies
}

#[test]
fn no_request_waits_for_the_credit_that_a_hung_drive_holds() {
    // The last size exceeds the whole credit.
    for blocks in [1, 5, 30] {
        let simulation = Simulation::new(1);
        let world = world(&simulation, identity(1));
        simulation.block_on(&world.client.clone(), async move {
            world.client.sleep(Duration::from_secs(1)).await;
            let read = |_| read_blocks(&world, &[DriveIndex(0), HUNG_DRIVE], blocks);
            let (began, mut batches) = (world.client.now(), Vec::from_iter((0..30).map(read)));
            for replies in &mut batches {
                assert!(matches!(replies.next().await, Some((DriveIndex(0), Reply::Run(_)))));
            }
            assert!(world.client.now().since(began) < HANG, "{blocks} blocks");
            for replies in &mut batches {
                assert!(matches!(replies.next().await, Some((HUNG_DRIVE, Reply::Run(_)))));
            }
        });
    }
}

#[test]
fn small_requests_to_other_drives_do_not_starve_a_large_one() {
    let simulation = Simulation::new(1);
    let world = world(&simulation, identity(1));
    simulation.block_on(&world.client.clone(), async move {
        world.client.sleep(Duration::from_secs(1)).await;
        let small = |at: u8| read_blocks(&world, &[DriveIndex(1 + at % 14)], 1);
        let _earlier = Vec::from_iter((0..28).map(small));
        let mut large = read_blocks(&world, &[DriveIndex(0)], 30);
        let mut later = Vec::from_iter((0..250).map(small));
        assert!(matches!(large.next().await, Some((_, Reply::Run(_)))));
        let overtaking = later.iter_mut().filter_map(|it| it.next().now_or_never()).count();
        assert!(overtaking < 100, "{overtaking} later requests were answered first");
    });
}

/// A starting node accepts connections before it has opened its drives, and closes them once it is
/// ready to serve.
#[test]
fn a_needed_request_is_held_while_the_node_is_starting() {
    let simulation = Simulation::new(1);
    let world = Rc::new(world(&simulation, Identity { deployment: None, ..identity(1) }));
    simulation.block_on(&world.client.clone(), async move {
        let clock = world.client.clone();
        clock.sleep(Duration::from_millis(200)).await;
        assert_eq!(world.ask(1).await, 0, "nothing is sent to its drives");
        assert!(world.peers.call(NodeIndex(1), &Call::Describe).await.is_some());
        let starting = async {
            clock.sleep(Duration::from_secs(1)).await;
            world.network.cut_ppm.set(1_000_000);
            clock.sleep(Duration::from_millis(600)).await;
            world.dial.theirs.replace(identity(1));
            world.network.cut_ppm.set(0);
        };
        let insisting =
            async { (world.send_required(2).await, world.dial.theirs.borrow().deployment) };
        let ((), answered) = futures_util::join!(starting, insisting);
        assert_eq!(answered, (3, identity(1).deployment));
    });
}

#[test]
fn an_older_peer_stages_a_shard_in_three_steps() {
    let stage_whole = |newest| {
        let simulation = Simulation::new(3);
        let versions = Versions { newest, ..Versions::SUPPORTED };
        let world = world(&simulation, Identity { versions, ..identity(1) });
        simulation.block_on(&world.client.clone(), async move {
            let request = |drive: u8| {
                let (payload, operation) = (PayloadId(drive.into()), OperationId(1));
                let key = Key::new(Keyspace::Objects, Incarnation(1), b"key");
                let buffer = Buffer::zeroed(BlockCount(3)).into();
                (DriveIndex(drive), Request::StageWhole { payload, key, operation, buffer })
            };
            // The requests wait for the connection, so they are made before a version is
            // negotiated.
            let (sender, mut replies) = Replies::need(3);
            world.peers.ask(NodeIndex(1), SetIndex(0), (0..3).map(request).collect(), sender);
            let mut all = BTreeMap::new();
            while let Some((drive, reply)) = replies.next().await {
                assert!(all.insert(drive, reply).is_none(), "a second reply");
            }
            Vec::from_iter(all.into_values())
        })
    };
    assert!(matches!(stage_whole(VERSION)[..], [Reply::Done, Reply::Done, Reply::Done]));
    for version in [7, 10] {
        let replies = stage_whole(version);
        let [Reply::Failed(Error::Full { .. }), Reply::Holds(one), Reply::Holds(two)] =
            &replies[..]
        else {
            panic!("not the replies to one failed open and two seals: {replies:?}")
        };
        assert_eq!((one.len(), two.len()), (1, 2));
    }
}

#[test]
fn required_requests_stop_waiting_for_a_dead_node() {
    let simulation = Simulation::new(3);
    let world = Rc::new(world(&simulation, identity(1)));
    simulation.block_on(&world.client.clone(), async move {
        let clock = world.client.clone();
        clock.sleep(Duration::from_secs(1)).await;
        world.network.refuses.set(true);
        world.server.stop();
        let died = clock.now();
        assert_eq!(world.send_required(1).await, 0);
        let waited = clock.now().since(died);
        assert!(
            waited < SUSPECT_AFTER + RECONNECT_WAIT_MAX + 3 * SUSPICION_CHECK_INTERVAL,
            "{waited:?}"
        );
        clock.sleep(RECONNECT_WAIT_MAX).await;
        let asked = clock.now();
        assert_eq!(world.send_required(2).await, 0);
        assert_eq!(clock.now(), asked, "it was given up");
    });
}

#[test]
fn when_one_core_reconnects_to_a_node_all_cores_do() {
    check_seeds("-p basalt-net when_one_core_reconnects_to_a_node_all_cores_do", 200, |seed| {
        let simulation = Simulation::new(seed);
        let one = Rc::new(world(&simulation, identity(1)));
        simulation.block_on(&one.client.clone(), async move {
            let clock = one.client.clone();
            clock.sleep(clock.delay(Duration::ZERO..Duration::from_secs(1))).await;
            let other = one.another_core();
            clock.sleep(Duration::from_secs(1)).await;
            one.network.is_cut.set(true);
            one.network.stall_ppm.set(1_000_000);
            clock.sleep(clock.delay(3 * RECONNECT_WAIT_MAX..4 * RECONNECT_WAIT_MAX)).await;
            assert_eq!(
                (one.send_required(1).await, other.send_required(1).await),
                (0, 0),
                "both gave it up"
            );
            one.network.is_cut.set(false);
            one.network.stall_ppm.set(0);
            let node = NodeIndex(1);
            while !one.peers.is_connected(node) && !other.peers.is_connected(node) {
                clock.sleep(Duration::from_millis(1)).await;
            }
            let back = clock.now();
            assert_eq!((one.send_required(2).await, other.send_required(2).await), (3, 3));
            let waited = clock.now().since(back);
            assert!(waited < 3 * SUSPICION_CHECK_INTERVAL, "{waited:?}");
        });
    });
}
