//! Runs the load generator of `basalt bench` on a server, and measures the CPU time of both sides.

use std::net::SocketAddr;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};
use basalt_bench::load::{self, Load, Operation};
use basalt_s3_client::Access;

use crate::proc;
use crate::s3::{Client, Credentials, Request};

const TIMEOUT: Duration = Duration::from_secs(120);

pub(super) struct Target {
    /// The connections are spread evenly over these addresses.
    pub(super) addresses: Vec<SocketAddr>,
    pub(super) access: Access,
    /// The processes whose CPU time counts as the server's.
    pub(super) pids: Vec<u32>,
    /// How often a workload repeats a failed request.
    pub(super) repeats: u32,
    /// The number of measured PUTs so far. A turn continues with the keys after the previous turn's.
    pub(super) written: AtomicU64,
}

pub(super) struct Measured {
    pub(super) load: Load,
    /// CPU seconds per unit of the load's amount.
    pub(super) server_cpu: f64,
    pub(super) client_cpu: f64,
}

impl Measured {
    pub(super) fn percentile_ms(&self, share: f64) -> f64 {
        self.load.latencies.percentile_us(share) / 1e3
    }
}

impl Target {
    pub(super) fn new(address: SocketAddr, credentials: Credentials, pids: Vec<u32>) -> Self {
        let access = Access::new(credentials);
        Self { addresses: vec![address], access, pids, repeats: 0, written: AtomicU64::new(0) }
    }

    pub(super) fn client(&self) -> Client {
        self.connect(&self.addresses[0])
    }

    pub(super) fn connect(&self, address: &SocketAddr) -> Client {
        Client::with_access(&address.to_string(), &self.access, TIMEOUT)
    }

    /// Calls [`load::run`] with new connections.
    pub(super) fn run(
        &self,
        connections: usize,
        window: Duration,
        operation: &Operation<'_, Client>,
    ) -> Result<Measured> {
        let addresses = self.addresses.iter().cycle().take(connections);
        let mut clients: Vec<Client> = addresses.map(|address| self.connect(address)).collect();
        let cpu = |pids: &[u32]| pids.iter().copied().map(proc::cpu_seconds).sum::<Result<f64>>();
        let own = [std::process::id()];
        let (server_before, client_before) = (cpu(&self.pids)?, cpu(&own)?);
        let load = load::run(&mut clients, window, operation)?;
        let server_cpu = (cpu(&self.pids)? - server_before) / load.amount as f64;
        let client_cpu = (cpu(&own)? - client_before) / load.amount as f64;
        Ok(Measured { load, server_cpu, client_cpu })
    }

    /// Calls `step` once for each number, until the window ends. `step` returns its amount of work.
    pub(super) fn for_each(
        &self,
        numbers: Range<u64>,
        connections: usize,
        window: Duration,
        step: impl Fn(&mut Client, u64) -> Result<u64> + Sync,
    ) -> Result<Measured> {
        let next = AtomicU64::new(numbers.start);
        self.run(connections, window, &|client, _, _| {
            let number = next.fetch_add(1, Ordering::Relaxed);
            (number < numbers.end).then(|| step(client, number)).transpose()
        })
    }
}

/// Sends a request that must succeed at the first attempt.
pub(super) fn send_once(client: &mut Client, request: &Request<'_>) -> Result<()> {
    let answer = client.call(request).map_err(std::io::Error::from)?;
    let (status, text) = (answer.status, || String::from_utf8_lossy(&answer.body));
    ensure!(status == 200, "{} {}: {status} {}", request.method, request.key, text());
    Ok(())
}

/// Runs `background` on another thread, and sets its argument when `work` has ended.
pub(super) fn alongside<B: Send, T>(
    background: impl FnOnce(&AtomicBool) -> Result<B> + Send,
    work: impl FnOnce() -> Result<T>,
) -> Result<(B, T)> {
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let thread = scope.spawn(|| background(&is_over));
        let result = work();
        is_over.store(true, Ordering::Relaxed);
        Ok((thread.join().expect("the background work does not panic")?, result?))
    })
}
