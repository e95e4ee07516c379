//! Transitions, restores, the expiry of restored copies and the tier sweep. A node fails in the middle of
//! a request to the tier. Every object must stay readable, and the tier must keep exactly what is needed.

pub(super) mod pools;

use std::future::ready;
use std::rc::Rc;

use basalt_engine::seam::Clock;
use basalt_fixture::tier::Tier;
use basalt_fixture::world::Response;
use basalt_world::node_failure::DETECTION;
use futures_util::FutureExt;

use super::cluster::Cluster;

const TIER: &str = r#"{"Version": "v1", "Type": "minio", "Name": "COLD", "MinIO": {"Endpoint": "http://tier.test",
    "AccessKey": "key", "SecretKey": "secret-of-tier", "Bucket": "cold", "Prefix": "0/"}}"#;
const RULES: &str = "<LifecycleConfiguration><Rule><Status>Enabled</Status><Filter></Filter>\
    <Transition><Days>1</Days><StorageClass>COLD</StorageClass></Transition></Rule></LifecycleConfiguration>";
const RESTORE: &[u8] = b"<RestoreRequest><Days>1</Days></RestoreRequest>";
/// One day, rounded up to the next midnight.
const DAYS_UNTIL_DUE: u64 = 2;
const ROUNDS: usize = 2;
const KEYS_PER_BATCH: usize = 4;

struct Object {
    path: String,
    body: Vec<u8>,
    is_to_be_restored: bool,
}

pub(super) struct Objects<'a> {
    cluster: &'a Cluster,
    tier: Rc<Tier>,
    live: Vec<Object>,
    written: usize,
}

pub(super) async fn run(cluster: &Rc<Cluster>) {
    let mut objects = Objects::configure(cluster).await;
    objects.make_work_due().await;
    objects.await_workers().await;
    for _ in 0..ROUNDS {
        objects.make_work_due().await;
        // A transition, a restore or the sweep.
        cluster.fail_next_caller(["PUT", "GET", "DELETE"][cluster.below(3)]).await;
        cluster.world.sleep(DETECTION).await;
        objects.await_workers().await;
        objects.make_work_due().await;
        objects.await_workers().await;
        cluster.recover().await;
    }
    for node in cluster.healthy_nodes() {
        for object in &objects.live {
            assert!(object.is_done(cluster, node).await, "{} needs work again", object.path);
        }
    }
    objects.await_workers().await;
}

impl<'a> Objects<'a> {
    pub(super) async fn configure(cluster: &'a Cluster) -> Self {
        let tier = Rc::new(Tier::default());
        let host = Rc::clone(&tier);
        cluster.outside.add_host("tier.test", move |head, body| {
            ready(Some(host.serve(&head, body))).boxed_local()
        });
        cluster.admin("PUT", "tier", TIER).await;
        cluster.put("/bucket?lifecycle", RULES.as_bytes()).await;
        Self { cluster, tier, live: Vec::new(), written: 0 }
    }

    /// Writes new objects and lets days pass, which also ends earlier restores. Of the previous
    /// batch, deletes one object and restores two.
    pub(super) async fn make_work_due(&mut self) {
        let (cluster, earlier) = (self.cluster, self.live.len());
        self.forget_restores();
        for _ in 0..KEYS_PER_BATCH {
            let (path, body) = (format!("/bucket/key-{}", self.written), cluster.random_body());
            cluster.put(&path, &body).await;
            self.live.push(Object { path, body, is_to_be_restored: false });
            self.written += 1;
        }
        cluster.skip_days(DAYS_UNTIL_DUE);
        if earlier == 0 {
            return;
        }
        let deleted = self.live.remove(earlier - 1).path;
        cluster.request(("DELETE", &deleted, &[], b"")).await.expect("a quorum is online");
        for object in &mut self.live[earlier - 3..earlier - 1] {
            let target = format!("{}?restore", object.path);
            let response = cluster.request(("POST", &target, &[], RESTORE)).await;
            assert_eq!(response.expect("a quorum is online").status, 202);
            object.is_to_be_restored = true;
        }
    }

    /// Expects no restored copy from now on.
    pub(super) fn forget_restores(&mut self) {
        self.live.iter_mut().for_each(|object| object.is_to_be_restored = false);
    }

    pub(super) async fn read_all(&self) {
        for object in &self.live {
            object.read(self.cluster, self.cluster.any_node()).await;
        }
    }

    pub(super) async fn await_workers(&self) {
        let cluster = self.cluster;
        let is_done = async || {
            for object in self.live.iter().rev() {
                if !object.is_done(cluster, cluster.any_node()).await {
                    tracing::debug!(object.path, "waiting for a transition or restore");
                    return false;
                }
            }
            // Each object fits into one chunk.
            self.tier.chunks(0) == self.live.len()
        };
        cluster.await_work("a transition, restore or tier sweep", is_done).await;
        for object in &self.live {
            cluster.outside.is_offline.set(object.is_to_be_restored);
            object.read(cluster, cluster.any_node()).await;
        }
        cluster.outside.is_offline.set(false);
    }
}

impl Object {
    async fn is_done(&self, cluster: &Cluster, node: usize) -> bool {
        let response = self.read(cluster, node).await;
        let restore = response.header("x-amz-restore");
        response.header("x-amz-storage-class") == "COLD"
            && match self.is_to_be_restored {
                true => restore.starts_with(r#"ongoing-request="false""#),
                false => restore.is_empty(),
            }
    }

    /// Panics unless the node returns the right bytes.
    async fn read(&self, cluster: &Cluster, node: usize) -> Response {
        let response =
            cluster.request_at(cluster.server(node), ("GET", &self.path, &[], b"")).await;
        let response = response.expect("nodes with a quorum serve reads");
        assert!(response.body == self.body, "{} has wrong bytes on node {node}", self.path);
        response
    }
}
