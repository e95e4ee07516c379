//! Counts the responses of LDAP servers in the node's shared memory, until their connection ends.
//!
//! Invariant: when memory is short, one connection at a time goes on without it, and the others wait
//! a few seconds for that one. Connections that hold memory therefore never wait for each other in a cycle.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use basalt_engine::handle::RuntimeHandle;
use basalt_engine::seam::Clock;
use basalt_sets::shared_memory::{Account, CHARGE_BYTES_MIN, Lease};
use basalt_transport::outbound::{Dialer, RawConnection};
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use futures_util::lock::{Mutex, OwnedMutexGuard};

/// A byte that was received is buffered, decoded, and copied into the user's list of groups.
const MEMORY_PER_BYTE: u64 = 4;
/// Well below the timeout of a search, so that one slow response makes no other fail.
const WAIT_MAX: Duration = Duration::from_secs(5);

struct Counted {
    connection: Box<dyn RawConnection>,
    memory: ConnectionMemory,
}

struct ConnectionMemory {
    account: Account,
    runtime: RuntimeHandle,
    has_waited: bool,
    turns: Arc<Mutex<()>>,
    /// Lets this connection exceed the account.
    _turn: Option<OwnedMutexGuard<()>>,
    leases: Vec<Lease>,
    leased_bytes: u64,
    used_bytes: u64,
}

/// A dialer whose connections take the memory for what they receive from `account`.
pub fn counted(dialer: Dialer, account: Account, runtime: RuntimeHandle) -> Dialer {
    let turns = Arc::default();
    std::rc::Rc::new(move |destination| {
        let memory = ConnectionMemory {
            account: account.clone(),
            runtime: runtime.clone(),
            has_waited: false,
            turns: Arc::clone(&turns),
            _turn: None,
            leases: Vec::new(),
            leased_bytes: 0,
            used_bytes: 0,
        };
        let connecting = dialer(destination);
        Box::pin(async move {
            let connection = connecting.await?;
            Ok(Box::new(Counted { connection, memory }) as Box<dyn RawConnection>)
        })
    })
}

impl ConnectionMemory {
    async fn add(&mut self, bytes: u64) {
        self.used_bytes += bytes;
        if self.used_bytes <= self.leased_bytes {
            return;
        }
        let missing = (self.used_bytes - self.leased_bytes).next_multiple_of(CHARGE_BYTES_MIN);
        let lease = self.account.try_reserve(missing);
        if lease.is_none() && self.used_bytes > CHARGE_BYTES_MIN && !self.has_waited {
            self.has_waited = true;
            if let Some(turn) =
                self.runtime.timeout(WAIT_MAX, Arc::clone(&self.turns).lock_owned()).await
            {
                self._turn = Some(turn);
            }
        }
        self.leases.push(lease.unwrap_or_else(|| self.account.take(missing)));
        self.leased_bytes += missing;
    }
}

impl RawConnection for Counted {
    fn send<'a>(&'a mut self, bytes: &'a [u8]) -> LocalBoxFuture<'a, io::Result<()>> {
        self.connection.send(bytes)
    }

    fn receive(&mut self) -> LocalBoxFuture<'_, io::Result<Bytes>> {
        Box::pin(async move {
            let bytes = self.connection.receive().await?;
            self.memory.add(bytes.len() as u64 * MEMORY_PER_BYTE).await;
            Ok(bytes)
        })
    }

    fn secure(self: Box<Self>) -> LocalBoxFuture<'static, io::Result<Box<dyn RawConnection>>> {
        let Self { connection, memory } = *self;
        Box::pin(async move {
            let connection = connection.secure().await?;
            Ok(Box::new(Self { connection, memory }) as Box<dyn RawConnection>)
        })
    }
}

#[cfg(test)]
mod tests {
    use basalt_engine::sim::Simulation;
    use basalt_sets::shared_memory::SharedMemory;
    use basalt_transport::outbound::Destination;
    use futures_util::FutureExt;

    use super::*;

    struct Endless;

    impl RawConnection for Endless {
        fn send<'a>(&'a mut self, _: &'a [u8]) -> LocalBoxFuture<'a, io::Result<()>> {
            Box::pin(async { Ok(()) })
        }

        fn receive(&mut self) -> LocalBoxFuture<'_, io::Result<Bytes>> {
            Box::pin(async { Ok(vec![0; 16 << 10].into()) })
        }

        fn secure(self: Box<Self>) -> LocalBoxFuture<'static, io::Result<Box<dyn RawConnection>>> {
            Box::pin(async { Ok(self as Box<dyn RawConnection>) })
        }
    }

    #[test]
    fn with_a_full_pool_long_responses_take_turns_and_short_ones_do_not_wait() {
        let simulation = Simulation::new(1);
        let (pool, runtime) = (SharedMemory::new(0), simulation.group().into());
        let endless: Dialer = std::rc::Rc::new(|_| Box::new(Endless).secure());
        let dialer = counted(endless, pool.account(u64::MAX, &runtime), runtime.clone());
        let to =
            Destination { host: String::new(), port: 0, is_secure: false, trusts_anybody: false };
        let [mut first, mut second] =
            [(); 2].map(|()| dialer(to.clone()).now_or_never().unwrap().unwrap());
        assert!((0..16).all(|_| first.receive().now_or_never().is_some()));
        assert_eq!(pool.used_bytes(), 1 << 20);
        assert!(second.receive().now_or_never().is_some());
        let mut waiting = second.receive();
        assert!((&mut waiting).now_or_never().is_none());
        let mut third = dialer(to.clone()).now_or_never().unwrap().unwrap();
        assert!(third.receive().now_or_never().is_some());
        let mut overdue = third.receive();
        assert!((&mut overdue).now_or_never().is_none());
        simulation.run_for(2 * WAIT_MAX);
        assert!(overdue.now_or_never().is_some());
        drop((first, third));
        assert!(waiting.now_or_never().is_some());
        drop(second);
        assert_eq!(pool.used_bytes(), 0);
    }
}
