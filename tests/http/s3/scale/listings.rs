//! A listing takes a few rounds of requests, however many sets and entries it has.

use basalt_engine::units::SetIndex;
use basalt_fixture::requests::begin;
use basalt_fixture::world::World;
use basalt_s3::testing::{ALICE, CAROL};
use basalt_store::{Deletion, Versioning};

use super::{Cost, cost_of, prepare, put, server};

fn keys(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("key-{number:05}")).collect()
}

fn write(world: &World, keys: &[String]) {
    let keys = keys.to_vec();
    prepare(world, async move |store| {
        for key in &keys {
            put(&store, key, Vec::new()).await;
        }
    });
}

fn enable_versioning(world: &World) {
    prepare(world, async |store| {
        let buckets = store.buckets();
        buckets.set_versioning("bucket", Versioning::Enabled, Default::default()).await.unwrap();
    });
}

/// The cost of a listing whose `element`s must be `expected`.
fn list(world: &World, query: &str, element: &str, expected: &[String]) -> Cost {
    let (cost, page) = cost_of(world, || world.ask("GET", &format!("/bucket?{query}"), &[], b""));
    let found = page.elements(element).into_iter().filter(|name| !name.is_empty());
    assert_eq!(Vec::from_iter(found), expected, "{query}");
    cost
}

#[test]
#[ignore = "slow"]
fn a_page_on_48_sets_takes_three_round_trips_and_little_more_than_its_keys() {
    let (world, keys) = (server(48), keys(3000));
    write(&world, &keys);
    for first in (1..1000).step_by(100) {
        let query = format!("list-type=2&start-after={}", keys[first - 1]);
        let cost = list(&world, &query, "Key", &keys[first..first + 1000]);
        assert!(cost.round_trips <= 3 && cost.listed <= 2000, "{cost:?}");
    }
    let cost = list(&world, "list-type=2&max-keys=1", "Key", &keys[..1]);
    assert!(cost.round_trips == 2 && cost.listed <= 2 * 48, "{cost:?}");
}

#[test]
#[ignore = "slow"]
fn a_page_takes_three_round_trips_if_one_set_has_all_keys_or_all_sets_have_all_prefixes() {
    let world = server(8);
    let set_of = |key: &String| world.store.registers().place("bucket", key.as_bytes()).set;
    let skewed = Vec::from_iter(keys(2000).into_iter().filter(|key| set_of(key) == SetIndex(5)));
    write(&world, &skewed);
    let cost = list(&world, "max-keys=200&prefix=key", "Key", &skewed[..200]);
    assert_eq!(cost.round_trips, 3, "{cost:?}");

    let folders = Vec::from_iter((0..61).map(|number| format!("folder-{number:02}/")));
    let files = |folder| keys(12).into_iter().map(move |key| format!("{folder}{key}"));
    write(&world, &Vec::from_iter(folders.iter().flat_map(files)));
    let cost = list(&world, "delimiter=%2F&max-keys=60", "Prefix", &folders[..60]);
    assert_eq!(cost.round_trips, 3, "{cost:?}");
}

#[test]
#[ignore = "slow"]
fn versions_and_uploads_of_all_sets_are_listed_concurrently() {
    let (world, keys) = (server(12), keys(600));
    enable_versioning(&world);
    write(&world, &[&keys[..], &keys[..]].concat());
    let twice = Vec::from_iter(keys[..100].iter().flat_map(|key| [key.clone(), key.clone()]));
    let cost = list(&world, "versions&max-keys=200", "Key", &twice);
    assert!(cost.round_trips <= 5 && cost.listed <= 4 * 200, "{cost:?}");

    keys[..150].iter().for_each(|key| drop(begin(&world, key, &[])));
    let cost = list(&world, "uploads&max-uploads=100", "Key", &keys[..100]);
    assert!(cost.round_trips <= 3, "{cost:?}");
}

#[test]
#[ignore = "slow"]
fn keys_whose_newest_version_was_deleted_are_not_read_one_by_one() {
    let (world, keys) = (server(1), keys(200));
    enable_versioning(&world);
    write(&world, &keys);
    let undeleted = keys.clone();
    prepare(&world, async move |store| {
        for key in undeleted {
            let deletion = Deletion::of(key.into());
            let version = store.objects().delete("bucket", &deletion).await.unwrap().version;
            store.objects().delete("bucket", &Deletion { version, ..deletion }).await.unwrap();
        }
    });
    let cost = list(&world, "list-type=2", "Key", &keys);
    assert!(cost.requests <= 10, "{cost:?}");
    let cost = list(&world, "versions", "IsLatest", &vec!["true".to_owned(); keys.len()]);
    assert!(cost.requests <= 10, "{cost:?}");
}

#[test]
#[ignore = "slow"]
fn the_other_drives_outvote_one_that_has_missed_writes_and_deletes() {
    let (world, keys) = (server(1), keys(300));
    write(&world, &keys[..200]);
    world.lose(0);
    write(&world, &keys[200..]);
    let deleted = keys[..100].to_vec();
    prepare(&world, async move |store| {
        for key in deleted {
            store.objects().delete("bucket", &Deletion::of(key.into())).await.unwrap();
        }
    });
    world.simulation.run_for(super::QUIET);
    world.recover();
    // The drives of a read quorum are chosen at random.
    let costs = Vec::from_iter((0..12).map(|_| list(&world, "list-type=2", "Key", &keys[100..])));
    assert!(costs.iter().any(|cost| cost.round_trips > 2), "the stale drive was never asked");
    assert!(costs.iter().all(|cost| cost.requests <= 12), "{costs:?}");
}

#[test]
#[ignore = "slow"]
fn a_prefix_is_listed_once_if_a_page_ends_among_its_delete_markers() {
    let world = server(1);
    enable_versioning(&world);
    let deleted = Vec::from_iter(keys(1100).iter().map(|key| format!("folder/{key}")));
    write(&world, &[deleted[0].clone(), "folder/last".to_owned()]);
    world.lose(0);
    prepare(&world, async move |store| {
        for key in deleted {
            store.objects().delete("bucket", &Deletion::of(key.into())).await.unwrap();
        }
    });
    world.simulation.run_for(super::QUIET);
    world.recover();
    for _ in 0..12 {
        list(&world, "delimiter=%2F&max-keys=2", "Prefix", &["folder/".to_owned()]);
    }
}

#[test]
#[ignore = "slow"]
fn a_policy_about_tags_is_decided_from_the_listed_tags() {
    let world = server(1);
    let policy = br#"{"Version": "2012-10-17", "Statement": [
        {"Effect": "Allow", "Principal": {"AWS": "*"}, "Action": "s3:ListBucket", "Resource": "arn:aws:s3:::bucket"},
        {"Effect": "Allow", "Principal": {"AWS": "*"}, "Action": "s3:GetObjectTagging", "Resource": "arn:aws:s3:::bucket/*",
         "Condition": {"StringEquals": {"s3:ExistingObjectTag/access": "public"}}}]}"#;
    assert_eq!(world.ask("PUT", "/bucket?policy", &[], policy).status, 204);
    prepare(&world, async |store| {
        for (key, access) in keys(100).iter().zip(["public", "private"].iter().cycle()) {
            put(&store, key, vec![("access".to_owned(), (*access).to_owned())]).await;
        }
    });
    let target = "/bucket?list-type=2&metadata=true";
    let (cost, page) = cost_of(&world, || world.ask_as(ALICE, "GET", target, &[], b""));
    assert_eq!(page.elements("UserTags"), ["access=public"; 50]);
    assert!(cost.requests <= 30, "{cost:?}");
}

#[test]
#[ignore = "slow"]
fn a_user_lists_buckets_without_a_read_for_each_policy() {
    let world = server(6);
    let names = |prefix: &'static str| (0..30).map(move |number| format!("{prefix}-{number:02}"));
    prepare(&world, async move |store| {
        for (name, number) in names("carols").chain(names("shared")).zip(0..) {
            let effect = if name.starts_with("carols") { "Deny" } else { "Allow" };
            let policy = format!(
                r#"{{"Version": "2012-10-17", "Statement": {{"Effect": "{effect}", "Principal": {{"AWS": "*"}},
                "Action": ["s3:ListBucket", "s3:GetBucketLocation"], "Resource": "arn:aws:s3:::{name}"}}}}"#
            );
            // Long policies are stored as payloads.
            let padding = " ".repeat(if number == 30 { 5000 } else { 0 });
            let policy = (number % 2 == 0).then(|| (policy + &padding).into());
            store.buckets().create_with_policy(&name, None, false, policy).await.unwrap();
        }
    });
    let (cost, page) = cost_of(&world, || world.ask_as(CAROL, "GET", "/", &[], b""));
    let visible = names("carols").skip(1).step_by(2).chain(names("shared").step_by(2));
    assert_eq!(page.elements("Name"), Vec::from_iter(visible));
    assert!(cost.round_trips <= 5 && cost.requests <= 50, "{cost:?}");
}
