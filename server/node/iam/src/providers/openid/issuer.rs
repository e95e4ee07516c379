//! A per-core cache of the discovery documents and keys of OpenID providers.
//!
//! Any client can trigger a fetch by sending a token, so fetches are rate-limited, and concurrent
//! requests wait for the same fetch. A failed refresh keeps the cached keys.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::ready;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::handle::RuntimeHandle;
use basalt_engine::seam::{Clock, Moment, Spawn};
use basalt_transport::outbound::{OutboundClient, OutboundRequest, redacted};
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, Shared};
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HeaderValue};
use http::uri::{Scheme, Uri};
use http::{HeaderMap, Method, StatusCode};
use serde_json::Value;

use super::key::Key;
use super::tenant;
use super::token::Claims;

/// Keys are refreshed at this age, so that a key which the provider has withdrawn stops working.
const GOOD_FOR: Duration = Duration::from_secs(15 * 60);
/// While refreshes fail, keys are used up to this age.
const USABLE_FOR: Duration = Duration::from_secs(24 * 3600);
/// For this long after a failed refresh, sign-ins use the cached keys without waiting for the next refresh.
const DOWN_FOR: Duration = Duration::from_secs(60);
/// A token that no cached key has signed triggers a refresh if the keys are older than this.
const RENEWED_AFTER: Duration = Duration::from_secs(30);
/// The delay before a failed refresh is retried.
const ASKED_AGAIN_AFTER: Duration = Duration::from_secs(5);
/// The limit on the time without progress.
const TIMEOUT: Duration = Duration::from_secs(10);
const DOCUMENT_BYTES_MAX: usize = 1 << 20;

/// A provider as it describes itself.
#[derive(Debug)]
pub(super) struct Issuer {
    /// The `issuer` of the discovery document, which may be a template: see [`super::tenant`].
    pub(super) name: String,
    pub(super) keys: Vec<Key>,
    userinfo: Option<Uri>,
    /// The authorization endpoint, or why there is none: providers for machines have no browser sign-in.
    pub(super) authorization: Result<Uri, String>,
    /// The token endpoint, or why there is none.
    tokens: Result<Uri, String>,
    /// Whether the token endpoint takes the client secret in the form, and not in a header.
    pub(super) takes_secret_in_form: bool,
    /// The issuer sends its name with each authorization code.
    pub(super) names_itself: bool,
}

type Answer = Result<Rc<Issuer>, String>;

/// What one core knows of one provider.
#[derive(Default)]
struct Cache {
    /// The result of the last refresh that succeeded, and when that refresh began.
    issuer: Option<(Moment, Rc<Issuer>)>,
    /// When and why the last refresh failed, if it did.
    failure: Option<(Moment, String)>,
    /// The refresh that is in progress.
    refresh: Option<Shared<LocalBoxFuture<'static, Answer>>>,
}

impl Cache {
    fn issuer_within(&self, age: Duration, now: Moment) -> Option<Rc<Issuer>> {
        let (fetched, issuer) = self.issuer.as_ref()?;
        (now.since(*fetched) < age).then(|| Rc::clone(issuer))
    }

    fn failure_within(&self, age: Duration, now: Moment) -> Option<&str> {
        let (failed, reason) = self.failure.as_ref()?;
        (now.since(*failed) < age).then_some(reason)
    }
}

pub(super) struct Issuers {
    runtime: RuntimeHandle,
    runner: OutboundClient,
    /// By the address of the discovery document.
    caches: RefCell<BTreeMap<String, Rc<RefCell<Cache>>>>,
}

impl Issuers {
    pub(super) fn new(runtime: RuntimeHandle, runner: OutboundClient) -> Self {
        Self { runtime, runner, caches: RefCell::default() }
    }

    /// Fails only if the provider is down and no usable keys are cached.
    pub(super) async fn get(&self, at: &Uri) -> Answer {
        let cache = self.cache(at);
        let usable = || cache.borrow().issuer_within(USABLE_FOR, self.runtime.now());
        let answer = self.not_older(&cache, at, GOOD_FOR);
        let is_down = cache.borrow().failure_within(DOWN_FOR, self.runtime.now()).is_some();
        match usable() {
            Some(issuer) if is_down => Ok(issuer),
            _ => answer.await.or_else(|reason| usable().ok_or(reason)),
        }
    }

    /// For a token that none of the cached keys has signed. Fails if the provider is down.
    pub(super) async fn renewed(&self, at: &Uri) -> Answer {
        self.not_older(&self.cache(at), at, RENEWED_AFTER).await
    }

    fn cache(&self, at: &Uri) -> Rc<RefCell<Cache>> {
        Rc::clone(self.caches.borrow_mut().entry(at.to_string()).or_default())
    }

    /// Starts a refresh if one is due. The refresh runs to its end whether or not the caller awaits the result.
    fn not_older(
        &self,
        cache: &Rc<RefCell<Cache>>,
        at: &Uri,
        age: Duration,
    ) -> LocalBoxFuture<'static, Answer> {
        let (now, held) = (self.runtime.now(), cache.borrow());
        if let Some(issuer) = held.issuer_within(age, now) {
            return ready(Ok(issuer)).boxed_local();
        }
        if let Some(reason) = held.failure_within(ASKED_AGAIN_AFTER, now) {
            return ready(Err(reason.to_owned())).boxed_local();
        }
        if let Some(refresh) = &held.refresh {
            return refresh.clone().boxed_local();
        }
        drop(held);
        let runner = Rc::clone(&self.runner);
        let refresh = refresh(self.runtime.clone(), runner, at.clone(), Rc::clone(cache));
        let refresh = refresh.boxed_local().shared();
        cache.borrow_mut().refresh = Some(refresh.clone());
        self.runtime.spawn(refresh.clone().map(drop));
        refresh.boxed_local()
    }

    /// Exchanges an authorization code for tokens; `None` if the provider rejects the code.
    pub(super) async fn redeem(
        &self,
        issuer: &Issuer,
        form: String,
        authorization: Option<HeaderValue>,
    ) -> Result<Option<Value>, String> {
        let at = issuer.tokens.clone()?;
        let mut outbound_request = OutboundRequest {
            method: Method::POST,
            body: form.into(),
            ..outbound_request(&at, authorization)
        };
        outbound_request
            .headers
            .insert(CONTENT_TYPE, HeaderValue::from_static("application/x-www-form-urlencoded"));
        let answer = (self.runner)(outbound_request).await.map_err(|error| error.to_string())?;
        let document: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
        match (answer.status, document["error"].as_str()) {
            (StatusCode::OK, None) => Ok(Some(document)),
            (_, Some("invalid_grant" | "invalid_request")) => Ok(None),
            (status, _) => Err(format!(
                "{}: the authorization code exchange returned {status}; check client_id and \
                 client_secret",
                redacted(&at)
            )),
        }
    }

    /// Fetches the userinfo claims for an access token.
    pub(super) async fn userinfo(&self, issuer: &Issuer, token: &str) -> Result<Claims, String> {
        let at = issuer.userinfo.clone().ok_or("the provider has no userinfo_endpoint")?;
        let bearer = HeaderValue::from_bytes(format!("Bearer {token}").as_bytes());
        let mut bearer = bearer.map_err(|_| "the access token is not a valid header value")?;
        bearer.set_sensitive(true);
        match document(&self.runner, at, Some(bearer)).await? {
            Value::Object(claims) => Ok(claims),
            _ => Err("the userinfo response is not a JSON object".to_owned()),
        }
    }
}

async fn refresh(
    runtime: RuntimeHandle,
    runner: OutboundClient,
    at: Uri,
    cache: Rc<RefCell<Cache>>,
) -> Answer {
    let began = runtime.now();
    let answer = fetch(runner, at).await;
    let (now, mut cache) = (runtime.now(), cache.borrow_mut());
    cache.refresh = None;
    match &answer {
        Ok(issuer) => (cache.issuer, cache.failure) = (Some((began, Rc::clone(issuer))), None),
        Err(reason) => {
            if cache.failure.is_none() && cache.issuer_within(USABLE_FOR, now).is_some() {
                tracing::warn!(
                    %reason,
                    "the keys of an OpenID provider could not be refreshed; the cached keys are used until they are 24 hours old"
                );
            }
            cache.failure = Some((now, reason.clone()));
        }
    }
    answer
}

async fn fetch(runner: OutboundClient, at: Uri) -> Answer {
    let described = document(&runner, at.clone(), None).await?;
    let shown = redacted(&at);
    let text = |name: &str| described.get(name).and_then(Value::as_str);
    let name = text("issuer").filter(|name| !name.is_empty());
    let name = name.ok_or_else(|| format!("{shown}: the document names no issuer"))?.to_owned();
    let named = |name: &str| text(name).map(|text| address(name, text, &at)).transpose();
    let needed =
        |name: &str| named(name)?.ok_or_else(|| format!("{shown}: the document has no {name}"));
    let keys = needed("jwks_uri")?;
    let userinfo = named("userinfo_endpoint")?;
    let set = document(&runner, keys.clone(), None).await?;
    let mut keys =
        Key::all(&set).ok_or_else(|| format!("{keys}: the response is not a JSON web key set"))?;
    if !tenant::is_template(&name) {
        // No standard defines this member, so other providers may mean something else by it.
        keys.iter_mut().for_each(|key| key.issuer = None);
    }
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

/// A document fetched over HTTPS must not name an address that could be impersonated.
fn address(name: &str, text: &str, by: &Uri) -> Result<Uri, String> {
    let parsed = text.parse::<Uri>().ok().filter(|uri| uri.host().is_some());
    let is_good = |uri: &Uri| match uri.scheme() {
        Some(scheme) if *scheme == Scheme::HTTPS => true,
        Some(scheme) => *scheme == Scheme::HTTP && by.scheme() == Some(&Scheme::HTTP),
        None => false,
    };
    let wrong = || format!("{}: its {name} is not a trusted URL: {text}", redacted(by));
    parsed.filter(is_good).ok_or_else(wrong)
}

fn outbound_request(at: &Uri, authorization: Option<HeaderValue>) -> OutboundRequest {
    let mut headers = HeaderMap::new();
    headers.insert(ACCEPT, HeaderValue::from_static("application/json"));
    headers.extend(authorization.map(|value| (AUTHORIZATION, value)));
    OutboundRequest {
        method: Method::GET,
        to: at.clone(),
        headers,
        body: Bytes::new(),
        flow: None,
        answer_bytes_max: DOCUMENT_BYTES_MAX,
        timeout: TIMEOUT,
        progress: Default::default(),
        may_be_slow: true,
    }
}

async fn document(
    runner: &OutboundClient,
    at: Uri,
    bearer: Option<HeaderValue>,
) -> Result<Value, String> {
    let answer = runner(outbound_request(&at, bearer)).await.map_err(|error| error.to_string())?;
    let at = redacted(&at);
    if answer.status != StatusCode::OK {
        return Err(format!("{at}: the provider returned {}", answer.status));
    }
    serde_json::from_slice(&answer.body)
        .map_err(|error| format!("{at}: the response is not valid JSON: {error}"))
}

#[cfg(test)]
mod tests {
    use basalt_transport::outbound::testing::response;

    use super::*;

    #[test]
    fn errors_do_not_show_the_password_of_the_url() {
        for (status, body) in [
            (404, ""),
            (200, "no JSON"),
            (200, "{}"),
            (200, r#"{"issuer": "a"}"#),
            (200, r#"{"issuer": "a", "jwks_uri": "http://idp.test/keys"}"#),
        ] {
            let runner: OutboundClient =
                Rc::new(move |_| async move { Ok(response(status, &[], body)) }.boxed_local());
            let at = Uri::from_static("https://user:secret@idp.test/a");
            let error = fetch(runner, at).now_or_never().expect("ready").expect_err("no keys");
            assert!(error.starts_with("https://idp.test/a: "), "{error}");
        }
    }
}
