//! Purges and lifecycle rules delete no files that belong to, or are needed by, another table or owner.

use std::collections::BTreeSet;

use basalt_fixture::iceberg::engine::Change::{Adopt, Append, Overwrite};
use basalt_fixture::iceberg::table_path;
use basalt_fixture::key_hosts::{KeyHosts, VAULT};
use basalt_fixture::world::World;
use basalt_s3::protocol::encryption::{ALGORITHM, KEY_ID, KMS};
use serde_json::{Value, json};

use crate::writer::{
    Writer, downgrade_entries, expire_everything, files, let_pass, put_all, set_properties,
    start_workers,
};
use crate::{lake, path_of, root};

/// Leaves the files of a table that another catalog could serve, and returns that table.
fn table_of_another_catalog(world: &World, writer: &mut Writer<'_>, location: &str) -> Value {
    root(world).create("hr.other", Some(location));
    writer.commit("hr.other", Append);
    let table = writer.commit("hr.other", Append);
    root(world).expect("DELETE", &table_path("hr.other"), &Value::Null);
    table
}

#[test]
fn a_purge_leaves_what_was_in_the_folder_before() {
    for is_of_0_3 in [false, true] {
        let world = lake();
        let mut writer = Writer::new(&world);
        for location in ["s3://bucket/shared", "s3://bucket/shared/orders"] {
            table_of_another_catalog(&world, &mut writer, location);
        }
        put_all(&world, &["shared/exports/2025.csv", "shared/data/hive.parquet"]);
        let foreign = files(&world);
        root(&world).create("sales.a", Some("s3://bucket/shared"));
        set_properties(&world, "sales.a", &json!({"write.metadata.previous-versions-max": "1"}));
        for change in [Append, Overwrite, Append] {
            writer.commit("sales.a", change);
        }
        if is_of_0_3 {
            downgrade_entries(&world);
        }
        assert_eq!(root(&world).purge("sales.a").0, 204);
        assert_eq!(files(&world), foreign);
    }
}

#[test]
fn a_purge_takes_orphans_only_from_a_folder_of_its_own() {
    let world = lake();
    let mut writer = Writer::new(&world);
    let mut foreign = put_all(&world, &["used/data/hive.parquet"]);
    for (name, folder) in [("sales.fresh", "fresh"), ("sales.used", "used")] {
        root(&world).create(name, Some(&format!("s3://bucket/{folder}")));
        writer.commit(name, Append);
    }
    put_all(&world, &["fresh/data/failed-task.parquet"]);
    for marker in ["fresh/", "fresh/metadata/", "fresh/data/day%3D1/"] {
        assert_eq!(root(&world).send("PUT", &format!("/bucket/{marker}"), b"").0, 200);
    }
    foreign
        .extend(put_all(&world, &["fresh/README", "fresh/data/a.csv", "fresh/b/data/a.parquet"]));
    assert_eq!(["sales.fresh", "sales.used"].map(|name| root(&world).purge(name).0), [204; 2]);
    assert_eq!(files(&world), foreign);
}

#[test]
fn a_clone_deletes_no_file_of_its_original() {
    for is_of_0_3 in [false, true] {
        let world = lake();
        let mut writer = Writer::new(&world);
        let mut clone = table_of_another_catalog(&world, &mut writer, "s3://bucket/prod/orders");
        let original = files(&world);
        clone["metadata"]["location"] = "s3://bucket/clone".into();
        let file = json!("s3://bucket/clone/00003-a.metadata.json");
        root(&world).send("PUT", &path_of(&file), clone["metadata"].to_string().as_bytes());
        let request = json!({"name": "clone", "metadata-location": file});
        root(&world).expect("POST", "namespaces/sales/register", &request);
        if is_of_0_3 {
            downgrade_entries(&world);
        }
        let properties = json!({
            "basalt.maintenance.grace-period-ms": "0",
            "history.expire.max-snapshot-age-ms": "1",
            "write.metadata.delete-after-commit.enabled": "true",
            "write.metadata.previous-versions-max": "1",
        });
        set_properties(&world, "sales.clone", &properties);
        writer.commit("sales.clone", Overwrite);
        let_pass(&world, 0);
        let path = format!("{}/maintenance", table_path("sales.clone"));
        let status = root(&world).expect("POST", &path, &json!({"dry-run": false}));
        assert_eq!(status["total"]["snapshots"], 2);
        assert_eq!(root(&world).purge("sales.clone").0, 204);
        assert_eq!(files(&world), original);
    }
}

#[test]
fn a_purge_leaves_adopted_files_and_those_that_another_table_has_adopted() {
    for is_of_0_3 in [false, true] {
        let world = lake();
        let mut writer = Writer::new(&world);
        let mut expected = put_all(&world, &["raw/a.parquet"]);
        root(&world).create("sales.a", Some("s3://bucket/a"));
        root(&world).create("sales.b", None);
        writer.commit("sales.a", Append);
        writer.commit("sales.a", Adopt("s3://bucket/raw/a.parquet"));
        writer.commit("sales.b", Adopt("s3://bucket/a/data/day=a%2Fb/1.parquet"));
        if is_of_0_3 {
            downgrade_entries(&world);
        }
        assert_eq!(root(&world).purge("sales.a").0, 204);
        expected.extend(writer.needed("sales.b"));
        assert_eq!(files(&world), expected);
    }
}

#[test]
fn a_purge_leaves_a_table_whose_manifests_a_clone_uses() {
    let world = lake();
    let mut writer = Writer::new(&world);
    root(&world).create("sales.a", Some("s3://bucket/a"));
    let mut clone = writer.commit("sales.a", Append)["metadata"].take();
    let list = &mut clone["snapshots"][0]["manifest-list"];
    let content = root(&world).send("GET", &path_of(list), b"").1;
    *list = "s3://bucket/clone/metadata/list.avro".into();
    root(&world).send("PUT", &path_of(list), &content);
    clone["location"] = "s3://bucket/clone".into();
    let file = json!("s3://bucket/clone/metadata/00001-a.metadata.json");
    root(&world).send("PUT", &path_of(&file), clone.to_string().as_bytes());
    let request = json!({"name": "clone", "metadata-location": file});
    root(&world).expect("POST", "namespaces/sales/register", &request);
    let before = files(&world);
    assert_eq!((root(&world).purge("sales.a").0, files(&world)), (204, before));
}

#[test]
fn a_lifecycle_rule_spares_adopted_files_while_a_snapshot_has_them() {
    for is_of_0_3 in [false, true] {
        let world = lake();
        let (client, mut writer) = (root(&world), Writer::new(&world));
        put_all(&world, &["raw/a.parquet", "raw/b.parquet", "zz.log"]);
        for path in ["/landing", "/landing/c.orc", "/landing/d.orc"] {
            assert_eq!(client.send("PUT", path, b"").0, 200);
        }
        client.create("sales.a", None);
        for file in ["s3://bucket/raw/a.parquet", "s3a://landing/c.orc"] {
            writer.commit("sales.a", Adopt(file));
        }
        let statuses = || {
            let paths = [
                "bucket/raw/a.parquet",
                "landing/c.orc",
                "bucket/raw/b.parquet",
                "landing/d.orc",
                "bucket/zz.log",
            ];
            paths.map(|path| client.send("GET", &format!("/{path}"), b"").0)
        };
        if is_of_0_3 {
            downgrade_entries(&world);
        }
        ["bucket", "landing"].iter().for_each(|bucket| expire_everything(&world, bucket));
        let undecided = if is_of_0_3 { 200 } else { 404 };
        assert_eq!(statuses(), [200, 200, undecided, undecided, 404]);
        start_workers(&world);
        let_pass(&world, 0);
        assert_eq!(statuses(), [200, 200, 404, 404, 404]);
        let needed = BTreeSet::from_iter(
            writer.needed("sales.a").into_iter().filter(|it| !it.contains("landing")),
        );
        assert_eq!(files(&world), needed);

        writer.commit("sales.a", Overwrite);
        client.update("sales.a", &json!({"action": "remove-snapshots", "snapshot-ids": [1, 2]}));
        let_pass(&world, 0);
        let_pass(&world, basalt_store::DAY_MS);
        assert_eq!(statuses(), [404; 5]);
    }
}

/// Encrypts all manifests with a key of their own. The result enables or disables that key.
fn encrypt_manifests(world: &World) -> impl Fn(bool) {
    let hosts = KeyHosts::new();
    hosts.connect(&world.store, &[VAULT]);
    for key in files(world).iter().filter(|key| key.rsplit('.').next() == Some("avro")) {
        let path = format!("/bucket/{key}");
        let content = root(world).send("GET", &path, b"").1;
        let headers = [(ALGORITHM, KMS), (KEY_ID, "tenant")];
        assert_eq!(root(world).ask("PUT", &path, &headers, &content).status, 200);
    }
    move |is_enabled| {
        hosts.vault.borrow_mut().key("tenant").is_disabled = !is_enabled;
        // As after a restart, no key is cached.
        hosts.connect(&world.store, &[VAULT]);
    }
}

#[test]
fn adopted_files_do_not_expire_while_the_key_of_the_manifests_is_disabled() {
    let world = lake();
    put_all(&world, &["raw/a.parquet", "raw/b.parquet"]);
    root(&world).create("sales.a", None);
    Writer::new(&world).commit("sales.a", Adopt("s3://bucket/raw/a.parquet"));
    let enable_key = encrypt_manifests(&world);
    downgrade_entries(&world);
    enable_key(false);
    start_workers(&world);
    let_pass(&world, 0);
    expire_everything(&world, "bucket");
    let remaining = || ["raw/a.parquet", "raw/b.parquet"].map(|key| files(&world).contains(key));
    assert_eq!(remaining(), [true, true]);

    enable_key(true);
    let_pass(&world, 0);
    let_pass(&world, basalt_store::DAY_MS);
    assert_eq!(remaining(), [true, false]);
}

#[test]
fn a_purge_waits_for_a_disabled_key() {
    let world = lake();
    let mut expected = put_all(&world, &["a/notes.txt"]);
    let mut writer = Writer::new(&world);
    root(&world).create("sales.a", Some("s3://bucket/a"));
    root(&world).create("sales.b", None);
    writer.commit("sales.a", Append);
    writer.commit("sales.a", Append);
    writer.commit("sales.b", Adopt("s3://bucket/a/data/day=a%2Fb/1.parquet"));
    let enable_key = encrypt_manifests(&world);
    downgrade_entries(&world);
    enable_key(false);
    root(&world).purge("sales.a");
    enable_key(true);
    start_workers(&world);
    let_pass(&world, basalt_store::DAY_MS);
    expected.extend(writer.needed("sales.b"));
    assert_eq!(files(&world), expected);
}

#[test]
fn the_name_of_a_folder_does_not_make_it_a_tables_own() {
    let world = lake();
    let foreign = put_all(&world, &["export-20260104120000123456/data/part-0.parquet"]);
    root(&world).create("sales.a", Some("s3://bucket/export-20260104120000123456"));
    assert_eq!((root(&world).purge("sales.a").0, files(&world)), (204, foreign));
}

#[test]
fn hidden_paths_are_no_orphans() {
    let world = lake();
    root(&world).create("sales.a", Some("s3://bucket/a"));
    let hidden = put_all(&world, &["a/data/_delta_log/1.checkpoint.parquet", "a/data/.a.parquet"]);
    put_all(&world, &["a/data/a_b/orphan.parquet"]);
    assert_eq!((root(&world).purge("sales.a").0, files(&world)), (204, hidden));
}

#[test]
fn a_purge_keeps_the_adopted_files_and_not_their_neighbours() {
    let world = lake();
    let mut writer = Writer::new(&world);
    root(&world).create("sales.a", Some("s3://bucket/a"));
    root(&world).create("sales.b", None);
    for number in 0..40 {
        writer.commit("sales.a", Append);
        let file = format!("s3://bucket/a/data/day=a%2Fb/{}.parquet", writer.last_id);
        if number % 2 == 0 {
            writer.commit("sales.b", Adopt(&file));
        }
    }
    assert_eq!((root(&world).purge("sales.a").0, files(&world)), (204, writer.needed("sales.b")));
}
