use std::collections::BTreeMap;

use basalt_cluster::health::SetState;
use basalt_cluster::health::testing::{drawn, set};
use basalt_cluster::layout::DeploymentInventory;
use basalt_cluster::layout::testing::places;
use basalt_cluster::peers::nodes::NodeState;
use basalt_encoding::admin::call;
use basalt_engine::seam::WallMs;
use basalt_engine::units::{DeploymentId, Incarnation, SetIndex};
use basalt_engine::usage::Usage;
use basalt_net::node::NodeIndex;
use basalt_net::wire::message::Description;
use basalt_store::{Bucket, Versioning, VersioningExclusions};
use serde_json::{Value, json};

use super::usage_cache::{self, UsageCache};
use super::{StatusQuery, pools, scanner, storage, usage};
use crate::metrics::usage_scanner::Cycles;
use crate::route::AdminRoute;

#[test]
fn only_exact_v3_paths_route_to_status_queries() {
    let of = |path| AdminRoute::of("GET", path);
    assert_eq!(of("/minio/admin/v3/info"), AdminRoute::Known(StatusQuery::Info));
    assert_eq!(of("/minio/admin/v3/storageinfo"), AdminRoute::Known(StatusQuery::StorageInfo));
    assert_eq!(of("/minio/admin/v3/datausageinfo"), AdminRoute::Known(StatusQuery::DataUsageInfo));
    assert_eq!(AdminRoute::of("POST", "/minio/admin/v3/info"), AdminRoute::Unknown);
    for path in
        ["/minio/admin/v3/", "/minio/admin/v3", "/minio/admin/v3/info/", "/minio/admin/v3/i"]
    {
        assert_eq!(of(path), AdminRoute::Unknown, "{path}");
    }
    assert_eq!(of("/minio/admin/v4/info"), AdminRoute::OtherVersion("v4"));
    assert_eq!(of("/minio/admin/"), AdminRoute::OtherVersion(""));
}

/// Two nodes, of which node 1 is away with its drives; a drive of the first set is being filled.
fn sets() -> Vec<SetState> {
    vec![set(0, 4, &[0, 2], &[2]), set(1, 4, &[0, 2], &[]), set(2, 4, &[0, 2], &[])]
}

fn info(places: &DeploymentInventory, sets: &[SetState], nodes: &[NodeState]) -> Value {
    let (deployment, region, used) = (DeploymentId(7), Some("eu-west-1"), used());
    let about =
        super::info::InfoInputs { nodes, deployment, region, used: Ok(&used), by_set: by_set() };
    json!(super::info::message(places, sets, &about))
}

/// Only the last set has objects. It also has rows of a deleted bucket.
fn by_set() -> BTreeMap<SetIndex, Usage> {
    let (cache, (bucket, usage)) = (UsageCache::default(), used().remove(0));
    let last = BTreeMap::from([(bucket.incarnation, usage), (Incarnation(9), usage)]);
    cache.sum(Ok(vec![bucket]), vec![Ok([].into()), Ok([].into()), Ok(last)], WallMs(0));
    cache.by_set((0..3).map(SetIndex))
}

#[test]
fn each_set_reports_its_own_objects() {
    let nodes = [serving(&[]), NodeState::Away];
    let pool = &info(&places(2), &sets(), &nodes)["pools"]["1"];
    let fields = ["usage", "objectsCount", "versionsCount", "deleteMarkersCount"];
    assert_eq!(fields.map(|name| pool["0"][name].clone()), [0; 4]);
    assert_eq!(fields.map(|name| pool["1"][name].clone()), [700, 3, 7, 2]);
    let healing = json!(super::healing::message(&places(2), &sets(), &nodes, &by_set(), 9));
    assert_eq!(healing["ScannedItemsCount"], 9);
    assert_eq!(healing["sets"][2]["total_objects"], 3);
}

fn used() -> Vec<(Bucket, Usage)> {
    let bucket = |name: &str, quota_bytes| Bucket {
        name: name.to_owned(),
        created_ms: 0,
        incarnation: Incarnation(1),
        versioning: Versioning::Enabled,
        exempt: VersioningExclusions::default(),
        quota_bytes,
        lock: None,
        rules: None,
        replication: None,
        encryption: None,
        training: None,
    };
    vec![
        (bucket("full", None), Usage { objects: 3, versions: 5, markers: 2, bytes: 700 }),
        (bucket("lake", Some(9)), Usage { objects: 1, versions: 1, markers: 0, bytes: 8 }),
    ]
}

fn serving(connected: &[u16]) -> NodeState {
    NodeState::Serving(Description {
        version: "0.1.0".to_owned(),
        up_seconds: 77,
        connected: connected.iter().map(|node| NodeIndex(*node)).collect(),
    })
}

#[test]
fn info_reports_nodes_drives_sets_and_pools() {
    let report = info(&places(2), &sets(), &[serving(&[]), NodeState::Away]);
    assert_eq!(report["mode"], "online");
    assert_eq!(report["region"], "eu-west-1");
    assert_eq!(report["deploymentID"], "00000000-0000-0000-0000-000000000007");
    let backend = json!({
        "backendType": "Erasure", "onlineDisks": 6, "offlineDisks": 6, "standardSCParity": 2,
        "rrSCParity": 1, "totalSets": [1, 2], "totalDrivesPerSet": [4, 4],
    });
    assert_eq!(report["backend"], backend);
    let [here, away] = [&report["servers"][0], &report["servers"][1]];
    assert_eq!([&here["state"], &away["state"]], ["online", "offline"]);
    assert_eq!([&here["endpoint"], &away["endpoint"]], ["n0:9000", "n1:9000"]);
    assert_eq!(here["uptime"], 77);
    assert_eq!([&here["version"], &here["commitID"]], ["0.1.0", "0.1.0"]);
    assert_eq!(here["network"], json!({"n0:9000": "online", "n1:9000": "offline"}));
    assert_eq!(here["poolNumbers"], json!([1, 2]));
    assert_eq!(here["poolNumber"], Value::Null, "there are two");
    assert_eq!(away["uptime"], Value::Null);
    assert_eq!(here["drives"].as_array().map(Vec::len), Some(6));
    let filled = json!({
        "endpoint": "http://n0:9000/s0/d2", "path": "/s0/d2", "state": "ok", "healing": true,
        "condition": "healing",
        "uuid": "00000000-0000-0000-0000-000000000002", "major": 0, "minor": 0,
        "totalspace": 1000, "usedspace": 600, "availspace": 400, "used_inodes": 0, "local": true,
        "pool_index": 0, "set_index": 0, "disk_index": 2,
        "heal_info": {
            "id": "00000000-0000-0000-0000-000000000002", "endpoint": "http://n0:9000/s0/d2",
            "path": "/s0/d2", "pool_index": 0, "set_index": 0, "disk_index": 2,
            "started": "1970-01-01T00:00:00.000Z", "last_update": "1970-01-01T00:00:00.000Z",
            "objects_total_size": 600, "bytes_done": 150,
        },
    });
    assert_eq!(here["drives"][1], filled);
    let gone = json!({
        "endpoint": "http://n1:9000/s2/d3", "path": "/s2/d3", "state": "offline",
        "condition": "offline",
        "uuid": "00000000-0000-0000-0000-000000000203", "major": 0, "minor": 0,
        "used_inodes": 0, "local": false, "pool_index": 1, "set_index": 1, "disk_index": 3,
    });
    assert_eq!(away["drives"][5], gone);
    assert_eq!(report["pools"]["0"]["0"]["healDisks"], 1);
    assert_eq!(report["pools"]["1"]["1"]["rawCapacity"], 2000);
    assert_eq!(report["pools"]["1"]["1"]["rawUsage"], 1200);
    for (figure, count) in [("buckets", 2), ("objects", 4), ("versions", 8), ("deletemarkers", 2)] {
        assert_eq!(report[figure], json!({ "count": count }), "{figure}");
    }
    assert_eq!(report["usage"], json!({"size": 708}));
}

#[test]
fn drives_that_serve_no_requests_are_not_ok() {
    let sets = [drawn("vvdj")];
    let report = info(&places(1), &sets, &[serving(&[])]);
    let drives = &report["servers"][0]["drives"];
    let field = |name: &str| [0, 1, 2, 3].map(|position| drives[position][name].clone());
    assert_eq!(field("state"), ["ok", "ok", "corrupt", "offline"]);
    assert_eq!(field("condition"), ["online", "online", "damaged", "joining"]);
    assert_eq!(report["backend"]["onlineDisks"], 2);
    assert_eq!(report["pools"]["0"]["0"]["state"], "read-only");
    let storage = storage::message(&places(1), &sets);
    assert_eq!(storage["Backend"]["OnlineDisks"], json!({"n0:9000": 2}));
}

#[test]
fn drives_are_reported_offline_before_the_first_poll() {
    let report = info(&places(1), &[], &[serving(&[])]);
    assert_eq!(report["backend"]["offlineDisks"], 12);
    assert_eq!(report["servers"][0]["drives"][0]["state"], "offline");
    let starting = info(&places(2), &[], &[serving(&[1]), NodeState::Starting]);
    assert_eq!(starting["servers"][1]["state"], "initializing");
    assert_eq!(starting["servers"][0]["network"]["n1:9000"], "online");
}

#[test]
fn storage_is_reported_by_node_and_pool() {
    let report = storage::message(&places(2), &sets());
    assert_eq!(report["Disks"].as_array().map(Vec::len), Some(12));
    let backend = &report["Backend"];
    assert_eq!(backend["Type"], 2);
    assert_eq!(backend["OnlineDisks"], json!({"n0:9000": 6}));
    assert_eq!(backend["OfflineDisks"], json!({"n1:9000": 6}));
    assert_eq!(backend["StandardSCParities"], json!([2, 2]));
    assert_eq!(backend["RRSCData"], json!([3, 3]));
    assert_eq!(backend["DrivesPerSet"], json!([4, 4]));
}

#[test]
fn usage_is_reported_by_bucket_and_in_total() {
    let counted_at = Some(WallMs(1_369_353_600_001));
    let report = usage::message(
        &sets(),
        &usage_cache::UsageSnapshot { used: used(), counted_at, failure: None },
    );
    assert_eq!((&report["bucketsCount"], &report["objectsCount"]), (&json!(2), &json!(4)));
    assert_eq!((&report["capacity"], &report["usedCapacity"]), (&json!(6000), &json!(3600)));
    assert_eq!(report["lastUpdate"], "2013-05-24T00:00:00.000Z");
    let full = json!({
        "size": 700, "objectsCount": 3, "versionsCount": 7, "deleteMarkersCount": 2,
    });
    assert_eq!(report["bucketsUsageInfo"]["full"], full);
    assert_eq!(report["bucketsSizes"], json!({"full": 700, "lake": 8}));
}

#[test]
fn drives_being_verified_are_reported() {
    let places = places(2);
    let now = WallMs(1_369_353_600_001);
    let message = scanner::message(&places, (&sets(), &Cycles::default()), &[], now, true);
    let scanner = &message["aggregated"]["scanner"];
    assert_eq!(scanner["collected"], "2013-05-24T00:00:00.001Z");
    assert_eq!(scanner["active"][0], "http://n0:9000/s0/d0: 20 % verified");
    assert_eq!(
        (&message["hosts"], &message["final"]),
        (&json!(["n0:9000", "n1:9000"]), &json!(true))
    );
}

#[test]
fn scanner_cycles_and_drives_are_reported_only_for_the_requested_nodes() {
    let (ends, began) = (vec![WallMs(1000), WallMs(2000)], Some(WallMs(3000)));
    let cycles = Cycles { count: 20, ends, began, is_under_way: true };
    let sets = [set(0, 4, &[0, 1, 2], &[])];
    let report_of = |cycles: &Cycles, host: &str| {
        scanner::message(&places(2), (&sets, cycles), &[host.to_owned()], WallMs(4000), true)
    };
    let here = &report_of(&cycles, "n0:9000")["aggregated"]["scanner"];
    assert_eq!(here["current_cycle"], 21);
    assert_eq!(here["current_started"], basalt_encoding::date::precise(3000));
    assert_eq!(
        here["cycle_complete_times"],
        json!([1000, 2000].map(basalt_encoding::date::precise))
    );
    let between = report_of(&Cycles { is_under_way: false, ..cycles.clone() }, "n0:9000");
    assert_eq!(between["aggregated"]["scanner"]["current_cycle"], 0);
    let other = report_of(&cycles, "n1:9000");
    assert_eq!(other["hosts"], json!(["n1:9000"]));
    let there = &other["aggregated"]["scanner"];
    assert_eq!(there["active"], json!(["http://n1:9000/s0/d1: 20 % verified"]));
    assert_eq!(there["cycle_complete_times"], Value::Null);
    assert_eq!(
        report_of(&cycles, "n2:9000"),
        json!({"hosts": null, "aggregated": {}, "final": true})
    );
}

#[test]
fn a_pool_is_named_by_its_argument_or_its_number() {
    assert_eq!(AdminRoute::of("GET", "/minio/admin/v3/pools/status"), AdminRoute::OfPool);
    let places = places(2);
    let all = json!(pools::message(&places, &sets(), None, WallMs(0)));
    let named = |pool: &str, by_id: &str| {
        let pairs = [("pool", pool), ("by-id", by_id)]
            .map(|(name, value)| (name.to_owned(), value.to_owned()));
        pools::named(&all.to_string(), &call::Parameters::new(pairs)).map(|pool| json!(pool))
    };
    assert_eq!(named(&places.arguments[1], ""), Ok(all[1].clone()));
    assert_eq!(named("1", "true"), Ok(all[1].clone()));
    for refused in [named("1", ""), named("2", "true"), named("", "")] {
        assert!(refused.expect_err("there is none").message.contains(&places.arguments[0]));
    }
}

#[test]
fn usage_of_available_sets_is_updated_while_another_set_is_offline() {
    let ((bucket, usage), usage_cache) = (used().remove(0), UsageCache::default());
    let away = basalt_store::Error::Unavailable { set: SetIndex(1), action: "count", short_by: 1 };
    let report_of = |bytes: Option<u64>| match bytes {
        Some(bytes) => Ok([(Incarnation(1), Usage { bytes, ..usage })].into()),
        None => Err(away.clone()),
    };
    for (now, incarnation, sets, bytes, counted_at) in [
        (1, 1, [Some(1), None], 1, 1),
        (2, 1, [Some(2), Some(10)], 12, 2),
        (3, 1, [Some(3), None], 13, 2),
        // A bucket that was made anew has nothing of an earlier count.
        (4, 2, [Some(3), None], 0, 2),
    ] {
        let buckets = vec![Bucket { incarnation: Incarnation(incarnation), ..bucket.clone() }];
        let known = usage_cache.sum(Ok(buckets), sets.map(report_of).into(), WallMs(now));
        assert_eq!((known.used[0].1.bytes, known.counted_at), (bytes, Some(WallMs(counted_at))));
        assert_eq!(known.failure.is_some(), sets.contains(&None));
    }
}

#[test]
fn a_bucket_is_up_to_date_on_the_sets_that_answer() {
    let asked = AdminRoute::of("GET", "/minio/admin/v3/scanner/status/lake");
    assert_eq!(asked, AdminRoute::Known(StatusQuery::ScanningOf("lake".to_owned())));
    let sets = [set(0, 4, &[0, 2], &[]), set(2, 4, &[], &[])];
    let cycles = Cycles {
        count: 20,
        ends: vec![WallMs(900)],
        began: Some(WallMs(800)),
        is_under_way: false,
    };
    let report = scanner::of_bucket(&places(2), &sets, &cycles, WallMs(1000));
    assert_eq!(report[0]["Cycle"], 20);
    assert_eq!(report[0]["LastStarted"], basalt_encoding::date::precise(800));
    assert_eq!(report[0]["Completed"][0], basalt_encoding::date::precise(900));
    assert_eq!(report[0]["LastUpdate"], basalt_encoding::date::precise(1000));
    assert_eq!(report[1]["LastUpdate"], usage::NEVER);
    assert_eq!((&report[1]["Pool"], &report[1]["Set"]), (&json!(1), &json!(1)));
}
