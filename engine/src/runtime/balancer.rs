//! Balances connections across cores.
//!
//! The kernel assigns a new connection to the core whose CPU handles its packets, or by hash,
//! regardless of load. With a single-queue network card, one core would get them all. A core
//! therefore keeps an accepted connection only while it has no more than its share, which avoids
//! moving packets between CPUs. Otherwise it passes the connection to the core with the fewest.
//!
//! If the card has a queue for nearly every core, its hash already spreads the connections. Each
//! then goes to the core of its queue, which may have up to twice as many as the core with the
//! fewest. That bound keeps a few large transfers from sharing a core while others are idle.
//!
//! A *spared* core passes on every connection while any other core is serving.
//!
//! Each *class* of connections is balanced by itself, so that idle connections of one class do not
//! push the busy ones of another onto a few cores. A connection counts towards its core until its
//! stream is dropped, or until its first bytes show another class and it is assigned again.

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use super::CoreRuntime;
use super::affinity::CoreId;
use super::core_queue::{CoreReceiver, Outbox, outbox};
use super::net::{ConnectionCountGuard, TcpStream};

/// A core keeps what it accepts while it has at most one in this many more than the core with the fewest.
const SLACK: u32 = 8;
/// The same for the core of a connection's receive queue.
const QUEUE_CORE_SLACK: u32 = 1;
/// Connections on their way to one core.
const QUEUE: usize = 1024;
/// In place of a count: the core does not serve yet.
const ABSENT: u32 = u32::MAX;

/// The open connections of a node, by class and core. Clones share them.
#[derive(Clone)]
pub struct ConnectionCounts(Arc<[Arc<[AtomicU32]>]>);

impl ConnectionCounts {
    /// The connections of each core that serves.
    pub fn by_core(&self) -> impl Iterator<Item = (CoreId, u32)> {
        (0..self.0[0].len()).filter_map(|core| {
            let counts = self.0.iter().map(|class| class[core].load(Ordering::Relaxed));
            let sum = counts.map(|open| (open != ABSENT).then_some(open)).sum::<Option<u32>>();
            Some((CoreId(core as u16), sum?))
        })
    }
}

/// Assigns connections to cores. A `T` moves with each.
pub struct ConnectionBalancer<T> {
    counts: ConnectionCounts,
    is_spared: Arc<[bool]>,
    queue_cores: Arc<BTreeMap<usize, usize>>,
    handoffs: Outbox<ConnectionHandoff<T>>,
}

/// A connection on its way to another core.
pub struct ConnectionHandoff<T> {
    socket: OwnedFd,
    place: ConnectionCountGuard,
    state: T,
}

impl<T: Send + 'static> ConnectionBalancer<T> {
    /// Creates the balancer and each core's receiver. `queue_cores` maps the CPUs of receive
    /// queues to their cores, and is empty if there are too few queues to follow.
    pub fn new(
        cores: u16,
        classes: usize,
        spared: &[CoreId],
        queue_cores: &BTreeMap<usize, usize>,
    ) -> (Self, Vec<CoreReceiver<ConnectionHandoff<T>>>) {
        let (handoffs, receivers) = outbox(cores, QUEUE);
        let class = |_| (0..cores).map(|_| AtomicU32::new(ABSENT)).collect();
        let counts = ConnectionCounts((0..classes).map(class).collect());
        let is_spared = (0..cores).map(|core| spared.contains(&CoreId(core))).collect();
        (
            Self { counts, is_spared, queue_cores: Arc::new(queue_cores.clone()), handoffs },
            receivers,
        )
    }

    pub fn counts(&self) -> &ConnectionCounts {
        &self.counts
    }

    /// Makes this core take connections. `serve` gets those that other cores assign to it, and must
    /// spawn rather than block.
    pub fn attach(
        &self,
        runtime: &CoreRuntime,
        receiver: CoreReceiver<ConnectionHandoff<T>>,
        serve: impl Fn(TcpStream, T) + 'static,
    ) {
        receiver.attach(runtime, move |ConnectionHandoff { socket, place, state }| {
            match TcpStream::from_handoff(socket, place) {
                Ok(stream) => serve(stream, state),
                Err(error) => {
                    tracing::debug!(%error, "a connection closed during hand-off to another core")
                }
            }
        });
        for class in self.counts.0.iter() {
            class[usize::from(runtime.core().0)].store(0, Ordering::Relaxed);
        }
    }

    fn load(&self, class: usize, core: usize) -> u32 {
        let open = &self.counts.0[class][core];
        if self.is_spared[core] { ABSENT } else { open.load(Ordering::Relaxed) }
    }

    /// The core for a connection that `own` accepted, and the load that it had. Older kernels choose
    /// the listener by hash, so `own` need not be the core on `incoming_cpu`.
    fn core_for(&self, class: usize, own: usize, incoming_cpu: Option<usize>) -> (usize, u32) {
        let loads = Vec::from_iter((0..self.is_spared.len()).map(|core| self.load(class, core)));
        let (preferred, slack) = match incoming_cpu.and_then(|cpu| self.queue_cores.get(&cpu)) {
            Some(&core) if loads[core] != ABSENT => (core, QUEUE_CORE_SLACK),
            _ => (own, SLACK),
        };
        let core = choose(preferred, slack, |core| loads[core], loads.len());
        (core, loads[core])
    }

    /// Counts a connection for its core. If another core has just chosen the same, it chooses again.
    fn reserve(
        &self,
        class: usize,
        own: usize,
        incoming_cpu: Option<usize>,
    ) -> (usize, ConnectionCountGuard) {
        loop {
            let (core, load) = self.core_for(class, own, incoming_cpu);
            let (place, before) = ConnectionCountGuard::take(&self.counts.0[class], core);
            if before <= load {
                return (core, place);
            }
        }
    }

    /// Gives a connection of the attached core `own` to its core, or back if that is `own`.
    pub fn assign(
        &self,
        class: usize,
        own: CoreId,
        mut stream: TcpStream,
        mut state: T,
    ) -> Option<(TcpStream, T)> {
        let own = usize::from(own.0);
        let (core, mut place) = self.reserve(class, own, stream.incoming_cpu().ok());
        if core != own {
            if let Ok(socket) = stream.socket() {
                let core = CoreId(u16::try_from(core).expect("the number of a core"));
                match self.handoffs.post(core, ConnectionHandoff { socket, place, state }) {
                    Ok(()) => return None,
                    Err(refused) => state = refused.state,
                }
            }
            (place, _) = ConnectionCountGuard::take(&self.counts.0[class], own);
        }
        stream.count(place);
        Some((stream, state))
    }
}

/// Returns `own`, or the core with the fewest connections if `own` has too many.
fn choose(own: usize, slack: u32, open: impl Fn(usize) -> u32, cores: usize) -> usize {
    // Of several with the fewest, each core begins with its neighbour.
    let others = (own..own + cores).map(|core| core % cores);
    let least = others.min_by_key(|core| open(*core)).expect("there is a core");
    if open(own) <= open(least).saturating_add(open(least) / slack) { own } else { least }
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;
    use std::sync::Mutex;
    use std::time::Duration;

    use super::*;
    use crate::runtime::net::Listener;
    use crate::runtime::tests::{HANG_TIMEOUT, on_one_core, reserve_port};
    use crate::runtime::{Options, start};
    use crate::seam::Clock;

    #[test]
    fn no_core_gets_much_more_than_its_share_wherever_connections_arrive() {
        for cores in [1, 2, 3, 8, 64] {
            for arriving in [1, 2, cores].map(|arriving: usize| arriving.min(cores)) {
                let mut open = vec![0u32; cores];
                for connection in 0..cores * 40 {
                    let own = connection * 7 % arriving;
                    let core = choose(own, SLACK, |core| open[core], cores);
                    open[core] += 1;
                    let total: u32 = open.iter().sum();
                    let most = *open.iter().max().expect("a core");
                    // One more than the average is nobody's fault.
                    let bound =
                        (total as f64 / cores as f64 * 1.3).max(total as f64 / cores as f64 + 1.0);
                    assert!(f64::from(most) <= bound, "{open:?}, arriving at {arriving}");
                }
            }
        }
    }

    #[test]
    fn a_core_keeps_the_connections_it_accepts_unless_it_exceeds_its_share() {
        let open = [17, 16, 16, 20];
        assert_eq!(choose(0, SLACK, |core| open[core], 4), 0);
        assert_eq!(choose(3, SLACK, |core| open[core], 4), 1);
        let absent = [3, ABSENT, ABSENT];
        assert_eq!(choose(0, SLACK, |core| absent[core], 3), 0);
    }

    #[test]
    fn a_spared_core_serves_only_while_no_other_does() {
        let (balancer, _) = ConnectionBalancer::<()>::new(3, 1, &[CoreId(0)], &BTreeMap::new());
        let chosen = |own| balancer.core_for(0, own, None).0;
        balancer.counts.0[0][0].store(0, Ordering::Relaxed);
        assert_eq!(chosen(0), 0);
        balancer.counts.0[0][2].store(500, Ordering::Relaxed);
        assert_eq!([chosen(0), chosen(2)], [2, 2]);
    }

    #[test]
    fn a_connection_goes_to_its_receive_queues_core_up_to_twice_the_lowest_load() {
        let (balancer, _) = ConnectionBalancer::<()>::new(3, 1, &[], &[(7, 1)].into());
        for (loads, cpu, expected) in [
            ([10, 20, 10], 7, 1),
            ([11, 21, 10], 7, 2),
            ([1, 1, 0], 7, 2),
            ([12, 20, 10], 5, 2),
            ([10, ABSENT, 10], 7, 0),
        ] {
            for (open, load) in balancer.counts.0[0].iter().zip(loads) {
                open.store(load, Ordering::Relaxed);
            }
            assert_eq!(balancer.core_for(0, 0, Some(cpu)).0, expected, "{loads:?}, CPU {cpu}");
        }
    }

    #[test]
    fn simultaneous_connections_get_a_core_each_whatever_other_classes_have() {
        const CORES: u16 = 31;
        let (balancer, _) = ConnectionBalancer::<()>::new(CORES, 2, &[], &BTreeMap::new());
        for (core, (ours, others)) in
            balancer.counts.0[0].iter().zip(&*balancer.counts.0[1]).enumerate()
        {
            ours.store(0, Ordering::Relaxed);
            others.store(core as u32 % 7, Ordering::Relaxed);
        }
        for _ in 0..200 {
            let places = std::thread::scope(|scope| {
                let accept = || Vec::from_iter((0..10).map(|_| balancer.reserve(0, 0, None)));
                [(); 3].map(|()| scope.spawn(accept)).map(|thread| thread.join().unwrap())
            });
            let cores =
                std::collections::BTreeSet::from_iter(places.iter().flatten().map(|it| it.0));
            assert_eq!(cores.len(), 30);
        }
    }

    /// On loopback, the sender's CPU processes a packet.
    #[test]
    fn the_kernel_names_the_cpu_that_decides_the_hand_off() {
        on_one_core(|runtime| async move {
            let (balancer, _receivers) =
                ConnectionBalancer::new(2, 1, &[], &[(runtime.core.cpu, 1)].into());
            balancer.counts.0[0].iter().for_each(|open| open.store(0, Ordering::Relaxed));
            let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
            let address = listener.local_addr().expect("an address");
            let _client = std::net::TcpStream::connect(address).expect("connected");
            let (socket, _) = listener.accept().expect("accepted");
            let (uncounted, _) = ConnectionCountGuard::take(&Arc::from([AtomicU32::new(0)]), 0);
            let stream = TcpStream::from_handoff(socket.into(), uncounted).expect("a stream");
            assert!(balancer.assign(0, CoreId(0), stream, ()).is_none());
            assert_eq!([balancer.load(0, 0), balancer.load(0, 1)], [0, 1]);
        });
    }

    /// All connections come from one processor, as those of a network card with one queue do.
    #[test]
    fn connections_whose_packets_one_processor_handles_are_spread() {
        const CORES: u16 = 4;
        const CONNECTIONS: usize = 32;
        let (balancer, receivers) = ConnectionBalancer::new(CORES, 1, &[], &BTreeMap::new());
        let balancer = Arc::new(balancer);
        let receivers: Vec<_> = receivers.into_iter().map(Some).collect();
        let receivers = Arc::new(Mutex::new(receivers));
        // Every core binds the same port, so it has to be known before.
        let (_reserved, address) = reserve_port();
        let seen = balancer.clone();
        let counted = Arc::new(AtomicU32::new(0));
        let running = start(&Options::new(CORES, 1 << 20), move |runtime| {
            let (balancer, receivers) = (balancer.clone(), Arc::clone(&receivers));
            let counted = Arc::clone(&counted);
            async move {
                let core = usize::from(runtime.core().0);
                let receiver =
                    receivers.lock().expect("no panic")[core].take().expect("one for each");
                let served = Rc::new(std::cell::RefCell::new(Vec::new()));
                let kept = Rc::clone(&served);
                let serve = move |stream, ()| kept.borrow_mut().push(stream);
                let listener = Listener::bind(&runtime, address).expect("listening");
                balancer.attach(&runtime, receiver, serve.clone());
                let (assigning, own) = (Arc::clone(&balancer), runtime.core());
                listener.serve(&runtime, move |stream| {
                    if let Some((stream, ())) = assigning.assign(0, own, stream, ()) {
                        serve(stream, ());
                    }
                });
                while balancer.counts().by_core().count() < usize::from(CORES) {
                    runtime.sleep(Duration::from_millis(1)).await;
                }
                let all =
                    || balancer.counts().by_core().map(|(_, open)| open as usize).sum::<usize>();
                let mut clients = Vec::new();
                if core == 0 {
                    for _ in 0..CONNECTIONS {
                        let client = TcpStream::connect(address, HANG_TIMEOUT).await;
                        clients.push(client.expect("connected"));
                        // One at a time: cores that accept concurrently may choose the same target.
                        while all() < clients.len() {
                            runtime.sleep(Duration::from_millis(1)).await;
                        }
                    }
                }
                // Until every connection has arrived where it is served.
                let own = || balancer.counts().by_core().nth(core).map(|(_, open)| open as usize);
                while all() < CONNECTIONS || own() != Some(served.borrow().len()) {
                    runtime.sleep(Duration::from_millis(1)).await;
                }
                let open: Vec<u32> = balancer.counts().by_core().map(|(_, open)| open).collect();
                let most = *open.iter().max().expect("cores");
                let average = CONNECTIONS as f64 / f64::from(CORES);
                assert!(f64::from(most) <= 1.3 * average, "{open:?}");
                // Who ends takes its connections along, which the others still count.
                counted.fetch_add(1, Ordering::Relaxed);
                while counted.load(Ordering::Relaxed) < u32::from(CORES) {
                    runtime.sleep(Duration::from_millis(1)).await;
                }
            }
        });
        running.expect("cores start").join().expect("all were served");
        assert!(
            seen.counts().by_core().all(|(_, open)| open == 0),
            "what ended does not count any more"
        );
    }
}
