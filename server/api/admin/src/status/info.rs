//! Builds the response to `mc admin info`: nodes, drives, erasure sets and pools.

use std::collections::BTreeMap;

use basalt_admin_types::info::{Backend, Count, Server, ServerInfo, Size};
use basalt_cluster::health::{SetState, State, state_of};
use basalt_cluster::layout::DeploymentInventory;
use basalt_cluster::peers::nodes::NodeState;
use basalt_engine::request::DriveStatus;
use basalt_engine::units::{DeploymentId, DriveIndex, SetIndex};
use basalt_engine::usage::Usage;
use basalt_net::node::NodeIndex;
use basalt_store::Bucket;
use serde_json::{Map, Value, json};

use super::drives;
use super::usage::total;

/// The inputs of the response other than drive state.
pub(crate) struct InfoInputs<'a> {
    pub nodes: &'a [NodeState],
    pub deployment: DeploymentId,
    pub region: Option<&'a str>,
    /// The usage of each bucket, or why it is unavailable.
    pub used: Result<&'a [(Bucket, Usage)], String>,
    /// The last known usage of each set.
    pub by_set: BTreeMap<SetIndex, Usage>,
}

pub(crate) fn message(
    places: &DeploymentInventory,
    sets: &[SetState],
    about: &InfoInputs<'_>,
) -> ServerInfo {
    let (used, error) = (about.used.as_deref().unwrap_or_default(), about.used.as_ref().err());
    let (counted, total) = (|count| Count { count, error: error.cloned() }, total(used));
    let servers = places.all_nodes().zip(about.nodes);
    ServerInfo {
        mode: "online".to_owned(),
        region: about.region.unwrap_or_default().to_owned(),
        deployment_id: about.deployment.to_string(),
        buckets: counted(used.len() as u64),
        objects: counted(total.objects),
        versions: counted(total.versions + total.markers),
        deletemarkers: counted(total.markers),
        usage: Size { size: total.bytes, error: error.cloned() },
        backend: backend(places, sets),
        servers: servers.map(|(node, state)| server(places, sets, node, state)).collect(),
        pools: pools(places, sets, &about.by_set),
        ..ServerInfo::default()
    }
}

fn server(
    places: &DeploymentInventory,
    sets: &[SetState],
    node: NodeIndex,
    state: &NodeState,
) -> Server {
    let is_its =
        |(set, position): &(SetIndex, DriveIndex)| places.drive(*set, *position).node == node;
    let positions: Vec<(SetIndex, DriveIndex)> =
        drives::all_drive_positions(places).filter(is_its).collect();
    let own = positions.iter().map(|(set, position)| drives::drive(places, sets, *set, *position));
    // They are counted from 1.
    let mut pools: Vec<usize> =
        positions.iter().map(|(set, _)| places.pool_of(*set).0 + 1).collect();
    pools.dedup();
    let mut server = Server {
        state: String::from(match state {
            NodeState::Serving(_) => "online",
            NodeState::Starting => "initializing",
            NodeState::Away => "offline",
        }),
        endpoint: places.endpoint(node).to_owned(),
        scheme: places.nodes[usize::from(node.0)].scheme.to_owned(),
        drives: own.collect(),
        pool_number: pools.first().copied().filter(|_| pools.len() == 1),
        pool_numbers: pools,
        ..Server::default()
    };
    if let NodeState::Serving(description) = state {
        server.uptime = Some(description.up_seconds);
        server.version = Some(description.version.clone());
        // Clients require a commit ID; the version identifies a release.
        server.commit_id = Some(description.version.clone());
        // How the node sees all nodes, itself included.
        for peer in places.all_nodes() {
            let is_online = peer == node || description.connected.contains(&peer);
            let state = if is_online { "online" } else { "offline" };
            server.network.insert(places.endpoint(peer).to_owned(), state.to_owned());
        }
    }
    server
}

fn backend(places: &DeploymentInventory, sets: &[SetState]) -> Backend {
    let online: usize = sets.iter().map(SetState::online).sum();
    let parity = places.parity_of_first_pool_in_use();
    Backend {
        backend_type: "Erasure".to_owned(),
        online_disks: online,
        offline_disks: places.count(None) - online,
        standard_parity: parity.standard,
        reduced_parity: parity.reduced_redundancy,
        total_sets: places.pools.iter().map(|pool| pool.sets).collect(),
        total_drives_per_set: places.pools.iter().map(|pool| pool.drives).collect(),
    }
}

/// Why MinIO's unconverted objects lack redundancy, if they do.
fn unconverted(places: &DeploymentInventory, set: &SetState) -> Option<Value> {
    let minio = set.minio?;
    let drives = minio.without_files.iter().map(|position| &places.drive(set.set, position).name);
    Some(json!({
        "advice": minio.advice()?,
        "missingOn": drives.collect::<Vec<_>>(),
        "degradedKeys": minio.degraded_keys,
    }))
}

/// By pool, then by set, numbers as text.
fn pools(
    places: &DeploymentInventory,
    sets: &[SetState],
    by_set: &BTreeMap<SetIndex, Usage>,
) -> Value {
    let set = |number: usize, id: usize| {
        let known = state_of(sets, SetIndex(number as u16));
        let usage = by_set.get(&SetIndex(number as u16)).copied().unwrap_or_default();
        let sum = |figure: fn(&DriveStatus) -> u64| -> u64 {
            known.map_or(0, |set| set.drives.iter().map(|(_, drive)| figure(drive)).sum())
        };
        let mut set = json!({
            "id": id,
            // As in metrics and logs, which count the sets of removed pools too.
            "number": number,
            "state": known.map_or(State::Unavailable, SetState::state).name(),
            "capacity": known.and_then(|set| set.capacity),
            // Bytes of the drives that answer.
            "rawUsage": sum(drives::used_bytes),
            "rawCapacity": sum(|drive| drive.capacity_bytes),
            "healDisks": known.map_or(0, SetState::healing),
            "usage": usage.bytes,
            "objectsCount": usage.objects,
            "versionsCount": usage.versions + usage.markers,
            "deleteMarkersCount": usage.markers,
        });
        if let Some(unconverted) = known.and_then(|set| unconverted(places, set)) {
            set["unconverted"] = unconverted;
        }
        set
    };
    let pools = places.pools.iter().enumerate().map(|(index, pool)| {
        let sets = (0..pool.sets).map(|id| (id.to_string(), set(pool.first_set + id, id)));
        (index.to_string(), Value::Object(sets.collect::<Map<String, Value>>()))
    });
    Value::Object(pools.collect())
}
