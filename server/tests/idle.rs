//! The processes of an idle cluster stop polling each other, and still apply a changed setting.
//! The scenarios in `tests/scenarios/idle.rs` bound frames and detection times in virtual time.

use std::time::Duration;

use basalt_encoding::admin::encryption::encrypt_admin_body_fast;
use basalt_harness::{Cluster, SECRET, free_address, server_program, text};

const VARIABLES: [(&str, &str); 2] =
    [("BASALT_CORES", "2"), ("MINIO_PROMETHEUS_AUTH_TYPE", "public")];
const NODES: usize = 4;
/// Longer than the interval of the console's samples.
const WINDOW: Duration = Duration::from_secs(6);
/// A node that owns no work only answers the owner's polls, fewer than three a second. Polling for
/// health or for settings alone would take over 50 frames.
const FRAMES_MAX: u64 = 22;

fn frames_sent(cluster: &Cluster, node: usize) -> u64 {
    let page = text(&cluster.client(node).get("/minio/v2/metrics/node"));
    let line = page.lines().find(|line| line.starts_with("basalt_node_frames_sent_total"));
    line.and_then(|line| line.rsplit(' ').next()?.parse().ok()).expect("a count of frames")
}

fn has_default_classes(cluster: &Cluster, node: usize) -> Option<String> {
    let answer = cluster.client(node).exchange("GET", "/minio/health/cluster", &[], &[]);
    answer.header("x-minio-storage-class-defaults").map(str::to_owned)
}

#[test]
#[ignore = "slow"]
fn an_idle_cluster_stops_polling_and_still_follows_its_settings() {
    let mut cluster = Cluster::new(server_program!(), NODES).with(&VARIABLES);
    cluster.drives = (0..NODES).map(|node| cluster.drive_url(node, &format!("d{node}"))).collect();
    for node in 0..NODES {
        cluster.begin(node, &["--console-address", &free_address().unwrap().to_string()]);
    }
    (0..NODES).for_each(|node| drop(cluster.await_serving(node)));
    cluster.client(0).put("/photos", &[]);
    cluster.client(0).put("/photos/one", &[7; 200_000]);

    let (cluster, last) = (cluster.polling(WINDOW, 40), NODES - 1);
    let mut earlier = None;
    cluster.wait_until("the last node has stopped polling", || {
        let frames = frames_sent(&cluster, last);
        earlier.replace(frames).is_some_and(|earlier| frames - earlier <= FRAMES_MAX)
    });

    let setting = encrypt_admin_body_fast(SECRET, b"storage_class standard=EC:1");
    cluster.client(0).call("PUT", "/minio/admin/v3/set-config-kv", &setting);
    // The polls end long before an idle node reads the settings unprompted.
    let cluster = cluster.polling(Duration::from_millis(100), 100);
    cluster.wait_until("the last node has the setting", || {
        has_default_classes(&cluster, last).as_deref() == Some("false")
    });
}
