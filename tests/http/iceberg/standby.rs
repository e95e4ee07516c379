//! A second site that gets the bucket's objects, and imports the catalog now and then.

use basalt_fixture::iceberg::engine::Change::{Adopt, Append};
use basalt_fixture::iceberg::engine::request_path;
use basalt_fixture::iceberg::{identifier, table_path};
use basalt_fixture::world::World;
use basalt_store::DAY_MS;
use serde_json::{Value, json};

use crate::maintenance::{HOUR_MS, TABLE, maintain, old_table_with};
use crate::writer::{
    Writer, downgrade_entries, expire_everything, files, let_pass, put_all, set_properties,
};
use crate::{assert_fails, keys, lake, root};

pub(crate) fn other_site() -> World {
    let world = World::new(7).at_newest_level();
    assert_eq!(world.ask("PUT", "/bucket", &[], b"").status, 200);
    world
}

/// Copies the objects that the target lacks.
pub(crate) fn replicate(source: &World, target: &World) {
    root(source).expect("POST", "export", &Value::Null);
    let present = keys(target);
    for key in keys(source).into_iter().filter(|key| !present.contains(key)) {
        let path = request_path(&format!("s3://bucket/{key}"));
        assert_eq!(root(target).send("PUT", &path, &root(source).send("GET", &path, b"").1).0, 200);
    }
}

/// The tables that were advanced, and those that have diverged.
#[track_caller]
pub(crate) fn import(world: &World) -> [Value; 2] {
    let mut report = root(world).expect("POST", "import", &Value::Null);
    assert_eq!(report["failed"], json!({}));
    ["advanced", "diverged"].map(|field| report[field].take())
}

#[test]
fn a_lifecycle_rule_spares_tables_that_were_not_imported_yet() {
    for is_of_0_3 in [false, true] {
        let (primary, standby) = (lake(), other_site());
        let mut writer = Writer::new(&primary);
        put_all(&primary, &["raw/000000_0", "zz.log"]);
        root(&primary).create("sales.a", None);
        writer.commit("sales.a", Append);
        writer.commit("sales.a", Adopt("s3://bucket/raw/000000_0"));
        if is_of_0_3 {
            downgrade_entries(&primary);
        }
        replicate(&primary, &standby);
        expire_everything(&standby, "bucket");
        assert_eq!(files(&standby), writer.needed("sales.a"));
        import(&standby);
        let [copy, original] = [&standby, &primary].map(|site| root(site).load("sales.a").1);
        assert_eq!(copy["metadata"], original["metadata"]);
    }
}

#[test]
fn a_repeated_import_advances_stale_tables_and_names_those_that_have_diverged() {
    for is_of_0_3 in [false, true] {
        let (primary, standby) = (lake(), other_site());
        let names = ["sales.ahead", "sales.both", "sales.equal", "sales.stale"];
        for name in names {
            root(&primary).create(name, None);
            set_properties(&primary, name, &json!({"write.metadata.previous-versions-max": "2"}));
        }
        replicate(&primary, &standby);
        import(&standby);
        if is_of_0_3 {
            downgrade_entries(&standby);
        }
        for (site, name, commits) in [
            (&standby, "sales.ahead", 4),
            (&standby, "sales.both", 1),
            (&primary, "sales.both", 2),
            (&primary, "sales.stale", 7),
        ] {
            (0..commits).for_each(|_| set_properties(site, name, &json!({"a": "1"})));
        }
        let file = |site, name| root(site).load(name).1["metadata-location"].take();
        let agree = || names.map(|name| file(&primary, name) == file(&standby, name));
        replicate(&primary, &standby);
        assert_eq!(import(&standby), [json!(["sales.stale"]), json!(["sales.both"])]);
        assert_eq!(import(&standby), [json!([]), json!(["sales.both"])]);
        assert_eq!(agree(), [false, false, true, true]);

        replicate(&standby, &primary);
        assert_eq!(import(&primary), [json!(["sales.ahead"]), json!(["sales.both"])]);
        assert_eq!(agree(), [true, false, true, true]);
    }
}

#[test]
fn only_the_site_that_has_all_commits_maintains_a_table() {
    let (primary, standby) = (lake(), other_site());
    let mut writer = Writer::new(&primary);
    let maintain = |site| {
        let path = format!("{}/maintenance", table_path("sales.a"));
        root(site).call("POST", &path, &json!({"dry-run": false}))
    };
    root(&primary).create("sales.a", None);
    set_properties(&primary, "sales.a", &json!({"write.metadata.previous-versions-max": "1"}));
    replicate(&primary, &standby);
    import(&standby);
    assert_fails(maintain(&standby), 400, "was imported");
    for _ in 0..3 {
        writer.commit("sales.a", Append);
    }
    replicate(&primary, &standby);
    replicate(&standby, &primary);
    assert_eq!(maintain(&primary).0, 200);

    import(&standby);
    set_properties(&standby, "sales.a", &json!({"failed-over": "true"}));
    replicate(&standby, &primary);
    assert_fails(maintain(&primary), 400, "belongs to the catalog that writes .iceberg/");
    assert_eq!(maintain(&standby).0, 200);
}

#[test]
fn a_standby_follows_a_rename_and_purges_no_file_of_the_primary() {
    let (primary, standby) = (lake(), other_site());
    let mut writer = Writer::new(&primary);
    root(&primary).create("sales.a", None);
    replicate(&primary, &standby);
    import(&standby);
    let rename = json!({"source": identifier("sales.a"), "destination": identifier("hr.b")});
    root(&primary).expect("POST", "tables/rename", &rename);
    writer.commit("hr.b", Append);
    replicate(&primary, &standby);
    assert_eq!(import(&standby), [json!(["hr.b"]), json!([])]);
    assert_eq!([root(&standby).load("sales.a").0, root(&standby).purge("hr.b").0], [404, 204]);
    assert_eq!(files(&standby), writer.needed("hr.b"));
}

#[test]
fn table_maintenance_between_an_import_and_a_commit_does_not_make_the_sites_diverge() {
    let sites = [lake(), other_site()];
    let maintain = |site| {
        let_pass(site, 0);
        let path = format!("{}/maintenance", table_path("sales.a"));
        root(site).expect("POST", &path, &json!({"dry-run": false}))["last-run"]["freed"].take()
    };
    root(&sites[0]).create("sales.a", None);
    let properties = json!({"history.expire.max-snapshot-age-ms": "1", "write.metadata.previous-versions-max": "1"});
    set_properties(&sites[0], "sales.a", &properties);
    let mut writer = Writer::new(&sites[0]);
    (0..2).for_each(|_| drop(writer.commit("sales.a", Append)));
    replicate(&sites[0], &sites[1]);
    import(&sites[1]);
    for turn in 0..4 {
        let (old, new) = (&sites[turn % 2], &sites[1 - turn % 2]);
        replicate(new, old);
        assert!(maintain(old)["snapshots"].as_u64() > Some(0), "turn {turn}");
        replicate(old, new);
        writer = writer.at(new);
        writer.commit("sales.a", Append);
        maintain(new);
        writer.commit("sales.a", Append);
        replicate(new, old);
        assert_eq!(import(old), [json!(["sales.a"]), json!([])], "turn {turn}");
    }
}

#[test]
fn marks_from_before_a_failover_get_a_new_grace_period_after_the_failback() {
    let (first, second) = (lake(), other_site());
    let pass = |ms| [&first, &second].into_iter().for_each(|site| let_pass(site, ms));
    let fail_over = |old, new| {
        replicate(old, new);
        import(new);
        replicate(new, old);
    };
    old_table_with(&first, json!({}));
    let_pass(&second, 2 * HOUR_MS);
    fail_over(&first, &second);
    assert_eq!(maintain(&first, false).0, 200);
    let tag =
        json!({"action": "set-snapshot-ref", "ref-name": "v1", "type": "tag", "snapshot-id": 1});
    assert_eq!(root(&second).update(TABLE, &tag).0, 200);
    pass(10 * DAY_MS);
    root(&second).update(TABLE, &json!({"action": "remove-snapshot-ref", "ref-name": "v1"}));
    pass(2 * HOUR_MS);
    assert_eq!(maintain(&second, false).0, 200);

    fail_over(&second, &first);
    set_properties(&first, TABLE, &json!({"failed-back": "true"}));
    fail_over(&first, &second);
    let remains = [2, 2].map(|days| {
        pass(days * DAY_MS);
        assert_eq!(maintain(&first, false).0, 200);
        files(&first).contains("a/metadata/snap-1.avro")
    });
    assert_eq!(remains, [true, false]);
}
