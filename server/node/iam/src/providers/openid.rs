//! OpenID Connect provider settings and sign-in with a provider's token.

mod code_flow;
mod issuer;
mod key;
mod tenant;
mod token;

use std::collections::{BTreeMap, BTreeSet};

use basalt_config::catalog::{Section, subsystem};
use basalt_config::environment::Environment;
use basalt_config::error::CommandError;
use basalt_config::parse::is_on;
use basalt_config::stored::Stored;
use basalt_encoding::secret::Secret;
use basalt_engine::handle::RuntimeHandle;
use basalt_transport::outbound::{OutboundClient, masked};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use http::Uri;
use serde_json::Value;
use sha1::Sha1;
use sha2::{Digest, Sha256};

use super::{ClaimValue, Error, FederatedUser, Source, misconfigured};
use crate::policy::{Key, Kind};
use issuer::Issuers;
use token::{Checked, Claims, Expected, TokenError};

pub use code_flow::{Attempt, CallbackParameters, Client};

const SUBSYSTEM: &str = "identity_openid";
/// Longer claims are none that a policy could ask about.
const CLAIM_BYTES_MAX: usize = 1024;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Provider {
    /// As operators call it; empty for the one that needs no name.
    pub name: String,
    config_url: Uri,
    client_id: String,
    pub grants: Grants,
    asks_userinfo: bool,
    pub client: Client,
}

/// How a provider's users get their policies.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Grants {
    /// The claim of this name.
    Claim(String),
    /// The provider's settings; clients ask for it by its ARN.
    Role { arn: String, policies: Vec<String> },
}

/// The credentials that a client presents for a sign-in.
#[derive(Clone, Copy, Debug)]
pub struct PresentedToken<'a> {
    pub token: &'a str,
    /// Lets its bearer read claims that the token does not have.
    pub access_token: Option<&'a str>,
    /// What the token has to repeat, where this server began the sign-in.
    pub nonce: Option<&'a str>,
}

impl From<TokenError> for Error {
    fn from(doubt: TokenError) -> Self {
        match doubt {
            TokenError::Expired => Self::Expired,
            other => Self::Refused(format!("the token is refused: {other}")),
        }
    }
}

/// The enabled providers. At most one may lack a role, because a request could not select among
/// several.
pub(super) fn providers(environment: &Environment) -> Result<Vec<Provider>, CommandError> {
    let mut first_error = None;
    let providers = usable_providers(environment, |error| {
        first_error.get_or_insert(error);
    });
    first_error.map_or(Ok(providers), Err)
}

/// The providers whose settings are valid, or none if they conflict with each other.
pub(super) fn usable_providers(
    environment: &Environment,
    mut reject: impl FnMut(CommandError),
) -> Vec<Provider> {
    let subsystem = subsystem(SUBSYSTEM).expect("it is there");
    let mut providers = Vec::new();
    for name in Stored::default().targets(subsystem, environment) {
        providers.extend(Provider::decide(environment, &name).map_err(&mut reject).ok().flatten());
    }
    require_distinct(providers).map_err(reject).unwrap_or_default()
}

fn require_distinct(providers: Vec<Provider>) -> Result<Vec<Provider>, CommandError> {
    let mut clients = BTreeSet::new();
    for provider in &providers {
        if !clients.insert(&provider.client_id) {
            let cause = format!("two providers use the client_id {}", provider.client_id);
            return Err(misconfigured(SUBSYSTEM, cause, "give each provider its own client_id"));
        }
    }
    let by_claim = providers.iter().filter(|one| matches!(one.grants, Grants::Claim(_)));
    if by_claim.count() > 1 {
        let cause = "two providers have no role_policy, so a request cannot select between them";
        return Err(misconfigured(SUBSYSTEM, cause, "give all but one of them a role_policy"));
    }
    Ok(providers)
}

impl Provider {
    /// Reads the LDAP settings; `None` if LDAP is not enabled.
    fn decide(environment: &Environment, name: &str) -> Result<Option<Self>, CommandError> {
        let section = Section::of(SUBSYSTEM, name);
        let Some(section) = section else {
            let remedy = "use only letters, digits, dots, dashes and underscores";
            return Err(misconfigured(
                SUBSYSTEM,
                format!("{name:?} is not a valid provider name"),
                remedy,
            ));
        };
        let wrong = |cause: String, remedy| misconfigured(&section.name(), cause, remedy);
        let get = |key: &str| {
            let setting = section.subsystem.setting(key).expect("it is there");
            environment.get(&section.variable(setting)).map(|variable| variable.value.to_owned())
        };
        let switch = |text: &str| is_on(text).map_err(|cause| wrong(cause, "use on or off"));
        let (config_url, client_id) = (get("config_url"), get("client_id"));
        let is_enabled = match get("enable") {
            Some(text) => switch(&text)?,
            None => config_url.is_some() || client_id.is_some(),
        };
        if !is_enabled {
            return Ok(None);
        }
        let missing = |key| wrong(format!("its {key} is missing"), "set it, or enable=off");
        let config_url = config_url.ok_or_else(|| missing("config_url"))?;
        let parsed = config_url.parse::<Uri>().ok();
        let is_url = |uri: &Uri| matches!(uri.scheme_str(), Some("http" | "https"));
        let config_url = parsed.filter(is_url).ok_or_else(|| {
            let remedy = "use the form https://…/.well-known/openid-configuration";
            wrong(format!("the config_url {} is not a valid URL", masked(&config_url)), remedy)
        })?;
        let client_id = client_id.ok_or_else(|| missing("client_id"))?;
        let claim = get("claim_name");
        let grants = match get("role_policy") {
            Some(_) if claim.as_deref().is_some_and(|claim| claim != "policy") => {
                let cause = "it has both a role_policy and a claim_name".to_owned();
                return Err(wrong(cause, "keep one of them and reset the other"));
            }
            Some(policies) => {
                let region = environment.first_of(&["SITE_REGION", "REGION", "REGION_NAME"]);
                let arn = role_arn(region.map_or("", |region| region.value), &client_id);
                Grants::Role { arn, policies: listed(&policies).map(str::to_owned).collect() }
            }
            None => {
                let prefix = get("claim_prefix").unwrap_or_default();
                Grants::Claim(prefix + claim.as_deref().unwrap_or("policy"))
            }
        };
        let asks_userinfo = get("claim_userinfo").map_or(Ok(false), |text| switch(&text))?;
        let client = Client {
            is_offered: environment
                .get("BROWSER")
                .is_none_or(|variable| is_on(variable.value) == Ok(true)),
            title: get("display_name").unwrap_or_else(|| section.name()),
            redirect_uri: get("redirect_uri"),
            follows_host: get("redirect_uri_dynamic").is_some_and(|text| is_on(&text) == Ok(true)),
            secret: get("client_secret").map(Secret::new),
            scopes: code_flow::scopes(get("scopes").as_deref()),
        };
        let name = name.to_owned();
        Ok(Some(Self { name, config_url, client_id, grants, asks_userinfo, client }))
    }

    /// The user `name` whom MinIO signed in with these claims; `None` if they are not from this
    /// provider. `mapped` are the policies of the user's last sign-in, which replace the claim's.
    pub fn user_from_minio(
        &self,
        name: &str,
        claims: &serde_json::Map<String, Value>,
        mapped: Option<&[String]>,
    ) -> Option<FederatedUser> {
        if claims.get("roleArn").and_then(Value::as_str) != self.role_arn() {
            return None;
        }
        let policies = match (&self.grants, mapped) {
            (Grants::Role { .. }, _) => Vec::new(),
            (Grants::Claim(_), Some(mapped)) => mapped.to_vec(),
            (Grants::Claim(claim), None) => named_by(claims, claim).ok()?,
        };
        let subject = claims.get("sub")?.as_str()?.to_owned();
        let source = Source::OpenId { provider: self.fingerprint(), subject, policies };
        Some(FederatedUser { name: name.to_owned(), source, says: said(claims) })
    }

    pub fn role_arn(&self) -> Option<&str> {
        match &self.grants {
            Grants::Role { arn, .. } => Some(arn),
            Grants::Claim(_) => None,
        }
    }

    /// Distinguishes this provider from a later one of the same name. Sessions are valid only with
    /// the provider that issued them.
    pub fn fingerprint(&self) -> String {
        let text = format!("openid\n{}\n{}", self.config_url, self.client_id);
        BASE64.encode(&Sha256::digest(text)[..16])
    }
}

/// Derived as in MinIO, so that clients can keep their role ARN.
fn role_arn(region: &str, client_id: &str) -> String {
    format!("arn:minio:iam:{region}::role/{}", BASE64.encode(Sha1::digest(client_id)))
}

/// Names in a text, separated by commas.
fn listed(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|name| !name.is_empty())
}

/// Verifies OpenID sign-ins on one core.
pub struct Verifier {
    issuers: Issuers,
}

impl Verifier {
    pub fn new(runtime: RuntimeHandle, runner: OutboundClient) -> Self {
        Self { issuers: Issuers::new(runtime, runner) }
    }

    /// Verifies a token and returns its user and its expiry time in Unix milliseconds.
    pub async fn authenticate(
        &self,
        provider: &Provider,
        shown: PresentedToken<'_>,
        now_ms: u64,
    ) -> Result<(FederatedUser, u64), Error> {
        let at = &provider.config_url;
        let mut issuer = self.issuers.get(at).await.map_err(Error::Unanswered)?;
        let mut claims = match token::verified(shown.token, &issuer.keys) {
            Err(TokenError::Signature) => {
                issuer = self.issuers.renewed(at).await.map_err(Error::Unanswered)?;
                token::verified(shown.token, &issuer.keys)?
            }
            verified => verified?,
        };
        let expected = Expected { issuer: &issuer.name, client_id: &provider.client_id, now_ms };
        let Checked { iss, subject, ends } = token::check(&claims, &expected)?;
        let name = federated_user_name(subject, iss);
        if shown
            .nonce
            .is_some_and(|nonce| claims.get("nonce").and_then(Value::as_str) != Some(nonce))
        {
            return Err(TokenError::Nonce.into());
        }
        let subject = subject.to_owned();
        if provider.asks_userinfo {
            let missing = || Error::Refused("the WebIdentityAccessToken is missing".to_owned());
            let access_token = shown.access_token.ok_or_else(missing)?;
            let more = self.issuers.userinfo(&issuer, access_token).await;
            add(&mut claims, more.map_err(Error::Unanswered)?, &subject)?;
        }
        let policies = match &provider.grants {
            Grants::Role { .. } => Vec::new(),
            Grants::Claim(claim) => named_by(&claims, claim)?,
        };
        let federated_user = FederatedUser {
            name,
            source: Source::OpenId { provider: provider.fingerprint(), subject, policies },
            says: said(&claims),
        };
        Ok((federated_user, ends.saturating_mul(1000)))
    }
}

/// Adds claims that the token lacks. The subject must match, because the access token may be
/// another user's.
fn add(claims: &mut Claims, more: Claims, subject: &str) -> Result<(), Error> {
    if more.get("sub").and_then(Value::as_str) != Some(subject) {
        let text = "the WebIdentityAccessToken and the WebIdentityToken belong to different users";
        return Err(Error::Refused(text.to_owned()));
    }
    for (name, value) in more {
        claims.entry(name).or_insert(value);
    }
    Ok(())
}

/// As with MinIO: the same person has the same name whatever the provider calls it, and no user of the store has it.
fn federated_user_name(subject: &str, issuer: &str) -> String {
    BASE64.encode(Sha256::digest(format!("openid:{subject}:{issuer}")))
}

fn named_by(claims: &Claims, claim: &str) -> Result<Vec<String>, Error> {
    let texts: Vec<&str> = match claims.get(claim) {
        Some(Value::String(text)) => vec![text],
        Some(Value::Array(list)) => list.iter().filter_map(Value::as_str).collect(),
        _ => {
            let text = format!(
                "{claim} claim missing from the JWT token, credentials will not be generated"
            );
            return Err(Error::Refused(text));
        }
    };
    let names: BTreeSet<&str> = texts.into_iter().flat_map(listed).collect();
    Ok(names.into_iter().map(str::to_owned).collect())
}

/// What policies may ask about, of all that is claimed.
fn said(claims: &Claims) -> BTreeMap<String, ClaimValue> {
    let said = |claim: &str, value: &Value| {
        let name = format!("jwt:{claim}");
        // Keys are compared without case, claims are not: another one does not pass itself off as this.
        let key = Key::parse(&name).filter(|key| key.is_written(&name))?;
        let said = match (key.kind(), value) {
            (Kind::Text, Value::String(text)) if text.len() <= CLAIM_BYTES_MAX => {
                ClaimValue::Text(text.clone())
            }
            (Kind::Texts, Value::String(text)) => ClaimValue::Texts(vec![text.clone()]),
            (Kind::Texts, Value::Array(list)) => {
                let texts = list.iter().filter_map(Value::as_str).map(str::to_owned);
                ClaimValue::Texts(texts.collect())
            }
            _ => return None,
        };
        Some((name, said))
    };
    claims.iter().filter_map(|(claim, value)| said(claim, value)).collect()
}

#[cfg(test)]
mod tests;
