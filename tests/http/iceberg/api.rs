//! Requests that the catalog must refuse, locations, listings and transactions.

use basalt_fixture::iceberg::{CATALOG, append, identifier, new_table, table_path};
use basalt_fixture::world::world;
use serde_json::{Value, json};

use crate::{assert_fails, keys, lake, path_of, root};

#[test]
fn invalid_input_gets_a_400_and_changes_nothing() {
    let world = lake();
    let (client, tables) = (root(&world), format!("{CATALOG}/namespaces/sales/tables"));
    let deep = format!(r#"{{"name":"t","schema":{}{}}}"#, "[".repeat(100_000), "]".repeat(100_000));
    for body in [
        &b""[..],
        b"\xff",
        b"[]",
        br#"{"name":"a\u0000","schema":{}}"#,
        deep.as_bytes(),
        &vec![b' '; 9 << 20],
    ] {
        assert_eq!(client.send("POST", &tables, body).0, 400, "{:?}", &body[..body.len().min(30)]);
    }
    let properties = json!({"namespace": ["big"], "properties": {"a": "x".repeat(7000)}});
    assert_fails(client.call("POST", "namespaces", &properties), 400, "6400 are allowed");
    assert_fails(client.call("GET", "namespaces?pageSize=0", &Value::Null), 400, "pageSize");
    assert_fails(client.call("GET", "namespaces?pageToken=_w", &Value::Null), 400, "pageToken");
    assert_fails(client.call("PUT", "namespaces", &Value::Null), 405, "not allowed");
    assert_eq!(client.send("GET", "/_iceberg/v1/config", b"").0, 400);
    assert_eq!(client.send("GET", "/_iceberg/v1/config?warehouse=absent", b"").0, 404);
    assert_eq!(keys(&world), [""; 0]);
}

#[test]
fn the_catalog_waits_for_the_end_of_an_upgrade() {
    let world = world();
    assert_fails(
        root(&world).call("POST", "namespaces", &json!({"namespace": ["a"]})),
        503,
        "upgraded",
    );
}

#[test]
fn no_location_points_at_another_table_or_bucket() {
    let world = lake();
    let client = root(&world);
    let first = client.create("sales.a", Some("s3://bucket/data/a"));
    let second = client.create("sales.b", Some("s3://bucket/data/a2"));
    let files = keys(&world);
    for (location, reason) in [
        ("s3://bucket/data/a/", "overlaps"),
        ("s3://bucket/data/a/inner", "overlaps"),
        ("s3a://bucket/data", "overlaps"),
        ("s3://bucket/data/a2/../a", "segment"),
        ("s3://other/data", "below s3://bucket/"),
    ] {
        assert_fails(client.try_create("sales.c", Some(location)), 400, reason);
        let mut staged = new_table("sales.c", Some(location));
        staged["stage-create"] = true.into();
        assert_fails(client.call("POST", "namespaces/sales/tables", &staged), 400, reason);
        assert_fails(
            client.update("sales.b", &json!({"action": "set-location", "location": location})),
            400,
            reason,
        );
    }
    for property in ["write.metadata.path", "write.data.path"] {
        let update =
            json!({"action": "set-properties", "updates": {property: "s3://bucket/data/a/x"}});
        assert_fails(client.update("sales.b", &update), 400, "must be inside");
    }
    let mut commit = append("sales.b", &second["metadata"], 1);
    commit["updates"][0]["snapshot"]["manifest-list"] = "s3://bucket/data/a/list.avro".into();
    assert_fails(client.call("POST", &table_path("sales.b"), &commit), 400, "must be inside");
    let twin = json!({"name": "twin", "metadata-location": first["metadata-location"]});
    assert_fails(client.call("POST", "namespaces/hr/register", &twin), 400, "overlaps");
    assert_eq!(keys(&world), files);

    assert_eq!(
        client
            .update("sales.a", &json!({"action": "set-location", "location": "s3://bucket/new"}))
            .0,
        200
    );
    let moved =
        json!({"name": "a", "metadata-location": client.load("sales.a").1["metadata-location"]});
    client.expect("DELETE", &table_path("sales.a"), &Value::Null);
    client.expect("POST", "namespaces/sales/register", &moved);
    assert_fails(client.try_create("sales.c", Some("s3://bucket/data/a")), 400, "overlaps");
    assert_eq!(client.purge("sales.a").0, 204);
    assert_eq!(keys(&world), files[1..], "both of its locations are empty");
    client.create("sales.c", Some("s3://bucket/data/a"));
}

#[test]
fn pages_list_each_direct_child_once() {
    let world = lake();
    let client = root(&world);
    for name in ["a", "b c", "d/é", "e+"] {
        client.expect("POST", "namespaces", &json!({"namespace": ["sales", name, "deeper"]}));
    }
    let (mut names, mut token) = (Vec::new(), Some(String::new()));
    while let Some(after) = token {
        let page = client.expect(
            "GET",
            &format!("namespaces?parent=sales&pageSize=3&pageToken={after}"),
            &Value::Null,
        );
        names.push(page["namespaces"].clone());
        token = page["next-page-token"].as_str().map(str::to_owned);
    }
    assert_eq!(
        names,
        [json!([["sales", "a"], ["sales", "b c"], ["sales", "d/é"]]), json!([["sales", "e+"]])]
    );
    for path in ["b+c", "b%20c", "d%2F%C3%A9", "e%2B"] {
        client.expect("HEAD", &format!("namespaces/sales%1F{path}"), &Value::Null);
    }
}

#[test]
fn a_transaction_commits_all_of_its_tables_or_none() {
    let world = lake();
    let client = root(&world);
    let [a, b] = ["sales.a", "hr.b"].map(|name| client.create(name, None)["metadata"].take());
    let commit = |changes: &[Value]| {
        client.call("POST", "transactions/commit", &json!({"table-changes": changes}))
    };
    let current = || {
        ["sales.a", "hr.b"]
            .map(|name| client.load(name).1["metadata"]["current-snapshot-id"].take())
    };
    assert_fails(commit(&[append("sales.a", &a, 1), append("sales.a", &a, 2)]), 400, "twice");
    assert_eq!(commit(&[append("hr.b", &b, 3)]).0, 204);
    assert_fails(
        commit(&[append("sales.a", &a, 4), append("hr.b", &b, 4)]),
        409,
        "created concurrently",
    );
    assert_eq!((current(), keys(&world).len()), ([json!(-1), json!(3)], 3));
    assert_eq!(
        commit(&[append("sales.a", &a, 5), append("hr.b", &client.load("hr.b").1["metadata"], 5)])
            .0,
        204
    );
    assert_eq!(current(), [5, 5]);
    let rename = json!({"source": identifier("sales.a"), "destination": identifier("absent.a")});
    assert_fails(client.call("POST", "tables/rename", &rename), 404, "Namespace does not exist");
    assert_eq!(current(), [5, 5]);
}

#[test]
fn a_deleted_metadata_file_leaves_the_cache_despite_empty_commits() {
    let world = lake();
    let client = root(&world);
    let [read, written] = ["sales.read", "sales.written"];
    let delete =
        |table: &Value| world.ask("DELETE", &path_of(&table["metadata-location"]), &[], b"");
    client.create(read, None);
    world.let_readers_go();
    delete(&client.load(read).1);
    delete(&client.create(written, None));
    let statuses_after = |seconds| {
        let empty = json!({"requirements": [], "updates": []});
        for _ in 0..seconds / 5 {
            world.simulation.run_for(std::time::Duration::from_secs(5));
            client.call("POST", &table_path(read), &empty);
            client.call("POST", &table_path(written), &empty);
        }
        [read, written].map(|name| client.load(name).0)
    };
    assert_eq!(statuses_after(15), [200, 500]);
    assert_eq!(statuses_after(240), [200, 500]);
    assert_eq!(statuses_after(50), [500, 500]);
}

#[test]
fn an_overwritten_metadata_file_is_reported_and_can_be_replaced() {
    let world = lake();
    let client = root(&world);
    let first = client.create("sales.a", None);
    let second =
        client.expect("POST", &table_path("sales.a"), &append("sales.a", &first["metadata"], 1));
    world.ask("PUT", &path_of(&second["metadata-location"]), &[], b"{}");
    world.let_readers_go();
    assert_fails(client.load("sales.a"), 500, "deleted or overwritten");
    let earlier =
        json!({"name": "a", "metadata-location": first["metadata-location"], "overwrite": true});
    client.expect("POST", "namespaces/sales/register", &earlier);
    assert_eq!(client.load("sales.a").1["metadata"], first["metadata"]);
}
