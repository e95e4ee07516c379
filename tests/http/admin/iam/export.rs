//! Tests exports and listings with damaged records, and with little memory.

use basalt_admin::calls::archive;
use basalt_sets::shared_memory::SharedMemory;
use basalt_store::testing::TestStore;

use super::*;

/// A secret is bound to its record's name, so the copy's secret cannot be decrypted.
fn copy_record(world: &World, from: &'static str, to: &'static str) {
    let values = world.store.values();
    world.simulation.block_on(&world.runtime, async move {
        let (record, before) = (values.get(from).await, values.get_for_update(to).await);
        values.update(before.unwrap(), record.unwrap()).await.unwrap();
    });
}

#[test]
fn an_export_omits_and_names_what_cannot_be_decrypted() {
    const KEY: Signer = ("key-of-ben", "secret-of-key");
    let (old, new) = (world(), filled());
    add_user(&old, ROOT, BEN).is_done();
    let members = json!({"group": "team", "members": ["ben"], "isRemove": false});
    put_plain(&old, ROOT, "update-group-members", &members).is_done();
    attach(&old, ROOT, ("user", "ben"), "readonly").is_done();
    add_key(&old, BEN, KEY, &json!({})).is_done();
    copy_record(&old, "user/ben", "user/ann");
    copy_record(&old, "access-key/key-of-ben", "access-key/broken-key");

    let export = answer(&old, ROOT, ("GET", "export-iam"), b"");
    assert_eq!(export.status, 200, "{}", export.text());
    let documents = archive::read(&export.body, |_| true, 1 << 20).unwrap();
    let with_ann = documents.iter().filter(|(_, text)| text.windows(5).any(|at| at == b"\"ann\""));
    assert_eq!(Vec::from_iter(with_ann.map(|(path, _)| path)), ["iam-assets/omitted_users.json"]);

    let report = send(&new, ROOT, ("PUT", "import-iam-v2"), &export.body).document;
    for (kind, name) in [("users", "ann: "), ("serviceAccounts", "broken-key: ")] {
        let failure = report["failed"][kind][0]["name"].as_str().unwrap();
        assert!(failure.starts_with(name) && failure.contains("cannot be decrypted"), "{report}");
    }
    is(read(&new, BEN), FOUND);
    is(read(&new, KEY), FOUND);
    is(read(&new, ANN), NOBODY);
}

#[test]
fn listings_and_exports_need_shared_memory_but_do_not_depend_on_workers() {
    for (pool_bytes, fits) in [(128 << 10, false), (1 << 20, true)] {
        let (store, pool) =
            (TestStore::new(1, NOW_MS as i64).upgraded(), SharedMemory::new(pool_bytes));
        store.store.set_shared_memory(pool.clone());
        let world = World::over(store, false, |_| ());
        let resource = format!("arn:aws:s3:::bucket/{}", "a".repeat(19_000));
        let statement =
            json!([{"Effect": "Allow", "Action": "s3:GetObject", "Resource": resource}]);
        for name in ["a", "readonly", "s", "y", "z"] {
            add_policy(&world, name, &statement);
        }
        let _workers = pool.charge(pool_bytes);
        for path in ["list-canned-policies", "export-iam"] {
            let response = answer(&world, ROOT, ("GET", path), b"");
            assert_eq!(response.status, if fits { 200 } else { 503 }, "{path}");
            assert!(fits || response.text().contains("raise BASALT_MEMORY"));
            assert_eq!(pool.used_bytes(), pool_bytes);
        }
        ask(&world, ROOT, "GET", "list-users").is_done();
        if fits {
            let listing = answer(&world, ROOT, ("GET", "list-canned-policies"), b"");
            let sorted: Value = serde_json::from_slice(&listing.body).unwrap();
            let place = |name: &String| listing.text().find(&format!("\"{name}\":"));
            assert!(sorted.as_object().unwrap().keys().map(place).is_sorted());
            assert_eq!(listing.text().matches("\"readonly\":").count(), 1);
            assert!(sorted["writeonly"].is_object() && sorted["readonly"] == sorted["z"]);
        }
    }
}

#[test]
fn only_root_learns_the_names_of_its_unreadable_keys() {
    let world = world();
    add_user(&world, ROOT, BEN).is_done();
    attach(&world, ROOT, ("user", "ben"), "consoleAdmin").is_done();
    add_key(&world, ROOT, ("key-of-root", "secret-of-key"), &json!({})).is_done();
    copy_record(&world, "access-key/key-of-root", "access-key/broken-key");
    let is_named = |signer| {
        let export = answer(&world, signer, ("GET", "export-iam"), b"");
        let documents = archive::read(&export.body, |_| true, 1 << 20).unwrap();
        documents.iter().any(|(_, text)| String::from_utf8_lossy(text).contains("broken-key"))
    };
    assert_eq!([ROOT, BEN].map(is_named), [true, false]);
}
