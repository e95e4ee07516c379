//! Runs the load generator of `basalt bench` on a target, and measures the CPU time of both sides.

use std::time::Duration;

use anyhow::Result;
use basalt_bench::load::{self, Latencies, Load};

use super::work::Target;
use crate::proc::cpu_seconds;
use crate::s3::Client;

/// What one window of load did. Requests begun within it are counted to their end.
#[derive(Debug)]
pub(crate) struct Measured {
    pub(crate) operations: u64,
    pub(crate) elapsed: Duration,
    /// Absent for a server whose process is not known.
    pub(crate) server_cpu: Option<f64>,
    pub(crate) client_cpu: f64,
    latencies: Latencies,
}

impl Measured {
    pub(crate) fn per_second(&self) -> f64 {
        self.operations as f64 / self.elapsed.as_secs_f64()
    }

    /// Microseconds: the latency that this share of requests stayed within.
    pub(crate) fn percentile_us(&self, share: f64) -> f64 {
        self.latencies.percentile_us(share)
    }
}

/// Runs `operation(client, connection, count)` on every connection until the window ends, or until
/// it says that it has no more to do. It returns how much one call counts for.
pub(crate) fn run(
    target: &Target,
    connections: usize,
    window: Duration,
    operation: impl Fn(&mut Client, usize, u64) -> Result<Option<u64>> + Sync,
) -> Result<Measured> {
    let mut clients: Vec<Client> = (0..connections).map(|_| target.client()).collect();
    let own = std::process::id();
    let (server_before, client_before) = (target.cpu_seconds()?, cpu_seconds(own)?);
    let Load { amount, elapsed, latencies } = load::run(&mut clients, window, &operation)?;
    let server_cpu = target.cpu_seconds()?.zip(server_before).map(|(after, before)| after - before);
    let client_cpu = cpu_seconds(own)? - client_before;
    Ok(Measured { operations: amount, elapsed, server_cpu, client_cpu, latencies })
}
