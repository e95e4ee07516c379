//! Writes snapshots with real manifests, and runs the workers that read and delete them.

use std::collections::BTreeSet;
use std::time::Duration;

use basalt_cluster::runner::{Ownership, Runner, Scope, Setting};
use basalt_config::pacing::ExpiryPace;
use basalt_engine::seam::Clock;
use basalt_engine::sim::WallSkew;
use basalt_fixture::iceberg::engine::{Change, Engine, Snapshot};
use basalt_fixture::iceberg::table_path;
use basalt_fixture::requests::content_md5;
use basalt_fixture::world::World;
use basalt_services::lifecycle;
use basalt_store::DAY_MS;
use basalt_store::testing::WALL_START_MS;
use serde_json::{Value, json};

use crate::{keys, root};

pub(crate) struct Writer<'a> {
    pub(crate) engine: Engine,
    pub(crate) last_id: i64,
    world: &'a World,
}

impl<'a> Writer<'a> {
    pub(crate) fn new(world: &'a World) -> Self {
        Self { engine: Engine::default(), last_id: 0, world }
    }

    /// The same writer at another site.
    pub(crate) fn at(self, world: &'a World) -> Self {
        Self { world, ..self }
    }

    /// Stores the files of a snapshot, and returns the request that commits it.
    pub(crate) fn prepare(
        &mut self,
        name: &str,
        (branch, parent): (&str, Option<i64>),
        change: Change<'_>,
    ) -> Value {
        let client = root(self.world);
        self.last_id += 1;
        let (id, timestamp_ms) = (self.last_id, self.world.runtime.wall().0);
        let snapshot = Snapshot { id, timestamp_ms, branch, parent, change };
        let write = self.engine.write(&client.load(name).1["metadata"], snapshot);
        for (path, content) in write.files {
            assert_eq!(client.send("PUT", &path, &content).0, 200);
        }
        write.commit
    }

    #[track_caller]
    pub(crate) fn commit(&mut self, name: &str, change: Change<'_>) -> Value {
        let commit = self.prepare(name, ("main", None), change);
        root(self.world).expect("POST", &table_path(name), &commit)
    }

    /// The keys of the files that a table needs.
    pub(crate) fn needed(&self, name: &str) -> BTreeSet<String> {
        let needed = self.engine.needed(&root(self.world).load(name).1);
        needed.iter().map(|file| file.replace("s3://bucket/", "")).collect()
    }
}

/// The keys of all objects but the exports.
pub(crate) fn files(world: &World) -> BTreeSet<String> {
    keys(world).into_iter().filter(|key| !key.starts_with(".iceberg/")).collect()
}

pub(crate) fn put_all(world: &World, keys: &[&str]) -> BTreeSet<String> {
    for key in keys {
        assert_eq!(root(world).send("PUT", &format!("/bucket/{key}"), b"content").0, 200);
    }
    keys.iter().map(|key| (*key).to_owned()).collect()
}

#[track_caller]
pub(crate) fn set_properties(world: &World, name: &str, properties: &Value) {
    let update = json!({"action": "set-properties", "updates": properties});
    let (status, document) = root(world).update(name, &update);
    assert_eq!(status, 200, "{document}");
}

pub(crate) fn start_workers(world: &World) -> Runner {
    let runner = Runner::new(world.runtime.clone());
    world.server().catalog().start_maintenance(&runner, Ownership::Local);
    runner
}

/// Moves the wall clock forward, and gives the catalog's workers a turn.
pub(crate) fn let_pass(world: &World, ms: u64) {
    let unskewed_ms = WALL_START_MS + (world.runtime.now().0 / 1_000_000).cast_signed();
    let offset_ms = (world.runtime.wall().0 + ms).cast_signed() - unskewed_ms;
    world.runtime.set_wall(WallSkew { offset_ms, drift_ppm: 0 });
    world.simulation.run_for(Duration::from_secs(62));
}

/// Applies a lifecycle rule that is due for every object in the bucket.
pub(crate) fn expire_everything(world: &World, bucket: &str) {
    let rule = b"<LifecycleConfiguration><Rule><Status>Enabled</Status><Filter/><Expiration><Days>1</Days>\
        </Expiration></Rule></LifecycleConfiguration>";
    let headers = [("content-md5", &content_md5(rule)[..])];
    assert_eq!(root(world).ask("PUT", &format!("/{bucket}?lifecycle"), &headers, rule).status, 200);
    let (runner, server) = (Runner::new(world.runtime.clone()), world.server());
    for scope in world.store.sets().indexes().map(Scope::Set).chain([Scope::Deployment]) {
        let pace = Setting::fixed(ExpiryPace::of_speed("fastest"));
        lifecycle::start(
            &runner,
            (scope, Ownership::Local),
            server.store(),
            server.notifier(),
            pace,
        );
    }
    let_pass(world, 3 * DAY_MS);
}

/// Rewrites every entry as 0.3.0 stores it.
pub(crate) fn downgrade_entries(world: &World) {
    let store = world.store.clone();
    world.simulation.block_on(&world.runtime, async move {
        let (bucket, records) =
            (store.buckets().get("bucket").await.expect("it exists"), store.catalog_records());
        let page = records.list(&bucket, ("table/", None), 1000).await.expect("its tables");
        for (key, record) in page.records {
            let mut stored: Value = serde_json::from_str(&record.value).expect("JSON");
            let fields = ["kind", "id", "metadata_location", "checksum", "folders"];
            let entry = stored["value"]["entry"].as_object_mut().expect("an entry");
            entry.retain(|name, _| fields.contains(&&name[..]));
            let written =
                records.replace(&bucket, &key, Some(record.etag), Some(stored.to_string()));
            written.await.expect("it is unchanged");
        }
    });
}
