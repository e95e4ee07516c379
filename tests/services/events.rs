//! Event delivery. A webhook outage leaves events on the erasure sets, and the node that then delivers
//! them fails. Every acknowledged write must get its event, the events of a key must first arrive
//! in order, and the queues must become empty.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::future::ready;
use std::rc::Rc;

use basalt_engine::seam::Clock;
use basalt_fixture::world::Response;
use basalt_world::node_failure::DETECTION;
use futures_util::FutureExt;
use futures_util::future::join;
use serde_json::Value;

use super::ROUNDS;
use super::cluster::Cluster;

const SETTINGS: &[(&str, &str)] = &[("MINIO_NOTIFY_WEBHOOK_ENDPOINT_a", "http://webhook.test")];
const RULES: &str = "<NotificationConfiguration><QueueConfiguration>\
    <Event>s3:ObjectCreated:Put</Event><Event>s3:ObjectRemoved:Delete</Event>\
    <Queue>arn:minio:sqs::a:webhook</Queue></QueueConfiguration></NotificationConfiguration>";
const PUT: &str = "s3:ObjectCreated:Put";
const KEYS_PER_BATCH: usize = 12;

/// The event's name, and the bucket and key.
type Event = (String, String);

pub(super) struct Events<'a> {
    cluster: &'a Cluster,
    bucket: &'static str,
    attempted: BTreeSet<Event>,
    acknowledged: BTreeSet<Event>,
    received: Rc<RefCell<BTreeSet<Event>>>,
}

pub(super) async fn run(cluster: &Rc<Cluster>) {
    let mut events = Events::configure(cluster, "bucket").await;
    for _ in 0..ROUNDS {
        cluster.outside.is_offline.set(true);
        events.write_batch().await;
        cluster.outside.is_offline.set(false);
        cluster.fail_busy_node("events").await;
        // Some of these writes begin before the nodes have noticed the fault.
        join(events.write_batch(), cluster.world.sleep(DETECTION)).await;

        cluster.outside.is_offline.set(true);
        assert_eq!(events.write_batch().await, 0, "writes have failed on nodes with a quorum");
        cluster.world.sleep(DETECTION).await;
        assert!(has_queued_events(cluster).await, "nothing is left for the worker");
        cluster.outside.is_offline.set(false);
        events.await_delivery().await;
        cluster.recover().await;
    }
    events.await_delivery().await;
}

impl<'a> Events<'a> {
    pub(super) async fn configure(cluster: &'a Cluster, bucket: &'static str) -> Self {
        let received = Rc::<RefCell<BTreeSet<Event>>>::default();
        let events = Rc::clone(&received);
        cluster.outside.add_host("webhook.test", move |_, body| {
            let event: Value = serde_json::from_slice(&body).expect("JSON");
            let field = |name: &str| event[name].as_str().expect("a string").to_owned();
            let (name, put) = (field("EventName"), (PUT.to_owned(), field("Key")));
            assert!(
                name == PUT || events.borrow().contains(&put),
                "a delete has overtaken {put:?}"
            );
            events.borrow_mut().insert((name, put.1));
            let response = Response { status: 200, headers: Default::default(), body: Vec::new() };
            ready(Some(response)).boxed_local()
        });
        cluster.set_environment(SETTINGS);
        cluster.put(&format!("/{bucket}?notification"), RULES.as_bytes()).await;
        Self {
            cluster,
            bucket,
            attempted: BTreeSet::new(),
            acknowledged: BTreeSet::new(),
            received,
        }
    }

    /// Writes and deletes new keys, also through a node that is cut off. Returns how many requests to
    /// healthy nodes have failed.
    pub(super) async fn write_batch(&mut self) -> usize {
        let (cluster, mut failures) = (self.cluster, 0);
        for _ in 0..KEYS_PER_BATCH {
            let (key, nodes) =
                (format!("{}/{}", self.bucket, self.attempted.len()), cluster.running_nodes());
            let node = nodes[cluster.below(nodes.len())];
            for (method, name) in [("PUT", PUT), ("DELETE", "s3:ObjectRemoved:Delete")] {
                let event = (name.to_owned(), key.clone());
                self.attempted.insert(event.clone());
                let response = cluster.send(node, (method, &format!("/{key}"), &[], b"")).await;
                if response.is_none_or(|response| response.status >= 300) {
                    failures += usize::from(cluster.healthy_nodes().contains(&node));
                    break;
                }
                self.acknowledged.insert(event);
            }
        }
        failures
    }

    pub(super) async fn await_delivery(&self) {
        let cluster = self.cluster;
        let is_delivered = async || self.acknowledged.is_subset(&self.received.borrow());
        cluster.await_work("event delivery", is_delivered).await;
        cluster
            .await_work("the removal of events", async || !has_queued_events(cluster).await)
            .await;
        let received = self.received.borrow();
        assert_eq!(received.difference(&self.attempted).next(), None, "an event has no cause");
    }
}

pub(super) async fn has_queued_events(cluster: &Cluster) -> bool {
    let server = cluster.server(cluster.any_node());
    let (store, (target, _)) = (server.store(), server.notifier().targets.all().remove(0));
    for set in store.sets().indexes() {
        let batch = store.event_queue().scan(set, &target).next_batch().await;
        if batch.expect("a quorum is online").is_some() {
            return true;
        }
    }
    false
}
