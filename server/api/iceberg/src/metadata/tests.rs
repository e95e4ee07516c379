//! The rules that Iceberg's own test suites do not reach, and damaged input.

use basalt_engine::sim::Prng;
use serde_json::{Value, json};

use super::*;
use crate::error::ErrorKind;

const NOW_MS: i64 = 1_700_000_000_000;

fn in_context(build: impl FnOnce(&Context<'_>) -> Result<Metadata>) -> Result<Metadata> {
    let uuid = "6ba7b810-9dad-11d1-80b4-00c04fd430c8".to_owned();
    build(&Context { now_ms: NOW_MS, uuid, default_location: &|_| "s3://lake/t".to_owned() })
}

fn creation(format: &str) -> Value {
    let list = json!({"type": "list", "element-id": 7, "element": "decimal(9, 2)", "element-required": false});
    json!({
        "name": "t",
        "properties": {"format-version": format},
        "schema": {"type": "struct", "identifier-field-ids": [5], "fields": [
            {"id": 9, "name": "prices", "type": list, "required": false},
            {"id": 5, "name": "at", "type": "timestamptz", "required": true},
        ]},
        "partition-spec": {"fields": [{"source-id": 5, "name": "day", "transform": "day"}]},
        "write-order": {"fields": [{"source-id": 5, "transform": "identity", "direction": "asc", "null-order": "nulls-last"}]},
        "view-version": {
            "version-id": 1, "timestamp-ms": NOW_MS, "schema-id": 0, "summary": {}, "default-namespace": ["a"],
            "representations": [{"type": "sql", "sql": "select 1", "dialect": "spark"}],
        },
    })
}

fn created(kind: Kind, request: &Value) -> Result<Bytes> {
    let request = parse(request.to_string().as_bytes(), "The request")?;
    Ok(in_context(|context| create(kind, &request, context))?.text)
}

fn updated(kind: Kind, text: &[u8], updates: &Value) -> Result<Bytes> {
    let request = parse(json!({"updates": updates}).to_string().as_bytes(), "The request")?;
    let base = Base { text, file: "s3://lake/t/metadata/0.json" };
    Ok(in_context(|context| commit(kind, Some(base), &request, context))?.text)
}

fn table_after(format: &str, updates: &Value) -> Result<Value> {
    let text = updated(Kind::Table, &created(Kind::Table, &creation(format))?, updates)?;
    parse(&text, "The result")
}

fn add_snapshot(id: i64, sequence: i64, first_row: i64, timestamp_ms: i64) -> Value {
    json!({"action": "add-snapshot", "snapshot": {
        "snapshot-id": id, "parent-snapshot-id": id - 1, "sequence-number": sequence, "timestamp-ms": timestamp_ms,
        "first-row-id": first_row, "added-rows": 10, "manifest-list": "s3://lake/t/m", "summary": {"operation": "append"},
    }})
}

fn set_ref(name: &str, id: i64) -> Value {
    json!({"action": "set-snapshot-ref", "ref-name": name, "type": "branch", "snapshot-id": id, "max-ref-age-ms": null})
}

fn every_table_update() -> Value {
    let file = json!({"snapshot-id": 1, "statistics-path": "s3://lake/t/s", "file-size-in-bytes": 1, "file-footer-size-in-bytes": 1, "blob-metadata": []});
    let key = |id| json!({"action": "add-encryption-key", "encryption-key": {"key-id": id, "encrypted-key-metadata": "AA=="}});
    json!([
        {"action": "upgrade-format-version", "format-version": 3},
        {"action": "add-schema", "schema": {"type": "struct", "fields": [{"id": 4, "name": "n", "type": "long", "required": true}]}},
        {"action": "set-current-schema", "schema-id": -1},
        {"action": "add-spec", "spec": {"fields": [{"source-id": 4, "name": "b", "transform": "bucket[8]"}]}},
        {"action": "set-default-spec", "spec-id": -1},
        {"action": "add-sort-order", "sort-order": {"fields": []}},
        {"action": "set-default-sort-order", "sort-order-id": -1},
        {"action": "remove-schemas", "schema-ids": [0]},
        {"action": "remove-partition-specs", "spec-ids": [0]},
        add_snapshot(1, 1, 0, NOW_MS), add_snapshot(2, 2, 10, NOW_MS), set_ref("main", 1), set_ref("old", 2), set_ref("x", 1),
        {"action": "set-statistics", "statistics": file},
        {"action": "set-partition-statistics", "partition-statistics": file},
        {"action": "remove-statistics", "snapshot-id": 1},
        {"action": "remove-snapshots", "snapshot-ids": [2]},
        {"action": "remove-snapshot-ref", "ref-name": "x"},
        key("a"), key("b"), {"action": "remove-encryption-key", "key-id": "a"},
        {"action": "set-properties", "updates": {"a": "1"}},
        {"action": "remove-properties", "removals": ["write.parquet.compression-codec"]},
        {"action": "set-location", "location": "s3://lake/u/"},
    ])
}

#[test]
fn a_new_table_numbers_its_columns_level_by_level() {
    let table = table_after("1", &json!([])).expect("valid");
    let fields = &table["schema"]["fields"];
    assert_eq!([&fields[0]["id"], &fields[1]["id"], &fields[0]["type"]["element-id"]], [1, 2, 3]);
    assert_eq!(table["schema"]["identifier-field-ids"], json!([2]));
    assert_eq!(
        table["partition-spec"],
        json!([{"source-id": 2, "field-id": 1000, "name": "day", "transform": "day"}])
    );
    assert_eq!(
        [&table["last-column-id"], &table["default-sort-order-id"], &table["current-snapshot-id"]],
        [3, 1, -1]
    );
}

#[test]
fn every_update_applies() {
    let table = table_after("2", &every_table_update()).expect("valid");
    let numbers = [
        "current-schema-id",
        "default-spec-id",
        "last-partition-id",
        "default-sort-order-id",
        "next-row-id",
    ];
    assert_eq!(numbers.map(|name| &table[name]), [1, 1, 1001, 0, 20]);
    let lists = [
        "schemas",
        "partition-specs",
        "snapshots",
        "statistics",
        "partition-statistics",
        "encryption-keys",
    ];
    assert_eq!(
        lists.map(|name| table[name].as_array().map(Vec::len)),
        [1, 1, 1, 0, 1, 1].map(Some)
    );
    assert_eq!(table["refs"], json!({"main": {"snapshot-id": 1, "type": "branch"}}));
    assert_eq!(
        [&table["location"], &table["properties"]],
        [&json!("s3://lake/u"), &json!({"a": "1"})]
    );
}

#[test]
fn stale_numbers_are_conflicts_and_nonsense_is_a_bad_request() {
    let after_one = |update: Value| {
        table_after("3", &json!([add_snapshot(1, 1, 0, NOW_MS), update])).map_err(|it| it.kind)
    };
    for stale in [add_snapshot(2, 1, 10, NOW_MS), add_snapshot(2, 2, 9, NOW_MS)] {
        assert_eq!(after_one(stale), Err(ErrorKind::CommitFailed));
    }
    for wrong in [
        add_snapshot(1, 2, 10, NOW_MS),
        add_snapshot(2, 2, i64::MAX, NOW_MS),
        add_snapshot(2, 2, 10, NOW_MS * 1000),
        set_ref("main", 9),
        json!({"action": "upgrade-format-version", "format-version": 2}),
        json!({"action": "set-current-schema", "schema-id": 4}),
        json!({"action": "remove-schemas", "schema-ids": [0]}),
        json!({"action": "add-spec", "spec": {"fields": [{"source-id": 2, "name": "t", "transform": "truncate[4]"}]}}),
        json!({"action": "assign-uuid", "uuid": "00000000-9dad-11d1-80b4-00c04fd430c8"}),
        json!({"action": "compact"}),
        json!({"action": "add-spec", "spec": {"fields": [{"source-id": 2, "name": "prices", "transform": "day"}]}}),
        json!({"action": "add-spec", "spec": {"fields": [{"source-id": 3, "name": "p", "transform": "identity"}]}}),
        json!({"action": "set-statistics", "statistics": {"snapshot-id": 1, "statistics-path": "s", "file-size-in-bytes": 1}}),
    ] {
        assert_eq!(after_one(wrong.clone()), Err(ErrorKind::BadRequest), "{wrong}");
    }
}

#[test]
fn the_snapshot_log_stays_in_order_and_has_no_gaps() {
    let mut text = created(Kind::Table, &creation("2")).expect("valid");
    for (id, offset_ms) in [(1, 600_000), (2, -600_000), (3, 700_000)] {
        let updates = json!([add_snapshot(id, id, 0, NOW_MS + offset_ms), set_ref("main", id)]);
        text = updated(Kind::Table, &text, &updates).expect("valid");
    }
    let log = |text: &[u8], field: &str| {
        let table: Value = parse(text, "The result").expect("valid");
        Vec::from_iter(
            table["snapshot-log"]
                .as_array()
                .expect("a list")
                .iter()
                .filter_map(|entry| entry[field].as_i64()),
        )
    };
    assert_eq!(log(&text, "timestamp-ms"), [600_000, 600_000, 700_000].map(|ms| NOW_MS + ms));
    let text =
        updated(Kind::Table, &text, &json!([{"action": "remove-snapshots", "snapshot-ids": [2]}]))
            .expect("valid");
    assert_eq!(log(&text, "snapshot-id"), [3]);
}

#[test]
fn an_early_file_keeps_its_unknown_fields_exactly() {
    let unknown = r#""x":[1e400,123456789012345678901234567890,null]"#;
    let text = format!(
        r#"{{"format-version":1,"table-uuid":"u","location":"s3://lake/t","last-updated-ms":1,"last-column-id":1,{unknown},
        "schema":{{"type":"struct","fields":[{{"id":1,"name":"a","type":"int","required":true,"y":2}}]}},
        "partition-spec":[{{"name":"a","transform":"identity","source-id":1}}],"current-snapshot-id":4,
        "snapshots":[{{"snapshot-id":4,"timestamp-ms":1,"manifests":[],{unknown}}}]}}"#
    );
    let text = updated(
        Kind::Table,
        text.as_bytes(),
        &json!([{"action": "upgrade-format-version", "format-version": 2}]),
    );
    let text = String::from_utf8(text.expect("valid").into()).expect("JSON");
    assert_eq!(text.matches(unknown).count(), 2, "{text}");
    for part in [r#""y":2"#, r#""last-partition-id":1000"#, r#""main":{"snapshot-id":4"#] {
        assert!(text.contains(part), "{part} in {text}");
    }
}

#[test]
fn a_view_keeps_its_current_version_and_the_newest_others() {
    let mut text = created(Kind::View, &creation("2")).expect("valid");
    for number in 0..12 {
        let mut version = creation("2")["view-version"].take();
        version["summary"]["number"] = number.to_string().into();
        text = updated(
            Kind::View,
            &text,
            &json!([{"action": "add-view-version", "view-version": version}]),
        )
        .expect("valid");
    }
    let view: Value = parse(&text, "The result").expect("valid");
    let ids =
        view["versions"].as_array().expect("a list").iter().map(|it| it["version-id"].clone());
    assert_eq!(Value::from_iter(ids), json!([1, 5, 6, 7, 8, 9, 10, 11, 12, 13]));
}

/// Replaces one value somewhere in `value`.
fn damage(value: &mut Value, prng: &mut Prng) {
    let mut children: Vec<&mut Value> = match value {
        Value::Array(items) => items.iter_mut().collect(),
        Value::Object(fields) => fields.values_mut().collect(),
        _ => Vec::new(),
    };
    if !children.is_empty() && prng.index(8) > 0 {
        let index = prng.index(children.len());
        return damage(children[index], prng);
    }
    let values = json!([
        null,
        true,
        -1,
        0,
        i32::MAX,
        i64::MAX,
        i64::MIN,
        "",
        "list",
        "map",
        "struct",
        [],
        [1],
        {}
    ]);
    *value = values[prng.index(14)].clone();
}

#[test]
fn damaged_input_is_refused_or_gives_metadata_that_can_be_read() {
    let (mut prng, mut accepted) = (Prng::new(1), 0);
    for _ in 0..5000 {
        let (mut request, mut updates) = (creation("2"), every_table_update());
        let kind = [Kind::Table, Kind::Table, Kind::View][prng.index(3)];
        if kind == Kind::View {
            updates =
                json!([{"action": "add-view-version", "view-version": request["view-version"]}]);
        }
        let stage = prng.index(3);
        if stage < 2 {
            damage([&mut request, &mut updates][stage], &mut prng);
        }
        let Ok(mut text) = created(kind, &request) else { continue };
        if stage == 2 {
            let mut file = parse(&text, "The result").expect("valid");
            damage(&mut file, &mut prng);
            text = file.to_string().into();
        }
        if let Ok(text) = updated(kind, &text, &updates) {
            inspect(kind, text).expect("what was written can be read");
            accepted += 1;
        }
    }
    assert!(accepted > 100, "{accepted}");
}
