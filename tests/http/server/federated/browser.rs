//! Tests browser sign-in, including callbacks that belong to another browser.

use basalt_encoding::public_url::PublicUrl;
use basalt_engine::seam::Clock;
use basalt_iam::providers::openid::Attempt;

use super::providers;
use super::*;

/// A browser on its way back from the provider.
#[derive(Clone)]
struct Visit {
    cookie: String,
    code: String,
    state: String,
}

impl Visit {
    fn new(world: &World, provider: &Provider, query: &str, claims: &Value) -> Self {
        let sent = open(world, query);
        assert_eq!(sent.status, 303, "{}", sent.text());
        let (cookie, _) = sent.header("set-cookie").split_once(';').expect("a cookie");
        let (code, state) = provider.authorize(sent.header("location"), claims);
        Self { cookie: format!("other=ä; {cookie}"), code, state }
    }

    fn end_with(&self, world: &World, more: &str, header: (&str, &str)) -> Response {
        let target = format!("/oauth_callback?code={}&state={}{more}", self.code, self.state);
        world.ask_unsigned("GET", &target, &[("cookie", &self.cookie), header], b"")
    }

    fn end(&self, world: &World) -> Response {
        self.end_with(world, "", WINDOW)
    }
}

const WINDOW: (&str, &str) = ("sec-fetch-dest", "document");

fn open(world: &World, query: &str) -> Response {
    world.ask_unsigned("GET", &format!("/minio/sign-in{query}"), &[], b"")
}

fn shown(page: &Response) -> Session {
    let value = |name: &str| {
        let (_, rest) = page.text().split_once(name).unwrap_or_else(|| panic!("{}", page.text()));
        &*rest.lines().next().expect("a value").to_owned().leak()
    };
    Session { signer: (value("KEY_ID="), value("ACCESS_KEY=")), token: value("TOKEN=").to_owned() }
}

#[track_caller]
fn fails(page: &Response, status: u16, words: &str) {
    assert_eq!(page.status, status, "{}", page.text());
    assert!(page.text().contains(words) && !page.text().contains("AWS_"), "{}", page.text());
}

#[test]
fn a_browser_is_shown_credentials_that_no_other_page_reads() {
    let (world, provider) = begin();
    fails(&open(&world, ""), 400, "No identity provider");
    set_up(&world, "");
    let claims = json!({"policy": "readonly", "preferred_username": "<script>"});
    let visit = Visit::new(&world, &provider, "", &claims);
    for by in ["empty", "iframe"] {
        fails(&visit.end_with(&world, "", ("sec-fetch-dest", by)), 403, "window of its own");
    }
    let page = visit.end_with(&world, "", ("origin", "https://allowed.example"));
    let session = shown(&page);
    assert!(session.reads(&world, "key"));
    assert_eq!(session.ask(&world, "PUT", "/bucket/new").0, 403);
    assert_eq!(page.element("b"), "&lt;script&gt;");
    assert_eq!(page.header("access-control-allow-origin"), "");
    assert_eq!(page.header("cache-control"), "no-store");
    assert!(page.header("content-security-policy").ends_with("; sandbox"));
    assert!(page.header("set-cookie").contains("=; Max-Age=0;"));
    fails(&visit.end(&world), 400, "already used");
}

#[test]
fn the_cookie_state_code_and_nonce_of_one_sign_in_are_invalid_in_another() {
    let (world, provider) = begin();
    set_up(&world, "role_policy=readonly");
    let visit = |claims| Visit::new(&world, &provider, "", &claims);
    let (own, other) = (visit(json!({})), visit(json!({})));
    let mut changed = own.cookie.clone();
    changed.replace_range(60..68, "AAAAAAAA");
    for cookie in ["a=b".to_owned(), "basalt-sign-in=aääääää".to_owned(), changed, other.cookie]
    {
        fails(&Visit { cookie, ..own.clone() }.end(&world), 403, "another browser");
    }
    for state in [String::new(), other.state] {
        fails(&Visit { state, ..own.clone() }.end(&world), 403, "another browser");
    }
    fails(
        &Visit { code: other.code, ..own.clone() }.end(&world),
        400,
        "rejected the authorization code",
    );
    fails(
        &own.end_with(&world, "&iss=https://other.test", WINDOW),
        400,
        "expected identity provider",
    );
    fails(&own.end_with(&world, "&error=%3Cno%3E", WINDOW), 403, "&lt;no&gt;");
    for nonce in [json!("other"), json!(""), json!(true), Value::Null] {
        fails(&visit(json!({"nonce": nonce})).end(&world), 400, "nonce");
    }
    fails(&visit(json!({"aud": "other"})).end(&world), 400, "another client");
    shown(&own.end_with(&world, "&iss=https://idp.test", WINDOW));
}

#[test]
fn a_sign_in_attempt_fails_when_it_expires_or_its_provider_changes() {
    let (world, provider) = begin();
    set_up(&world, "role_policy=readonly");
    let visit = || Visit::new(&world, &provider, "", &json!({}));
    let (late, runtime) = (visit(), world.runtime.clone());
    world
        .simulation
        .block_on(&world.runtime, async move { runtime.sleep(Attempt::GOOD_FOR).await });
    fails(&late.end(&world), 403, "has expired");
    for (change, status, words) in
        [("client_secret=wrong", 503, "the server log"), ("client_id=public", 400, "any more")]
    {
        let begun = visit();
        put_text(&world, ("POST", DEX.1), change).is_done();
        fails(&begun.end(&world), status, words);
    }
}

#[test]
fn a_browser_chooses_one_of_several_providers() {
    let (world, provider) = begin();
    set_up(&world, "role_policy=readonly display_name=R&D");
    let without_secret = format!("config_url={CONFIG_URL} client_id=public role_policy=writeonly");
    put_text(&world, ("PUT", "idp-config/openid/second"), &without_secret).is_done();
    assert!(open(&world, "").text().contains("\"?provider=dex\">R&amp;D<"));
    fails(&open(&world, "?provider=third"), 400, "this name");
    let visit = Visit::new(&world, &provider, "?provider=second", &json!({"aud": "public"}));
    assert!(!shown(&visit.end_with(&world, "&provider=dex", WINDOW)).reads(&world, "key"));
}

#[test]
fn settings_determine_the_scopes_and_the_redirect_uri() {
    let world = World::set_up(1, false, |settings| {
        settings.public_url = PublicUrl::parse("https://s3.test").expect("an address");
    });
    Provider::new(&world);
    set_up(&world, "");
    for (change, asked, secure) in [
        (
            "enable=on",
            "=https%3A%2F%2Fs3.test%2Foauth_callback&scope=openid%20profile%20email&",
            "; Secure",
        ),
        ("redirect_uri_dynamic=on", "redirect_uri=http%3A%2F%2F", ""),
        (
            "redirect_uri=https://a.test/b scopes=groups",
            "=https%3A%2F%2Fa.test%2Fb&scope=openid%20groups&",
            "; Secure",
        ),
    ] {
        put_text(&world, ("POST", DEX.1), change).is_done();
        let sent = open(&world, "");
        assert!(sent.header("location").contains(asked), "{sent:?}");
        assert!(
            sent.header("set-cookie").ends_with(&format!("; HttpOnly; SameSite=Lax{secure}")),
            "{sent:?}"
        );
    }
}

#[test]
fn a_browser_signs_in_at_a_multi_tenant_issuer() {
    let (world, provider) = begin();
    provider.publish_issuer(providers::OF_TENANTS, None);
    set_up(&world, "role_policy=readonly");
    let claims = json!({"iss": "https://idp.test/a-1/v2.0", "tid": "a-1"});
    let visit = Visit::new(&world, &provider, "", &claims);
    for other in ["https://other.test/a-1/v2.0", "https://idp.test/a/1/v2.0"] {
        fails(
            &visit.end_with(&world, &format!("&iss={other}"), WINDOW),
            400,
            "expected identity provider",
        );
    }
    let page = visit.end_with(&world, "&iss=https://idp.test/a-1/v2.0", WINDOW);
    assert!(shown(&page).reads(&world, "key"));
}
