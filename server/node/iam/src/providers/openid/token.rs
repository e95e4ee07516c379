//! Verifies the JSON web tokens of OpenID providers. No claim is read before the signature has been
//! verified with one of the provider's keys.

use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::{AlgorithmFamily, Validation};
use serde_json::{Map, Value};

use super::key::Key;
use super::tenant;

const TOKEN_BYTES_MAX: usize = 256 << 10;
/// By so much clocks may differ, in seconds. It makes no token good for longer.
const SKEW_SECONDS: f64 = 60.0;

pub(super) type Claims = Map<String, Value>;

/// Why a token is rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(super) enum TokenError {
    #[error("it is not a valid JSON web token")]
    Malformed,
    #[error("it has more than {TOKEN_BYTES_MAX} bytes; have the provider put fewer claims into it")]
    TooLong,
    #[error(
        "it is not a JSON web token signed with RS256, RS384, RS512, PS256, PS384, PS512, ES256, ES384 or EdDSA"
    )]
    Header,
    /// The provider may have made a new key since its keys were fetched.
    #[error("it is not signed by any of the provider's keys")]
    Signature,
    #[error("it was issued by another provider")]
    Issuer,
    #[error(
        "it was issued for another client: neither aud nor azp is the client_id of this server"
    )]
    Audience,
    #[error("it has expired")]
    Expired,
    #[error("it is not valid yet")]
    Early,
    #[error("it lacks the claim sub")]
    Subject,
    #[error("it is a logout or event token, not a sign-in token")]
    Purpose,
    #[error("its nonce does not match this sign-in")]
    Nonce,
}

/// The claims of a token that one of `keys` has signed. They are still to be checked.
pub(super) fn verified(token: &str, keys: &[Key]) -> Result<Claims, TokenError> {
    if token.len() > TOKEN_BYTES_MAX {
        return Err(TokenError::TooLong);
    }
    let header = jsonwebtoken::decode_header(token).map_err(|_| TokenError::Header)?;
    // No critical extension is supported. With HMAC, anyone who can verify a token could also sign one.
    if header.crit.is_some() || AlgorithmFamily::Hmac.algorithms().contains(&header.alg) {
        return Err(TokenError::Header);
    }
    // The library would read the system clock, and does not know `azp` and templates: `check` validates the claims.
    let mut signature_only = Validation::new(header.alg);
    signature_only.required_spec_claims.clear();
    (signature_only.validate_exp, signature_only.validate_aud) = (false, false);
    for key in keys.iter().filter(|key| key.fits(&header)) {
        match jsonwebtoken::decode::<Claims>(token, &key.material, &signature_only) {
            Ok(token) => {
                key.issuer.as_deref().map(|only| issuer_of(&token.claims, only)).transpose()?;
                return Ok(token.claims);
            }
            Err(error) if matches!(error.kind(), ErrorKind::InvalidSignature) => {}
            Err(_) => return Err(TokenError::Malformed),
        }
    }
    Err(TokenError::Signature)
}

/// The claim `iss`, if it belongs to the `published` issuer.
fn issuer_of<'a>(claims: &'a Claims, published: &str) -> Result<&'a str, TokenError> {
    let text = |name: &str| claims.get(name).and_then(Value::as_str);
    text("iss")
        .filter(|iss| tenant::has_issued(published, iss, text("tid")))
        .ok_or(TokenError::Issuer)
}

/// The values and the time that a token's claims are checked against.
pub(super) struct Expected<'a> {
    pub(super) issuer: &'a str,
    pub(super) client_id: &'a str,
    pub(super) now_ms: u64,
}

/// The claims of a valid token that identify its user.
pub(super) struct Checked<'a> {
    pub(super) iss: &'a str,
    pub(super) subject: &'a str,
    /// When the token expires, in seconds since 1970.
    pub(super) ends: u64,
}

pub(super) fn check<'a>(
    claims: &'a Claims,
    expected: &Expected<'_>,
) -> Result<Checked<'a>, TokenError> {
    let text = |name: &str| claims.get(name).and_then(Value::as_str);
    let iss = issuer_of(claims, expected.issuer)?;
    let is_audience = match claims.get("aud") {
        Some(Value::String(one)) => one == expected.client_id,
        Some(Value::Array(all)) => all.iter().any(|one| one == expected.client_id),
        _ => false,
    };
    if !is_audience && text("azp") != Some(expected.client_id) {
        return Err(TokenError::Audience);
    }
    // A provider's logout token looks like an ID token.
    if claims.contains_key("events") {
        return Err(TokenError::Purpose);
    }
    let now = expected.now_ms as f64 / 1000.0;
    let seconds = |name: &str| match claims.get(name) {
        None => Ok(None),
        Some(value) => value.as_f64().map(Some).ok_or(TokenError::Malformed),
    };
    let ends = seconds("exp")?.filter(|ends| *ends > now).ok_or(TokenError::Expired)?;
    for name in ["nbf", "iat"] {
        if seconds(name)?.is_some_and(|begins| begins > now + SKEW_SECONDS) {
            return Err(TokenError::Early);
        }
    }
    let subject = text("sub").filter(|subject| !subject.is_empty()).ok_or(TokenError::Subject)?;
    // Beyond what a whole number holds it is cut to the largest.
    Ok(Checked { iss, subject, ends: ends as u64 })
}
