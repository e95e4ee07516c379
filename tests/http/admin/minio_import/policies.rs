//! Imported policies decide as they did in MinIO, or the takeover names them.

use std::sync::Arc;

use basalt_admin::minio_import::{self, Setup};
use basalt_config::environment::Environment;
use basalt_fixture::world::World;
use basalt_s3::testing::{ACCESS, NOW_MS};
use basalt_settings::BaseConfig;
use basalt_store::testing::TestStore;
use serde_json::{Value, json};

use super::{Minio, SECRET, restricted_by, setup};

/// Policies and requests, with the statuses that MinIO returned.
const DECISIONS: &str = include_str!("decisions.json");

/// Each row has an effect, an action, a resource and perhaps a condition.
fn document(rows: &Value, is_of_bucket: bool) -> Value {
    let statement = |row: &Value| {
        let resource = format!("arn:aws:s3:::{}", row[2].as_str().unwrap());
        let mut statement = json!({ "Effect": row[0], "Action": [row[1]], "Resource": [resource] });
        if is_of_bucket {
            statement["Principal"] = "*".into();
        }
        if let Some(condition) = row.get(3) {
            statement["Condition"] = condition.clone();
        }
        statement
    };
    let statements: Vec<Value> = rows.as_array().unwrap().iter().map(statement).collect();
    json!({ "Version": "2012-10-17", "Statement": statements })
}

fn fill(world: &World, bucket_policy: &Value) {
    for key in ["/data/a", "/data/private/a"] {
        assert_eq!(world.ask("PUT", key, &[], b"x").status, 200);
    }
    let policy = bucket_policy.to_string();
    assert_eq!(world.ask("PUT", "/data?policy", &[], policy.as_bytes()).status, 204);
}

#[test]
fn users_and_anonymous_clients_get_the_same_decisions_as_from_minio() {
    for case in serde_json::from_str::<Vec<Value>>(DECISIONS).unwrap() {
        let (world, mut minio) = (World::new(1), Minio::new());
        minio.iam("policies/own/policy.json", &document(&case["user"], false));
        minio.user("dora", "own");
        minio.import(&world);
        world.adjust(&[("BASALT_COMPAT_MINIO_POLICIES", "on")]);
        fill(&world, &document(&case["bucket"], true));
        for request in case["requests"].as_array().unwrap() {
            let method = ["GET", "PUT", "DELETE"].into_iter().find(|name| request[1] == *name);
            let (method, target) = (method.unwrap(), request[2].as_str().unwrap());
            let header = request[4][0].as_str().zip(request[4][1].as_str());
            let response = match request[0] == "user" {
                true => world.ask_as(("dora", SECRET), method, target, header.as_slice(), b""),
                false => world.ask_unsigned(method, target, header.as_slice(), b""),
            };
            assert_eq!(request[3], response.status, "{request} of {case}");
        }
    }
}

#[test]
fn a_restricted_key_of_root_that_sees_no_bucket_may_not_list_them() {
    let (world, mut minio) = (World::new(1), Minio::new());
    let reading = document(&json!([["Allow", "s3:GetObject", "data/*"]]), false);
    minio.access_key("reader", ACCESS, &restricted_by(&reading), &[]);
    minio.import(&world);
    world.adjust(&[("BASALT_COMPAT_MINIO_POLICIES", "on")]);
    assert_eq!(world.ask_as(("reader", SECRET), "GET", "/", &[], b"").status, 403);
}

#[test]
fn a_condition_that_hides_the_top_listing_hides_the_bucket() {
    for (operator, status) in [("StringNotEquals", 403), ("StringEquals", 200)] {
        let (world, mut minio) = (World::new(1), Minio::new());
        let rows = json!([["Allow", "s3:*", "data", { operator: { "s3:delimiter": ["/"] } }]]);
        minio.iam("policies/own/policy.json", &document(&rows, false));
        minio.user("dora", "own");
        minio.import(&world);
        world.adjust(&[("BASALT_COMPAT_MINIO_POLICIES", "on")]);
        assert_eq!(
            world.ask_as(("dora", SECRET), "GET", "/", &[], b"").status,
            status,
            "{operator}"
        );
    }
}

#[test]
fn stored_tags_protect_an_object_from_copies_under_minios_rules() {
    let (world, minio) = (World::new(1), Minio::new());
    minio.import(&world);
    world.adjust(&[("BASALT_COMPAT_MINIO_POLICIES", "on")]);
    let secret = json!({ "StringEquals": { "s3:ExistingObjectTag/class": "secret" } });
    let rows = json!([["Allow", "s3:*", "data/*"], ["Deny", "s3:GetObject", "data/*", secret]]);
    fill(&world, &document(&rows, true));
    world.ask("PUT", "/data/secret", &[("x-amz-tagging", "class=secret")], b"x");
    for (source, status) in [("/data/a", 200), ("/data/secret", 403)] {
        assert_eq!(world.ask_unsigned("GET", source, &[], b"").status, status);
        let copy = world.ask_unsigned("PUT", "/data/copy", &[("x-amz-copy-source", source)], b"");
        assert_eq!(copy.status, status);
    }
}

#[test]
fn without_the_setting_only_a_takeover_withholds_versions_with_their_object() {
    let denying = json!([["Allow", "s3:*", "data/*"], ["Deny", "s3:GetObject", "data/*"]]);
    let mut excepting = document(&json!([["Allow", "s3:GetObject", "data/*"]]), true);
    let statement = excepting["Statement"][0].as_object_mut().unwrap();
    let actions = statement.remove("Action").unwrap();
    statement.insert("NotAction".to_owned(), actions);
    for (deployment, status) in [(1, 200), (u64::from_be_bytes(*b"\0\0minio1"), 403)] {
        let store = TestStore::apart(deployment, NOW_MS.cast_signed()).upgraded();
        let world = World::over(store, false, |_| ());
        assert_eq!(world.ask("PUT", "/data", &[], b"").status, 200);
        for policy in [&document(&denying, true), &excepting] {
            fill(&world, policy);
            assert_eq!(world.ask_unsigned("GET", "/data/a", &[], b"").status, 403);
            assert_eq!(
                world.ask_unsigned("GET", "/data/a?versionId=null", &[], b"").status,
                status
            );
        }
    }
}

/// Why the takeover is refused, or nothing.
fn refusal(minio: &Minio, variables: &[(&str, &str)]) -> String {
    let (world, deployment) = (World::new(1), minio.0.deployment().0);
    let base_config = Arc::new(BaseConfig::new(vec![4], Environment::of(variables)));
    let (runtime, setup) = (world.store.runtime().clone(), Setup { base_config, ..setup() });
    let preflight = async move { minio_import::preflight(&runtime, &deployment, &setup).await };
    let outcome = world.simulation.block_on(&world.runtime, preflight);
    outcome.err().map(|error| error.to_string()).unwrap_or_default()
}

#[test]
fn a_source_ip_policy_is_reported_unless_proxies_are_trusted() {
    let internal = json!({ "IpAddress": { "aws:SourceIp": "10.0.0.0/8" } });
    let rows = json!([["Allow", "s3:GetObject", "intranet/*", internal]]);
    let mut minio = Minio::new();
    minio.0.bucket_with("intranet", &[("PolicyConfigJSON", &document(&rows, true).to_string())]);
    for name in ["office", "unused"] {
        minio.iam(&format!("policies/{name}/policy.json"), &document(&rows, false));
    }
    minio.user("dora", "office");
    minio.access_key("kiosk", ACCESS, &restricted_by(&document(&rows, false)), &[]);
    let text = refusal(&minio, &[]);
    let named = ["intranet", "office", "kiosk", "unused"].map(|name| text.contains(name));
    assert_eq!(named, [true, true, true, false], "{text}");
    assert_eq!(refusal(&minio, &[("BASALT_TRUSTED_PROXIES", "10.0.0.1")]), "");
}

#[test]
fn policies_that_would_behave_differently_are_reported() {
    let tagged = json!({ "StringEquals": { "s3:ExistingObjectTag/class": "a" } });
    let secure = json!({ "Bool": { "aws:SecureTransport": "True" } });
    for (row, kind) in [
        (json!(["Allow", "*", "*"]), Some("policy-admin")),
        (json!(["Allow", "s3:*", "*"]), None),
        (json!(["Deny", "s3:GetObject", "*", tagged]), Some("policy-tags")),
        (json!(["Allow", "s3:GetObject", "*", tagged]), None),
        (json!(["Allow", "s3:GetObject", "*", secure]), Some("policy-element")),
        (json!(["Allow", "s3:GetObject", "data/${s3:prefix}"]), Some("policy-element")),
        (json!(["Allow", "s3:GetObject", "data/?"]), Some("policy-element")),
        (json!(["Allow", "s3:GetObject", "data/${aws:username}/*"]), None),
    ] {
        let mut minio = Minio::new();
        minio.iam("policies/own/policy.json", &document(&json!([row]), false));
        minio.user("dora", "own");
        let text = refusal(&minio, &[]);
        assert!(kind.map_or(text.is_empty(), |kind| text.contains(kind)), "{row}: {text}");
    }
}

#[test]
fn a_not_action_is_imported_as_minio_stores_it() {
    let (world, mut minio) = (World::new(1), Minio::new());
    let mut policy = document(&json!([["Allow", "", "data/*"]]), false);
    policy["Statement"][0]["Action"] = Value::Null;
    policy["Statement"][0]["NotAction"] = json!(["s3:DeleteObject"]);
    minio.iam("policies/own/policy.json", &policy);
    minio.user("dora", "own");
    minio.import(&world);
    let status = |method| world.ask_as(("dora", SECRET), method, "/data/a", &[], b"").status;
    assert_eq!([status("PUT"), status("DELETE")], [200, 403]);
}
