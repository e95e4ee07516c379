//! Table maintenance deletes in two steps, and retains a state from the time when it was replaced.

use basalt_fixture::iceberg::engine::Change::{Adopt, Append, Overwrite};
use basalt_fixture::iceberg::table_path;
use basalt_fixture::requests::content_md5;
use basalt_fixture::world::World;
use basalt_store::DAY_MS;
use serde_json::{Value, json};

use crate::maintenance::{
    GRACE_PERIOD, HOUR_MS, STATUS, TABLE, maintain, old_table_with, snapshot_ids,
};
use crate::writer::{
    Writer, expire_everything, files, let_pass, put_all, set_properties, start_workers,
};
use crate::{Reply, assert_fails, lake, root};

/// Returns the table's status.
#[track_caller]
fn maintain_after(world: &World, ms: u64) -> Value {
    let_pass(world, ms);
    root(world).expect("POST", STATUS, &json!({"dry-run": false}))
}

fn restore(world: &World, request: &Value) -> Reply {
    root(world).call("POST", &format!("{STATUS}/restore"), request)
}

fn set_ref(world: &World, (name, kind): (&str, &str), id: i64, mut update: Value) {
    (update["action"], update["ref-name"]) = ("set-snapshot-ref".into(), name.into());
    (update["type"], update["snapshot-id"]) = (kind.into(), id.into());
    assert_eq!(root(world).update(TABLE, &update).0, 200);
}

#[test]
fn files_stay_for_three_days_after_they_became_unreferenced() {
    let world = lake();
    let writer = old_table_with(&world, json!({}));
    put_all(&world, &["a/data/orphan.parquet"]);
    let before = files(&world);
    let first = maintain_after(&world, 4 * DAY_MS);
    assert_eq!((snapshot_ids(&world), &first["pending"]["snapshots"]), (json!([6]), &json!(5)));
    maintain_after(&world, 0);
    let early = maintain_after(&world, 3 * DAY_MS - HOUR_MS);
    assert!(before.is_subset(&files(&world)));

    let due = maintain_after(&world, HOUR_MS);
    assert_eq!(files(&world), writer.needed(TABLE));
    assert_eq!(due["total"], early["pending"]);
    assert_eq!((&due["pending"]["files"], &due["next-deletion-ms"]), (&json!(0), &Value::Null));
}

#[test]
fn an_object_that_is_written_again_or_committed_meanwhile_stays() {
    let world = lake();
    let mut writer = old_table_with(&world, json!({}));
    let late = put_all(&world, &["a/data/again.parquet", "a/data/late.parquet"]);
    maintain_after(&world, 4 * DAY_MS);
    let_pass(&world, 2 * DAY_MS);
    put_all(&world, &["a/data/again.parquet"]);
    writer.commit(TABLE, Adopt("s3://bucket/a/data/late.parquet"));
    assert!(maintain_after(&world, 2 * DAY_MS)["total"]["files"].as_u64() > Some(0));
    assert!(late.is_subset(&files(&world)));
}

#[test]
fn one_request_brings_an_expired_snapshot_back_until_its_files_are_deleted() {
    let world = lake();
    let writer =
        old_table_with(&world, json!({"write.metadata.delete-after-commit.enabled": "true"}));
    maintain_after(&world, 0);
    (0..4).for_each(|_| set_properties(&world, TABLE, &json!({"a": "b"})));
    let listed = root(&world).expect("GET", &format!("{STATUS}/expired"), &Value::Null);
    let listed = listed["snapshots"].as_array().expect("a list").iter();
    let mut ids = Vec::from_iter(listed.map(|it| it["snapshot-id"].as_i64().expect("an ID")));
    ids.sort_unstable();
    assert_eq!(ids, [1, 2, 3, 4, 5]);

    let_pass(&world, 2 * DAY_MS);
    assert_eq!(restore(&world, &json!({"snapshot-id": 2})).1["tag"], "restored-2");
    assert_eq!(restore(&world, &json!({"snapshot-id": 3, "make-current": true})).0, 200);
    assert_eq!(root(&world).load(TABLE).1["metadata"]["current-snapshot-id"], 3);
    for _ in 0..3 {
        maintain_after(&world, 4 * DAY_MS);
    }
    assert_eq!(snapshot_ids(&world), json!([3, 2]));
    assert_eq!(files(&world), writer.needed(TABLE));
    assert!(files(&world).contains("a/metadata/3.stats"));
    assert_fails(restore(&world, &json!({"snapshot-id": 4})), 400, "within the grace period");
}

#[test]
fn a_snapshot_that_lacks_a_file_is_not_restored() {
    let world = lake();
    old_table_with(&world, json!({}));
    maintain_after(&world, 0);
    root(&world).send("DELETE", "/bucket/a/data/day%3Da%252Fb/1.parquet", b"");
    assert_fails(
        restore(&world, &json!({"snapshot-id": 2})),
        400,
        "1.parquet, which does not exist",
    );
}

#[test]
fn the_adopted_files_of_a_snapshot_stay_while_it_can_be_restored() {
    let world = lake();
    let mut writer = old_table_with(&world, json!({GRACE_PERIOD: (10 * DAY_MS).to_string()}));
    let adopted = put_all(&world, &["raw/a.parquet"]);
    writer.commit(TABLE, Adopt("s3://bucket/raw/a.parquet"));
    writer.commit(TABLE, Overwrite);
    maintain_after(&world, DAY_MS);
    start_workers(&world);
    expire_everything(&world, "bucket");
    let_pass(&world, DAY_MS);
    assert!(adopted.is_subset(&files(&world)));
    maintain_after(&world, 10 * DAY_MS);
    [0, DAY_MS].into_iter().for_each(|ms| let_pass(&world, ms));
    assert!(adopted.is_disjoint(&files(&world)));
}

#[test]
fn a_purge_does_not_wait_and_a_drop_leaves_no_marks() {
    let world = lake();
    let foreign = put_all(&world, &["a/README"]);
    old_table_with(&world, json!({}));
    maintain_after(&world, 0);
    assert_eq!((root(&world).purge(TABLE).0, files(&world)), (204, foreign));

    old_table_with(&world, json!({}));
    maintain_after(&world, 0);
    let batches = || {
        let store = world.store.clone();
        world.simulation.block_on(&world.runtime, async move {
            let bucket = store.buckets().get("bucket").await.expect("it exists");
            let page = store.catalog_records().list(&bucket, ("unreferenced/", None), 9).await;
            page.expect("its records").records.len()
        })
    };
    start_workers(&world);
    let_pass(&world, 0);
    assert_eq!(batches(), 2);
    root(&world).expect("DELETE", &table_path(TABLE), &Value::Null);
    let before = files(&world);
    start_workers(&world);
    let_pass(&world, 0);
    assert_eq!((batches(), files(&world)), (0, before));
}

#[test]
fn a_commit_that_names_a_deleted_file_is_refused() {
    for is_list_deleted in [false, true] {
        let world = lake();
        let mut writer = old_table_with(&world, json!({}));
        put_all(&world, &["a/data/slow.parquet"]);
        let mut prepare =
            || writer.prepare(TABLE, ("main", None), Adopt("s3://bucket/a/data/slow.parquet"));
        let early = is_list_deleted.then(&mut prepare);
        for _ in 0..2 {
            maintain_after(&world, 4 * DAY_MS);
        }
        let commit = root(&world).call("POST", &table_path(TABLE), &early.unwrap_or_else(prepare));
        assert_fails(commit, 400, "which does not exist");
    }
}

#[test]
fn a_state_is_retained_from_the_time_when_it_was_replaced() {
    type Replace = fn(&World, &mut Writer<'_>);
    let none = || json!({});
    let cases: [(Replace, i64); 4] = [
        (|_, writer| drop(writer.commit(TABLE, Overwrite)), 3),
        (|world, _| set_ref(world, ("main", "branch"), 1, json!({})), 3),
        (|world, _| set_ref(world, ("v1", "tag"), 3, json!({})), 2),
        (
            |world, _| {
                drop(
                    root(world)
                        .update(TABLE, &json!({"action": "remove-snapshot-ref", "ref-name": "v1"})),
                )
            },
            2,
        ),
    ];
    for (number, (replace, replaced)) in cases.into_iter().enumerate() {
        let world = lake();
        root(&world).create(TABLE, None);
        let mut writer = Writer::new(&world);
        (0..3).for_each(|_| drop(writer.commit(TABLE, Append)));
        set_ref(&world, ("v1", "tag"), 2, none());
        let_pass(&world, 30 * DAY_MS);
        replace(&world, &mut writer);
        let is_retained = [4 * DAY_MS, 2 * DAY_MS].map(|ms| {
            maintain_after(&world, ms);
            snapshot_ids(&world).as_array().expect("IDs").contains(&json!(replaced))
        });
        assert_eq!(is_retained, [true, false], "case {number}");
    }
}

#[test]
fn a_commit_that_leaves_out_a_branchs_limits_does_not_shorten_them() {
    let world = lake();
    let mut writer = old_table_with(&world, json!({}));
    set_ref(&world, ("main", "branch"), 6, json!({"min-snapshots-to-keep": 4}));
    writer.commit(TABLE, Append);
    maintain_after(&world, DAY_MS);
    assert_eq!(snapshot_ids(&world), json!([4, 5, 6, 7]));
    set_ref(&world, ("main", "branch"), 7, json!({"min-snapshots-to-keep": 1}));
    assert_eq!((maintain(&world, false).0, snapshot_ids(&world)), (200, json!([7])));
}

#[test]
fn a_history_that_a_rollback_leaves_stays_by_the_limit_of_its_branch() {
    for (of_main, days) in [(json!({"max-snapshot-age-ms": 30 * DAY_MS}), 30), (json!({}), 5)] {
        let world = lake();
        root(&world).create(TABLE, None);
        let mut writer = Writer::new(&world);
        (0..4).for_each(|_| drop(writer.commit(TABLE, Append)));
        set_ref(&world, ("main", "branch"), 4, of_main);
        set_ref(&world, ("scratch", "branch"), 3, json!({"max-snapshot-age-ms": HOUR_MS}));
        set_ref(&world, ("main", "branch"), 1, json!({}));
        maintain_after(&world, (days - 1) * DAY_MS);
        assert_eq!(snapshot_ids(&world), json!([1, 2, 3, 4]));
        maintain_after(&world, 2 * DAY_MS);
        assert_eq!(snapshot_ids(&world), json!([1, 3]));
    }
}

#[test]
fn an_earlier_metadata_file_is_not_registered_once_its_state_has_lost_files() {
    let world = lake();
    let mut writer = old_table_with(&world, json!({GRACE_PERIOD: "0"}));
    let earlier = root(&world).load(TABLE).1["metadata-location"].take();
    writer.commit(TABLE, Overwrite);
    maintain_after(&world, DAY_MS);
    let request = json!({"name": "a", "metadata-location": earlier, "overwrite": true});
    for _ in 0..2 {
        let registered = root(&world).call("POST", "namespaces/sales/register", &request);
        assert_fails(registered, 400, "which does not exist");
        root(&world).call("DELETE", &table_path(TABLE), &Value::Null);
    }
}

#[test]
fn the_export_keeps_its_versions_and_a_commit_does_not_list_their_markers() {
    let world = lake();
    let versioning = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    assert_eq!(root(&world).send("PUT", "/bucket?versioning", versioning).0, 200);
    old_table_with(&world, json!({"write.metadata.delete-after-commit.enabled": "true"}));
    let history = root(&world).ask("GET", "/bucket?versions&prefix=.iceberg/", &[], b"");
    assert!(history.elements("DeleteMarker").len() > 3);
    let (record, _) = history.elements("Key")[0].rsplit_once('-').expect("a number");
    let requests = || {
        let_pass(&world, 0);
        world.store.test_mailbox().requests.take();
        set_properties(&world, TABLE, &json!({"a": "b"}));
        root(&world).expect("POST", "export", &Value::Null);
        world.store.test_mailbox().requests.take().values().sum::<usize>()
    };
    let early = [requests(), requests()][1];
    for page in 0..10 {
        let key =
            |number| format!("<Object><Key>{record}-{page:010}{number:010}.json</Key></Object>");
        let body = format!("<Delete>{}</Delete>", String::from_iter((0..1000).map(key)));
        let headers = [("content-md5", &content_md5(body.as_bytes())[..])];
        assert_eq!(
            root(&world).ask("POST", "/bucket?delete", &headers, body.as_bytes()).status,
            200
        );
    }
    let late = [requests(), requests()][1];
    assert_eq!(late, early, "requests to drives");
}
