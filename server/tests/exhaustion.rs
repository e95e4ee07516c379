//! A flood of connections keeps no node out of its cluster, and unfinished requests stay within the memory budget.

use std::collections::VecDeque;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use basalt_harness::{Client, Cluster, Server, server_program, text};
use basalt_s3_client::{Payload, Request};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

const BUDGET_MIB: u64 = 256;
/// More than any core serves for one address.
const IDLE_CONNECTIONS: usize = 4200;
const HEALTH: &[u8] = b"GET /minio/health/live HTTP/1.1\r\nhost: h\r\n\r\n";

fn new_cluster(nodes: usize) -> Cluster {
    let memory = format!("{BUDGET_MIB}MiB");
    let variables = [("BASALT_CORES", "1"), ("BASALT_MEMORY", &memory), ("MINIO_BROWSER", "off")];
    Cluster::new(server_program!(), nodes).with(&variables)
}

fn connect(client: &Client, bytes: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(client.address).expect("the node listens");
    // The node may close the connection at any moment.
    stream.write_all(bytes).unwrap_or_default();
    stream
}

/// The status line of the next response, without its text.
fn status(mut stream: &TcpStream) -> String {
    let mut line = [0; "HTTP/1.1 200".len()];
    stream.read_exact(&mut line).expect("a response");
    text(&line)
}

fn peak_memory_mib(server: &Server) -> u64 {
    let status =
        std::fs::read_to_string(format!("/proc/{}/status", server.pid())).expect("it runs");
    let kib = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB"));
    kib.expect("a peak").trim().parse::<u64>().expect("a number") >> 10
}

fn raise_file_limit() {
    let files = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: files, maximum: files }).expect("a soft limit");
}

#[test]
fn an_idle_connection_makes_room_for_a_new_one() {
    raise_file_limit();
    let mut cluster = new_cluster(1);
    cluster.start(&["d1"]);
    let ask = |number| {
        let stream = connect(&cluster.client(0), HEALTH);
        assert_eq!(status(&stream), "HTTP/1.1 200", "connection {number}");
        stream
    };
    let mut idle = Vec::from_iter((0..IDLE_CONNECTIONS).map(ask));
    idle[0].read_to_end(&mut Vec::new()).expect("the node has closed the oldest");
}

#[test]
fn a_node_rejoins_while_a_client_holds_all_the_connections_that_it_can_get() {
    raise_file_limit();
    let mut cluster = new_cluster(2);
    let nodes = [0, 1].map(|node| cluster.client(node));
    cluster.drives =
        (0..4).map(|drive| cluster.drive_url(drive / 2, &format!("d{drive}"))).collect();
    cluster.start(&[]);
    nodes[0].put("/bucket", b"");
    cluster.stop(1);

    let begin_second = |_| {
        let mut stream = connect(&nodes[0], HEALTH);
        let first = status(&stream);
        stream.write_all(b"G").unwrap_or_default();
        (stream, first)
    };
    let busy = Vec::from_iter((0..IDLE_CONNECTIONS).map(begin_second));
    assert_eq!(busy[0].1, "HTTP/1.1 200");
    let mut open: VecDeque<_> = (0..600).map(|_| connect(&nodes[0], b"G")).collect();
    assert_eq!(status(&connect(&nodes[0], HEALTH)), "HTTP/1.1 503", "a new connection is read");
    std::thread::scope(|scope| {
        let (_flooding, stopped) = mpsc::channel::<()>();
        let flooded = &nodes[0];
        scope.spawn(move || {
            while stopped.recv_timeout(Duration::from_millis(10)) == Err(RecvTimeoutError::Timeout)
            {
                open.push_back(connect(flooded, b"G"));
                open.pop_front();
            }
        });
        cluster.start_nodes(&[1], &[]);
        // Two drives are no write quorum.
        nodes[1].put("/bucket/key", b"content");
        assert_eq!(nodes[1].get("/bucket/key"), b"content");
    });
}

#[test]
#[ignore = "slow"]
fn unfinished_anonymous_forms_stay_within_the_memory_budget() {
    const FORM_BYTES: usize = 2 << 20;
    let mut cluster = new_cluster(1);
    let client = cluster.client(0);
    cluster.start(&["d{1...4}"]);
    let mut request = format!(
        "POST / HTTP/1.1\r\nhost: h\r\ncontent-type: application/x-www-form-urlencoded\r\n\
         content-length: {FORM_BYTES}\r\n\r\n"
    )
    .into_bytes();
    request.resize(request.len() + FORM_BYTES - 1, b'a');
    let forms: Vec<TcpStream> = std::thread::scope(|scope| {
        let senders: Vec<_> =
            (0..300).map(|_| scope.spawn(|| connect(&client, &request))).collect();
        senders.into_iter().map(|sender| sender.join().expect("it sends")).collect()
    });
    client.put("/bucket", b"");
    // Each form is refused in the end: for lack of memory, or because its last byte does not come.
    let refusals: Vec<String> = forms.iter().map(status).collect();
    assert!(refusals.iter().any(|status| status == "HTTP/1.1 503"), "{refusals:?}");
    let peak_mib = peak_memory_mib(cluster.server(0));
    assert!(peak_mib <= BUDGET_MIB, "the process took {peak_mib} MiB");
}

#[test]
fn stalled_transfers_give_up_their_memory_and_finish_later() {
    let mut cluster = new_cluster(1);
    cluster.start(&["d{1...4}"]);
    let (node, limit) = (cluster.client(0), Duration::from_secs(120));
    let object: Vec<u8> = (0..9 << 20).map(|at: u32| (at ^ at >> 8 ^ at >> 17) as u8).collect();
    node.put("/bucket", b"");
    node.put("/bucket/key", &object);
    let get = node.connect(limit).sign(
        "GET",
        "/bucket/key",
        &[("connection", "close")],
        Payload::Unsigned(&[]),
    );

    // The node's budget has room for the windows of a few transfers each way.
    let downloads: Vec<TcpStream> = (0..60).map(|_| connect(&node, &get)).collect();
    let (first, rest) = object.split_at(700_000);
    let begin = |number: usize| {
        let mut client = node.connect(limit);
        client.begin(&Request::new("PUT", "bucket", &number.to_string()).body(&object)).unwrap();
        client.send(first).unwrap();
        client
    };
    let uploads: Vec<_> = (0..20).map(begin).collect();
    downloads.iter().for_each(|stream| assert_eq!(status(stream), "HTTP/1.1 200"));
    node.put("/bucket/fast", &object);
    assert!(node.get("/bucket/fast") == object);

    for (number, mut upload) in uploads.into_iter().enumerate() {
        assert_eq!(upload.finish(rest).unwrap().status, 200);
        assert!(node.get(&format!("/bucket/{number}")) == object);
    }
    for mut download in downloads {
        let mut response = Vec::new();
        download.read_to_end(&mut response).unwrap();
        assert!(response.ends_with(&object));
    }
    assert!(peak_memory_mib(cluster.server(0)) < BUDGET_MIB);
}
