//! The idle connections of one core: which one is reused, and which are closed.

use std::collections::VecDeque;
use std::time::Duration;

use basalt_engine::seam::Moment;

use super::url::Origin;

/// Below the 60 seconds after which common load balancers drop a connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Enough for all transfers to one replication target.
const IDLE_PER_ORIGIN_MAX: usize = 256;
const IDLE_MAX: usize = 1024;

/// Dropping a `C` closes it.
pub struct Pool<C> {
    /// The oldest first.
    idle: VecDeque<Idle<C>>,
}

struct Idle<C> {
    origin: Origin,
    expiry: Moment,
    connection: C,
}

impl<C> Default for Pool<C> {
    fn default() -> Self {
        Self { idle: VecDeque::new() }
    }
}

impl<C> Pool<C> {
    /// The connection to `origin` that was used last, so that surplus ones expire.
    pub fn take(&mut self, origin: &Origin) -> Option<C> {
        let at = self.idle.iter().rposition(|idle| idle.origin == *origin)?;
        self.idle.remove(at).map(|idle| idle.connection)
    }

    /// At a limit, the oldest connection makes room.
    pub fn put(&mut self, origin: Origin, connection: C, now: Moment) {
        let is_same = |idle: &Idle<C>| idle.origin == origin;
        if self.idle.iter().filter(|idle| is_same(idle)).count() >= IDLE_PER_ORIGIN_MAX {
            self.idle.iter().position(is_same).and_then(|oldest| self.idle.remove(oldest));
        } else if self.idle.len() >= IDLE_MAX {
            self.idle.pop_front();
        }
        self.idle.push_back(Idle { origin, expiry: now.plus(IDLE_TIMEOUT), connection });
    }

    /// Closes the connections that were idle for too long, and returns the time until the next one is.
    pub fn expire(&mut self, now: Moment) -> Option<Duration> {
        self.idle.retain(|idle| idle.expiry > now);
        self.idle.front().map(|idle| idle.expiry.since(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn origin(port: u16) -> Origin {
        Origin { is_secure: false, host: "a.test".to_owned(), port }
    }

    fn drain(pool: &mut Pool<usize>, port: u16) -> Vec<usize> {
        std::iter::from_fn(|| pool.take(&origin(port))).collect()
    }

    #[test]
    fn the_pool_is_bounded_for_each_origin_and_in_total() {
        let mut pool = Pool::default();
        (0..257).for_each(|number| pool.put(origin(1), number, Moment(0)));
        assert_eq!(pool.take(&Origin { is_secure: true, ..origin(1) }), None);
        assert_eq!(drain(&mut pool, 1), (1..257).rev().collect::<Vec<_>>());
        (0..1025).for_each(|port| pool.put(origin(port), port.into(), Moment(0)));
        let kept: Vec<usize> = (0..1025).flat_map(|port| drain(&mut pool, port)).collect();
        assert_eq!(kept, (1..1025).collect::<Vec<_>>());
    }

    #[test]
    fn idle_connections_expire() {
        let (mut pool, at) = (Pool::default(), |s| Moment(0).plus(Duration::from_secs(s)));
        pool.put(origin(1), 1, at(0));
        pool.put(origin(1), 2, at(10));
        assert_eq!(pool.expire(at(29)), Some(Duration::from_secs(1)));
        assert_eq!(pool.expire(at(30)), Some(Duration::from_secs(10)));
        assert_eq!(drain(&mut pool, 1), [2]);
        assert_eq!(pool.expire(at(30)), None);
    }
}
