use std::time::Duration;

use basalt_admin::status::usage_cache::{UsageCache, UsageSnapshot};
use basalt_fixture::admin::{ROOT, Signer, ask, put_sealed, put_text, send, text};
use basalt_fixture::world::{Response, World, world};
use basalt_s3::testing::{ALICE, CAROL, TestRequest};
use basalt_sets::wrapping::WrappingKeys;
use basalt_store::testing::settle_all;
use serde_json::{Value, json};

/// Of no body.
const EMPTY: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

fn get(path: &str, region: &str) -> TestRequest {
    let mut request = TestRequest::new("GET", path, EMPTY);
    request.scope.region = region.to_owned();
    request
}

fn refusal(response: &Response) -> (u16, String) {
    assert_eq!(response.header("content-type"), "application/json");
    let document: Value = serde_json::from_str(response.text()).expect("JSON");
    assert_eq!(document["RequestId"], response.header("x-amz-request-id"));
    assert!(document["Message"].as_str().is_some_and(|text| !text.is_empty()), "{document}");
    (response.status, document["Code"].as_str().expect("a code").to_owned())
}

#[test]
fn root_may_sign_admin_requests_for_any_region() {
    for (world, region) in [
        (world(), ""),
        (world(), "us-east-1"),
        (World::with(1, Some("eu-west-1"), false), ""),
        (World::with(1, Some("eu-west-1"), false), "us-east-1"),
    ] {
        let response = world.send(&get("/minio/admin/v3/info", region).sign(), b"");
        assert!(
            response.status == 200 && response.text().starts_with(r#"{"mode":"online""#),
            "{region}"
        );
        assert_eq!(response.header("content-type"), "application/json");
    }
    let world = World::with(1, Some("eu-west-1"), false);
    let objects = world.send(&get("/bucket/key", "").sign(), b"");
    assert_eq!(objects.element("Code"), "AuthorizationHeaderMalformed", "S3 wants its own");
}

#[test]
fn unauthorized_and_presigned_admin_requests_are_refused() {
    let world = world();
    let denied = (403, "AccessDenied".to_owned());
    for path in
        ["/minio/admin/v3/info", "/minio/admin/v3/service", "/minio/admin/v3/degraded-objects"]
    {
        for user in [ALICE, CAROL] {
            let request = get(path, "").by(user).sign();
            assert_eq!(refusal(&world.send(&request, b"")), denied, "{user:?} {path}");
        }
        let unsigned = get(path, "").without("x-amz-date").without("x-amz-content-sha256");
        assert_eq!(refusal(&world.send(&unsigned, b"")), denied, "{path}");
        let wrong = get(path, "").by((basalt_s3::testing::ACCESS, "another-secret")).sign();
        let code = (403, "SignatureDoesNotMatch".to_owned());
        assert_eq!(refusal(&world.send(&wrong, b"")), code, "{path}");
    }
    for path in ["/minio/admin/v3/info", "/minio/kms/v1/key/status"] {
        let presigned = TestRequest::new("GET", path, "UNSIGNED-PAYLOAD");
        let refused = refusal(&world.send(&presigned.presign("60"), b""));
        assert_eq!(refused, denied, "a link is not enough");
    }
}

#[test]
fn unknown_admin_calls_and_api_versions_get_specific_errors() {
    let world = world();
    for (method, path) in
        [("GET", "/minio/admin/v3/inspect-data"), ("POST", "/minio/admin/v3/info")]
    {
        let mut request = get(path, "");
        request.method = method;
        let response = world.send(&request.sign(), b"");
        assert_eq!(refusal(&response), (501, "NotImplemented".to_owned()));
        assert!(response.text().contains(path), "{}", response.text());
    }
    // Signed or not: a client has to learn which version to speak.
    let newer = world.ask_unsigned("GET", "/minio/admin/v4/info", &[], b"");
    assert_eq!(refusal(&newer), (426, "XMinioAdminVersionMismatch".to_owned()));
}

#[test]
fn an_admin_path_is_an_object_key_in_virtual_host_style() {
    for path in ["/minio/admin/v3/info", "/minio/kms/v1/version"] {
        let request = get(path, "us-east-1").with("host", "bucket.s3.test");
        let response = world().send(&request.sign(), b"");
        assert_eq!((response.status, response.element("Code")), (404, "NoSuchKey"), "{path}");
    }
}

#[test]
fn requests_wait_while_the_server_is_frozen() {
    let world = world();
    world.freeze(true);
    world.freeze(true);
    let waiting = world.begin("GET", "/bucket?location", &[], b"");
    world.simulation.run_for(Duration::from_secs(600));
    assert!(waiting.peek(<[u8]>::is_empty));
    assert_eq!(world.ask("GET", "/minio/admin/v3/info", &[], b"").status, 200);
    assert_eq!(world.ask_unsigned("GET", "/minio/health/live", &[], b"").status, 200);
    world.freeze(false);
    assert_eq!(world.end(waiting).status, 200);
    assert_eq!(world.ask("GET", "/bucket?location", &[], b"").status, 200);
}

#[test]
fn service_actions_restart_freeze_and_unfreeze_are_dispatched() {
    let world = world();
    let asked = |action: &str| {
        let target = format!("/minio/admin/v3/service?action={action}&dry-run=false&type=2");
        let response = world.ask("POST", &target, &[], b"");
        (response.status, response.text().to_owned())
    };
    for (action, question) in [
        ("restart", "Service { restarts: true, is_dry: false }"),
        ("freeze", "Freeze { is_frozen: true, is_dry: false }"),
        ("unfreeze", "Freeze { is_frozen: false, is_dry: false }"),
    ] {
        assert_eq!(asked(action), (200, format!("{{\"of\":\"{question}\"}}")));
    }
    assert_eq!(asked("melt").0, 501);
}

const ANN: Signer = ("ann", "secret-of-ann");

/// Of an operator who has a master key, with a user whom nothing is allowed.
fn with_master_key() -> World {
    let wrapping = WrappingKeys::new([7; 32], Vec::new()).named("my-key");
    let world = World::set_up(1, false, |settings| settings.wrapping = wrapping);
    let user = json!({"secretKey": ANN.1, "status": "enabled"});
    put_sealed(&world, ROOT, ("PUT", "add-user?accessKey=ann"), &user).is_done();
    world
}

#[test]
fn listing_workers_needs_the_server_info_permission() {
    let world = with_master_key();
    assert_eq!(ask(&world, ROOT, "GET", "workers").document, json!({"of": "Workers"}));
    assert_eq!(world.ask_unsigned("GET", "/minio/admin/v3/workers", &[], b"").status, 403);
    ask(&world, ANN, "GET", "workers").is(403, "AccessDenied");
    for (name, action, status) in
        [("healer", "admin:Heal", 403), ("viewer", "admin:ServerInfo", 200)]
    {
        let statement = json!({"Effect": "Allow", "Action": [action]});
        let policy = json!({"Version": "2012-10-17", "Statement": [statement]}).to_string();
        let add = format!("add-canned-policy?name={name}");
        send(&world, ROOT, ("PUT", &add), policy.as_bytes()).is_done();
        let attach =
            format!("set-user-or-group-policy?userOrGroup=ann&isGroup=false&policyName={name}");
        ask(&world, ROOT, "PUT", &attach).is_done();
        assert_eq!(ask(&world, ANN, "GET", "workers").status, status, "{action}");
        assert_eq!(ask(&world, ANN, "GET", "activity").status, status, "{action}");
    }
}

/// Answers and texts as MinIO gives them, which `mc` prints.
#[test]
fn the_master_key_is_reported_and_no_other_can_be_created() {
    let world = with_master_key();
    let reply = |method, path: &str| {
        let reply = ask(&world, ROOT, method, &format!("/minio/kms/v1/{path}"));
        (reply.status, reply.document)
    };
    let key = json!([{"name": "my-key", "createdAt": "0001-01-01T00:00:00Z", "createdBy": ""}]);
    let missing = "key with given key ID does not exist";
    for (path, expected) in [
        ("version", json!({"version": "v1"})),
        ("key/status", json!({"key-id": "my-key"})),
        ("key/status?key-id=", json!({"key-id": "my-key"})),
        ("key/status?key-id=my-key", json!({"key-id": "my-key"})),
        ("key/status?key-id=other", json!({"key-id": "other", "encryption-error": missing})),
        ("key/list?pattern=%2A", key.clone()),
        ("key/list?pattern=my", key),
        ("key/list?pattern=other", json!([])),
    ] {
        assert_eq!(reply("GET", path), (200, expected), "{path}");
    }
    assert_eq!(reply("GET", "status").1["default-key-id"], "my-key");
    let (status, metrics) = reply("GET", "metrics");
    assert_eq!((status, &metrics["kms_req_error"]), (200, &json!(0)));
    assert_eq!(metrics["kms_resp_time"]["10000000000"], 0);
    for (method, path, expected, code) in [
        ("POST", "key/create?key-id=my-key", 409, "kms:KeyAlreadyExists"),
        ("POST", "key/create?key-id=other", 501, "kms:NotSupported"),
        ("GET", "apis", 501, "kms:NotSupported"),
    ] {
        let (status, document) = reply(method, path);
        assert_eq!((status, &document["Code"]), (expected, &code.into()), "{path}");
    }
    assert_eq!(reply("DELETE", "key/delete?key-id=my-key").0, 501);
    // Older clients ask in another place.
    let older = ask(&world, ROOT, "GET", "kms/key/status?key-id=my-key");
    assert_eq!((older.status, older.document), (200, json!({"key-id": "my-key"})));
}

#[test]
fn a_missing_master_key_is_revealed_only_to_authorized_callers() {
    let world = world();
    for path in ["status", "version", "metrics", "key/status", "key/list?pattern=%2A"] {
        let path = format!("/minio/kms/v1/{path}");
        ask(&world, ROOT, "GET", &path).is(501, "NotImplemented");
        ask(&world, ALICE, "GET", &path).is(403, "AccessDenied");
    }
}

#[test]
fn policies_name_master_keys() {
    let world = with_master_key();
    let allow = |statements: &Value| {
        let policy = json!({"Version": "2012-10-17", "Statement": statements});
        let call = ("PUT", "add-canned-policy?name=keys");
        send(&world, ROOT, call, policy.to_string().as_bytes()).is_done();
    };
    let ask = |path: &str| {
        let method = if path.contains("create") { "POST" } else { "GET" };
        let path = match path.strip_prefix("kms/") {
            Some(_) => path.to_owned(),
            None => format!("/minio/kms/v1/{path}"),
        };
        let response = ask(&world, ANN, method, &path);
        (response.status, response.document)
    };
    let every = [
        "status",
        "version",
        "key/status",
        "key/status?key-id=other",
        "key/list?pattern=%2A",
        "key/create?key-id=other",
        "kms/key/status",
        "nothing",
    ];
    for path in every {
        assert_eq!(ask(path).0, 403, "{path}");
    }
    allow(&json!([]));
    let attached = json!({"policies": ["keys"], "user": "ann"});
    put_sealed(&world, ROOT, ("POST", "idp/builtin/policy/attach"), &attached).is_done();
    // A statement, and the status of each of the above.
    for (statement, expected) in [
        (json!({"Action": "kms:*"}), [200, 200, 200, 200, 200, 501, 403, 403]),
        (
            json!({"Action": "kms:*", "Resource": "arn:minio:kms:::my-*"}),
            [200, 200, 200, 403, 200, 403, 403, 403],
        ),
        (
            json!({"Action": "kms:*", "Resource": "arn:minio:kms:::other"}),
            [200, 200, 403, 200, 200, 501, 403, 403],
        ),
        (json!({"Action": "kms:KeyStatus"}), [403, 403, 200, 200, 403, 403, 403, 403]),
        (json!({"Action": "admin:KMSKeyStatus"}), [403, 403, 403, 403, 403, 403, 200, 403]),
        (json!({"Action": "s3:*", "Resource": "*"}), [403; 8]),
    ] {
        let mut statement = statement;
        statement["Effect"] = "Allow".into();
        allow(&json!([statement]));
        assert_eq!(every.map(|path| ask(path).0), expected, "{statement}");
    }
    // A list has what somebody may see.
    let others = json!({"Effect": "Allow", "Action": "kms:*", "Resource": "arn:minio:kms:::other"});
    allow(&json!([others]));
    assert_eq!(ask("key/list?pattern=%2A").1, json!([]));
    // As with MinIO, a denial that names keys denies it for all of them.
    let denial =
        json!({"Effect": "Deny", "Action": "kms:ListKeys", "Resource": "arn:minio:kms:::x"});
    allow(&json!([{"Effect": "Allow", "Action": "kms:*"}, denial]));
    assert_eq!(ask("key/list?pattern=%2A").0, 403);
    assert_eq!(ask("key/status").0, 200);
}

/// An access key of root's that is bound goes by its bounds, here too.
#[test]
fn the_policy_of_a_root_service_account_applies_to_kms_calls() {
    let world = with_master_key();
    let policy = json!({"Version": "2012-10-17", "Statement":
        {"Effect": "Allow", "Action": "kms:KeyStatus", "Resource": "arn:minio:kms:::other"}});
    let bound = ("bound-key", "secret-of-the-key");
    let wanted = json!({"accessKey": bound.0, "secretKey": bound.1, "policy": policy});
    put_sealed(&world, ROOT, ("PUT", "add-service-account"), &wanted).is_done();
    let status = |path: &str| ask(&world, bound, "GET", &format!("/minio/kms/v1/{path}")).status;
    assert_eq!(["key/status?key-id=other", "key/status", "version"].map(status), [200, 403, 403]);
    assert_eq!(status("key/status?key-id=%2A"), 403, "a name is no pattern");
}

#[test]
fn the_last_usage_counts_are_kept_while_all_drives_are_offline() {
    let (world, usage_cache) = (world(), UsageCache::default());
    let take = |usage_cache: &UsageCache| {
        let (usage_cache, store) = (usage_cache.clone(), world.store.clone());
        world.simulation.block_on(&world.runtime, async move { usage_cache.take(&store).await })
    };
    let sizes =
        |known: &UsageSnapshot| known.used.iter().map(|(_, usage)| usage.bytes).collect::<Vec<_>>();
    assert_eq!(world.ask("PUT", "/bucket/key", &[], b"data").status, 200);
    let store = world.store.clone();
    world.simulation.block_on(&world.runtime, async move { settle_all(&store).await });
    let whole = take(&usage_cache);
    assert_eq!((sizes(&whole), whole.failure), (vec![4], None));
    (0..4).for_each(|drive| world.lose(drive));
    let last = take(&usage_cache);
    assert_eq!((sizes(&last), last.counted_at), (vec![4], whole.counted_at));
    assert!(last.failure.is_some());
    assert_eq!(take(&UsageCache::default()).counted_at, None);
}

#[test]
fn the_effective_rrs_parity_is_shown_but_not_exported() {
    let world = world();
    let shown = || text(&world, "get-config-kv?key=storage_class");
    assert!(shown().contains(" standard= rrs=EC:1 "), "{}", shown());
    assert!(text(&world, "config").contains(" standard= rrs= "));
    put_text(&world, ("PUT", "set-config-kv"), "storage_class standard=EC:0").is_done();
    assert!(shown().contains(" rrs=EC:0 "), "{}", shown());
}

#[test]
fn a_target_that_is_not_there_cannot_be_reset() {
    let world = world();
    let reset = |name| put_text(&world, ("DELETE", "del-config-kv"), name);
    put_text(&world, ("PUT", "set-config-kv"), "audit_webhook:a endpoint=http://a").is_done();
    for name in ["audit_webhook:a", "audit_webhook", "audit_webhook:_", "api", "notify_kafka"] {
        reset(name).is_done();
    }
    for name in ["audit_webhook:a", "identity_openid:b client_id", "notify_kafka:c"] {
        reset(name).is(404, "XMinioConfigNotFoundError");
    }
}
