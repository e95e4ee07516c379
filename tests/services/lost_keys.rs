//! Mistypes and loses the master key, restores Vault from a backup and loses its default key, while
//! nodes are killed. Each loss costs only what it protected, and everything returns with its key.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::seam::Clock;
use basalt_fixture::key_hosts::{CACHE_TIME, KeyHosts, VAULT, Variables};
use basalt_fixture::requests::master;
use basalt_s3::protocol::encryption::{AES, ALGORITHM};
use basalt_sets::wrapping::WrappingKeys;
use futures_util::future::join;

use super::cluster::Cluster;

const SECOND: Variables = &[("MINIO_KMS_VAULT_KEY_NAME", "second")];
const OLD_NAME: Variables = &[("BASALT_KMS_KEY_NAME_OLD", "default")];
const SSE_S3: &[(&str, &str)] = &[(ALGORITHM, AES)];
const SECRET: &str = "a-secret-key";
const REPLACEMENT_TIME_MAX: Duration = Duration::from_millis(400);

struct Run<'a> {
    cluster: &'a Cluster,
    hosts: Rc<KeyHosts>,
    /// Each names an SSE-S3 object and a user.
    names: RefCell<Vec<&'static str>>,
}

pub(super) async fn run(cluster: &Rc<Cluster>) {
    let run = Run { cluster, hosts: KeyHosts::new(), names: RefCell::default() };
    let root =
        |former: &[u8]| WrappingKeys::new([9; 32], former.iter().map(|it| [*it; 32]).collect());
    run.write("first").await;
    run.mistype().await;
    run.expect(&[]).await;

    run.roll(master(2, &[]).with_lost_master_key(true), &[]).await;
    run.write("second").await;
    run.expect(&["first"]).await;
    run.roll(root(&[2]), &[VAULT]).await;
    let backup = run.hosts.vault.borrow().keys.clone();
    run.hosts.vault.borrow_mut().key("default").rotate();
    run.roll(root(&[]), &[VAULT]).await;
    run.write("third").await;
    run.hosts.vault.borrow_mut().keys = backup;
    cluster.world.sleep(CACHE_TIME).await;
    run.expect(&["first"]).await;

    // The root password is lost together with the default key.
    let lost = run.hosts.vault.borrow_mut().keys.remove("default").expect("it is in the backup");
    run.hosts.vault.borrow_mut().create("second");
    run.roll(WrappingKeys::new([10; 32], Vec::new()), &[VAULT, SECOND, OLD_NAME]).await;
    run.write("fourth").await;
    run.expect(&["first", "second", "third"]).await;

    run.hosts.vault.borrow_mut().keys.insert("default".to_owned(), lost);
    run.roll(WrappingKeys::new([10; 32], vec![[9; 32], [1; 32]]), &[VAULT, SECOND, OLD_NAME]).await;
    run.hosts.vault.borrow_mut().keys.remove("default");
    run.roll(WrappingKeys::new([10; 32], Vec::new()), &[VAULT, SECOND]).await;
    run.expect(&[]).await;
}

impl Run<'_> {
    fn configure(&self, wrapping: WrappingKeys, services: &'static [Variables]) {
        let hosts = Rc::clone(&self.hosts);
        self.cluster.set_keys(move |store| {
            hosts.connect(store, services);
            wrapping.clone()
        });
    }

    /// Restarts one node after another with these keys. Some are killed again while they change them.
    async fn roll(&self, wrapping: WrappingKeys, services: &'static [Variables]) {
        let cluster = self.cluster;
        self.configure(wrapping, services);
        for node in cluster.healthy_nodes() {
            cluster.kill(node);
            if cluster.below(2) == 0 {
                let interrupt = async {
                    while !cluster.running_nodes().contains(&node) {
                        cluster.world.sleep(Duration::from_millis(5)).await;
                    }
                    cluster
                        .world
                        .sleep(cluster.world.delay(Duration::ZERO..REPLACEMENT_TIME_MAX))
                        .await;
                    cluster.kill(node);
                };
                join(cluster.recover(), interrupt).await;
            }
            cluster.recover().await;
        }
    }

    /// One node runs with a wrong master key for a while.
    async fn mistype(&self) {
        let (cluster, node) = (self.cluster, self.cluster.any_node());
        self.configure(master(3, &[]), &[]);
        cluster.kill(node);
        cluster.recover().await;
        let put = cluster.send(node, ("PUT", "/bucket/first", SSE_S3, b"other")).await;
        assert_eq!(put.map(|response| response.status), Some(503));
        assert!(cluster.server(node).identities().keys().await.is_err());
        self.configure(master(1, &[]), &[]);
        cluster.kill(node);
        cluster.recover().await;
    }

    async fn write(&self, name: &'static str) {
        let (cluster, path) = (self.cluster, format!("/bucket/{name}"));
        let put = cluster.request(("PUT", &path, SSE_S3, name.as_bytes())).await;
        put.expect("a new key encrypts");
        let user = format!(r#"{{"secretKey": "{SECRET}", "status": "enabled"}}"#);
        cluster.admin("PUT", &format!("add-user?accessKey={name}"), &user).await;
        self.names.borrow_mut().push(name);
    }

    /// Exactly the objects and users of these names are lost, on every node.
    async fn expect(&self, lost: &[&str]) {
        let (cluster, names) = (self.cluster, self.names.borrow().clone());
        for node in cluster.healthy_nodes() {
            let server = cluster.server(node);
            for name in &names {
                let read = cluster
                    .request_at(server.clone(), ("GET", &format!("/bucket/{name}"), &[], b""))
                    .await;
                let is_read = read.as_ref().is_ok_and(|read| read.body == name.as_bytes());
                assert_eq!(is_read, !lost.contains(name), "{name}: {:?}", read.err());
                let subject = server.identities().subject(name).await.ok().flatten();
                let signs_in = subject.is_some_and(|subject| subject.secret.reveal() == SECRET);
                assert_eq!(signs_in, !lost.contains(name), "user {name} on node {node}");
            }
            let locked = server.identities().locked_secrets().await.expect("all drives are online");
            assert_eq!(Vec::from_iter(locked.secrets.iter().map(|it| it.name.as_str())), lost);
        }
    }
}
