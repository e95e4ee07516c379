//! Runs one S3 workload, and measures its rate, latency and CPU time.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::bucket::KEY_PREFIX;
use crate::cluster::{Cluster, Layout};
use crate::failure::Abort;
use crate::limit::CpuTimes;
use crate::load;
use crate::pattern::{DataSet, Pass};
use crate::probe::cpu::Sample;
use crate::probe::{Outcome, Outcomes, Probe};
use crate::report::{Latency, Method, Workload};
use basalt_s3_client::{Client, Payload, Request};

/// PUTs overwrite their own objects beyond these limits, which bound the space and the time to clean up.
const STORED_BYTES_MAX: u64 = 4 << 30;
const KEYS_MAX: u64 = 100_000;

/// Numbered objects of one size. A number beyond `keys` wraps around.
pub struct Objects<'a> {
    pub bucket: &'a str,
    pub prefix: &'a str,
    pub bytes: u64,
    pub keys: u64,
}

impl Objects<'_> {
    pub fn key(&self, number: u64) -> String {
        format!("{}{}/{}", self.prefix, self.bytes, number % self.keys)
    }

    /// Returns the number of retries.
    pub fn put(&self, client: &mut Client, number: u64, payload: Payload<'_>) -> Result<u32> {
        let key = self.key(number);
        client.transfer(&Request { payload, ..Request::new("PUT", self.bucket, &key) }, 0)
    }

    /// Checks the length of the body and discards it. Returns the number of retries.
    pub fn get(&self, client: &mut Client, number: u64) -> Result<u32> {
        client.transfer(&Request::new("GET", self.bucket, &self.key(number)), self.bytes)
    }
}

pub(crate) struct Generator<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) bucket: String,
    pub(crate) connections: usize,
    pub(crate) duration: Duration,
    pub(crate) has_probes: bool,
    pub(crate) is_interrupted: &'a AtomicBool,
}

/// The object data that fills a tenth of the free space, if that is known.
pub(crate) fn allowed_bytes(layout: Option<&Layout>) -> u64 {
    layout.map_or(u64::MAX, |layout| (layout.free_bytes as f64 / layout.expansion()) as u64 / 10)
}

/// The number of keys for objects of one size: at least one for each connection.
pub(crate) fn key_count(
    object_bytes: u64,
    connections: usize,
    layout: Option<&Layout>,
) -> Result<u64> {
    let allowed_bytes = allowed_bytes(layout);
    ensure!(object_bytes * connections as u64 <= allowed_bytes, Abort::NoSpace);
    Ok((allowed_bytes.min(STORED_BYTES_MAX) / object_bytes).min(KEYS_MAX).max(connections as u64))
}

impl Generator<'_> {
    /// PUT writes the first `keys` keys in order, and GET reads them at random.
    pub(crate) fn run(
        &self,
        method: Method,
        object_bytes: u64,
        keys: u64,
        started: &AtomicU64,
    ) -> Result<(Workload, CpuTimes)> {
        let objects =
            Objects { bucket: &self.bucket, prefix: KEY_PREFIX, bytes: object_bytes, keys };
        let body = (method == Method::Put).then(|| load::random_bytes(object_bytes as usize));
        self.measure(method, object_bytes, self.duration, &|client| {
            let number = started.fetch_add(1, Ordering::Relaxed);
            match &body {
                Some(body) => objects.put(client, number, Payload::Unsigned(body)).map(Some),
                None => objects.get(client, fastrand::u64(..keys)).map(Some),
            }
        })
    }

    /// Performs every operation of the pass once, however long that takes.
    pub(crate) fn run_pass(
        &self,
        data: &DataSet<'_>,
        pass: Pass,
        started: &AtomicU64,
    ) -> Result<(Workload, CpuTimes)> {
        let order = data.shape.order(pass, fastrand::u64(..));
        let method = if pass.read.is_some() { Method::Get } else { Method::Put };
        self.measure(method, data.shape.bytes(pass.operation), Duration::MAX, &|client| {
            let next = order.get(started.fetch_add(1, Ordering::Relaxed) as usize);
            let may_continue = || self.check_interruption();
            next.map(|&number| data.perform(client, pass.operation, number, &may_continue))
                .transpose()
        })
    }

    /// `operation` returns its number of retries, or `None` if no work is left.
    fn measure(
        &self,
        method: Method,
        object_bytes: u64,
        window: Duration,
        operation: &(dyn Fn(&mut Client) -> Result<Option<u32>> + Sync),
    ) -> Result<(Workload, CpuTimes)> {
        let mut clients = self.cluster.clients(self.connections);
        // Handshakes are not part of the measurement.
        load::run(&mut clients, Duration::ZERO, &|client, _, _| {
            client.fetch(&Request::new("HEAD", &self.bucket, "")).map(|_| None)
        })?;
        let retries = AtomicU64::new(0);
        let (nodes_before, client_before) = (self.sample_nodes()?, self.sample_client()?);
        let load = load::run(&mut clients, window, &|client, _, _| {
            self.check_interruption()?;
            let Some(retried) = operation(client)? else { return Ok(None) };
            retries.fetch_add(retried.into(), Ordering::Relaxed);
            Ok(Some(1))
        })?;
        let client = self.sample_client()?.since(&client_before);
        let nodes = self.sample_nodes()?.into_iter().filter_map(|(node, after)| {
            let Outcome::Result(after) = after else { return None };
            let used = after.since(nodes_before.get(&node)?.result()?)?;
            Some((node, used))
        });
        let nodes: BTreeMap<String, Sample> = nodes.collect();
        let has_all_nodes = self.has_probes && nodes.len() == nodes_before.len();
        let workload = Workload {
            method,
            object_bytes,
            requests: load.amount,
            retries: retries.into_inner(),
            seconds: load.elapsed.as_secs_f64(),
            requests_per_second: load.per_second(),
            bytes_per_second: load.per_second() * object_bytes as f64,
            latency_ms: Latency::of(&load.latencies),
            server_cpu_seconds: has_all_nodes
                .then(|| nodes.values().map(|node| node.seconds).sum()),
            limits: Vec::new(),
        };
        Ok((workload, CpuTimes { client, nodes }))
    }

    fn check_interruption(&self) -> Result<()> {
        ensure!(!self.is_interrupted.load(Ordering::Relaxed), Abort::Interrupted);
        Ok(())
    }

    fn sample_nodes(&self) -> Result<Outcomes<Sample>> {
        if self.has_probes { self.cluster.probe(Probe::Cpu) } else { Ok(Outcomes::new()) }
    }

    fn sample_client(&self) -> Result<Sample> {
        Sample::take(std::thread::available_parallelism()?.get().min(self.connections))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_take_at_most_a_tenth_of_the_free_space() {
        let layout = Layout {
            nodes: 1,
            drives: 4,
            data_shards: 2,
            parity_shards: 2,
            free_bytes: 2000 << 20,
            entry_nodes: [].into(),
        };
        assert_eq!(key_count(1 << 20, 32, Some(&layout)).unwrap(), 100);
        assert_eq!(key_count(1, 32, Some(&layout)).unwrap(), KEYS_MAX);
        assert!(key_count(4 << 20, 32, Some(&layout)).is_err());
        assert_eq!(key_count(1 << 30, 32, None).unwrap(), 32);
    }
}
