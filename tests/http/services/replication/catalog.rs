//! The export of an Iceberg catalog in a bucket that is replicated.

use basalt_fixture::iceberg::{CATALOG, identifier, new_table, table_path};
use serde_json::{Value, json};

use super::{MARKERS, Sites, replicate, start_sender};

/// Replication has no order among keys. If the deletion of a copy arrived first, the other site's
/// lifecycle rules would see no table.
#[test]
fn a_tables_export_is_deleted_only_after_its_successor_was_replicated() {
    let sites = Sites::new(2);
    let (here, there) = (sites.worlds[0].beside().at_newest_level(), &sites.worlds[1]);
    let post = |path: &str, body: &Value| {
        let response =
            here.ask("POST", &format!("{CATALOG}/{path}"), &[], body.to_string().as_bytes());
        assert!(response.status < 300, "{response:?}");
    };
    let exports = || {
        post("export", &Value::Null);
        [&here, there].map(|site| {
            let listing = site.ask("GET", "/bucket?prefix=.iceberg/", &[], b"");
            listing.elements("Key").iter().filter(|key| key.contains("/tables/")).count()
        })
    };
    replicate(&sites.worlds[0], 1, MARKERS);
    start_sender(&sites.worlds[0]);
    post("namespaces", &json!({"namespace": ["a"]}));
    post("namespaces/a/tables", &new_table("a.t", None));
    exports();
    sites.pass(5);
    assert_eq!(exports(), [1, 1]);

    let commit = json!({"updates": [{"action": "set-properties", "updates": {"a": "1"}}]});
    let rename = json!({"source": identifier("a.t"), "destination": identifier("a.u")});
    for (path, request, repeats) in
        [(&table_path("a.t")[..], commit, 3), ("tables/rename", rename, 1)]
    {
        sites.down.set(Some(1));
        for _ in 0..repeats {
            post(path, &request);
            assert_eq!(exports(), [2, 1], "{path}");
        }
        sites.down.set(None);
        sites.pass(70);
        exports();
        sites.pass(5);
        assert_eq!(exports(), [1, 1], "{path}");
    }
}
