//! What providers publish about themselves, as one core has fetched it: who they are, and their keys.
//!
//! Whoever sends a token can have something fetched, so that happens now and then at most, whatever is sent; and those
//! who come meanwhile wait for the same answer.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::seam::{Moment, Runtime};
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, Shared};
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HeaderValue};
use http::uri::{Scheme, Uri};
use http::{HeaderMap, Method, StatusCode};
use serde_json::Value;

use super::key::Key;
use super::token::Claims;
use crate::outgoing::{Errand, Runner};

/// Keys that a provider has taken back are good no longer than this.
const GOOD_FOR: Duration = Duration::from_secs(15 * 60);
/// For a token that no key has signed, new ones are fetched where the last ones are older.
const RENEWED_AFTER: Duration = Duration::from_secs(30);
/// After a failure it is asked again.
const ASKED_AGAIN_AFTER: Duration = Duration::from_secs(5);
const PATIENCE: Duration = Duration::from_secs(10);
const DOCUMENT_BYTES_MAX: usize = 1 << 20;

/// A provider as it describes itself.
#[derive(Debug)]
pub(super) struct Issuer {
    pub(super) name: String,
    pub(super) keys: Vec<Key>,
    userinfo: Option<Uri>,
    /// Where browsers sign in, or why nowhere: providers for machines have no such place.
    pub(super) authorization: Result<Uri, String>,
    /// Where codes are redeemed, likewise.
    tokens: Result<Uri, String>,
    /// It takes a client's secret there, and not in a header.
    pub(super) takes_secret_in_form: bool,
    /// It tells its name with each code.
    pub(super) names_itself: bool,
}

type Answer = Result<Rc<Issuer>, String>;

#[derive(Clone)]
struct Fetched {
    since: Moment,
    answer: Shared<LocalBoxFuture<'static, Answer>>,
}

pub(super) struct Issuers<R> {
    runtime: R,
    runner: Runner,
    /// By the address of the discovery document.
    fetched: RefCell<BTreeMap<String, Fetched>>,
}

impl<R: Runtime> Issuers<R> {
    pub(super) fn new(runtime: R, runner: Runner) -> Self {
        Self { runtime, runner, fetched: RefCell::default() }
    }

    pub(super) async fn get(&self, at: &Uri) -> Answer {
        self.not_older(at, GOOD_FOR).await
    }

    /// As [`Self::get`], for somebody to whom the keys of the last answer were not enough.
    pub(super) async fn renewed(&self, at: &Uri) -> Answer {
        self.not_older(at, RENEWED_AFTER).await
    }

    async fn not_older(&self, at: &Uri, age: Duration) -> Answer {
        let now = self.runtime.now();
        let held = self.fetched.borrow().get(&at.to_string()).cloned();
        let held = held.filter(|held| {
            let has_failed = held.answer.peek().is_some_and(Result::is_err);
            now.since(held.since) < if has_failed { ASKED_AGAIN_AFTER } else { age }
        });
        let fetched = held.unwrap_or_else(|| {
            let answer = fetch(Rc::clone(&self.runner), at.clone()).boxed_local().shared();
            let fetched = Fetched { since: now, answer };
            self.fetched.borrow_mut().insert(at.to_string(), fetched.clone());
            fetched
        });
        fetched.answer.await
    }

    /// The tokens that the provider gives for a code; `None` where it does not take that.
    pub(super) async fn redeem(
        &self,
        issuer: &Issuer,
        form: String,
        authorization: Option<HeaderValue>,
    ) -> Result<Option<Value>, String> {
        let at = issuer.tokens.clone()?;
        let mut errand =
            Errand { method: Method::POST, body: form.into(), ..errand(&at, authorization) };
        errand
            .headers
            .insert(CONTENT_TYPE, HeaderValue::from_static("application/x-www-form-urlencoded"));
        let answer = (self.runner)(errand).await.map_err(|error| error.to_string())?;
        let told: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
        match (answer.status, told["error"].as_str()) {
            (StatusCode::OK, None) => Ok(Some(told)),
            (_, Some("invalid_grant" | "invalid_request")) => Ok(None),
            (status, _) => Err(format!(
                "{at}: it answers {status} to a code; check client_id and client_secret"
            )),
        }
    }

    /// What the provider says of whoever has this access token.
    pub(super) async fn userinfo(&self, issuer: &Issuer, token: &str) -> Result<Claims, String> {
        let at = issuer.userinfo.clone().ok_or("it has no userinfo_endpoint")?;
        let bearer = HeaderValue::from_str(&format!("Bearer {token}"));
        let mut bearer = bearer.map_err(|_| "the access token is no text for a header")?;
        bearer.set_sensitive(true);
        match document(&self.runner, at, Some(bearer)).await? {
            Value::Object(claims) => Ok(claims),
            _ => Err("its userinfo is no object".to_owned()),
        }
    }
}

async fn fetch(runner: Runner, at: Uri) -> Answer {
    let described = document(&runner, at.clone(), None).await?;
    let text = |name: &str| described.get(name).and_then(Value::as_str);
    let name = text("issuer").filter(|name| !name.is_empty());
    let name = name.ok_or_else(|| format!("{at}: the document names no issuer"))?.to_owned();
    let named = |name: &str| text(name).map(|text| address(name, text, &at)).transpose();
    let needed =
        |name: &str| named(name)?.ok_or_else(|| format!("{at}: the document has no {name}"));
    let keys = needed("jwks_uri")?;
    let userinfo = named("userinfo_endpoint")?;
    let set = document(&runner, keys.clone(), None).await?;
    let keys = Key::all(&set).ok_or_else(|| format!("{keys}: it is no set of JSON web keys"))?;
    let methods = described["token_endpoint_auth_methods_supported"].as_array();
    let takes = |method: &str| methods.is_some_and(|all| all.iter().any(|one| one == method));
    Ok(Rc::new(Issuer {
        name,
        keys,
        userinfo,
        authorization: needed("authorization_endpoint"),
        tokens: needed("token_endpoint"),
        takes_secret_in_form: takes("client_secret_post") && !takes("client_secret_basic"),
        names_itself: described["authorization_response_iss_parameter_supported"] == true,
    }))
}

/// What is asked over HTTPS names no address where somebody else could answer.
fn address(name: &str, text: &str, by: &Uri) -> Result<Uri, String> {
    let parsed = text.parse::<Uri>().ok().filter(|uri| uri.host().is_some());
    let is_good = |uri: &Uri| match uri.scheme() {
        Some(scheme) if *scheme == Scheme::HTTPS => true,
        Some(scheme) => *scheme == Scheme::HTTP && by.scheme() == Some(&Scheme::HTTP),
        None => false,
    };
    let wrong = || format!("{by}: its {name} is no address that can be trusted: {text}");
    parsed.filter(is_good).ok_or_else(wrong)
}

fn errand(at: &Uri, authorization: Option<HeaderValue>) -> Errand {
    let mut headers = HeaderMap::new();
    headers.insert(ACCEPT, HeaderValue::from_static("application/json"));
    headers.extend(authorization.map(|value| (AUTHORIZATION, value)));
    Errand {
        method: Method::GET,
        to: at.clone(),
        headers,
        body: Bytes::new(),
        flow: None,
        answer_bytes_max: DOCUMENT_BYTES_MAX,
        patience: PATIENCE,
    }
}

async fn document(runner: &Runner, at: Uri, bearer: Option<HeaderValue>) -> Result<Value, String> {
    let answer = runner(errand(&at, bearer)).await.map_err(|error| error.to_string())?;
    if answer.status != StatusCode::OK {
        return Err(format!("{at}: it answers {}", answer.status));
    }
    serde_json::from_slice(&answer.body).map_err(|error| format!("{at}: it is no JSON: {error}"))
}
