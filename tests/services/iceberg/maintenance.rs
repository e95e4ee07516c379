//! Tables are maintained, by the worker and on request, while clients write, branch, tag and roll
//! back, and nodes fail. No file that a table needs may ever vanish, nor any object of others, and
//! in the end nothing else may remain.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::seam::Clock;
use basalt_fixture::iceberg::engine::{Change, Engine, Snapshot, request_path};
use basalt_fixture::iceberg::table_path;
use basalt_world::node_failure::DETECTION;
use futures_util::future::{join, join_all};
use serde_json::{Value, json};

use super::{CLIENTS, Clients, OPERATIONS};
use crate::services::ROUNDS;
use crate::services::cluster::Cluster;

/// The second is purged after each round.
const TABLES: [(&str, &str); 2] =
    [("fixed.stream", "s3://bucket/lake/stream"), ("fixed.daily", "s3://bucket/lake/daily")];
const FOREIGN: [&str; 4] = [
    "s3://bucket/lake/stream/data/notes.txt",
    "s3://bucket/lake/stream/nested/data/a.parquet",
    "s3://bucket/lake/daily/exports/a.csv",
    ADOPTED,
];
const ADOPTED: &str = "s3://bucket/lake/raw/a.parquet";

struct Writers<'a> {
    clients: Clients<'a>,
    engine: RefCell<Engine>,
}

pub(in crate::services) async fn run(cluster: &Rc<Cluster>) {
    let clients = Clients::prepare(cluster, None).await;
    let writers = Writers { clients, engine: RefCell::default() };
    for table in TABLES {
        writers.create(table).await;
    }
    for file in FOREIGN {
        cluster.put(&request_path(file), b"not the table's").await;
    }
    for round in 1..=ROUNDS {
        // No write is in progress, so none has a file that this makes an old orphan.
        cluster.skip_days(1 + cluster.below(4) as u64);
        writers.work_during_a_fault().await;
        let (status, _) = writers.drop_daily().await;
        assert!([204, 404].contains(&status), "{status}");
        if round < ROUNDS {
            writers.create(TABLES[1]).await;
        }
    }
    writers.await_only_needed_files().await;
}

impl Writers<'_> {
    async fn create(&self, (name, location): (&str, &str)) {
        let is_created = async || self.clients.create(name, Some(location)).await == 200;
        self.clients.cluster.await_work("the purge of the location", is_created).await;
        let properties = json!({
            "basalt.maintenance": "on",
            "history.expire.max-snapshot-age-ms": "1",
            "history.expire.min-snapshots-to-keep": "2",
            "write.metadata.previous-versions-max": "1",
        });
        let update = json!({"action": "set-properties", "updates": properties});
        assert_eq!(self.update(name, update).await, 200);
    }

    async fn update(&self, name: &str, update: Value) -> u16 {
        self.clients.call("POST", &table_path(name), &json!({"updates": [update]})).await.0
    }

    async fn drop_daily(&self) -> (u16, Value) {
        let path = format!("{}?purgeRequested=true", table_path(TABLES[1].0));
        self.clients.call("DELETE", &path, &Value::Null).await
    }

    async fn load(&self, name: &str) -> Option<Value> {
        let (status, table) = self.clients.call("GET", &table_path(name), &Value::Null).await;
        (status == 200).then_some(table)
    }

    async fn work_during_a_fault(&self) {
        let Clients { cluster, faults, .. } = &self.clients;
        self.work().await;
        faults.are_on.set(true);
        let fail = async {
            cluster.world.sleep(cluster.world.delay(Duration::ZERO..Duration::from_secs(2))).await;
            match cluster.below(2) {
                0 => cluster.fail(cluster.any_node()),
                _ => cluster.fail_stepping_node("table-maintenance").await,
            }
        };
        join(self.work(), fail).await;
        cluster.world.sleep(DETECTION).await;
        let purge = async {
            cluster.world.sleep(cluster.world.delay(Duration::ZERO..Duration::from_secs(5))).await;
            self.drop_daily().await
        };
        join(self.work(), purge).await;
        faults.are_on.set(false);
        cluster.recover().await;
        faults.await_delayed_writes().await;
        self.check(TABLES[0].0).await;
        let stored = self.stored("lake/").await;
        assert!(FOREIGN.iter().all(|file| stored.contains(*file)), "an object of others is gone");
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
        let pick = |count| self.clients.cluster.below(count);
        let name = TABLES[usize::from(pick(4) == 0)].0;
        let Some(table) = self.load(name).await else { return };
        let any = table["metadata"]["snapshots"][pick(3)]["snapshot-id"].as_i64();
        let set_ref = |name: &str, kind: &str| json!({"action": "set-snapshot-ref", "ref-name": name, "type": kind, "snapshot-id": any});
        match pick(14) {
            0..3 => self.write(name, &table, ("main", None), Change::Append).await,
            3..6 => self.write(name, &table, ("main", None), Change::Overwrite).await,
            6 => self.write(name, &table, ("main", None), Change::Adopt(ADOPTED)).await,
            7 => self.write(name, &table, ("side", any), Change::Append).await,
            8 => drop(self.update(name, set_ref("main", "branch")).await),
            9 => drop(self.update(name, set_ref("tag", "tag")).await),
            10 => {
                let reference = ["side", "tag"][pick(2)];
                self.update(name, json!({"action": "remove-snapshot-ref", "ref-name": reference}))
                    .await;
            }
            11 => self.check(name).await,
            _ => {
                let path = format!("{}/maintenance", table_path(name));
                self.clients.call("POST", &path, &json!({"dry-run": false})).await;
            }
        }
    }

    /// A writer whose commit fails leaves its files behind.
    async fn write(
        &self,
        name: &str,
        table: &Value,
        (branch, parent): (&str, Option<i64>),
        change: Change<'_>,
    ) {
        let Clients { cluster, last_snapshot, .. } = &self.clients;
        last_snapshot.update(|last| last + 1);
        let (id, timestamp_ms) = (last_snapshot.get(), cluster.world.wall().0);
        let snapshot = Snapshot { id, timestamp_ms, branch, parent, change };
        let write = self.engine.borrow_mut().write(&table["metadata"], snapshot);
        for (path, content) in &write.files {
            if cluster.request(("PUT", path, &[], content)).await.is_err() {
                return;
            }
        }
        self.clients.call("POST", &table_path(name), &write.commit).await;
    }

    /// A file may be missing only if the table no longer needs it afterwards.
    async fn check(&self, name: &str) {
        let (cluster, Some(table)) = (self.clients.cluster, self.load(name).await) else { return };
        let needed = self.engine.borrow().needed(&table);
        for file in needed {
            let head =
                cluster.send(cluster.any_node(), ("HEAD", &request_path(&file), &[], b"")).await;
            if head.is_some_and(|response| response.status == 404)
                && let Some(later) = self.load(name).await
            {
                assert!(
                    !self.engine.borrow().needed(&later).contains(&file),
                    "{name} has lost {file}"
                );
            }
        }
    }

    async fn stored(&self, prefix: &str) -> BTreeSet<String> {
        let request = ("GET", &format!("/bucket?prefix={prefix}")[..], &[][..], &b""[..]);
        let listing = self.clients.cluster.request(request).await.expect("all nodes run");
        assert_eq!(listing.element("IsTruncated"), "false");
        listing.elements("Key").iter().map(|key| format!("s3://bucket/{key}")).collect()
    }

    /// The worker needs two runs: its own commit makes one more metadata file old.
    async fn await_only_needed_files(&self) {
        let (cluster, (name, _)) = (self.clients.cluster, TABLES[0]);
        let path = format!("{}/maintenance", table_path(name));
        for _ in 0..2 {
            cluster.skip_days(4);
            let now_ms = cluster.world.wall().0;
            let has_run = async || {
                let status = self.clients.call("GET", &path, &Value::Null).await.1;
                status["last-run"]["timestamp-ms"].as_u64() >= Some(now_ms)
                    && status["warning"].is_null()
            };
            cluster.await_work("table maintenance", has_run).await;
        }
        let table = self.load(name).await.expect("all nodes run");
        let mut expected = self.engine.borrow().needed(&table);
        expected.extend(FOREIGN.map(str::to_owned));
        expected.retain(|file| file.starts_with(TABLES[0].1));
        assert_eq!(self.stored("lake/stream/").await, expected);
        let stored = self.stored("lake/").await;
        assert!(FOREIGN.iter().all(|file| stored.contains(*file)), "an object of others is gone");
    }
}
