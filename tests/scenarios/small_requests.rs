//! The frames that small requests take on four nodes with four drives each, at 16 connections.

use std::time::Duration;

use basalt_engine::level::FeatureLevel;
use basalt_engine::sim::Latency;
use basalt_net::link::frames_sent;
use basalt_store::{Body, ObjectInfo, Span};
use basalt_world::node::SimStore;
use basalt_world::scripted::{BUCKET, ScriptedCluster, Setting, body, put_on, tell};
use futures_util::future::join_all;

pub(crate) const SAMPLE_BYTES: usize = 110 << 10;
const CONNECTIONS: usize = 16;
const REQUESTS: usize = 320;

/// Runs `story` on NVMe drives, with the memory and credit of production, once the start is over.
pub(crate) fn on_four_by_four(seed: u64, story: impl AsyncFnOnce(&ScriptedCluster) + 'static) {
    let micros = |from, to| Duration::from_micros(from)..Duration::from_micros(to);
    let (write, flush) = (micros(15, 100), micros(50, 500));
    let setting = Setting {
        nodes: 4,
        drives: 16,
        parity: 4,
        frames: true,
        admitted_bytes_max: 224 << 20,
        credit_bytes: 8 << 20,
        segments: 1000,
        latency: Latency { write, flush, slow_ppm: 0, ..Latency::default() },
        has_instant_processors: true,
        first_level: FeatureLevel::NEWEST,
        ..Setting::default()
    };
    tell(seed, setting, async move |cluster| {
        cluster.pass(Duration::from_secs(20)).await;
        story(cluster).await;
    });
}

/// Reads an object as a GET does, and verifies it.
pub(crate) async fn download(store: &SimStore, key: &str, bytes: usize) {
    let whole = |info: &ObjectInfo| Some(Span { start: 0, end: info.size });
    let found = store.objects().download(BUCKET, &key.to_owned().into(), None, whole).await;
    let (mut object, mut received) = (found.expect("found").1.expect("a body"), Vec::new());
    while let Some(piece) = object.next().await.expect("readable") {
        received.extend_from_slice(&piece);
    }
    assert!(received == body(1, bytes), "{key} has wrong bytes");
}

/// The mean frames of a request. Each connection makes its share of the requests on one node.
async fn frames_of(cluster: &ScriptedCluster, request: impl AsyncFn(&SimStore, String)) -> f64 {
    let (nodes, before) = (cluster.shared.serving(), frames_sent());
    let connection = async |first: usize| {
        for key in (first..REQUESTS).step_by(CONNECTIONS) {
            request(&nodes[first % nodes.len()].stores[0], key.to_string()).await;
        }
    };
    join_all((0..CONNECTIONS).map(connection)).await;
    cluster.pass(Duration::from_millis(50)).await;
    (frames_sent() - before) as f64 / REQUESTS as f64
}

fn put(bytes: usize) -> impl AsyncFn(&SimStore, String) {
    async move |store, key| drop(put_on(store, BUCKET, &key, bytes).await.expect("stored"))
}

/// The lookups of the key and of the bucket take four frames each, and a round with all nodes six.
/// Concurrent PUTs share some of them, and the certificates take none of their own.
#[test]
fn a_small_put_takes_one_round_after_its_lookups_and_an_overwrite_two() {
    on_four_by_four(1, async |cluster| {
        for (kind, frames_max) in [("PUT", 15.5), ("overwrite", 21.5)] {
            let frames = frames_of(cluster, put(4096)).await;
            println!("{kind}: {frames:.2} frames");
            assert!(frames <= frames_max, "{kind}: {frames} frames");
        }
    });
}

#[test]
fn the_first_get_of_a_sample_takes_six_and_a_half_frames() {
    on_four_by_four(2, async |cluster| {
        frames_of(cluster, put(SAMPLE_BYTES)).await;
        let frames =
            frames_of(cluster, async |store, key| download(store, &key, SAMPLE_BYTES).await).await;
        println!("first GET: {frames:.2} frames");
        assert!(frames <= 6.5, "{frames} frames");
    });
}
