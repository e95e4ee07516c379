//! Tables with many snapshots: smaller loads, compressed files, limits and memory.

use std::time::Duration;

use basalt_fixture::admin::{self, ROOT};
use basalt_fixture::iceberg::{CATALOG, append, table_path};
use basalt_fixture::world::{Response, World};
use basalt_s3::testing::Pipe;
use serde_json::{Value, json};

use crate::{assert_fails, lake, path_of, root};

const TABLE: &str = "sales.a";

/// Registers the table as it is after `count` commits, with a file of exactly `bytes`.
fn register_history(world: &World, count: i64, bytes: usize) {
    let client = root(world);
    let mut metadata = client.create(TABLE, Some("s3://bucket/a"))["metadata"].take();
    let snapshot = |id: i64| {
        let list = format!("s3://bucket/a/metadata/{id}.avro");
        json!({"snapshot-id": id, "sequence-number": id, "timestamp-ms": id, "manifest-list": list})
    };
    metadata["snapshots"] = (1..=count).map(snapshot).collect();
    metadata["snapshot-log"] =
        (1..=count).map(|id| json!({"snapshot-id": id, "timestamp-ms": id})).collect();
    metadata["last-sequence-number"] = count.into();
    metadata["current-snapshot-id"] = count.into();
    metadata["refs"] = json!({
        "main": {"snapshot-id": count, "type": "branch"}, "first": {"snapshot-id": 1, "type": "tag"},
    });
    metadata["padding"] = "".into();
    let text = metadata.to_string();
    let padding = format!(r#""padding":"{}""#, "x".repeat(bytes - text.len()));
    let file = json!("s3://bucket/a/metadata/00001-a.metadata.json");
    client.send("PUT", &path_of(&file), text.replace(r#""padding":"""#, &padding).as_bytes());
    let request = json!({"name": "a", "metadata-location": file, "overwrite": true});
    let path = format!("{CATALOG}/namespaces/sales/register");
    assert_eq!(client.send("POST", &path, request.to_string().as_bytes()).0, 200);
}

fn load(world: &World, query: &str, headers: &[(&'static str, &str)]) -> Response {
    root(world).ask("GET", &format!("{CATALOG}/{}{query}", table_path(TABLE)), headers, b"")
}

fn remove_snapshot(id: i64) -> Value {
    json!({"action": "remove-snapshots", "snapshot-ids": [id]})
}

#[test]
fn a_client_can_load_only_the_referenced_snapshots_or_nothing() {
    let world = lake();
    register_history(&world, 5, 4000);
    let lengths = |query| {
        let table: Value = serde_json::from_slice(&load(&world, query, &[]).body).expect("JSON");
        ["snapshots", "snapshot-log"]
            .map(|list| table["metadata"][list].as_array().map_or(0, Vec::len))
    };
    assert_eq!(["", "?snapshots=refs", "?snapshots=all"].map(lengths), [[5, 5], [2, 5], [5, 5]]);
    assert_eq!(load(&world, "?snapshots=some", &[]).status, 400);

    let vend = ("x-iceberg-access-delegation", "vended-credentials");
    let [plain, vended] =
        [&[][..], &[vend]].map(|it| load(&world, "", it).header("etag").to_owned());
    let statuses = || {
        let [plain, vended] = [&plain, &vended].map(|etag| ("if-none-match", &etag[..]));
        [
            ("", &[plain][..]),
            ("", &[vended, vend]),
            ("", &[plain, vend]),
            ("?snapshots=refs", &[plain]),
        ]
        .map(|(query, headers)| load(&world, query, headers).status)
    };
    assert_eq!(statuses(), [304, 304, 200, 200]);
    world.simulation.run_for(Duration::from_secs(11 * 60));
    assert_eq!(statuses(), [304, 200, 200, 200], "the credentials are renewed");
    root(&world).update(TABLE, &remove_snapshot(2));
    assert_eq!(statuses(), [200; 4]);
}

#[test]
fn a_table_can_ask_for_compressed_metadata_files() {
    let world = lake();
    register_history(&world, 500, 200_000);
    let update = json!({"action": "set-properties", "updates": {"write.metadata.compression-codec": "gzip"}});
    let table = root(&world).update(TABLE, &update).1;
    let path = path_of(&table["metadata-location"]);
    let file = root(&world).send("GET", &path, b"").1;
    assert!(path.ends_with(".gz.metadata.json") && file.len() < 20_000, "{path} {}", file.len());
    let stored: Value =
        serde_json::from_reader(flate2::read::GzDecoder::new(&file[..])).expect("JSON");
    world.let_readers_go();
    assert_eq!([&stored, &root(&world).load(TABLE).1["metadata"]], [&table["metadata"]; 2]);
    assert_eq!(root(&world).purge(TABLE).0, 204);
    assert_eq!(crate::keys(&world), [""; 0]);
}

#[test]
fn a_commit_that_frees_space_is_accepted_at_the_quota() {
    let world = lake();
    register_history(&world, 5, 4000);
    let quota = br#"{"size":1000,"quotatype":"hard"}"#;
    admin::send(&world, ROOT, ("PUT", "set-bucket-quota?bucket=bucket"), quota).is_done();
    let client = root(&world);
    let grows = append(TABLE, &client.load(TABLE).1["metadata"], 9);
    assert_fails(client.call("POST", &table_path(TABLE), &grows), 400, "quota");
    assert_fails(client.update(TABLE, &remove_snapshot(77)), 400, "quota");
    let statuses = ["1000", "2000"].map(|ms| {
        let properties = json!({"history.expire.max-snapshot-age-ms": ms});
        client.update(TABLE, &json!({"action": "set-properties", "updates": properties})).0
    });
    assert_eq!(statuses, [200, 400]);
    let turn_on = json!({"action": "set-properties", "updates": {"basalt.maintenance": "on"}});
    assert_eq!(
        [remove_snapshot(2), turn_on].map(|update| client.update(TABLE, &update).0),
        [200; 2]
    );
}

#[test]
#[ignore = "slow"]
fn a_commit_that_frees_space_is_accepted_at_the_size_limit() {
    let world = lake();
    register_history(&world, 5, 32 << 20);
    let commit = |update: Value| {
        let body = json!({"updates": [update]}).to_string();
        root(&world).send("POST", &format!("{CATALOG}/{}", table_path(TABLE)), body.as_bytes()).0
    };
    assert_eq!(commit(json!({"action": "set-properties", "updates": {"a": "1"}})), 400);
    assert_eq!(commit(json!({"action": "remove-snapshot-ref", "ref-name": "first"})), 200);
    world.let_readers_go();
    assert_eq!(commit(remove_snapshot(1)), 200);
}

#[test]
fn removals_in_many_updates_equal_those_in_one() {
    let after = |updates: Value| {
        let world = lake();
        register_history(&world, 3000, 600_000);
        let mut table =
            root(&world).expect("POST", &table_path(TABLE), &json!({"updates": updates}));
        ["snapshots", "snapshot-log", "refs"].map(|field| table["metadata"][field].take())
    };
    let one =
        after(json!([{"action": "remove-snapshots", "snapshot-ids": Vec::from_iter(1..=2990)}]));
    assert_eq!(one[0].as_array().map(Vec::len), Some(10));
    assert_eq!(after((1..=2990).map(remove_snapshot).collect()), one);
}

#[test]
fn stalled_table_loads_share_one_copy_and_hold_no_request_memory() {
    const BYTES: usize = 3 << 20;
    let world = lake();
    register_history(&world, 5, BYTES);
    let shared = || world.store.shared_memory().used_bytes();
    let (path, before) = (format!("{CATALOG}/{}", table_path(TABLE)), shared());
    let pipes = [(); 6].map(|()| world.begin("GET", &path, &[], b""));
    pipes.iter().for_each(Pipe::block);
    world.simulation.run_for(Duration::from_secs(2));
    assert_eq!(world.server().request_memory().authenticated.borrow().used, 0);
    assert_eq!((shared() - before) / (1 << 20), (BYTES >> 20) as u64);
}
