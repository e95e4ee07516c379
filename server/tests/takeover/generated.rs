//! Takeovers of generated drives: pools, failing drives, reverts and full drives.
#![expect(clippy::disallowed_methods, reason = "the tests delete their own files")]

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use basalt_minio::Layout;
use basalt_minio::testing::{self, Generator, Put};
use basalt_s3_client::{Credentials, Request};
use base64::Engine;
use serde_json::{Value, json};

use crate::cluster::{CONFIRM, Cluster, fail, succeed, text};
use crate::steps::{self, FENCED, Killer, REVERTED};

pub(crate) const OBJECTS: usize = 40;
pub(crate) const MASTER_KEY: &str = "MINIO_KMS_SECRET_KEY";

fn key(index: usize) -> String {
    format!("folder{}/{index}", index % 3)
}

/// Every fourth object has part files; the others are inline.
fn body(index: usize) -> Vec<u8> {
    format!("{index:07}").repeat(if index.is_multiple_of(4) { 30_000 } else { 100 }).into_bytes()
}

pub(crate) fn generate(layout: Layout) -> Generator {
    let pools = layout.pools.len();
    let mut generator = Generator::new(1, layout, testing::keys());
    generator.system_object("config/config.json", "{}");
    generator.system_object("config/iam/format.json", r#"{"version":1}"#);
    generator.bucket("photos");
    for index in 0..OBJECTS {
        generator.put("photos", key(index), &Put { pool: index % pools, ..Put::new(body(index)) });
    }
    generator
}

/// Writes the drives as `data/d1`, `data/d2` and so on.
fn write(generator: &Generator, cluster: &mut Cluster) {
    let mut count = 0;
    for pool in &generator.layout().pools {
        let first = count + 1;
        count += pool.sets * u16::from(pool.drives_per_set);
        cluster.drives.push(if count == 1 {
            "data/d1".into()
        } else {
            format!("data/d{{{first}...{count}}}")
        });
    }
    let paths = (1..=count).map(|drive| cluster.path(&format!("data/d{drive}")));
    generator.write_to(&Vec::from_iter(paths)).unwrap();
    cluster.set("MINIO_ROOT_USER", "minioadmin");
    cluster.set("MINIO_ROOT_PASSWORD", "minioadmin");
    cluster.set(MASTER_KEY, &master_key("test-key", 7));
    cluster.chown();
}

pub(crate) fn cluster_of(generator: &Generator) -> Cluster {
    let mut cluster = Cluster::new();
    write(generator, &mut cluster);
    cluster
}

fn master_key(name: &str, byte: u8) -> String {
    format!("{name}:{}", base64::engine::general_purpose::STANDARD.encode([byte; 32]))
}

fn read_all(cluster: &Cluster) {
    for index in 0..OBJECTS {
        let answer = cluster.call(&Request::new("GET", "photos", &key(index)));
        assert!(answer.body == body(index), "{}: status {}", key(index), answer.status);
    }
    let listing = cluster.call(&Request::new("GET", "photos", "")).body;
    assert_eq!(basalt_s3_client::text_of(&listing, "Key").len(), OBJECTS);
}

/// Leaves an empty directory in the drive's place.
pub(crate) fn unmount(cluster: &Cluster, drive: &str) {
    fs::rename(cluster.path("data").join(drive), cluster.path(drive)).unwrap();
    fs::create_dir(cluster.path("data").join(drive)).unwrap();
    cluster.chown();
}

pub(crate) fn mount(cluster: &Cluster, drive: &str) {
    fs::rename(cluster.path(drive), cluster.path("data").join(drive)).unwrap();
}

pub(crate) fn swap(cluster: &Cluster, one: &str, other: &str) {
    for (from, to) in [(one, "swapped"), (other, one), ("swapped", other)] {
        fs::rename(cluster.path("data").join(from), cluster.path("data").join(to)).unwrap();
    }
}

#[test]
#[ignore = "slow"]
fn pools_with_an_empty_drive_and_swapped_drives_are_taken_over() {
    let cluster = &mut cluster_of(&generate(testing::layout(&[(2, 4), (1, 4)])));
    cluster.set("MINIO_ERASURE_SET_DRIVE_COUNT", "4");
    unmount(cluster, "d6");
    swap(cluster, "d2", "d3");
    swap(cluster, "d5", "d6");
    let (original, mut killer) = (cluster.files(), Killer::new());
    killer.take_over(cluster);
    read_all(cluster);
    cluster.assert_unchanged(&original, FENCED);
    killer.convert(cluster, "200KiB", read_all);
    read_all(cluster);
}

#[test]
#[ignore = "slow"]
fn a_revert_lists_the_changes_and_a_later_takeover_starts_fresh() {
    let mut generator = generate(testing::layout(&[(1, 4)]));
    generator.bucket("emptied");
    let user =
        json!({"credentials": {"accessKey": "admin", "secretKey": "a secret", "status": "on"}});
    generator.system_object("config/iam/users/admin/identity.json", user.to_string());
    generator.system_object("config/iam/policydb/users/admin.json", r#"{"policy":"consoleAdmin"}"#);
    let user =
        json!({"credentials": {"accessKey": "other", "secretKey": "a secret", "status": "on"}});
    generator.system_object("config/iam/users/other/identity.json", user.to_string());
    let cluster = &mut cluster_of(&generator).on_four_nodes();
    let original = cluster.files();
    cluster.serve(CONFIRM);
    for (method, bucket, key) in [
        ("PUT", "photos", "new"),
        ("DELETE", "photos", "folder1/1"),
        ("DELETE", "emptied", ""),
        ("PUT", "added", ""),
        ("PUT", "added", "key"),
    ] {
        assert!(cluster.call(&Request::new(method, bucket, key)).status < 300);
    }
    for (user, method, operation, status) in [
        ("other", "GET", "status", 403),
        ("other", "POST", "convert", 403),
        ("admin", "GET", "status", 200),
        ("admin", "POST", "revert", 403),
    ] {
        let mut client = cluster.connect(0);
        client.sign_as(&Credentials { access: user.into(), secret: "a secret".into() });
        let path = format!("admin/v3/takeover/{operation}");
        assert_eq!(client.call(&Request::new(method, "minio", &path)).unwrap().status, status);
    }
    let changes = "created bucket added\nwritten added/key\ndeleted bucket emptied\n\
                   deleted photos/folder1/1\nwritten photos/new\n";
    let assert_listed = |output: String| assert!(output.starts_with(changes), "{output}");
    assert_listed(succeed(&mut cluster.minio(&["revert", "--dry-run"])));
    fail(&mut cluster.offline_revert(), "is in use");
    assert_eq!(
        cluster.call(&Request::new("POST", "minio", "admin/v3/takeover/release")).status,
        400
    );

    // A revert that cannot print its list stops writes, also after a restart, and releases nothing.
    let full = fs::File::create("/dev/full").unwrap();
    fail(cluster.minio(&["revert"]).stdout(full), "cannot write the output");
    cluster.kill(1);
    cluster.begin_all(&[]);
    cluster.wait_for("the phase", || cluster.server(1).has_line(0, &["a revert has begun"]));
    for node in 0..4 {
        assert_eq!(
            cluster.connect(node).call(&Request::new("PUT", "photos", "late")).unwrap().status,
            503
        );
    }
    fail(&mut cluster.minio(&["convert", "start"]), "being returned to MinIO");

    cluster.kill(1);
    let output = cluster.minio(&["revert"]).output().unwrap();
    assert!(
        !output.status.success() && text(&output).contains(&cluster.url(1)),
        "{}",
        text(&output)
    );
    assert_listed(text(&output));
    cluster.expect_exit(0, "returned to MinIO");
    succeed(&mut cluster.offline_revert());
    cluster.assert_unchanged(&original, REVERTED);
    assert_eq!(cluster.files().keys().filter(|path| path.ends_with("-basalt.data")).count(), 4);

    cluster.serve(CONFIRM);
    read_all(cluster);
    assert!(succeed(&mut cluster.minio(&["revert"])).contains("does not have: 0."));
    cluster.expect_exit(0, "returned to MinIO");
    cluster.assert_unchanged(&original, REVERTED);
}

#[test]
#[ignore = "slow"]
fn an_unmounted_drive_delays_conversion_until_it_is_replaced() {
    let cluster = &mut cluster_of(&generate(testing::layout(&[(1, 4)])));
    cluster.serve(CONFIRM);
    cluster.kill_all();
    unmount(cluster, "d2");
    cluster.serve(&[]);
    read_all(cluster);
    fail(&mut cluster.minio(&["convert", "start"]), "is it mounted?");
    assert_eq!(fs::read_dir(cluster.path("data/d2")).unwrap().count(), 0);
    succeed(&mut cluster.command(&["replace", "data/d2"]));
    cluster.wait_for("its marker", || cluster.path("data/d2/basalt.minio").exists());
    succeed(&mut cluster.minio(&["convert", "start", "--limit", "1KiB"]));
    assert!(succeed(&mut cluster.minio(&["convert", "pause"])).starts_with("paused"));
    steps::convert(cluster);
    read_all(cluster);
}

#[test]
fn a_hung_drive_blocks_no_other() {
    let cluster = &mut cluster_of(&generate(testing::layout(&[(1, 4)])));
    cluster.serve(CONFIRM);
    // Every request to the drive now blocks its thread for good, opening this file.
    let format = cluster.path("data/d1/.minio.sys/format.json");
    succeed(Command::new("mkfifo").arg(cluster.path("fifo")));
    fs::rename(cluster.path("fifo"), format).unwrap();
    read_all(cluster);
    assert_eq!(cluster.call(&Request::new("PUT", "photos", &key(0))).status, 200);
}

#[test]
fn the_master_key_is_required_until_conversion_has_finished() {
    let cluster = &mut cluster_of(&generate(testing::plain_layout()));
    cluster.serve(CONFIRM);
    cluster.kill_all();
    cluster.set(MASTER_KEY, &master_key("new-key", 8));
    cluster.begin_all(&[]);
    cluster.expect_exit(2, "master key test-key is missing");
    cluster.set("BASALT_KMS_SECRET_KEY_OLD", &master_key("test-key", 7));
    cluster.serve(&[]);
    steps::convert(cluster);
    cluster.kill_all();
    cluster.environment.remove("BASALT_KMS_SECRET_KEY_OLD");
    cluster.serve(&[]);
    read_all(cluster);

    cluster.kill_all();
    fs::remove_file(cluster.path("data/d1/basalt.data")).unwrap();
    cluster.begin_all(CONFIRM);
    cluster.expect_exit(1, "MinIO's files are incomplete");
}

#[test]
#[ignore = "slow"]
fn a_new_node_reads_minios_files_and_later_replaces_the_pool() {
    let cluster = &mut cluster_of(&generate(testing::layout(&[(1, 4)])));
    cluster.serve(CONFIRM);
    cluster.kill_all();
    cluster.addresses.push(basalt_harness::free_address().unwrap());
    cluster.drives =
        vec![cluster.drive_url(0, "data/d{1...4}"), cluster.drive_url(1, "data/d{5...8}")];
    cluster.serve(&["--confirm", "pools"]);
    read_all(cluster);
    let decommission = Request::new("POST", "minio", "admin/v3/pools/decommission")
        .query(&[("by-id", "true"), ("pool", "0")]);
    cluster.wait_for("decommissioning", || {
        let response = cluster.call(&decommission);
        let text = String::from_utf8(response.body).unwrap();
        assert!(response.status == 200 || text.contains("still being counted"), "{text}");
        response.status == 200
    });
    let is_complete = |cluster: &Cluster| {
        let pools = cluster.call(&Request::new("GET", "minio", "admin/v3/pools/list")).body;
        serde_json::from_slice::<Value>(&pools).unwrap()[0]["decommissionInfo"]["complete"] == true
    };
    read_all(cluster);
    assert!(!is_complete(cluster), "the pool still has MinIO's files");
    steps::convert(cluster);
    cluster.wait_for("an empty pool", || is_complete(cluster));
    cluster.kill_all();
    cluster.addresses.remove(0);
    cluster.drives.remove(0);
    cluster.serve(&[]);
    assert_eq!(cluster.call(&Request::new("GET", "photos", "absent")).status, 404);
    assert_eq!(cluster.status()["phase"], "converted");
    read_all(cluster);
}

#[test]
fn a_decommission_is_refused_while_minios_uploads_can_be_completed() {
    let mut generator = generate(testing::layout(&[(1, 4), (1, 4)]));
    generator.upload("photos", "unfinished", &Put::multipart(vec![(1, body(0).into())]));
    let cluster = &mut cluster_of(&generator);
    cluster.serve(CONFIRM);
    steps::convert(cluster);
    let decommission = Request::new("POST", "minio", "admin/v3/pools/decommission")
        .query(&[("by-id", "true"), ("pool", "0")]);
    let refusal = String::from_utf8(cluster.call(&decommission).body).unwrap();
    assert!(
        refusal.contains("uploads that began in MinIO") && refusal.contains("24 h"),
        "{refusal}"
    );
    for drive in 1..=4 {
        let uploads = fs::read_dir(cluster.path(&format!("data/d{drive}/.minio.sys/multipart")));
        uploads.unwrap().for_each(|upload| fs::remove_dir_all(upload.unwrap().path()).unwrap());
    }
    assert_eq!(cluster.call(&decommission).status, 200);
}

#[test]
fn only_a_new_folder_becomes_a_bucket() {
    let mut generator = generate(testing::layout(&[(1, 1)]));
    generator.bucket("unused");
    let cluster = &mut cluster_of(&generator);
    let status =
        |cluster: &Cluster, method, bucket| cluster.call(&Request::new(method, bucket, "")).status;
    cluster.serve(CONFIRM);
    assert_eq!(status(cluster, "DELETE", "unused"), 204);
    cluster.stop_all();

    fs::create_dir(cluster.path("data/d1/events")).unwrap();
    cluster.serve(&[]);
    assert_eq!(["events", "unused"].map(|bucket| status(cluster, "HEAD", bucket)), [200, 404]);
    assert!(cluster.path("data/d1/unused").is_dir(), "a revert needs it");
}

pub(crate) struct Mount(PathBuf);

impl Drop for Mount {
    fn drop(&mut self) {
        succeed(Command::new("umount").arg("--lazy").arg(&self.0));
    }
}

/// A plain-file drive of 1000 MiB with `count` objects of `bytes` each. `None` unless the test is root.
pub(crate) fn full_drive(cluster: &mut Cluster, count: u32, bytes: usize) -> Option<Mount> {
    fs::create_dir(cluster.path("data")).unwrap();
    let mut mount = Command::new("mount");
    mount.args(["-t", "tmpfs", "-o", "size=1000m", "tmpfs"]).arg(cluster.path("data"));
    if !mount.output().is_ok_and(|output| output.status.success()) {
        crate::skip("the conversion of a full drive. It needs root, to mount a tmpfs.");
        return None;
    }
    let mount = Mount(cluster.path("data"));
    let mut generator = generate(testing::plain_layout());
    generator.bucket("large");
    write(&generator, cluster);
    for index in 0..count {
        fs::write(cluster.path(&format!("data/d1/large/{index}")), filler(index, bytes)).unwrap();
    }
    Some(mount)
}

fn filler(index: u32, bytes: usize) -> Vec<u8> {
    index.to_le_bytes().repeat(bytes / 4)
}

#[test]
#[ignore = "slow"]
fn a_drive_that_is_90_percent_full_is_converted() {
    let (cluster, bytes) = (&mut Cluster::new(), 252 << 10);
    let Some(_mount) = full_drive(cluster, 3660, bytes) else { return };
    cluster.serve(CONFIRM);

    // Space that is taken after the start is missed while there is still a way back.
    fs::write(cluster.path("data/other"), filler(0, 30 << 20)).unwrap();
    cluster.kill_all();
    cluster.serve(&[]);
    fail(&mut cluster.minio(&["convert", "start"]), "would run out of space");
    assert_eq!(cluster.status()["phase"], "serving");
    fs::remove_file(cluster.path("data/other")).unwrap();
    cluster.kill_all();
    cluster.serve(&[]);

    steps::convert(cluster);
    read_all(cluster);
    for index in (0..3660).step_by(100) {
        let response = cluster.call(&Request::new("GET", "large", &index.to_string()));
        assert!(response.body == filler(index, bytes));
    }
}

#[test]
fn objects_that_fill_small_segments_badly_are_refused_before_the_point_of_no_return() {
    let cluster = &mut Cluster::new();
    let Some(_mount) = full_drive(cluster, 768, 1200 << 10) else { return };
    cluster.serve(CONFIRM);
    fail(&mut cluster.minio(&["convert", "start"]), "would run out of space");
    succeed(&mut cluster.minio(&["revert"]));
}

#[test]
fn unconverted_files_are_rescued_from_some_drives_in_any_order() {
    let cluster = &mut cluster_of(&generate(testing::layout(&[(1, 4)])));
    cluster.serve(CONFIRM);
    cluster.stop_all();
    let before = cluster.files();
    cluster.drives = vec!["data/d4".into(), "data/d2".into()];
    cluster.begin_all(&["--rescue"]);
    cluster.await_line(0, &["the report is complete", "nothing is lost"]);
    read_all(cluster);
    cluster.stop_all();
    cluster.assert_unchanged(&before, &[]);
}
