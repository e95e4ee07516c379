//! Verifies bearer tokens for metrics: JSON web tokens as `mc admin prometheus generate` creates
//! them. Only HS512, keyed with the named access key's secret, is accepted, whichever algorithm the
//! token declares.

use basalt_iam::policy::{Action, Resource, Verdict};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures_util::future::LocalBoxFuture;
use hmac::{Hmac, KeyInit, Mac};
use http::HeaderMap;
use http::header::AUTHORIZATION;
use serde_json::Value;
use sha2::Sha512;

use super::authorizer::Authorizer;
use super::conditions::Arrival;
use super::decision::new_requester;
use super::{Authenticated, SignatureSource, denied};
use crate::error::S3Error;
use crate::protocol::payload::Payload;

/// Longer ones are not looked at, in bytes.
const TOKEN_BYTES_MAX: usize = 4096;

impl Authorizer {
    /// Fails unless the request carries the token of a user who may read metrics.
    pub fn check_bearer<'a>(
        &'a self,
        headers: &'a HeaderMap,
        arrival: Arrival,
    ) -> LocalBoxFuture<'a, Result<(), S3Error>> {
        Box::pin(async move {
            let token = token(headers).ok_or_else(refusal)?;
            let (signed, signature) = token.rsplit_once('.').ok_or_else(refusal)?;
            let (header, claims) = signed.split_once('.').ok_or_else(refusal)?;
            let (header, claims) = (json(header)?, json(claims)?);
            let name = claims["sub"].as_str().ok_or_else(refusal)?;
            let claimant = self.claimant_named(name, None).await?;
            let (identity, secret) = self
                .authenticator
                .users
                .find(name, claimant.as_ref(), false)
                .map_err(|_| refusal())?;
            let signature = URL_SAFE_NO_PAD.decode(signature).map_err(|_| refusal())?;
            let mac =
                Hmac::<Sha512>::new_from_slice(secret.as_bytes()).expect("a key of any length");
            let verified = mac.chain_update(signed).verify_slice(&signature);
            if header["alg"] != "HS512" || verified.is_err() {
                return Err(refusal());
            }
            let bearer = Authenticated {
                identity,
                proof: SignatureSource::Nothing,
                payload: Payload::Unsigned,
                hoisted: Vec::new(),
            };
            let verdict = new_requester(&bearer, arrival).about_deployment(
                Action::Prometheus,
                Resource::Service,
                &[],
            );
            if verdict != Verdict::Allowed {
                return Err(refusal());
            }
            // In seconds since 1970; a token without it does not expire.
            match claims
                .get("exp")
                .map(|expires| expires.as_f64().ok_or_else(refusal))
                .transpose()?
            {
                Some(expires) if expires * 1000.0 <= arrival.now_ms as f64 => {
                    Err(denied("The token has expired; make a new one."))
                }
                _ => Ok(()),
            }
        })
    }
}

fn token(headers: &HeaderMap) -> Option<&str> {
    let mut values = headers.get_all(AUTHORIZATION).iter();
    let value = values.next()?.to_str().ok()?;
    let (scheme, token) = value.split_once(' ')?;
    let is_one = values.next().is_none() && scheme.eq_ignore_ascii_case("bearer");
    (is_one && token.len() <= TOKEN_BYTES_MAX).then_some(token)
}

fn json(part: &str) -> Result<Value, S3Error> {
    let text = URL_SAFE_NO_PAD.decode(part).map_err(|_| refusal())?;
    serde_json::from_slice(&text).map_err(|_| refusal())
}

fn refusal() -> S3Error {
    denied(
        "Metrics require the bearer token of a user with the admin:Prometheus permission, or \
         MINIO_PROMETHEUS_AUTH_TYPE=public.",
    )
}
