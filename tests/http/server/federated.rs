//! Tests accepted and rejected OpenID Connect sign-ins.

mod browser;
mod directory;
mod providers;

use std::time::Duration;

use basalt_engine::seam::Clock;
use basalt_engine::sim::WallSkew;
use basalt_fixture::admin::{ROOT, Signer, ask, put_sealed, put_text, send, text};
use basalt_fixture::openid::{CLIENT, CONFIG_URL, ENDS, Provider, Signing, unsigned};
use basalt_fixture::world::{Response, World, world};
use basalt_s3::testing::{ALICE, NOW_MS, TestRequest};
use basalt_store::testing::WALL_START_MS;
use hmac::{Hmac, KeyInit, Mac};
use serde_json::{Value, json};
use sha2::Sha256;

const FORM: &str = "application/x-www-form-urlencoded";
const DEX: (&str, &str) = ("PUT", "idp-config/openid/dex");

/// A bucket with an object, and a provider that has still to be set up.
fn begin() -> (World, Provider) {
    let world = world();
    for key in ["key", "alice/key", "bob/key"] {
        assert_eq!(world.ask("PUT", &format!("/bucket/{key}"), &[], b"data").status, 200);
    }
    let provider = Provider::new(&world);
    (world, provider)
}

fn set_up(world: &World, more: &str) {
    let said = format!("config_url={CONFIG_URL} client_id={CLIENT} client_secret=hidden {more}");
    put_text(world, DEX, &said).is_done();
}

/// As SDKs ask, without a signature.
fn sign_in(world: &World, token: &str, more: &str) -> Response {
    let form = format!(
        "Action=AssumeRoleWithWebIdentity&Version=2011-06-15&RoleSessionName=x&WebIdentityToken={token}{more}"
    );
    let request = TestRequest::new("POST", "/", "").with("content-type", FORM);
    let request = request.without("x-amz-date").without("x-amz-content-sha256");
    world.send(&request, form.as_bytes())
}

fn refused(answer: &Response, status: u16, code: &str) {
    assert_eq!((answer.status, answer.element("Code")), (status, code), "{}", answer.text());
}

/// Lets time pass, and sets the wall clock back to the time that requests are signed for.
fn let_pass(world: &World, seconds: u64) {
    world.simulation.run_for(Duration::from_secs(seconds));
    let now_ms = WALL_START_MS + (world.runtime.now().0 / 1_000_000) as i64;
    world.runtime.set_wall(WallSkew { offset_ms: NOW_MS as i64 - now_ms, drift_ppm: 0 });
}

/// The number of stored sign-ins.
fn signed_in_users(world: &World) -> usize {
    let store = world.store.clone();
    let read = async move { store.values().list("visitor/").await };
    world.simulation.block_on(&world.runtime, read).expect("the drives answer").len()
}

/// A group name that does not compress.
fn group_name(number: usize) -> String {
    basalt_s3::testing::sha256_hex(&number.to_le_bytes())[..32].to_owned()
}

struct Session {
    signer: Signer,
    token: String,
}

impl Session {
    fn of(answer: &Response) -> Self {
        assert_eq!(answer.status, 200, "{}", answer.text());
        // Leaked: requests of tests hold names for as long as they like.
        let kept = |name| &*Box::leak(answer.element(name).to_owned().into_boxed_str());
        let signer = (kept("AccessKeyId"), kept("SecretAccessKey"));
        Self { signer, token: answer.element("SessionToken").to_owned() }
    }

    /// The status, and the code where there is one.
    fn ask(&self, world: &World, method: &'static str, target: &str) -> (u16, String) {
        let request = TestRequest::new(method, target, "UNSIGNED-PAYLOAD").by(self.signer);
        let request = request.with("x-amz-security-token", &self.token).sign();
        let answer = world.send(&request, b"");
        (answer.status, answer.element("Code").to_owned())
    }

    fn reads(&self, world: &World, key: &str) -> bool {
        match self.ask(world, "GET", &format!("/bucket/{key}")) {
            (200, _) => true,
            (403, code) if code == "AccessDenied" => false,
            other => panic!("{other:?}"),
        }
    }

    /// A call of the admin API.
    fn administer(
        &self,
        world: &World,
        method: &'static str,
        path: &str,
        body: &Value,
    ) -> Response {
        let body = match body {
            Value::Null => Vec::new(),
            body => basalt_encoding::admin::encryption::encrypt_admin_body_fast(
                self.signer.1,
                body.to_string().as_bytes(),
            ),
        };
        let (path, query) = path.split_once('?').unwrap_or((path, ""));
        let hash = basalt_s3::testing::sha256_hex(&body);
        let mut request = TestRequest::new(method, &format!("/minio/admin/v3/{path}"), &hash);
        request.query = query.to_owned();
        let request = request.by(self.signer).with("x-amz-security-token", &self.token);
        world.send(&request.sign(), &body)
    }

    fn is_over(&self, world: &World) -> bool {
        self.ask(world, "GET", "/bucket/key") == (400, "InvalidToken".to_owned())
    }
}

#[test]
fn a_role_sets_the_permissions_of_federated_users() {
    let (world, provider) = begin();
    set_up(&world, "role_policy=readonly");
    let listed = ask(&world, ROOT, "GET", "idp-config/openid").document;
    // As MinIO makes it of this client.
    let found = "arn:minio:iam:::role/-q3eFdA-7T-MYLBcnb4xrhJAquo";
    let nameless = json!({"type": "openid", "name": "_", "enabled": false});
    let dex = json!({"type": "openid", "name": "dex", "enabled": true, "roleARN": found});
    assert_eq!(listed, json!([nameless, dex]));
    let role = format!("&RoleArn={found}");
    let answer = sign_in(&world, &provider.token(&json!({})), &role);
    assert_eq!(answer.element("SubjectFromWebIdentityToken"), "1234", "{}", answer.text());
    let session = Session::of(&answer);
    assert!(session.reads(&world, "key"));
    assert_eq!(session.ask(&world, "PUT", "/bucket/new").0, 403);
    // The provider's policies may change under a session.
    put_text(&world, ("POST", DEX.1), "role_policy=writeonly").is_done();
    assert!(!session.reads(&world, "key"));
    assert_eq!(session.ask(&world, "PUT", "/bucket/new").0, 200);
    let unknown = format!("&RoleArn={found}x");
    refused(&sign_in(&world, &provider.token(&json!({})), &unknown), 400, "InvalidParameterValue");
    refused(&sign_in(&world, &provider.token(&json!({})), ""), 400, "InvalidParameterValue");
}

#[test]
fn sessions_end_with_their_token_and_with_their_provider() {
    let (world, provider) = begin();
    set_up(&world, "");
    let token = provider.token(&json!({"policy": "readonly"}));
    let ends = |more: &str| {
        let answer = sign_in(&world, &token, more);
        answer.element("Expiration").to_owned()
    };
    // In whole seconds, not beyond its token.
    let with_its_token = [ENDS - 1, ENDS].map(|second| basalt_encoding::date::iso(second * 1000));
    assert!(with_its_token.contains(&ends("")), "{}", ends(""));
    assert!(with_its_token.contains(&ends("&DurationSeconds=604800")));
    assert!(ends("&DurationSeconds=900") < basalt_encoding::date::iso(NOW_MS + 1000 * 1000));
    refused(&sign_in(&world, &token, "&DurationSeconds=899"), 400, "InvalidParameterValue");
    let session = Session::of(&sign_in(&world, &token, ""));
    assert!(session.reads(&world, "key"));
    put_text(&world, ("POST", DEX.1), "enable=off").is_done();
    assert!(session.is_over(&world), "its provider is switched off");
    refused(&sign_in(&world, &token, ""), 400, "InvalidParameterValue");
    put_text(&world, ("POST", DEX.1), "enable=").is_done();
    assert!(session.reads(&world, "key"));
    ask(&world, ROOT, "DELETE", DEX.1).is_done();
    assert!(session.is_over(&world), "its provider is removed");
    // Another one of the same name does not vouch for it.
    let other = format!("config_url={CONFIG_URL} client_id=another");
    put_text(&world, DEX, &other).is_done();
    assert!(session.is_over(&world));
}

#[test]
fn token_claims_select_policies_and_fill_policy_variables_and_conditions() {
    let (world, provider) = begin();
    set_up(&world, "claim_prefix=s3_");
    let own = json!({"Version": "2012-10-17", "Statement": {
        "Effect": "Allow", "Action": "s3:GetObject",
        "Resource": "arn:aws:s3:::bucket/${jwt:preferred_username}/*",
        "Condition": {"ForAnyValue:StringEquals": {"jwt:groups": "staff"}},
    }});
    send(&world, ROOT, ("PUT", "add-canned-policy?name=own"), own.to_string().as_bytes()).is_done();
    let token = |changes: Value| provider.token(&changes);
    let of = |groups: Value| {
        let claims = json!({"s3_policy": ["own", "absent"], "preferred_username": "alice", "groups": groups});
        Session::of(&sign_in(&world, &token(claims), "&RoleArn=arn:aws:iam::123456789012:role/any"))
    };
    let alice = of(json!(["people", "staff"]));
    assert!(alice.reads(&world, "alice/key") && !alice.reads(&world, "bob/key"));
    assert!(!of(json!(["people"])).reads(&world, "alice/key"));
    // A claim of another name does not pass itself off as this one.
    let claims = json!({"s3_policy": "own", "PREFERRED_USERNAME": "bob", "groups": "staff"});
    assert!(!Session::of(&sign_in(&world, &token(claims), "")).reads(&world, "bob/key"));
    for claims in [json!({}), json!({"s3_policy": "absent"}), json!({"policy": "readonly"})] {
        refused(&sign_in(&world, &token(claims), ""), 400, "InvalidParameterValue");
    }
    let bound = "&Policy=%7B%22Version%22%3A%222012-10-17%22%2C%22Statement%22%3A%7B%22Effect%22%3A%22Allow\
                 %22%2C%22Action%22%3A%22s3%3AListBucket%22%2C%22Resource%22%3A%22*%22%7D%7D";
    let claims = json!({"s3_policy": "readwrite"});
    let session = Session::of(&sign_in(&world, &token(claims), bound));
    assert!(!session.reads(&world, "key"), "the session's policy has to allow it as well");
    assert_eq!(session.ask(&world, "GET", "/bucket").0, 200);
}

/// Known classes, each by its naive form: algorithms that the token chooses, tokens of and for others, tokens of the
/// past and the future, and those that look like a sign-in and are none.
#[test]
fn invalid_expired_and_forged_tokens_are_refused() {
    let (world, provider) = begin();
    set_up(&world, "");
    let policy = json!({"policy": "consoleAdmin"});
    let with = |changes: Value| {
        let mut claims = policy.clone();
        for (name, value) in changes.as_object().expect("an object") {
            claims[name] = value.clone();
        }
        provider.token(&claims)
    };
    assert_eq!(sign_in(&world, &with(json!({})), "").status, 200);
    for good in [
        json!({"aud": ["other", CLIENT]}),
        json!({"aud": "account", "azp": CLIENT}),
        json!({"nbf": NOW_MS / 1000 + 30}),
        json!({"exp": ENDS as f64 + 0.5}),
    ] {
        assert_eq!(sign_in(&world, &with(good.clone()), "").status, 200, "{good}");
    }
    let now = NOW_MS / 1000;
    for (bad, code) in [
        (json!({"exp": now - 1}), "ExpiredToken"),
        (json!({"exp": null}), "ExpiredToken"),
        (json!({"exp": "tomorrow"}), "InvalidParameterValue"),
        (json!({"nbf": now + 600}), "InvalidParameterValue"),
        (json!({"iat": now + 600}), "InvalidParameterValue"),
        (json!({"iss": "https://idp.test/"}), "InvalidParameterValue"),
        (json!({"iss": null}), "InvalidParameterValue"),
        (json!({"aud": "other"}), "InvalidParameterValue"),
        (json!({"aud": null}), "InvalidParameterValue"),
        (json!({"aud": format!("other,{CLIENT}")}), "InvalidParameterValue"),
        (json!({"aud": "", "azp": ""}), "InvalidParameterValue"),
        (json!({"sub": null}), "InvalidParameterValue"),
        (json!({"sub": ""}), "InvalidParameterValue"),
        (
            json!({"events": {"http://schemas.openid.net/event/backchannel-logout": {}}}),
            "InvalidParameterValue",
        ),
    ] {
        refused(&sign_in(&world, &with(bad), ""), 400, code);
    }
    let claims = Provider::claims(&policy);
    let hmac = |key: &[u8], id: &str| {
        let signed = unsigned(&json!({"alg": "HS256", "kid": id}), &claims);
        let mac = Hmac::<Sha256>::new_from_slice(key).expect("a key of any length");
        let signature = mac.chain_update(&signed).finalize().into_bytes();
        use base64::Engine;
        format!("{signed}.{}", base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(signature))
    };
    let stranger = Signing::new("first");
    let good = with(json!({"sub": "5678"}));
    let (signed, signature) = good.rsplit_once('.').expect("three parts");
    let forged = [
        format!("{}.", unsigned(&json!({"alg": "none"}), &claims)),
        format!("{}.", unsigned(&json!({"alg": "none", "kid": "first"}), &claims)),
        format!("{}.{signature}", unsigned(&json!({"alg": "ES256", "kid": "first"}), &claims)),
        // MinIO took the secret of the client for a key of the provider.
        hmac(b"hidden", CLIENT),
        hmac(b"secret", "secret"),
        hmac(b"", "first"),
        stranger.sign(&json!({"alg": "ES256", "kid": "first"}), &claims),
        stranger
            .sign(&json!({"alg": "ES256", "kid": "first", "jwk": stranger.published()}), &claims),
        stranger.sign(&json!({"alg": "ES256"}), &claims),
        format!("{signed}."),
        signed.to_owned(),
        format!("{good}."),
        format!("{good}A"),
        String::new(),
    ];
    for token in forged {
        refused(&sign_in(&world, &token, ""), 400, "InvalidParameterValue");
    }
}

#[test]
fn a_providers_signing_keys_are_cached_and_refreshed() {
    let (world, provider) = begin();
    set_up(&world, "");
    let token = || provider.token(&json!({"policy": "readonly"}));
    let old = token();
    assert_eq!(sign_in(&world, &old, "").status, 200);
    assert_eq!(provider.fetched(), 1);
    for _ in 0..3 {
        assert_eq!(sign_in(&world, &old, "").status, 200);
        refused(&sign_in(&world, "e30.e30.e30", ""), 400, "InvalidParameterValue");
    }
    assert_eq!(provider.fetched(), 1, "nothing that is sent has them fetched at once");
    provider.renew_key("second");
    world.simulation.run_for(Duration::from_secs(31));
    assert_eq!(sign_in(&world, &token(), "").status, 200);
    assert_eq!(provider.fetched(), 2);
    refused(&sign_in(&world, &old, ""), 400, "InvalidParameterValue");
    // What it has taken back is good no longer than a quarter of an hour.
    let second = token();
    provider.renew_key("third");
    assert_eq!(sign_in(&world, &second, "").status, 200);
    world.simulation.run_for(Duration::from_secs(16 * 60));
    refused(&sign_in(&world, &second, ""), 400, "InvalidParameterValue");
    provider.go_away(true);
    world.simulation.run_for(Duration::from_secs(16 * 60));
    provider.renew_key("fourth");
    let answer = sign_in(&world, &token(), "");
    refused(&answer, 503, "ServiceUnavailable");
    assert!(!answer.text().contains("idp.test"), "a stranger is not told who is asked");
    provider.go_away(false);
    world.simulation.run_for(Duration::from_secs(6));
    assert_eq!(sign_in(&world, &token(), "").status, 200);
}

#[test]
fn userinfo_must_have_the_same_subject_as_the_token() {
    let (world, provider) = begin();
    set_up(&world, "claim_userinfo=on");
    let ask = || sign_in(&world, &provider.token(&json!({})), "&WebIdentityAccessToken=access");
    provider.say(json!({"sub": "1234", "policy": "readonly"}));
    assert!(Session::of(&ask()).reads(&world, "key"));
    for other in [json!({"sub": "5678", "policy": "readonly"}), json!({"policy": "readonly"})] {
        provider.say(other);
        refused(&ask(), 400, "InvalidParameterValue");
    }
    refused(&sign_in(&world, &provider.token(&json!({})), ""), 400, "InvalidParameterValue");
}

#[test]
fn federated_users_have_their_own_access_keys() {
    let (world, provider) = begin();
    set_up(&world, "");
    let session = |policy: &str, more: &str| {
        Session::of(&sign_in(&world, &provider.token(&json!({"policy": policy})), more))
    };
    let alice = session("readonly", "");
    let account = alice.administer(&world, "GET", "accountinfo", &Value::Null);
    assert_eq!(account.status, 200, "{}", account.text());
    assert!(account.text().contains("s3:GetObject"), "{}", account.text());
    let key = ("key-of-a-guest", "secret-of-the-key");
    let wanted = json!({"accessKey": key.0, "secretKey": key.1});
    let made = alice.administer(&world, "PUT", "add-service-account", &wanted);
    assert_eq!(made.status, 200, "{}", made.text());
    assert_eq!(world.ask_as(key, "GET", "/bucket/key", &[], b"").status, 200);
    assert_eq!(world.ask_as(key, "PUT", "/bucket/new", &[], b"").status, 403);
    let list = |signer, whose| {
        let path = format!("idp/openid/list-access-keys-bulk?configName=dex&listType=all{whose}");
        ask(&world, signer, "GET", &path)
    };
    for (signer, whose) in [(ROOT, "&all=true"), (ROOT, "&users=1234"), (key, "")] {
        let listed = list(signer, whose).document;
        assert_eq!(listed[0]["users"][0]["serviceAccounts"][0]["accessKey"], key.0, "{listed}");
    }
    assert_eq!(list(ROOT, "&users=5678").document[0]["users"], json!([]));
    for whose in ["&all=true", "&users=5678"] {
        list(key, whose).is(403, "AccessDenied");
    }
    for target in [ROOT.0, ALICE.0, "somebody"] {
        let others =
            json!({"accessKey": "another", "secretKey": "another-secret", "targetUser": target});
        assert_ne!(
            alice.administer(&world, "PUT", "add-service-account", &others).status,
            200,
            "{target}"
        );
    }
    put_text(&world, ("POST", DEX.1), "enable=off").is_done();
    assert_eq!(
        world.ask_as(key, "GET", "/bucket/key", &[], b"").element("Code"),
        "InvalidAccessKeyId"
    );
}

#[test]
fn providers_are_administered_as_with_minio() {
    let (world, _) = begin();
    let is =
        |response: basalt_fixture::admin::TestAdminResponse, code: &str| response.is(400, code);
    is(put_text(&world, ("POST", DEX.1), "enable=off"), "XMinioAdminConfigIDPCfgNameDoesNotExist");
    is(ask(&world, ROOT, "DELETE", DEX.1), "XMinioAdminNoSuchConfigTarget");
    is(ask(&world, ROOT, "GET", "idp-config/saml"), "XMinioAdminConfigInvalidIDPType");
    is(put_text(&world, DEX, "client_id=x"), "XMinioConfigError");
    set_up(&world, "role_policy=readonly scopes=openid,groups");
    is(put_text(&world, DEX, "client_id=x"), "XMinioAdminConfigIDPCfgNameAlreadyExists");
    let same = format!("config_url={CONFIG_URL} client_id={CLIENT}");
    is(put_text(&world, ("PUT", "idp-config/openid/_"), &same), "XMinioConfigError");
    let response = ask(&world, ROOT, "GET", DEX.1).document;
    let keys: Vec<&str> = response["info"]
        .as_array()
        .expect("a list")
        .iter()
        .filter_map(|one| one["key"].as_str())
        .collect();
    assert_eq!(keys, ["client_id", "config_url", "enable", "roleARN", "role_policy", "scopes"]);
    let denied = put_sealed(&world, ALICE, ("PUT", "idp-config/openid/mine"), &json!({}));
    denied.is(403, "AccessDenied");
    // The secret stands in exports alone, and on drives sealed.
    let settings = text(&world, "get-config-kv?key=identity_openid");
    assert!(settings.contains(CONFIG_URL) && !settings.contains("hidden"), "{settings}");
    assert!(!text(&world, "list-config-history-kv").contains("hidden"));
    assert!(text(&world, "config").contains("client_secret=hidden"));
    let store = world.store.clone();
    let kept = world.simulation.block_on(&world.runtime, async move {
        let mut all = store.values().list("settings/").await.expect("read");
        all.extend(store.values().list("identity/").await.expect("read"));
        all
    });
    assert!(!kept.is_empty());
    for (name, value) in kept {
        assert!(!String::from_utf8_lossy(&value).contains("hidden"), "{name}");
    }
}

/// Nothing has to allow a sign-in; what a policy denies of it counts.
#[test]
fn policies_deny_long_sessions() {
    let (world, provider) = begin();
    set_up(&world, "");
    let put = |condition: Value| {
        let denial = json!({"Effect": "Deny", "Action": "sts:AssumeRoleWithWebIdentity",
            "Condition": condition});
        let reads = json!({"Effect": "Allow", "Action": "s3:GetObject", "Resource": "*"});
        let policy = json!({"Version": "2012-10-17", "Statement": [denial, reads]}).to_string();
        send(&world, ROOT, ("PUT", "add-canned-policy?name=short"), policy.as_bytes()).is_done();
    };
    let status = |more: &str| {
        let token = provider.token(&json!({"policy": "short"}));
        sign_in(&world, &token, more).status
    };
    put(json!({"NumericGreaterThan": {"sts:DurationSeconds": 1000}}));
    assert_eq!(status("&DurationSeconds=1000"), 200);
    assert_eq!(status("&DurationSeconds=1001"), 403);
    assert_eq!(status(""), 403, "it would be as long as its token");
    put(json!({"NotIpAddress": {"aws:SourceIp": "127.0.0.0/8"}}));
    assert_eq!(status(""), 200);
    world.peer.set("192.0.2.1".parse().expect("an address"));
    assert_eq!(status(""), 403);
}
