//! Tests clusters whose nodes support different wire protocol versions. Each node is this test
//! program, started as a separate process with its versions in the environment, because the product
//! has no option to choose them.

use std::env;
use std::time::Duration;

use basalt_config::environment::Environment;
use basalt_harness::{Cluster, expect_ok};
use basalt_net::wire::handshake::Versions;
use basalt_notify::logging;
use basalt_s3_client::Payload;
use basalt_server::cli::{self, Cli};
use basalt_server::config::Settings;
use basalt_server::start;

/// In the environment of a node: its versions and its command line, one word a line.
const NODE: &str = "NODE_OF_A_TEST";
const TEST: &str = "nodes_of_several_releases_are_one_cluster";

#[test]
fn nodes_of_several_releases_are_one_cluster() {
    if let Ok(role) = env::var(NODE) {
        return serve(&role);
    }
    let cluster = &mut Cluster::new_in(env!("CARGO_TARGET_TMPDIR"), env::current_exe().unwrap(), 3)
        .polling(Duration::from_millis(50), 1200);
    cluster.drives =
        (0..6).map(|drive| cluster.drive_url(drive % 3, &format!("d{drive}"))).collect();
    // The first two speak 1 with each other, the others 2.
    for (node, newest) in [(0, 1), (1, 2), (2, 3)] {
        restart(cluster, node, 1, newest);
    }
    (0..3).for_each(|node| await_status(cluster, node, "GET", "/minio/health/cluster", 200));
    await_status(cluster, 0, "PUT", "/bucket", 200);
    for node in 0..3 {
        let (path, body) = (format!("/bucket/of-{node}"), vec![node as u8; 300_000]);
        expect_ok(cluster.client(node).exchange("PUT", &path, &[], &body));
        for other in 0..3 {
            assert!(expect_ok(cluster.client(other).exchange("GET", &path, &[], b"")).body == body);
        }
    }

    // One that has no version in common with the others stays out, and everybody says why.
    restart(cluster, 2, 3, 4);
    let text = "upgrade the nodes to releases with a common version";
    cluster.await_line(2, &["the peer supports versions 1 to 1", "this node 3 to 4", text]);
    cluster.await_line(0, &["the peer supports versions 3 to 4", "this node 1 to 1", text]);
    await_status(cluster, 2, "GET", "/bucket/of-2", 503);
    await_status(cluster, 0, "GET", "/bucket/of-2", 200);

    // Once all have known generations, a node that does not stays out.
    let upgraded = "format 1 builds can no longer join";
    cluster.kill_all();
    assert!(!cluster.logs().contains(upgraded));
    // These two serve before the upgrade can end: one that finds it over at its start says nothing.
    (0..2).for_each(|node| restart(cluster, node, 2, 6));
    (0..2).for_each(|node| await_status(cluster, node, "GET", "/minio/health/ready", 200));
    restart(cluster, 2, 2, 6);
    (0..2).for_each(|node| cluster.await_line(node, &[upgraded]));
    restart(cluster, 2, 2, 5);
    cluster.await_line(2, &["the peer supports versions 6 to 6", "this node 2 to 5", text]);
    cluster.await_line(0, &["the peer supports versions 2 to 5", "this node 6 to 6", text]);
    await_status(cluster, 0, "GET", "/bucket/of-2", 200);
}

/// What a process does that is a node.
fn serve(role: &str) {
    let mut words = role.lines();
    let mut version = || words.next().and_then(|word| word.parse().ok()).expect("a version");
    let versions = Versions { oldest: version(), newest: version() };
    let cli = Cli::read(words).expect("a command line");
    let cli::Command::Server(server) = &cli.command else { panic!("a node serves") };
    logging::start(false, None).expect("a log");
    let environment = Environment::load(env::vars_os()).expect("nothing odd in it");
    let folder = env::current_dir().expect("a folder");
    let settings = Settings::decide(server, &cli.global, &environment, &folder);
    let mut config = start::prepare(settings.expect("sound settings")).expect("sound drives");
    config.cluster.as_mut().expect("there are others").versions = versions;
    start::serve(config).expect("it ends when it is told to");
}

/// Kills the node if it runs, and starts it with this range of protocol versions.
fn restart(cluster: &mut Cluster, node: usize, oldest: u16, newest: u16) {
    let (address, drives) = (cluster.addresses[node], cluster.drives.join("\n"));
    let role = format!("{oldest}\n{newest}\nbasalt\nserver\n--address\n{address}\n{drives}");
    cluster.kill(node);
    cluster.spawn(node, cluster.command(&[TEST, "--exact", "--nocapture"]).env(NODE, role));
}

fn await_status(cluster: &Cluster, node: usize, method: &str, path: &str, status: u16) {
    cluster.wait_until(path, || {
        let mut client = cluster.client(node).connect(Duration::from_secs(60));
        let request = client.sign(method, path, &[], Payload::Unsigned(b""));
        client.call_raw(&request).is_ok_and(|answer| answer.status == status)
    });
}
