//! JSON web tokens, as providers of OpenID Connect sign them. Nothing of what a token claims is read before a key of
//! its provider has verified it.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use serde_json::{Map, Value};

use super::key::{Algorithm, Key};

/// Longer ones are not looked at, in bytes.
const TOKEN_BYTES_MAX: usize = 64 << 10;
/// By so much clocks may differ, in seconds. It makes no token good for longer.
const SKEW_SECONDS: f64 = 60.0;

pub(super) type Claims = Map<String, Value>;

/// Why nobody is let in by a token.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(super) enum Doubt {
    #[error("it is no JSON web token")]
    Malformed,
    #[error(
        "its algorithm is not one of RS256, RS384, RS512, PS256, PS384, PS512, ES256, ES384 and EdDSA"
    )]
    Algorithm,
    /// The provider may have made a new key since its keys were fetched.
    #[error("no key of its provider has signed it")]
    Signature,
    #[error("another provider has made it")]
    Issuer,
    #[error("it was made for somebody else: neither aud nor azp is the client_id of this server")]
    Audience,
    #[error("it has expired")]
    Expired,
    #[error("it is not good yet")]
    Early,
    #[error("it lacks the claim sub")]
    Subject,
    #[error("it is no token of somebody who signs in")]
    Purpose,
    #[error("its nonce is not that of this sign-in")]
    Nonce,
}

/// The claims of a token that one of `keys` has signed. They are still to be checked.
pub(super) fn verified(token: &str, keys: &[Key]) -> Result<Claims, Doubt> {
    if token.len() > TOKEN_BYTES_MAX {
        return Err(Doubt::Malformed);
    }
    let (signed, signature) = token.rsplit_once('.').ok_or(Doubt::Malformed)?;
    let (header, claims) = signed.split_once('.').ok_or(Doubt::Malformed)?;
    let header = object(header)?;
    // What has to be understood, and is not.
    if header.contains_key("crit") {
        return Err(Doubt::Malformed);
    }
    let algorithm = header.get("alg").and_then(Value::as_str).and_then(Algorithm::named);
    let algorithm = algorithm.ok_or(Doubt::Algorithm)?;
    let signature = BASE64.decode(signature).map_err(|_| Doubt::Malformed)?;
    let id = header.get("kid").and_then(Value::as_str);
    let is_meant = |key: &&Key| id.is_none() || key.id.is_none() || key.id.as_deref() == id;
    let mut named = keys.iter().filter(is_meant);
    match named.any(|key| key.verifies(algorithm, signed.as_bytes(), &signature)) {
        true => object(claims),
        false => Err(Doubt::Signature),
    }
}

fn object(part: &str) -> Result<Claims, Doubt> {
    let text = BASE64.decode(part).map_err(|_| Doubt::Malformed)?;
    serde_json::from_slice(&text).map_err(|_| Doubt::Malformed)
}

/// For whom a token has to be, and when.
pub(super) struct Expected<'a> {
    pub(super) issuer: &'a str,
    pub(super) client_id: &'a str,
    pub(super) now_ms: u64,
}

/// Whom the token speaks of, and the second since 1970 at which it ends.
pub(super) fn check<'a>(
    claims: &'a Claims,
    expected: &Expected<'_>,
) -> Result<(&'a str, u64), Doubt> {
    let text = |name: &str| claims.get(name).and_then(Value::as_str);
    if text("iss") != Some(expected.issuer) {
        return Err(Doubt::Issuer);
    }
    let is_audience = match claims.get("aud") {
        Some(Value::String(one)) => one == expected.client_id,
        Some(Value::Array(all)) => all.iter().any(|one| one == expected.client_id),
        _ => false,
    };
    if !is_audience && text("azp") != Some(expected.client_id) {
        return Err(Doubt::Audience);
    }
    // A provider tells its clients of a sign-out by a token that looks like those of a sign-in.
    if claims.contains_key("events") {
        return Err(Doubt::Purpose);
    }
    let now = expected.now_ms as f64 / 1000.0;
    let seconds = |name: &str| match claims.get(name) {
        None => Ok(None),
        Some(value) => value.as_f64().map(Some).ok_or(Doubt::Malformed),
    };
    let ends = seconds("exp")?.filter(|ends| *ends > now).ok_or(Doubt::Expired)?;
    for name in ["nbf", "iat"] {
        if seconds(name)?.is_some_and(|begins| begins > now + SKEW_SECONDS) {
            return Err(Doubt::Early);
        }
    }
    let subject = text("sub").filter(|subject| !subject.is_empty()).ok_or(Doubt::Subject)?;
    // Beyond what a whole number holds it is cut to the largest.
    Ok((subject, ends as u64))
}
