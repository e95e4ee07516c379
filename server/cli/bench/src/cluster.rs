//! The cluster as the command sees it: its addresses, its layout and its probes.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::probe::{Outcomes, Probe, Scope, cpu};
use basalt_s3_client::{Access, Client, Rejection, Request, text_of};

/// Longer than a node waits for a peer's probe.
const TIMEOUT: Duration = Duration::from_secs(70);
const FIRST_TIMEOUT: Duration = Duration::from_secs(15);

pub struct Cluster {
    /// `host:port` of nodes or load balancers; at least one.
    pub addresses: Vec<String>,
    pub access: Access,
}

#[derive(Serialize, Debug)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Layout {
    pub(crate) nodes: usize,
    pub(crate) drives: usize,
    /// Of the first pool.
    pub(crate) data_shards: u64,
    pub(crate) parity_shards: u64,
    /// On all drives, before parity.
    pub(crate) free_bytes: u64,
    /// The nodes at which this client's connections arrive.
    pub(crate) entry_nodes: BTreeSet<String>,
}

impl Layout {
    /// The bytes that the drives store for one byte of an object.
    pub(crate) fn expansion(&self) -> f64 {
        (self.data_shards + self.parity_shards) as f64 / self.data_shards as f64
    }

    fn parse(info: &[u8], entry_nodes: BTreeSet<String>) -> Option<Self> {
        let info: Value = serde_json::from_slice(info).ok()?;
        let (servers, backend) = (info["servers"].as_array()?, &info["backend"]);
        let drives = servers.iter().filter_map(|server| server["drives"].as_array()).flatten();
        let parity_shards = backend["standardSCParity"].as_u64()?;
        // The parity is that of the first pool that has drives.
        let pool = drives.clone().filter_map(|drive| drive["pool_index"].as_u64()).min();
        let set_drives = backend["totalDrivesPerSet"][pool.unwrap_or(0) as usize].as_u64()?;
        Some(Self {
            nodes: servers.len(),
            drives: drives.clone().count(),
            data_shards: set_drives.checked_sub(parity_shards)?,
            parity_shards,
            free_bytes: drives.filter_map(|drive| drive["availspace"].as_u64()).sum(),
            entry_nodes,
        })
    }
}

impl Cluster {
    /// Checks every address and the credentials, and adopts the server's region.
    pub(crate) fn connect(&mut self) -> Result<()> {
        for address in &self.addresses {
            let list =
                |access: &Access| list_buckets(Client::with_access(address, access, FIRST_TIMEOUT));
            let mut listed = list(&self.access);
            if let Err(error) = &listed
                && let Some(Rejection { region: Some(region), .. }) = error.downcast_ref()
            {
                self.access.region = Some(region.clone());
                listed = list(&self.access);
            }
            listed?;
        }
        Ok(())
    }

    pub(crate) fn client(&self) -> Client {
        Client::with_access(&self.addresses[0], &self.access, TIMEOUT)
    }

    /// Clients that are spread evenly over the addresses.
    pub(crate) fn clients(&self, count: usize) -> Vec<Client> {
        let addresses = self.addresses.iter().cycle().take(count);
        addresses.map(|address| Client::with_access(address, &self.access, TIMEOUT)).collect()
    }

    /// The buckets that this user may see.
    pub(crate) fn buckets(&self) -> Result<Vec<String>> {
        list_buckets(self.client())
    }

    pub(crate) fn probe<T: DeserializeOwned>(&self, probe: Probe) -> Result<Outcomes<T>> {
        probe.call(&mut self.client(), Scope::Cluster)
    }

    /// Fails unless the server has probes and this user may call them.
    pub(crate) fn layout(&self, connections: usize) -> Result<Layout> {
        let mut entry_nodes = BTreeSet::new();
        for client in &mut self.clients(connections) {
            entry_nodes.extend(Probe::Cpu.call::<cpu::Sample>(client, Scope::Local)?.into_keys());
        }
        let info = self.client().fetch(&Request::new("GET", "minio", "admin/v3/info"))?;
        Layout::parse(&info, entry_nodes).context("the server's info has no erasure layout")
    }
}

fn list_buckets(mut client: Client) -> Result<Vec<String>> {
    match client.fetch(&Request::new("GET", "", "")) {
        Ok(body) => {
            let is_s3 = String::from_utf8_lossy(&body).contains("<ListAllMyBucketsResult");
            ensure!(is_s3, "the response of {} is not an S3 document", client.address());
            Ok(text_of(&body, "Name"))
        }
        Err(error) => match error.downcast_ref() {
            // The signature was valid.
            Some(Rejection { code, .. }) if code == "AccessDenied" => Ok(Vec::new()),
            _ => Err(error),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_layout_is_that_of_the_first_pool_in_use() {
        let info = br#"{"servers": [{"drives": [{"pool_index": 1}]}],
            "backend": {"standardSCParity": 2, "totalDrivesPerSet": [1, 5]}}"#;
        let layout = Layout::parse(info, BTreeSet::new()).expect("a layout");
        assert_eq!((layout.data_shards, layout.parity_shards), (3, 2));
    }
}
