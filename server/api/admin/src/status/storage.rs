//! Builds the `storageinfo` response: all drives and their usage.

use std::collections::BTreeMap;

use basalt_cluster::health::SetState;
use basalt_cluster::layout::{DeploymentInventory, InventoryPool};
use serde_json::{Value, json};

use super::drives;

/// MinIO's number for the erasure-coded backend type.
pub(crate) const ERASURE: u8 = 2;

pub(crate) fn message(places: &DeploymentInventory, sets: &[SetState]) -> Value {
    let (mut online, mut offline) = (BTreeMap::new(), BTreeMap::new());
    let mut disks = Vec::new();
    for (set, position) in drives::all_drive_positions(places) {
        let node = places.endpoint(places.drive(set, position).node);
        let counts = match drives::state(sets, set, position).is_online() {
            true => &mut online,
            false => &mut offline,
        };
        *counts.entry(node).or_insert(0) += 1;
        disks.push(drives::drive(places, sets, set, position));
    }
    // The sets of a pool are alike.
    let by_pool = |of: fn(&DeploymentInventory, &InventoryPool) -> usize| -> Vec<usize> {
        places.pools.iter().map(|pool| of(places, pool)).collect()
    };
    let parity = places.parity_of_first_pool_in_use();
    json!({
        "Disks": disks,
        "Backend": {
            "Type": ERASURE,
            "GatewayOnline": false,
            "OnlineDisks": online,
            "OfflineDisks": offline,
            "StandardSCData": by_pool(|places, pool| pool.drives - standard(places, pool)),
            "StandardSCParities": by_pool(standard),
            "RRSCData": by_pool(|places, pool| pool.drives - reduced(places, pool)),
            "RRSCParities": by_pool(reduced),
            "TotalSets": by_pool(|_, pool| pool.sets),
            "DrivesPerSet": by_pool(|_, pool| pool.drives),
            "StandardSCParity": parity.standard,
            "RRSCParity": parity.reduced_redundancy,
        },
    })
}

fn standard(places: &DeploymentInventory, pool: &InventoryPool) -> usize {
    usize::from(places.parity(pool.first_set).standard)
}

fn reduced(places: &DeploymentInventory, pool: &InventoryPool) -> usize {
    usize::from(places.parity(pool.first_set).reduced_redundancy)
}
