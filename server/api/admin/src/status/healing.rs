//! Builds the response to `mc admin heal` without a bucket: erasure sets, their drives, and which
//! drives are healing. Drive healing starts automatically.

use std::collections::BTreeMap;

use basalt_cluster::health::SetState;
use basalt_cluster::layout::DeploymentInventory;
use basalt_cluster::peers::nodes::NodeState;
use basalt_engine::units::SetIndex;
use basalt_engine::usage::Usage;
use serde_json::{Value, json};

use super::drives;

pub(crate) fn message(
    places: &DeploymentInventory,
    sets: &[SetState],
    nodes: &[NodeState],
    by_set: &BTreeMap<SetIndex, Usage>,
    scanned_versions: u64,
) -> Value {
    let away = places.all_nodes().zip(nodes).filter(|(_, state)| **state == NodeState::Away);
    let away: Vec<&str> = away.map(|(node, _)| places.endpoint(node)).collect();
    let mut healing = Vec::new();
    let entries = sets.iter().map(|set| {
        let (pool, id) = places.pool_of(set.set);
        let positions = drives::all_drive_positions(places).filter(|(of, _)| *of == set.set);
        let disks: Vec<Value> =
            positions.map(|(of, position)| drives::drive(places, sets, of, position)).collect();
        let filled = disks.iter().filter(|disk| disk["healing"] == true);
        healing.extend(filled.map(|disk| disk["endpoint"].clone()));
        json!({
            "id": format!("{pool}-{id}"),
            "pool_index": pool,
            "set_index": id,
            "heal_status": if set.healing() > 0 { "Healing" } else { "" },
            "heal_priority": "",
            "total_objects": by_set.get(&set.set).map_or(0, |usage| usage.objects),
            "disks": disks,
        })
    });
    let entries: Vec<Value> = entries.collect();
    let parity = places.parity_of_first_pool_in_use();
    json!({
        "offline_nodes": away,
        "ScannedItemsCount": scanned_versions,
        "HealDisks": healing,
        "sets": entries,
        "mrf": {},
        "sc_parity": {
            "STANDARD": parity.standard,
            "REDUCED_REDUNDANCY": parity.reduced_redundancy,
        },
    })
}
