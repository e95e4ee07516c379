//! An OpenID Connect identity provider on the test network.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use http::{HeaderMap, StatusCode};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::NOW_MS;
use super::world::World;
use crate::outgoing::{Errand, Response};
use crate::s3::target::{Query, Target};

pub(crate) const CONFIG_URL: &str = "https://idp.test/.well-known/openid-configuration";
pub(crate) const CLIENT: &str = "basalt";
/// When the tokens end that it makes, in seconds since 1970.
pub(crate) const ENDS: u64 = NOW_MS / 1000 + 24 * 3600;

/// Clones are the same.
#[derive(Clone)]
pub(crate) struct Provider(Rc<State>);

struct State {
    issuer: Cell<&'static str>,
    /// The member `issuer` of its key, which Entra ID publishes.
    key_issuer: Cell<Option<&'static str>>,
    key: RefCell<Signing>,
    /// How often its keys were fetched.
    fetched: Cell<usize>,
    is_away: Cell<bool>,
    /// What it says of the bearer of any access token.
    userinfo: RefCell<Value>,
    /// Those that are not redeemed yet, each with what was asked for and its token.
    codes: RefCell<BTreeMap<String, (Query, String)>>,
}

pub(crate) struct Signing {
    pub(crate) id: String,
    pair: EcdsaKeyPair,
}

impl Signing {
    pub(crate) fn new(id: &str) -> Self {
        let pair = EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).expect("a key");
        Self { id: id.to_owned(), pair }
    }

    pub(crate) fn published(&self) -> Value {
        let point = self.pair.public_key().as_ref();
        let [x, y] = [&point[1..33], &point[33..]].map(|half| BASE64.encode(half));
        json!({"kty": "EC", "crv": "P-256", "use": "sig", "kid": self.id, "x": x, "y": y})
    }

    pub(crate) fn sign(&self, header: &Value, claims: &Value) -> String {
        let signed = unsigned(header, claims);
        let signature = self.pair.sign(&SystemRandom::new(), signed.as_bytes()).expect("signed");
        format!("{signed}.{}", BASE64.encode(signature))
    }
}

pub(crate) fn unsigned(header: &Value, claims: &Value) -> String {
    let [header, claims] = [header, claims].map(|part| BASE64.encode(part.to_string()));
    format!("{header}.{claims}")
}

fn fields(form: &str) -> Query {
    Target::parse("/", Some(form)).expect("a form").query
}

impl Provider {
    pub(crate) fn new(world: &World) -> Self {
        let provider = Self(Rc::new(State {
            issuer: Cell::new("https://idp.test"),
            key_issuer: Cell::new(None),
            key: RefCell::new(Signing::new("first")),
            fetched: Cell::new(0),
            is_away: Cell::new(false),
            userinfo: RefCell::new(Value::Null),
            codes: RefCell::default(),
        }));
        let answering = provider.clone();
        world.connect_to(move |errand| answering.answer(errand));
        provider
    }

    fn answer(&self, errand: &Errand) -> Option<Response> {
        let state = &self.0;
        if state.is_away.get() || errand.to.host() != Some("idp.test") {
            return None;
        }
        let document = match errand.to.path() {
            "/.well-known/openid-configuration" => json!({
                "issuer": state.issuer.get(),
                "jwks_uri": "https://idp.test/keys",
                "userinfo_endpoint": "https://idp.test/userinfo",
                "authorization_endpoint": "https://idp.test/authorize?tenant=a",
                "token_endpoint": "https://idp.test/token",
            }),
            "/token" => self.redeem(errand),
            "/keys" => {
                state.fetched.set(state.fetched.get() + 1);
                let of_others = json!({"kty": "oct", "kid": "secret", "k": "c2VjcmV0"});
                let mut own = state.key.borrow().published();
                if let Some(issuer) = state.key_issuer.get() {
                    own["issuer"] = issuer.into();
                }
                json!({"keys": [of_others, own]})
            }
            "/userinfo" => {
                assert_eq!(errand.headers["authorization"], "Bearer access");
                state.userinfo.borrow().clone()
            }
            _ => return None,
        };
        let body = document.to_string().into();
        let status =
            if document["error"].is_null() { StatusCode::OK } else { StatusCode::BAD_REQUEST };
        Some(Response { status, headers: HeaderMap::new(), body })
    }

    /// Code and state for a browser that was sent to this address; its token has these changes.
    pub(crate) fn authorize(&self, address: &str, changes: &Value) -> (String, String) {
        let asked =
            fields(address.strip_prefix("https://idp.test/authorize?tenant=a&").expect("its own"));
        assert_eq!(asked.get("code_challenge_method"), Some("S256"));
        let mut changes = changes.clone();
        changes
            .as_object_mut()
            .expect("an object")
            .entry("nonce")
            .or_insert(asked.get("nonce").into());
        let (code, state) =
            (crate::identity::random_text(20), asked.get("state").expect("a state").to_owned());
        self.0.codes.borrow_mut().insert(code.clone(), (asked, self.token(&changes)));
        (code, state)
    }

    fn redeem(&self, errand: &Errand) -> Value {
        let form = fields(std::str::from_utf8(&errand.body).expect("text"));
        let is_client = match errand.headers.get("authorization") {
            // basalt:hidden
            Some(basic) => basic == "Basic YmFzYWx0OmhpZGRlbg==",
            None => form.get("client_id") == Some("public"),
        };
        let challenge =
            BASE64.encode(Sha256::digest(form.get("code_verifier").expect("a verifier")));
        let fits = |asked: &Query| {
            asked.get("code_challenge") == Some(&*challenge)
                && asked.get("redirect_uri") == form.get("redirect_uri")
        };
        match self.0.codes.borrow_mut().remove(form.get("code").expect("a code")) {
            _ if !is_client => json!({"error": "invalid_client"}),
            Some((asked, token)) if fits(&asked) => {
                json!({"id_token": token, "access_token": "access"})
            }
            _ => json!({"error": "invalid_grant"}),
        }
    }

    /// What it usually claims, after these changes; `null` takes a claim away.
    pub(crate) fn claims(changes: &Value) -> Value {
        let mut claims = json!({
            "iss": "https://idp.test", "aud": CLIENT, "sub": "1234", "iat": NOW_MS / 1000, "exp": ENDS,
        });
        for (name, value) in changes.as_object().expect("an object") {
            claims[name] = value.clone();
        }
        claims.as_object_mut().expect("an object").retain(|_, value| !value.is_null());
        claims
    }

    pub(crate) fn token(&self, changes: &Value) -> String {
        let key = self.0.key.borrow();
        key.sign(&json!({"alg": "ES256", "kid": key.id}), &Self::claims(changes))
    }

    /// Has it sign with another key, and publish that alone.
    pub(crate) fn renew_key(&self, id: &str) {
        self.0.key.replace(Signing::new(id));
    }

    pub(crate) fn publish_issuer(&self, issuer: &'static str, of_key: Option<&'static str>) {
        self.0.issuer.set(issuer);
        self.0.key_issuer.set(of_key);
    }

    pub(crate) fn fetched(&self) -> usize {
        self.0.fetched.get()
    }

    pub(crate) fn go_away(&self, is_away: bool) {
        self.0.is_away.set(is_away);
    }

    pub(crate) fn say(&self, userinfo: Value) {
        self.0.userinfo.replace(userinfo);
    }
}
