//! Healing and decommissioning use most of the limiting drive, and delay clients by milliseconds.

use std::num::NonZero;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::seam::Clock;
use basalt_engine::units::SetIndex;
use basalt_jobs::Jobs;
use basalt_world::processes;
use basalt_world::scripted::{ScriptedCluster, Setting};

use crate::clients::{Load, fill, p99};
use crate::hardware::{
    self, DRIVE, LINK_BYTES_PER_SECOND, MIB, MS, Staged, UNCOUNTED, setting, time_until,
};

const OBJECT_BYTES: usize = 10 * MIB;
const OBJECTS: usize = 120;
/// The bytes of these objects on one drive.
const SHARD_BYTES: u64 = (OBJECTS * OBJECT_BYTES / 12) as u64;
/// The position that is healed.
const POSITION: u8 = 3;
/// The clients send about 150 GETs while a drive is healed, which is too few for a p99.
const MIXED_ROUNDS: usize = 4;
/// Each node looks for keys to heal at this interval.
const HEALING_CYCLE: Duration = Duration::from_secs(1);

/// The highest p99 of PUTs and of GETs beside background work.
const P99_MAX: [Duration; 2] = [Duration::from_millis(5), Duration::from_millis(3)];

/// What the clients do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Traffic {
    /// Small PUTs, and GETs of 1 MiB. They never queue, so their p99 is the hardware's latency.
    Small,
    /// Also objects of 10 MiB, three GETs for each PUT, at about 4 GB/s.
    Mixed,
}

struct Measured {
    traffic: Traffic,
    /// The rate of the background work, in bytes per second.
    rate: f64,
    /// The p99 of PUTs and GETs, before that work and during it.
    p99: [[Duration; 2]; 2],
}

/// Starts clients on the first three nodes. Returns the small PUTs, the GETs of 1 MiB, the overwrites and the others.
fn start_clients(cluster: &ScriptedCluster, traffic: Traffic) -> [Load; 4] {
    let [puts, gets, overwrites, large]: [Load; 4] = Default::default();
    overwrites.client(cluster, 0, 0).repeat(MS, async |it, _| it.put("small/0", 4 << 10).await);
    // An overwrite takes one more round, so each other PUT gets a key that no earlier client has written.
    let folder = cluster.world.wall().0;
    for node in 0..3 {
        puts.client(cluster, node, 0).repeat(MS, async move |it, turn| {
            it.put(&format!("small/{folder}/{node}/{turn}"), 4 << 10).await;
        });
        gets.client(cluster, node, 0).repeat(MS, async move |it, turn| {
            it.get_range(&(turn % 8).to_string(), node * MIB, MIB).await;
        });
        if traffic == Traffic::Mixed {
            let clock = cluster.world.clone();
            large.client(cluster, node, 1).repeat(3 * MS * node as u32, async move |it, turn| {
                match (turn + node) % 4 {
                    0 => it.put(&format!("{UNCOUNTED}/{node}/{turn}"), OBJECT_BYTES).await,
                    _ => it.get(&((turn * 3 + node) % 8).to_string()).await,
                }
                clock.sleep(6 * MS).await;
            });
        }
    }
    [puts, gets, overwrites, large]
}

async fn usual_latencies(cluster: &ScriptedCluster, traffic: Traffic) -> [Duration; 2] {
    let loads = start_clients(cluster, traffic);
    cluster.pass(20 * MS).await;
    loads[..2].iter().for_each(|load| _ = load.take_p99());
    cluster.pass(60 * MS).await;
    loads.iter().for_each(Load::stop);
    [0, 1].map(|at| loads[at].take_p99())
}

/// Calls `begin` for each of the `rounds`, and measures while `done` rises by a tenth of `bytes` to nine tenths.
/// The rate is that of the first `tenths` of these eight. If they are fewer, all the rest may be one cycle late.
async fn measure(
    cluster: &ScriptedCluster,
    (traffic, usual): (Traffic, [Duration; 2]),
    (bytes, tenths, rounds): (u64, u64, usize),
    begin: impl AsyncFn(),
    done: impl Fn() -> u64,
) -> Measured {
    let (tenth, mut times, mut latencies) = (bytes / 10, Vec::new(), [Vec::new(), Vec::new()]);
    for _ in 0..rounds {
        begin().await;
        let before = done();
        time_until(cluster, before + tenth, &done).await;
        let loads = start_clients(cluster, traffic);
        let began = cluster.world.now();
        times.push(time_until(cluster, before + (1 + tenths) * tenth, &done).await);
        time_until(cluster, before + 9 * tenth, &done).await;
        assert!(loads[2].take_p99() <= P99_MAX[0], "overwrites are slow");
        latencies.iter_mut().zip(&loads).for_each(|(all, load)| all.extend(load.take_latencies()));
        loads.iter().for_each(Load::stop);
        time_until(cluster, before + bytes, &done).await;
        let steady = Duration::from_secs_f64((9 * tenth) as f64 / (0.7 * DRIVE.write as f64));
        let took = cluster.world.now().since(began);
        assert!(tenths == 8 || took <= steady + HEALING_CYCLE, "the last keys took {took:?}");
        cluster.pass(100 * MS).await;
        assert!(done() - before <= bytes + tenth / 5, "shards were written twice");
    }
    let during = latencies.map(p99);
    let mean = times.iter().sum::<Duration>() / rounds as u32;
    assert!(times.iter().all(|took| *took <= mean.mul_f64(1.1)), "one round is slow: {times:?}");
    let rate = (tenths * tenth) as f64 / mean.as_secs_f64();
    Measured { traffic, rate, p99: [0, 1].map(|at| [usual[at], during[at]]) }
}

/// Prints the figures and checks the latencies. Returns the rate as a share of `limit`.
fn report(work: &str, Measured { traffic, rate, p99 }: &Measured, limit: u64) -> f64 {
    let (share, [put, get]) = (rate / limit as f64, p99);
    println!(
        "{work}, {traffic:?} traffic: {:.1} GB/s, {share:.2} of the limit; p99 of PUT {put:.1?}, GET {get:.1?}",
        rate / 1e9
    );
    assert!(put[1] <= P99_MAX[0] && get[1] <= P99_MAX[1]);
    share
}

fn check_healing(work: &str, heal: impl Fn(Traffic) -> Measured) {
    for traffic in [Traffic::Mixed, Traffic::Small] {
        let measured = heal(traffic);
        assert!((0.7..1.05).contains(&report(work, &measured, DRIVE.write)));
        if traffic == Traffic::Mixed {
            assert!(measured.p99.iter().all(|[usual, during]| *during <= 2 * *usual));
        }
    }
}

fn replace_drive(
    traffic: Traffic,
    write: impl AsyncFnOnce(&ScriptedCluster) + 'static,
) -> Measured {
    let (staged, setting) = Staged::counted_in(setting(4));
    hardware::run(setting, async move |cluster| {
        write(cluster).await;
        let (bytes, usual) = (staged.on(0, POSITION), usual_latencies(cluster, traffic).await);
        let replace = async || {
            while cluster.store().sets().voting_drives(SetIndex(0)).len() < 16 {
                cluster.pass(100 * MS).await;
            }
            cluster.pass(2_000 * MS).await;
            let place = &cluster.machine.places[0][usize::from(POSITION)];
            place.exchange();
            place.plug_in();
        };
        let rounds = if traffic == Traffic::Mixed { MIXED_ROUNDS } else { 1 };
        measure(cluster, (traffic, usual), (bytes, 8, rounds), replace, || staged.on(0, POSITION))
            .await
    })
}

#[test]
fn a_replaced_drive_heals_objects() {
    check_healing("healing objects of 10 MiB", |traffic| {
        replace_drive(traffic, async |cluster| fill(cluster, OBJECTS, OBJECT_BYTES).await)
    });
}

#[test]
fn a_replaced_drive_heals_one_object_of_many_parts() {
    check_healing("healing 150 parts of 8 MiB", |traffic| {
        replace_drive(traffic, async |cluster| {
            Load::default().client(cluster, 0, 0).upload("model", 150, 8 * MIB).await;
            fill(cluster, 8, 3 * MIB).await;
        })
    });
}

#[test]
fn a_replaced_drive_heals_objects_of_many_runs() {
    check_healing("healing objects of 120 MiB", |traffic| {
        replace_drive(traffic, async |cluster| fill(cluster, 12, 120 * MIB).await)
    });
}

#[test]
fn drive_workers_limits_healing() {
    let Measured { rate, .. } = replace_drive(Traffic::Small, async |cluster| {
        fill(cluster, 40, OBJECT_BYTES).await;
        set_drive_workers(cluster, NonZero::new(2));
    });
    println!("healing with two workers: {:.1} GB/s", rate / 1e9);
    assert!(rate < DRIVE.write as f64 / 4.0);
}

fn catch_up(traffic: Traffic) -> Measured {
    let (staged, setting) = Staged::counted_in(Setting { sets: 1, cores: 2, ..setting(16) });
    hardware::run(setting, async move |cluster| {
        let (ScriptedCluster { world, machine, shared }, node) = (cluster, POSITION.into());
        processes::kill(machine, shared, node, false);
        cluster.pass(1_000 * MS).await;
        fill(cluster, OBJECTS, OBJECT_BYTES).await;
        let usual = usual_latencies(cluster, traffic).await;
        let launch = async || processes::launch(machine, shared, world, node);
        // Each node heals the few keys that hash to it, from its own next cycle on. The last keys show only
        // which node has the most or begins last.
        measure(cluster, (traffic, usual), (SHARD_BYTES, 6, 1), launch, || staged.on(0, POSITION))
            .await
    })
}

#[test]
fn a_returned_node_catches_up() {
    check_healing("catching up", catch_up);
}

/// For each byte on its drives, the new pool receives 7/8 as shards and 3/8 as data to encode.
const MOVE_LIMIT: u64 = 4 * LINK_BYTES_PER_SECOND * 8 / 10;

fn with_two_pools() -> (Rc<Staged>, Setting) {
    Staged::counted_in(Setting { split: Some((SetIndex(1), 4)), ..setting(8) })
}

fn set_drive_workers(cluster: &ScriptedCluster, workers: Option<NonZero<usize>>) {
    for store in cluster.shared.serving().iter().flat_map(|node| &node.stores) {
        store.payload_io().set_drive_workers(workers);
    }
}

fn decommission(traffic: Traffic, workers: Option<NonZero<usize>>) -> Measured {
    let (staged, setting) = with_two_pools();
    hardware::run(setting, async move |cluster| {
        fill(cluster, 3 * OBJECTS, OBJECT_BYTES).await;
        let (bytes, usual) = (staged.on_set(0), usual_latencies(cluster, traffic).await);
        set_drive_workers(cluster, workers);
        let start = async || cluster.store().rebalancer().start_decommission(0..1).await.unwrap();
        measure(cluster, (traffic, usual), (bytes, 8, 1), start, || staged.on_set(1)).await
    })
}

#[test]
fn a_pool_without_clients_is_decommissioned_at_the_speed_of_its_links() {
    let (staged, setting) = with_two_pools();
    let rate = hardware::run(setting, async move |cluster| {
        fill(cluster, 3 * OBJECTS, OBJECT_BYTES).await;
        // The nodes stop counting these uploads as active clients.
        cluster.pass(61_000 * MS).await;
        let (tenth, done) = (staged.on_set(0) / 10, || staged.on_set(1));
        let before = done();
        cluster.store().rebalancer().start_decommission(0..1).await.unwrap();
        time_until(cluster, before + tenth, done).await;
        8.0 * tenth as f64 / time_until(cluster, before + 9 * tenth, done).await.as_secs_f64()
    });
    let share = rate / MOVE_LIMIT as f64;
    println!("decommissioning without clients: {:.1} GB/s, {share:.2} of the limit", rate / 1e9);
    assert!((0.7..1.05).contains(&share));
}

#[test]
fn a_decommission_with_a_fixed_budget_keeps_its_speed_beside_clients() {
    let (work, workers) = ("decommissioning with 12 workers", NonZero::new(12));
    let measured = decommission(Traffic::Small, workers);
    assert!((0.7..1.05).contains(&report(work, &measured, MOVE_LIMIT)));
    report(work, &decommission(Traffic::Mixed, workers), MOVE_LIMIT);
}

#[test]
fn a_decommission_at_most_doubles_the_latency_of_mixed_clients() {
    // Light clients never queue otherwise, and the reads of a single object add a millisecond.
    for (traffic, factor) in [(Traffic::Mixed, 2.0), (Traffic::Small, 2.5)] {
        let measured = decommission(traffic, None);
        assert!(report("decommissioning", &measured, MOVE_LIMIT) >= 0.1);
        assert!(measured.p99.iter().all(|[usual, during]| *during <= usual.mul_f64(factor)));
    }
}
