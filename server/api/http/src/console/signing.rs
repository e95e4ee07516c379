//! Signs requests and presigns URLs for a console user with signature version 4.

use basalt_encoding::date;
use basalt_encoding::hex::hex_into;
use basalt_encoding::percent::encoded;
use basalt_encoding::secret::Secret;
use basalt_engine::seam::Clock;
use basalt_s3::error::S3Error;
use basalt_s3::protocol::signature::sigv4::{
    ALGORITHM, Scope, SignedPartsV4, SigningKey, UNSIGNED_PAYLOAD,
};
use basalt_s3::protocol::target::Target;
use http::header::HOST;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Uri};

use super::session::Session;
use super::unclear;
use crate::console_endpoint::host_as_sent;
use crate::server::Server;

/// Identifies the console's requests in traces. It has no dot, so it names no bucket below any
/// domain.
const OWN_HOST: &str = "console";

/// A user with a verified console session.
pub(super) struct ConsoleUser {
    pub(super) session: Session,
    pub(super) secret: Secret,
    /// When its credentials end, if they do.
    pub(super) expires_ms: Option<u64>,
}

impl ConsoleUser {
    /// Signs all headers that the request has.
    pub(super) fn sign<B>(&self, request: &mut Request<B>, server: &Server) -> Result<(), S3Error> {
        let (scope, headers) = (scope(server), request.headers_mut());
        headers.insert(HOST, value(OWN_HOST)?);
        headers.insert("x-amz-date", value(&scope.timestamp)?);
        headers.insert("x-amz-content-sha256", value(UNSIGNED_PAYLOAD)?);
        match &self.session.session_token {
            Some(token) => headers.insert("x-amz-security-token", value(token)?),
            None => headers.remove("x-amz-security-token"),
        };
        let target = Target::parse(request.uri().path(), request.uri().query())?;
        let authorization = format!(
            "{ALGORITHM} Credential={}, SignedHeaders={}, Signature={}",
            self.credential(&scope),
            names(request.headers()).join(";"),
            self.signature(request.method(), &target, request.headers(), &scope),
        );
        request.headers_mut().insert("authorization", value(&authorization)?);
        Ok(())
    }

    /// Returns a presigned GET URL for the object `uri` at the endpoint `base`, and its expiry
    /// time.
    pub(super) fn link(
        &self,
        base: &str,
        uri: &Uri,
        seconds: u64,
        server: &Server,
    ) -> Result<(String, u64), S3Error> {
        let scope = scope(server);
        let mut query = format!(
            "X-Amz-Algorithm={ALGORITHM}&X-Amz-Credential={}&X-Amz-Date={}&X-Amz-Expires={seconds}\
             &X-Amz-SignedHeaders=host",
            encoded(&self.credential(&scope)),
            scope.timestamp
        );
        if let Some(token) = &self.session.session_token {
            query += &format!("&X-Amz-Security-Token={}", encoded(token));
        }
        if let Some(own) = uri.query() {
            query += &format!("&{own}");
        }
        let host = host_as_sent(base).ok_or_else(|| unclear("host"))?;
        let headers = HeaderMap::from_iter([(HOST, value(&host)?)]);
        let target = Target::parse(uri.path(), Some(&query))?;
        let signature = self.signature(&Method::GET, &target, &headers, &scope);
        let ends_ms = server.runtime().wall().0 + seconds * 1000;
        let url = format!("{base}{}?{query}&X-Amz-Signature={signature}", uri.path());
        Ok((url, ends_ms.min(self.expires_ms.unwrap_or(u64::MAX))))
    }

    fn credential(&self, scope: &Scope) -> String {
        format!("{}/{}/{}/s3/aws4_request", self.session.access_key, scope.day(), scope.region)
    }

    fn signature(
        &self,
        method: &Method,
        target: &Target,
        headers: &HeaderMap,
        scope: &Scope,
    ) -> String {
        let signed = SignedPartsV4 {
            method: method.as_str(),
            raw_path: &target.raw_path,
            query: &target.query,
            headers,
            header_names: &names(headers),
            payload: UNSIGNED_PAYLOAD,
        };
        let (key, mut text) = (SigningKey::derive(self.secret.reveal(), scope), String::new());
        hex_into(&key.sign(&signed.string_to_sign(scope)), &mut text);
        text
    }
}

fn scope(server: &Server) -> Scope {
    Scope {
        timestamp: date::compact(server.runtime().wall().0),
        region: server.authorizer().region().as_deref().unwrap_or("us-east-1").to_owned(),
        service: "s3",
    }
}

fn names(headers: &HeaderMap) -> Vec<&str> {
    let mut names: Vec<&str> = headers.keys().map(HeaderName::as_str).collect();
    names.sort_unstable();
    names
}

fn value(text: &str) -> Result<HeaderValue, S3Error> {
    HeaderValue::from_bytes(text.as_bytes()).map_err(|_| unclear("session"))
}
