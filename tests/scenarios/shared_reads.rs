//! Downloads of one object on one node, which share their reads.

use std::time::Duration;

use basalt_store::{Body, Error, ObjectBody, ObjectInfo, Span};
use basalt_world::scripted::{BUCKET, ScriptedCluster, Setting, body, tell};
use futures_util::future::join_all;

const BYTES: usize = 3 << 20;
const SECOND: Duration = Duration::from_secs(1);

async fn open(cluster: &ScriptedCluster) -> Result<ObjectBody, Error> {
    let whole = |info: &ObjectInfo| Some(Span { start: 0, end: info.size });
    Ok(cluster.store().objects().download(BUCKET, &"key".into(), None, whole).await?.1.unwrap())
}

async fn rest_of(mut body: ObjectBody) -> Vec<u8> {
    let mut read = Vec::new();
    while let Some(piece) = body.next().await.unwrap() {
        read.extend_from_slice(&piece);
    }
    read
}

/// Returns how many windows the downloads took from each other.
async fn download_together(cluster: &ScriptedCluster, expected: &[u8]) -> u64 {
    let shared = || cluster.store().payload_io().windows().shared;
    let (before, bodies) = (shared(), join_all((0..4).map(|_| open(cluster))).await);
    for read in join_all(bodies.into_iter().map(|body| rest_of(body.unwrap()))).await {
        assert!(read == expected);
    }
    shared() - before
}

#[test]
fn a_stalled_download_delays_no_other_and_outlasts_an_overwrite() {
    tell(1, Setting::default(), async |cluster| {
        cluster.upload("key", 2, BYTES).await;
        let expected = [body(1, BYTES), body(2, BYTES)].concat();
        let (other, mut stalled) = (open(cluster).await, open(cluster).await.unwrap());
        let first = stalled.next().await.unwrap().unwrap();
        drop(other);
        // The object is larger than the memory for shared windows, so these evict the first.
        assert!(download_together(cluster, &expected).await > 0);
        cluster.put("key", 1).await.unwrap();
        cluster.pass(15 * SECOND).await;
        assert!([&first[..], &rest_of(stalled).await].concat() == expected);
    });
}

#[test]
fn windows_in_memory_do_not_hide_an_overwrite() {
    tell(1, Setting { admitted_bytes_max: 64 << 20, ..Setting::default() }, async |cluster| {
        cluster.upload("key", 2, BYTES).await;
        assert!(download_together(cluster, &[body(1, BYTES), body(2, BYTES)].concat()).await > 0);
        cluster.upload("key", 2, BYTES - 1).await;
        download_together(cluster, &[body(1, BYTES - 1), body(2, BYTES - 1)].concat()).await;
    });
}

#[test]
fn sequential_downloads_share_no_read_windows() {
    tell(1, Setting { admitted_bytes_max: 64 << 20, ..Setting::default() }, async |cluster| {
        cluster.put("key", BYTES).await.unwrap();
        for _ in 0..3 {
            assert!(rest_of(open(cluster).await.unwrap()).await == body(1, BYTES));
        }
        assert_eq!(cluster.store().payload_io().windows().shared, 0);
    });
}

#[test]
fn one_task_expires_all_shared_read_windows() {
    tell(1, Setting { admitted_bytes_max: 64 << 20, ..Setting::default() }, async |cluster| {
        cluster.upload("key", 2, BYTES).await;
        let expected = [body(1, BYTES), body(2, BYTES)].concat();
        let tasks = || cluster.shared.serving()[0].cores[0].task_count();
        for _ in 0..2 {
            cluster.pass(15 * SECOND).await;
            let before = tasks();
            assert!(download_together(cluster, &expected).await > 0);
            cluster.pass(SECOND).await;
            assert!(tasks() <= before + 1, "{} tasks, after {before}", tasks());
        }
        cluster.pass(10 * SECOND).await;
        let shared = cluster.store().payload_io().windows().shared;
        assert!(rest_of(open(cluster).await.unwrap()).await == expected);
        assert_eq!(cluster.store().payload_io().windows().shared, shared, "no window is left");
    });
}
