//! The events of acknowledged writes survive lost nodes, drive faults and outages of their targets.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::seam::{Random, Spawn};
use basalt_engine::sim::{SimRuntime, WallSkew};
use basalt_engine::units::{BlockCount, SetIndex};
use basalt_fixture::form::TestForm;
use basalt_fixture::requests::{WITH_LOCK, begin, complete, content_md5, delete_all, put_part};
use basalt_fixture::world::{Response, World, etag, payloads};
use basalt_iam::identity::stored_settings::CURRENT;
use basalt_jobs::{Jobs, Purge};
use basalt_notify::events::Kind;
use basalt_s3::testing::{NOW_MS, Pipe};
use basalt_store::testing::{TestStore, WALL_START_MS, settle_all};
use basalt_store::{Deleted, Deletion, Store};
use basalt_transport::outbound;
use bytes::Bytes;
use futures_util::FutureExt;
use http::{HeaderMap, StatusCode};
use serde_json::{Value, json};

const TARGET: &str = "notify_webhook:a";
const ENDPOINTS: [(&str, &str); 2] = [
    ("MINIO_NOTIFY_WEBHOOK_ENDPOINT_a", "http://a.example"),
    ("MINIO_NOTIFY_WEBHOOK_ENDPOINT_hung", "http://hung.example"),
];
const WRITES: [&str; 3] = ["ObjectCreated:*", "ObjectRemoved:*", "BucketRemoved:*"];
const CLOCK: WallSkew = WallSkew { offset_ms: NOW_MS.cast_signed() - WALL_START_MS, drift_ppm: 0 };
const NODES: usize = 8;
const SEEDS: u64 = 8;

/// The endpoint of target `a`. It fails on every event of the key `rejected`, until it is fixed,
/// forbids the keys below `forbidden/`, and never responds to the key `hung`.
#[derive(Default)]
struct Receiver {
    is_down: Cell<bool>,
    is_fixed: Cell<bool>,
    records: RefCell<Vec<Value>>,
}

/// Drives, and nodes over them that share no memory.
struct Cluster {
    drives: World,
    unstarted: Vec<(Store, SimRuntime)>,
    receiver: Rc<Receiver>,
}

impl Cluster {
    fn new() -> Self {
        Self::over(TestStore::with_sets(1, 1).upgraded())
    }

    fn over(store: TestStore) -> Self {
        store.runtime.set_wall(CLOCK);
        let node = |_| {
            let runtime = store.simulation.group();
            runtime.set_wall(CLOCK);
            (store.core_on(&runtime), runtime)
        };
        let unstarted = (0..NODES).map(node).collect();
        let drives = World::over(store, false, |_| ());
        drives.adjust(&ENDPOINTS);
        let cluster = Self { drives, unstarted, receiver: Rc::default() };
        done(&cluster.drives, "PUT", "/bucket", "");
        assert_eq!(cluster.subscribe("bucket", &["a"], &WRITES), 200);
        cluster
    }

    fn subscribe(&self, bucket: &str, targets: &[&str], names: &[&str]) -> u16 {
        let events: String = names.iter().map(|name| format!("<Event>s3:{name}</Event>")).collect();
        let rule = |target| {
            let queue = format!("<Queue>arn:minio:sqs::{target}:webhook</Queue>");
            format!("<QueueConfiguration>{events}{queue}</QueueConfiguration>")
        };
        let rules: String = targets.iter().map(rule).collect();
        let text = format!("<NotificationConfiguration>{rules}</NotificationConfiguration>");
        self.drives.ask("PUT", &format!("/{bucket}?notification"), &[], text.as_bytes()).status
    }

    fn start_node(&mut self) -> World {
        let node = self.start_node_without_workers();
        node.start_event_delivery();
        node
    }

    fn start_node_without_workers(&mut self) -> World {
        let (store, runtime) = self.unstarted.pop().expect("enough nodes");
        let node = self.drives.beside_on(store, runtime);
        let receiver = Rc::clone(&self.receiver);
        node.connect_to_slow(move |request| {
            if request.to.host() == Some("hung.example") {
                return std::future::pending().boxed_local();
            }
            let mut document: Value = serde_json::from_slice(&request.body).expect("JSON");
            if document["Key"] == "bucket/hung" {
                return std::future::pending().boxed_local();
            }
            let mut status = StatusCode::INTERNAL_SERVER_ERROR;
            if text(&document, "/Key").starts_with("bucket/forbidden/") {
                status = StatusCode::FORBIDDEN;
            } else if !receiver.is_down.get()
                && (receiver.is_fixed.get() || document["Key"] != "bucket/rejected")
            {
                receiver.records.borrow_mut().push(document["Records"][0].take());
                status = StatusCode::OK;
            }
            let response =
                outbound::Response { status, headers: HeaderMap::new(), body: Bytes::new() };
            std::future::ready(Some(response)).boxed_local()
        });
        node.adjust(&ENDPOINTS);
        node
    }

    /// Kills `node`, brings the target back and starts another node.
    fn replace(&mut self, node: &World) -> World {
        node.runtime.stop();
        self.receiver.is_down.set(false);
        self.start_node()
    }

    fn wait(&self, seconds: u64) {
        self.drives.simulation.run_for(Duration::from_secs(seconds));
    }

    /// The type and key of each event received since the last call, sorted.
    fn received_after(&self, seconds: u64) -> Vec<String> {
        let mut events = self.received_in_order_after(seconds);
        events.sort();
        events
    }

    fn received_in_order_after(&self, seconds: u64) -> Vec<String> {
        self.wait(seconds);
        let summary = |record: &Value| {
            let kind =
                text(record, "/eventName").trim_end_matches(":*").rsplit(':').next().unwrap();
            format!("{kind} {}", text(record, "/s3/object/key")).trim().to_owned()
        };
        self.receiver.records.take().iter().map(summary).collect()
    }

    fn settle_and_purge(&self) {
        let store = self.drives.store.clone();
        self.drives.simulation.block_on(&self.drives.runtime, async move {
            let mut purge = Purge::new(&store.purger(), SetIndex(0));
            for _ in 0..4 {
                settle_all(&store).await;
                purge.round().await.expect("all drives are online");
            }
        });
    }
}

fn text<'a>(record: &'a Value, path: &str) -> &'a str {
    record.pointer(path).and_then(Value::as_str).expect("a string")
}

fn done(node: &World, method: &'static str, target: &str, body: &str) -> Response {
    let body = body.as_bytes();
    let response = node.ask(method, target, &[("content-md5", &content_md5(body))], body);
    assert!(response.status < 300, "{method} {target}: {}", response.text());
    response
}

fn queue_length(node: &World) -> u64 {
    node.counts().events[TARGET].waiting
}

#[test]
fn a_healthy_target_gets_each_event_once_and_nothing_stays_on_the_drives() {
    let mut cluster = Cluster::new();
    let (node, before) = (cluster.start_node(), payloads(&cluster.drives));
    let keys = || (0..200).map(|number| number.to_string());
    for key in keys() {
        done(&node, "PUT", &format!("/bucket/{key}"), "");
    }
    assert_eq!(delete_all(&node, keys()).status, 200);
    assert_eq!(cluster.received_after(1).len(), 400);
    assert!(cluster.received_after(60).is_empty());
    let counts = node.counts().events[TARGET];
    assert_eq!((counts.documents, counts.delivered, counts.waiting), (400, 400, 0));
    cluster.settle_and_purge();
    assert_eq!(payloads(&node), before);
}

#[test]
fn events_outlive_their_node_objects_and_bucket_through_a_long_outage() {
    let mut cluster = Cluster::new();
    let node = cluster.start_node();
    cluster.receiver.is_down.set(true);
    done(&node, "PUT", "/bucket/a", "first");
    done(&node, "DELETE", "/bucket/a", "");
    cluster.settle_and_purge();
    // An event may be many times its usual size.
    assert_eq!(
        node.ask("PUT", "/bucket/a", &[("user-agent", &"\"".repeat(7000))], b"").status,
        200
    );
    node.ask("PUT", "/bucket/b", &[("x-amz-copy-source", "bucket/a")], b"");
    TestForm::new("c", b"c").sign().send(&node);
    let id = begin(&node, "d", &[]);
    put_part(&node, "d", &id, 1, b"d");
    complete(&node, "d", &id, &[(1, &etag(b"d"))]);
    delete_all(&node, ["b".to_owned()]);
    assert_eq!(node.ask("DELETE", "/bucket", &[("x-minio-force-delete", "true")], b"").status, 204);
    cluster.settle_and_purge();
    cluster.wait(3600);
    assert_eq!(queue_length(&node), 11);

    cluster.drives.lose(0);
    let node = cluster.replace(&node);
    assert_eq!(
        cluster.received_after(30).join(", "),
        "BucketRemoved, CompleteMultipartUpload d, Copy b, Delete a, Delete a, Delete b, Delete c, \
         Delete d, Post c, Put a, Put a"
    );
    assert_eq!(queue_length(&node), 0);
}

#[test]
fn changes_of_a_version_are_stored_by_the_time_of_the_response() {
    let mut cluster = Cluster::new();
    assert_eq!(cluster.drives.ask("PUT", "/locked", &[WITH_LOCK], b"").status, 200);
    let old = done(&cluster.drives, "PUT", "/locked/a", "");
    let old = format!("?versionId={}", old.header("x-amz-version-id"));
    done(&cluster.drives, "PUT", "/locked/a", "");
    cluster.subscribe("locked", &["a"], &WRITES);
    cluster.drives.delay_requests(Duration::from_millis(2));
    let retention = "<Retention><Mode>GOVERNANCE</Mode>\
                     <RetainUntilDate>2090-01-01T00:00:00Z</RetainUntilDate></Retention>";
    let mut node = cluster.start_node();
    for (method, query, body, expected) in [
        ("PUT", "?tagging", "<Tagging><TagSet/></Tagging>", "PutTagging a"),
        ("DELETE", "?tagging", "", "DeleteTagging a"),
        ("PUT", "?retention", retention, "PutRetention a"),
        ("PUT", "?legal-hold", "<LegalHold><Status>ON</Status></LegalHold>", "PutLegalHold a"),
        ("DELETE", "", "", "DeleteMarkerCreated a"),
        ("DELETE", &old, "", "Delete a"),
    ] {
        cluster.receiver.is_down.set(true);
        done(&node, method, &format!("/locked/a{query}"), body);
        node = cluster.replace(&node);
        assert_eq!(cluster.received_after(20), [expected]);
    }
}

#[test]
fn the_events_of_background_work_are_stored() {
    let mut cluster = Cluster::new();
    let names = ["Replication:*", "LifecycleTransition", "ObjectRestore:*", "ObjectRemoved:*"];
    assert_eq!(cluster.subscribe("bucket", &["a"], &["*"]), 400);
    assert_eq!(cluster.subscribe("bucket", &["a"], &names), 200);
    let node = cluster.start_node();
    done(&node, "PUT", "/bucket/a", "");
    cluster.receiver.is_down.set(true);
    let notifier = node.server().notifier();
    node.simulation.block_on(&node.runtime, async move {
        for kind in [
            Kind::ReplicationFailed,
            Kind::TransitionCompleted,
            Kind::TransitionFailed,
            Kind::RestoreStarted,
        ] {
            notifier.announce_background(kind, "bucket", b"a", None).await;
        }
        notifier.announce_expiry("bucket", &Deletion::of("a".into()), Deleted::default()).await;
    });
    let _node = cluster.replace(&node);
    let expected = ["Complete a", "Delete a", "OperationFailedReplication a", "Post a"];
    assert_eq!(cluster.received_after(20), expected);
}

#[test]
fn a_hung_target_and_a_rejected_event_delay_no_others() {
    let mut cluster = Cluster::new();
    cluster.subscribe("bucket", &["hung", "a"], &WRITES);
    let node = cluster.start_node();
    cluster.receiver.is_down.set(true);
    done(&node, "PUT", "/bucket/rejected", "");
    for _ in 0..50 {
        done(&node, "PUT", "/bucket/a", "");
    }
    cluster.receiver.is_down.set(false);
    assert_eq!(cluster.received_after(20), ["Put a"; 50]);
    done(&node, "PUT", "/bucket/b", "");
    assert_eq!(cluster.received_after(1), ["Put b"]);
    cluster.wait(5);
    assert_eq!(queue_length(&node), 1);
}

#[test]
fn the_events_of_a_key_keep_their_order_through_an_outage_and_a_slow_clock() {
    let mut cluster = Cluster::new();
    let (node, slow) = (cluster.start_node(), cluster.start_node_without_workers());
    slow.runtime.set_wall(WallSkew { offset_ms: CLOCK.offset_ms - 60_000, ..CLOCK });
    cluster.receiver.is_down.set(true);
    (0..50).for_each(|key| drop(done(&node, "PUT", &format!("/bucket/{key}"), "")));
    cluster.wait(30);
    cluster.receiver.is_down.set(false);
    (0..50).for_each(|key| drop(done(&slow, "DELETE", &format!("/bucket/{key}"), "")));
    let received = cluster.received_in_order_after(60);
    for key in 0..50 {
        let events = received.iter().filter_map(|it| it.strip_suffix(&format!(" {key}")));
        assert_eq!(Vec::from_iter(events), ["Put", "Delete"], "{key}");
    }
}

#[test]
fn an_undeliverable_event_is_set_aside_and_kept_with_its_successors() {
    let mut cluster = Cluster::new();
    let node = cluster.start_node();
    for (method, key) in [("PUT", "rejected"), ("PUT", "a"), ("DELETE", "rejected"), ("PUT", "b")] {
        done(&node, method, &format!("/bucket/{key}"), "");
    }
    assert_eq!(cluster.received_after(5), ["Put a", "Put b"]);
    assert!(cluster.received_after(600).is_empty());
    assert_eq!(node.counts().events[TARGET].set_aside, 2);

    let node = cluster.replace(&node);
    cluster.wait(10);
    done(&node, "PUT", "/bucket/rejected", "");
    cluster.receiver.is_fixed.set(true);
    let expected = ["Put rejected", "Delete rejected", "Put rejected"];
    assert_eq!(cluster.received_in_order_after(120), expected);
    assert_eq!(node.counts().events[TARGET].set_aside, 0);
}

#[test]
fn events_that_look_like_an_outage_do_not_block_the_queue() {
    let mut cluster = Cluster::new();
    let node = cluster.start_node();
    (0..20).for_each(|key| drop(done(&node, "PUT", &format!("/bucket/forbidden/{key}"), "")));
    done(&node, "PUT", "/bucket/a", "");
    assert_eq!(cluster.received_after(60), ["Put a"]);
}

#[test]
fn the_retries_of_an_event_without_a_response_delay_no_others() {
    let mut cluster = Cluster::new();
    let node = cluster.start_node();
    done(&node, "PUT", "/bucket/hung", "");
    done(&node, "PUT", "/bucket/a", "");
    assert_eq!(cluster.received_after(60), ["Put a"]);
    for second in 0..150 {
        done(&node, "PUT", "/bucket/a", "");
        assert_eq!(cluster.received_after(1), ["Put a"], "after {second} s");
    }
}

#[test]
fn a_full_queue_drops_the_newest_events_and_a_removed_target_keeps_the_rest() {
    let mut cluster = Cluster::new();
    let node = cluster.start_node();
    node.adjust(&[ENDPOINTS[0], ("MINIO_NOTIFY_WEBHOOK_QUEUE_LIMIT_a", "20")]);
    cluster.receiver.is_down.set(true);
    for number in 0..50 {
        done(&node, "PUT", &format!("/bucket/{number:02}"), "");
        cluster.wait(1);
    }
    cluster.wait(20);
    assert_eq!((queue_length(&node), node.counts().events[TARGET].skipped), (20, 30));
    node.adjust(&[]);
    cluster.wait(120);
    cluster.receiver.is_down.set(false);
    node.adjust(&ENDPOINTS);
    let oldest: Vec<_> = (0..20).map(|number| format!("Put {number:02}")).collect();
    assert_eq!(cluster.received_after(20), oldest);
}

/// Stores the target without validation, as a node with other variables or another release may.
fn store_target(node: &World, endpoint: &str) {
    let settings = json!({"notify_webhook:a": {"endpoint": endpoint, "queue_limit": "20"}});
    let (store, text) = (node.store.clone(), Bytes::from(settings.to_string()));
    node.simulation.block_on(&node.runtime, async move {
        let before = store.values().get_for_update(CURRENT).await.expect("all drives are online");
        store.values().update(before, Some(text)).await.expect("all drives are online");
    });
}

#[test]
fn a_target_with_invalid_settings_queues_writes_up_to_its_limit_and_reads() {
    let mut cluster = Cluster::new();
    assert_eq!(cluster.subscribe("bucket", &["a"], &["ObjectCreated:*", "ObjectAccessed:*"]), 200);
    let node = cluster.start_node();
    node.adjust(&[]);
    store_target(&node, "no URL");
    let (server, settings) = (node.server().clone(), node.server().settings().clone());
    node.runtime.spawn(basalt_settings::follow_forever(settings, move |now| server.adjust(&now)));
    cluster.wait(2);
    for number in 0..30 {
        done(&node, "PUT", &format!("/bucket/{number:02}"), "");
        cluster.wait(1);
    }
    done(&node, "GET", "/bucket/00", "");
    assert!(cluster.received_after(20).is_empty());

    store_target(&node, "http://a.example");
    let mut expected = vec!["Get 00".to_owned()];
    expected.extend((0..20).map(|number| format!("Put {number:02}")));
    assert_eq!(cluster.received_after(90), expected);
    assert_eq!((queue_length(&node), node.counts().events[TARGET].skipped), (0, 10));
}

#[test]
fn an_unreadable_batch_stays_queued() {
    let mut cluster = Cluster::new();
    let node = cluster.start_node();
    cluster.receiver.is_down.set(true);
    done(&node, "PUT", "/bucket/a", "");
    let node = cluster.replace(&node);
    node.store.test_mailbox().has_corrupt_shards.set(true);
    assert!(cluster.received_after(60).is_empty());
    node.store.test_mailbox().has_corrupt_shards.set(false);
    assert_eq!(cluster.received_after(20), ["Put a"]);
}

#[test]
fn deletes_on_full_drives_succeed_and_queue_their_events_on_the_node() {
    let mut cluster = Cluster::over(TestStore::with_small_sets(1, BlockCount(1 << 14)).upgraded());
    cluster.subscribe("bucket", &["a"], &["ObjectRemoved:*"]);
    let node = cluster.start_node();
    let mut paths = (0..).map(|number| format!("/bucket/{number}"));
    for path in paths.by_ref().take(2) {
        done(&node, "PUT", &path, "");
    }
    for body in [vec![0; 4 << 20], vec![0; 30 << 10]] {
        while node.ask("PUT", &paths.next().unwrap(), &[], &body).status == 200 {}
    }
    done(&node, "DELETE", "/bucket/0", "");
    assert_eq!(cluster.received_after(1), ["Delete 0"]);
    cluster.receiver.is_down.set(true);
    let before = payloads(&node);
    done(&node, "DELETE", "/bucket/1", "");
    assert_eq!(payloads(&node), before);
    cluster.receiver.is_down.set(false);
    assert_eq!(cluster.received_after(5), ["Delete 1"]);
}

#[test]
fn nothing_is_stored_while_a_node_of_the_previous_release_may_remain() {
    let store = TestStore::with_sets(1, 1);
    let membership = store.store.membership();
    let begin = async move { membership.begin_generations(SetIndex(0)).await };
    store.simulation.block_on(&store.runtime, begin).expect("all drives are online");
    let mut cluster = Cluster::over(store);
    assert_eq!(cluster.subscribe("bucket", &["a"], &["LifecycleTransition"]), 400);
    let (node, before) = (cluster.start_node(), payloads(&cluster.drives));
    cluster.receiver.is_down.set(true);
    done(&node, "PUT", "/bucket/a", "");
    assert_eq!(payloads(&node), before);
    cluster.receiver.is_down.set(false);
    assert_eq!(cluster.received_after(5), ["Put a"]);
}

#[test]
fn a_node_that_has_not_read_its_settings_stores_events() {
    let mut cluster = Cluster::new();
    let node = cluster.start_node();
    node.adjust(&[]);
    let settings = node.server().settings().clone();
    // Polling once marks the settings as unread, and they stay so.
    node.runtime.spawn(async move {
        basalt_settings::follow_forever(settings, |_| ()).now_or_never();
    });
    cluster.wait(5);
    done(&node, "PUT", "/bucket/a", "");
    assert!(node.server().settings().are_unread());
    let _node = cluster.replace(&node);
    assert_eq!(cluster.received_after(20), ["Put a"]);
}

#[test]
#[ignore = "slow"]
fn kills_and_drive_faults_under_load_lose_and_invent_no_event() {
    let acknowledged: usize = (0..SEEDS).map(run_with_faults).sum();
    assert!(acknowledged as u64 > 50 * SEEDS, "only {acknowledged} writes were acknowledged");
}

/// Returns the number of acknowledged writes.
fn run_with_faults(seed: u64) -> usize {
    let mut cluster = Cluster::over(TestStore::with_sets(seed, 2).upgraded());
    let random = cluster.drives.runtime.clone();
    cluster.drives.delay_requests(Duration::from_millis(2));
    let mut requests: Vec<(String, Pipe)> = Vec::new();
    for _ in 1..NODES {
        let node = cluster.start_node();
        // Some nodes are killed while their workers deliver earlier events.
        node.simulation.run_for(Duration::from_millis(random.random_u64() % 2 * 3950));
        for _ in 0..40 {
            let key = requests.len().to_string();
            let pipe = node.begin("PUT", &format!("/bucket/{key}"), &[], b"data");
            requests.push((key, pipe));
            node.simulation.run_for(random.delay(Duration::ZERO..Duration::from_millis(4)));
            match random.random_u64() % 20 {
                0 | 1 => node.lose((random.random_u64() % 8) as u8),
                2 => node.recover(),
                3 => cluster.receiver.is_down.update(|is_down| !is_down),
                _ => {}
            }
        }
        node.runtime.stop();
        node.recover();
    }
    cluster.receiver.is_down.set(false);
    let node = cluster.start_node();
    let received = BTreeSet::from_iter(cluster.received_after(30));
    assert_eq!(queue_length(&node), 0, "seed {seed}");
    let listing = done(&node, "GET", "/bucket", "");
    let (existing, mut acknowledged) = (listing.elements("Key"), 0);
    for (key, pipe) in requests {
        let has_event = received.contains(&format!("Put {key}"));
        assert!(!has_event || existing.contains(&key.as_str()), "seed {seed}: {key} is invented");
        if pipe.receive().starts_with("HTTP/1.1 200") {
            assert!(has_event, "seed {seed}: the event of {key} is lost");
            acknowledged += 1;
        }
    }
    acknowledged
}
