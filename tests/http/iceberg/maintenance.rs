//! Table maintenance: what it deletes, when it refuses, and what it reports.

use std::time::Duration;

use basalt_fixture::iceberg::engine::Change::{Append, Overwrite};
use basalt_fixture::iceberg::engine::request_path;
use basalt_fixture::iceberg::{CATALOG, table_path};
use basalt_fixture::world::World;
use basalt_store::DAY_MS;
use serde_json::{Value, json};

use crate::writer::{Writer, files, let_pass, put_all, set_properties, start_workers};
use crate::{Reply, assert_fails, lake, root};

pub(crate) const TABLE: &str = "sales.a";
pub(crate) const STATUS: &str = "namespaces/sales/tables/a/maintenance";
pub(crate) const GRACE_PERIOD: &str = "basalt.maintenance.grace-period-ms";
pub(crate) const HOUR_MS: u64 = DAY_MS / 24;

/// An [`old_table_with`] no grace period.
fn old_table(world: &World) -> Writer<'_> {
    old_table_with(world, json!({GRACE_PERIOD: "0"}))
}

/// Six snapshots, all past the retention of an hour. The third and the fifth replace all data.
pub(crate) fn old_table_with(world: &World, mut properties: Value) -> Writer<'_> {
    root(world).create(TABLE, Some("s3://bucket/a"));
    properties["history.expire.max-snapshot-age-ms"] = HOUR_MS.to_string().into();
    properties["write.metadata.previous-versions-max"] = "2".into();
    set_properties(world, TABLE, &properties);
    let mut writer = Writer::new(world);
    for change in [Append, Append, Overwrite, Append, Overwrite, Append] {
        writer.commit(TABLE, change);
    }
    let_pass(world, 2 * HOUR_MS);
    writer
}

pub(crate) fn maintain(world: &World, is_dry_run: bool) -> Reply {
    root(world).call("POST", STATUS, &json!({"dry-run": is_dry_run}))
}

pub(crate) fn snapshot_ids(world: &World) -> Value {
    let table = root(world).load(TABLE).1;
    let snapshots = table["metadata"]["snapshots"].as_array().expect("snapshots");
    snapshots.iter().map(|snapshot| snapshot["snapshot-id"].clone()).collect()
}

fn stored_bytes(world: &World) -> u64 {
    let listing = root(world).ask("GET", "/bucket?prefix=a/", &[], b"");
    listing.elements("Size").iter().map(|size| size.parse::<u64>().expect("a size")).sum()
}

#[test]
fn maintenance_keeps_branches_and_tags_and_deletes_the_files_of_expired_snapshots() {
    let world = lake();
    let mut writer = old_table(&world);
    let tag =
        json!({"action": "set-snapshot-ref", "ref-name": "v1", "type": "tag", "snapshot-id": 1});
    root(&world).update(TABLE, &tag);
    let branch = writer.prepare(TABLE, ("audit", Some(3)), Append);
    root(&world).expect("POST", &table_path(TABLE), &branch);
    let_pass(&world, 2 * HOUR_MS);
    let before = files(&world);

    let dry = maintain(&world, true).1;
    assert_eq!((files(&world), &dry["total"]["files"]), (before.clone(), &json!(0)));
    let real = maintain(&world, false).1;
    assert_eq!(snapshot_ids(&world), json!([1, 6, 7]));
    // The commit has pushed one more metadata file out of the log. The next run deletes it.
    let deleted = before.difference(&files(&world)).count();
    assert_eq!(real["total"]["files"], deleted);
    assert_eq!(real["last-run"]["freed"], dry["last-run"]["freed"]);
    let bytes = stored_bytes(&world);
    let last = maintain(&world, false).1;
    assert_eq!(last["last-run"]["freed"]["bytes"], bytes - stored_bytes(&world));
    assert_eq!(files(&world), writer.needed(TABLE));
}

#[test]
fn the_next_run_finishes_the_deletions_of_one_that_was_interrupted() {
    let mut interrupted = 0;
    for step in 1.. {
        let world = lake();
        // With a foreign file in the table's location, nothing there counts as an orphan.
        let foreign = put_all(&world, &["a/README"]);
        let writer = old_table(&world);
        world.delay_requests(Duration::from_millis(1));
        let (path, body) = (format!("{CATALOG}/{STATUS}"), br#"{"dry-run":false}"#);
        let pipe = root(&world).begin("POST", &path, body);
        world.simulation.run_for(Duration::from_millis(8) * step);
        if pipe.peek(|response| !response.is_empty()) {
            break;
        }
        pipe.close();
        world.simulation.run_for(Duration::from_secs(1));
        let has_list = files(&world).contains("a/metadata/snap-1.avro");
        interrupted += u32::from(snapshot_ids(&world) == json!([6]) && has_list);
        assert_eq!([(); 2].map(|()| maintain(&world, false).0), [200; 2]);
        assert_eq!(files(&world), &writer.needed(TABLE) | &foreign, "step {step}");
    }
    assert!(interrupted > 1, "{interrupted} runs were interrupted after their commit");
}

#[test]
fn maintenance_is_off_until_a_table_or_its_bucket_turns_it_on() {
    let world = lake();
    let (writer, runner) = (old_table(&world), start_workers(&world));
    let mut kept = put_all(&world, &["a/README", "a/data/notes.txt", "a/other/x.parquet"]);
    put_all(&world, &["a/data/orphan.parquet", "a/metadata/orphan.avro"]);
    let before = files(&world);
    let_pass(&world, 4 * DAY_MS);
    root(&world).expect("POST", "maintenance", &json!({"mode": "dry-run"}));
    let_pass(&world, 0);
    let status = root(&world).expect("GET", STATUS, &Value::Null);
    assert_eq!((files(&world), &status["last-run"]["freed"]["snapshots"]), (before, &json!(5)));

    root(&world).expect("POST", "maintenance", &json!({"mode": "on"}));
    set_properties(&world, TABLE, &json!({"basalt.maintenance": "off"}));
    let_pass(&world, 0);
    assert_eq!(snapshot_ids(&world), json!([1, 2, 3, 4, 5, 6]));
    kept.extend(put_all(&world, &["a/data/being-written.parquet"]));
    root(&world)
        .update(TABLE, &json!({"action": "remove-properties", "removals": ["basalt.maintenance"]}));
    let_pass(&world, 0);
    let_pass(&world, DAY_MS);
    assert_eq!(files(&world), &writer.needed(TABLE) | &kept);

    let_pass(&world, 0);
    let total = root(&world).expect("GET", "maintenance", &Value::Null)["total"].take();
    let gauges = runner.statuses().into_iter().flat_map(|worker| worker.gauges);
    let values = Value::from_iter(gauges.map(|gauge| gauge.value));
    assert_eq!(values, json!([5, total["files"], total["bytes"], 0]));
}

#[test]
fn the_file_of_a_failed_last_commit_is_deleted_as_an_orphan() {
    let world = lake();
    let first = root(&world).create(TABLE, Some("s3://bucket/a"))["metadata-location"].take();
    set_properties(&world, TABLE, &json!({"lost": "true"}));
    // The entry returns to the first file. The second appears once that registration retains nothing.
    let second = root(&world).load(TABLE).1["metadata-location"].take();
    let second = request_path(second.as_str().unwrap());
    let content = root(&world).send("GET", &second, b"").1;
    let request = json!({"name": "a", "metadata-location": first, "overwrite": true});
    root(&world).expect("POST", "namespaces/sales/register", &request);
    root(&world).send("DELETE", &second, b"");
    let_pass(&world, 6 * DAY_MS);
    root(&world).send("PUT", &second, &content);
    let remaining = [0, 4 * DAY_MS, 4 * DAY_MS].map(|ms| {
        let_pass(&world, ms);
        (maintain(&world, false).0, files(&world).len())
    });
    assert_eq!(remaining, [(200, 2), (200, 2), (200, 1)]);
}

#[test]
fn the_former_metadata_file_can_be_registered_again_after_commits_to_the_registered_state() {
    let world = lake();
    let first = root(&world).create(TABLE, Some("s3://bucket/a"))["metadata-location"].take();
    let month = json!({"history.expire.max-snapshot-age-ms": (30 * DAY_MS).to_string()});
    set_properties(&world, TABLE, &month);
    let former = root(&world).load(TABLE).1["metadata-location"].take();
    let register = |file: &Value| {
        let request = json!({"name": "a", "metadata-location": file, "overwrite": true});
        root(&world).expect("POST", "namespaces/sales/register", &request);
    };
    register(&first);
    set_properties(&world, TABLE, &json!({"later": "true"}));
    for _ in 0..3 {
        let_pass(&world, 9 * DAY_MS);
        assert_eq!(maintain(&world, false).0, 200);
    }
    register(&former);
}

#[test]
fn the_state_that_a_registration_has_replaced_is_deleted_after_its_retention() {
    let world = lake();
    let first = root(&world).create(TABLE, Some("s3://bucket/a"))["metadata-location"].take();
    set_properties(&world, TABLE, &json!({"lost": "true"}));
    let request = json!({"name": "a", "metadata-location": first, "overwrite": true});
    root(&world).expect("POST", "namespaces/sales/register", &request);
    // The replaced state is retained for five days, and the grace period follows.
    let remaining = [4 * DAY_MS, 4 * DAY_MS, 4 * DAY_MS].map(|ms| {
        let_pass(&world, ms);
        (maintain(&world, false).0, files(&world).len())
    });
    assert_eq!(remaining, [(200, 2), (200, 2), (200, 1)]);
}

#[test]
fn maintenance_changes_nothing_unless_it_can_read_every_manifest() {
    const BLOCK_END: &[u8] = b"0123456789abcdef";
    type Damage = fn(Vec<u8>) -> Option<Vec<u8>>;
    fn last_block(file: &[u8]) -> usize {
        let before = &file[..file.len() - 1];
        before.windows(16).rposition(|it| it == BLOCK_END).expect("two blocks") + 16
    }
    let with_uncounted_record: Damage = |mut file| {
        let count = last_block(&file);
        file[count] = 0;
        Some(file)
    };
    let cases: [(&str, Damage, &str); 6] = [
        ("snap-6.avro", |_| None, "does not exist"),
        ("2-m0.avro", |_| None, "does not exist"),
        ("snap-6.avro", |_| Some(b"PAR1 another format".to_vec()), "not valid Avro"),
        ("5-m0.avro", |file| Some(vec![7; file.len()]), "not valid Avro"),
        ("5-m0.avro", |file| Some(file[..last_block(&file)].to_vec()), "truncated"),
        ("5-m0.avro", with_uncounted_record, "other records than it says"),
    ];
    for (name, damage, reason) in cases {
        let world = lake();
        old_table(&world);
        let (client, path) = (root(&world), format!("/bucket/a/metadata/{name}"));
        match damage(client.send("GET", &path, b"").1) {
            Some(file) => client.send("PUT", &path, &file),
            None => client.send("DELETE", &path, b""),
        };
        set_properties(&world, TABLE, &json!({"basalt.maintenance": "on"}));
        let before = files(&world);
        assert_fails(maintain(&world, false), 400, reason);
        assert_eq!(files(&world), before);
        let warnings = client.expect("GET", "maintenance", &Value::Null)["warnings"].to_string();
        assert!(warnings.contains(name), "{warnings}");
    }
}

#[test]
fn maintenance_refuses_shared_files_and_invalid_settings() {
    let world = lake();
    old_table(&world);
    for (name, value, reason) in [
        ("basalt.maintenance", "true", "on, off or dry-run"),
        ("basalt.maintenance.orphan-age-ms", "5", "at least"),
        (GRACE_PERIOD, "3d", "whole number"),
        ("basalt.maintenance.enabled", "on", "unknown"),
    ] {
        let update = json!({"action": "set-properties", "updates": {name: value}});
        assert_fails(root(&world).update(TABLE, &update), 400, reason);
    }
    for body in [json!({}), json!({"dryrun": true})] {
        assert_fails(root(&world).call("POST", STATUS, &body), 400, "dry-run");
    }
    for (name, value) in [("history.expire.min-snapshots-to-keep", "all"), ("gc.enabled", "false")]
    {
        set_properties(&world, TABLE, &json!({name: value}));
        let before = files(&world);
        assert_fails(maintain(&world, false), 400, name);
        assert_eq!(files(&world), before);
        root(&world).update(TABLE, &json!({"action": "remove-properties", "removals": [name]}));
    }
}

#[test]
fn a_snapshot_cannot_follow_one_that_has_expired_meanwhile() {
    let world = lake();
    let late = old_table(&world).prepare(TABLE, ("late", Some(2)), Append);
    assert_eq!(maintain(&world, false).0, 200);
    assert_fails(root(&world).call("POST", &table_path(TABLE), &late), 409, "has expired");
}

#[test]
#[ignore = "slow"]
fn with_a_days_retention_day_30_costs_what_day_2_does() {
    assert_steady_from_day(2, json!({"basalt.maintenance.grace-period-ms": "0"}));
}

#[test]
#[ignore = "slow"]
fn with_the_default_grace_period_day_30_costs_what_day_6_does() {
    assert_steady_from_day(6, json!({}));
}

/// `first_day` is the day of the first file deletions, after the retention and the grace period.
fn assert_steady_from_day(first_day: usize, mut properties: Value) {
    let world = lake();
    start_workers(&world);
    root(&world).create(TABLE, Some("s3://bucket/a"));
    properties["basalt.maintenance"] = "on".into();
    properties["history.expire.max-snapshot-age-ms"] = DAY_MS.to_string().into();
    properties["write.metadata.previous-versions-max"] = "5".into();
    set_properties(&world, TABLE, &properties);
    let mut writer = Writer::new(&world);
    writer.last_id = 1000;
    let mut day = || {
        for change in [Overwrite, Append, Append, Append, Append, Append] {
            writer.commit(TABLE, change);
            let_pass(&world, 4 * HOUR_MS);
        }
        let bytes = root(&world).load(TABLE).1["metadata"].to_string().len();
        (bytes, files(&world).len())
    };
    let days = Vec::from_iter((1..=30).map(|_| day()));
    // Sequence numbers have gained a digit.
    assert!(days[29].0 < days[1].0 + 20 && days[29].1 == days[first_day - 1].1, "{days:?}");
    assert!(writer.needed(TABLE).is_subset(&files(&world)));
}
