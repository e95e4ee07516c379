//! The OAuth2 token endpoint. The client ID is an access key, and the client secret is its secret.

use basalt_engine::seam::Clock;
use basalt_s3::limits::timeouts::ConnectionWatchdog;
use basalt_s3::protocol::body::raw_document;
use basalt_s3::protocol::incoming::Incoming;
use basalt_s3::protocol::response::{self, S3Response};
use basalt_s3::protocol::target::{Query, Target};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use http::header::{AUTHORIZATION, CACHE_CONTROL};
use http::{HeaderMap, StatusCode};
use serde_json::json;

use super::{IcebergApi, document};
use crate::error::Result;

const FORM_BYTES_MAX: usize = 16 << 10;
/// Java renews a token with the second grant. It also needs the client's secret here, so a stolen
/// token cannot be extended.
const GRANTS: [&str; 2] = ["client_credentials", "urn:ietf:params:oauth:grant-type:token-exchange"];

impl IcebergApi {
    pub(super) async fn issue_token(
        &self,
        headers: &HeaderMap,
        body: &mut Incoming<'_>,
        watch: &ConnectionWatchdog,
    ) -> Result<S3Response> {
        let form = raw_document(headers, (body, FORM_BYTES_MAX), watch).await?;
        let refuse = |status, code: &str, text: &str| {
            if let Some(traced) = body.flight.traced() {
                traced.fails_with(format!("{code}: {text}"));
            }
            let mut response = document(&json!({"error": code, "error_description": text}));
            *response.status_mut() = status;
            Ok(response)
        };
        let Some(form) =
            str::from_utf8(&form).ok().and_then(|form| Target::parse("/", Some(form)).ok())
        else {
            return refuse(
                StatusCode::BAD_REQUEST,
                "invalid_request",
                "The body must be a URL-encoded form.",
            );
        };
        if !form.query.get("grant_type").is_some_and(|grant| GRANTS.contains(&grant)) {
            return refuse(
                StatusCode::BAD_REQUEST,
                "unsupported_grant_type",
                "The grant_type must be client_credentials.",
            );
        }
        for (access_key, secret) in credentials(&form.query, headers) {
            let Some((token, expires_ms, signer)) =
                self.auth.issue_access_token(&access_key, &secret).await?
            else {
                continue;
            };
            if let Some(traced) = body.flight.traced() {
                traced.is_signed_by(Some(signer));
            }
            let mut response = document(&json!({
                "access_token": token,
                "token_type": "bearer",
                "issued_token_type": "urn:ietf:params:oauth:token-type:access_token",
                "expires_in": expires_ms.saturating_sub(self.catalog.store.runtime().wall().0) / 1000,
            }));
            response::set(&mut response, CACHE_CONTROL, "no-store");
            return Ok(response);
        }
        let text =
            "The client ID must be an enabled access key, and the client secret its secret key.";
        refuse(StatusCode::UNAUTHORIZED, "invalid_client", text)
    }
}

/// The client ID and secret from the form or from Basic authentication. The standard percent-encodes
/// the latter, and most clients do not, so both readings are returned.
fn credentials(form: &Query, headers: &HeaderMap) -> Vec<(String, String)> {
    if let Some((id, secret)) = form.get("client_id").zip(form.get("client_secret")) {
        return vec![(id.to_owned(), secret.to_owned())];
    }
    let basic = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok()?.split_once(' '));
    let basic = basic.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic"));
    let pair = basic.and_then(|(_, pair)| String::from_utf8(BASE64.decode(pair).ok()?).ok());
    let Some((id, secret)) = pair.as_deref().and_then(|pair| pair.split_once(':')) else {
        return Vec::new();
    };
    let decode = |text| basalt_encoding::percent::decode(text, true);
    [(id.to_owned(), secret.to_owned())].into_iter().chain(decode(id).zip(decode(secret))).collect()
}
