//! A second server on a backup or a clone of a running deployment, whose tier is on a third.
#![expect(clippy::disallowed_methods, reason = "the tests delete their own files")]
#![expect(clippy::unwrap_used, reason = "a failed step of a helper fails its test")]

use std::process::Command;

use basalt_encoding::admin::encryption::encrypt_admin_body_fast;
use basalt_harness::{Cluster, SECRET, USER, server_program, text};
use serde_json::json;

const ORIGINAL: usize = 0;
const COPY: usize = 1;
const REMOTE: usize = 2;
const OBJECTS: usize = 4;
const RULES: &[u8] = b"<LifecycleConfiguration><Rule><Status>Enabled</Status><Filter></Filter>\
    <Transition><Days>0</Days><StorageClass>COLD</StorageClass></Transition></Rule>\
    </LifecycleConfiguration>";

fn body(number: usize) -> Vec<u8> {
    format!("object {number}, ").repeat(20_000).into_bytes()
}

/// Has objects on the tier in `early`, and local ones in `late`.
fn start() -> Cluster {
    let cluster = Cluster::new_in(env!("CARGO_TARGET_TMPDIR"), server_program!(), 3);
    let mut cluster =
        cluster.with(&[("BASALT_BROWSER", "off"), ("MINIO_SCANNER_SPEED", "fastest")]);
    cluster.start_nodes(&[REMOTE], &["remote"]);
    cluster.start_nodes(&[ORIGINAL], &["original"]);
    cluster.client(REMOTE).put("/cold", b"");
    let settings = json!({ "Endpoint": cluster.url(REMOTE), "AccessKey": USER, "SecretKey": SECRET, "Bucket": "cold" });
    let tier = json!({ "Version": "v1", "Type": "minio", "Name": "COLD", "MinIO": settings });
    let client = cluster.client(ORIGINAL);
    client
        .put("/minio/admin/v3/tier", &encrypt_admin_body_fast(SECRET, tier.to_string().as_bytes()));
    for bucket in ["early", "late"] {
        client.put(&format!("/{bucket}"), b"");
        (0..OBJECTS).for_each(|number| client.put(&format!("/{bucket}/{number}"), &body(number)));
    }
    transition(&cluster, ORIGINAL, "early");
    cluster
}

fn is_on_tier(cluster: &Cluster, node: usize, bucket: &str) -> bool {
    (0..OBJECTS).all(|number| {
        let head = cluster.client(node).ask("HEAD", &format!("/{bucket}/{number}"), &[], b"");
        head.header("x-amz-storage-class") == Some("COLD")
    })
}

fn transition(cluster: &Cluster, node: usize, bucket: &str) {
    cluster.client(node).put(&format!("/{bucket}?lifecycle="), RULES);
    cluster.wait_until("the transitions", || is_on_tier(cluster, node, bucket));
}

#[track_caller]
fn check_objects(cluster: &Cluster, node: usize, bucket: &str) {
    for number in 0..OBJECTS {
        let answer = cluster.client(node).exchange("GET", &format!("/{bucket}/{number}"), &[], b"");
        assert!(answer.body == body(number), "{bucket}/{number} on node {node}: {}", answer.status);
    }
}

fn chunks(cluster: &Cluster) -> usize {
    text(&cluster.client(REMOTE).get("/cold")).matches("<Key>").count()
}

fn warning(cluster: &Cluster, node: usize) -> Option<String> {
    let health = cluster.client(node).exchange("GET", "/minio/health/cluster", &[], &[]);
    health.header("x-basalt-copy").map(str::to_owned)
}

fn activate(cluster: &Cluster) -> Result<String, String> {
    let alias = format!("http://{USER}:{SECRET}@{}", cluster.addresses[COPY]);
    let output = cluster.run(&["admin", "activate", "copy"], &[("MC_HOST_copy", &alias)]);
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

#[test]
fn a_server_on_a_backup_leaves_the_tier_alone_until_it_is_activated() {
    let mut cluster = start();
    let backup = cluster.command(&["backup", &cluster.url(ORIGINAL), "--to", "monday"]).output();
    assert!(backup.unwrap().status.success());
    cluster.start_nodes(&[COPY], &["monday/drive1"]);
    check_objects(&cluster, COPY, "early");
    let copy = cluster.client(COPY);
    copy.put("/late?lifecycle=", RULES);
    (0..OBJECTS).for_each(|number| drop(copy.call("DELETE", &format!("/early/{number}"), b"")));

    for (method, target) in [("GET", "tier/COLD"), ("PUT", "site-replication/remove")] {
        let refusal = copy.exchange(method, &format!("/minio/admin/v3/{target}"), &[], b"");
        assert!(text(&refusal.body).contains("admin activate"), "{}", text(&refusal.body));
    }
    // The removal of a tier first deletes the chunks that nothing needs.
    assert_ne!(copy.exchange("DELETE", "/minio/admin/v3/tier/COLD", &[], b"").status, 204);

    cluster.stop(COPY);
    cluster.start_nodes(&[COPY], &["monday/drive1"]);
    assert!(warning(&cluster, COPY).unwrap().contains("basalt admin activate"));
    transition(&cluster, ORIGINAL, "late");
    assert_eq!(chunks(&cluster), 2 * OBJECTS);
    ["early", "late"].iter().for_each(|bucket| check_objects(&cluster, ORIGINAL, bucket));

    cluster.stop(ORIGINAL);
    assert!(activate(&cluster).unwrap().contains("Activated"));
    assert_eq!(warning(&cluster, COPY), None);
    cluster.wait_until("the copy's transitions", || is_on_tier(&cluster, COPY, "late"));
    cluster.wait_until("the copy's deletes", || chunks(&cluster) == 2 * OBJECTS);
    cluster.stop(COPY);
    cluster.start_nodes(&[COPY], &["monday/drive1"]);
    assert_eq!(warning(&cluster, COPY), None);
    assert!(activate(&cluster).unwrap().contains("already active"));
    check_objects(&cluster, COPY, "late");
}

#[test]
fn a_clone_and_its_original_move_the_same_objects_to_different_names() {
    let mut cluster = start();
    cluster.stop(ORIGINAL);
    let mut copy = Command::new("cp");
    copy.args(["--recursive", "--sparse=always", "original", "clone"]);
    assert!(copy.current_dir(cluster.path("")).status().unwrap().success());
    cluster.start_nodes(&[ORIGINAL], &["original"]);
    cluster.start_nodes(&[COPY], &["clone"]);
    assert_eq!(warning(&cluster, COPY), None);
    [ORIGINAL, COPY].iter().for_each(|node| transition(&cluster, *node, "late"));
    [ORIGINAL, COPY].iter().for_each(|node| check_objects(&cluster, *node, "late"));
    assert_eq!(chunks(&cluster), 3 * OBJECTS);
}

#[test]
fn one_command_activates_all_marked_nodes_of_a_cluster() {
    let mut cluster = Cluster::new_in(env!("CARGO_TARGET_TMPDIR"), server_program!(), 3);
    cluster.drives = (0..3).map(|node| cluster.drive_url(node, &format!("d{node}"))).collect();
    cluster.start(&[]);
    cluster.stop_all();
    (0..3).for_each(|node| {
        std::fs::write(cluster.path(&format!("d{node}/basalt.copy")), "").unwrap()
    });
    cluster.start(&[]);
    assert!((0..3).all(|node| warning(&cluster, node).is_some()));

    // A node without the file, such as a replaced one, belongs to the copy too.
    let workers = || text(&cluster.client(0).get("/minio/admin/v3/workers"));
    cluster.wait_until("the state is stored", || workers().contains("lifecycle"));
    cluster.stop(0);
    std::fs::remove_file(cluster.path("d0/basalt.copy")).unwrap();
    cluster.start_nodes(&[0], &[]);
    cluster.wait_until("the warning", || warning(&cluster, 0).is_some());

    cluster.stop(2);
    let refusal = activate(&cluster).unwrap_err();
    assert!(refusal.contains(&format!("{} is not activated", cluster.addresses[2])), "{refusal}");
    cluster.start_nodes(&[2], &[]);
    assert!(warning(&cluster, 2).is_some());
    cluster.wait_until("the activation", || activate(&cluster).is_ok());
    assert!((0..3).all(|node| warning(&cluster, node).is_none()));
}

#[test]
fn a_deployment_remains_a_copy_after_its_marked_drives_are_decommissioned() {
    let mut cluster = Cluster::new_in(env!("CARGO_TARGET_TMPDIR"), server_program!(), 1);
    cluster.start(&["old{1...2}"]);
    cluster.stop(0);
    std::fs::write(cluster.path("old1/basalt.copy"), "").unwrap();
    ["new1", "new2"].iter().for_each(|name| std::fs::create_dir(cluster.path(name)).unwrap());
    cluster.start(&["old{1...2}", "new{1...2}"]);
    cluster.client(0).call("POST", "/minio/admin/v3/pools/decommission?pool=old%7B1...2%7D", b"");
    cluster.wait_until("the decommission", || {
        text(&cluster.client(0).get("/minio/admin/v3/pools/list")).contains(r#""complete":true"#)
    });
    cluster.stop(0);
    cluster.start(&["new{1...2}"]);
    cluster.wait_until("the warning", || warning(&cluster, 0).is_some());
}

#[test]
fn one_marked_node_makes_its_running_peers_warn() {
    let mut cluster = Cluster::new_in(env!("CARGO_TARGET_TMPDIR"), server_program!(), 3);
    cluster.drives = (0..3).map(|node| cluster.drive_url(node, &format!("d{node}"))).collect();
    cluster.start(&[]);
    for _ in 0..2 {
        cluster.stop(0);
        std::fs::write(cluster.path("d0/basalt.copy"), "").unwrap();
        cluster.start_nodes(&[0], &[]);
        cluster.wait_until("all warn", || (0..3).all(|node| warning(&cluster, node).is_some()));
        cluster.wait_until("the activation", || activate(&cluster).is_ok());
        assert!((0..3).all(|node| warning(&cluster, node).is_none()));
    }
}

#[test]
fn a_copy_leaves_the_directories_of_the_originals_reshape_alone() {
    let mut cluster = Cluster::new_in(env!("CARGO_TARGET_TMPDIR"), server_program!(), 2);
    cluster.start_nodes(&[ORIGINAL], &["d1"]);
    ["d2", "d3"].iter().for_each(|name| std::fs::create_dir(cluster.path(name)).unwrap());
    let reshape = |cluster: &Cluster, node: usize, operation: &str, drives: &[&str]| {
        let alias = format!("http://{USER}:{SECRET}@{}", cluster.addresses[node]);
        let arguments = [&["admin", "reshape", operation, "store"], drives].concat();
        let output = cluster.run(&arguments, &[("MC_HOST_store", &alias)]);
        assert!(output.status.success(), "{}", text(&output.stderr));
    };
    reshape(&cluster, ORIGINAL, "start", &[cluster.path("d{1...3}").to_str().unwrap()]);
    let backup = cluster.command(&["backup", &cluster.url(ORIGINAL), "--to", "monday"]).output();
    assert!(backup.unwrap().status.success());
    let plan = std::fs::read(cluster.path("d1/basalt.reshape")).unwrap();
    cluster.start_nodes(&[COPY], &["monday/drive1"]);
    cluster.await_line(COPY, &["when this backup was taken is cancelled"]);
    reshape(&cluster, COPY, "cancel", &[]);
    cluster.stop(COPY);
    assert_eq!(text(&std::fs::read(cluster.path("d1/basalt.reshape")).unwrap()), text(&plan));

    // A copy of the drive's files also has the plan, and starts while the original holds its locks.
    reshape(&cluster, ORIGINAL, "cancel", &[]);
    let name = "basalt.reshape";
    std::fs::copy(cluster.path("d1").join(name), cluster.path("monday/drive1").join(name)).unwrap();
    cluster.start_nodes(&[COPY], &["monday/drive1"]);
    assert!(cluster.path("d1").join(name).exists());
}

#[test]
fn a_pool_from_after_the_backup_is_refused_until_it_is_emptied() {
    let mut cluster = Cluster::new_in(env!("CARGO_TARGET_TMPDIR"), server_program!(), 2);
    cluster.start_nodes(&[COPY], &["old{1...2}"]);
    cluster.client(COPY).put("/lake", b"");
    let backup = cluster.command(&["backup", &cluster.url(COPY), "--to", "monday"]).output();
    assert!(backup.unwrap().status.success());
    cluster.stop(COPY);
    let both = ["old{1...2}", "new{1...2}"];
    let add_pool = |cluster: &mut Cluster| {
        ["new1", "new2"].iter().for_each(|name| std::fs::create_dir(cluster.path(name)).unwrap());
        cluster.start_nodes(&[COPY], &both);
        await_confirmation(cluster);
        cluster.stop(COPY);
    };
    add_pool(&mut cluster);
    let restore = cluster.run(&["restore", "monday", both[0], "--confirm", "data-loss"], &[]);
    assert!(restore.status.success(), "{}", text(&restore.stderr));

    for activates in [false, true] {
        cluster.start_nodes(&[COPY], &both[..1]);
        cluster.client(COPY).put("/lake/late", b"late");
        assert!(!activates || activate(&cluster).is_ok());
        cluster.stop(COPY);
        let refusal = cluster.refused_start(&both, &basalt_harness::ROOT).1;
        assert!(refusal.contains("set 2 is not part of the restored backup"), "{refusal}");
    }
    for number in [1, 2] {
        let [from, to] = ["new", "abandoned"].map(|name| cluster.path(&format!("{name}{number}")));
        std::fs::rename(from, to).unwrap();
    }
    add_pool(&mut cluster);
    let refusal = cluster.refused_start(&[both[0], "abandoned{1...2}"], &basalt_harness::ROOT).1;
    assert!(refusal.contains("another pool in its place"), "{refusal}");
    cluster.start_nodes(&[COPY], &both);
    assert_eq!(cluster.client(COPY).get("/lake/late"), b"late");
}

#[test]
fn a_restored_cluster_refuses_a_later_pool_on_nodes_of_its_own() {
    let mut cluster = Cluster::new_in(env!("CARGO_TARGET_TMPDIR"), server_program!(), 2);
    let shell = |cluster: &Cluster, script: &str| {
        let status =
            Command::new("sh").args(["-ec", script]).current_dir(cluster.path("")).status();
        assert!(status.unwrap().success());
    };
    let pools = [(0, "old{1...2}"), (1, "new{1...2}")];
    let pools = pools.map(|(node, drives)| cluster.drive_url(node, drives));
    let pools = pools.each_ref().map(String::as_str);
    cluster.start_nodes(&[0], &["old{1...2}"]);
    cluster.stop(0);
    shell(&cluster, "mkdir copy new1 new2; cp -r --sparse=always old? copy");
    cluster.set("BASALT_CONFIRM", "pools");
    cluster.start_nodes(&[0, 1], &pools);
    await_confirmation(&cluster);
    cluster.stop(0);
    // No file marks the restored drives, and the node of the later pool still runs.
    shell(&cluster, "rm -r old?; mv copy/* .");
    cluster.begin(0, &pools);
    let (code, said) = cluster.await_exit(0);
    assert!(code == Some(1) && said.contains("set 2 is not part of the restored backup"), "{said}");
    cluster.start_nodes(&[0], &["old{1...2}"]);
}

/// Waits until the drives `new1` and `new2` know that the earlier sets have recorded their pool.
fn await_confirmation(cluster: &Cluster) {
    use std::os::unix::fs::FileExt;

    const FLAGS_AT: u64 = 11;
    const PROVISIONAL: u8 = 4;
    let is_confirmed = |drive: &&str| {
        let (file, mut flags) = (std::fs::File::open(cluster.path(drive).join("basalt.data")), [0]);
        file.unwrap().read_exact_at(&mut flags, FLAGS_AT).unwrap();
        flags[0] & PROVISIONAL == 0
    };
    cluster
        .wait_until("the confirmation of the pool", || ["new1", "new2"].iter().all(is_confirmed));
}
