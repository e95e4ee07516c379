//! Reshapes of nearly full drives, each on its own small file system.

use std::fs;
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::process::Command;
use std::time::Duration;

use basalt_engine::abort_guard::AbortGuard;
use basalt_harness::{Client, Cluster, expect_ok};
use basalt_s3_client::text_of;
use serde_json::Value;

use super::{
    VERSIONING, admin, assert_says, await_phase, cluster, content, directories, reshape,
    restart_alone, status,
};

/// Gives each directory a file system of this size while the result lives. Without root the test is skipped.
fn mount_small(paths: &[String], mib: u64) -> Option<impl Sized> {
    let mounts =
        AbortGuard::new(move || drop(Command::new("umount").arg("--lazy").args(paths).output()));
    let size = format!("size={mib}m");
    let mount = |path: &String| {
        Command::new("mount").args(["-t", "tmpfs", "-o", &size, "none", path]).output()
    };
    if !paths.iter().all(|path| mount(path).is_ok_and(|output| output.status.success())) {
        // This bypasses the capture of a passing test's output.
        std::io::stdout().write_all(b"SKIPPED: it needs root, to mount a tmpfs\n").unwrap();
        return None;
    }
    Some(mounts)
}

fn capacity(client: &Client) -> u64 {
    let pools: Value = serde_json::from_slice(&client.get("/minio/admin/v3/pools/list")).unwrap();
    pools[0]["decommissionInfo"]["totalSize"].as_u64().unwrap()
}

#[test]
#[ignore = "slow"]
fn the_versions_of_one_key_may_exceed_the_free_space() {
    // Each step of the move waits about a minute for the space that the previous one frees.
    let mut cluster = cluster(1).polling(Duration::from_millis(200), 4500);
    let four = directories(&cluster, 1..=4);
    let Some(_mounts) = mount_small(&four, 512) else { return };
    restart_alone(&mut cluster, &four[..1]);
    let (client, version) = (cluster.client(0), |number: u64| number.to_le_bytes().repeat(1 << 20));
    client.put("/full", b"");
    client.put("/full?versioning=", VERSIONING);
    let count = capacity(&client) / 100 * 85 / version(0).len() as u64;
    (0..count).for_each(|number| client.put("/full/backup", &version(number)));
    let listing = client.get("/full?prefix=backup&versions=");

    reshape(&cluster, "start", &four).unwrap();
    restart_alone(&mut cluster, &four);
    cluster.wait_until("the end of the reshape", || {
        // The move reserves a tenth of the shared drive.
        let response = client.exchange("PUT", "/full/other", &[], &content(1));
        assert!([200, 507].contains(&response.status), "{response:?}");
        status(&cluster)["phase"] == "complete"
    });
    expect_ok(client.exchange("PUT", "/full/other", &[], &content(1)));
    for (id, number) in text_of(&listing, "VersionId").iter().zip((0..count).rev()) {
        assert!(client.get(&format!("/full/backup?versionId={id}")) == version(number));
    }
    cluster.stop(0);
}

#[test]
#[ignore = "slow"]
fn drives_that_are_85_percent_full_are_reshaped() {
    // The move reserves a tenth of drives as small as these.
    reshape_during_overwrites(85, &[200, 507]);
}

#[test]
#[ignore = "slow"]
fn a_reshape_refuses_no_overwrite_while_its_reserve_is_free() {
    reshape_during_overwrites(75, &[200]);
}

/// Starts a node with eight small drives, and fills so many percent of them with training data.
fn fill_with_training_data(cluster: &mut Cluster, drives: &[String], percent: u64) -> Client {
    restart_alone(cluster, &drives[..8]);
    let (client, sample) = (cluster.client(0), vec![7; 250_000]);
    client.put("/samples", b"");
    client.put("/minio/admin/v3/set-bucket-training?bucket=samples", br#"{"enabled":true}"#);
    for number in 0..capacity(&client) / 100 * percent / sample.len() as u64 {
        client.put(&format!("/samples/{number}"), &sample);
    }
    client
}

#[test]
#[ignore = "slow"]
fn read_copies_leave_room_for_a_reshape() {
    let mut cluster = cluster(1).polling(Duration::from_secs(1), 90);
    let ten = directories(&cluster, 1..=10);
    let Some(_mounts) = mount_small(&ten, 200) else { return };
    fill_with_training_data(&mut cluster, &ten, 62);
    cluster.wait_until("the reshape to be accepted", || reshape(&cluster, "start", &ten).is_ok());
    cluster.stop(0);
}

#[test]
#[ignore = "slow"]
fn turning_read_copies_off_returns_their_space_to_the_file_system() {
    let mut cluster = cluster(1).polling(Duration::from_secs(1), 90);
    let eight = directories(&cluster, 1..=8);
    let Some(_mounts) = mount_small(&eight, 200) else { return };
    fill_with_training_data(&mut cluster, &eight, 30);
    let taken_mib = || {
        let blocks = |path| fs::metadata(format!("{path}/basalt.data")).unwrap().blocks();
        eight.iter().map(blocks).sum::<u64>() / 2048
    };
    let before = taken_mib();
    admin(&cluster, 0, &["config", "set", "lake", "read_copies", "enable=off"], &[]).unwrap();
    cluster.wait_until("the copies' space to be free", || taken_mib() + 100 < before);
    cluster.stop(0);
}

fn reshape_during_overwrites(percent_full: u64, statuses: &[u16]) {
    let mut cluster = cluster(1);
    let five = directories(&cluster, 1..=5);
    let Some(_mounts) = mount_small(&five, 512) else { return };
    restart_alone(&mut cluster, &five[..4]);
    let client = cluster.client(0);
    let object = |number: usize| number.to_le_bytes().repeat([1_500, 40_000, 300_000][number % 3]);
    client.put("/full", b"");
    let (limit, mut count, mut bytes) = (capacity(&client) / 100 * percent_full, 0, 0);
    while bytes < limit {
        client.put(&format!("/full/{count}"), &object(count));
        (count, bytes) = (count + 1, bytes + object(count).len() as u64);
    }
    let refusal = admin(&cluster, 0, &["reshape", "start", "--force", "lake"], &five[..2]);
    assert_says(&refusal.unwrap_err(), &["The data does not fit"]);

    reshape(&cluster, "start", &five).unwrap();
    restart_alone(&mut cluster, &five);
    let (mut turn, mut stored) = (0, Vec::from_iter(0..count));
    cluster.wait_until("the end of the reshape", || {
        turn = (turn + 7) % count;
        // Other bytes of the same size.
        let (path, next) = (format!("/full/{turn}"), stored[turn] + 3 * count);
        let response = client.exchange("PUT", &path, &[], &object(next));
        assert!(statuses.contains(&response.status), "{response:?}");
        if response.status == 200 {
            stored[turn] = next;
        }
        assert!(client.get(&path) == object(stored[turn]));
        status(&cluster)["phase"] == "complete"
    });
    await_phase(&cluster, "complete");
    expect_ok(client.exchange("PUT", "/full/new", &[], &object(2)));
    for (key, number) in stored.into_iter().enumerate() {
        assert!(client.get(&format!("/full/{key}")) == object(number));
    }
    cluster.stop(0);
}
