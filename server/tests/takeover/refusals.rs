//! Takeovers that must be refused, by the check and by the server, before anything is changed.
#![expect(clippy::disallowed_methods, reason = "the tests delete their own files")]

use std::fs::{self, File};

use basalt_minio::testing;

use crate::cluster::{CONFIRM, Cluster, fail};
use crate::generated::{cluster_of, generate, mount, swap, unmount};
use crate::steps;

/// `{v: 1, pls: [{id: 0, cl: "a"}, {id: 1, cl: "b"}]}` after the version numbers.
const TWO_POOLS: &[u8] =
    b"\x01\x00\x01\x00\x82\xa1v\x01\xa3pls\x92\x82\xa2id\x00\xa2cl\xa1a\x82\xa2id\x01\xa2cl\xa1b";

#[track_caller]
fn assert_refused(cluster: &mut Cluster, expected: &str) {
    let original = cluster.files();
    steps::check(cluster, 1, expected);
    cluster.begin_all(CONFIRM);
    cluster.expect_exit(1, expected);
    cluster.assert_unchanged(&original, &[]);
}

#[test]
fn drives_that_are_not_one_complete_deployment() {
    let mut generator = generate(testing::layout(&[(2, 4), (1, 4)]));
    generator.system_object("pool.bin", TWO_POOLS);
    let cluster = &mut cluster_of(&generator);
    assert_refused(cluster, "MINIO_ERASURE_SET_DRIVE_COUNT=4");
    cluster.set("MINIO_ERASURE_SET_DRIVE_COUNT", "4");
    steps::check(cluster, 0, "ucket");

    let second_pool = cluster.drives.pop().unwrap();
    assert_refused(cluster, "2 pools");
    cluster.drives.push("data/missing{1...4}".into());
    assert_refused(cluster, "missing1");
    cluster.drives[1] = second_pool;
    for (drives, expected) in
        [(&["d9", "d10", "d11", "d12"][..], "are empty"), (&["d1", "d2", "d3"], "parity of 2")]
    {
        drives.iter().for_each(|drive| unmount(cluster, drive));
        assert_refused(cluster, expected);
        drives.iter().for_each(|drive| mount(cluster, drive));
    }
    for (other, expected) in [("d5", "belongs to erasure set 2"), ("d10", "wrong pool")] {
        swap(cluster, "d2", other);
        assert_refused(cluster, expected);
        swap(cluster, "d2", other);
    }

    let [first, second] =
        [1, 2].map(|drive| cluster.path(&format!("data/d{drive}/.minio.sys/format.json")));
    let format = fs::read_to_string(&second).unwrap();
    for (content, expected) in [
        (format.replace("00010203-", "ffffffff-"), "different deployments"),
        (format.replace(r#""version":"3""#, r#""version":"4""#), "xl version"),
        (format[..20].to_owned(), "not JSON"),
        (fs::read_to_string(first).unwrap(), "copies of the same drive"),
    ] {
        fs::write(&second, content).unwrap();
        assert_refused(cluster, expected);
    }
    fs::remove_file(second).unwrap();
    assert_refused(cluster, "has data, but no");
}

#[test]
fn pools_and_their_set_size_may_come_from_a_file() {
    let cluster = &mut cluster_of(&generate(testing::layout(&[(2, 4), (1, 4)])));
    let pools = |size: u8| {
        let pool = |drives| format!("- args: ['{drives}']\n  set-drive-count: {size}\n");
        format!("version: v2\npools:\n{}", String::from_iter(cluster.drives.iter().map(pool)))
    };
    let [wrong, right] = [2, 4].map(pools);
    cluster.drives.clear();
    cluster.set("MINIO_CONFIG", "pools.yaml");
    fs::write(cluster.path("pools.yaml"), wrong).unwrap();
    assert_refused(cluster, "has 2 × 4 drives");
    fs::write(cluster.path("pools.yaml"), right).unwrap();
    steps::check(cluster, 0, "ucket");
    cluster.serve(CONFIRM);
}

#[test]
fn an_unreadable_identity_stops_every_node() {
    let mut generator = generate(testing::layout(&[(1, 4)]));
    generator.system_object("config/iam/users/mallory/identity.json", "{");
    assert_refused(&mut cluster_of(&generator).on_four_nodes(), "mallory");
}

#[test]
fn a_difference_stops_only_the_first_start_until_it_is_accepted() {
    let cluster = &mut cluster_of(&generate(testing::plain_layout()));
    cluster.set("MINIO_NOTIFY_NSQ_ENABLE", "on");
    assert_refused(cluster, "event-target/notify_nsq");
    cluster.set("BASALT_ACCEPT", "event-targets");
    steps::check(cluster, 2, "the kinds of differences are");
    cluster.set("BASALT_ACCEPT", "event-target");
    steps::check(cluster, 0, "Accepted differences");
    cluster.set("BASALT_FILE_SIZE_MAX", "1");
    steps::check(cluster, 2, "BASALT_FILE_SIZE_MAX");

    cluster.set("BASALT_FILE_SIZE_MAX", "");
    cluster.set("BASALT_ACCEPT", "");
    cluster.serve(&[CONFIRM, &["--accept", "event-target/notify_nsq"]].concat());
    cluster.kill_all();
    cluster.serve(&[]);

    // A variable that security depends on cannot be accepted, even after the takeover.
    cluster.kill_all();
    cluster.set("MINIO_STS_DURATION", "15m");
    cluster.begin_all(&["--accept", "variable/MINIO_STS_DURATION"]);
    cluster.expect_exit(2, "MINIO_STS_DURATION is not supported");
}

#[test]
fn a_bucket_with_the_name_of_one_of_basalts_files() {
    for name in ["basalt.data", "basalt.minio", "basalt.data.from-block-7"] {
        let mut generator = generate(testing::plain_layout());
        generator.bucket(name);
        assert_refused(&mut cluster_of(&generator), &format!("bucket {name:?}"));
    }
}

#[test]
fn a_takeover_needs_confirmation_credentials_and_a_stopped_minio() {
    let cluster = &mut cluster_of(&generate(testing::plain_layout()));
    let original = cluster.files();
    cluster.begin_all(&[]);
    cluster.expect_exit(1, "--confirm minio");

    let minio = File::open(cluster.path("data/d1/.minio.sys/format.json")).unwrap();
    minio.lock_shared().unwrap();
    steps::check(cluster, 0, "ucket");
    cluster.begin_all(CONFIRM);
    cluster.expect_exit(1, "MinIO is still running");

    cluster.environment.retain(|name, _| !name.starts_with("MINIO_ROOT"));
    cluster.begin_all(CONFIRM);
    cluster.expect_exit(2, "root credentials are not set");
    cluster.assert_unchanged(&original, &[]);
}

#[test]
fn an_existing_deployment_refuses_minio_drives_as_a_new_pool() {
    let cluster = &mut cluster_of(&generate(testing::layout(&[(1, 4)])));
    let original = cluster.files();
    cluster.drives = vec!["new{1...4}".into()];
    cluster.serve(CONFIRM);
    fail(&mut cluster.minio(&["revert"]), "not taken over");
    cluster.kill_all();
    cluster.drives.push("data/d{1...4}".into());
    cluster.begin_all(CONFIRM);
    cluster.expect_exit(1, "holds a MinIO drive");
    cluster.assert_unchanged(&original, &[]);
}
