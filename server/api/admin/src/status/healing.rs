//! Builds the response to `mc admin heal` without a bucket: erasure sets, their drives, and which
//! drives are healing. Drive healing starts automatically.

use std::collections::BTreeMap;

use basalt_admin_types::heal::{HealStatus, SetStatus};
use basalt_cluster::health::SetState;
use basalt_cluster::layout::DeploymentInventory;
use basalt_cluster::peers::nodes::NodeState;
use basalt_engine::units::SetIndex;
use basalt_engine::usage::Usage;
use serde_json::json;

use super::drives;

pub(crate) fn message(
    places: &DeploymentInventory,
    sets: &[SetState],
    nodes: &[NodeState],
    by_set: &BTreeMap<SetIndex, Usage>,
    scanned_versions: u64,
) -> HealStatus {
    let away = places.all_nodes().zip(nodes).filter(|(_, state)| **state == NodeState::Away);
    let entries = Vec::from_iter(sets.iter().map(|set| {
        let (pool, id) = places.pool_of(set.set);
        let positions = drives::all_drive_positions(places).filter(|(of, _)| *of == set.set);
        SetStatus {
            id: format!("{pool}-{id}"),
            pool_index: pool,
            set_index: id,
            heal_status: if set.healing() > 0 { "Healing" } else { "" }.to_owned(),
            heal_priority: String::new(),
            total_objects: by_set.get(&set.set).map_or(0, |usage| usage.objects),
            disks: positions.map(|(of, at)| drives::drive(places, sets, of, at)).collect(),
        }
    }));
    let healing = entries.iter().flat_map(|set| &set.disks).filter(|it| it.healing == Some(true));
    let parity = places.parity_of_first_pool_in_use();
    HealStatus {
        offline_nodes: away.map(|(node, _)| places.endpoint(node).to_owned()).collect(),
        scanned_items: scanned_versions,
        healing_drives: healing.map(|drive| drive.endpoint.clone()).collect(),
        sets: entries,
        mrf: json!({}),
        sc_parity: json!({
            "STANDARD": parity.standard,
            "REDUCED_REDUNDANCY": parity.reduced_redundancy,
        }),
    }
}
