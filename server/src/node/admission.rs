//! Decides which connections a core serves.
//!
//! A client address gets at most four fifths of a core's connections. At a limit, a new connection
//! replaces the one that has been idle longest. If none is idle, the new one
//! is *pending*: it is asked to retry, unless it proves to be a peer. Pending connections are
//! bounded too, but a new one is never refused. It evicts the oldest one of the address that has
//! most, so a flood from some addresses cannot keep a peer out.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::rc::Rc;

use basalt_encoding::client_address::ClientAddress;
use basalt_engine::seam::Moment;
use futures_channel::oneshot;

/// What a connection takes beside the buffers that [`super::memory::Allowance`] grants.
pub(super) const CONNECTION_BYTES: u64 = 32 << 10;
const SERVED_MIN: u64 = 1024;
const SERVED_MAX: u64 = 5120;
const PENDING_MAX: usize = 256;
/// All cores of all peers may connect at the same moment.
const PENDING_PEERS_MAX: u64 = 1024;
const PENDING_PEERS_MIN: u64 = 32;

/// The connections that one core takes on a port.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Limits {
    served: usize,
    pending: usize,
}

impl Limits {
    /// For peers. A connection is pending until its handshake has succeeded.
    pub(super) fn of_peers(files: u64) -> Self {
        Self {
            served: 0,
            pending: (files / 8).clamp(PENDING_PEERS_MIN, PENDING_PEERS_MAX) as usize,
        }
    }

    /// For a core with `memory_bytes` for connections, which may open `files` descriptors. A quarter of these is left for
    /// drives, peers and outbound requests.
    pub(super) fn of_clients(memory_bytes: u64, files: u64) -> Self {
        let files = (files / 4 * 3).max(2);
        let pending = (files / 8).clamp(1, PENDING_MAX as u64);
        let served = (memory_bytes / CONNECTION_BYTES).clamp(SERVED_MIN, SERVED_MAX);
        Self { served: served.min(files - pending) as usize, pending: pending as usize }
    }

    fn per_client(self) -> usize {
        self.served - self.served / 5
    }
}

/// The open connections of one core. Clones share them.
#[derive(Clone)]
pub(super) struct Admissions(Rc<RefCell<Open>>);

struct Open {
    limits: Limits,
    served: usize,
    served_by: BTreeMap<ClientAddress, usize>,
    /// The served connections that close on request, by number.
    closable: BTreeMap<u64, Closable>,
    /// The numbers of those that were asked to. They no longer count as served.
    closing: BTreeSet<u64>,
    /// For each address, oldest first: a number that is unique, and what evicts the connection.
    pending: BTreeMap<ClientAddress, VecDeque<(u64, oneshot::Sender<()>)>>,
    last_number: u64,
}

struct Closable {
    client: ClientAddress,
    idle_since: Box<dyn Fn() -> Option<Moment>>,
    close: oneshot::Sender<()>,
}

/// Counts a connection until it is dropped.
pub(super) struct Slot {
    admissions: Admissions,
    client: ClientAddress,
    number: u64,
    is_served: bool,
}

/// Tells a connection that it has to close.
pub(super) struct Eviction(oneshot::Receiver<()>);

impl Eviction {
    /// Never returns once the connection's slot was dropped.
    pub(super) async fn happens(self) {
        if self.0.await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

impl Admissions {
    pub(super) fn new(limits: Limits) -> Self {
        let (served, served_by, closable, closing, pending, last_number) = Default::default();
        let open = Open { limits, served, served_by, closable, closing, pending, last_number };
        Self(Rc::new(RefCell::new(open)))
    }

    /// A slot for a connection that is served, if there is one. A trusted proxy may take all of them.
    pub(super) fn serve(&self, from: IpAddr, is_proxy: bool) -> Option<Slot> {
        let (mut open, client) = (self.0.borrow_mut(), ClientAddress::of(from));
        let of_client = open.served_by.get(&client).copied().unwrap_or(0);
        let has_its_share = of_client >= open.limits.per_client() && !is_proxy;
        if has_its_share || open.served >= open.limits.served {
            open.close_idle(has_its_share.then_some(client))?;
        }
        open.served += 1;
        *open.served_by.entry(client).or_default() += 1;
        open.last_number += 1;
        Some(Slot { admissions: self.clone(), client, number: open.last_number, is_served: true })
    }

    /// A slot for a pending connection.
    pub(super) fn hold(&self, from: IpAddr) -> (Slot, Eviction) {
        let (mut open, client) = (self.0.borrow_mut(), ClientAddress::of(from));
        if open.pending_count() >= open.limits.pending {
            open.evict();
        }
        open.last_number += 1;
        let (number, (evict, evicted)) = (open.last_number, oneshot::channel());
        open.pending.entry(client).or_default().push_back((number, evict));
        (Slot { admissions: self.clone(), client, number, is_served: false }, Eviction(evicted))
    }

    pub(super) fn count(&self) -> usize {
        let open = self.0.borrow();
        open.served + open.closing.len() + open.pending_count()
    }
}

impl Open {
    fn pending_count(&self) -> usize {
        self.pending.values().map(VecDeque::len).sum()
    }

    fn release(&mut self, client: ClientAddress) {
        self.served -= 1;
        let rest = self.served_by.remove(&client).expect("the slot was counted") - 1;
        self.served_by.extend((rest > 0).then_some((client, rest)));
    }

    /// Closes the connection that has been idle longest, of one client or of any.
    fn close_idle(&mut self, of: Option<ClientAddress>) -> Option<()> {
        let eligible =
            self.closable.iter().filter(|(_, it)| of.is_none_or(|client| client == it.client));
        let (_, number) =
            eligible.filter_map(|(number, it)| Some(((it.idle_since)()?, *number))).min()?;
        let Closable { client, close, .. } = self.closable.remove(&number)?;
        self.release(client);
        self.closing.insert(number);
        // The connection may have ended already.
        close.send(()).unwrap_or_default();
        Some(())
    }

    fn evict(&mut self) {
        let rank = |queue: &&mut VecDeque<(u64, _)>| {
            (queue.len(), queue.front().map(|(number, _)| std::cmp::Reverse(*number)))
        };
        let longest = self.pending.values_mut().max_by_key(rank);
        if let Some((_, evict)) = longest.and_then(VecDeque::pop_front) {
            // The connection may have ended already.
            evict.send(()).unwrap_or_default();
        }
    }
}

impl Slot {
    pub(super) fn is_served(&self) -> bool {
        self.is_served
    }

    /// Lets a new connection replace this one while `idle_since` returns a time.
    pub(super) fn yield_when_idle(
        &self,
        idle_since: impl Fn() -> Option<Moment> + 'static,
    ) -> Eviction {
        let ((close, closed), idle_since) = (oneshot::channel(), Box::new(idle_since));
        let closable = Closable { client: self.client, idle_since, close };
        self.admissions.0.borrow_mut().closable.insert(self.number, closable);
        Eviction(closed)
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut open = self.admissions.0.borrow_mut();
        if self.is_served {
            open.closable.remove(&self.number);
            if !open.closing.remove(&self.number) {
                open.release(self.client);
            }
            return;
        }
        let mut queue = open.pending.remove(&self.client).unwrap_or_default();
        queue.retain(|(other, _)| *other != self.number);
        open.pending.extend((!queue.is_empty()).then_some((self.client, queue)));
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    const LARGE: Limits = Limits { served: 5120, pending: 256 };

    fn address(host: u8) -> IpAddr {
        IpAddr::from([192, 0, 2, host])
    }

    fn take_all(admissions: &Admissions, host: u8, is_proxy: bool) -> Vec<Slot> {
        std::iter::from_fn(|| admissions.serve(address(host), is_proxy)).collect()
    }

    #[test]
    fn limits_follow_memory_and_file_descriptors() {
        assert_eq!(Limits::of_clients(512 << 20, 1 << 20), LARGE);
        assert_eq!(Limits::of_clients(64 << 20, 1 << 20), Limits { served: 2048, pending: 256 });
        assert_eq!(Limits::of_clients(16 << 20, 1 << 20), Limits { served: 1024, pending: 256 });
        assert_eq!(Limits::of_clients(512 << 20, 1024), Limits { served: 672, pending: 96 });
    }

    #[test]
    fn one_address_leaves_a_fifth_of_the_connections_to_others() {
        let admissions = Admissions::new(LARGE);
        let (first, second) = (take_all(&admissions, 1, false), take_all(&admissions, 2, false));
        assert_eq!((first.len(), second.len()), (4096, 1024));
        assert!(admissions.serve(address(3), true).is_none());
        drop((first, second));
        assert_eq!(admissions.count(), 0);
        assert_eq!(take_all(&admissions, 3, true).len(), 5120, "a trusted proxy has no share");
    }

    #[test]
    fn at_a_limit_the_longest_idle_connection_of_the_same_client_makes_room() {
        let admissions = Admissions::new(Limits { served: 5, pending: 1 });
        let (many, other) = (take_all(&admissions, 1, false), take_all(&admissions, 2, false));
        let idle = [None, Some(Moment(7)), Some(Moment(5)), None, Some(Moment(1))];
        let mut evictions =
            Vec::from_iter(many.iter().chain(&other).zip(idle).map(|(slot, since)| {
                Box::pin(slot.yield_when_idle(move || since).happens().fuse())
            }));
        let mut replacing = Vec::new();
        for (host, expected) in [(1, Some(2)), (1, Some(1)), (1, None), (3, Some(4)), (3, None)] {
            let slot = admissions.serve(address(host), false);
            let closed = evictions.iter_mut().position(|it| it.now_or_never().is_some());
            assert_eq!((closed, slot.is_some()), (expected, expected.is_some()));
            replacing.push(slot);
        }
        drop((many, other, replacing));
        assert_eq!(admissions.count(), 0);
    }

    #[test]
    fn a_flood_evicts_its_own_connections_and_not_the_handshake_of_a_peer() {
        let admissions = Admissions::new(LARGE);
        let (peer, peer_eviction) = admissions.hold(address(9));
        let flood: Vec<_> = (0..1000u32).map(|n| admissions.hold(address((n % 3) as u8))).collect();
        assert_eq!(admissions.count(), 256);
        let (slots, evictions): (Vec<_>, Vec<_>) = flood.into_iter().unzip();
        let evicted = evictions.into_iter().filter_map(|one| one.happens().now_or_never());
        assert_eq!(evicted.count(), 1000 - 255);
        drop(peer);
        assert_eq!(peer_eviction.happens().now_or_never(), None, "a trusted peer is never evicted");
        drop(slots);
        assert_eq!(admissions.count(), 0);
        assert!(admissions.0.borrow().pending.is_empty());
    }
}
