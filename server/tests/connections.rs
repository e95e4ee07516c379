//! A node spreads its clients over its cores, whatever connections its peers have opened.

use std::time::Duration;

use basalt_harness::{Cluster, expect_ok, server_program, text};
use basalt_s3_client::Client;

const NODES: usize = 3;
const CORES: usize = 8;
/// Each core of each other node has three channels.
const PEER_CONNECTIONS: usize = 3 * CORES * (NODES - 1);

fn connections_by_core(client: &mut Client) -> Vec<usize> {
    let page = text(&expect_ok(client.probe("/minio/v2/metrics/node").expect("a response")).body);
    let samples = page.lines().filter(|line| line.starts_with("basalt_core_connections{"));
    samples.filter_map(|line| line.rsplit_once(' ')?.1.parse().ok()).collect()
}

#[test]
fn each_client_gets_a_core_of_its_own() {
    let mut cluster =
        Cluster::new_in(env!("CARGO_TARGET_TMPDIR"), server_program!(), NODES).with(&[
            ("BASALT_CORES", &CORES.to_string()),
            ("BASALT_BROWSER", "off"),
            ("MINIO_PROMETHEUS_AUTH_TYPE", "public"),
        ]);
    cluster.drives = (0..NODES).map(|node| cluster.drive_url(node, &format!("d{node}"))).collect();
    cluster.start(&[]);
    let connect = || cluster.client(0).connect(Duration::from_secs(300));
    let (mut observer, mut before) = (connect(), Vec::new());
    cluster.wait_until("all channels are connected", || {
        before = connections_by_core(&mut observer);
        before.iter().sum::<usize>() == PEER_CONNECTIONS + 1
    });

    let mut clients = Vec::from_iter((1..before.len()).map(|_| connect()));
    let after = {
        clients.iter_mut().for_each(|client| drop(connections_by_core(client)));
        connections_by_core(&mut observer)
    };
    let added = Vec::from_iter(after.iter().zip(&before).map(|(after, before)| after - before));
    assert_eq!(added.iter().sum::<usize>(), clients.len());
    assert!(added.iter().all(|count| *count <= 1), "{before:?} became {after:?}");
}
