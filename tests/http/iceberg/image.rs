//! Opens drives on which transactions have stopped at each step. `transactions.gz` has the blocks of
//! four simulated drives of format 7. Never regenerate it.
//!
//! With `BASALT_NEW_IMAGE=PATH`, the test writes and checks a new image, for a new format.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::buffer::Buffer;
use basalt_engine::level::FeatureLevel;
use basalt_engine::record::Etag;
use basalt_engine::seam::{Storage, WriteSync};
use basalt_engine::sim::{RunEnd, SimDisk, Simulation};
use basalt_engine::units::{BlockCount, BlockIndex};
use basalt_fixture::iceberg::{CATALOG, identifier, new_table, table_path};
use basalt_fixture::world::World;
use basalt_iceberg::RecordStore;
use basalt_s3::testing::NOW_MS;
use basalt_store::catalog::{CatalogPage, CatalogRecord};
use basalt_store::testing::{DRIVES, TestStore};
use basalt_store::{Bucket, Result, Store};
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use futures_util::future::LocalBoxFuture;
use serde_json::{Value, json};

use crate::{keys, root};

const TABLES: [&str; 2] = ["a", "b"];
/// When the image is opened, its undecided transactions count as abandoned.
const OPENED_MS: u64 = NOW_MS + 5 * 60_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Operation {
    /// Changes both tables.
    Commit,
    /// Renames `a` to `b`.
    Rename,
    Create,
    Purge,
}

/// The last step of a transaction that is stored.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Step {
    FirstIntent,
    AllIntents,
    /// The transaction's record is deleted, and all intents remain.
    Aborted,
    Committed,
    FirstResolved,
    AllResolved,
}

#[derive(Clone, Copy)]
struct Case(Operation, Step);

fn cases() -> impl Iterator<Item = Case> {
    use Step::{Aborted, AllIntents, AllResolved, Committed, FirstIntent, FirstResolved};
    let steps = [FirstIntent, AllIntents, Aborted, Committed, FirstResolved, AllResolved];
    let operations = [Operation::Commit, Operation::Rename, Operation::Create, Operation::Purge];
    operations.into_iter().flat_map(move |operation| steps.map(|step| Case(operation, step)))
}

impl Case {
    /// The image holds these names, so the variants must keep theirs.
    fn namespace(self) -> String {
        format!("{:?}-{:?}", self.0, self.1)
    }

    fn table(self, name: &str) -> String {
        format!("{}.{name}", self.namespace())
    }

    fn location(self, name: &str) -> String {
        format!("s3://bucket/{}/{name}", self.namespace())
    }

    fn is_committed(self) -> bool {
        self.1 >= Step::Committed
    }

    /// The state of each of [`TABLES`], before or after the operation.
    fn states(self, is_after: bool) -> [&'static str; 2] {
        let (before, after) = match self.0 {
            Operation::Commit => (["old", "old"], ["new", "new"]),
            Operation::Rename => (["old", "absent"], ["absent", "old"]),
            Operation::Create => (["absent", "absent"], ["old", "absent"]),
            Operation::Purge => (["old", "absent"], ["absent", "absent"]),
        };
        if is_after { after } else { before }
    }

    /// The method, the path below the catalog, and the body.
    fn request(self) -> (&'static str, String, Value) {
        let [a, b] = TABLES.map(|name| self.table(name));
        match self.0 {
            Operation::Commit => {
                let updates = [set_property("state")];
                let change = |table: &str| json!({"identifier": identifier(table), "requirements": [], "updates": updates});
                let body = json!({"table-changes": [change(&a), change(&b)]});
                ("POST", "transactions/commit".into(), body)
            }
            Operation::Rename => {
                let body = json!({"source": identifier(&a), "destination": identifier(&b)});
                ("POST", "tables/rename".into(), body)
            }
            Operation::Create => {
                let path = format!("namespaces/{}/tables", self.namespace());
                ("POST", path, new_table(&a, Some(&self.location("a"))))
            }
            Operation::Purge => ("DELETE", table_path(&a) + "?purgeRequested=true", Value::Null),
        }
    }

    /// The number of record writes up to the step. The first creates the transaction's record.
    fn writes(self) -> usize {
        let records = if self.0 == Operation::Rename { 3 } else { 2 };
        match self.1 {
            Step::FirstIntent => 2,
            Step::AllIntents | Step::Aborted => records + 1,
            Step::Committed => records + 2,
            Step::FirstResolved => records + 3,
            Step::AllResolved => 2 * records + 2,
        }
    }

    fn assert_states(self, world: &World, is_after: bool) {
        let (client, namespace, expected) = (root(world), self.namespace(), self.states(is_after));
        let state = |name: &str| match client.load(&self.table(name)) {
            (200, table) => {
                table["metadata"]["properties"]["state"].as_str().unwrap_or("old").to_owned()
            }
            (404, _) => "absent".to_owned(),
            other => format!("{other:?}"),
        };
        assert_eq!(TABLES.map(state), expected, "{namespace}");
        let listing = client.expect("GET", &format!("namespaces/{namespace}/tables"), &Value::Null);
        let present = present(expected).map(|name| identifier(&self.table(name)));
        assert_eq!(listing["identifiers"], Value::from_iter(present), "{namespace}");
    }
}

fn present(states: [&'static str; 2]) -> impl Iterator<Item = &'static str> {
    TABLES.into_iter().zip(states).filter(|(_, state)| *state != "absent").map(|(name, _)| name)
}

fn set_property(name: &str) -> Value {
    json!({"action": "set-properties", "updates": {name: "new"}})
}

/// After some writes, all further ones wait for ever, as if their node had been killed.
struct StoppingRecords {
    store: Store,
    writes_left: Cell<usize>,
    /// Deletes the transaction in place of the deciding write, as a waiting writer does.
    aborts: bool,
    has_stopped: Cell<bool>,
}

impl RecordStore for StoppingRecords {
    fn read<'a>(
        &'a self,
        bucket: &'a Bucket,
        key: &'a str,
    ) -> LocalBoxFuture<'a, Result<Option<CatalogRecord>>> {
        Box::pin(async move { self.store.catalog_records().read(bucket, key).await })
    }

    fn replace<'a>(
        &'a self,
        bucket: &'a Bucket,
        key: &'a str,
        expected: Option<Etag>,
        value: Option<String>,
    ) -> LocalBoxFuture<'a, Result<Option<Etag>>> {
        Box::pin(async move {
            let records = self.store.catalog_records();
            if let Some(left) = self.writes_left.get().checked_sub(1) {
                self.writes_left.set(left);
                return records.replace(bucket, key, expected, value).await;
            }
            if self.aborts {
                records.replace(bucket, key, expected, None).await?;
            }
            self.has_stopped.set(true);
            std::future::pending().await
        })
    }

    fn list<'a>(
        &'a self,
        bucket: &'a Bucket,
        range: (&'a str, Option<&'a str>),
        limit: u32,
    ) -> LocalBoxFuture<'a, Result<CatalogPage>> {
        Box::pin(async move { self.store.catalog_records().list(bucket, range, limit).await })
    }
}

fn run_until_stopped(world: &World, case: Case) {
    let client = root(world);
    client.expect("POST", "namespaces", &json!({"namespace": [case.namespace()]}));
    for name in present(case.states(false)) {
        client.create(&case.table(name), Some(&case.location(name)));
    }
    let records = Rc::new(StoppingRecords {
        store: world.store.clone(),
        writes_left: Cell::new(case.writes()),
        aborts: case.1 == Step::Aborted,
        has_stopped: Cell::new(false),
    });
    let (node, (method, path, body)) = (world.beside(), case.request());
    node.server().catalog().set_record_store(records.clone());
    let body = if body.is_null() { String::new() } else { body.to_string() };
    node.begin(method, &format!("{CATALOG}/{path}"), &[], body.as_bytes());
    let end = world.simulation.run_until(|| records.has_stopped.get(), Duration::from_secs(5));
    assert_eq!(end, RunEnd::Reached, "{}", case.namespace());
    // The last write that was allowed may still be in flight.
    world.simulation.run_for(Duration::from_secs(1));
}

/// For each drive, an image has its length, the number of blocks that are not zero, and each of
/// these blocks after its index.
fn write_image(path: &Path) {
    let store = TestStore::new(1, NOW_MS.cast_signed()).upgraded();
    store.mailbox.drives.iter().for_each(|drive| drive.raise_level(FeatureLevel::NEWEST));
    let disks = store.disks.clone();
    let world = World::over(store, false, |_| ()).at_newest_level();
    assert_eq!(world.ask("PUT", "/bucket", &[], b"").status, 200);
    cases().for_each(|case| run_until_stopped(&world, case));

    let mut bytes = Vec::new();
    for disk in disks {
        let blocks = disk.written_blocks();
        bytes.extend(disk.look(&world.runtime).geometry().length.0.to_le_bytes());
        bytes.extend((blocks.len() as u64).to_le_bytes());
        for block in blocks {
            bytes.extend(block.to_le_bytes());
            bytes.extend_from_slice(&disk.peek(block)[..]);
        }
    }
    let mut file = GzEncoder::new(File::create(path).expect("a new file"), Compression::best());
    file.write_all(&bytes).expect("the image is written");
    file.finish().expect("the image is written");
}

fn read_number(file: &mut impl Read) -> u64 {
    let mut bytes = [0; 8];
    file.read_exact(&mut bytes).expect("a number");
    u64::from_le_bytes(bytes)
}

fn open_image(path: &Path) -> World {
    let mut file = GzDecoder::new(File::open(path).expect("the image"));
    let simulation = Simulation::new(0);
    let runtime = simulation.group();
    let disks = Vec::from_iter((0..DRIVES).map(|it| SimDisk::new(it.into(), BlockCount(1 << 18))));
    let storages = Vec::from_iter(disks.iter().map(|disk| disk.open(&runtime)));
    simulation.block_on(&runtime, async move {
        for storage in storages {
            storage.grow(BlockCount(read_number(&mut file))).await.expect("the disk grows");
            for _ in 0..read_number(&mut file) {
                let index = BlockIndex(read_number(&mut file));
                let mut block = Buffer::zeroed(BlockCount(1));
                file.read_exact(&mut block[..]).expect("a block");
                storage.write(index, block, WriteSync::Durable).await.expect("it is written");
            }
        }
    });
    // The writer's seed would repeat its random IDs.
    let store = TestStore::with_disks(2, OPENED_MS.cast_signed(), disks);
    World::over(store, false, |_| ()).at_newest_level()
}

/// The stored text of each catalog record, by its name.
fn stored_records(world: &World) -> BTreeMap<String, String> {
    let store = world.store.clone();
    let page = world.simulation.block_on(&world.runtime, async move {
        let bucket = store.buckets().get("bucket").await.expect("the bucket");
        store.catalog_records().list(&bucket, ("", None), 1000).await.expect("its records")
    });
    page.records.into_iter().map(|(name, record)| (name, record.value)).collect()
}

/// Runs the maintenance, and checks that it leaves only the tables, their folders and their files.
fn assert_maintenance_finishes(world: &World, is_after: fn(Case) -> bool) {
    root(world).expect("POST", "export", &Value::Null);
    let (records, keys) = (stored_records(world), keys(world));
    for (name, text) in &records {
        let is_temporary = name.starts_with("transaction/") || name.starts_with("removal/");
        assert!(!is_temporary && !text.contains("\"intent\""), "{name}: {text}");
    }
    for case in cases() {
        case.assert_states(world, is_after(case));
        let folder = format!("{}/a/", case.namespace());
        let is_used = present(case.states(is_after(case))).next().is_some();
        assert_eq!(records.contains_key(&format!("location/{folder}")), is_used, "{folder}");
        if case.0 == Operation::Purge {
            assert_eq!(keys.iter().any(|key| key.starts_with(&folder)), is_used, "{folder}");
        }
    }
}

#[test]
fn stored_transactions_are_resolved_by_readers_writers_and_the_maintenance() {
    let new = std::env::var_os("BASALT_NEW_IMAGE").map(PathBuf::from);
    if let Some(path) = &new {
        write_image(path);
    }
    let committed = Path::new(env!("CARGO_MANIFEST_DIR")).join("iceberg/transactions.gz");
    let image = new.unwrap_or(committed);

    let world = open_image(&image);
    let records = stored_records(&world);
    let count = |part: &str| records.values().filter(|text| text.contains(part)).count();
    let parts = ["\"is_committed\":false", "\"is_committed\":true", "\"intent\""];
    assert_eq!(parts.map(count), [8, 12, 36], "the image holds unfinished transactions");
    cases().for_each(|case| case.assert_states(&world, case.is_committed()));
    assert_maintenance_finishes(&world, Case::is_committed);

    // Here writers meet the intents before the maintenance does.
    let world = open_image(&image);
    for case in cases() {
        if !case.is_committed() {
            let (method, path, body) = case.request();
            root(&world).expect(method, &path, &body);
        }
        for name in present(case.states(true)) {
            let (status, body) = root(&world).update(&case.table(name), &set_property("other"));
            assert_eq!(status, 200, "{body}");
        }
    }
    assert_maintenance_finishes(&world, |_| true);
}
