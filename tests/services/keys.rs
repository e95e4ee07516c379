//! Moves the keys from a master key to KES and on to Vault, and rotates them there, while clients read
//! and write. Nodes are killed while they rewrap. No acknowledged object may need a retired key.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::seam::Clock;
use basalt_fixture::key_hosts::{CACHE_TIME, KES, KES_IS_OLD, KeyHosts, VAULT, Variables};
use basalt_fixture::requests::master;
use basalt_s3::protocol::encryption::{AES, ALGORITHM, KEY_ID, KMS};
use basalt_sets::wrapping::WrappingKeys;
use basalt_world::node_failure::DETECTION;
use futures_util::future::join;

use super::cluster::Cluster;

type Headers = &'static [(&'static str, &'static str)];

/// The last two need every node to have a key service.
const KINDS: [Headers; 4] =
    [&[], &[(ALGORITHM, AES)], &[(ALGORITHM, KMS)], &[(ALGORITHM, KMS), (KEY_ID, "tenant")]];
const MASTER_KEY: u8 = 1;
const ROOT_KEY: u8 = 9;
const REWRAP_TIME_MAX: Duration = Duration::from_millis(400);

struct Object {
    path: String,
    kind: Headers,
    body: Vec<u8>,
}

struct Run<'a> {
    cluster: &'a Cluster,
    hosts: Rc<KeyHosts>,
    /// How many of [`KINDS`] the clients write.
    kinds: Cell<usize>,
    written: Cell<usize>,
    acknowledged: RefCell<Vec<Rc<Object>>>,
}

pub(super) async fn run(cluster: &Rc<Cluster>) {
    let (written, acknowledged) = Default::default();
    let run = Run { cluster, hosts: KeyHosts::new(), kinds: Cell::new(3), written, acknowledged };
    let root = |former: &[[u8; 32]]| WrappingKeys::new([ROOT_KEY; 32], former.to_vec());
    run.under_load(run.roll(master(MASTER_KEY, &[ROOT_KEY]), &[KES])).await;
    run.kinds.set(KINDS.len());
    run.under_load(run.roll(root(&[[MASTER_KEY; 32]]), &[KES])).await;
    run.under_load(run.roll(root(&[]), &[KES, VAULT])).await;
    run.under_load(run.roll(root(&[]), &[KES, KES_IS_OLD, VAULT])).await;
    run.hosts.kes.borrow_mut().keys.clear();
    run.under_load(run.rotate()).await;
    cluster.world.sleep(CACHE_TIME).await;
    run.expect_readable(|_| true).await;

    run.hosts.vault.borrow_mut().key("tenant").is_disabled = true;
    cluster.world.sleep(CACHE_TIME).await;
    run.expect_readable(|kind| kind != KINDS[3]).await;
    run.hosts.vault.borrow_mut().key("tenant").is_disabled = false;

    run.hosts.are_hung.set(true);
    cluster.fail(cluster.any_node());
    cluster.world.sleep(CACHE_TIME).await;
    cluster.recover().await;
    run.expect_readable(<[_]>::is_empty).await;
    run.hosts.are_hung.set(false);
    cluster.world.sleep(2 * DETECTION).await;
    run.expect_readable(|_| true).await;
}

impl Run<'_> {
    /// Restarts one node after another with these keys. Some are killed again while they rewrap.
    async fn roll(&self, wrapping: WrappingKeys, services: &'static [Variables]) {
        let (cluster, hosts) = (self.cluster, Rc::clone(&self.hosts));
        cluster.set_keys(move |store| {
            hosts.connect(store, services);
            wrapping.clone()
        });
        for node in cluster.healthy_nodes() {
            cluster.kill(node);
            if cluster.below(2) == 0 {
                let interrupt = async {
                    while !cluster.running_nodes().contains(&node) {
                        cluster.world.sleep(Duration::from_millis(5)).await;
                    }
                    cluster.world.sleep(cluster.world.delay(Duration::ZERO..REWRAP_TIME_MAX)).await;
                    cluster.kill(node);
                };
                join(cluster.recover(), interrupt).await;
            }
            cluster.recover().await;
        }
    }

    /// As the manual says: old versions are retired after `mc admin kms key status` has succeeded.
    async fn rotate(&self) {
        let cluster = self.cluster;
        cluster.fail(cluster.any_node());
        for key in ["default", "tenant"] {
            let version = self.hosts.vault.borrow_mut().key(key).rotate();
            let target = format!("/minio/kms/v1/key/status?key-id={key}");
            let is_rewrapped = async || {
                let response = cluster.request(("GET", &target, &[], b"")).await;
                response.is_ok_and(|response| !response.text().contains("-error"))
            };
            cluster.await_work("rewrapping", is_rewrapped).await;
            self.hosts.vault.borrow_mut().key(key).min_version = version;
        }
        cluster.recover().await;
    }

    async fn under_load(&self, work: impl Future<Output = ()>) {
        let is_done = Cell::new(false);
        let load = async {
            while !is_done.get() {
                join(self.write(), self.read()).await;
                self.cluster
                    .world
                    .sleep(self.cluster.world.delay(Duration::ZERO..Duration::from_secs(4)))
                    .await;
            }
        };
        let work = async {
            work.await;
            is_done.set(true);
        };
        join(load, work).await;
    }

    async fn write(&self) {
        let (cluster, number) = (self.cluster, self.written.replace(self.written.get() + 1));
        let (kind, path) = (KINDS[cluster.below(self.kinds.get())], format!("/bucket/{number}"));
        let body = cluster.random_body();
        match cluster.request(("PUT", &path, kind, &body)).await {
            Ok(response) => {
                assert_eq!(response.header(ALGORITHM), kind.first().map_or("", |header| header.1));
                self.acknowledged.borrow_mut().push(Rc::new(Object { path, kind, body }));
            }
            Err(error) => assert_is_not_about_keys(&error),
        }
    }

    async fn read(&self) {
        let objects = self.acknowledged.borrow().clone();
        let Some(object) = objects.get(self.cluster.below(objects.len() + 1)) else { return };
        match self.cluster.request(("GET", &object.path, &[], b"")).await {
            Ok(response) => {
                assert!(response.body == object.body, "{} has wrong bytes", object.path)
            }
            Err(error) => assert_is_not_about_keys(&error),
        }
    }

    async fn expect_readable(&self, is_readable: impl Fn(Headers) -> bool) {
        let (cluster, objects) = (self.cluster, self.acknowledged.borrow().clone());
        assert!(KINDS.iter().all(|kind| objects.iter().any(|object| object.kind == *kind)));
        for object in objects {
            let response = cluster.request(("GET", &object.path, &[], b"")).await;
            let expected = is_readable(object.kind).then_some(true);
            let found = response.as_ref().ok().map(|response| response.body == object.body);
            assert_eq!(
                found,
                expected,
                "{} with {:?}: {:?}",
                object.path,
                object.kind,
                response.err()
            );
        }
    }
}

/// A request may fail when its node or a drive goes offline, but not for lack of a key.
fn assert_is_not_about_keys(error: &str) {
    let words = ["KMS", "KES", "Vault", "master key", "altered", "NoSuchKey"];
    assert!(!words.iter().any(|word| error.contains(word)), "{error}");
}
