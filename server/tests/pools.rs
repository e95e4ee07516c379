//! Tests adding a pool: to a single node, and to two nodes that a third joins.

#[expect(dead_code, reason = "no headers are looked at here")]
mod client;
mod process;

use std::fs;
use std::io::{BufRead, BufReader, PipeReader, PipeWriter};
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use client::{Client, SECRET, USER};
use process::{Running, basalt, free_ports, refusal, text};
use serde_json::Value;

const ROOT: [(&str, &str); 2] = [("BASALT_ROOT_USER", USER), ("BASALT_ROOT_PASSWORD", SECRET)];
const REBALANCE: &str = "/minio/admin/v3/rebalance/status";

/// What a server logs.
struct Log {
    reader: BufReader<PipeReader>,
    said: String,
}

impl Log {
    /// And where it is written to.
    fn new() -> (Self, PipeWriter) {
        let (reader, writer) = std::io::pipe().expect("a pipe");
        (Self { reader: BufReader::new(reader), said: String::new() }, writer)
    }

    /// Reads on until a line has `wanted` in it.
    fn await_line(&mut self, wanted: &str) {
        loop {
            let before = self.said.len();
            let read = self.reader.read_line(&mut self.said).expect("UTF-8");
            assert!(read > 0, "it ended without {wanted:?}:\n{}", self.said);
            if self.said[before..].contains(wanted) {
                return;
            }
        }
    }

    /// Everything, once the server has ended.
    fn read_to_end(mut self) -> String {
        while self.reader.read_line(&mut self.said).expect("UTF-8") > 0 {}
        self.said
    }
}

fn begin(directory: &Path, address: &str, drives: &[&str]) -> (Running, Log) {
    let (log, writer) = Log::new();
    let arguments = [&["--address", address], drives].concat();
    (Running::begin(directory, &arguments, &ROOT, writer), log)
}

/// Small ones are stored as copies, large ones in shards.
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
fn held(directory: &Path, drive: &str, numbers: Range<usize>) -> usize {
    let is_there = |number: &usize| {
        let key = format!("photos/{number}");
        let said = basalt(directory, &["inspect", drive, "--key", &key], &[]);
        text(&said.stdout).contains("object of ")
    };
    numbers.filter(is_there).count()
}

/// What `mc admin rebalance status` tells of the first pool that is as wanted, once there is one.
fn await_rebalance(client: &Client, is_wanted: impl Fn(&Value) -> bool) -> Value {
    let mut told = Value::Null;
    for _ in 0..1500 {
        told = serde_json::from_slice(&client.get(REBALANCE)).expect("JSON");
        let mut pools = told["pools"].as_array().expect("a list").iter();
        if let Some(pool) = pools.find(|pool| is_wanted(pool)) {
            return pool["progress"].clone();
        }
        std::thread::sleep(Duration::from_millis(200));
    }
    panic!("it stays at {told}");
}

#[test]
fn a_pool_is_added_to_a_node_and_takes_its_share() {
    let place = tempfile::tempdir().unwrap();
    let place = place.path();
    let [port] = free_ports();
    let client = Client { address: format!("127.0.0.1:{port}") };
    let start = |drives: &[&str]| {
        let (mut running, log) = begin(place, &client.address, drives);
        let shown = running.await_serving();
        (running, log, shown)
    };
    let (first, _log, _) = start(&["a{1...4}"]);
    client.put("/photos", &[]);
    put(&client, 0..40);
    assert_eq!(client.ask("GET", REBALANCE, &[], &[]).status, 404);
    first.stop();

    for drive in ["b1", "b2"] {
        fs::create_dir(place.join(drive)).unwrap();
    }
    let grown = ["a{1...4}", "b{1...2}"];
    let (second, mut log, shown) = start(&grown);
    assert!(shown.contains("Pool 2:     2 drives in 1 set of 2"), "{shown}");
    log.await_line("pool 2 was added: 2 drives formatted");
    check(&client, 0..40);
    log.await_line("object data has moved");
    let moved = await_rebalance(&client, |pool| pool["status"] == "Completed");
    put(&client, 40..80);
    check(&client, 0..80);
    second.stop();
    assert_eq!(moved["objects"], held(place, "b1", 0..40));
    assert!(moved["bytes"].as_u64() > Some(0), "{moved}");
    for (numbers, which) in [(0..40, "that were there"), (40..80, "that came later")] {
        let (old, new) = (held(place, "a1", numbers.clone()), held(place, "b1", numbers));
        assert!(old > 0 && new > 0 && old + new == 40, "of objects {which}: {old} and {new}");
    }

    let (third, log, _) = start(&grown);
    check(&client, 0..80);
    assert_eq!(await_rebalance(&client, |_| true), moved);
    third.stop();
    let said = log.read_to_end();
    assert!(!said.contains("formatted") && !said.contains("stays offline"), "{said}");
}

#[test]
fn a_pool_that_is_missing_left_out_or_elsewhere_is_refused() {
    let place = tempfile::tempdir().unwrap();
    let place = place.path();
    let [port] = free_ports();
    let address = format!("127.0.0.1:{port}");
    let serve = |drives: &[&str]| {
        let (mut running, _log) = begin(place, &address, drives);
        running.await_serving();
        running.stop();
    };
    let refused = |drives: &[&str], expected: [&str; 2]| {
        let server = ["server", "--allow-buffered", "--address", &address];
        let (code, said) = refusal(place, &[&server, drives].concat(), &ROOT);
        assert_eq!(code, 1, "{said}");
        assert!(expected.iter().all(|expected| said.contains(expected)), "{said}");
    };
    serve(&["a{1...4}"]);
    refused(
        &["a{1...4}", "b{1...2}"],
        ["a new pool needs every drive: set 2, position 0", "an empty directory in its place"],
    );
    // It is as it was.
    serve(&["a{1...4}"]);
    for drive in ["b1", "b2"] {
        fs::create_dir(place.join(drive)).unwrap();
    }
    serve(&["a{1...4}", "b{1...2}"]);
    let remedy = "name every pool";
    refused(&["a{1...4}"], ["the deployment has 2 sets, but the command line has 1", remedy]);
    refused(&["b{1...2}", "a{1...4}"], ["the drives of set 2 are at the paths for", remedy]);
    serve(&["a{1...4}", "b{1...2}"]);
}

#[test]
fn nodes_are_joined_by_one_that_brings_a_pool() {
    let place = tempfile::tempdir().unwrap();
    let place = place.path();
    let ports: [u16; 3] = free_ports();
    let address = |node: usize| format!("127.0.0.1:{}", ports[node]);
    let url =
        |node: usize| format!("http://{}{}/n{node}/d{{1...2}}", address(node), place.display());
    let line: Vec<String> = (0..3).map(url).collect();
    let line: Vec<&str> = line.iter().map(String::as_str).collect();
    // One log for all: which of them does a thing is theirs to settle.
    let start = |nodes: usize| {
        let (log, writer) = Log::new();
        let begin = |node| {
            let address = address(node);
            let arguments =
                [&["--address", &address, "--confirm", "pools"], &line[..nodes]].concat();
            let writer = writer.try_clone().expect("another end");
            Running::begin(place, &arguments, &ROOT, writer)
        };
        let mut begun: Vec<Running> = (0..nodes).map(begin).collect();
        begun.iter_mut().for_each(|node| drop(node.await_serving()));
        (begun, log)
    };
    let clients = [0, 1, 2].map(|node| Client { address: address(node) });
    let (first, _log) = start(2);
    clients[0].put("/photos", &[]);
    put(&clients[1], 0..40);
    first.into_iter().for_each(Running::stop);

    let (joined, mut log) = start(3);
    log.await_line("pool 3 was added: 2 drives formatted");
    clients.iter().for_each(|client| check(client, 0..40));
    log.await_line("keys have moved");
    await_rebalance(&clients[2], |pool| pool["progress"]["objects"].as_u64() > Some(0));
    put(&clients[2], 40..80);
    check(&clients[0], 40..80);
    joined.into_iter().for_each(Running::stop);
    assert!(held(place, "n2/d1", 0..80) > 0, "nothing came to the new pool");
}
