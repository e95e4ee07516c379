//! A registration replaces a table's state. The former state stays usable, and a standby follows.

use basalt_fixture::iceberg::engine::Change::{Adopt, Append, Overwrite};
use basalt_fixture::iceberg::table_path;
use basalt_fixture::world::World;
use basalt_store::DAY_MS;
use serde_json::{Value, json};

use crate::maintenance::{GRACE_PERIOD, TABLE, maintain, old_table_with};
use crate::standby::{import, other_site, replicate};
use crate::writer::{
    Writer, expire_everything, files, let_pass, put_all, set_properties, start_workers,
};
use crate::{Reply, assert_fails, lake, root};

fn current_file(world: &World, name: &str) -> Value {
    root(world).load(name).1["metadata-location"].take()
}

fn register(world: &World, name: &str, file: &Value) -> Reply {
    let (namespace, name) = name.split_once('.').expect("a namespace");
    let request = json!({"name": name, "metadata-location": file, "overwrite": true});
    root(world).call("POST", &format!("namespaces/{namespace}/register"), &request)
}

#[test]
fn snapshots_that_only_the_former_state_retains_keep_their_files() {
    let world = lake();
    let writer = old_table_with(&world, json!({}));
    let earlier = current_file(&world, TABLE);
    let month = json!({"history.expire.max-snapshot-age-ms": (30 * DAY_MS).to_string()});
    set_properties(&world, TABLE, &month);
    let needed = writer.needed(TABLE);
    assert_eq!(register(&world, TABLE, &earlier).0, 200);
    let end_ms = |status: Value| status["next-deletion-ms"].as_u64().expect("a time");
    let status = maintain(&world, false).1;
    let started_ms = status["last-run"]["timestamp-ms"].as_u64().expect("a time");
    for days in [4, 28] {
        let_pass(&world, days * DAY_MS);
        assert_eq!(maintain(&world, false).0, 200);
        assert!(needed.is_subset(&files(&world)), "{days} days");
    }
    assert!(end_ms(status) > started_ms + 32 * DAY_MS);
    let_pass(&world, 4 * DAY_MS);
    assert_eq!(maintain(&world, false).0, 200);
    assert_eq!(files(&world), writer.needed(TABLE));
}

#[test]
fn files_that_the_former_state_has_adopted_stay_for_its_retention() {
    let world = lake();
    let adopted = "a/data/day=a%2Fb/1.parquet";
    let mut writer = old_table_with(&world, json!({GRACE_PERIOD: "0"}));
    let earlier = root(&world).create("sales.b", None)["metadata-location"].take();
    writer.commit("sales.b", Adopt(&format!("s3://bucket/{adopted}")));
    let former = current_file(&world, "sales.b");
    assert_eq!(register(&world, "sales.b", &earlier).0, 200);
    let remains = [4, 2].map(|days| {
        let_pass(&world, days * DAY_MS);
        assert_eq!(maintain(&world, false).0, 200);
        files(&world).contains(adopted)
    });
    assert_eq!(remains, [true, false]);
    assert_fails(register(&world, "sales.b", &former), 400, "1.parquet, which does not exist");
}

#[test]
fn a_lifecycle_rule_spares_the_files_that_the_former_state_has_adopted() {
    let world = lake();
    let adopted = put_all(&world, &["raw/a.parquet"]);
    let earlier = root(&world).create(TABLE, None)["metadata-location"].take();
    Writer::new(&world).commit(TABLE, Adopt("s3://bucket/raw/a.parquet"));
    assert_eq!(register(&world, TABLE, &earlier).0, 200);
    start_workers(&world);
    let_pass(&world, 0);
    expire_everything(&world, "bucket");
    assert!(adopted.is_subset(&files(&world)));
    [3 * DAY_MS, 0, DAY_MS].into_iter().for_each(|ms| let_pass(&world, ms));
    assert!(adopted.is_disjoint(&files(&world)));
}

#[test]
fn a_standby_follows_the_registration_of_an_earlier_file() {
    for (drops_first, commits) in [(false, 0), (false, 1), (true, 0), (true, 1)] {
        let (primary, standby) = (lake(), other_site());
        let mut writer = Writer::new(&primary);
        root(&primary).create(TABLE, None);
        let earlier = writer.commit(TABLE, Append)["metadata-location"].take();
        (0..2).for_each(|_| drop(writer.commit(TABLE, Overwrite)));
        replicate(&primary, &standby);
        import(&standby);
        if drops_first {
            root(&primary).expect("DELETE", &table_path(TABLE), &Value::Null);
        }
        assert_eq!(register(&primary, TABLE, &earlier).0, 200);
        (0..commits).for_each(|_| drop(writer.commit(TABLE, Append)));
        replicate(&primary, &standby);
        assert_eq!(import(&standby), [json!([TABLE]), json!([])], "{drops_first} {commits}");
        assert_eq!(current_file(&standby, TABLE), current_file(&primary, TABLE));
        assert_eq!(import(&standby), [json!([]), json!([])]);
    }
}

#[test]
fn the_first_site_follows_a_return_to_the_state_of_the_failover() {
    let (first, second) = (lake(), other_site());
    let imported = root(&first).create(TABLE, None)["metadata-location"].take();
    replicate(&first, &second);
    import(&second);
    Writer::new(&second).commit(TABLE, Append);
    replicate(&second, &first);
    import(&first);
    assert_eq!(register(&second, TABLE, &imported).0, 200);
    replicate(&second, &first);
    assert_eq!(import(&first), [json!([TABLE]), json!([])]);
    assert_eq!(current_file(&first, TABLE), imported);
}
