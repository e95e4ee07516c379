//! The simulation of a node over its drives, and of clusters: thousands of seeds, each a whole run. Seeds
//! that have failed once are in `seeds.txt` and are run again each time.
//!
//! `BASALT_SEED=n` runs one seed, `BASALT_SEEDS=n` sets the number of seeds, `BASALT_FIRST=n` sets
//! the first seed; with `BASALT_GO_ON=1` a failing seed does not end the run.

mod services;

use std::cell::RefCell;
use std::time::{Duration, Instant};

use basalt_cluster::workers::eviction::Limits;
use basalt_config::pacing::UploadExpiry;
use basalt_engine::level::FeatureLevel;
use basalt_engine::sim::{Prng, WallSkew, check_seeds, check_seeds_on_all_cores, scaled};
use basalt_net::quorum::Quorums;
use basalt_world::contract::{checked_restarts, contention, lost_drives, node_faults};
use basalt_world::degraded::{self, Scenario};
use basalt_world::nemesis::Fault;
use basalt_world::pools::{self, Left};
use basalt_world::revocation::{self, Came};
use basalt_world::{
    self as world, Ran, bit_rot, decommission, late_mounts, pending_revocation, scrub, set_outages,
    takeover,
};

/// The default seed counts: about two thousand with those of the tests below. A cluster run takes
/// twice as long as a single-node run, and only the latter covers small sets and drives that all
/// fail together.
const SEEDS: u64 = 700;
const CLUSTERS: u64 = 350;
const BESIEGED: u64 = 150;
const CONTRACT: u64 = 45;
const GROWING: u64 = 220;
const DECOMMISSIONS: u64 = 100;
const RESHAPES: u64 = 60;
const FULL_MOVES: u64 = 40;
const WIDENING: u64 = 30;
/// Four for each kind of move.
const BACKED_UP_MOVES: u64 = 24;
const ROLLING: u64 = 20;
const OVERFLOWS: u64 = 100;
const POOLS: u64 = 120;
const DECAYING: u64 = 60;
const FORGETFUL: u64 = 50;
const CHURNING: u64 = 150;
const TAKEOVERS: u64 = 40;
const LATE: u64 = 150;
const MISREADING: u64 = 150;
const LASTING: u64 = 40;
const SLOW_CLIENTS: u64 = 40;
const READ_COPIES: u64 = 100;
const SHARED_READS: u64 = 30;
const COMPRESSION: u64 = 60;
const NEARLY_FULL: u64 = 4;
const RIGHTS: u64 = 60;
const EVICTING: u64 = 100;
const HEALING: u64 = 12;
const RESTORED: u64 = 30;
const OUTAGES: u64 = 4;
/// About one of these seeds in 75 loses a version.
const LOSSES: u64 = 600;
const SET_OUTAGES: u64 = 40;
const SERVICES: u64 = 20;
/// For the workers whose runs take longest.
const SLOW_SERVICES: u64 = 10;
/// Seeds that have failed before, each with its test.
const FOUND: &str = include_str!("seeds.txt");
/// One in this many seeds is run twice, to check that the run is deterministic.
const TWICE: u64 = 50;
/// The checker may give up on one in this many histories.
const GIVEN_UP_ONE_IN: u64 = 1_000;

/// The server's allocator, since a run mostly makes small, short-lived allocations.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// As [`hold_exactly`], with fewer seeds in a short test run.
fn hold(test: &str, count: u64, run: impl Fn(u64) -> Ran + Sync) -> Totals {
    hold_exactly(test, scaled(count), run)
}

/// Runs seeds on all cores, and prints and returns their totals.
fn hold_exactly(test: &str, count: u64, run: impl Fn(u64) -> Ran + Sync) -> Totals {
    trace();
    let mut totals = Totals::default();
    let check = |seed| {
        let ran = run(seed);
        if seed % TWICE == 0 {
            assert_eq!(ran.event_hash, run(seed).event_hash, "something besides the seed decides");
        }
        ran
    };
    let name = format!("-p basalt-tests --test simulation {test}");
    check_seeds_on_all_cores(&name, count, check, |ran| totals.add(ran));
    println!("{test}: {totals}");
    let Ran { checked, given_up, .. } = totals.all;
    assert!(given_up <= checked / GIVEN_UP_ONE_IN, "too many histories were not checked");
    totals
}

#[test]
fn every_seed_holds_the_invariants() {
    hold("every_seed_holds_the_invariants", SEEDS, world::run);
}

#[test]
fn every_seed_of_a_cluster_holds_the_invariants() {
    hold("every_seed_of_a_cluster_holds_the_invariants", CLUSTERS, world::run_cluster);
}

/// Clients with long pauses, while nodes are constantly killed, paused and partitioned.
fn besieged(seed: u64) -> Ran {
    world::run_cluster_with(seed, None, Quorums::of, |options| {
        options.workload.operations = 20;
        options.workload.clients = options.workload.clients.max(3);
        options.workload.pause = Duration::from_millis([400, 1_500, 4_000][seed as usize % 3]);
        options.faults = Fault::OF_CLUSTERS.to_vec();
        if seed.is_multiple_of(2) {
            options.faults.extend([Fault::Kill, Fault::PowerCut, Fault::Unplug, Fault::Exchange]);
        }
        options.strikes = 12;
        options.strike_interval = Duration::from_secs(2);
        options.shaky_start = true;
    })
}

#[test]
fn a_cluster_under_constant_node_faults_holds_the_invariants() {
    hold("a_cluster_under_constant_node_faults_holds_the_invariants", BESIEGED, besieged);
}

#[test]
fn no_client_notices_the_failure_of_another_node() {
    hold("no_client_notices_the_failure_of_another_node", CONTRACT, node_faults::run);
}

#[test]
fn a_silent_node_delays_a_contended_key_only_briefly() {
    hold("a_silent_node_delays_a_contended_key_only_briefly", CONTRACT, node_faults::run_contended);
}

#[test]
fn no_client_notices_restarts_that_health_checks_allow() {
    hold("no_client_notices_restarts_that_health_checks_allow", CONTRACT, checked_restarts::run);
}

#[test]
fn no_writer_of_a_contended_key_fails() {
    hold("no_writer_of_a_contended_key_fails", CONTRACT, contention::run);
}

#[test]
fn no_acknowledged_object_needs_its_parity_drives() {
    hold("no_acknowledged_object_needs_its_parity_drives", CONTRACT, lost_drives::run);
}

#[test]
fn drives_that_are_mounted_late_keep_everything() {
    hold("drives_that_are_mounted_late_keep_everything", LATE, late_mounts::run);
}

#[test]
fn a_takeover_from_minio_keeps_every_version() {
    hold("a_takeover_from_minio_keeps_every_version", TAKEOVERS, takeover::run);
}

/// More drives than there is parity return wrong bytes, and later the right ones again.
fn misreading(options: &mut world::Options) {
    options.faults = vec![Fault::Misread, Fault::Misread, Fault::Kill, Fault::Unplug];
    options.workload.bytes_max = 300_000;
    options.workload.operations = 20;
    options.workload.pause = Duration::from_secs(1);
    options.strikes = 6;
    options.strike_interval = Duration::from_secs(3);
}

#[test]
fn transient_read_corruption_loses_no_data() {
    hold("transient_read_corruption_loses_no_data", MISREADING, |seed| {
        world::run_with(seed, None, Quorums::of, misreading)
    });
}

/// Bodies that take minutes, on many keys, while drives hang and nodes are paused for longer than
/// the grace period for orphans.
fn lasting(seed: u64) -> Ran {
    let shape = |options: &mut world::Options| {
        options.workload.rest_max = Duration::from_secs([20, 60, 150][seed as usize % 3]);
        options.workload.operations = 12;
        options.workload.keys = 40;
        options.workload.pause = Duration::from_secs(20);
        options.workload.weights.versions = 2;
        options.faults = vec![Fault::Stuck, Fault::Unplug, Fault::Kill, Fault::Loss];
        if options.nodes > 1 {
            options.faults.extend([Fault::Standstill, Fault::Standstill, Fault::CutLink]);
        }
        options.strikes = 8;
        options.strike_interval = Duration::from_secs(60);
    };
    match seed.is_multiple_of(3) {
        true => world::run_with(seed, None, Quorums::of, shape),
        false => world::run_cluster_with(seed, None, Quorums::of, shape),
    }
}

#[test]
fn long_uploads_and_long_faults_hold_the_invariants() {
    hold("long_uploads_and_long_faults_hold_the_invariants", LASTING, lasting);
}

/// Many clients send and read slowly with little memory, so uploads are spooled and downloads suspended.
fn slow_clients(options: &mut world::Options) {
    options.cores = 1;
    options.workload.clients = 8;
    options.workload.keys = 10;
    options.workload.bytes_max = 4 << 20;
    options.workload.rest_max = Duration::from_secs(1);
    options.strike_interval = Duration::from_secs(3);
}

#[test]
fn slow_clients_hold_the_invariants() {
    let shape = slow_clients;
    hold("slow_clients_hold_the_invariants", SLOW_CLIENTS, |seed| match seed.is_multiple_of(2) {
        true => world::run_with(seed, None, Quorums::of, shape),
        false => world::run_cluster_with(seed, None, Quorums::of, shape),
    });
}

/// Clients read samples again and again while others overwrite them, on sets with enough data shards.
fn read_copies(seed: u64) -> Ran {
    let shape = |options: &mut world::Options| {
        (options.drives, options.parity) = [(6, 2), (8, 3), (8, 4), (16, 4)][seed as usize / 2 % 4];
        options.sets = 1;
        options.workload.rereads_samples = true;
        options.workload.bytes_max = [100_000, 250_000, 600_000][seed as usize % 3];
        options.workload.keys = options.workload.keys.min(4);
        options.workload.clients = options.workload.clients.max(2);
        options.workload.operations = 20;
        options.workload.weights.get = 12;
        let marks = [None, Some(None), Some(Some(4))];
        options.workload.training =
            marks[seed as usize / 8 % 3].map(|data_shards| basalt_store::Training { data_shards });
        if options.workload.training.is_some() {
            // A run without the purge worker stays at the initial level.
            options.first_level = FeatureLevel::NEWEST;
            options.purge_pause.get_or_insert(Duration::from_secs(2));
        }
        if seed.is_multiple_of(5) {
            options.workload.rest_max = Duration::from_millis(100);
        }
    };
    match seed.is_multiple_of(2) {
        true => world::run_with(seed, None, Quorums::of, shape),
        false => world::run_cluster_with(seed, None, Quorums::of, shape),
    }
}

#[test]
fn read_copies_return_only_current_data() {
    let totals = hold("read_copies_return_only_current_data", READ_COPIES, read_copies);
    let hits = totals.all.read_copy_hits;
    assert!(totals.seeds < 10 || hits >= totals.seeds, "read copies served only {hits} GETs");
}

/// Groups of clients download one object while others overwrite it. Memory is short, so windows are evicted.
fn shared_reads(seed: u64) -> Ran {
    let shape = |options: &mut world::Options| {
        let workload = &mut options.workload;
        (workload.reads_in_groups, workload.bytes_max) = (true, 3 << 20);
        (workload.keys, workload.clients, workload.operations) = (2, 2, 12);
        workload.weights.get = 12;
        if seed.is_multiple_of(3) {
            workload.rest_max = Duration::from_millis(100);
        }
    };
    match seed.is_multiple_of(2) {
        true => world::run_with(seed, None, Quorums::of, shape),
        false => world::run_cluster_with(seed, None, Quorums::of, shape),
    }
}

#[test]
fn shared_reads_return_only_current_data() {
    let totals = hold("shared_reads_return_only_current_data", SHARED_READS, shared_reads);
    let count = totals.all.shared_reads;
    assert!(totals.seeds < 10 || count >= totals.seeds, "only {count} GETs shared a read");
}

/// Alternates between bodies of several windows, slow clients with little memory, added pools and a
/// decommission.
#[test]
fn compressed_objects_hold_the_invariants() {
    let totals = hold("compressed_objects_hold_the_invariants", COMPRESSION, |seed| {
        let shape = |options: &mut world::Options| {
            match seed % 4 {
                0 => options.workload.bytes_max = 6 << 20,
                1 => slow_clients(options),
                2 => grow(seed, options),
                _ => decommission::shape(seed, options),
            }
            options.compress();
        };
        match seed.is_multiple_of(3) {
            true => world::run_with(seed, None, Quorums::of, shape),
            false => world::run_cluster_with(seed, None, Quorums::of, shape),
        }
    });
    let compressed = totals.all.compressed;
    assert!(totals.seeds < 10 || compressed >= totals.seeds, "{compressed} PUTs were compressed");
}

#[test]
fn nearly_full_drives_accept_every_overwrite() {
    let name = "-p basalt-tests --test simulation nearly_full_drives_accept_every_overwrite";
    check_seeds_on_all_cores(name, scaled(NEARLY_FULL), world::nearly_full::run, drop);
}

/// Keys move to added sets while clients work and faults are injected.
fn grow(seed: u64, options: &mut world::Options) {
    let (drives, parity) = [(1, 0), (2, 1), (3, 1), (4, 2), (4, 1), (5, 2)][seed as usize % 6];
    (options.drives, options.parity) = (drives.max(options.nodes.min(2)), parity);
    options.grow(&mut Prng::new(seed ^ 0x9a0_0000));
    options.workload.operations = 30;
    options.workload.pause = Duration::from_millis([20, 400, 1_000][seed as usize / 6 % 3]);
}

fn growing(seed: u64) -> Ran {
    let shape = |options: &mut world::Options| grow(seed, options);
    match seed.is_multiple_of(3) {
        true => world::run_with(seed, None, Quorums::of, shape),
        false => world::run_cluster_with(seed, None, Quorums::of, shape),
    }
}

#[test]
fn a_growing_deployment_holds_the_invariants() {
    hold("a_growing_deployment_holds_the_invariants", GROWING, growing);
}

#[test]
fn a_decommissioned_pool_is_not_needed() {
    hold("a_decommissioned_pool_is_not_needed", DECOMMISSIONS, decommission::run);
}

#[test]
fn a_reshape_holds_the_invariants() {
    hold("a_reshape_holds_the_invariants", RESHAPES, world::reshape::run);
}

#[test]
fn a_move_from_full_drives_ends() {
    hold("a_move_from_full_drives_ends", FULL_MOVES, world::full_moves::run);
}

#[test]
fn a_pool_is_reshaped_by_a_rolling_restart() {
    hold("a_pool_is_reshaped_by_a_rolling_restart", ROLLING, world::rolling::run_reshape);
}

#[test]
fn objects_return_to_full_width() {
    hold("objects_return_to_full_width", WIDENING, world::widening::run);
}

#[test]
fn pools_change_by_rolling_restarts_without_a_failed_request() {
    hold("pools_change_by_rolling_restarts_without_a_failed_request", ROLLING, world::rolling::run);
}

#[test]
fn pools_change_by_rolling_restarts_under_faults() {
    hold("pools_change_by_rolling_restarts_under_faults", ROLLING, world::rolling::run_besieged);
}

#[test]
fn an_idle_node_accepts_peers_that_drop_a_pool() {
    hold("an_idle_node_accepts_peers_that_drop_a_pool", ROLLING, world::rolling::run_idle);
}

#[test]
fn a_node_that_missed_a_decommission_serves() {
    hold("a_node_that_missed_a_decommission_serves", ROLLING, world::rolling::run_with_absent_node);
}

#[test]
fn data_overflows_to_other_pools_and_returns() {
    hold("data_overflows_to_other_pools_and_returns", OVERFLOWS, world::overflow::run);
}

/// Keys are deleted, purged and written again while faults are injected.
fn churning(seed: u64) -> Ran {
    match seed.is_multiple_of(2) {
        true => world::run_with(seed, None, Quorums::of, world::Options::churn),
        false => world::run_cluster_with(seed, None, Quorums::of, world::Options::churn),
    }
}

#[test]
fn purged_keys_never_reappear() {
    hold("purged_keys_never_reappear", CHURNING, churning);
}

/// Drives are removed from the map as soon as they are offline, and return after keys were purged without them.
fn evicting(seed: u64) -> Ran {
    let shape = |options: &mut world::Options| {
        options.churn();
        options.eviction = Limits { offline_for: Duration::ZERO, tombstones: 0, percent: 0 };
        options.faults = vec![Fault::Unplug, Fault::Unplug, Fault::Kill, Fault::Loss];
        if options.nodes > 1 {
            options.faults.extend(Fault::OF_CLUSTERS);
        }
        options.strikes = 6;
    };
    match seed.is_multiple_of(2) {
        true => world::run_with(seed, None, Quorums::of, shape),
        false => world::run_cluster_with(seed, None, Quorums::of, shape),
    }
}

#[test]
fn an_evicted_drive_restores_no_purged_keys() {
    hold("an_evicted_drive_restores_no_purged_keys", EVICTING, evicting);
}

#[test]
fn a_node_is_healed_under_load() {
    hold("a_node_is_healed_under_load", HEALING, |seed| degraded::run(seed, Scenario::Heal, None));
}

#[test]
fn restored_drives_serve_no_old_data() {
    let run = |seed| degraded::run(seed, Scenario::Restore, None);
    hold("restored_drives_serve_no_old_data", RESTORED, run);
}

#[test]
fn space_is_freed_during_a_long_outage() {
    let run = |seed| degraded::run(seed, Scenario::Outage, None);
    hold("space_is_freed_during_a_long_outage", OUTAGES, run);
}

/// A short run of `sets` erasure sets with `drives` drives each.
fn large_cluster(seed: u64, nodes: usize, sets: usize, drives: usize) -> Ran {
    world::run_cluster_with(seed, None, Quorums::of, |options| {
        options.shape(nodes, sets, drives, 4);
        options.cores = 1;
        options.slow_disks = false;
        options.workload.keys = 10;
        options.workload.clients = 3;
        options.workload.pause = Duration::from_millis(300);
        options.faults = Fault::OF_CLUSTERS.to_vec();
        options.strikes = 5;
        options.strike_interval = Duration::from_secs(1);
        options.shaky_start = false;
    })
}

#[test]
fn five_nodes_hold_the_invariants() {
    hold("five_nodes_hold_the_invariants", 6, |seed| large_cluster(seed, 5, 4, 10));
}

#[test]
fn thirty_two_nodes_hold_the_invariants() {
    hold("thirty_two_nodes_hold_the_invariants", 1, |seed| large_cluster(seed, 32, 48, 16));
}

/// Pools are added while nodes die, at every stage of it.
#[test]
fn pools_are_added_completely_and_only_once_despite_crashes() {
    trace();
    let left = RefCell::new(Vec::new());
    check_seeds(
        "pools_are_added_completely_and_only_once_despite_crashes",
        scaled(POOLS),
        |seed| {
            left.borrow_mut().push(pools::run(seed));
        },
    );
    let count = |wanted| left.borrow().iter().filter(|left| **left == wanted).count();
    let all = [Left::Untouched, Left::Forming, Left::HalfMarked, Left::Formed];
    let counts = all.map(|left| (left, count(left)));
    println!("a crash left the new sets {counts:?}");
    let few = (left.borrow().len() as u64) < POOLS;
    assert!(few || counts.iter().all(|(_, count)| *count > 0), "not every stage was cut");
}

/// Reruns every seed that has failed before.
#[test]
fn previously_failing_seeds_pass() {
    trace();
    let mut runs = 0;
    for line in FOUND.lines().filter(|line| !line.starts_with('#') && !line.is_empty()) {
        let mut words = line.split_whitespace();
        let (Some(kind), Some(seed)) = (words.next(), words.next()) else { panic!("{line}") };
        let seed: u64 = seed.parse().expect("a seed is a number");
        println!("{line}");
        runs += 1;
        match kind {
            "bit-rot" => {
                check_bit_rot(seed);
                continue;
            }
            "backup-moves" => world::backup::moves::run(seed),
            "node" => world::run(seed),
            "cluster" => world::run_cluster(seed),
            "besieged" => besieged(seed),
            "node-faults" => node_faults::run(seed),
            "contended-faults" => node_faults::run_contended(seed),
            "checked-restarts" => checked_restarts::run(seed),
            "read-copies" => read_copies(seed),
            "shared-reads" => shared_reads(seed),
            "growing" => growing(seed),
            "decommission" => decommission::run(seed),
            "reshape" => world::reshape::run(seed),
            "full-moves" => world::full_moves::run(seed),
            "overflow" => world::overflow::run(seed),
            "rolling-reshape" => world::rolling::run_reshape(seed),
            "widening" => world::widening::run(seed),
            "churning" => churning(seed),
            "evicting" => evicting(seed),
            "catalog" => services::run_catalog(seed, None),
            "table-maintenance" => services::run_table_maintenance(seed),
            "services" => services::run(seed),
            "tiers" => services::run_tiers(seed),
            "lost-versions" => with_losses(seed),
            "late" => late_mounts::run(seed),
            "misreading" => world::run_with(seed, None, Quorums::of, misreading),
            other => panic!("no test is called {other}"),
        };
    }
    assert!(runs > 0, "the list is empty");
}

fn with_losses(seed: u64) -> Ran {
    world::run_with(seed, None, Quorums::of, |options| {
        options.drives = if seed.is_multiple_of(2) { 3 } else { 4 };
        options.sets = 1;
        options.parity = 1;
        options.workload.clients = 5;
        options.workload.operations = 16;
        options.workload.pause = Duration::from_millis(100);
        options.workload.bytes_max = 300_000;
        options.faults = vec![Fault::Unplug, Fault::Exchange, Fault::PowerCut];
        options.strikes = 6;
        options.strike_interval = Duration::from_millis(200);
    })
}

/// Drives are replaced during writes to degraded sets, which destroys some unacknowledged data. It
/// must be declared lost, and the cluster must converge.
#[test]
fn destroyed_unacknowledged_data_is_declared_lost() {
    let totals = hold("destroyed_unacknowledged_data_is_declared_lost", LOSSES, with_losses);
    assert!(totals.all.lost > 0 || totals.seeds < LOSSES, "nothing was ever lost");
}

/// Writers crash mid-write and drives are offline while a bucket is deleted and recreated.
/// Recovering the unfinished writes must not create objects in the deleted bucket.
#[test]
fn a_deleted_bucket_stays_empty() {
    // The checker gives up on some of these histories, and its limit is a rate per thousand.
    hold_exactly("a_deleted_bucket_stays_empty", scaled(300).max(100), |seed| {
        world::run_with(seed, None, Quorums::of, |options| {
            options.drives = [5, 6, 7][seed as usize % 3];
            options.sets = 1;
            options.parity = 2;
            options.workload.clients = 5;
            options.workload.operations = 20;
            options.workload.keys = 2;
            options.workload.pause = Duration::from_millis(5);
            options.workload.bytes_max = 8192;
            options.workload.weights.bucket = 12;
            options.workload.weights.delete = 12;
            options.faults = vec![Fault::Unplug, Fault::Kill, Fault::Loss, Fault::Hang];
            options.strikes = 8;
            options.strike_interval = Duration::from_millis(30);
        })
    });
}

/// Abandoned uploads expire, on any node, and leave nothing behind.
#[test]
fn abandoned_uploads_expire() {
    hold("abandoned_uploads_expire", FORGETFUL, |seed| {
        world::run_cluster_with(seed, None, Quorums::of, |options| {
            let (age, interval) = (Duration::from_secs(60), Duration::from_secs(5));
            options.workload.upload_expiry = Some(UploadExpiry { age, interval });
            options.workload.weights.multipart = 12;
            options.skews.fill(WallSkew::default());
            // An upload with a future timestamp would not expire before that time.
            options.faults.retain(|fault| *fault != Fault::Clocks);
        })
    });
}

#[test]
fn lifecycle_and_replication_continue_without_one_node() {
    hold("lifecycle_and_replication_continue_without_one_node", SERVICES, services::run);
}

#[test]
fn one_wrong_clock_expires_nothing_early() {
    hold("one_wrong_clock_expires_nothing_early", SERVICES, |seed| {
        services::run_clocks(seed, false)
    });
}

#[test]
fn a_node_that_trusts_its_wrong_clock_is_noticed() {
    // The first has a single node.
    for seeds in [[0, 5, 10], [1, 2, 3]] {
        let is_noticed = |seed| {
            let failure = std::panic::catch_unwind(|| services::run_clocks(seed, true)).err();
            let text = failure.and_then(|it| it.downcast::<String>().ok()).unwrap_or_default();
            text.contains(" early") || text.contains("is gone on day")
        };
        assert!(seeds.into_iter().any(is_noticed), "no early expiry in the seeds {seeds:?}");
    }
}

#[test]
fn a_copy_changes_nothing_outside_until_it_is_activated() {
    hold("a_copy_changes_nothing_outside_until_it_is_activated", SERVICES, services::run_copy);
}

#[test]
fn events_are_delivered_without_one_node() {
    hold("events_are_delivered_without_one_node", SERVICES, services::run_events);
}

#[test]
fn a_table_of_objects_never_regains_a_deleted_row() {
    hold("a_table_of_objects_never_regains_a_deleted_row", SLOW_SERVICES, services::run_tables);
}

#[test]
fn catalog_commits_are_linearizable() {
    hold("catalog_commits_are_linearizable", SERVICES, |seed| services::run_catalog(seed, None));
}

#[test]
fn table_maintenance_deletes_only_garbage() {
    hold("table_maintenance_deletes_only_garbage", SLOW_SERVICES, services::run_table_maintenance);
}

#[test]
fn the_catalog_survives_pool_changes() {
    hold("the_catalog_survives_pool_changes", SLOW_SERVICES, services::run_catalog_moves);
}

#[test]
fn mistakes_in_the_catalog_are_noticed() {
    use services::CatalogCanary as Canary;
    for (canary, symptoms) in [
        (Canary::IgnoresCondition, &["lacks"][..]),
        (Canary::TreatsUnknownAsConflict, &["refused snapshots were committed", "found damage"]),
        (Canary::IgnoresDecision, &["lacks"]),
        (Canary::HidesIntents, &["overlap", "dropped namespace"]),
    ] {
        let is_noticed = |seed| {
            let panic =
                std::panic::catch_unwind(|| services::run_catalog(seed, Some(canary))).err();
            let message = panic.and_then(|panic| panic.downcast::<String>().ok());
            message.is_some_and(|message| symptoms.iter().any(|symptom| message.contains(symptom)))
        };
        assert!((0..SEEDS).any(is_noticed), "{canary:?} was not noticed");
    }
}

#[test]
fn transitions_and_restores_continue_without_one_node() {
    hold("transitions_and_restores_continue_without_one_node", SERVICES, services::run_tiers);
}

#[test]
fn tier_references_follow_their_versions_between_pools() {
    hold(
        "tier_references_follow_their_versions_between_pools",
        SLOW_SERVICES,
        services::run_tier_moves,
    );
}

#[test]
fn keys_move_between_services_and_rotate_under_load() {
    hold("keys_move_between_services_and_rotate_under_load", SLOW_SERVICES, services::run_keys);
}

#[test]
fn a_lost_encryption_key_affects_only_the_data_that_it_protected() {
    hold(
        "a_lost_encryption_key_affects_only_the_data_that_it_protected",
        SLOW_SERVICES,
        services::run_lost_keys,
    );
}

#[test]
fn sites_synchronise_without_one_node() {
    hold("sites_synchronise_without_one_node", SLOW_SERVICES, services::run_sites);
}

#[test]
fn ldap_sync_continues_without_one_node() {
    hold("ldap_sync_continues_without_one_node", SLOW_SERVICES, services::run_ldap);
}

#[test]
fn initial_buckets_are_created_without_one_node() {
    hold("initial_buckets_are_created_without_one_node", SERVICES, services::run_initial_buckets);
}

#[test]
fn revocations_are_finished_without_one_node() {
    hold("revocations_are_finished_without_one_node", SERVICES, pending_revocation::run);
}

#[test]
fn conversion_continues_without_its_node() {
    hold(
        "conversion_continues_without_its_node",
        SLOW_SERVICES,
        takeover::run_without_converting_node,
    );
}

#[test]
fn a_scrub_that_is_cut_off_keeps_its_findings() {
    hold("a_scrub_that_is_cut_off_keeps_its_findings", SERVICES, scrub::run);
}

#[test]
fn a_backup_under_client_load_is_a_point_in_time_copy() {
    hold("a_backup_under_client_load_is_a_point_in_time_copy", SERVICES, basalt_world::backup::run);
}

#[test]
fn backups_from_every_phase_of_a_move_are_restored() {
    let run = basalt_world::backup::moves::run;
    hold("backups_from_every_phase_of_a_move_are_restored", BACKED_UP_MOVES, run);
}

/// A user's access is granted and revoked while nodes fail.
#[test]
fn acknowledged_grants_and_revocations_are_in_force_on_every_node() {
    trace();
    let run = |seed| {
        let came = revocation::run(seed, true);
        assert!(came.wrong.is_empty(), "{:#?}", came.wrong);
        came
    };
    let (mut acknowledged, mut judged) = (0, 0);
    let name = "-p basalt-tests --test simulation enabling_or_disabling_a_user_is_in_force_on_every_core_once_acknowledged";
    check_seeds_on_all_cores(name, scaled(RIGHTS), run, |came: Came| {
        acknowledged += came.acknowledged;
        judged += came.judged;
    });
    println!("{acknowledged} changes of rights, {judged} requests checked");
    assert!(acknowledged > 0 && judged > acknowledged, "hardly anything was judged");
}

/// A canary: changes that are acknowledged once they are stored.
#[test]
fn an_access_change_acknowledged_before_it_takes_effect_is_noticed() {
    let is_noticed = |seed| !revocation::run(seed, false).wrong.is_empty();
    assert!((0..RIGHTS).any(is_noticed), "no seed detected the canary");
}

#[test]
fn an_erasure_set_outage_does_not_affect_the_keys_of_other_sets() {
    trace();
    let check = |seed| {
        let report = set_outages::run(seed, None);
        assert!(report.violations.is_empty(), "{:#?}", report.violations);
        assert!(report.acknowledged >= 3 && report.checked > 50, "hardly anything was checked");
    };
    let name = "-p basalt-tests --test simulation an_erasure_set_outage_does_not_affect_the_keys_of_other_sets";
    check_seeds_on_all_cores(name, scaled(SET_OUTAGES), check, drop);
}

#[test]
fn stale_caches_and_a_special_first_set_are_noticed() {
    use set_outages::Canary::{IgnoresCaches, KeepsRecordsOnFirstSet};
    for (canary, symptom) in [
        (IgnoresCaches, "Policy is stale"),
        (IgnoresCaches, "Versioning is stale"),
        (IgnoresCaches, "Retention is stale"),
        (KeepsRecordsOnFirstSet, "without"),
    ] {
        let mut violations =
            (0..SET_OUTAGES).flat_map(|seed| set_outages::run(seed, Some(canary)).violations);
        assert!(violations.any(|text| text.starts_with(symptom)), "{canary:?}: no {symptom:?}");
    }
}

fn check_bit_rot(seed: u64) {
    let wrong = bit_rot::run(seed, true);
    assert!(wrong.is_empty(), "not whole again:\n{}", wrong.join("\n"));
}

/// Payloads suffer bit rot and a drive is rolled back, while no client reads.
#[test]
fn corruption_is_healed_without_client_reads() {
    trace();
    let name = "-p basalt-tests --test simulation corruption_is_healed_without_client_reads";
    check_seeds_on_all_cores(name, scaled(DECAYING), check_bit_rot, drop);
}

/// With `BASALT_TRACE=1` the log of the node is printed.
fn trace() {
    if std::env::var("BASALT_TRACE").is_ok() {
        let log = tracing_subscriber::fmt().with_max_level(tracing::Level::DEBUG).without_time();
        // Tests of one process share the log: the first one sets it up.
        let _ = log.try_init();
    }
}

/// The totals of all seeds of a test.
struct Totals {
    began: Instant,
    seeds: u64,
    all: Ran,
    longest_rest: Duration,
}

impl Default for Totals {
    #[expect(clippy::disallowed_methods, reason = "virtual time is compared with this one")]
    fn default() -> Self {
        let all = Ran::default();
        Self { began: Instant::now(), seeds: 0, all, longest_rest: Duration::ZERO }
    }
}

impl Totals {
    fn add(&mut self, ran: Ran) {
        self.seeds += 1;
        self.all += ran;
        self.longest_rest = self.longest_rest.max(ran.rest);
    }
}

impl std::fmt::Display for Totals {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { seeds, all, longest_rest, .. } = self;
        let Ran { operations, judged, checked, given_up, unknown, lost, .. } = all;
        let hours = all.took.as_secs_f64() / 3600.0;
        let real = self.began.elapsed().as_secs_f64();
        let ratio = all.took.as_secs_f64() / real;
        write!(
            f,
            "{seeds} seeds in {real:.0} s, {operations} operations, {} faults, {hours:.1} virtual \
             hours, {ratio:.0} times real time; {judged} answers of drives judged; \
             {checked} histories checked, {given_up} given up; {unknown} outcomes unknown without a \
             fault; {lost} unacknowledged versions lost; longest way to rest {longest_rest:?}",
            all.strikes
        )
    }
}
