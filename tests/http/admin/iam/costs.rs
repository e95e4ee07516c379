//! Counts the drive requests of identity listings, and sends changes of one group at once.

use std::time::Duration;

use basalt_fixture::admin::request;
use basalt_s3::testing::TestRequest;

use super::*;

const LISTINGS: [&str; 9] = [
    "list-users",
    "groups",
    "group?group=all",
    "list-canned-policies",
    "idp/builtin/policy-entities",
    "list-service-accounts?user=user-0",
    "list-access-keys-bulk?all=true&listType=all",
    "list-access-keys-bulk?listType=all&users=user-0",
    "export-iam",
];

fn add_named_user(world: &World, number: usize) -> Signer {
    let user = (&*format!("user-{number}").leak(), "secret-of-all");
    add_user(world, ROOT, user).is_done();
    user
}

fn membership(group: &str, user: &str) -> Value {
    json!({"group": group, "members": [user]})
}

/// Adds a user with its own group, policy, service account and temporary credentials.
fn add_one_of_each(world: &World, number: usize) {
    let user @ (name, secret) = add_named_user(world, number);
    add_policy(world, name, &json!([{"Effect": "Allow", "Action": "s3:*", "Resource": "*"}]));
    attach(world, ROOT, ("user", name), name).is_done();
    for group in [name, "all"] {
        put_plain(world, ROOT, "update-group-members", &membership(group, name)).is_done();
    }
    let key = (&*format!("key-{number}").leak(), secret);
    add_key(world, ROOT, key, &json!({"targetUser": name})).is_done();
    let form = b"Action=AssumeRole&Version=2011-06-15";
    let assume_role = TestRequest::new("POST", "/", "")
        .by(user)
        .with("content-type", "application/x-www-form-urlencoded");
    assert_eq!(world.send(&assume_role.for_tokens().sign_unsaid(form), form).status, 200);
}

#[test]
#[ignore = "slow"]
fn no_listing_makes_requests_for_each_entry() {
    const MORE: usize = 16;
    let world = world();
    let requests = |path: &str| {
        world.simulation.run_for(Duration::from_secs(3));
        world.store.test_mailbox().requests.take();
        assert_eq!(answer(&world, ROOT, ("GET", path), b"").status, 200, "{path}");
        world.store.test_mailbox().requests.take().values().sum::<usize>()
    };
    (0..2).for_each(|number| add_one_of_each(&world, number));
    let before = LISTINGS.map(requests);
    (2..2 + MORE).for_each(|number| add_one_of_each(&world, number));
    for (path, before) in LISTINGS.into_iter().zip(before) {
        let after = requests(path);
        assert!(after < before + MORE, "{path}: {before} requests, then {after}");
    }
}

#[test]
#[ignore = "slow"]
fn many_users_join_one_group_at_once() {
    const USERS: usize = 40;
    let world = world();
    let users = Vec::from_iter((0..USERS).map(|number| add_named_user(&world, number)));
    world.delay_requests(Duration::from_millis(1));
    let begin = |(name, _): &Signer| {
        let (pipe, body) = (world.connect(), membership("all", name).to_string().into_bytes());
        pipe.send(&request(ROOT, ("PUT", "update-group-members"), &body).wire(&body));
        pipe
    };
    for pipe in Vec::from_iter(users.iter().map(begin)) {
        assert_eq!(world.end(pipe).status, 200);
    }
    let group = ask(&world, ROOT, "GET", "group?group=all").document;
    assert_eq!(group["members"].as_array().map(Vec::len), Some(USERS));
}
