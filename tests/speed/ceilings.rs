//! Large transfers through all nodes reach most of what the links and drives allow.

use crate::clients::{Load, fill};
use crate::hardware::{
    self, DRIVE, DRIVES_PER_NODE, EXPANSION, LINK_BYTES_PER_SECOND, MIB, MS, setting,
};

const OBJECT_BYTES: usize = 10 * MIB;
const CLIENTS_PER_NODE: usize = 8;

/// What one node can move for its clients. Its card also carries the shards of other nodes' requests.
fn ceiling(nodes: usize, is_put: bool) -> f64 {
    let (expansion, drive) = if is_put { (EXPANSION, DRIVE.write) } else { (1.0, DRIVE.read) };
    let remote = (nodes - 1) as f64 / nodes as f64;
    let by_link = LINK_BYTES_PER_SECOND as f64 / (1.0 + expansion * remote);
    by_link.min((DRIVES_PER_NODE as u64 * drive) as f64 / expansion)
}

fn measure(nodes: usize, is_put: bool) {
    let rate = hardware::run(setting(nodes), async move |cluster| {
        let (load, keys) = (Load::default(), 8 * CLIENTS_PER_NODE);
        if !is_put {
            fill(cluster, keys, OBJECT_BYTES).await;
        }
        for (node, number) in (0..nodes * CLIENTS_PER_NODE).map(|at| (at % nodes, at / nodes)) {
            // No two clients of a node read the same object, so none shares its reads.
            let key = move |turn| (number + CLIENTS_PER_NODE * (node + turn)) % keys;
            // Uploads of one size would all be in the same phase.
            let size = move |turn| (4 + (5 * node + 3 * number + 7 * turn) % 13) * MIB;
            load.client(cluster, node, number).repeat(
                MS / 2 * number as u32,
                async move |it, turn| match is_put {
                    true => it.put(&format!("{node}/{number}/{turn}"), size(turn)).await,
                    false => it.get(&key(turn).to_string()).await,
                },
            );
        }
        cluster.pass(25 * MS).await;
        load.rate(cluster, 40 * MS).await
    });
    let share = rate / nodes as f64 / ceiling(nodes, is_put);
    let method = if is_put { "PUT" } else { "GET" };
    println!("{method} on {nodes} nodes: {:.1} GB/s, {share:.2} of the limit", rate / 1e9);
    assert!((0.85..1.05).contains(&share));
}

#[test]
fn gets_on_4_nodes() {
    measure(4, false);
}

#[test]
fn puts_on_4_nodes() {
    measure(4, true);
}

#[test]
fn gets_on_16_nodes() {
    measure(16, false);
}

#[test]
fn puts_on_16_nodes() {
    measure(16, true);
}
