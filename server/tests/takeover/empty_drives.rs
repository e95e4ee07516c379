//! Takeovers in which empty directories replace drives of MinIO that still exist.
#![expect(clippy::disallowed_methods, reason = "the tests delete their own files")]

use std::fs;
use std::process::Command;

use basalt_minio::testing::{self, Put};
use basalt_s3_client::Request;
use serde_json::Value;

use crate::cluster::{CONFIRM, Cluster, succeed};
use crate::generated::{OBJECTS, cluster_of, generate, mount, unmount};
use crate::steps;

const ABSENT: [&str; 2] = ["d3", "d4"];

fn body() -> Vec<u8> {
    b"late".repeat(100_000)
}

/// Drive 1 has missed `photos/late`, so that key has no quorum without the [`ABSENT`] drives.
fn cluster_with_a_stale_drive() -> Cluster {
    let mut generator = generate(testing::layout(&[(1, 4)]));
    generator.put("photos", "late", &Put::new(body()));
    let cluster = cluster_of(&generator);
    fs::remove_dir_all(cluster.path("data/d1/photos/late")).unwrap();
    ABSENT.iter().for_each(|drive| unmount(&cluster, drive));
    cluster
}

#[track_caller]
fn assert_readable(cluster: &Cluster) {
    let response = cluster.call(&Request::new("GET", "photos", "late"));
    assert!(response.body == body(), "status {}", response.status);
}

#[test]
#[ignore = "slow"]
fn empty_drives_are_named_and_a_second_takeover_includes_the_originals() {
    let cluster = &mut cluster_with_a_stale_drive();
    steps::check(cluster, 1, "EMPTY drives: ");
    let check = cluster.command(&["minio", "check", "--json", "data/d{1...4}"]).output().unwrap();
    let report: Value = serde_json::from_slice(&check.stdout).unwrap();
    let names = report["empty_drives"].as_array().unwrap().iter();
    let names = names.map(|name| name.as_str().unwrap().rsplit('/').next().unwrap());
    assert_eq!(Vec::from_iter(names), ABSENT);

    cluster.serve(CONFIRM);
    for drive in ABSENT {
        cluster.await_line(0, &["WARN", "empty drive replaces", &format!("data/{drive}")]);
    }
    cluster.kill_all();
    for drive in ABSENT {
        fs::remove_dir_all(cluster.path("data").join(drive)).unwrap();
        mount(cluster, drive);
    }
    cluster.begin_all(CONFIRM);
    cluster.await_line(0, &["data/d3", "cannot join later: keep its files"]);
    cluster.kill_all();

    succeed(&mut cluster.offline_revert());
    cluster.serve(CONFIRM);
    assert_readable(cluster);
}

/// Follows "If a missing drive returns" in the migration guide.
#[test]
#[ignore = "slow"]
fn a_skipped_key_is_recovered_from_the_original_drives_after_conversion_has_started() {
    let cluster = &mut cluster_with_a_stale_drive();
    cluster.serve(CONFIRM);
    succeed(&mut cluster.minio(&["convert", "start"]));
    cluster.wait_for("the other keys", || cluster.status()["convertedKeys"] == OBJECTS);
    assert!(succeed(&mut cluster.minio(&["convert", "status"])).contains("skipped photos/late"));

    let rescue = &mut cluster_of(&generate(testing::layout(&[(1, 4)])));
    fs::remove_dir_all(rescue.path("data")).unwrap();
    for (number, source) in (1..).zip(["data/d1", "data/d2", "d3", "d4"]) {
        let (source, copy) = (cluster.path(source), rescue.path(&format!("data/d{number}")));
        fs::create_dir_all(&copy).unwrap();
        let paths = [".minio.sys", "photos/late"].into_iter().filter(|it| source.join(it).exists());
        let mut command = Command::new("cp");
        succeed(command.current_dir(&source).args(["-a", "--parents"]).args(paths).arg(copy));
    }
    rescue.chown();
    rescue.serve(CONFIRM);
    assert_readable(rescue);

    fs::rename(cluster.path("data/d2/photos/late"), cluster.path("late")).unwrap();
    let upload = Request::new("PUT", "photos", "late").headers(&[("if-none-match", "*")]);
    assert_eq!(cluster.call(&upload.body(&body())).status, 200);
    steps::convert(cluster);
    assert_readable(cluster);
}
