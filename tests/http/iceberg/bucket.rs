//! The catalog beside its bucket: S3 requests, object lock, lifecycle rules, export and import.

use std::rc::Rc;
use std::time::Duration;

use basalt_cluster::runner::{Ownership, Runner, Scope, Setting};
use basalt_config::pacing::ExpiryPace;
use basalt_engine::record::Etag;
use basalt_engine::sim::WallSkew;
use basalt_engine::units::{Keyspace, SetIndex};
use basalt_fixture::iceberg::{append, identifier, table_path};
use basalt_fixture::requests::{WITH_LOCK, content_md5};
use basalt_fixture::world::{World, world};
use basalt_iceberg::RecordStore;
use basalt_s3::testing::NOW_MS;
use basalt_services::lifecycle;
use basalt_store::catalog::{CatalogPage, CatalogRecord};
use basalt_store::testing::WALL_START_MS;
use basalt_store::{Bucket, DAY_MS, Deletion, List, Listed, Result, Store};
use futures_util::future::LocalBoxFuture;
use serde_json::{Value, json};

use crate::{assert_fails, keys, lake, path_of, root};

fn configure(world: &World, target: &str, document: &str) {
    let md5 = content_md5(document.as_bytes());
    let response = world.ask("PUT", target, &[("content-md5", &md5)], document.as_bytes());
    assert_eq!(response.status, 200, "{response:?}");
}

#[test]
fn s3_requests_neither_see_nor_reach_the_records() {
    let world = lake();
    let table = root(&world).create("sales.a", None);
    let file = path_of(&table["metadata-location"]);
    for query in [
        "",
        "?versions",
        "?list-type=2&max-keys=1",
        "?delimiter=/",
        "?versions&delimiter=/&max-keys=1",
    ] {
        let listing = world.ask("GET", &format!("/bucket{query}"), &[], b"");
        let found = listing.elements("Key").len() + listing.elements("CommonPrefixes").len();
        assert_eq!((found, listing.element("IsTruncated")), (1, "false"), "{listing:?}");
    }
    for (method, target) in
        [("GET", "/bucket?prefix=%FF"), ("GET", "/bucket/%FFlocation"), ("PUT", "/bucket/%FFx")]
    {
        assert_eq!(world.ask_unsigned(method, target, &[], b"").status, 400, "{target}");
    }
    // Drives count an object once they learn that its write was decided.
    world.simulation.run_for(std::time::Duration::from_secs(1));
    let store = world.store.clone();
    let usage = world
        .simulation
        .block_on(&world.runtime, async move { store.buckets().list_with_usage().await });
    assert_eq!(usage.expect("all drives are online")[0].1.objects, 1);
    let store = world.store.clone();
    let listed = async move { store.sets().incarnations(SetIndex(0), &[Keyspace::Objects]).await };
    let listed = world.simulation.block_on(&world.runtime, listed);
    assert_eq!(listed.expect("all drives are online").len(), 1, "the scan passes the records");

    assert_eq!(world.ask("DELETE", "/bucket", &[], b"").status, 409);
    world.ask("DELETE", &file, &[], b"");
    assert_eq!(
        [
            world.ask("DELETE", "/bucket", &[], b"").status,
            world.ask("PUT", "/bucket", &[], b"").status
        ],
        [204, 200]
    );
    assert_eq!(root(&world).expect("GET", "namespaces", &Value::Null)["namespaces"], json!([]));
}

#[test]
fn a_purge_leaves_locked_versions_and_shared_files() {
    let world = World::new(1).at_newest_level();
    world.ask("PUT", "/bucket", &[WITH_LOCK], b"");
    let rule = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>\
        <Mode>GOVERNANCE</Mode><Days>1</Days></DefaultRetention></Rule></ObjectLockConfiguration>";
    configure(&world, "/bucket?object-lock", rule);
    let client = root(&world);
    client.expect("POST", "namespaces", &json!({"namespace": ["a"]}));
    let file = path_of(&client.create("a.locked", None)["metadata-location"]);
    let version = world.ask("HEAD", &file, &[], b"").header("x-amz-version-id").to_owned();
    assert_eq!(client.purge("a.locked").0, 204);
    assert_eq!(
        [file.clone(), format!("{file}?versionId={version}")]
            .map(|it| world.ask("GET", &it, &[], b"").status),
        [404, 200]
    );

    client.create("a.shared", None);
    client.update(
        "a.shared",
        &json!({"action": "set-properties", "updates": {"gc.enabled": "false"}}),
    );
    assert_eq!((client.purge("a.shared").0, keys(&world).len()), (204, 2));
}

/// Empties the bucket before each transaction begins, as the purge of an earlier table may.
struct PurgingRecords(Store);

impl RecordStore for PurgingRecords {
    fn read<'a>(
        &'a self,
        bucket: &'a Bucket,
        key: &'a str,
    ) -> LocalBoxFuture<'a, Result<Option<CatalogRecord>>> {
        Box::pin(async move { self.0.catalog_records().read(bucket, key).await })
    }

    fn replace<'a>(
        &'a self,
        bucket: &'a Bucket,
        key: &'a str,
        expected: Option<Etag>,
        value: Option<String>,
    ) -> LocalBoxFuture<'a, Result<Option<Etag>>> {
        Box::pin(async move {
            if key.starts_with("transaction/") && expected.is_none() {
                let list = List {
                    bucket: bucket.name.clone(),
                    prefix: "".into(),
                    delimiter: None,
                    after: None,
                    limit: 10,
                };
                for entry in self.0.lister().list(list).await?.entries {
                    let Listed::Object(object) = entry else { continue };
                    self.0
                        .objects()
                        .delete_many(&bucket.name, &[Deletion::of(object.key)], &|_, _| ())
                        .await?;
                }
            }
            self.0.catalog_records().replace(bucket, key, expected, value).await
        })
    }

    fn list<'a>(
        &'a self,
        bucket: &'a Bucket,
        range: (&'a str, Option<&'a str>),
        limit: u32,
    ) -> LocalBoxFuture<'a, Result<CatalogPage>> {
        Box::pin(async move { self.0.catalog_records().list(bucket, range, limit).await })
    }
}

#[test]
fn a_purge_that_ends_just_before_a_create_spares_the_new_table() {
    let world = lake();
    world.server().catalog().set_record_store(Rc::new(PurgingRecords(world.store.clone())));
    let table = root(&world).create("sales.a", Some("s3://bucket/a"));
    assert_eq!(world.ask("GET", &path_of(&table["metadata-location"]), &[], b"").status, 200);

    let file = &table["metadata-location"];
    let text = world.ask("GET", &path_of(file), &[], b"").body;
    root(&world).expect("DELETE", &table_path("sales.a"), &Value::Null);
    world.ask("PUT", &path_of(file), &[], &text);
    let request = json!({"name": "b", "metadata-location": file});
    assert_fails(
        root(&world).call("POST", "namespaces/sales/register", &request),
        400,
        "does not exist",
    );
}

#[test]
fn a_lifecycle_rule_spares_the_files_of_live_tables() {
    let world = lake();
    let client = root(&world);
    for name in ["live", "dropped"] {
        client.create(&format!("sales.{name}"), Some(&format!("s3://bucket/sales/{name}")));
    }
    client.expect("DELETE", &table_path("sales.dropped"), &Value::Null);
    client.expect("POST", "export", &Value::Null);
    for key in ["sales/live/data/a=1/file", "sales/live2/file", "sales/live.txt", "top"] {
        world.ask("PUT", &format!("/bucket/{key}"), &[], b"content");
    }
    let mut expected = keys(&world);
    expected.retain(|key| key.starts_with(".iceberg/") || key.starts_with("sales/live/"));
    let rule = "<LifecycleConfiguration><Rule><Status>Enabled</Status><Filter/><Expiration><Days>1</Days>\
        </Expiration></Rule></LifecycleConfiguration>";
    configure(&world, "/bucket?lifecycle", rule);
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
    for day in [3, 0] {
        world.runtime.set_wall(WallSkew {
            offset_ms: (NOW_MS + day * DAY_MS).cast_signed() - WALL_START_MS,
            drift_ppm: 0,
        });
        world.simulation.run_for(Duration::from_secs(10));
    }
    assert_eq!((keys(&world), expected.len()), (expected, 5));
}

#[test]
fn a_copy_of_the_bucket_brings_up_the_same_tables() {
    let source = lake();
    source
        .server()
        .catalog()
        .start_maintenance(&Runner::new(source.runtime.clone()), Ownership::Local);
    let client = root(&source);
    client.expect("POST", "namespaces/hr/properties", &json!({"updates": {"owner": "ann"}}));
    client.expect("POST", "namespaces", &json!({"namespace": ["hr", "eu"]}));
    let [moved, _, broken] =
        ["sales.moved", "sales.dropped", "sales.broken"].map(|name| client.create(name, None));
    source.simulation.run_for(Duration::from_secs(61));
    client.expect(
        "POST",
        &table_path("sales.moved"),
        &append("sales.moved", &moved["metadata"], 1),
    );
    client.update("sales.moved", &json!({"action": "set-location", "location": "s3://bucket/new"}));
    client.expect(
        "POST",
        "tables/rename",
        &json!({"source": identifier("sales.moved"), "destination": identifier("hr.eu.t")}),
    );
    client.expect("DELETE", &table_path("sales.dropped"), &Value::Null);
    source.simulation.run_for(Duration::from_secs(61));

    let copy = world().at_newest_level();
    assert_fails(root(&copy).call("POST", "import", &Value::Null), 400, "no objects in .iceberg/");
    let (late, paths) = (
        path_of(&broken["metadata-location"]),
        keys(&source).into_iter().map(|key| format!("/bucket/{key}")),
    );
    let transfer = |path: &str| copy.ask("PUT", path, &[], &source.ask("GET", path, &[], b"").body);
    paths.filter(|path| *path != late).for_each(|path| drop(transfer(&path)));
    let report = root(&copy).expect("POST", "import", &Value::Null);
    assert!(
        report["imported"] == 4
            && report["failed"].to_string().contains("sales.broken: The metadata file"),
        "{report}"
    );
    transfer(&late);
    assert_eq!(
        root(&copy).expect("POST", "import", &Value::Null),
        json!({"imported": 1, "existing": 4, "advanced": [], "diverged": [], "failed": {}})
    );

    assert_eq!(root(&copy).load("hr.eu.t").1["metadata"], client.load("hr.eu.t").1["metadata"]);
    assert_eq!(["sales.moved", "sales.dropped"].map(|name| root(&copy).load(name).0), [404, 404]);
    assert_eq!(
        root(&copy).expect("GET", "namespaces/hr", &Value::Null)["properties"],
        json!({"owner": "ann", "location": "s3://bucket/hr"})
    );
    assert_fails(
        root(&copy).try_create("sales.new", moved["metadata"]["location"].as_str()),
        400,
        "overlaps",
    );
}

#[test]
fn a_backup_that_only_adds_objects_restores_the_newest_state() {
    let (source, copy) = (lake(), world().at_newest_level());
    let client = root(&source);
    let back_up = || {
        client.expect("POST", "export", &Value::Null);
        let present = keys(&copy);
        for key in keys(&source).into_iter().filter(|key| !present.contains(key)) {
            let path = format!("/bucket/{key}");
            copy.ask("PUT", &path, &[], &source.ask("GET", &path, &[], b"").body);
        }
    };
    let [changed, _] = ["sales.changed", "sales.old"].map(|name| client.create(name, None));
    back_up();
    let commit = append("sales.changed", &changed["metadata"], 1);
    client.expect("POST", &table_path("sales.changed"), &commit);
    let rename = json!({"source": identifier("sales.old"), "destination": identifier("sales.new")});
    client.expect("POST", "tables/rename", &rename);
    back_up();

    assert_eq!(root(&copy).expect("POST", "import", &Value::Null)["failed"], json!({}));
    for name in ["sales.changed", "sales.new", "sales.old"] {
        let (restored, original) = (root(&copy).load(name), client.load(name));
        assert_eq!((restored.0, &restored.1["metadata"]), (original.0, &original.1["metadata"]));
    }
}

#[test]
fn the_export_never_names_a_metadata_file_that_a_commit_has_deleted() {
    let world = lake();
    let client = root(&world);
    client.create("sales.a", Some("s3://bucket/a"));
    client.expect("POST", "export", &Value::Null);
    let properties = json!({"write.metadata.delete-after-commit.enabled": "true", "write.metadata.previous-versions-max": "1"});
    for _ in 0..3 {
        client.update("sales.a", &json!({"action": "set-properties", "updates": properties}));
    }
    let (files, exports): (Vec<_>, Vec<_>) =
        keys(&world).into_iter().partition(|key| key.starts_with("a/"));
    let export = world.ask("GET", &format!("/bucket/{}", exports[2]), &[], b"");
    assert!(files.len() == 2 && export.text().contains(&files[1]), "{files:?} {}", export.text());
}
