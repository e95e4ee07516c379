//! Tests LDAP sign-in, and that LDAP users cannot be impersonated.

use std::time::Duration;

use basalt_cluster::runner::{Ownership, Runner};
use basalt_fixture::admin::{ROOT, answer, ask, put_sealed, put_text, send};
use basalt_fixture::world::{Response, World};
use basalt_iam::providers::ldap::testing::Entry;
use basalt_s3::testing::TestRequest;
use serde_json::{Value, json};

use super::{FORM, Session, begin, group_name, let_pass, refused, signed_in_users};

fn people() -> Vec<Entry> {
    vec![
        (
            "uid=ann,ou=people,dc=test",
            "ann's word",
            vec![("uid", "ann"), ("objectClass", "person")],
        ),
        (
            "uid=ben,ou=people,dc=test",
            "ben's word",
            vec![("uid", "ben"), ("objectClass", "person")],
        ),
        ("cn=staff,ou=groups,dc=test", "", vec![("member", "uid=ann,ou=people,dc=test")]),
        ("cn=ben,ou=groups,dc=test", "", vec![("member", "uid=nobody,dc=test"), ("uid", "ben")]),
    ]
}

/// Configures a directory with two users and two groups, which have no policies yet.
fn with_directory(world: &World) {
    world.directory.set(people());
    let (account, word) = basalt_iam::providers::ldap::testing::ACCOUNT;
    let said = format!(
        "server_addr=directory.test user_dn_search_base_dn=ou=people,dc=test user_dn_search_filter=(uid=%s) \
         group_search_base_dn=ou=groups,dc=test group_search_filter=(member=%d) lookup_bind_dn={account} \
         lookup_bind_password=\"{word}\""
    );
    put_text(world, ("PUT", "idp-config/ldap/_"), &said).is_done();
}

fn sign_in_by(world: &World, name: &str, password: &str) -> Response {
    let encoded = |text: &str| {
        let mut out = Vec::new();
        basalt_encoding::percent::encode_into(text.as_bytes(), false, &mut out);
        String::from_utf8(out).expect("ASCII")
    };
    let form = format!(
        "Action=AssumeRoleWithLDAPIdentity&Version=2011-06-15&LDAPUsername={}&LDAPPassword={}",
        encoded(name),
        encoded(password)
    );
    let request = TestRequest::new("POST", "/", "").with("content-type", FORM);
    let request = request.without("x-amz-date").without("x-amz-content-sha256");
    world.send(&request, form.as_bytes())
}

fn attach(
    world: &World,
    to: (&str, &str),
    policy: &str,
) -> basalt_fixture::admin::TestAdminResponse {
    let body = json!({"policies": [policy], to.0: to.1});
    put_sealed(world, ROOT, ("POST", "idp/ldap/policy/attach"), &body)
}

#[test]
fn ldap_users_get_their_own_policies_and_those_of_their_groups() {
    let (world, _) = begin();
    let denied = attach(&world, ("user", "ann"), "readonly");
    denied.is(501, "XMinioLDAPNotEnabled");
    with_directory(&world);
    refused(&sign_in_by(&world, "ann", "ann's word"), 400, "InvalidParameterValue");
    attach(&world, ("group", "CN=staff, ou=groups,dc=test"), "readonly").is_done();
    let ann = Session::of(&sign_in_by(&world, "ann", "ann's word"));
    assert!(ann.reads(&world, "key"));
    assert_eq!(ann.ask(&world, "PUT", "/bucket/new").0, 403);
    refused(&sign_in_by(&world, "ben", "ben's word"), 400, "InvalidParameterValue");
    attach(&world, ("user", "ann"), "writeonly").is_done();
    assert_eq!(ann.ask(&world, "PUT", "/bucket/new").0, 200, "at once");
    attach(&world, ("user", "uid=ann,ou=people,dc=test"), "writeonly")
        .is(400, "XMinioAdminPolicyChangeAlreadyApplied");
    attach(&world, ("user", "nobody"), "readonly").is(404, "XMinioAdminNoSuchUser");
    // A user's DN is not accepted as a group, wherever it is in the directory.
    attach(&world, ("group", "uid=ann,ou=people,dc=test"), "readonly")
        .is(404, "XMinioAdminNoSuchGroup");
    ask(&world, ROOT, "DELETE", "remove-canned-policy?name=writeonly")
        .is(400, "XMinioIAMPolicyInUse");
    let response = ask(
        &world,
        ROOT,
        "GET",
        "idp/ldap/policy-entities?user=UID%3Dann%2Cou%3Dpeople%2Cdc%3Dtest",
    )
    .document;
    let expected = json!([{"user": "uid=ann,ou=people,dc=test", "policies": ["writeonly"]}]);
    assert_eq!(response["userMappings"], expected);
    // A user who has left the directory can still be named by the full DN.
    world.directory.set(Vec::new());
    let body = json!({"policies": ["writeonly"], "user": "uid=ann,ou=people,dc=test"});
    put_sealed(&world, ROOT, ("POST", "idp/ldap/policy/detach"), &body).is_done();
    assert_eq!(ann.ask(&world, "PUT", "/bucket/new").0, 403);
    put_text(&world, ("POST", "idp-config/ldap/_"), "enable=off").is_done();
    assert!(ann.is_over(&world));
}

#[test]
fn a_distinguished_name_has_a_limit() {
    let (world, _) = begin();
    with_directory(&world);
    basalt_fixture::limits::check_call("distinguished name with a policy", 900, 200, |bytes| {
        let base = ",ou=groups,dc=test";
        let name: &str = format!("cn={}{base}", "a".repeat(bytes - 3 - base.len())).leak();
        world.directory.set(vec![(name, "", vec![("member", "uid=ann,ou=people,dc=test")])]);
        attach(&world, ("group", name), "readonly")
    });
}

#[test]
fn ldap_users_sign_in_at_the_console() {
    let (world, _) = begin();
    with_directory(&world);
    attach(&world, ("user", "ann"), "readonly").is_done();
    let of_page =
        |method, path| TestRequest::new(method, path, "").with("x-console-token", &"a".repeat(64));
    let sign_in = |name: &str, secret: &str| {
        let shown = json!({"name": name, "secret": secret}).to_string();
        world.send_to_console(&of_page("POST", "/api/session"), shown.as_bytes())
    };
    for (name, secret) in [("ann", "ben's word"), ("ann", ""), ("*", "ann's word")] {
        assert_eq!(sign_in(name, secret).status, 403, "{name}, {secret}");
    }
    assert_eq!(sign_in("ben", "ben's word").status, 400, "he has no policy");
    let ann = sign_in("ann", "ann's word");
    let cookie = ann.header("set-cookie").split(';').next().expect("a cookie");
    let status = |method| {
        let request = of_page(method, "/api/relay?to=/bucket/key").with("cookie", cookie);
        world.send_to_console(&request, b"").status
    };
    assert_eq!((status("GET"), status("DELETE")), (200, 403));
    put_text(&world, ("POST", "idp-config/ldap/_"), "enable=off").is_done();
    assert_eq!(status("GET"), 401);
}

/// Known vulnerability classes: filter injection in the name, an empty password, and the lookup account.
#[test]
fn wrong_passwords_filter_injection_and_the_lookup_account_cannot_sign_in() {
    let (world, _) = begin();
    with_directory(&world);
    attach(&world, ("group", "cn=staff,ou=groups,dc=test"), "consoleAdmin").is_done();
    world.directory.tried();
    for (name, password) in [
        ("ann", "ben's word"),
        ("ann", " "),
        ("nobody", "ann's word"),
        ("*", "ann's word"),
        ("ann)(uid=*", "ann's word"),
        ("ann)(|(uid=*", "ann's word"),
        ("uid=ann,ou=people,dc=test", "ann's word"),
        ("reader", "reader's word"),
        ("staff", ""),
    ] {
        let answer = sign_in_by(&world, name, password);
        let code = if password.is_empty() { "MissingParameter" } else { "InvalidParameterValue" };
        refused(&answer, 400, code);
        let own = world.directory.tried().into_iter().filter(|(dn, _)| dn.starts_with("uid="));
        assert_eq!(own.count(), usize::from(name == "ann"), "{name}");
    }
    refused(&sign_in_by(&world, "ann", ""), 400, "MissingParameter");
    refused(&sign_in_by(&world, "", "ann's word"), 400, "MissingParameter");
    assert_eq!(world.directory.tried(), []);
    assert_eq!(sign_in_by(&world, "ann", "ann's word").status, 200);
}

const OF_DIRECTORY: (&str, &str) = ("PUT", "idp/ldap/add-service-account");

/// `mc idp ldap accesskey`.
#[test]
fn ldap_users_can_have_service_accounts() {
    let (world, _) = begin();
    let key = |name: &str, target: &str| json!({"accessKey": name, "secretKey": "secret-of-a-key", "targetUser": target});
    put_sealed(&world, ROOT, OF_DIRECTORY, &key("key-1", "ann")).is(501, "XMinioLDAPNotEnabled");
    with_directory(&world);
    let refused = put_sealed(&world, ROOT, OF_DIRECTORY, &key("key-1", "ann"));
    refused.is(404, "XMinioAdminNoSuchUser");
    attach(&world, ("group", "cn=staff,ou=groups,dc=test"), "readonly").is_done();
    put_sealed(&world, ROOT, OF_DIRECTORY, &key("key-1", "ann")).is_done();
    let may = |name| {
        let signer = (name, "secret-of-a-key");
        ["GET", "PUT"].map(|method| world.ask_as(signer, method, "/bucket/key", &[], b"").status)
    };
    assert_eq!(may("key-1"), [200, 403], "as her groups may");
    let ann = Session::of(&sign_in_by(&world, "ann", "ann's word"));
    assert_eq!(ann.administer(&world, "PUT", OF_DIRECTORY.1, &key("key-2", "")).status, 200);
    assert_eq!(may("key-2"), [200, 403]);
    let dn = "uid=ann,ou=people,dc=test";
    let response = ask(&world, ROOT, "GET", "info-service-account?accessKey=key-2").document;
    assert_eq!((&response["parentUser"], &response["impliedPolicy"]), (&dn.into(), &true.into()));
    let names = |response: &Value| {
        let keys = response["serviceAccounts"].as_array().into_iter().flatten();
        keys.map(|key| key["accessKey"].as_str().expect("a name").to_owned()).collect::<Vec<_>>()
    };
    for asked in ["all=true", "userDNs=ann", "userDNs=uid%3Dann%2Cou%3Dpeople%2Cdc%3Dtest"] {
        let path = format!("idp/ldap/list-access-keys-bulk?{asked}&listType=all");
        let response = ask(&world, ROOT, "GET", &path).document;
        assert_eq!(names(&response[dn]), ["key-1", "key-2"], "{asked}: {response}");
    }
    let response = ask(&world, ROOT, "GET", "idp/ldap/list-access-keys?userDN=ann").document;
    assert_eq!(names(&response), ["key-1", "key-2"]);
    let own = "idp/ldap/list-access-keys-bulk?listType=all";
    assert_eq!(ann.administer(&world, "GET", own, &Value::Null).status, 200);
    ask(&world, ROOT, "DELETE", "delete-service-account?accessKey=key-1").is_done();
    assert_eq!(may("key-1"), [403, 403]);
    put_text(&world, ("POST", "idp-config/ldap/_"), "enable=off").is_done();
    assert_eq!(may("key-2"), [403, 403], "with its directory");
}

const KEY: (&str, &str) = ("key", "secret-of-a-key");

/// Ann has read access through her group, and a service account.
fn with_key() -> World {
    let (world, _) = begin();
    with_directory(&world);
    attach(&world, ("group", "cn=staff,ou=groups,dc=test"), "readonly").is_done();
    let key = json!({"accessKey": KEY.0, "secretKey": KEY.1, "targetUser": "ann"});
    put_sealed(&world, ROOT, OF_DIRECTORY, &key).is_done();
    world
}

fn read_by_key(world: &World) -> String {
    let answer = world.ask_as(KEY, "GET", "/bucket/key", &[], b"");
    answer.element("Code").to_owned()
}

fn let_a_round_pass(world: &World) {
    let_pass(world, 610);
}

#[test]
fn sessions_follow_the_directory_and_end_with_their_owner() {
    let (world, _) = begin();
    with_directory(&world);
    attach(&world, ("group", "cn=staff,ou=groups,dc=test"), "readonly").is_done();
    world.server().start_ldap_sync(&Runner::new(world.runtime.clone()), Ownership::Local);
    let her = "uid=ann,ou=people,dc=test";
    let ann = (her, "ann's word", vec![("uid", "ann")]);
    let other = ("uid=ben,ou=people,dc=test", "", vec![("uid", "ben")]);
    let staff = |member| ("cn=staff,ou=groups,dc=test", "", vec![("member", member)]);
    let sign_in = || Session::of(&sign_in_by(&world, "ann", "ann's word"));
    let first = sign_in();
    assert!(first.reads(&world, "key"));
    world.directory.set(vec![ann.clone(), staff(other.0)]);
    let_a_round_pass(&world);
    assert!(!first.reads(&world, "key"), "she has left her group");

    // The groups found at a sign-in apply to all sessions at once, and the sync still tracks later changes.
    world.directory.set(vec![ann.clone(), staff(her)]);
    let second = sign_in();
    assert!(first.reads(&world, "key") && second.reads(&world, "key"));
    world.directory.set(vec![ann.clone(), staff(other.0)]);
    let_a_round_pass(&world);
    assert!(!first.reads(&world, "key") && !second.reads(&world, "key"));

    let has_ended = |session: &Session| {
        let (status, code) = session.ask(&world, "GET", "/bucket/key");
        status >= 400 && code != "AccessDenied"
    };
    world.directory.set(vec![staff(her)]);
    let_a_round_pass(&world);
    assert!(!has_ended(&first), "nobody at all is there, which says nothing of her");
    world.directory.set(vec![other, staff(her)]);
    let_a_round_pass(&world);
    assert!(has_ended(&first) && has_ended(&second));

    // A later user of the same name gets new sessions, and the old ones stay ended.
    world.directory.set(vec![ann, staff(her)]);
    assert!(sign_in().reads(&world, "key") && has_ended(&first));
    world.simulation.run_for(Duration::from_secs(3600));
    assert_eq!(signed_in_users(&world), 1);
    world.simulation.run_for(Duration::from_secs(7 * 3600));
    assert_eq!(signed_in_users(&world), 0, "all have expired");
}

#[test]
fn a_session_ends_with_its_user_even_after_the_name_changed_case() {
    let (world, _) = begin();
    with_directory(&world);
    attach(&world, ("user", "ann"), "readonly").is_done();
    world.server().start_ldap_sync(&Runner::new(world.runtime.clone()), Ownership::Local);
    let session = Session::of(&sign_in_by(&world, "ann", "ann's word"));
    assert!(session.reads(&world, "key"));
    let staff = ("cn=staff,ou=groups,dc=test", "", Vec::new());
    for (dn, uid) in [("uid=ann,ou=people,dc=test", "Ann"), ("uid=ben,ou=people,dc=test", "ben")] {
        world.directory.set(vec![(dn, "", vec![("uid", uid)]), staff.clone()]);
        let_a_round_pass(&world);
    }
    assert_ne!(session.ask(&world, "GET", "/bucket/key").0, 200);
}

#[test]
fn a_session_is_short_if_its_sign_in_cannot_be_recorded() {
    let (world, _) = begin();
    with_directory(&world);
    attach(&world, ("user", "ann"), "readonly").is_done();
    attach(&world, ("user", "ben"), "readonly").is_done();
    let expiry = |user, word| sign_in_by(&world, user, word).element("Expiration").to_owned();
    let usual = expiry("ann", "ann's word");
    (0..2).for_each(|drive| world.lose(drive));
    let minutes = |time: &str| {
        time[11..13].parse::<i64>().unwrap() * 60 + time[14..16].parse::<i64>().unwrap()
    };
    let shorter = |time: String| (minutes(&usual) - minutes(&time)).rem_euclid(24 * 60);
    assert_eq!(shorter(expiry("ann", "ann's word")), 0, "her visit is noted already");
    assert_eq!(shorter(expiry("ben", "ben's word")), 45);
}

#[test]
fn service_accounts_follow_directory_changes_only_while_lookups_work() {
    let world = with_key();
    world.server().start_ldap_sync(&Runner::new(world.runtime.clone()), Ownership::Local);
    let later = || {
        let_a_round_pass(&world);
        read_by_key(&world)
    };
    let ann = |dn| (dn, "", vec![("uid", "ann")]);
    let her = "uid=ann,ou=people,dc=test";
    let staff = ("cn=staff,ou=groups,dc=test", "", vec![("member", her)]);
    world.directory.set(vec![ann(her), (staff.0, "", Vec::new())]);
    assert_eq!(later(), "AccessDenied", "she has left her group");
    world.directory.set(vec![ann(her), staff.clone()]);
    assert_eq!(later(), "");
    world.directory.set(vec![staff.clone()]);
    assert_eq!(later(), "", "nobody at all is there");
    world.directory.set(vec![ann("cn=another,ou=people,dc=test"), staff.clone()]);
    put_text(&world, ("POST", "idp-config/ldap/_"), "lookup_bind_password=wrong").is_done();
    assert_eq!(later(), "", "nobody says that she has left");
    let word = basalt_iam::providers::ldap::testing::ACCOUNT.1;
    put_text(&world, ("POST", "idp-config/ldap/_"), &format!("lookup_bind_password=\"{word}\""))
        .is_done();
    assert_eq!(later(), "InvalidAccessKeyId");
    world.directory.set(vec![ann(her), staff]);
    assert_eq!(later(), "InvalidAccessKeyId", "whoever gets her name does not get her keys");
    let response = ask(&world, ROOT, "GET", "info-service-account?accessKey=key").document;
    assert_eq!(response["accountStatus"], "off");
}

#[test]
fn a_removed_ldap_user_cannot_create_or_enable_service_accounts_before_the_sync() {
    let world = with_key();
    let further = json!({"accessKey": "further", "secretKey": KEY.1});
    put_sealed(&world, KEY, OF_DIRECTORY, &further).is_done();
    attach(&world, ("user", "ann"), "consoleAdmin").is_done();
    world.directory.set(Vec::new());
    let enabling = ("POST", "update-service-account?accessKey=further");
    for (call, body) in [
        (OF_DIRECTORY, json!({})),
        (("PUT", "add-service-account"), json!({})),
        (enabling, json!({"newStatus": "on"})),
    ] {
        put_sealed(&world, KEY, call, &body).is(404, "XMinioAdminNoSuchUser");
    }
}

#[test]
fn access_keys_move_with_their_directory() {
    let archive = answer(&with_key(), ROOT, ("GET", "export-iam"), b"").body;
    let (new, _) = begin();
    let import = || send(&new, ROOT, ("PUT", "import-iam-v2"), &archive).document;
    let report = import();
    assert!(report["failed"]["serviceAccounts"].to_string().contains("import again"), "{report}");
    with_directory(&new);
    new.directory.set(Vec::new());
    assert!(import()["failed"]["serviceAccounts"].to_string().contains("does not exist"));
    assert_eq!(read_by_key(&new), "InvalidAccessKeyId");
    new.directory.set(people());
    assert_eq!(import()["added"]["serviceAccounts"], json!(["key"]));
    assert_eq!(read_by_key(&new), "");
    assert_eq!(new.ask_as(KEY, "PUT", "/bucket/key", &[], b"").status, 403);
}

#[test]
fn the_log_warns_of_access_keys_that_an_export_leaves_out() {
    let world = with_key();
    let export = || drop(answer(&world, ROOT, ("GET", "export-iam"), b""));
    let warns = || basalt_notify::logging::during(export).contains("omits access keys");
    assert!(!warns());
    put_text(&world, ("PUT", "set-config-kv"), "identity_ldap enable=off").is_done();
    assert!(warns());
}

/// A built-in user is not the LDAP user of the same name, and acting for another user needs a permission.
#[test]
fn creating_a_service_account_for_another_ldap_user_needs_permission() {
    let (world, _) = begin();
    with_directory(&world);
    attach(&world, ("user", "ann"), "consoleAdmin").is_done();
    attach(&world, ("user", "ben"), "readonly").is_done();
    let user = ("ann", "secret-of-ann");
    let wanted = json!({"secretKey": user.1, "status": "enabled"});
    put_sealed(&world, ROOT, ("PUT", "add-user?accessKey=ann"), &wanted).is_done();
    let key = |target: &str| json!({"targetUser": target});
    let dn = "uid=ann,ou=people,dc=test";
    for target in ["ann", "ben", dn, "nobody", ""] {
        put_sealed(&world, user, OF_DIRECTORY, &key(target)).is(403, "AccessDenied");
        let path = format!("idp/ldap/list-access-keys?userDN={}", target.replace('=', "%3D"));
        ask(&world, user, "GET", &path.replace(',', "%2C")).is(403, "AccessDenied");
    }
    let ben = Session::of(&sign_in_by(&world, "ben", "ben's word"));
    for target in ["ann", dn, "nobody"] {
        let refused = ben.administer(&world, "PUT", OF_DIRECTORY.1, &key(target));
        assert_eq!(refused.status, 403, "{target}: {}", refused.text());
    }
    for own in ["", "ben", "uid=ben,ou=people,dc=test"] {
        assert_eq!(ben.administer(&world, "PUT", OF_DIRECTORY.1, &key(own)).status, 200, "{own}");
    }
    // Root is not an LDAP user, and names that contain filter syntax match no user.
    for target in ["", "*", "ann)(uid=*"] {
        put_sealed(&world, ROOT, OF_DIRECTORY, &key(target)).is(404, "XMinioAdminNoSuchUser");
    }
    put_sealed(&world, ROOT, OF_DIRECTORY, &key(dn)).is(400, "XMinioLDAPExpectedLoginName");
}

/// A service account with a policy creates no unrestricted one, and does not pass to another directory's users.
#[test]
fn a_restricted_ldap_service_account_cannot_create_a_less_restricted_one() {
    let (world, _) = begin();
    with_directory(&world);
    attach(&world, ("user", "ann"), "consoleAdmin").is_done();
    let ann = Session::of(&sign_in_by(&world, "ann", "ann's word"));
    let reads = json!({"Version": "2012-10-17", "Statement":
        {"Effect": "Allow", "Action": ["s3:GetObject", "admin:CreateServiceAccount"], "Resource": "*"}});
    let (bound, other) = (("bound-key", "secret-of-a-key"), ("other-key", "secret-of-a-key"));
    let key = |signer: (&str, &str)| json!({"accessKey": signer.0, "secretKey": signer.1});
    let mut wanted = key(bound);
    wanted["policy"] = reads;
    assert_eq!(ann.administer(&world, "PUT", OF_DIRECTORY.1, &wanted).status, 200);
    let put = |signer| world.ask_as(signer, "PUT", "/bucket/new", &[], b"").status;
    assert_eq!(put(bound), 403);
    put_sealed(&world, bound, OF_DIRECTORY, &key(other)).is_done();
    assert_eq!(put(other), 403, "it is bound by the same");
    let mut loose = key(("third-key", "secret-of-a-key"));
    loose["policy"] = json!({"Version": "2012-10-17", "Statement":
        {"Effect": "Allow", "Action": "s3:*", "Resource": "*"}});
    put_sealed(&world, bound, OF_DIRECTORY, &loose).is(403, "AccessDenied");
}

/// Puts Ann into 1,000 groups, of which the last one may read.
fn with_1000_groups() -> World {
    let (world, _) = begin();
    with_directory(&world);
    let dn = |number| &*format!("cn={},ou=groups,dc=test", group_name(number)).leak();
    let groups = (0..1000).map(|number| (dn(number), "", vec![("member", people()[0].0)]));
    world.directory.set(people().into_iter().take(2).chain(groups).collect());
    attach(&world, ("group", dn(999)), "readonly").is_done();
    world
}

#[test]
fn a_user_in_1000_groups_signs_in_and_makes_requests() {
    let world = with_1000_groups();
    let ann = Session::of(&sign_in_by(&world, "ann", "ann's word"));
    assert!(ann.reads(&world, "key"));
    assert_eq!(ann.ask(&world, "PUT", "/bucket/new").0, 403);
    let key = json!({"accessKey": KEY.0, "secretKey": KEY.1});
    assert_eq!(ann.administer(&world, "PUT", OF_DIRECTORY.1, &key).status, 200);
    assert_eq!(read_by_key(&world), "");
}

#[test]
fn a_user_in_1000_groups_needs_a_write_quorum_to_sign_in() {
    let world = with_1000_groups();
    (0..2).for_each(|drive| world.lose(drive));
    let answer = sign_in_by(&world, "ann", "ann's word");
    refused(&answer, 503, "ServiceUnavailable");
    assert!(answer.text().contains("session token of 6144 bytes"), "{}", answer.text());
}

#[test]
fn a_directory_that_refuses_paging_is_searched_without() {
    let (world, _) = begin();
    with_directory(&world);
    world.directory.refuse_paging();
    attach(&world, ("group", "cn=staff,ou=groups,dc=test"), "readonly").is_done();
    assert!(Session::of(&sign_in_by(&world, "ann", "ann's word")).reads(&world, "key"));
}

#[test]
fn access_keys_and_sessions_survive_a_new_address_of_the_directory() {
    let world = with_key();
    world.server().start_ldap_sync(&Runner::new(world.runtime.clone()), Ownership::Local);
    let session = Session::of(&sign_in_by(&world, "ann", "ann's word"));
    let set = |settings| put_text(&world, ("POST", "idp-config/ldap/_"), settings).is_done();
    set("server_addr=new.directory.test:3269 user_dn_search_base_dn=ou=people,dc=other");
    assert!(session.is_over(&world), "this directory has other users");
    assert_eq!(read_by_key(&world), "InvalidAccessKeyId");
    set("user_dn_search_base_dn=OU=People,dc=test");
    for _ in 0..2 {
        assert!(session.reads(&world, "key"));
        assert_eq!(read_by_key(&world), "");
        let_a_round_pass(&world);
    }
    let staff = ("cn=staff,ou=groups,dc=test", "", Vec::new());
    world.directory.set(vec![people()[0].clone(), staff.clone()]);
    let_a_round_pass(&world);
    assert!(!session.reads(&world, "key"), "she has left her group");
    assert_eq!(read_by_key(&world), "AccessDenied");
    world.directory.set(vec![people()[1].clone(), staff]);
    let_a_round_pass(&world);
    assert!(session.is_over(&world), "she has left the directory");
    assert_eq!(read_by_key(&world), "InvalidAccessKeyId");
}

#[test]
fn a_directory_whose_password_is_locked_is_not_used_until_it_is_set_again() {
    let world = begin().0.at_newest_level();
    with_directory(&world);
    attach(&world, ("user", "ann"), "readonly").is_done();
    let wrapping = basalt_sets::wrapping::WrappingKeys::new([8; 32], Vec::new());
    let locked = world.beside_with(|settings| settings.wrapping = wrapping);
    let identities = locked.server().identities().clone();
    let is_left_out = async move { identities.providers().await.unwrap().checked_ldap().is_err() };
    assert!(locked.simulation.block_on(&locked.runtime, is_left_out));
    locked.directory.set(people());
    let (_, word) = basalt_iam::providers::ldap::testing::ACCOUNT;
    let line = format!("identity_ldap lookup_bind_password=\"{word}\"");
    put_text(&locked, ("PUT", "set-config-kv"), &line).is_done();
    assert_eq!(sign_in_by(&locked, "ann", "ann's word").status, 200);
}
