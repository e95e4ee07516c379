//! Healing and decommissioning use most of the limiting drive, and delay clients by milliseconds.

use std::num::NonZero;
use std::time::Duration;

use basalt_engine::units::SetIndex;
use basalt_jobs::Jobs;
use basalt_world::processes;
use basalt_world::scripted::{ScriptedCluster, Setting};

use crate::clients::{Load, fill};
use crate::hardware::{self, DRIVE, LINK_BYTES_PER_SECOND, MIB, MS, Staged, setting, time_until};

const OBJECT_BYTES: usize = 10 * MIB;
const OBJECTS: usize = 120;
/// What a drive has of these objects.
const SHARD_BYTES: u64 = (OBJECTS * OBJECT_BYTES / 12) as u64;
/// The position that is healed.
const POSITION: u8 = 3;

/// The highest p99 of PUTs and of GETs beside background work.
const P99_MAX: [Duration; 2] = [Duration::from_millis(5), Duration::from_millis(3)];

struct Measured {
    /// Of the background work, in bytes per second.
    rate: f64,
    /// Of PUTs and GETs: before that work, and during it.
    p99: [[Duration; 2]; 2],
}

/// Small PUTs, and GETs of 1 MiB, from a client on each of the first three nodes.
fn start_clients(cluster: &ScriptedCluster) -> [Load; 2] {
    let [puts, gets] = [Load::default(), Load::default()];
    for node in 0..3 {
        puts.client(cluster, node, 0).repeat(MS, async move |it, turn| {
            it.put(&format!("small/{node}/{turn}"), 4 << 10).await;
        });
        gets.client(cluster, node, 0).repeat(MS, async move |it, turn| {
            it.get_range(&(turn % 8).to_string(), node * MIB, MIB).await;
        });
    }
    [puts, gets]
}

async fn usual_latencies(cluster: &ScriptedCluster) -> [Duration; 2] {
    let loads = start_clients(cluster);
    cluster.pass(20 * MS).await;
    loads.iter().for_each(|load| _ = load.take_p99());
    cluster.pass(60 * MS).await;
    loads.iter().for_each(Load::stop);
    loads.map(|load| load.take_p99())
}

/// Measures while `done` rises from a tenth of `bytes` to nine tenths.
async fn measure(
    cluster: &ScriptedCluster,
    usual: [Duration; 2],
    bytes: u64,
    done: impl Fn() -> u64,
) -> Measured {
    let (before, tenth) = (done(), bytes / 10);
    time_until(cluster, before + tenth, &done).await;
    let loads = start_clients(cluster);
    let took = time_until(cluster, before + 9 * tenth, &done).await;
    let p99 = [0, 1].map(|at| [usual[at], loads[at].take_p99()]);
    loads.iter().for_each(Load::stop);
    time_until(cluster, before + bytes, &done).await;
    cluster.pass(100 * MS).await;
    assert!(done() - before <= bytes + tenth / 5, "shards were written twice");
    Measured { rate: 8.0 * tenth as f64 / took.as_secs_f64(), p99 }
}

fn check(work: &str, Measured { rate, p99 }: Measured, limit: u64) {
    let (share, [put, get]) = (rate / limit as f64, p99);
    println!(
        "{work}: {:.1} GB/s, {share:.2} of the limit; p99 of PUT {put:.1?}, GET {get:.1?}",
        rate / 1e9
    );
    assert!((0.7..1.05).contains(&share));
    assert!(put[1] <= P99_MAX[0] && get[1] <= P99_MAX[1]);
}

fn replace_drive(write: impl AsyncFnOnce(&ScriptedCluster) + 'static) -> Measured {
    let (staged, setting) = Staged::counted_in(setting(4));
    hardware::run(setting, async move |cluster| {
        write(cluster).await;
        let (usual, bytes) = (usual_latencies(cluster).await, staged.on(0, POSITION));
        cluster.pass(2_000 * MS).await;
        let place = &cluster.machine.places[0][usize::from(POSITION)];
        place.exchange();
        place.plug_in();
        measure(cluster, usual, bytes, || staged.on(0, POSITION)).await
    })
}

#[test]
fn a_replaced_drive_heals_objects() {
    let measured = replace_drive(async |cluster| fill(cluster, OBJECTS, OBJECT_BYTES).await);
    check("healing objects of 10 MiB", measured, DRIVE.write);
}

#[test]
fn a_replaced_drive_heals_one_object_of_many_parts() {
    let measured = replace_drive(async |cluster| {
        Load::default().client(cluster, 0, 0).upload("model", 150, 8 * MIB).await;
        fill(cluster, 8, 3 * MIB).await;
    });
    check("healing 150 parts of 8 MiB", measured, DRIVE.write);
}

#[test]
fn a_replaced_drive_heals_objects_of_many_runs() {
    let measured = replace_drive(async |cluster| fill(cluster, 12, 120 * MIB).await);
    check("healing objects of 120 MiB", measured, DRIVE.write);
}

#[test]
fn drive_workers_limits_healing() {
    let Measured { rate, .. } = replace_drive(async |cluster| {
        fill(cluster, 40, OBJECT_BYTES).await;
        let nodes = cluster.shared.serving();
        for store in nodes.iter().flat_map(|node| &node.stores) {
            store.payload_io().set_drive_workers(NonZero::new(2));
        }
    });
    println!("healing with two workers: {:.1} GB/s", rate / 1e9);
    assert!(rate < DRIVE.write as f64 / 4.0);
}

#[test]
fn a_returned_node_catches_up() {
    let (staged, setting) = Staged::counted_in(Setting { sets: 1, cores: 2, ..setting(16) });
    let measured = hardware::run(setting, async move |cluster| {
        let (ScriptedCluster { world, machine, shared }, node) = (cluster, POSITION.into());
        processes::kill(machine, shared, node, false);
        cluster.pass(1_000 * MS).await;
        fill(cluster, OBJECTS, OBJECT_BYTES).await;
        let usual = usual_latencies(cluster).await;
        processes::launch(machine, shared, world, node);
        measure(cluster, usual, SHARD_BYTES, || staged.on(0, POSITION)).await
    });
    check("catching up", measured, DRIVE.write);
}

#[test]
fn a_pool_is_decommissioned() {
    let (staged, setting) =
        Staged::counted_in(Setting { split: Some((SetIndex(1), 4)), ..setting(8) });
    let measured = hardware::run(setting, async move |cluster| {
        fill(cluster, 3 * OBJECTS, OBJECT_BYTES).await;
        let usual = usual_latencies(cluster).await;
        cluster.store().rebalancer().start_decommission(0..1).await.unwrap();
        measure(cluster, usual, staged.on_set(0), || staged.on_set(1)).await
    });
    // For each byte on its drives, the new pool receives 7/8 as shards and 3/8 as data to encode.
    check("decommissioning, with parity", measured, 4 * LINK_BYTES_PER_SECOND * 8 / 10);
}
