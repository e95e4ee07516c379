//! The measurements that nodes make for the admin routes under `bench/`, and their JSON.
//!
//! The node that receives a call repeats it on its peers, so a client needs to reach only one node.
//! It signs as the caller and contacts only the addresses in its own configuration.

pub mod cpu;
pub mod drive;
pub mod network;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, Result};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::load;
use basalt_s3_client::{Access, CONNECTION_MEMORY_BYTES, Client, Rejection, Request};
pub use drive::Drive;

/// A probe cannot be cancelled, and a proxy may close a connection that is silent for a minute.
pub const DURATION_MAX: Duration = Duration::from_secs(20);
/// How long a drive or link may take to finish its operations after a probe's duration.
const GRACE: Duration = Duration::from_secs(30);
/// How long a peer may take to respond, apart from the time of its probe.
const PEER_TIMEOUT: Duration = Duration::from_secs(10);
const BUSY: &str = "an earlier probe is still running; try again later";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Probe {
    Cpu,
    Drives(Duration),
    Network(Duration),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scope {
    Cluster,
    /// Only the node that receives the call.
    Local,
}

/// The measurement of one node, drive or link. Its failure does not affect the others.
#[derive(Serialize, Deserialize, Debug)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Outcome<T> {
    Result(T),
    Error(String),
}

/// Outcomes by the name of the node or drive.
pub(crate) type Outcomes<T> = BTreeMap<String, Outcome<T>>;

impl<T> Outcome<T> {
    pub(crate) fn result(&self) -> Option<&T> {
        match self {
            Self::Result(result) => Some(result),
            Self::Error(_) => None,
        }
    }
}

impl<T> From<Result<T>> for Outcome<T> {
    fn from(result: Result<T>) -> Self {
        result.map_or_else(|error| Self::Error(format!("{error:#}")), Self::Result)
    }
}

impl Probe {
    /// Calls this probe's admin route.
    pub(crate) fn call<T: DeserializeOwned>(
        self,
        client: &mut Client,
        scope: Scope,
    ) -> Result<Outcomes<T>> {
        let (method, path, duration) = match self {
            Self::Cpu => ("GET", "admin/v3/bench/cpu", None),
            Self::Drives(duration) => ("POST", "admin/v3/bench/drives", Some(duration)),
            Self::Network(duration) => ("POST", "admin/v3/bench/network", Some(duration)),
        };
        let duration = duration.map(|duration| format!("{}ms", duration.as_millis()));
        let mut query = Vec::from_iter(duration.as_deref().map(|text| ("duration", text)));
        query.extend((scope == Scope::Local).then_some(("local", "true")));
        let body = client.fetch(&Request::new(method, "minio", path).query(&query))?;
        serde_json::from_slice(&body).context("the response is not a probe result")
    }

    fn peer_timeout(self) -> Duration {
        match self {
            Self::Cpu => PEER_TIMEOUT,
            Self::Drives(duration) | Self::Network(duration) => duration + GRACE + PEER_TIMEOUT,
        }
    }
}

/// The probes of one node, shared by its cores.
#[derive(Default)]
pub struct Node {
    /// `host:port` of this node.
    address: String,
    peers: Vec<String>,
    cores: usize,
    drives: Vec<Arc<Drive>>,
    network_in_use: Mutex<()>,
    pub(crate) run_in_progress: Mutex<()>,
}

impl Node {
    /// `addresses[this]` is this node.
    pub fn new(mut addresses: Vec<String>, this: usize, cores: usize, drives: Vec<Drive>) -> Self {
        let (address, drives) =
            (addresses.remove(this), drives.into_iter().map(Arc::new).collect());
        Self {
            address,
            peers: addresses,
            cores,
            drives,
            network_in_use: Mutex::default(),
            run_in_progress: Mutex::default(),
        }
    }

    /// The addresses of all nodes, beginning with this one's.
    pub fn addresses(&self) -> Vec<String> {
        [&self.address].into_iter().chain(&self.peers).cloned().collect()
    }

    /// The most memory that a probe takes on this node.
    pub fn memory_bytes(&self, probe: Probe) -> u64 {
        let peers = self.peers.len() as u64;
        let own = match probe {
            Probe::Cpu => 0,
            Probe::Drives(_) => self.drives.len() as u64 * drive::MEMORY_BYTES,
            Probe::Network(_) => (network::CONNECTIONS as u64 + peers) * CONNECTION_MEMORY_BYTES,
        };
        own + peers * CONNECTION_MEMORY_BYTES
    }

    /// Runs a probe on all nodes of `scope` at the same time, and returns the response's JSON.
    pub fn run(&self, probe: Probe, scope: Scope, caller: &Access) -> String {
        let nodes = match scope {
            Scope::Cluster => self.addresses(),
            Scope::Local => vec![self.address.clone()],
        };
        let outcomes = load::for_each(&nodes, &|node| match node == self.address {
            true => self.measure(probe, caller),
            false => ask_peer(node, probe, caller),
        });
        let outcomes: Outcomes<Value> =
            nodes.into_iter().zip(outcomes.into_iter().map(Outcome::from)).collect();
        json!(outcomes).to_string()
    }

    fn measure(&self, probe: Probe, caller: &Access) -> Result<Value> {
        Ok(match probe {
            Probe::Cpu => json!(cpu::Sample::take(self.cores)?),
            Probe::Drives(duration) => json!(drive::measure_all(&self.drives, duration)),
            Probe::Network(duration) => {
                let _exclusive = self.network_in_use.try_lock().ok().context(BUSY)?;
                json!(network::measure(&self.peers, caller, duration))
            }
        })
    }
}

fn ask_peer(peer: &str, probe: Probe, caller: &Access) -> Result<Value> {
    let mut client = Client::with_access(peer, caller, probe.peer_timeout());
    let mut outcomes = probe.call(&mut client, Scope::Local).map_err(explain_old_release)?;
    match outcomes.remove(peer).context("another node responded at this address")? {
        Outcome::Result(result) => Ok(result),
        Outcome::Error(error) => Err(anyhow::Error::msg(error)),
    }
}

fn explain_old_release(error: anyhow::Error) -> anyhow::Error {
    match error.downcast_ref() {
        Some(Rejection { status: 501, .. }) => {
            anyhow::anyhow!("the node's release has no probes; upgrade it")
        }
        _ => error,
    }
}
