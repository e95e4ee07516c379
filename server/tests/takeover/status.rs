//! The used space and the health that a deployment reports until its conversion has ended.
#![expect(clippy::disallowed_methods, reason = "the tests delete their own files")]

use std::fs;

use basalt_minio::testing;
use basalt_s3_client::Request;
use serde_json::Value;

use crate::cluster::{CONFIRM, Cluster, succeed};
use crate::generated::{cluster_of, full_drive, generate, mount, unmount};
use crate::steps;

const ADVICE: &str = "unconverted objects from MinIO lack redundancy";

fn admin(cluster: &Cluster, call: &str) -> Value {
    let response = cluster.call(&Request::new("GET", "minio", &format!("admin/v3/{call}")));
    serde_json::from_slice(&response.body).unwrap()
}

fn first_set(cluster: &Cluster) -> Value {
    admin(cluster, "info")["pools"]["0"]["0"].take()
}

fn await_healthy(cluster: &Cluster) {
    cluster.wait_for("a healthy set", || first_set(cluster)["state"] == "healthy");
}

/// Waits until every drive votes and the survey has ended, and returns the set.
fn settled_set(cluster: &Cluster) -> Value {
    cluster.wait_for("the survey", || cluster.status()["isCounting"] == false);
    cluster.wait_for("all drives", || {
        let info = admin(cluster, "info");
        let servers = info["servers"].as_array().unwrap().iter();
        let mut drives = servers.flat_map(|server| server["drives"].as_array().unwrap());
        drives.all(|drive| drive["condition"] == "online")
    });
    first_set(cluster)
}

/// The used and the total bytes in every report of a single drive.
fn reported_space(cluster: &Cluster) -> Vec<(&'static str, f64, f64)> {
    let metrics = |path: &'static str, prefix: &str| {
        let page = cluster.connect(0).probe(&format!("/minio/{path}")).unwrap().body;
        let page = String::from_utf8(page).unwrap();
        let [total, free] = ["total", "free"].map(|figure| {
            let name = format!("{prefix}_{figure}_bytes");
            let line = page.lines().find(|line| line.starts_with(&name)).expect(&name);
            line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()
        });
        (path, total - free, total)
    };
    let fields = |name, of: &Value, [used, total]: [&str; 2]| {
        (name, of[used].as_f64().unwrap(), of[total].as_f64().unwrap())
    };
    let (info, usage) = (admin(cluster, "info"), admin(cluster, "datausageinfo"));
    let (drive, set) = (&info["servers"][0]["drives"][0], &info["pools"]["0"]["0"]);
    vec![
        metrics("v2/metrics/node", "minio_node_drive"),
        metrics("v2/metrics/cluster", "minio_cluster_capacity_raw"),
        metrics("v2/metrics/cluster", "minio_cluster_capacity_usable"),
        metrics("metrics/v3/system/drive", "minio_system_drive"),
        metrics("metrics/v3/cluster/health", "minio_cluster_health_capacity_raw"),
        fields("drive", drive, ["usedspace", "totalspace"]),
        fields(
            "storageinfo",
            &admin(cluster, "storageinfo")["Disks"][0],
            ["usedspace", "totalspace"],
        ),
        fields("set", set, ["rawUsage", "rawCapacity"]),
        fields("console", &set["capacity"], ["usedBytes", "totalBytes"]),
        fields("datausageinfo", &usage, ["usedCapacity", "capacity"]),
    ]
}

#[test]
#[ignore = "slow"]
fn minios_files_count_as_used_space_until_they_are_converted() {
    const MIB: f64 = 1_048_576.0;
    let cluster = &mut Cluster::new();
    let Some(_mount) = full_drive(cluster, 300, 1 << 20) else { return };
    cluster.set("MINIO_PROMETHEUS_AUTH_TYPE", "public");
    let assert_space = |cluster: &Cluster| {
        for (report, used, total) in reported_space(cluster) {
            let (used, total) = (used / MIB, total / MIB);
            assert!((300.0..340.0).contains(&used), "{report}: {used} MiB used");
            assert!((800.0..=1000.0).contains(&total), "{report}: {total} MiB in all");
        }
    };
    cluster.serve(CONFIRM);
    assert_space(cluster);
    cluster.kill_all();
    cluster.serve(&[]);
    assert_space(cluster);
    steps::convert(cluster);
    cluster.wait_for("each object to count once", || {
        reported_space(cluster).iter().all(|(_, used, _)| (300.0..340.0).contains(&(used / MIB)))
    });
}

#[test]
#[ignore = "slow"]
fn a_replaced_drive_leaves_the_set_degraded_until_it_returns_or_the_keys_are_converted() {
    let cluster = &mut cluster_of(&generate(testing::layout(&[(1, 4)])));
    cluster.serve(CONFIRM);
    settled_set(cluster);
    await_healthy(cluster);
    let replace = |cluster: &mut Cluster| {
        cluster.stop_all();
        unmount(cluster, "d2");
        succeed(&mut cluster.command(&["replace", "data/d2"]));
        cluster.serve(&[]);
        cluster.await_line(0, &["drive healed"]);
        assert_eq!(settled_set(cluster)["state"], "degraded");
        cluster.await_line(0, &["WARN", "4 of 4 drives online;", ADVICE, "minio convert start"]);
        let missing = first_set(cluster)["unconverted"]["missingOn"].take();
        assert!(
            matches!(&missing.as_array().unwrap()[..], [one] if one.to_string().contains("d2"))
        );
    };
    replace(cluster);
    cluster.stop_all();
    fs::remove_dir_all(cluster.path("data/d2")).unwrap();
    mount(cluster, "d2");
    cluster.serve(&[]);
    await_healthy(cluster);

    replace(cluster);
    steps::convert(cluster);
    await_healthy(cluster);
}

#[test]
#[ignore = "slow"]
fn keys_that_minio_had_not_healed_leave_the_set_degraded_until_they_are_converted() {
    let cluster = &mut cluster_of(&generate(testing::layout(&[(1, 4)])));
    fs::remove_dir_all(cluster.path("data/d1/photos/folder0/0")).unwrap();
    cluster.serve(CONFIRM);
    settled_set(cluster);
    cluster.await_line(0, &["WARN", "4 of 4 drives online;", ADVICE]);
    let set = first_set(cluster);
    assert!(set["state"] == "degraded" && set["unconverted"]["degradedKeys"] == 1, "{set}");
    steps::convert(cluster);
    await_healthy(cluster);
}

#[test]
#[ignore = "slow"]
fn a_node_must_stay_if_unconverted_objects_need_its_drives() {
    let mut cluster = cluster_of(&generate(testing::layout(&[(1, 4)]))).on_four_nodes();
    let cluster = &mut cluster;
    unmount(cluster, "d3");
    unmount(cluster, "d4");
    cluster.serve(CONFIRM);
    assert_eq!(settled_set(cluster)["state"], "degraded");
    let may_stop = |cluster: &Cluster, node| {
        let response = cluster.connect(node).probe("/minio/health/cluster?maintenance=true");
        response.unwrap().status == 200
    };
    cluster.wait_for("a node without MinIO's files to pass", || may_stop(cluster, 3));
    assert!(!may_stop(cluster, 0));
    steps::convert(cluster);
    cluster.wait_for("the first node to pass", || may_stop(cluster, 0));
}
