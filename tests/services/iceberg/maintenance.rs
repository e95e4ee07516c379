//! Tables are maintained, by the worker and on request, while clients write, branch, tag and roll
//! back, restore snapshots, and nodes fail. Some writes take days, a standby imports the table, and in the end another catalog
//! commits. No file that a table needs may ever vanish, nor one that it needed within the grace period,
//! nor any object of others. In the end nothing else may remain.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::checksum::crc64;
use basalt_engine::seam::Clock;
use basalt_fixture::iceberg::engine::{Change, Engine, Snapshot, request_path};
use basalt_fixture::iceberg::{identifier, table_path};
use basalt_store::DAY_MS;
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
/// A run marks files before its commit, so a reader may see them in use for that much longer.
const RUN_MS_MAX: u64 = 60_000;
const ADOPTED: &str = "s3://bucket/lake/raw/a.parquet";

struct Writers<'a> {
    clients: Clients<'a>,
    engine: RefCell<Engine>,
    grace_ms: u64,
    /// The files that the first table has needed, each with the last time at which a reader saw that.
    read: RefCell<BTreeMap<String, u64>>,
    /// Commits to the first table whose files are written.
    slow_commits: RefCell<Vec<Value>>,
}

pub(in crate::services) async fn run(cluster: &Rc<Cluster>) {
    let clients = Clients::prepare(cluster, None).await;
    let grace_ms = [0, 2000, 3 * DAY_MS][cluster.below(3)];
    let (engine, read, slow_commits) = Default::default();
    let writers = Writers { clients, engine, grace_ms, read, slow_commits };
    for table in TABLES {
        writers.create(table).await;
    }
    for file in FOREIGN {
        cluster.put(&request_path(file), b"not the table's").await;
    }
    for round in 1..=ROUNDS {
        writers.begin_slow_writes().await;
        let (export, imported) = writers.import_at_standby(round).await;
        cluster.skip_days(1 + cluster.below(4) as u64);
        writers.work_during_a_fault().await;
        assert!(imported.is_subset(&writers.stored("lake/").await), "the standby has lost a file");
        cluster.request(("DELETE", &export, &[], b"")).await.expect("all nodes run");
        let (status, _) = writers.drop_daily().await;
        assert!([204, 404].contains(&status), "{status}");
        if round < ROUNDS {
            writers.create(TABLES[1]).await;
        }
    }
    writers.commit_in_another_catalog().await;
    writers.await_only_needed_files().await;
}

impl Writers<'_> {
    async fn create(&self, (name, location): (&str, &str)) {
        let is_created = async || self.clients.create(name, Some(location)).await == 200;
        self.clients.cluster.await_work("the purge of the location", is_created).await;
        let properties = json!({
            "basalt.maintenance": "on",
            "basalt.maintenance.grace-period-ms": self.grace_ms.to_string(),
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
        let began_ms = self.clients.cluster.world.wall().0;
        let (status, table) = self.clients.call("GET", &table_path(name), &Value::Null).await;
        if status == 200 && name == TABLES[0].0 {
            let needed = self.engine.borrow().needed(&table);
            self.read.borrow_mut().extend(needed.into_iter().map(|file| (file, began_ms)));
        }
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
        let now_ms = cluster.world.wall().0;
        for (file, read_ms) in self.read.borrow().iter() {
            let has_time = read_ms + self.grace_ms > now_ms + RUN_MS_MAX;
            assert!(stored.contains(file) || !has_time, "{file} is gone within its grace period");
        }
    }

    /// Their commits follow in a later round, when table maintenance may have taken the files for orphans.
    async fn begin_slow_writes(&self) {
        let table = self.load(TABLES[0].0).await.expect("all nodes run");
        for _ in 0..3 {
            let branch = format!("slow-{}", self.clients.last_snapshot.get());
            let commit = self.write_files(&table, (&branch, None), Change::Append).await;
            self.slow_commits.borrow_mut().extend(commit);
        }
    }

    /// In some rounds, stores the export that replication brings from a standby after its import. Returns
    /// the export's path, and the files of the standby's snapshots.
    async fn import_at_standby(&self, round: u64) -> (String, BTreeSet<String>) {
        let (cluster, (name, location)) = (self.clients.cluster, TABLES[0]);
        let path = format!("/bucket/.iceberg/standby/tables/stream-{round:020}.json");
        if cluster.below(2) == 0 {
            return (path, BTreeSet::new());
        }
        let table = self.load(name).await.expect("all nodes run");
        let file = table["metadata-location"].as_str().expect("a location");
        let export = json!({
            "identifier": identifier(name), "kind": "table", "metadata-location": file,
            "folders": [format!("{}/", location.replace("s3://bucket/", ""))],
            "imported": crc64(file.as_bytes()), "adopted": [],
        });
        cluster.put(&path, export.to_string().as_bytes()).await;
        // A run that has not seen the export may still delete.
        cluster.world.sleep(Duration::from_millis(RUN_MS_MAX)).await;
        let stored = self.stored("lake/").await;
        let mut files = &self.engine.borrow().needed(&table) & &stored;
        files.retain(|it| it == file || !it.ends_with(".metadata.json"));
        (path, files)
    }

    /// Another catalog writes a snapshot and a metadata file. Its files must outlast all periods.
    async fn commit_in_another_catalog(&self) {
        let (cluster, (name, location)) = (self.clients.cluster, TABLES[0]);
        let (before, table) =
            (self.stored("lake/").await, self.load(name).await.expect("all nodes run"));
        self.write_files(&table, ("elsewhere", None), Change::Append).await.expect("all nodes run");
        let number = cluster.below(200);
        let file = format!("{location}/metadata/{number:05}-other.metadata.json");
        cluster.put(&request_path(&file), table["metadata"].to_string().as_bytes()).await;
        let mut theirs = &self.stored("lake/").await - &before;
        theirs.retain(|it| *it == file || it.ends_with(".avro") || it.ends_with(".parquet"));
        let path = format!("{}/maintenance", table_path(name));
        for _ in 0..2 {
            cluster.skip_days(4);
            let is_stopped = async || {
                let answer = self.clients.call("POST", &path, &json!({"dry-run": false})).await.1;
                answer.to_string().contains("Another catalog")
            };
            cluster.await_work("the warning", is_stopped).await;
        }
        assert!(theirs.is_subset(&self.stored("lake/").await), "the other catalog has lost a file");
        let request = json!({"dry-run": false, "take-over": true});
        let has_taken_over = async || self.clients.call("POST", &path, &request).await.0 == 200;
        cluster.await_work("the takeover", has_taken_over).await;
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
        match pick(17) {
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
            12 | 13 => {
                let count = self.slow_commits.borrow().len();
                let Some(at) = (count > 0).then(|| pick(count)) else { return };
                let commit = self.slow_commits.borrow_mut().swap_remove(at);
                self.clients.call("POST", &table_path(TABLES[0].0), &commit).await;
            }
            14 => {
                let path = format!("{}/maintenance", table_path(name));
                let expired =
                    self.clients.call("GET", &format!("{path}/expired"), &Value::Null).await.1;
                let snapshots = expired["snapshots"].as_array().filter(|it| !it.is_empty());
                let Some(snapshot) = snapshots.map(|it| &it[pick(it.len())]) else { return };
                let request =
                    json!({"snapshot-id": snapshot["snapshot-id"], "make-current": pick(2) == 0});
                self.clients.call("POST", &format!("{path}/restore"), &request).await;
            }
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
        place: (&str, Option<i64>),
        change: Change<'_>,
    ) {
        if let Some(commit) = self.write_files(table, place, change).await {
            self.clients.call("POST", &table_path(name), &commit).await;
        }
    }

    /// Returns the commit, unless a write fails.
    async fn write_files(
        &self,
        table: &Value,
        (branch, parent): (&str, Option<i64>),
        change: Change<'_>,
    ) -> Option<Value> {
        let Clients { cluster, last_snapshot, .. } = &self.clients;
        last_snapshot.update(|last| last + 1);
        let (id, timestamp_ms) = (last_snapshot.get(), cluster.world.wall().0);
        let snapshot = Snapshot { id, timestamp_ms, branch, parent, change };
        let write = self.engine.borrow_mut().write(&table["metadata"], snapshot);
        for (path, content) in &write.files {
            cluster.request(("PUT", path, &[], content)).await.ok()?;
        }
        Some(write.commit)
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

    /// The worker needs three runs: its own commit makes one more metadata file old, the next run marks
    /// that, and the third deletes it.
    async fn await_only_needed_files(&self) {
        let (cluster, (name, _)) = (self.clients.cluster, TABLES[0]);
        let path = format!("{}/maintenance", table_path(name));
        for _ in 0..3 {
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
