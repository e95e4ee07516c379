//! Requests that compete: small reads beside downloads, uploads beside a slow drive, and many readers
//! of one object.

use std::time::Duration;

use basalt_engine::checksum::crc64;
use basalt_engine::seam::Clock;
use basalt_engine::sim::Latency;
use basalt_net::link::bytes_received;
use basalt_world::scripted::ScriptedCluster;
use futures_util::future::join_all;

use crate::clients::{Load, fill};
use crate::hardware::{self, MIB, MS, set_links, setting, time_until};

/// The mean milliseconds for an object of 4 KiB, the last 8 bytes of a large one, and an object of 110 KiB.
/// Eight clients download the large `objects` in turn, and start `head_start` earlier.
fn latencies_beside_downloads(
    objects: usize,
    head_start: Duration,
    slow_down: fn(&ScriptedCluster),
) -> [f64; 3] {
    hardware::run(setting(4), async move |cluster| {
        let (downloads, client) = (Load::default(), Load::default().client(cluster, 0, 0));
        fill(cluster, objects, 12 * MIB).await;
        for number in 0..20 {
            client.put(&format!("tiny/{number}"), 4 << 10).await;
            client.put(&format!("sample/{number}"), 110 << 10).await;
        }
        set_links(cluster, 125_000_000);
        slow_down(cluster);
        for number in 0..8 {
            downloads.client(cluster, 0, 0).repeat(MS, async move |it, turn| {
                it.get(&((number + 8 * turn) % objects).to_string()).await;
            });
        }
        cluster.pass(head_start).await;
        let mut means = [0.0; 3];
        for (number, kind) in (0..60).map(|turn| (turn / 3, turn % 3)) {
            let began = cluster.world.now();
            match kind {
                0 => client.get(&format!("tiny/{number}")).await,
                1 => {
                    client
                        .get_range(&(number % 8).to_string(), (number % 12 + 1) * MIB - 8, 8)
                        .await
                }
                _ => client.get(&format!("sample/{number}")).await,
            }
            let took = cluster.world.now().since(began);
            assert!(took < 300 * MS, "read {number} of kind {kind} took {took:?}");
            means[kind] += took.as_secs_f64() * 1e3 / 20.0;
        }
        means
    })
}

#[test]
fn small_reads_do_not_wait_behind_downloads() {
    let [tiny, footer, sample] = latencies_beside_downloads(8, 100 * MS, |_| {});
    println!(
        "beside 8 downloads: 4 KiB {tiny:.0} ms, 8 bytes {footer:.0} ms, 110 KiB {sample:.0} ms"
    );
    // Both need one more round trip than an object that arrives with its record, and a sample has more bytes.
    assert!(footer < 2.0 * tiny && sample < 3.0 * tiny);
    assert!(footer.max(sample) < 80.0, "a download takes 800 ms");
}

/// Makes each connection between nodes so slow that the windows of downloads congest the set.
fn limit_connections(cluster: &ScriptedCluster) {
    let streams = &cluster.machine.wires.fleet.network.streams;
    (0..4).for_each(|node| streams.limit_bandwidth(node, 3_000_000));
}

#[test]
fn small_reads_do_not_queue_behind_downloads_that_congest_the_set() {
    let means = latencies_beside_downloads(32, 5_000 * MS, limit_connections);
    assert!(means.iter().all(|mean| *mean < 80.0), "{means:?} ms");
}

#[test]
fn small_reads_that_pass_the_queue_do_not_stall_the_downloads_in_it() {
    let [alone, beside] = hardware::run(setting(4), async |cluster| {
        let (downloads, small) = (Load::default(), Load::default());
        fill(cluster, 32, 12 * MIB).await;
        small.client(cluster, 0, 0).put("tiny", 4 << 10).await;
        limit_connections(cluster);
        // With this latency, few requests a second keep many outstanding.
        let weather = &cluster.machine.wires.fleet.network.streams.weather;
        (weather.borrow_mut().slow_ppm, weather.borrow_mut().slow) = (1_000_000, 10 * MS..11 * MS);
        for number in 0..8 {
            downloads.client(cluster, 0, 0).repeat(MS, async move |it, turn| {
                it.get(&((number + 8 * turn) % 32).to_string()).await;
            });
        }
        cluster.pass(5_000 * MS).await;
        let alone = downloads.rate(cluster, 5_000 * MS).await;
        for _ in 0..16 {
            small.client(cluster, 0, 0).repeat(MS, async |it, _| it.get("tiny").await);
        }
        [alone, downloads.rate(cluster, 5_000 * MS).await]
    });
    println!("downloads keep {:.2} of {:.0} MB/s", beside / alone, alone / 1e6);
    assert!(beside >= 0.75 * alone);
}

/// The rate of eight clients of the first three nodes, if a drive of the fourth has this latency.
fn upload_rate(latency: Latency) -> f64 {
    hardware::run(setting(4), async move |cluster| {
        cluster.machine.places[0][3].disk().unwrap().set_latency(latency);
        let load = Load::default();
        for number in 0..8 {
            let client = load.client(cluster, number % 3, number / 3);
            client.repeat(MS / 2 * number as u32, async move |it, turn| {
                // Uploads of one size would keep their phases, which change the rate by up to a fifth.
                let bytes = 9 * MIB + crc64(&[number as u8, turn as u8]) as usize % (2 * MIB);
                it.put(&format!("{number}/{turn}"), bytes).await;
            });
        }
        // Each core needs a few requests to find out that the drive is slow.
        time_until(cluster, 700 * MIB as u64, || load.bytes.get()).await;
        load.rate(cluster, 300 * MS).await
    })
}

#[test]
fn one_slow_drive_costs_uploads_through_other_nodes_little() {
    let healthy = upload_rate(hardware::drive());
    for (name, latency) in [
        ("ten times as slow", hardware::drive().times(10)),
        (
            "that takes 2.2 s for a write",
            Latency { write: 2_200 * MS..2_201 * MS, ..hardware::drive() },
        ),
    ] {
        let share = upload_rate(latency) / healthy;
        println!("with a drive {name}: {share:.2} of {:.1} GB/s", healthy / 1e9);
        assert!(share >= 0.9);
    }
}

#[test]
fn workers_that_load_one_checkpoint_share_their_reads() {
    const PART_BYTES: usize = 8 * MIB;
    const PARTS: usize = 16;
    for is_by_range in [false, true] {
        let [drives, peers] = hardware::run(setting(4), async move |cluster| {
            let load = Load::default();
            Load::default().client(cluster, 0, 0).upload("model", PARTS as u32, PART_BYTES).await;
            cluster.pass(5_000 * MS).await;
            let disks = || cluster.machine.places[0].iter().filter_map(|place| place.disk());
            let read = || disks().map(|disk| disk.counts().read_bytes).sum::<u64>();
            let before = [read(), bytes_received()];
            let work = async |worker: usize| {
                let client = load.client(cluster, worker % 4, worker / 4);
                cluster.pass(MS / 4 * worker as u32).await;
                if !is_by_range {
                    return client.get("model").await;
                }
                for part in 0..PARTS {
                    client.get_range("model", part * PART_BYTES, PART_BYTES).await;
                }
            };
            join_all((0..64).map(&work)).await;
            [read() - before[0], bytes_received() - before[1]]
                .map(|bytes| bytes as f64 / load.bytes.get() as f64)
        });
        println!(
            "64 workers, by range {is_by_range}: drive bytes {drives:.3}, peer bytes {peers:.3}"
        );
        assert!(drives <= 0.1 && peers <= 0.1);
    }
}
