//! Handles CORS preflight requests and response headers. A bucket's CORS rules apply if it has any,
//! otherwise the server's allowed origins. No response depends on cookies, so an allowed origin
//! gains no access beyond its signature.

use basalt_s3::error::{Code, S3Error};
use basalt_s3::protocol::configuration::Configuration;
use basalt_s3::protocol::cors::{CorsQuery, METHODS, Rules};
use basalt_s3::protocol::request::check_bucket_name;
use basalt_s3::protocol::response::{self, S3Response};
use basalt_s3::protocol::target::Target;
use basalt_s3::protocol::virtual_hosts::Domains;
use basalt_store::Error;
use http::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE,
    ACCESS_CONTROL_REQUEST_HEADERS, ACCESS_CONTROL_REQUEST_METHOD, ORIGIN, VARY,
};
use http::{HeaderMap, HeaderName, Method, StatusCode, Uri};

use super::Server;

/// How long a browser may cache a preflight response, in seconds.
const MAX_AGE: &str = "600";

/// A cross-origin request.
pub(super) struct CorsRequest {
    origin: String,
    /// The requested method; a preflight may name none.
    method: Option<String>,
    is_preflight: bool,
    /// The requested headers.
    headers: Option<String>,
    bucket: Option<String>,
}

impl CorsRequest {
    /// Returns `None` unless the request is cross-origin.
    pub(super) fn of(
        method: &Method,
        uri: &Uri,
        headers: &HeaderMap,
        domains: &Domains,
    ) -> Option<Self> {
        let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
        let origin = text(ORIGIN).filter(|origin| !origin.is_empty())?.to_owned();
        let is_preflight = *method == Method::OPTIONS;
        // As in S3, the `Access-Control-Request-*` headers also count outside a preflight.
        let names = headers.get(ACCESS_CONTROL_REQUEST_HEADERS);
        let names = names.map(|names| String::from_utf8_lossy(names.as_bytes()).into_owned());
        let own = (!is_preflight).then_some(method.as_str());
        let method = text(ACCESS_CONTROL_REQUEST_METHOD).or(own);
        let target = match domains.bucket(headers) {
            Some(bucket) => Target::hosted(bucket, uri.path(), None),
            None => Target::parse(uri.path(), None),
        };
        // A request without a valid bucket uses the server's rules. Its own error is reported
        // elsewhere.
        let bucket = target.ok().and_then(|target| target.bucket);
        let bucket = bucket.filter(|name| check_bucket_name(name).is_ok());
        let method = method.map(str::to_owned);
        Some(Self { origin, method, is_preflight, headers: names, bucket })
    }

    fn wish(&self) -> Option<CorsQuery<'_>> {
        let method = self.method.as_deref()?;
        Some(CorsQuery { origin: &self.origin, method, headers: self.headers.as_deref() })
    }
}

impl Server {
    /// Handles a CORS preflight request, which is unsigned.
    pub(super) async fn preflight(
        &self,
        page: Option<&CorsRequest>,
    ) -> Result<S3Response, S3Error> {
        let page = page.ok_or_else(|| {
            let text = "Insufficient information. Origin request header needed.";
            S3Error::new(Code::BadRequest, text)
        })?;
        let wish = page.wish().filter(|wish| METHODS.contains(&wish.method)).ok_or_else(|| {
            let method = page.method.as_deref().unwrap_or("null");
            S3Error::new(
                Code::BadRequest,
                format!("Invalid Access-Control-Request-Method: {method}"),
            )
        })?;
        let is_name =
            |name: &str| name.is_empty() || HeaderName::from_bytes(name.as_bytes()).is_ok();
        let mut names = wish.headers.unwrap_or_default().split(',');
        if let Some(name) = names.find(|name| !is_name(name.trim())) {
            let text =
                format!("Access-Control-Request-Headers \"{name}\" contains invalid character.");
            return Err(S3Error::new(Code::BadRequest, text));
        }
        let is_allowed = match self.rules(page).await? {
            Some(rules) => rules.find(wish).is_some(),
            None => self.inner.origins.borrow().allow(wish.origin),
        };
        if !is_allowed {
            let text =
                "The CORS rules do not allow this combination of origin, method and headers.";
            return Err(S3Error::new(Code::AccessForbidden, text).with("Method", wish.method));
        }
        // `add_cors_headers` adds the permissions, as for every response.
        Ok(response::empty(StatusCode::OK))
    }

    /// Adds CORS headers to a response, if the rules of the bucket or the server allow the request.
    pub(super) async fn add_cors_headers(&self, answer: &mut S3Response, page: &CorsRequest) {
        let Some(wish) = page.wish() else { return };
        match self.rules(page).await {
            Ok(Some(rules)) => {
                if let Some(rule) = rules.find(wish) {
                    rule.open(answer, wish);
                }
            }
            Ok(None) if self.inner.origins.borrow().allow(wish.origin) => {
                open_with_all_headers(answer, page)
            }
            Ok(None) => {}
            // Unreadable rules allow nothing.
            Err(failure) => {
                tracing::debug!(message = %failure.message, "the bucket's CORS rules could not be read")
            }
        }
    }

    /// The bucket's CORS rules, if it exists and has any.
    async fn rules(&self, page: &CorsRequest) -> Result<Option<Rules>, S3Error> {
        let Some(bucket) = &page.bucket else { return Ok(None) };
        let which = Configuration::Cors;
        match self.store().buckets().cached_setting(bucket, which.setting()).await {
            Ok(None) => Ok(None),
            Ok(Some(kept)) => Rules::parse(&kept).map(Some).map_err(|_| which.unreadable()),
            Err(Error::NoSuchBucket) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}

/// Adds the CORS headers that let a page read the response and all of its headers.
fn open_with_all_headers(answer: &mut S3Response, page: &CorsRequest) {
    if page.is_preflight && answer.status() == StatusCode::OK {
        response::set(
            answer,
            ACCESS_CONTROL_ALLOW_METHODS,
            page.method.as_deref().unwrap_or_default(),
        );
        if let Some(names) = &page.headers {
            response::set(answer, ACCESS_CONTROL_ALLOW_HEADERS, names);
        }
        response::set(answer, ACCESS_CONTROL_MAX_AGE, MAX_AGE);
    }
    let names: Vec<&str> = answer.headers().keys().map(http::HeaderName::as_str).collect();
    let names = names.join(", ");
    response::set(answer, ACCESS_CONTROL_EXPOSE_HEADERS, &names);
    response::set(answer, ACCESS_CONTROL_ALLOW_ORIGIN, &page.origin);
    response::set(answer, ACCESS_CONTROL_ALLOW_CREDENTIALS, "true");
    response::set(answer, VARY, "Origin");
}
