//! Clients race to commit, rename, create, purge and drop through all nodes, and never retry a
//! request. Meanwhile nodes fail, and the writes of records are delayed or lose their replies.

mod faults;
mod ledger;
pub(super) mod maintenance;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::seam::Clock;
use basalt_engine::units::SetIndex;
use basalt_fixture::iceberg::{CATALOG, append, identifier, namespace_path, new_table, table_path};
use basalt_jobs::Jobs;
use basalt_world::node_failure::{DETECTION, await_work};
use futures_util::future::{join, join_all};
use serde_json::{Value, json};

use super::ROUNDS;
use super::cluster::Cluster;
use super::tiers::pools::{MOVES_MAX, has_moves};
pub(crate) use faults::Canary;
use faults::Faults;
use ledger::Ledger;

const CLIENTS: usize = 5;
const OPERATIONS: usize = 7;
/// Every transaction appends the same snapshot to both.
const PAIR: [&str; 2] = ["fixed.a", "fixed.b"];
/// One table moves among these names.
const MOVING: [&str; 3] = ["fixed.moving", "fixed.moved", "passing.moved"];
/// Tables that come and go. The second location is inside the first, and the third equals it.
const PASSING: [(&str, &str); 3] = [
    ("passing.outer", "s3://bucket/shared"),
    ("passing.inner", "s3://bucket/shared/inner"),
    ("fixed.twin", "s3://bucket/shared"),
];

struct Clients<'a> {
    cluster: &'a Rc<Cluster>,
    faults: Rc<Faults>,
    ledger: RefCell<Ledger>,
    last_snapshot: Cell<i64>,
}

pub(super) async fn run(cluster: &Rc<Cluster>, canary: Option<Canary>) {
    let clients = Clients::prepare(cluster, canary).await;
    for _ in 0..ROUNDS {
        clients.work_during_a_fault().await;
    }
    clients.await_maintenance().await;
}

/// A pool is added, and then one is decommissioned and unplugged.
pub(super) async fn run_with_pools(cluster: &Rc<Cluster>) {
    let clients = Clients::prepare(cluster, None).await;
    clients.work_during_a_fault().await;
    cluster.restart_with_added_sets().await;
    clients.work_while(async || has_moves(cluster).await).await;
    let set = cluster.below(2) as u16;
    let started = cluster.store().rebalancer().start_decommission(set..set + 1).await;
    started.expect("a cluster without faults starts a decommission");
    let keeps_set = |node| !cluster.store_of(node).sets().removed().contains(SetIndex(set));
    clients.work_while(async || cluster.healthy_nodes().into_iter().any(keeps_set)).await;
    cluster.unplug(SetIndex(set));
    clients.work_during_a_fault().await;
    clients.await_maintenance().await;
}

impl<'a> Clients<'a> {
    async fn prepare(cluster: &'a Rc<Cluster>, canary: Option<Canary>) -> Self {
        let faults = Faults::new(&cluster.world, canary);
        let clients =
            Self { cluster, faults, ledger: RefCell::default(), last_snapshot: Cell::new(0) };
        assert_eq!(
            clients.call("POST", "namespaces", &json!({"namespace": ["fixed"]})).await.0,
            200
        );
        for name in [PAIR[0], PAIR[1], MOVING[0]] {
            assert_eq!(clients.create(name, None).await, 200);
        }
        clients
    }

    /// Sends a request to any running node. Status 0 means that the node was killed.
    async fn call(&self, method: &'static str, path: &str, body: &Value) -> (u16, Value) {
        let nodes = self.cluster.running_nodes();
        let node = nodes[self.cluster.below(nodes.len())];
        self.faults.inject_into(&self.cluster.server(node));
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let Some(response) = self
            .cluster
            .send(node, (method, &format!("{CATALOG}/{path}"), &[], body.as_bytes()))
            .await
        else {
            return (0, Value::Null);
        };
        let document: Value = serde_json::from_slice(&response.body).unwrap_or_default();
        let is_internal = document["error"]["type"] == "InternalServerError";
        assert!(!is_internal, "{method} {path} found damage: {document}");
        (response.status, document)
    }

    async fn work_during_a_fault(&self) {
        self.faults.are_on.set(true);
        let fail = async {
            self.cluster
                .world
                .sleep(self.cluster.world.delay(Duration::ZERO..Duration::from_secs(2)))
                .await;
            self.cluster.fail(self.cluster.any_node());
        };
        join(self.work(), fail).await;
        self.cluster.world.sleep(DETECTION).await;
        self.work().await;
        self.faults.are_on.set(false);
        self.cluster.recover().await;
        self.check().await;
    }

    async fn work_while(&self, has_work: impl AsyncFn() -> bool) {
        for _ in 0..2 {
            self.work_during_a_fault().await;
        }
        await_work(&self.cluster.world, "moving the keys", MOVES_MAX, async || !has_work().await)
            .await;
        self.check().await;
    }

    async fn work(&self) {
        let client = async || {
            for _ in 0..OPERATIONS {
                self.operate().await;
            }
        };
        join_all((0..CLIENTS).map(|_| client())).await;
    }

    async fn operate(&self) {
        let pick = |count| self.cluster.below(count);
        let (passing, location) = PASSING[pick(PASSING.len())];
        match pick(12) {
            0 | 1 => self.commit(&[PAIR[pick(2)]]).await,
            2 | 3 => self.commit(&PAIR).await,
            4 => self.commit(&[MOVING[pick(MOVING.len())]]).await,
            5 => drop(
                join_all(MOVING.map(|source| self.rename(source, MOVING[pick(MOVING.len())])))
                    .await,
            ),
            6 => drop(
                join_all(PASSING.map(|(name, location)| self.create(name, Some(location)))).await,
            ),
            7 => drop(self.call("POST", "namespaces", &json!({"namespace": ["passing"]})).await),
            8 => drop(join(self.drop_namespace(), self.create(passing, Some(location))).await),
            9 | 10 => drop(
                self.call(
                    "DELETE",
                    &format!("{}?purgeRequested=true", table_path(passing)),
                    &Value::Null,
                )
                .await,
            ),
            _ => {
                for name in [PAIR, [PAIR[1], PAIR[0]]][pick(2)] {
                    self.load(name).await;
                }
            }
        }
    }

    async fn create(&self, name: &str, location: Option<&str>) -> u16 {
        self.call("POST", &format!("{}/tables", namespace_path(name)), &new_table(name, location))
            .await
            .0
    }

    async fn rename(&self, source: &str, target: &str) {
        self.call(
            "POST",
            "tables/rename",
            &json!({"source": identifier(source), "destination": identifier(target)}),
        )
        .await;
    }

    async fn drop_namespace(&self) {
        self.call("DELETE", "namespaces/passing", &Value::Null).await;
    }

    /// Loads a table that has snapshots, and checks them.
    async fn load(&self, name: &str) -> Option<Value> {
        let table = ledger_name(name);
        let known = self.ledger.borrow().committed(table);
        let (status, mut document) = self.call("GET", &table_path(name), &Value::Null).await;
        assert!(status != 404 || MOVING.contains(&name), "{name} has vanished");
        let metadata = (status == 200).then(|| document["metadata"].take())?;
        self.ledger.borrow_mut().observe(table, &known, &metadata);
        Some(metadata)
    }

    async fn commit(&self, names: &[&'static str]) {
        self.last_snapshot.update(|last| last + 1);
        let (snapshot, mut changes) = (self.last_snapshot.get(), Vec::new());
        for name in names {
            let Some(metadata) = self.load(name).await else { return };
            changes.push(append(name, &metadata, snapshot));
        }
        self.ledger
            .borrow_mut()
            .propose(snapshot, names.iter().copied().map(ledger_name).collect());
        let (status, _) = match names {
            [name] => self.call("POST", &table_path(name), &changes[0]).await,
            _ => self.call("POST", "transactions/commit", &json!({"table-changes": changes})).await,
        };
        self.ledger.borrow_mut().conclude(snapshot, status);
    }

    /// Checks the catalog while no client works and all nodes run.
    async fn check(&self) {
        self.faults.await_delayed_writes().await;
        for name in PAIR {
            self.commit(&[name]).await;
            assert!(
                self.ledger.borrow().committed(name).contains(&self.last_snapshot.get()),
                "{name} takes no commit"
            );
        }
        let mut found = Vec::new();
        for name in MOVING {
            found.extend(self.load(name).await.map(|_| name));
        }
        assert!(found.len() == 1, "the renamed table has the names {found:?}");
        for (name, _) in PASSING {
            let (status, _) = self.call("GET", &table_path(name), &Value::Null).await;
            assert!([200, 404].contains(&status), "{name}: {status}");
            found.extend((status == 200).then_some(name));
        }
        assert!(found.len() <= 2, "locations overlap among {found:?}");
        for name in found {
            let (status, _) = self.call("HEAD", &namespace_path(name), &Value::Null).await;
            assert!(status == 204, "{name} is in a dropped namespace");
        }
    }

    /// In the end only namespaces, tables and their locations remain.
    async fn await_maintenance(&self) {
        for (name, _) in PASSING {
            let (status, _) = self
                .call("DELETE", &format!("{}?purgeRequested=true", table_path(name)), &Value::Null)
                .await;
            assert!([204, 404].contains(&status), "{name}: {status}");
        }
        let is_clean = async || {
            let store = self.cluster.store();
            let bucket = store.buckets().get("bucket").await.expect("all nodes run");
            let page = store
                .catalog_records()
                .list(&bucket, ("", None), 1000)
                .await
                .expect("all nodes run");
            let is_leftover = |text: &str| {
                ["transaction", "removal", "shared"].iter().any(|word| text.contains(word))
            };
            !page.records.iter().any(|(key, record)| is_leftover(key) || is_leftover(&record.value))
        };
        self.cluster.await_work("the catalog's maintenance", is_clean).await;
        self.check().await;
        assert_eq!(
            self.create(PASSING[2].0, Some(PASSING[2].1)).await,
            200,
            "the purged location is free"
        );
    }
}

/// The moving table has one history under all of its names.
fn ledger_name(name: &str) -> &'static str {
    PAIR.into_iter().find(|fixed| *fixed == name).unwrap_or(MOVING[0])
}
