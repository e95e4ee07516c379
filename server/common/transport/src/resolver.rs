//! Resolves host names for one core.
//!
//! Invariant: a lookup that hangs delays only the callers that need its name. Each lookup has its own thread, and
//! concurrent callers share it, so an outage costs one thread per name and not one per request.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::handle::RuntimeHandle;
use basalt_engine::seam::{Clock, Moment, Spawn, SpawnBlocking};
use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, Shared};

/// How long a lookup may take before a peer's last known addresses are used instead.
const FALLBACK_DELAY: Duration = Duration::from_millis(100);

type HostAndPort = (String, u16);
type Lookup = LocalBoxFuture<'static, Result<Vec<SocketAddr>, String>>;

/// Clones share their lookups.
#[derive(Clone)]
pub struct Resolver(Rc<State>);

struct State {
    runtime: RuntimeHandle,
    look_up: Box<dyn Fn(HostAndPort) -> Lookup>,
    /// The running lookups, with their start times.
    running: RefCell<BTreeMap<HostAndPort, (Shared<Lookup>, Moment)>>,
    /// The last successful result for each peer; empty before the first one.
    peers: RefCell<BTreeMap<HostAndPort, Vec<SocketAddr>>>,
}

impl Resolver {
    /// Uses the system's resolver.
    pub fn new(runtime: RuntimeHandle) -> Self {
        Self::with_lookup(runtime.clone(), move |name| {
            ask_system(runtime.clone(), name).boxed_local()
        })
    }

    fn with_lookup(
        runtime: RuntimeHandle,
        look_up: impl Fn(HostAndPort) -> Lookup + 'static,
    ) -> Self {
        let (running, peers) = Default::default();
        Self(Rc::new(State { runtime, look_up: Box::new(look_up), running, peers }))
    }

    /// The current addresses of `host`, at least one.
    pub async fn resolve(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = host.parse::<IpAddr>() {
            return Ok(vec![(address, port).into()]);
        }
        self.join_or_start((host.to_owned(), port)).0.await.map_err(io::Error::other)
    }

    /// As [`Self::resolve`], but returns the last known addresses if the lookup is slow or fails. They may belong to
    /// another machine by now, which the peer handshake detects.
    pub async fn resolve_peer(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        let (name, clock) = ((host.to_owned(), port), &self.0.runtime);
        let known = self.0.peers.borrow_mut().entry(name.clone()).or_default().clone();
        if known.is_empty() {
            return self.resolve(host, port).await;
        }
        let (lookup, began) = self.join_or_start(name);
        let delay = FALLBACK_DELAY.saturating_sub(clock.now().since(began));
        match clock.timeout(delay, lookup).await {
            Some(Ok(current)) => Ok(current),
            _ => Ok(known),
        }
    }

    fn join_or_start(&self, name: HostAndPort) -> (Shared<Lookup>, Moment) {
        if let Some(running) = self.0.running.borrow().get(&name) {
            return running.clone();
        }
        let running = ((self.0.look_up)(name.clone()).shared(), self.0.runtime.now());
        self.0.running.borrow_mut().insert(name.clone(), running.clone());
        let (state, lookup) = (Rc::clone(&self.0), running.0.clone());
        // The task outlives callers that time out, so that their next attempt has the result.
        self.0.runtime.spawn(async move {
            let found = lookup.await;
            state.running.borrow_mut().remove(&name);
            if let (Ok(found), Some(known)) = (found, state.peers.borrow_mut().get_mut(&name)) {
                *known = found;
            }
        });
        running
    }
}

async fn ask_system(runtime: RuntimeHandle, name: HostAndPort) -> Result<Vec<SocketAddr>, String> {
    match runtime.spawn_blocking(move || name.to_socket_addrs().map(Vec::from_iter)).await.flatten()
    {
        Ok(found) if found.is_empty() => Err("the host name resolves to no address".to_owned()),
        found => found.map_err(|error| error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use basalt_engine::runtime::{Options, start};
    use basalt_engine::sim::Simulation;

    use super::*;

    const SLOW: Duration = Duration::from_secs(30);

    #[derive(Default)]
    struct NameServer {
        /// The delay of the next lookup, and the last byte of the address that it returns.
        next: Cell<(Duration, Option<u8>)>,
        lookups: Cell<u32>,
    }

    fn address(last: u8) -> Vec<SocketAddr> {
        vec![([192, 0, 2, last], 9000).into()]
    }

    fn run(test: impl AsyncFnOnce(&Resolver, &NameServer, &RuntimeHandle) + 'static) {
        let (simulation, server) = (Simulation::new(1), Rc::new(NameServer::default()));
        let group = simulation.group();
        let (clock, asked) = (group.clone(), Rc::clone(&server));
        let resolver = Resolver::with_lookup(group.clone().into(), move |_| {
            asked.lookups.update(|count| count + 1);
            let (clock, (delay, last)) = (clock.clone(), asked.next.get());
            Box::pin(async move {
                clock.sleep(delay).await;
                last.map(address).ok_or("no such name".to_owned())
            })
        });
        simulation
            .block_on(&group, async move { test(&resolver, &server, &resolver.0.runtime).await });
    }

    #[test]
    fn a_slow_name_has_one_lookup_and_delays_no_other_name() {
        run(async |resolver, server, clock| {
            let began = clock.now();
            server.next.set((SLOW, None));
            for _ in 0..20 {
                assert!(resolver.resolve("tier", 9000).now_or_never().is_none());
            }
            server.next.set((Duration::ZERO, Some(1)));
            assert_eq!(resolver.resolve("hook", 9000).await.unwrap(), address(1));
            assert_eq!(resolver.resolve("192.0.2.7", 9000).await.unwrap(), address(7));
            assert!(clock.now().since(began) < FALLBACK_DELAY);
            assert_eq!(server.lookups.get(), 2);
        });
    }

    #[test]
    fn a_peer_keeps_its_address_until_a_lookup_returns_another() {
        run(async |resolver, server, clock| {
            server.next.set((SLOW, Some(1)));
            assert!(resolver.resolve_peer("node", 9000).now_or_never().is_none());
            let fast = Duration::ZERO;
            for (delay, answer, expected) in
                [(fast, None, 1), (SLOW, Some(2), 1), (SLOW, None, 2), (fast, Some(3), 3)]
            {
                clock.sleep(2 * SLOW).await;
                server.next.set((delay, answer));
                let began = clock.now();
                assert_eq!(resolver.resolve_peer("node", 9000).await.unwrap(), address(expected));
                assert!(clock.now().since(began) < 2 * FALLBACK_DELAY);
            }
        });
    }

    #[test]
    fn other_services_never_get_an_outdated_address() {
        run(async |resolver, server, clock| {
            for answer in [Some(1), None, Some(2)] {
                server.next.set((SLOW, answer));
                assert_eq!(resolver.resolve("hook", 9000).await.ok(), answer.map(address));
                clock.sleep(SLOW).await;
            }
        });
    }

    #[test]
    fn the_system_resolves_localhost_and_rejects_an_invalid_name() {
        let core = start(&Options::new(1, 1 << 20), |runtime| async move {
            let resolver = Resolver::new(runtime.into());
            let local = resolver.resolve_peer("localhost", 9000).await.unwrap();
            assert!(
                local.iter().all(|one| one.ip().is_loopback() && one.port() == 9000),
                "{local:?}"
            );
            assert!(resolver.resolve("a\0b", 9000).await.is_err());
        });
        core.unwrap().join().unwrap();
    }
}
