//! Tests IAM administration as clients use it, and the requests that it must reject.

mod costs;
mod export;
mod import;
mod revocation;

use basalt_encoding::admin::encryption;
use basalt_fixture::admin::{ROOT, Signer, TestAdminResponse, answer, ask, put_sealed, send};
use basalt_fixture::world::{World, world};
use basalt_s3::testing::{ACCESS, ALICE, NOW_MS, SECRET, bearer};
use serde_json::{Value, json};

const ANN: Signer = ("ann", "secret-of-ann");
const BEN: Signer = ("ben", "secret-of-ben");

fn put_plain(world: &World, signer: Signer, path: &str, body: &Value) -> TestAdminResponse {
    send(world, signer, ("PUT", path), body.to_string().as_bytes())
}

fn add_user(world: &World, signer: Signer, (name, secret): Signer) -> TestAdminResponse {
    let body = json!({"secretKey": secret, "status": "enabled"});
    put_sealed(world, signer, ("PUT", &format!("add-user?accessKey={name}")), &body)
}

fn attach(world: &World, signer: Signer, to: (&str, &str), policy: &str) -> TestAdminResponse {
    let body = json!({"policies": [policy], to.0: to.1});
    put_sealed(world, signer, ("POST", "idp/builtin/policy/attach"), &body)
}

fn add_policy(world: &World, name: &str, statements: &Value) {
    let body = json!({"Version": "2012-10-17", "Statement": statements});
    put_plain(world, ROOT, &format!("add-canned-policy?name={name}"), &body).is_done();
}

fn add_key(
    world: &World,
    signer: Signer,
    (name, secret): Signer,
    more: &Value,
) -> TestAdminResponse {
    let mut body = json!({"accessKey": name, "secretKey": secret});
    for (member, value) in more.as_object().expect("an object") {
        body[member] = value.clone();
    }
    put_sealed(world, signer, ("PUT", "add-service-account"), &body)
}

/// What a request for an object in the bucket comes to.
fn read(world: &World, signer: Signer) -> (u16, String) {
    let response = world.ask_as(signer, "GET", "/bucket/key", &[], b"");
    (response.status, response.element("Code").to_owned())
}

fn filled() -> World {
    let world = world();
    assert_eq!(world.ask("PUT", "/bucket/key", &[], b"data").status, 200);
    world
}

const FOUND: (u16, &str) = (200, "");
const DENIED: (u16, &str) = (403, "AccessDenied");
const NOBODY: (u16, &str) = (403, "InvalidAccessKeyId");

fn is(found: (u16, String), expected: (u16, &str)) {
    assert_eq!((found.0, found.1.as_str()), expected);
}

#[test]
fn users_are_added_disabled_updated_and_removed() {
    let world = filled();
    is(read(&world, ANN), NOBODY);
    add_user(&world, ROOT, ANN).is_done();
    is(read(&world, ANN), DENIED);
    attach(&world, ROOT, ("user", "ann"), "readonly").is_done();
    is(read(&world, ANN), FOUND);
    attach(&world, ROOT, ("user", "ann"), "readonly")
        .is(400, "XMinioAdminPolicyChangeAlreadyApplied");
    attach(&world, ROOT, ("user", "ann"), "absent").is(404, "XMinioAdminNoSuchPolicy");
    let info = ask(&world, ROOT, "GET", "user-info?accessKey=ann").document;
    assert_eq!((&info["status"], &info["policyName"]), (&"enabled".into(), &"readonly".into()));
    assert_eq!(ask(&world, ROOT, "GET", "list-users").document, json!({"ann": info}));
    ask(&world, ROOT, "PUT", "set-user-status?accessKey=ann&status=disabled").is_done();
    is(read(&world, ANN), NOBODY);
    ask(&world, ROOT, "PUT", "set-user-status?accessKey=ann&status=enabled").is_done();
    is(read(&world, ANN), FOUND);
    add_user(&world, ROOT, ("ann", "another-secret")).is_done();
    is(read(&world, ANN), (403, "SignatureDoesNotMatch"));
    is(read(&world, ("ann", "another-secret")), FOUND);
    ask(&world, ROOT, "DELETE", "remove-user?accessKey=ann").is_done();
    is(read(&world, ("ann", "another-secret")), NOBODY);
    ask(&world, ROOT, "GET", "user-info?accessKey=ann").is(404, "XMinioAdminNoSuchUser");
    ask(&world, ROOT, "DELETE", "remove-user?accessKey=ann").is(404, "XMinioAdminNoSuchUser");
}

#[test]
fn short_credentials_and_reserved_user_names_are_refused() {
    let world = world();
    add_user(&world, ROOT, ("an", "longenough")).is(400, "XMinioAdminInvalidAccessKey");
    add_user(&world, ROOT, ("ann", "short")).is(400, "XMinioAdminInvalidSecretKey");
    for taken in [ACCESS, ALICE.0] {
        add_user(&world, ROOT, (taken, "longenough")).is(403, "XMinioInvalidIAMCredentials");
    }
}

#[test]
fn members_inherit_the_policies_of_their_group() {
    let world = filled();
    add_user(&world, ROOT, ANN).is_done();
    let members = |names: &[&str], removes: bool| {
        let body =
            json!({"group": "team", "members": names, "groupStatus": "", "isRemove": removes});
        put_plain(&world, ROOT, "update-group-members", &body)
    };
    members(&["absent"], false).is(404, "XMinioAdminNoSuchUser");
    members(&["ann"], true).is(404, "XMinioAdminNoSuchGroup");
    members(&["ann"], false).is_done();
    attach(&world, ROOT, ("group", "team"), "readonly").is_done();
    is(read(&world, ANN), FOUND);
    let info = ask(&world, ROOT, "GET", "group?group=team").document;
    assert_eq!((&info["members"], &info["policy"]), (&json!(["ann"]), &"readonly".into()));
    assert_eq!(ask(&world, ROOT, "GET", "groups").document, json!(["team"]));
    ask(&world, ROOT, "PUT", "set-group-status?group=team&status=disabled").is_done();
    is(read(&world, ANN), DENIED);
    ask(&world, ROOT, "PUT", "set-group-status?group=team&status=enabled").is_done();
    is(read(&world, ANN), FOUND);
    members(&[], true).is(400, "XMinioAdminGroupNotEmpty");
    members(&["ann"], true).is_done();
    is(read(&world, ANN), DENIED);
    members(&[], true).is_done();
    ask(&world, ROOT, "GET", "group?group=team").is(404, "XMinioAdminNoSuchGroup");
}

#[test]
fn policies_are_put_read_and_removed() {
    let world = filled();
    add_user(&world, ROOT, ANN).is_done();
    let statement =
        json!({"Effect": "Allow", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::bucket/*"});
    add_policy(&world, "reads", &json!([statement]));
    let info = ask(&world, ROOT, "GET", "info-canned-policy?name=reads").document;
    assert_eq!(info["Statement"][0]["Action"], json!(["s3:GetObject"]), "a list stays a list");
    let dated = ask(&world, ROOT, "GET", "info-canned-policy?name=reads&v=2").document;
    assert_eq!((&dated["PolicyName"], &dated["Policy"]), (&"reads".into(), &info));
    assert_eq!(dated["CreateDate"], dated["UpdateDate"]);
    let all = ask(&world, ROOT, "GET", "list-canned-policies").document;
    let names: Vec<&String> = all.as_object().expect("by name").keys().collect();
    let builtin = ["consoleAdmin", "diagnostics", "readonly", "reads", "readwrite", "writeonly"];
    assert_eq!(names, builtin);
    let set = "set-user-or-group-policy?userOrGroup=ann&isGroup=false&policyName=";
    ask(&world, ROOT, "PUT", &format!("{set}reads,writeonly")).is_done();
    is(read(&world, ANN), FOUND);
    // Clients sign the values of a name in the order in which they send them.
    let entities = "idp/builtin/policy-entities?policy=writeonly&policy=reads";
    let info = ask(&world, ROOT, "GET", entities).document["policyMappings"].clone();
    let of = |policy: &str| json!({"policy": policy, "users": ["ann"], "groups": []});
    assert_eq!(info, json!([of("reads"), of("writeonly")]));
    let remove = "remove-canned-policy?name=reads";
    ask(&world, ROOT, "DELETE", remove).is(400, "XMinioIAMPolicyInUse");
    ask(&world, ROOT, "PUT", set).is_done();
    is(read(&world, ANN), DENIED);
    ask(&world, ROOT, "DELETE", remove).is_done();
    ask(&world, ROOT, "GET", "info-canned-policy?name=reads").is(404, "XMinioAdminNoSuchPolicy");
    for (body, code) in [
        (&b"no json"[..], "XMinioMalformedIAMPolicy"),
        (br#"{"Version": "2012-10-17", "Statement": [{}]}"#, "XMinioMalformedIAMPolicy"),
        (br#"{"Statement": []}"#, "XMinioMalformedIAMPolicy"),
    ] {
        send(&world, ROOT, ("PUT", "add-canned-policy?name=x"), body).is(400, code);
    }
}

#[test]
fn service_accounts_have_at_most_their_users_permissions() {
    const KEY: Signer = ("key-of-ann", "secret-of-key");
    let world = filled();
    add_user(&world, ROOT, ANN).is_done();
    attach(&world, ROOT, ("user", "ann"), "readwrite").is_done();
    let response = add_key(&world, ANN, KEY, &json!({"name": "ci", "description": "of builds"}));
    assert_eq!(response.document["credentials"]["secretKey"], KEY.1, "{response:?}");
    is(read(&world, KEY), FOUND);
    add_key(&world, ANN, KEY, &json!({})).is(400, "XMinioIAMServiceAccountNotAllowed");
    let info = ask(&world, ANN, "GET", "info-service-account?accessKey=key-of-ann").document;
    assert_eq!((&info["parentUser"], &info["impliedPolicy"]), (&"ann".into(), &true.into()));
    assert!(info["policy"].as_str().is_some_and(|policy| policy.contains("s3:*")), "{info}");
    let listed = ask(&world, ANN, "GET", "list-service-accounts").document;
    assert_eq!(listed["accounts"][0]["accessKey"], KEY.0);
    let bulk =
        ask(&world, ROOT, "GET", "list-access-keys-bulk?listType=all&users=ann&users=absent");
    assert_eq!(bulk.document["ann"]["serviceAccounts"][0]["accessKey"], KEY.0);
    assert_eq!(bulk.document.as_object().map(serde_json::Map::len), Some(1));
    let none = json!({"newPolicy": {"Version": "2012-10-17", "Statement": []}});
    let update = ("POST", "update-service-account?accessKey=key-of-ann");
    put_sealed(&world, ANN, update, &none).is(403, "AccessDenied");
    assert_eq!(put_sealed(&world, ROOT, update, &none).status, 204);
    is(read(&world, KEY), DENIED);
    // A new name loosens nothing.
    put_sealed(&world, ROOT, update, &json!({"newName": "other"})).is_done();
    is(read(&world, KEY), DENIED);
    put_sealed(&world, ROOT, update, &json!({"newPolicy": null})).is_done();
    is(read(&world, KEY), FOUND);
    put_sealed(&world, ROOT, update, &json!({"newStatus": "off"})).is_done();
    is(read(&world, KEY), NOBODY);
    let remove = "delete-service-account?accessKey=key-of-ann";
    assert_eq!(ask(&world, ANN, "DELETE", remove).status, 204);
    ask(&world, ANN, "DELETE", remove).is(404, "XMinioInvalidIAMCredentials");
}

/// Each right is its own, and whoever has none gets nothing but what is its own.
#[test]
fn each_iam_call_needs_its_own_permission() {
    let world = filled();
    for user in [ANN, BEN] {
        add_user(&world, ROOT, user).is_done();
    }
    let calls: [(&str, &str); 12] = [
        ("DELETE", "remove-user?accessKey=ben"),
        ("PUT", "set-user-status?accessKey=ben&status=disabled"),
        ("GET", "user-info?accessKey=ben"),
        ("GET", "list-users"),
        ("GET", "group?group=team"),
        ("GET", "groups"),
        ("DELETE", "remove-canned-policy?name=x"),
        ("GET", "info-canned-policy?name=readonly"),
        ("GET", "list-canned-policies"),
        ("PUT", "set-user-or-group-policy?policyName=readwrite&userOrGroup=ann&isGroup=false"),
        ("GET", "idp/builtin/policy-entities"),
        ("GET", "info"),
    ];
    for signer in [ANN, ALICE] {
        for (method, path) in calls {
            ask(&world, signer, method, path).is(403, "AccessDenied");
        }
        add_user(&world, signer, BEN).is(403, "AccessDenied");
        attach(&world, signer, ("user", signer.0), "readwrite").is(403, "AccessDenied");
        let members = json!({"group": "team", "members": [signer.0], "isRemove": false});
        put_plain(&world, signer, "update-group-members", &members).is(403, "AccessDenied");
    }
    add_policy(&world, "lists", &json!([{"Effect": "Allow", "Action": ["admin:ListUsers"]}]));
    attach(&world, ROOT, ("user", "ann"), "lists").is_done();
    ask(&world, ANN, "GET", "list-users").is_done();
    ask(&world, ANN, "GET", "groups").is(403, "AccessDenied");
    ask(&world, ANN, "GET", "info").is(403, "AccessDenied");
    // Its own secret anybody may change, unless a policy denies it.
    add_user(&world, ANN, ("ann", "the-next-secret")).is_done();
    const AGAIN: Signer = ("ann", "the-next-secret");
    add_policy(&world, "denies", &json!([{"Effect": "Deny", "Action": ["admin:CreateUser"]}]));
    attach(&world, ROOT, ("user", "ann"), "denies").is_done();
    add_user(&world, AGAIN, ("ann", "yet-another-one")).is(403, "AccessDenied");
}

/// Known classes: keys for root by somebody who is not, for others, without the bounds of the key that asks.
#[test]
fn service_accounts_cannot_be_used_to_escalate_privileges() {
    const KEY: Signer = ("key-of-ann", "secret-of-key");
    const NEXT: Signer = ("next-key", "secret-of-next");
    let world = filled();
    for user in [ANN, BEN] {
        add_user(&world, ROOT, user).is_done();
    }
    attach(&world, ROOT, ("user", "ann"), "consoleAdmin").is_done();
    attach(&world, ROOT, ("user", "ben"), "readwrite").is_done();
    add_key(&world, BEN, KEY, &json!({"targetUser": "ann"})).is(403, "AccessDenied");
    for signer in [ANN, BEN] {
        add_key(&world, signer, KEY, &json!({"targetUser": ACCESS})).is(403, "AccessDenied");
    }
    let admin = json!({"Version": "2012-10-17", "Statement": [
        {"Effect": "Allow", "Action": ["admin:*"]}]});
    add_key(&world, ANN, KEY, &json!({ "policy": admin })).is_done();
    is(read(&world, KEY), DENIED);
    let all = json!({"Version": "2012-10-17", "Statement": [
        {"Effect": "Allow", "Action": ["s3:*"], "Resource": ["*"]}]});
    add_key(&world, KEY, NEXT, &json!({ "policy": all })).is(403, "AccessDenied");
    let update = ("POST", "update-service-account?accessKey=key-of-ann");
    put_sealed(&world, KEY, update, &json!({"newPolicy": null})).is(403, "AccessDenied");
    add_key(&world, KEY, NEXT, &json!({})).is_done();
    is(read(&world, NEXT), DENIED);
    add_user(&world, KEY, ("ann", "taken-over-now")).is(403, "XMinioInvalidIAMCredentials");
    let update = ("POST", "update-service-account?accessKey=key-of-root");
    add_key(&world, ROOT, ("key-of-root", "secret-of-key"), &json!({})).is_done();
    put_sealed(&world, ANN, update, &json!({"newSecretKey": "taken-over-now"}))
        .is(403, "AccessDenied");
    is(read(&world, ("key-of-root", "secret-of-key")), FOUND);
}

#[test]
fn a_service_accounts_expiry_is_limited_by_its_creator_and_by_policy() {
    const KEY: Signer = ("key-of-ann", "secret-of-key");
    const NEXT: Signer = ("next-key", "secret-of-next");
    let world = filled();
    add_user(&world, ROOT, ANN).is_done();
    let in_hours = |hours: u64| basalt_encoding::date::iso(NOW_MS + hours * 3_600_000);
    add_key(&world, ANN, KEY, &json!({"expiration": in_hours(1)})).is_done();
    let made = add_key(&world, KEY, NEXT, &json!({})).document;
    assert_eq!(made["credentials"]["expiration"], in_hours(1), "it ends with its maker");
    let actions = ["admin:CreateServiceAccount", "admin:UpdateServiceAccount"];
    let too_long = json!({"NumericGreaterThan": {"svc:DurationSeconds": 3 * 3600}});
    add_policy(
        &world,
        "short",
        &json!([
        {"Effect": "Allow", "Action": actions},
        {"Effect": "Deny", "Action": actions, "Condition": too_long}]),
    );
    attach(&world, ROOT, ("user", "ann"), "short").is_done();
    let update = ("POST", "update-service-account?accessKey=key-of-ann");
    for (end, is_allowed) in [(in_hours(4), false), (String::new(), false), (in_hours(2), true)] {
        let made = add_key(&world, ANN, BEN, &json!({"expiration": end}));
        let changed = put_sealed(&world, ANN, update, &json!({"newExpiration": end}));
        let expected = if is_allowed { (200, 204) } else { (403, 403) };
        assert_eq!((made.status, changed.status), expected, "until {end:?}");
    }
}

#[test]
fn an_expiring_service_account_cannot_extend_its_access_by_an_update() {
    const KEY: Signer = ("key-of-ann", "secret-of-key");
    let world = filled();
    add_user(&world, ROOT, ANN).is_done();
    add_policy(
        &world,
        "keys",
        &json!([{"Effect": "Allow", "Action": "admin:UpdateServiceAccount"}]),
    );
    attach(&world, ROOT, ("user", "ann"), "keys").is_done();
    let in_hours = |hours: u64| basalt_encoding::date::iso(NOW_MS + hours * 3_600_000);
    add_key(&world, ANN, KEY, &json!({"expiration": in_hours(2)})).is_done();
    add_key(&world, ANN, ("lasting", "secret-of-it"), &json!({})).is_done();
    for (key, changes, status) in [
        ("key-of-ann", json!({"newExpiration": in_hours(3)}), 403),
        ("key-of-ann", json!({"newExpiration": ""}), 403),
        ("lasting", json!({"newSecretKey": "taken-over-now"}), 403),
        ("lasting", json!({"newStatus": "off"}), 204),
        ("key-of-ann", json!({"newExpiration": in_hours(1)}), 204),
        ("key-of-ann", json!({"newSecretKey": "another-secret"}), 204),
    ] {
        let call = format!("update-service-account?accessKey={key}");
        let changed = put_sealed(&world, KEY, ("POST", &call), &changes);
        assert_eq!(changed.status, status, "{key}: {changes}");
    }
}

/// A known class: what belonged to somebody who was removed is good for the next one of that name.
#[test]
fn a_recreated_user_inherits_nothing_from_the_removed_one() {
    const KEY: Signer = ("key-of-ann", "secret-of-key");
    let world = filled();
    let body = json!({"group": "team", "members": ["ann"], "isRemove": false});
    for turn in 0..2 {
        add_user(&world, ROOT, ANN).is_done();
        is(read(&world, KEY), NOBODY);
        let info = ask(&world, ROOT, "GET", "user-info?accessKey=ann").document;
        assert_eq!(
            (&info["policyName"], &info["memberOf"]),
            (&Value::Null, &Value::Null),
            "{turn}"
        );
        attach(&world, ROOT, ("user", "ann"), "readwrite").is_done();
        put_plain(&world, ROOT, "update-group-members", &body).is_done();
        add_key(&world, ANN, KEY, &json!({})).is_done();
        is(read(&world, KEY), FOUND);
        ask(&world, ROOT, "DELETE", "remove-user?accessKey=ann").is_done();
        is(read(&world, KEY), NOBODY);
    }
    let info = ask(&world, ROOT, "GET", "group?group=team").document;
    assert_eq!(info["members"], json!([]));
}

#[test]
fn only_correctly_encrypted_admin_bodies_are_accepted() {
    let world = world();
    let body = json!({"secretKey": "longenough", "status": "enabled"}).to_string();
    let call = ("PUT", "add-user?accessKey=ann");
    let sealed = encryption::encrypt_admin_body_fast(SECRET, body.as_bytes());
    let mut touched = sealed.clone();
    *touched.last_mut().expect("it is long") ^= 1;
    for wrong in [
        body.as_bytes(),
        b"",
        &touched,
        &encryption::encrypt_admin_body_fast("another", body.as_bytes()),
    ] {
        send(&world, ROOT, call, wrong).is(400, "XMinioAdminConfigBadJSON");
    }
    // A known class: an error that repeats what it could not read, into the answer and the log.
    for wrong in [json!("a-secret-to-keep"), json!({"secretKey": ["a-secret-to-keep"]})] {
        let response = put_sealed(&world, ROOT, call, &wrong);
        response.is(400, "XMinioAdminConfigBadJSON");
        assert!(!response.document.to_string().contains("a-secret"), "{response:?}");
    }
    send(&world, ROOT, call, &vec![0; 300_000]).is(400, "XMinioAdminConfigTooLarge");
    ask(&world, ROOT, "GET", "user-info?accessKey=ann").is(404, "XMinioAdminNoSuchUser");
    send(&world, ROOT, call, &sealed).is_done();
}

#[test]
fn identities_move_to_another_server() {
    const KEY: Signer = ("key-of-ann", "secret-of-key");
    const ROOTS: Signer = ("key-of-root", "secret-of-key");
    let (old, new) = (filled(), filled());
    for user in [ANN, BEN] {
        add_user(&old, ROOT, user).is_done();
    }
    ask(&old, ROOT, "PUT", "set-user-status?accessKey=ben&status=disabled").is_done();
    add_policy(
        &old,
        "reads",
        &json!([
        {"Effect": "Allow", "Action": ["s3:GetObject"], "Resource": ["arn:aws:s3:::*"]}]),
    );
    let members = json!({"group": "team", "members": ["ann"], "isRemove": false});
    put_plain(&old, ROOT, "update-group-members", &members).is_done();
    attach(&old, ROOT, ("group", "team"), "reads").is_done();
    attach(&old, ROOT, ("user", "ann"), "consoleAdmin").is_done();
    add_key(&old, ANN, KEY, &json!({"name": "ci"})).is_done();
    add_key(&old, ROOT, ROOTS, &json!({})).is_done();

    let export = |signer| {
        let response = answer(&old, signer, ("GET", "export-iam"), b"");
        assert_eq!((response.status, response.header("content-type")), (200, "application/zip"));
        response.body
    };
    answer(&new, ANN, ("PUT", "import-iam-v2"), &export(ROOT));
    is(read(&new, ANN), NOBODY);
    let of_ann = send(&new, ROOT, ("PUT", "import-iam-v2"), &export(ANN)).document;
    assert_eq!(of_ann["added"]["serviceAccounts"], json!([KEY.0]), "none of root's: {of_ann}");
    let report = send(&new, ROOT, ("PUT", "import-iam-v2"), &export(ROOT)).document;
    assert_eq!(report["failed"], json!({}), "{report}");
    assert_eq!(report["added"]["users"], json!(["ann", "ben"]));
    assert_eq!(report["added"]["userPolicies"], json!([{"ann": ["consoleAdmin"]}]));
    for signer in [ANN, KEY, ROOTS] {
        is(read(&new, signer), FOUND);
    }
    is(read(&new, BEN), NOBODY);
    let info =
        |world| ask(world, ROOT, "GET", "user-info?accessKey=ann").document["memberOf"].clone();
    assert_eq!(info(&new), info(&old));
    let exported = answer(&new, ROOT, ("GET", "export-iam"), b"");
    assert_eq!(send(&new, ROOT, ("PUT", "import-iam"), &exported.body).status, 200, "again");

    // A known class: an import that makes an administrator root.
    let third = filled();
    add_user(&third, ROOT, ANN).is_done();
    attach(&third, ROOT, ("user", "ann"), "consoleAdmin").is_done();
    let report = send(&third, ANN, ("PUT", "import-iam-v2"), &export(ROOT)).document;
    let failed = report["failed"]["serviceAccounts"][0]["name"].as_str().expect("one").to_owned();
    assert!(failed.starts_with("key-of-root: ") && failed.contains("only root"), "{report}");
    is(read(&third, ROOTS), NOBODY);
    send(&third, ROOT, ("PUT", "import-iam-v2"), b"no zip").is(400, "InvalidRequest");
}

/// Made by `mc admin cluster iam export` of MinIO's last release: two users, one of them switched off, a group, a
/// policy with a condition, keys of a user and of a root of another name.
#[test]
fn an_iam_export_from_minio_is_imported() {
    let archive = include_bytes!("minio.zip");
    let world = filled();
    let report = send(&world, ROOT, ("PUT", "import-iam-v2"), archive).document;
    let policies = ["consoleAdmin", "diagnostics", "readonly", "reads", "readwrite", "writeonly"];
    let added = json!({
        "policies": policies,
        "users": ["ann", "ben"],
        "groups": ["team"],
        "serviceAccounts": ["annkey12", "annkey13"],
        "userPolicies": [{"ann": ["reads", "writeonly"]}],
        "groupPolicies": [{"team": ["diagnostics"]}],
    });
    assert_eq!(report["added"], added);
    let failed = report["failed"]["serviceAccounts"][0]["name"].as_str().expect("one");
    assert!(failed.starts_with("rootkey1: ") && failed.contains("rootuser"), "{report}");
    for signer in [ANN, ("annkey12", "annkeysecret"), ("annkey13", "annkeysecret")] {
        is(read(&world, signer), FOUND);
        let put = world.ask_as(signer, "PUT", "/bucket/new", &[], b"data").status;
        assert_eq!(put, if signer.0 == "annkey13" { 403 } else { 200 }, "{signer:?}");
    }
    is(read(&world, BEN), NOBODY);
    let team = ask(&world, ROOT, "GET", "group?group=team").document;
    assert_eq!(
        (&team["members"], &team["policy"]),
        (&json!(["ann", "ben"]), &"diagnostics".into())
    );
}

/// What a console asks first, of whoever signs in.
#[test]
fn account_info_shows_each_caller_its_permissions() {
    let world = filled();
    assert_eq!(world.ask("PUT", "/other", &[], b"").status, 200);
    add_user(&world, ROOT, ANN).is_done();
    let account = |signer| {
        let info = ask(&world, signer, "GET", "accountinfo").document;
        let buckets = info["Buckets"].as_array().expect("a list").clone();
        let access = |bucket: &Value| (bucket["name"].clone(), bucket["access"].clone());
        (info["AccountName"].clone(), info, buckets.iter().map(access).collect::<Vec<_>>())
    };
    let (name, info, buckets) = account(ROOT);
    assert_eq!(name, ACCESS);
    assert_eq!(info["Policy"]["Statement"][0]["Action"], json!(["admin:*"]));
    let all = json!({"read": true, "write": true});
    assert_eq!(buckets, [("bucket".into(), all.clone()), ("other".into(), all)]);
    assert_eq!(account(ANN).2, []);
    add_policy(
        &world,
        "some",
        &json!([
        {"Effect": "Allow", "Action": "s3:ListBucket", "Resource": "arn:aws:s3:::bucket"}]),
    );
    attach(&world, ROOT, ("user", "ann"), "some").is_done();
    let (name, info, buckets) = account(ANN);
    assert_eq!((name, &info["Server"]), ("ann".into(), &json!({"Type": 2})));
    assert_eq!(info["Policy"]["Statement"][0]["Action"], json!(["s3:ListBucket"]));
    assert_eq!(buckets, [("bucket".into(), json!({"read": true, "write": false}))]);
    let open = json!({"Statement": [{
        "Effect": "Allow", "Principal": "*", "Action": "s3:ListBucket", "Resource": "arn:aws:s3:::other"}]});
    assert_eq!(world.ask("PUT", "/other?policy", &[], open.to_string().as_bytes()).status, 204);
    assert_eq!(account(ANN).2.len(), 2);
    world.adjust(&[("MINIO_COMPAT_MINIO_POLICIES", "on")]);
    assert_eq!(account(ANN).2, buckets, "in MinIO, a bucket policy is for anonymous clients");
    assert_eq!(account(ALICE).1["Policy"]["Statement"], json!([]));
    let unsigned = world.ask_unsigned("GET", "/minio/admin/v3/accountinfo", &[], b"");
    assert_eq!(unsigned.status, 403);
}

#[test]
fn a_policy_on_all_objects_covers_the_bucket_unless_s3s_rule_is_set() {
    let world = world();
    add_user(&world, ROOT, ANN).is_done();
    let statement =
        json!({"Effect": "Allow", "Action": "s3:*", "Resource": "arn:aws:s3:::bucket/*"});
    let policy = json!({"Version": "2012-10-17", "Statement": [statement]});
    let stored = put_plain(&world, ROOT, "add-canned-policy?name=objects", &policy).document;
    assert!(stored["warning"].as_str().unwrap().contains("s3:DeleteBucket"), "{stored}");
    attach(&world, ROOT, ("user", ANN.0), "objects").is_done();
    let status = |method, target| world.ask_as(ANN, method, target, &[], b"").status;

    world.adjust(&[("BASALT_COMPAT_S3_BUCKET_RESOURCES", "on")]);
    assert_eq!([status("PUT", "/bucket/key"), status("DELETE", "/bucket/key")], [200, 204]);
    assert_eq!([status("DELETE", "/bucket?policy"), status("DELETE", "/bucket")], [403, 403]);
    world.adjust(&[]);
    assert_eq!([status("DELETE", "/bucket?policy"), status("DELETE", "/bucket")], [204, 204]);
}

#[test]
fn creating_an_existing_bucket_reports_ownership_only_to_users_with_access() {
    let world = filled();
    add_user(&world, ROOT, ANN).is_done();
    let statement =
        json!({"Effect": "Allow", "Action": "s3:CreateBucket", "Resource": "arn:aws:s3:::*"});
    add_policy(&world, "creates", &json!([statement]));
    attach(&world, ROOT, ("user", ANN.0), "creates").is_done();
    let create = |name: &str| {
        let response = world.ask_as(ANN, "PUT", name, &[], b"");
        (response.status, response.element("Code").to_owned())
    };
    is(create("/another"), (200, ""));
    is(create("/bucket"), (409, "BucketAlreadyExists"));
    attach(&world, ROOT, ("user", ANN.0), "readonly").is_done();
    is(create("/bucket"), (409, "BucketAlreadyOwnedByYou"));
}

/// What Terraform's provider reads after it has made something, and compares with what is wanted.
#[test]
fn a_service_accounts_policy_survives_a_round_trip_as_terraform_expects() {
    let world = filled();
    add_user(&world, ROOT, ANN).is_done();
    let nothing = json!({"Version": "", "Statement": null});
    let key = ("key-of-ann", "secret-of-key");
    add_key(&world, ROOT, key, &json!({"targetUser": "ann", "policy": nothing})).is_done();
    let info = || {
        let info = ask(&world, ROOT, "GET", "info-service-account?accessKey=key-of-ann").document;
        let policy = info["policy"].as_str().expect("a text");
        (info["impliedPolicy"] == true, serde_json::from_str::<Value>(policy).expect("JSON"))
    };
    assert_eq!(info(), (true, nothing.clone()));
    // A policy that allows nothing is not none: whoever puts back what it reads loosens nothing.
    let allows_nothing = json!({"Version": "2012-10-17", "Statement": []});
    let change = |policy: &Value| {
        let call = ("POST", "update-service-account?accessKey=key-of-ann");
        put_sealed(&world, ROOT, call, &json!({ "newPolicy": policy })).is_done();
    };
    change(&allows_nothing);
    assert_eq!(info(), (false, allows_nothing.clone()));
    attach(&world, ROOT, ("user", "ann"), "readonly").is_done();
    is(read(&world, key), DENIED);
    change(&info().1);
    is(read(&world, key), DENIED);
    change(&nothing);
    is(read(&world, key), FOUND);
    let quota = ask(&world, ROOT, "GET", "get-bucket-quota?bucket=bucket").document;
    assert_eq!(quota["quota"], 0);
}

#[test]
fn a_bucket_of_home_folders_is_shown() {
    let world = filled();
    add_user(&world, ROOT, ANN).is_done();
    let shown = || world.ask_as(ANN, "GET", "/", &[], b"").elements("Name").len();
    assert_eq!(shown(), 0);
    let top = json!({"StringEquals": {"s3:prefix": ["", "ann/"], "s3:delimiter": "/"}});
    let statement =
        json!({"Effect": "Allow", "Action": "s3:ListBucket", "Resource": "*", "Condition": top});
    add_policy(&world, "home", &statement);
    attach(&world, ROOT, ("user", "ann"), "home").is_done();
    assert_eq!(shown(), 1);
}

#[test]
fn metrics_need_the_token_of_an_enabled_user_with_permission() {
    let world = world();
    let status = |(name, secret): Signer| {
        let token = bearer(r#"{"alg":"HS512"}"#, &json!({"sub": name}).to_string(), secret);
        let header = ("authorization", &*format!("Bearer {token}"));
        world.ask_unsigned("GET", "/minio/v2/metrics/node", &[header], b"").status
    };
    add_user(&world, ROOT, ANN).is_done();
    assert_eq!(status(ANN), 403);
    attach(&world, ROOT, ("user", "ann"), "diagnostics").is_done();
    assert_eq!([ANN, (ANN.0, BEN.1), BEN].map(status), [200, 403, 403]);
    let policy = json!({"Statement": {"Effect": "Allow", "Action": "admin:ServerInfo"}});
    add_key(&world, ROOT, BEN, &json!({"policy": policy})).is_done();
    assert_eq!(status(BEN), 403, "a key of root's goes by its bounds");
    ask(&world, ROOT, "PUT", "set-user-status?accessKey=ann&status=disabled").is_done();
    assert_eq!(status(ANN), 403);
}
