//! Builds the response to `mc admin info`: nodes, drives, erasure sets and pools.

use std::collections::BTreeMap;

use basalt_cluster::health::{SetState, State, state_of};
use basalt_cluster::layout::DeploymentInventory;
use basalt_cluster::peers::nodes::NodeState;
use basalt_engine::request::DriveStatus;
use basalt_engine::units::{DeploymentId, DriveIndex, SetIndex};
use basalt_engine::usage::Usage;
use basalt_net::node::NodeIndex;
use basalt_net::wire::message::Description;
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
) -> Value {
    let counted = |figure: fn(&[(Bucket, Usage)]) -> u64| match &about.used {
        Ok(used) => json!({ "count": figure(used) }),
        Err(error) => json!({ "count": 0, "error": error }),
    };
    let usage = match &about.used {
        Ok(used) => json!({ "size": total(used).bytes }),
        Err(error) => json!({ "size": 0, "error": error }),
    };
    let servers = places.all_nodes().zip(about.nodes);
    let servers: Vec<Value> =
        servers.map(|(node, state)| server(places, sets, node, state)).collect();
    json!({
        "mode": "online",
        "region": about.region.unwrap_or_default(),
        "deploymentID": about.deployment.to_string(),
        "buckets": counted(|used| used.len() as u64),
        "objects": counted(|used| total(used).objects),
        "versions": counted(|used| total(used).versions + total(used).markers),
        "deletemarkers": counted(|used| total(used).markers),
        "usage": usage,
        "backend": backend(places, sets),
        "servers": servers,
        "pools": pools(places, sets, &about.by_set),
    })
}

fn server(
    places: &DeploymentInventory,
    sets: &[SetState],
    node: NodeIndex,
    state: &NodeState,
) -> Value {
    let is_its =
        |(set, position): &(SetIndex, DriveIndex)| places.drive(*set, *position).node == node;
    let positions: Vec<(SetIndex, DriveIndex)> =
        drives::all_drive_positions(places).filter(is_its).collect();
    let own = positions.iter().map(|(set, position)| drives::drive(places, sets, *set, *position));
    // They are counted from 1.
    let mut pools: Vec<usize> =
        positions.iter().map(|(set, _)| places.pool_of(*set).0 + 1).collect();
    pools.dedup();
    let mut server = json!({
        "state": match state {
            NodeState::Serving(_) => "online",
            NodeState::Starting => "initializing",
            NodeState::Away => "offline",
        },
        "endpoint": places.endpoint(node),
        "scheme": places.nodes[usize::from(node.0)].scheme,
        "drives": own.collect::<Vec<Value>>(),
        "poolNumbers": pools,
    });
    if let [only] = pools[..] {
        server["poolNumber"] = only.into();
    }
    if let NodeState::Serving(description) = state {
        server["uptime"] = description.up_seconds.into();
        server["version"] = description.version.as_str().into();
        // Clients require a commit ID; the version identifies a release.
        server["commitID"] = description.version.as_str().into();
        server["network"] = network(places, node, description);
    }
    server
}

/// How a node sees all of them, itself included.
fn network(places: &DeploymentInventory, seen_from: NodeIndex, description: &Description) -> Value {
    let state = |node: NodeIndex| match node == seen_from || description.connected.contains(&node) {
        true => "online",
        false => "offline",
    };
    let nodes = places.all_nodes();
    nodes.map(|node| (places.endpoint(node).to_owned(), Value::from(state(node)))).collect()
}

fn backend(places: &DeploymentInventory, sets: &[SetState]) -> Value {
    let online: usize = sets.iter().map(SetState::online).sum();
    let parity = places.parity_of_first_pool_in_use();
    json!({
        "backendType": "Erasure",
        "onlineDisks": online,
        "offlineDisks": places.count(None) - online,
        "standardSCParity": parity.standard,
        "rrSCParity": parity.reduced_redundancy,
        "totalSets": places.pools.iter().map(|pool| pool.sets).collect::<Vec<usize>>(),
        "totalDrivesPerSet": places.pools.iter().map(|pool| pool.drives).collect::<Vec<usize>>(),
    })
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
