//! Reshapes real processes with `basalt admin reshape`, and changes the parity of existing objects.
#![expect(clippy::disallowed_methods, reason = "the tests delete their own files")]
#![expect(clippy::unwrap_used, reason = "a failed step of a helper fails its test")]

#[path = "reshape/full_drives.rs"]
mod full_drives;
#[path = "reshape/restores.rs"]
mod restores;

use std::fs;
use std::os::unix::fs::FileExt;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use basalt_engine::abort_guard::AbortGuard;
use basalt_harness::{Client, Cluster, SECRET, USER, expect_ok, server_program, text};
use basalt_s3_client::text_of;
use serde_json::Value;

const VARIABLES: [(&str, &str); 2] = [("MINIO_BROWSER", "off"), ("BASALT_CORES", "2")];
const VERSIONING: &[u8] =
    b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
const KEYS: usize = 24;

fn cluster(nodes: usize) -> Cluster {
    Cluster::new(server_program!(), nodes)
        .with(&VARIABLES)
        .polling(Duration::from_millis(200), 1500)
}

/// Creates directories of the first node, and returns their paths.
fn directories(cluster: &Cluster, numbers: impl IntoIterator<Item = usize>) -> Vec<String> {
    let paths = Vec::from_iter(numbers.into_iter().map(|it| cluster.path(&format!("n0/d{it}"))));
    paths.iter().for_each(|path| fs::create_dir_all(path).unwrap());
    paths.iter().map(|path| path.display().to_string()).collect()
}

/// Creates so many directories on each of `nodes`, and returns their URLs.
fn urls(cluster: &Cluster, nodes: std::ops::Range<usize>, drives: usize) -> Vec<String> {
    let drives = (1..=drives)
        .flat_map(|drive| nodes.clone().map(move |node| (node, format!("n{node}/d{drive}"))));
    let create = |(node, name): (usize, String)| {
        fs::create_dir_all(cluster.path(&name)).unwrap();
        cluster.drive_url(node, &name)
    };
    drives.map(create).collect()
}

/// Runs `basalt admin` against a node, and returns all its output as the result or the error.
fn admin(
    cluster: &Cluster,
    node: usize,
    arguments: &[&str],
    drives: &[String],
) -> Result<String, String> {
    admin_as(USER, cluster, node, arguments, drives)
}

fn admin_as(
    user: &str,
    cluster: &Cluster,
    node: usize,
    arguments: &[&str],
    drives: &[String],
) -> Result<String, String> {
    let alias = format!("http://{user}:{SECRET}@{}", cluster.addresses[node]);
    let arguments = Vec::from_iter(
        ["admin"].iter().chain(arguments).copied().chain(drives.iter().map(String::as_str)),
    );
    let output = cluster.run(
        &arguments,
        &[("MC_HOST_lake", &alias), ("HOME", &cluster.path("").display().to_string())],
    );
    let printed = text(&output.stdout) + &text(&output.stderr);
    if output.status.success() { Ok(printed) } else { Err(printed) }
}

fn reshape(cluster: &Cluster, operation: &str, drives: &[String]) -> Result<String, String> {
    admin(cluster, cluster.running()[0], &["reshape", operation, "lake"], drives)
}

fn status(cluster: &Cluster) -> Value {
    let client = cluster.client(cluster.running()[0]);
    serde_json::from_slice(&client.get("/minio/admin/v3/reshape/status")).unwrap()
}

/// Waits until the plan has this phase, and no node is still deleting drives.
fn await_phase(cluster: &Cluster, phase: &str) {
    cluster.wait_until(phase, || {
        let status = status(cluster);
        status["phase"] == phase && !status["nodes"].to_string().contains("wait until")
    });
}

#[track_caller]
fn assert_says(output: &str, parts: &[&str]) {
    let words = Vec::from_iter(output.split_whitespace()).join(" ");
    parts.iter().for_each(|part| assert!(words.contains(part), "{part:?} is not in:\n{output}"));
}

fn restart_alone(cluster: &mut Cluster, drives: &[String]) {
    cluster.stop_all();
    cluster.drives = drives.to_vec();
    cluster.start_nodes(&[0], &[]);
}

fn content(number: usize) -> Vec<u8> {
    number.to_le_bytes().repeat([12, 2_000, 30_000][number % 3])
}

/// The versions and the open upload of the bucket `kept`, which a reshape must not change.
struct Kept {
    listing: Vec<u8>,
    upload: String,
}

impl Kept {
    fn write(client: &Client) -> Self {
        client.put("/kept", b"");
        client.put("/kept?versioning=", VERSIONING);
        (0..KEYS).for_each(|number| client.put(&format!("/kept/{}", number % 9), &content(number)));
        client.call("DELETE", "/kept/0", b"");
        let upload =
            text_of(&client.call("POST", "/kept/open?uploads=", b""), "UploadId").remove(0);
        client.put(&format!("/kept/open?partNumber=1&uploadId={upload}"), &content(2));
        Self { listing: client.get("/kept?versions="), upload }
    }

    fn check(&self, client: &Client) {
        assert_eq!(text(&client.get("/kept?versions=")), text(&self.listing));
        let listed =
            text_of(&self.listing, "Key").into_iter().zip(text_of(&self.listing, "VersionId"));
        let read = listed.map(|(key, version)| {
            client.ask("GET", &format!("/kept/{key}?versionId={version}"), &[], b"")
        });
        let mut bodies =
            Vec::from_iter(read.filter(|answer| answer.status == 200).map(|answer| answer.body));
        bodies.sort();
        assert!(bodies == Vec::from_iter((0..KEYS).map(content)), "the versions have changed");
        let parts = client.get(&format!("/kept/open?uploadId={}", self.upload));
        assert_eq!(text_of(&parts, "Size"), [content(2).len().to_string()]);
    }
}

fn holds_drive(cluster: &Cluster, directory: &str) -> bool {
    cluster.path(directory).join("basalt.data").exists()
}

#[test]
fn a_single_drive_becomes_four_across_a_crash() {
    let mut cluster = cluster(1);
    let four = directories(&cluster, 1..=4);
    restart_alone(&mut cluster, &four[..1]);
    let (client, kept) = (cluster.client(0), Kept::write(&cluster.client(0)));

    let plan = reshape(&cluster, "plan", &four).unwrap();
    assert_says(
        &plan,
        &["Parity EC:0 EC:2", "Tolerated drive losses 0 2", "Estimated time", &four.join(" ")],
    );
    assert_says(&reshape(&cluster, "status", &[]).unwrap(), &["No reshape"]);
    cluster.stop(0);
    let arguments = Vec::from_iter(four.iter().map(String::as_str));
    assert_says(
        &cluster.refused_start(&arguments, &basalt_harness::ROOT).1,
        &["basalt admin reshape"],
    );
    assert!(!holds_drive(&cluster, "n0/d2"));

    restart_alone(&mut cluster, &four[..1]);
    reshape(&cluster, "start", &four).unwrap();
    assert_says(
        &reshape(&cluster, "status", &[]).unwrap(),
        &["restart it with the new command line"],
    );
    restart_alone(&mut cluster, &four);
    cluster.await_line(0, &["keys have moved"]);
    cluster.kill(0);
    assert_says(
        &cluster.refused_start(&arguments[..3], &basalt_harness::ROOT).1,
        &["does not match the reshape"],
    );
    restart_alone(&mut cluster, &four[..1]);
    kept.check(&client);
    await_phase(&cluster, "complete");
    assert!(!cluster.path("n0/d1/basalt.previous").exists());
    kept.check(&client);
    let shown = |arguments: &[&str]| admin(&cluster, 0, arguments, &[]).unwrap();
    assert_says(&shown(&["info", "lake"]), &["4 drives online", "EC:2"]);
    assert_says(&shown(&["config", "get", "lake", "storage_class"]), &["rrs=EC:1"]);

    cluster.stop(0);
    ["n0/d1", "n0/d3"].into_iter().for_each(|lost| fs::remove_dir_all(cluster.path(lost)).unwrap());
    restart_alone(&mut cluster, &four);
    kept.check(&client);
    assert!(!cluster.path("n0/d2/basalt.reshape").exists());
}

#[test]
fn a_layout_that_is_impossible_or_worse_is_refused_with_a_good_one() {
    let mut cluster = cluster(1);
    let all = directories(&cluster, 1..=17);
    restart_alone(&mut cluster, &all[..4]);
    assert_says(&reshape(&cluster, "plan", &all).unwrap_err(), &["name 16 or 18 drives"]);
    assert_says(&reshape(&cluster, "plan", &all[..4]).unwrap_err(), &["already has these drives"]);
    let weaker = reshape(&cluster, "plan", &all[..3]).unwrap();
    assert_says(&weaker, &["tolerates less", "Nearest good layout: 1 node with 4 drives"]);
    assert_says(
        &reshape(&cluster, "start", &all[..3]).unwrap_err(),
        &["tolerates less", "--force"],
    );
    fs::write(cluster.path("n0/d5/notes.txt"), "mine").unwrap();
    assert_says(&reshape(&cluster, "start", &all[..5]).unwrap_err(), &["notes.txt"]);
    assert_eq!(status(&cluster), Value::Null);

    fs::remove_file(cluster.path("n0/d5/notes.txt")).unwrap();
    reshape(&cluster, "start", &all[..5]).unwrap();
    assert_says(&reshape(&cluster, "start", &all[..6]).unwrap_err(), &["in progress"]);
    assert_says(&reshape(&cluster, "cancel", &[]).unwrap(), &["cancelled"]);
    restart_alone(&mut cluster, &all[..5]);
    cluster.await_line(0, &["has outdated this node's list of drives"]);
    assert!(!holds_drive(&cluster, "n0/d5"));
}

#[test]
#[ignore = "slow"]
fn a_cancelled_reshape_moves_the_data_back() {
    let mut cluster = cluster(1);
    let five = directories(&cluster, 1..=5);
    restart_alone(&mut cluster, &five[..4]);
    let (client, kept) = (cluster.client(0), Kept::write(&cluster.client(0)));
    reshape(&cluster, "start", &five).unwrap();
    restart_alone(&mut cluster, &five);
    cluster.await_line(0, &["rebalancing started"]);
    reshape(&cluster, "cancel", &[]).unwrap();
    await_phase(&cluster, "reverted");
    kept.check(&client);
    restart_alone(&mut cluster, &five[..4]);
    kept.check(&client);
    assert_eq!(fs::read_dir(cluster.path("n0/d5")).unwrap().count(), 0);
    assert!(holds_drive(&cluster, "n0/d1") && !cluster.path("n0/d1/basalt.previous").exists());
}

#[test]
#[ignore = "slow"]
fn a_reshape_continues_after_a_drive_is_replaced() {
    let mut cluster = cluster(1);
    let five = directories(&cluster, 1..=5);
    restart_alone(&mut cluster, &five);
    let (client, kept) = (cluster.client(0), Kept::write(&cluster.client(0)));
    reshape(&cluster, "start", &five[..4]).unwrap();
    restart_alone(&mut cluster, &five[..4]);
    cluster.await_line(0, &["rebalancing started"]);
    cluster.kill(0);
    fs::remove_dir_all(&five[1]).unwrap();
    fs::create_dir(&five[1]).unwrap();
    // The replacement has taken part in a reshape of another deployment.
    let mut foreign: Value =
        serde_json::from_slice(&fs::read(cluster.path("n0/d1/basalt.reshape")).unwrap()).unwrap();
    (foreign["deployment"], foreign["phase"], foreign["revision"]) =
        ("other".into(), "complete".into(), 9.into());
    fs::write(cluster.path("n0/d2/basalt.reshape"), foreign.to_string()).unwrap();
    assert!(cluster.run(&["replace", &five[1]], &[]).status.success());
    restart_alone(&mut cluster, &five[..4]);
    kept.check(&client);
    await_phase(&cluster, "complete");
    assert!(!holds_drive(&cluster, "n0/d5"));
    cluster.stop(0);
    ["n0/d1", "n0/d3"].into_iter().for_each(|lost| fs::remove_dir_all(cluster.path(lost)).unwrap());
    restart_alone(&mut cluster, &five[..4]);
    kept.check(&client);
}

#[test]
#[ignore = "slow"]
fn a_single_drive_adds_a_pool_and_is_decommissioned() {
    let mut cluster = cluster(1);
    let single = directories(&cluster, 0..=2).remove(0);
    let both = [single.clone(), cluster.path("n0/d{1...2}").display().to_string()];
    assert_says(&cluster.refused_start(&[&both[0], &both[1]], &[]).1, &["a pool without parity"]);
    restart_alone(&mut cluster, &both[..1]);
    let kept = Kept::write(&cluster.client(0));
    restart_alone(&mut cluster, &both);
    admin(&cluster, 0, &["decommission", "start", "lake", &single], &[]).unwrap();
    cluster.await_line(0, &["decommission complete"]);
    restart_alone(&mut cluster, &both[1..]);
    kept.check(&cluster.client(0));
}

#[test]
fn existing_objects_take_a_new_parity() {
    let mut cluster = cluster(1).with(&[("MINIO_STORAGE_CLASS_STANDARD", "EC:1")]);
    let four = directories(&cluster, 1..=4);
    restart_alone(&mut cluster, &four);
    let kept = Kept::write(&cluster.client(0));
    cluster.client(0).put("/other", b"");
    cluster.client(0).put("/other/empty", b"");
    cluster.set("MINIO_STORAGE_CLASS_STANDARD", "EC:2");
    restart_alone(&mut cluster, &four);
    for changed in [KEYS, 0] {
        let summary = admin(&cluster, 0, &["heal", "--update-parity", "lake"], &[]).unwrap();
        assert_says(&summary, &[&format!("New parity: {changed}/{} objects", KEYS + 1)]);
        assert!(!summary.contains("lack shards"), "{summary}");
    }
    cluster.stop(0);
    ["n0/d2", "n0/d3"].into_iter().for_each(|lost| fs::remove_dir_all(cluster.path(lost)).unwrap());
    restart_alone(&mut cluster, &four);
    kept.check(&cluster.client(0));
}

#[test]
fn a_start_finishes_moving_the_files_of_a_drive() {
    let mut cluster = cluster(1).with(&[("BASALT_FILE_SIZE_MAX", "16MiB")]);
    let two = directories(&cluster, 1..=2);
    restart_alone(&mut cluster, &two[..1]);
    let kept = Kept::write(&cluster.client(0));
    reshape(&cluster, "start", &two).unwrap();
    cluster.stop(0);
    // A crash has left one of the drive's further files in the old drive's folder.
    let names = fs::read_dir(&two[0]).unwrap().map(|entry| entry.unwrap().file_name());
    let moved = names.filter(|name| name.to_string_lossy().contains("from-block")).min().unwrap();
    let (drive, folder) = (cluster.path("n0/d1"), cluster.path("n0/d1/basalt.previous"));
    for drives in [&two[..1], &two] {
        fs::create_dir(&folder).unwrap();
        fs::rename(drive.join(&moved), folder.join(&moved)).unwrap();
        restart_alone(&mut cluster, drives);
        kept.check(&cluster.client(0));
        cluster.stop(0);
    }
    assert!(!cluster.logs().contains("shorter than it was"));
}

#[test]
fn an_operator_reshapes_one_of_two_pools_with_locks_encryption_and_tables() {
    const KEY: &str = "key:MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY=";
    const TABLE: &[u8] = br#"{"name": "t", "schema": {"type": "struct", "fields": []}}"#;
    let mut cluster = cluster(1).with(&[("MINIO_KMS_SECRET_KEY", KEY)]);
    directories(&cluster, 1..=9);
    let [first, second, wider] = ["d{1...3}", "d{7...9}", "d{1...6}"]
        .map(|it| cluster.path(&format!("n0/{it}")).display().to_string());
    restart_alone(&mut cluster, &[first.clone(), second.clone()]);
    let (client, kept) = (cluster.client(0), Kept::write(&cluster.client(0)));
    expect_ok(client.ask("PUT", "/lake", &[("x-amz-bucket-object-lock-enabled", "true")], b""));
    let mut targets = Vec::new();
    for number in 0..8 {
        let namespace = format!(r#"{{"namespace": ["n{number}"]}}"#);
        client.call("POST", "/_iceberg/v1/lake/namespaces", namespace.as_bytes());
        client.call("POST", &format!("/_iceberg/v1/lake/namespaces/n{number}/tables"), TABLE);
        let headers =
            [("x-amz-server-side-encryption", "AES256"), ("x-amz-object-lock-legal-hold", "ON")];
        expect_ok(client.ask("PUT", &format!("/lake/{number}"), &headers, &content(number)));
        targets.extend([
            format!("/_iceberg/v1/lake/namespaces/n{number}/tables/t"),
            format!("/lake/{number}"),
            format!("/lake/{number}?legal-hold="),
        ]);
    }
    let read = || Vec::from_iter(targets.iter().map(|target| client.get(target)));
    let before = read();

    let policy = r#"{"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": "admin:Decommission"}]}"#;
    fs::write(cluster.path("policy.json"), policy).unwrap();
    admin(&cluster, 0, &["user", "add", "lake", "alice", SECRET], &[]).unwrap();
    let start = || {
        let arguments =
            ["reshape", "start", "--force", "--set-drive-count=3", "--pool", &first, "lake"];
        admin_as("alice", &cluster, 0, &arguments, std::slice::from_ref(&wider))
    };
    assert_says(&start().unwrap_err(), &["Access Denied"]);
    let file = cluster.path("policy.json").display().to_string();
    admin(&cluster, 0, &["policy", "create", "lake", "reshape", &file], &[]).unwrap();
    admin(&cluster, 0, &["policy", "attach", "lake", "reshape", "--user", "alice"], &[]).unwrap();
    assert_says(&start().unwrap(), &["2 of 3 drives", "MINIO_ERASURE_SET_DRIVE_COUNT=3"]);
    cluster.set("MINIO_ERASURE_SET_DRIVE_COUNT", "3");
    restart_alone(&mut cluster, &[second, wider]);
    await_phase(&cluster, "complete");
    kept.check(&client);
    assert!(read() == before, "an object or a table has changed");
    assert_eq!(
        client.ask("HEAD", "/lake/1", &[], b"").header("x-amz-server-side-encryption"),
        Some("AES256")
    );
}

/// The nodes that get requests. The client holds the lock during a request, so a node is idle once it is removed.
type Balancer = Mutex<Vec<usize>>;

/// Writes, reads and lists through each node in turn, and never retries. It pauses while no node serves.
fn work(clients: &[Client], balancer: &Balancer, is_over: &AtomicBool) {
    let mut number = 0;
    while !is_over.load(Ordering::Relaxed) {
        std::thread::sleep(Duration::from_millis(100));
        let nodes = balancer.lock().unwrap();
        if nodes.is_empty() {
            continue;
        }
        let once = |turn: usize, method, target: &str, body: &[u8]| {
            expect_ok(clients[nodes[(number + turn) % nodes.len()]].exchange(
                method,
                target,
                &[],
                body,
            ))
            .body
        };
        let old = number.saturating_sub(KEYS - 1);
        once(0, "PUT", &format!("/busy/{}", number % KEYS), &content(number));
        assert!(
            once(1, "GET", &format!("/busy/{}", old % KEYS), b"") == content(old),
            "write {old} has changed"
        );
        assert_eq!(
            text_of(&once(2, "GET", "/busy?list-type=2", b""), "KeyCount"),
            [KEYS.min(number + 1).to_string()]
        );
        number += 1;
    }
}

/// Restarts the running nodes one at a time with `drives`, and starts the rest of `nodes`. Nodes that are
/// not in `nodes` keep their command line, and are stopped at the end.
fn roll(
    cluster: &mut Cluster,
    balancer: &Balancer,
    nodes: std::ops::Range<usize>,
    drives: Vec<String>,
) {
    reshape(cluster, "start", &drives).unwrap();
    let (old, former) = (cluster.running(), cluster.drives.clone());
    let remove = |cluster: &mut Cluster, node| {
        balancer.lock().unwrap().retain(|other| *other != node);
        cluster.stop(node);
    };
    let admit = |cluster: &Cluster, node| {
        cluster.await_serving(node);
        let check = || {
            cluster.client(node).exchange("GET", "/minio/health/cluster?maintenance=true", &[], b"")
        };
        cluster.wait_until("the node is healthy", || old.len() == 1 || check().status == 200);
        balancer.lock().unwrap().push(node);
    };
    for &node in &old {
        cluster.drives.clone_from(if nodes.contains(&node) { &drives } else { &former });
        remove(cluster, node);
        cluster.begin(node, &[]);
        admit(cluster, node);
    }
    cluster.drives = drives;
    let new = Vec::from_iter(nodes.clone().filter(|node| !old.contains(node)));
    new.iter().for_each(|node| cluster.begin(*node, &[]));
    new.iter().for_each(|node| admit(cluster, *node));
    await_phase(cluster, "complete");
    old.iter().filter(|node| !nodes.contains(node)).for_each(|node| remove(cluster, *node));
}

/// Starts on the first `drives` of one node, and reshapes to each of the `layouts` under load. A layout is its
/// nodes and the drives of each.
fn grow(drives: usize, layouts: &[(std::ops::Range<usize>, usize)]) -> (Cluster, Kept) {
    let mut cluster = cluster(5);
    let first = directories(&cluster, 1..=drives);
    restart_alone(&mut cluster, &first);
    let kept = Kept::write(&cluster.client(0));
    cluster.client(0).put("/busy", b"");
    let (balancer, is_over) = (Balancer::new(vec![0]), AtomicBool::new(false));
    let clients = Vec::from_iter((0..5).map(|node| cluster.client(node)));
    std::thread::scope(|scope| {
        scope.spawn(|| work(&clients, &balancer, &is_over));
        let _stop = AbortGuard::new(|| is_over.store(true, Ordering::Relaxed));
        for (nodes, drives) in layouts {
            let drives = match nodes.len() {
                1 => directories(&cluster, 1..=*drives),
                _ => urls(&cluster, nodes.clone(), *drives),
            };
            roll(&mut cluster, &balancer, nodes.clone(), drives);
            kept.check(&clients[nodes.end - 1]);
        }
    });
    // A new node reports its sets as offline until the others have opened them.
    let is_expected =
        |line: &str| ["is unavailable", "is read-only"].iter().any(|it| line.contains(it));
    let logs = cluster.logs();
    let errors = logs.lines().filter(|line| line.contains("ERROR") && !is_expected(line));
    assert_eq!(Vec::from_iter(errors), [""; 0], "deleting a drive is no failure");
    cluster.stop_all();
    (cluster, kept)
}

#[test]
#[ignore = "slow"]
fn one_drive_grows_to_five_nodes_without_a_failed_request() {
    let (mut cluster, kept) = grow(1, &[(0..1, 4), (0..1, 5), (0..4, 2), (0..5, 2), (1..5, 2)]);
    cluster.start_nodes(&[1, 2, 4], &[]);
    kept.check(&cluster.client(4));
}

#[test]
#[ignore = "slow"]
fn one_node_becomes_three_that_each_get_another_drive() {
    let (mut cluster, kept) = grow(2, &[(0..3, 2), (0..3, 3)]);
    cluster.start_nodes(&[1, 2], &[]);
    kept.check(&cluster.client(2));
}

#[test]
#[ignore = "slow"]
fn a_corrupt_version_is_named_and_moves_as_lost_on_request() {
    const NEEDLE: &[u8] = b"the bytes that rot";
    let mut cluster = cluster(1);
    let two = directories(&cluster, 1..=2);
    restart_alone(&mut cluster, &two[..1]);
    let kept = Kept::write(&cluster.client(0));
    cluster.client(0).put("/other", b"");
    cluster.client(0).put("/other/-key", &[NEEDLE, &[7; 1 << 20]].concat());
    reshape(&cluster, "start", &two).unwrap();
    cluster.stop_all();
    let path = cluster.path("n0/d1/basalt.data");
    let at = fs::read(&path).unwrap().windows(NEEDLE.len()).position(|it| it == NEEDLE).unwrap();
    fs::File::options().write(true).open(path).unwrap().write_all_at(b"T", at as u64).unwrap();
    restart_alone(&mut cluster, &two);

    let remedy = "basalt admin rebalance mark-lost ALIAS other -- '-key'";
    cluster
        .wait_until("the obstacle", || reshape(&cluster, "status", &[]).unwrap().contains(remedy));
    let mark = |bucket, key| {
        admin(&cluster, 0, &["rebalance", "mark-lost", "lake", bucket, "--", key], &[])
    };
    assert_says(&mark("kept", "1").unwrap_err(), &["othing was marked"]);
    assert_says(&mark("other", "-key").unwrap(), &["Marked 1 version"]);
    await_phase(&cluster, "complete");
    kept.check(&cluster.client(0));
    assert_eq!(cluster.client(0).exchange("GET", "/other/-key", &[], b"").status, 503);
    assert_eq!(text_of(&cluster.client(0).get("/other?list-type=2"), "Key"), ["-key"]);
}
