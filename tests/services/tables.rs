//! Delivery in the `namespace` format, to a database that applies some requests seconds late. Clients
//! overwrite and delete a few keys while the database goes offline and the delivering node fails. In the end
//! the table must list exactly the bucket, and no row may return once it was deleted for good.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::seam::Clock;
use basalt_notify::broker::RowChange;
use basalt_world::node_failure::DETECTION;
use futures_util::future::join;
use serde_json::Value;

use super::ROUNDS;
use super::cluster::Cluster;
use super::events::has_queued_events;

const SETTINGS: &[(&str, &str)] = &[
    ("MINIO_NOTIFY_REDIS_ENABLE", "on"),
    ("MINIO_NOTIFY_REDIS_ADDRESS", "redis.test"),
    ("MINIO_NOTIFY_REDIS_KEY", "objects"),
];
const RULES: &str = "<NotificationConfiguration><QueueConfiguration>\
    <Event>s3:ObjectCreated:Put</Event><Event>s3:ObjectRemoved:Delete</Event>\
    <Queue>arn:minio:sqs::_:redis</Queue></QueueConfiguration></NotificationConfiguration>";
const KEYS: usize = 6;
const WRITES_PER_BATCH: usize = 20;
const PAUSE_MAX: Duration = Duration::from_millis(300);
/// Longer than any request to the database.
const QUIET: Duration = Duration::from_secs(45);

/// Models the table that the Redis and PostgreSQL clients maintain.
#[derive(Default)]
pub(super) struct Table {
    /// The latest ordering number (`ticket`) of each key, and its ETag unless it is deleted.
    rows: BTreeMap<String, (i64, Option<String>)>,
}

impl Table {
    pub(super) fn update(&mut self, changes: Vec<RowChange>) {
        for RowChange { key, event, ticket } in changes {
            let event = event.map(|event| serde_json::from_slice::<Value>(&event).expect("JSON"));
            let etag = event.map(|event| event["Records"][0]["s3"]["object"]["eTag"].to_string());
            if self.rows.get(&key).is_none_or(|(latest, _)| *latest <= ticket) {
                self.rows.insert(key, (ticket, etag));
            }
        }
    }
}

pub(super) async fn run(cluster: &Rc<Cluster>) {
    cluster.set_environment(SETTINGS);
    cluster.put("/bucket?notification", RULES.as_bytes()).await;
    for _ in 0..ROUNDS {
        cluster.outside.is_offline.set(true);
        write_batch(cluster).await;
        cluster.outside.is_offline.set(false);
        join(write_batch(cluster), cluster.fail_busy_node("events")).await;
        cluster.world.sleep(DETECTION).await;
        write_batch(cluster).await;
        cluster.recover().await;
        // A write that failed may have taken effect without an event, so each key gets one that succeeds.
        for key in 0..KEYS {
            write(cluster, key, "PUT").await.expect("all nodes run");
            write(cluster, key, ["PUT", "DELETE"][cluster.below(2)]).await.expect("all nodes run");
        }
        cluster.await_work("event delivery", async || !has_queued_events(cluster).await).await;
        compare(cluster).await;
        cluster.world.sleep(QUIET).await;
        compare(cluster).await;
    }
}

async fn write(cluster: &Cluster, key: usize, method: &'static str) -> Result<(), String> {
    let body = if method == "PUT" { cluster.requests.get().to_string() } else { String::new() };
    cluster.request((method, &format!("/bucket/{key}"), &[], body.as_bytes())).await.map(drop)
}

async fn write_batch(cluster: &Cluster) {
    for _ in 0..WRITES_PER_BATCH {
        cluster.world.sleep(cluster.world.delay(Duration::ZERO..PAUSE_MAX)).await;
        let written =
            write(cluster, cluster.below(KEYS), ["PUT", "DELETE"][cluster.below(2)]).await;
        tracing::debug!(?written, "a write during faults");
    }
}

async fn compare(cluster: &Cluster) {
    for key in (0..KEYS).map(|key| format!("bucket/{key}")) {
        let head = cluster.send(cluster.any_node(), ("HEAD", &format!("/{key}"), &[], b"")).await;
        let head = head.expect("all nodes run");
        assert!([200, 404].contains(&head.status), "{key}: {}", head.status);
        let etag = (head.status == 200).then(|| head.header("etag").to_owned());
        assert_eq!(cluster.outside.table.borrow().rows[&key].1, etag, "the row of {key}");
    }
}
