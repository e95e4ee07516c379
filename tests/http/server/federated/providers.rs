//! OpenID Connect as providers and SDKs use it: outages, tokens from files, long lists of groups, many tenants.

use basalt_cluster::runner::{Ownership, Runner};
use basalt_iam::identity::stored_settings::CURRENT;

use super::*;

pub(super) const OF_TENANTS: &str = "https://idp.test/{tenantid}/v2.0";

fn add_policy(world: &World, name: &str, statements: &Value) {
    let policy = json!({"Version": "2012-10-17", "Statement": statements}).to_string();
    let call = format!("add-canned-policy?name={name}");
    send(world, ROOT, ("PUT", &call), policy.as_bytes()).is_done();
}

#[test]
fn cached_keys_stay_usable_for_a_day_while_the_provider_is_down() {
    let (world, provider) = begin();
    set_up(&world, "");
    let claims = json!({"policy": "readonly"});
    let token = provider.token(&claims);
    let status = || sign_in(&world, &token, "").status;
    assert_eq!(status(), 200);
    provider.go_away(true);
    let_pass(&world, 31);
    let header = json!({"alg": "ES256", "kid": "unknown"});
    let unknown = Signing::new("unknown").sign(&header, &Provider::claims(&claims));
    refused(&sign_in(&world, &unknown, ""), 503, "ServiceUnavailable");
    assert_eq!(status(), 200, "after a failed refresh");
    let_pass(&world, 24 * 3600 - 60);
    assert_eq!([status(), status()], [200, 200], "just before a day has passed");
    let_pass(&world, 40);
    refused(&sign_in(&world, &token, ""), 503, "ServiceUnavailable");
    provider.go_away(false);
    let_pass(&world, 6);
    assert_eq!(status(), 200);
}

#[test]
fn a_key_that_was_withdrawn_during_an_outage_is_refused_after_it() {
    let (world, provider) = begin();
    set_up(&world, "");
    let token = provider.token(&json!({"policy": "readonly"}));
    let status = || sign_in(&world, &token, "").status;
    assert_eq!(status(), 200);
    provider.go_away(true);
    let_pass(&world, 16 * 60);
    assert_eq!(status(), 200);
    provider.renew_key("second");
    provider.go_away(false);
    let_pass(&world, 6);
    assert_eq!(status(), 200, "this sign-in starts the refresh, and does not wait for it");
    let_pass(&world, 1);
    assert_eq!(status(), 400);
}

#[test]
fn tokens_from_files_may_end_in_a_newline() {
    let (world, provider) = begin();
    set_up(&world, "claim_userinfo=on");
    provider.say(json!({"sub": "1234", "policy": "readonly"}));
    let token = provider.token(&json!({}));
    for end in ["%0A", "%0D%0A", "%20%0A%0A"] {
        let more = format!("&WebIdentityAccessToken=access{end}");
        let answer = sign_in(&world, &format!("{token}{end}"), &more);
        assert!(Session::of(&answer).reads(&world, "key"), "{end}");
    }
    assert!(sign_in(&world, "%0A", "").text().contains("WebIdentityToken is missing"));
}

#[test]
fn tokens_may_have_256_kib() {
    let (world, provider) = begin();
    set_up(&world, "");
    // With this key id, base64 allows a token of exactly the limit.
    provider.renew_key("second");
    let padded = |bytes| provider.token(&json!({"policy": "readonly", "pad": "p".repeat(bytes)}));
    let limit = 256 << 10;
    let fitting = (limit - padded(0).len()) * 3 / 4;
    let mut tokens = (fitting - 3..).map(padded);
    let longest = tokens.find(|token| token.len() >= limit).expect("one is long enough");
    assert_eq!(longest.len(), limit);
    assert!(Session::of(&sign_in(&world, &longest, "")).reads(&world, "key"));
    let answer = sign_in(&world, &tokens.next().expect("a longer one"), "");
    refused(&answer, 400, "InvalidParameterValue");
    assert!(answer.text().contains("262144 bytes"), "{}", answer.text());
}

#[test]
fn a_token_may_name_1000_groups() {
    let (world, provider) = begin();
    set_up(&world, "");
    let of_last = json!({"ForAnyValue:StringEquals": {"jwt:groups": group_name(999)}});
    let reads =
        json!({"Effect": "Allow", "Action": "s3:GetObject", "Resource": "*", "Condition": of_last});
    add_policy(&world, "last", &reads);
    let in_groups = |count| {
        let groups: Vec<String> = (0..count).map(group_name).collect();
        sign_in(&world, &provider.token(&json!({"policy": "last", "groups": groups})), "")
    };
    assert!(!Session::of(&in_groups(10)).reads(&world, "key"));
    assert_eq!(signed_in_users(&world), 0, "a short list stays in the session token");
    let [all, again, fewer] = [1000, 1000, 999].map(|count| Session::of(&in_groups(count)));
    assert!(all.reads(&world, "key") && again.reads(&world, "key"));
    assert!(!fewer.reads(&world, "key"), "each session has the groups of its own token");
    assert_eq!(signed_in_users(&world), 2);
    let key = ("key-of-many", "secret-of-the-key");
    let wanted = json!({"accessKey": key.0, "secretKey": key.1});
    assert_eq!(all.administer(&world, "PUT", "add-service-account", &wanted).status, 200);
    assert_eq!(world.ask_as(key, "GET", "/bucket/key", &[], b"").status, 200);
    put_text(&world, ("POST", DEX.1), "enable=off").is_done();
    assert!(all.is_over(&world));
    world.server().start_ldap_sync(&Runner::new(world.runtime.clone()), Ownership::Local);
    world.simulation.run_for(Duration::from_secs(23 * 3600));
    assert_eq!(signed_in_users(&world), 2);
    world.simulation.run_for(Duration::from_secs(8 * 3600));
    assert_eq!(
        signed_in_users(&world),
        0,
        "the records are removed after the sessions have expired"
    );
}

#[test]
fn only_a_long_list_of_groups_needs_a_write_quorum() {
    let (world, provider) = begin();
    set_up(&world, "");
    let in_groups = |count| {
        let groups: Vec<String> = (0..count).map(group_name).collect();
        sign_in(&world, &provider.token(&json!({"policy": "readonly", "groups": groups})), "")
    };
    assert_eq!(in_groups(10).status, 200);
    (0..2).for_each(|drive| world.lose(drive));
    assert_eq!(in_groups(10).status, 200);
    refused(&in_groups(1000), 503, "ServiceUnavailable");
}

fn of_tenant(provider: &Provider, in_issuer: &str, tid: &Value) -> String {
    let iss = OF_TENANTS.replace("{tenantid}", in_issuer);
    provider.token(&json!({"policy": "tenants", "iss": iss, "tid": tid}))
}

#[test]
fn a_multi_tenant_issuer_admits_the_tenants_that_policies_allow() {
    let (world, provider) = begin();
    provider.publish_issuer(OF_TENANTS, Some(OF_TENANTS));
    set_up(&world, "");
    let allowed = ["https://idp.test/a-1/v2.0", "https://idp.test/b-2/v2.0"];
    let denial = json!({"Effect": "Deny", "Action": "sts:AssumeRoleWithWebIdentity",
        "Condition": {"StringNotEquals": {"jwt:iss": allowed}}});
    let reads = json!({"Effect": "Allow", "Action": "s3:GetObject", "Resource": "*"});
    add_policy(&world, "tenants", &json!([denial, reads]));
    let answer = |tenant, tid: Value| sign_in(&world, &of_tenant(&provider, tenant, &tid), "");
    let names = ["a-1", "b-2"].map(|tenant| {
        let session = Session::of(&answer(tenant, tenant.into()));
        assert!(session.reads(&world, "key"));
        let account = session.administer(&world, "GET", "accountinfo", &Value::Null);
        serde_json::from_str::<Value>(account.text()).expect("JSON")["AccountName"].clone()
    });
    assert_ne!(names[0], names[1], "the same subject in two tenants is two users");
    refused(&answer("c-3", "c-3".into()), 403, "AccessDenied");
    for (tenant, tid) in [
        ("a-1", json!("b-2")),
        ("a-1", Value::Null),
        ("", json!("")),
        ("a/1", json!("a/1")),
        ("{tenantid}", json!("{tenantid}")),
    ] {
        refused(&answer(tenant, tid), 400, "InvalidParameterValue");
    }
}

#[test]
fn a_key_of_one_tenant_signs_for_no_other() {
    let (world, provider) = begin();
    provider.publish_issuer(OF_TENANTS, Some("https://idp.test/a-1/v2.0"));
    set_up(&world, "");
    add_policy(&world, "tenants", &json!({"Effect": "Allow", "Action": "s3:*", "Resource": "*"}));
    let status = |tenant| sign_in(&world, &of_tenant(&provider, tenant, &json!(tenant)), "").status;
    assert_eq!(["a-1", "b-2"].map(status), [200, 400]);
}

#[test]
fn an_invalid_provider_stops_only_its_own_users() {
    let (world, provider) = begin();
    set_up(&world, "");
    let session =
        Session::of(&sign_in(&world, &provider.token(&json!({"policy": "readonly"})), ""));
    // Stores a value without validation, as a node with other variables or another release may.
    let store_unchecked = |section: &'static str, key: &'static str| {
        let store = world.store.clone();
        world.simulation.block_on(&world.runtime, async move {
            let before = store.values().get_for_update(CURRENT).await.unwrap();
            let mut settings: Value =
                serde_json::from_slice(before.bytes.as_ref().unwrap()).unwrap();
            settings[section][key] = "not valid".into();
            store.values().update(before, Some(settings.to_string().into())).await.unwrap();
        });
        add_policy(
            &world,
            "publishes",
            &json!({"Effect": "Deny", "Action": "s3:*", "Resource": "arn:aws:s3:::*"}),
        );
    };
    store_unchecked("identity_ldap", "server_addr");
    store_unchecked("identity_openid:other", "config_url");
    let form = "Action=AssumeRoleWithLDAPIdentity&Version=2011-06-15&LDAPUsername=a&LDAPPassword=b";
    let request = TestRequest::new("POST", "/", "").with("content-type", FORM);
    let request = request.without("x-amz-date").without("x-amz-content-sha256");
    assert_eq!(world.send(&request, form.as_bytes()).status / 100, 5, "it is not taken for absent");
    assert!(session.reads(&world, "key"));
    store_unchecked("identity_openid:dex", "config_url");
    assert_eq!(session.ask(&world, "GET", "/bucket/key").0 / 100, 5, "it is not taken for removed");
}
