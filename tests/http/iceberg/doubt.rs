//! Table maintenance and purges keep files while others may need them, and obey denials.

use std::collections::BTreeSet;

use basalt_fixture::iceberg::engine::Change::{Adopt, Append, Overwrite};
use basalt_fixture::iceberg::engine::request_path;
use basalt_fixture::iceberg::table_path;
use basalt_fixture::world::World;
use basalt_store::DAY_MS;
use serde_json::{Value, json};

use crate::maintenance::{GRACE_PERIOD, STATUS, TABLE, maintain, old_table_with, snapshot_ids};
use crate::standby::{other_site, replicate};
use crate::writer::{Writer, files, let_pass, set_properties, start_workers};
use crate::{assert_fails, keys, lake, root};

const FIRST_FILE: &str = "a/data/day=a%2Fb/1.parquet";

fn warning(world: &World, name: &str) -> String {
    let path = format!("{}/maintenance", table_path(name));
    root(world).expect("GET", &path, &Value::Null)["warning"].to_string()
}

/// Stores the metadata that another catalog would write next.
fn commit_elsewhere(world: &World, name: &str) {
    let metadata = root(world).load(TABLE).1["metadata"].to_string();
    root(world).send(
        "PUT",
        &format!("/bucket/a/metadata/{name}.metadata.json"),
        metadata.as_bytes(),
    );
}

#[test]
fn a_commit_of_another_catalog_stops_maintenance_until_the_operator_takes_over() {
    for name in ["00008-0b9f3a52-7c1e-4d6a-8f20-5e4d3c2b1a09", "00002-b", "v8", "latest"] {
        let world = lake();
        let mut writer = old_table_with(&world, json!({}));
        commit_elsewhere(&world, name);
        (0..4).for_each(|_| drop(writer.commit(TABLE, Append)));
        let_pass(&world, 10 * DAY_MS);
        let before = files(&world);
        assert_fails(maintain(&world, false), 400, name);
        assert_eq!(files(&world), before);

        root(&world).expect("POST", STATUS, &json!({"dry-run": false, "take-over": true}));
        for _ in 0..2 {
            let_pass(&world, 4 * DAY_MS);
            assert_eq!(maintain(&world, false).0, 200);
        }
        assert_eq!(files(&world), writer.needed(TABLE));
    }
}

#[test]
fn a_commit_of_another_catalog_in_a_hidden_metadata_folder_stops_maintenance() {
    for folder in ["a/_meta", "a/metadata/.files"] {
        let world = lake();
        old_table_with(&world, json!({"write.metadata.path": format!("s3://bucket/{folder}")}));
        let metadata = root(&world).load(TABLE).1["metadata"].to_string();
        let put = |name: &str| {
            let path = format!("/bucket/{folder}/{name}.metadata.json");
            root(&world).send("PUT", &path, metadata.as_bytes());
        };
        put("_copies/00008-a");
        assert_eq!(maintain(&world, true).0, 200);
        put("00008-b");
        assert_fails(maintain(&world, false), 400, "00008-b");
    }
}

#[test]
fn the_earlier_commits_of_an_imported_table_are_its_own() {
    let (primary, standby) = (lake(), other_site());
    let writer = old_table_with(&primary, json!({GRACE_PERIOD: "0"}));
    replicate(&primary, &standby);
    root(&standby).expect("POST", "import", &Value::Null);
    for key in keys(&standby).iter().filter(|key| key.starts_with(".iceberg/")) {
        root(&standby).send("DELETE", &format!("/bucket/{key}"), b"");
    }
    set_properties(&standby, TABLE, &json!({"failed-over": "true"}));
    for _ in 0..2 {
        let_pass(&standby, DAY_MS);
        assert_eq!(maintain(&standby, false).0, 200);
    }
    assert_eq!(files(&standby), writer.at(&standby).needed(TABLE));
}

#[test]
fn the_files_that_a_standby_has_imported_are_kept_until_it_imports_again() {
    let (primary, standby) = (lake(), other_site());
    let mut writer = old_table_with(&primary, json!({GRACE_PERIOD: "0"}));
    let is_needed = |key: &&String| !key.ends_with(".metadata.json");
    let imported = BTreeSet::from_iter(writer.needed(TABLE).iter().filter(is_needed).cloned());
    for is_current in [false, true] {
        replicate(&primary, &standby);
        root(&standby).expect("POST", "import", &Value::Null);
        replicate(&standby, &primary);
        writer.commit(TABLE, Overwrite);
        let_pass(&primary, DAY_MS);
        assert_eq!(maintain(&primary, false).0, 200);
        assert_eq!(imported.is_subset(&files(&primary)), !is_current);
    }
}

#[test]
fn a_failover_long_after_an_earlier_import_finds_no_other_catalog() {
    let (primary, standby) = (lake(), other_site());
    let mut writer = old_table_with(&primary, json!({GRACE_PERIOD: "0"}));
    for _ in 0..2 {
        replicate(&primary, &standby);
        for key in files(&standby).difference(&files(&primary)) {
            root(&standby).send("DELETE", &request_path(&format!("s3://bucket/{key}")), b"");
        }
        root(&standby).expect("POST", "import", &Value::Null);
        replicate(&standby, &primary);
        (0..4).for_each(|_| drop(writer.commit(TABLE, Overwrite)));
        let_pass(&primary, DAY_MS);
        assert_eq!(maintain(&primary, false).0, 200);
    }
    set_properties(&standby, TABLE, &json!({"failed-over": "true"}));
    assert_eq!(maintain(&standby, false).1["warning"], Value::Null);
    assert_eq!(maintain(&standby, false).0, 200);
}

#[test]
fn a_file_that_a_table_of_another_site_has_adopted_stays() {
    let (primary, standby) = (lake(), other_site());
    let writer = old_table_with(&primary, json!({GRACE_PERIOD: "0"}));
    replicate(&primary, &standby);
    root(&standby).expect("POST", "namespaces", &json!({"namespace": ["hr"]}));
    root(&standby).create("hr.b", None);
    writer.at(&standby).commit("hr.b", Adopt(&format!("s3://bucket/{FIRST_FILE}")));
    replicate(&standby, &primary);
    assert_eq!(maintain(&primary, false).1["last-run"]["files-kept-for-other-tables"], 1);
    assert!(root(&primary).purge(TABLE).0 == 204 && files(&primary).contains(FIRST_FILE));
}

#[test]
fn a_purge_leaves_a_table_that_another_catalog_commits_to() {
    let world = lake();
    old_table_with(&world, json!({}));
    commit_elsewhere(&world, "00008-a");
    let before = files(&world);
    assert_eq!((root(&world).purge(TABLE).0, files(&world)), (204, before));
}

#[test]
fn nothing_is_deleted_while_another_table_has_a_manifest_that_cannot_be_read() {
    let world = lake();
    let mut writer = old_table_with(&world, json!({GRACE_PERIOD: "0"}));
    root(&world).create("sales.b", Some("s3://bucket/b"));
    let commit =
        writer.prepare("sales.b", ("main", None), Adopt(&format!("s3://bucket/{FIRST_FILE}")));
    let manifest = root(&world).send("GET", "/bucket/b/metadata/7-m0.avro", b"").1;
    root(&world).send("PUT", "/bucket/b/metadata/7-m0.avro", &vec![7; manifest.len()]);
    root(&world).expect("POST", &table_path("sales.b"), &commit);
    let before = files(&world);
    assert_fails(maintain(&world, false), 400, "sales.b in bucket");
    assert!(before.is_subset(&files(&world)) && warning(&world, "sales.b").contains("7-m0.avro"));
    assert_eq!(snapshot_ids(&world), json!([6]), "the expiry goes on");

    root(&world).send("PUT", "/bucket/b/metadata/7-m0.avro", &manifest);
    let_pass(&world, 0);
    let run = maintain(&world, false).1["last-run"].take();
    assert_eq!(run["files-kept-for-other-tables"], 1);
    assert_eq!(files(&world), &writer.needed(TABLE) | &writer.needed("sales.b"));

    root(&world).expect("DELETE", &table_path("sales.b"), &Value::Null);
    let_pass(&world, 0);
    assert!(maintain(&world, false).0 == 200 && !files(&world).contains(FIRST_FILE));
}

#[test]
fn the_owner_of_an_encrypted_table_can_state_that_it_adopts_nothing() {
    let world = lake();
    let mut writer = Writer::new(&world);
    root(&world).create(TABLE, Some("s3://bucket/a"));
    root(&world).create("sales.b", Some("s3://bucket/b"));
    let commit = writer.prepare("sales.b", ("main", None), Append);
    root(&world).send("PUT", "/bucket/b/metadata/snap-1.avro", b"AGS1 and encrypted bytes");
    root(&world).expect("POST", &table_path("sales.b"), &commit);
    let has_files = || files(&world).iter().any(|key| key.starts_with("a/"));
    start_workers(&world);
    assert_eq!(root(&world).purge(TABLE).0, 204);
    let_pass(&world, 0);
    let property = "basalt.maintenance.skip-unreadable-manifests";
    assert!(has_files() && warning(&world, "sales.b").contains(property));

    set_properties(&world, "sales.b", &json!({property: "true"}));
    (0..2).for_each(|_| let_pass(&world, 0));
    assert!(!has_files() && warning(&world, "sales.b") == "null");
}

#[test]
fn the_worker_obeys_the_bucket_policy() {
    let insecure = json!({"Bool": {"aws:SecureTransport": "false"}});
    for (action, condition) in
        [("s3:DeleteObject", None), ("s3:PutObject", None), ("s3:DeleteObject", Some(insecure))]
    {
        let world = lake();
        old_table_with(&world, json!({GRACE_PERIOD: "0", "basalt.maintenance": "on"}));
        let mut deny = json!({"Effect": "Deny", "Principal": "*", "Action": action, "Resource": "arn:aws:s3:::bucket/a/*"});
        condition.iter().for_each(|condition| deny["Condition"] = condition.clone());
        let policy = json!({"Version": "2012-10-17", "Statement": [deny]}).to_string();
        assert!(root(&world).send("PUT", "/bucket?policy", policy.as_bytes()).0 < 300);
        let before = files(&world);
        start_workers(&world);
        let_pass(&world, 0);
        let is_stopped = (files(&world) == before, warning(&world, TABLE).contains(action));
        assert_eq!(is_stopped, (condition.is_none(), condition.is_none()), "{action}");
    }
}
