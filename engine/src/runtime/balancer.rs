//! Balances connections across cores.
//!
//! The kernel assigns a new connection to the core whose CPU handles its packets, or by hash,
//! regardless of load. With a single-queue network card, one core would get them all. A core
//! therefore keeps an accepted connection only while it has no more than its share, which avoids
//! moving packets between CPUs. Otherwise it passes the connection to the core with the fewest.
//!
//! A *spared* core passes on every connection while any other core is serving.
//!
//! A connection counts towards its core until its stream is dropped, and never moves again.

use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use super::GlommioRuntime;
use super::affinity::CoreId;
use super::core_queue::{CoreReceiver, Outbox, outbox};
use super::net::{ConnectionCountGuard, Listener, ListenerHandle, TcpStream};

/// A core keeps what it accepts while it has at most one in this many more than the core with the fewest.
const SLACK: u32 = 8;
/// Connections on their way to one core.
const QUEUE: usize = 1024;
/// In place of a count: the core does not serve yet.
const ABSENT: u32 = u32::MAX;

/// The connections to one address, by core. All cores have a clone.
#[derive(Clone)]
pub struct ConnectionBalancer {
    open: Arc<[AtomicU32]>,
    is_spared: Arc<[bool]>,
    handoffs: Outbox<ConnectionHandoff>,
}

/// A connection on its way to another core.
pub struct ConnectionHandoff {
    socket: OwnedFd,
    place: ConnectionCountGuard,
}

impl ConnectionBalancer {
    /// Creates the balancer and each core's receiver.
    pub fn new(cores: u16, spared: &[CoreId]) -> (Self, Vec<CoreReceiver<ConnectionHandoff>>) {
        let (handoffs, receivers) = outbox(cores, QUEUE);
        let open = (0..cores).map(|_| AtomicU32::new(ABSENT)).collect();
        let is_spared = (0..cores).map(|core| spared.contains(&CoreId(core))).collect();
        (Self { open, is_spared, handoffs }, receivers)
    }

    /// Connections of each core that serves.
    pub fn open(&self) -> impl Iterator<Item = (CoreId, u32)> {
        let loads = self.open.iter().map(|open| open.load(Ordering::Relaxed));
        let loads = (0..).map(CoreId).zip(loads);
        loads.filter(|(_, open)| *open != ABSENT)
    }

    /// Calls `serve` with each connection assigned to this core, whichever core accepted it.
    /// `serve` must spawn rather than block.
    pub fn listen(
        &self,
        runtime: &GlommioRuntime,
        address: SocketAddr,
        receiver: CoreReceiver<ConnectionHandoff>,
        serve: impl Fn(TcpStream) + 'static,
    ) -> io::Result<ListenerHandle> {
        let listener = Listener::bind(runtime, address)?;
        let serve = Rc::new(serve);
        let serve_handoff = Rc::clone(&serve);
        receiver.attach(runtime, move |handoff: ConnectionHandoff| {
            match TcpStream::from_handoff(handoff.socket, handoff.place) {
                Ok(stream) => serve_handoff(stream),
                Err(error) => {
                    tracing::debug!(%error, "a connection closed during hand-off to another core")
                }
            }
        });
        let own = usize::from(runtime.core().0);
        self.open[own].store(0, Ordering::Relaxed);
        let balancer = self.clone();
        Ok(listener.serve(runtime, move |stream| {
            if let Some(stream) = balancer.hand_over(own, stream) {
                serve(stream);
            }
        }))
    }

    fn load(&self, core: usize) -> u32 {
        if self.is_spared[core] { ABSENT } else { self.open[core].load(Ordering::Relaxed) }
    }

    /// Gives a connection that `own` accepted to its core, or back if that is `own`.
    fn hand_over(&self, own: usize, mut stream: TcpStream) -> Option<TcpStream> {
        let core = choose(own, |core| self.load(core), self.open.len());
        if core != own
            && let Ok(socket) = stream.socket()
        {
            let handoff =
                ConnectionHandoff { socket, place: ConnectionCountGuard::take(&self.open, core) };
            let core = CoreId(u16::try_from(core).expect("the number of a core"));
            if self.handoffs.post(core, handoff).is_ok() {
                return None;
            }
        }
        stream.count(ConnectionCountGuard::take(&self.open, own));
        Some(stream)
    }
}

/// The core for a connection that `own` accepted.
fn choose(own: usize, open: impl Fn(usize) -> u32, cores: usize) -> usize {
    // Of several with the fewest, each core begins with its neighbour.
    let others = (own..own + cores).map(|core| core % cores);
    let least = others.min_by_key(|core| open(*core)).expect("there is a core");
    if open(own) <= open(least).saturating_add(open(least) / SLACK) { own } else { least }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;
    use std::time::Duration;

    use super::*;
    use crate::runtime::tests::{HANG_TIMEOUT, reserve_port};
    use crate::runtime::{Options, start};
    use crate::seam::Clock;

    #[test]
    fn no_core_gets_much_more_than_its_share_wherever_connections_arrive() {
        for cores in [1, 2, 3, 8, 64] {
            for arriving in [1, 2, cores].map(|arriving: usize| arriving.min(cores)) {
                let mut open = vec![0u32; cores];
                for connection in 0..cores * 40 {
                    let own = connection * 7 % arriving;
                    let core = choose(own, |core| open[core], cores);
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
    fn a_core_keeps_what_it_accepts_while_it_has_its_share() {
        let open = [17, 16, 16, 20];
        assert_eq!(choose(0, |core| open[core], 4), 0);
        assert_eq!(choose(3, |core| open[core], 4), 1);
        let absent = [3, ABSENT, ABSENT];
        assert_eq!(choose(0, |core| absent[core], 3), 0);
    }

    #[test]
    fn a_spared_core_serves_only_while_no_other_does() {
        let (balancer, _) = ConnectionBalancer::new(3, &[CoreId(0)]);
        let chosen = |own| choose(own, |core| balancer.load(core), 3);
        balancer.open[0].store(0, Ordering::Relaxed);
        assert_eq!(chosen(0), 0);
        balancer.open[2].store(500, Ordering::Relaxed);
        assert_eq!([chosen(0), chosen(2)], [2, 2]);
    }

    /// All connections come from one processor, as those of a network card with one queue do.
    #[test]
    fn connections_whose_packets_one_processor_handles_are_spread() {
        const CORES: u16 = 4;
        const CONNECTIONS: usize = 32;
        let (balancer, receivers) = ConnectionBalancer::new(CORES, &[]);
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
                let serve = move |stream| kept.borrow_mut().push(stream);
                balancer.listen(&runtime, address, receiver, serve).expect("listening");
                while balancer.open().count() < usize::from(CORES) {
                    runtime.sleep(Duration::from_millis(1)).await;
                }
                let all = || balancer.open().map(|(_, open)| open as usize).sum::<usize>();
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
                let own = || balancer.open().nth(core).map(|(_, open)| open as usize);
                while all() < CONNECTIONS || own() != Some(served.borrow().len()) {
                    runtime.sleep(Duration::from_millis(1)).await;
                }
                let open: Vec<u32> = balancer.open().map(|(_, open)| open).collect();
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
        assert!(seen.open().all(|(_, open)| open == 0), "what ended does not count any more");
    }
}
