//! Tests adding a pool: to a single node, and to two nodes that a third joins.

use std::fs;
use std::ops::Range;
use std::process::Command;
use std::time::Duration;

use basalt_harness::{Client, Cluster, ROOT, SECRET, USER, server_program, text};
use serde_json::Value;

const REBALANCE: &str = "/minio/admin/v3/rebalance/status";

/// Small objects are stored as copies, large ones in shards.
fn object(number: usize) -> (String, Vec<u8>) {
    let bytes = if number.is_multiple_of(4) { 300_000 } else { 100 };
    (format!("/photos/{number}"), vec![number as u8; bytes])
}

fn put(client: &Client, numbers: Range<usize>) {
    for (path, body) in numbers.map(object) {
        client.put(&path, &body);
    }
}

fn check(client: &Client, numbers: Range<usize>) {
    for (path, body) in numbers.map(object) {
        assert!(client.get(&path) == body, "{path} is not what was put there");
    }
}

/// How many of these objects the drive has.
fn held(cluster: &Cluster, drive: &str, numbers: Range<usize>) -> usize {
    let is_there = |number: &usize| {
        let key = format!("photos/{number}");
        let said = cluster.run(&["inspect", drive, "--key", &key], &[]);
        text(&said.stdout).contains("object of ")
    };
    numbers.filter(is_there).count()
}

/// Waits until a pool in `mc admin rebalance status` matches `is_wanted`, and returns its progress.
fn await_rebalance(client: &Client, is_wanted: impl Fn(&Value) -> bool) -> Value {
    let mut status = Value::Null;
    for _ in 0..1500 {
        status = serde_json::from_slice(&client.get(REBALANCE)).expect("JSON");
        let mut pools = status["pools"].as_array().expect("a list").iter();
        if let Some(pool) = pools.find(|pool| is_wanted(pool)) {
            return pool["progress"].clone();
        }
        std::thread::sleep(Duration::from_millis(200));
    }
    panic!("it stays at {status}");
}

#[test]
#[ignore = "slow"]
fn a_pool_is_added_to_a_node_and_takes_its_share() {
    let mut cluster = Cluster::new(server_program!(), 1);
    let client = cluster.client(0);
    cluster.start(&["a{1...4}"]);
    client.put("/photos", &[]);
    put(&client, 0..40);
    assert_eq!(client.ask("GET", REBALANCE, &[], &[]).status, 404);
    cluster.stop(0);

    for drive in ["b1", "b2"] {
        fs::create_dir(cluster.path(drive)).unwrap();
    }
    let grown = ["a{1...4}", "b{1...2}"];
    let shown = cluster.start(&grown);
    assert!(shown.contains("Pool 2:     2 drives in 1 set of 2"), "{shown}");
    cluster.await_line(0, &["pool 2 was added: 2 drives formatted"]);
    check(&client, 0..40);
    cluster.await_line(0, &["object data has moved"]);
    let moved = await_rebalance(&client, |pool| pool["status"] == "Completed");
    put(&client, 40..80);
    check(&client, 0..80);
    cluster.stop(0);
    assert_eq!(moved["objects"], held(&cluster, "b1", 0..40));
    assert!(moved["bytes"].as_u64() > Some(0), "{moved}");
    for (numbers, which) in [(0..40, "that were there"), (40..80, "that came later")] {
        let (old, new) = (held(&cluster, "a1", numbers.clone()), held(&cluster, "b1", numbers));
        assert!(old > 0 && new > 0 && old + new == 40, "of objects {which}: {old} and {new}");
    }

    cluster.start(&grown);
    check(&client, 0..80);
    assert_eq!(await_rebalance(&client, |_| true), moved);
    let said = cluster.stop(0);
    assert!(!said.contains("formatted") && !said.contains("stays offline"), "{said}");
}

#[test]
fn a_pool_that_is_missing_left_out_or_elsewhere_is_refused() {
    let mut cluster = Cluster::new(server_program!(), 1);
    let serve = |cluster: &mut Cluster, drives: &[&str]| {
        cluster.start(drives);
        cluster.stop(0);
    };
    let refused = |cluster: &Cluster, drives: &[&str], expected: [&str; 2]| {
        let (code, said) = cluster.refused_start(&[&["--allow-buffered"], drives].concat(), &ROOT);
        assert_eq!(code, 1, "{said}");
        assert!(expected.iter().all(|expected| said.contains(expected)), "{said}");
    };
    serve(&mut cluster, &["a{1...4}"]);
    refused(
        &cluster,
        &["a{1...4}", "b{1...2}"],
        ["a new pool needs every drive: set 2, position 0", "an empty directory in its place"],
    );
    // The deployment is unchanged.
    serve(&mut cluster, &["a{1...4}"]);
    for drive in ["b1", "b2"] {
        fs::create_dir(cluster.path(drive)).unwrap();
    }
    serve(&mut cluster, &["a{1...4}", "b{1...2}"]);
    let remedy = "name every pool";
    refused(
        &cluster,
        &["a{1...4}"],
        ["the deployment has 2 sets, but the command line has 1", remedy],
    );
    refused(
        &cluster,
        &["b{1...2}", "a{1...4}"],
        ["the drives of set 2 are at the paths for", remedy],
    );
    serve(&mut cluster, &["a{1...4}", "b{1...2}"]);

    serve(&mut cluster, &["c{1...4}", "d{1...4}"]);
    refused(
        &cluster,
        &["d{1...4}", "c{1...4}"],
        ["the drives of set 2 are at the paths for", remedy],
    );
    serve(&mut cluster, &["c{1...4}", "d{1...4}"]);

    cluster.set("MINIO_ERASURE_SET_DRIVE_COUNT", "2");
    serve(&mut cluster, &["e{1...4}", "f{1...2}"]);
    let variables = [&ROOT[..], &[("MINIO_ERASURE_SET_DRIVE_COUNT", "2")]].concat();
    let (code, said) =
        cluster.refused_start(&["--allow-buffered", "f{1...2}", "e{1...4}"], &variables);
    assert!(code == 1 && said.contains(remedy), "{said}");
}

#[test]
fn pools_that_were_copied_before_and_after_a_move_fail_the_health_check_until_that_is_accepted() {
    let mut cluster = Cluster::new_in(env!("CARGO_TARGET_TMPDIR"), server_program!(), 1);
    let client = cluster.client(0);
    let run = |cluster: &Cluster, script: &str| {
        let mut shell = Command::new("sh");
        assert!(
            shell.args(["-ec", script]).current_dir(cluster.path("")).status().unwrap().success()
        );
    };
    cluster.start(&["a{1...2}", "b{1...2}", "c{1...2}"]);
    client.put("/photos", &[]);
    put(&client, 0..20);
    run(&cluster, "mkdir torn; cp -r b1 b2 torn");
    let alias = format!("http://{USER}:{SECRET}@{}", cluster.addresses[0]);
    let admin = |cluster: &Cluster, arguments: &[&str]| {
        let output = cluster.run(&[&["admin"], arguments].concat(), &[("MC_HOST_it", &alias)]);
        assert!(output.status.success(), "{}", text(&output.stderr));
        text(&output.stdout)
    };
    admin(&cluster, &["decommission", "start", "it", "a{1...2}"]);
    cluster.wait_until("the decommission", || {
        admin(&cluster, &["decommission", "status", "it"]).contains("Complete")
    });
    run(&cluster, "cp -r a1 a2 c1 c2 torn");
    cluster.stop(0);

    cluster.begin(0, &["torn/a{1...2}", "torn/b{1...2}", "torn/c{1...2}"]);
    cluster.await_line(0, &["lacks objects which moved to this set", "basalt admin activate"]);
    let health = || client.exchange("GET", "/minio/health/cluster", &[], b"");
    cluster.wait_until("a failed health check", || health().status == 503);
    assert!(admin(&cluster, &["activate", "it"]).contains("Activated"));
    cluster
        .wait_until("the state healthy", || health().header("x-basalt-state") == Some("healthy"));
}

#[test]
fn a_new_node_joins_a_cluster_with_its_own_pool() {
    let mut cluster = Cluster::new(server_program!(), 3);
    let pool = |cluster: &Cluster, node| cluster.drive_url(node, &format!("n{node}/d{{1...2}}"));
    let clients = [0, 1, 2].map(|node| cluster.client(node));
    cluster.drives = vec![pool(&cluster, 0), pool(&cluster, 1)];
    cluster.start_nodes(&[0, 1], &["--confirm", "pools"]);
    clients[0].put("/photos", &[]);
    put(&clients[1], 0..40);
    cluster.stop_all();

    cluster.drives.push(pool(&cluster, 2));
    cluster.start(&["--confirm", "pools"]);
    let is_logged = |line| (0..3).any(|node| cluster.server(node).has_line(0, &[line]));
    let await_line = |line| cluster.wait_until(line, || is_logged(line));
    await_line("pool 3 was added: 2 drives formatted");
    clients.iter().for_each(|client| check(client, 0..40));
    await_line("keys have moved");
    await_rebalance(&clients[2], |pool| pool["progress"]["objects"].as_u64() > Some(0));
    put(&clients[2], 40..80);
    check(&clients[0], 40..80);
    cluster.stop_all();
    assert!(held(&cluster, "n2/d1", 0..80) > 0, "nothing came to the new pool");
}
