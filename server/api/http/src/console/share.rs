//! Makes and serves share links.
//!
//! Behind mapped ports, only the console's address is known to reach this server. Unless the public
//! S3 URL is configured, a link therefore leads to the console and wraps a presigned URL, in the
//! form that MinIO's console uses. That URL is served by this node, whichever host it names.

use basalt_encoding::percent::decode;
use basalt_iam::identity::LINK_LIFETIME_MS_MAX;
use basalt_s3::error::{Code, S3Error};
use basalt_s3::protocol::incoming::RawBody;
use basalt_s3::protocol::response::set;
use basalt_s3::protocol::target::Target;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use http::header::{CONTENT_TYPE, HOST};
use http::{HeaderValue, Request, Uri};
use serde_json::json;

use super::ConsoleRequest;
use super::relay::{ANSWERED, passed};
use super::reply::{self, Reply};
use super::signing::ConsoleUser;
use crate::headers::text;

pub(super) const PATH: &str = "/api/v1/download-shared-object/";

const ASKED: [&str; 4] = ["if-modified-since", "if-none-match", "if-range", "range"];
/// Types that browsers display, and never run as a script or apply as a style.
const DISPLAYED: [&str; 4] = ["image/", "audio/", "video/", "text/plain"];

impl ConsoleRequest {
    pub(super) async fn link(&self, console_user: ConsoleUser) -> Result<Reply, S3Error> {
        let seconds = self.number("seconds")?.clamp(1, LINK_LIFETIME_MS_MAX / 1000);
        let (base, uri) = (self.url_of_s3()?, self.relayed_uri()?);
        let Some(signer) = self.link_signer(console_user, seconds).await? else {
            return Ok(reply::no_session());
        };
        let (mut url, ends_ms) = signer.link(&base, &uri, seconds, &self.server)?;
        let endpoint = self.server.endpoint();
        if endpoint.public_url().is_none() {
            let asked = endpoint.origin_asked(&self.head.headers);
            let console = self.console.site.public_url().unwrap_or(&asked);
            url = format!("{console}{PATH}{}", BASE64.encode(url));
        }
        Ok(reply::json(&json!({ "url": url, "endsMs": ends_ms })))
    }

    /// The credentials that sign a link. `None` if the session has ended meanwhile.
    async fn link_signer(
        &self,
        maker: ConsoleUser,
        seconds: u64,
    ) -> Result<Option<ConsoleUser>, S3Error> {
        let identities = self.server.identities();
        // Temporary credentials have a random secret already.
        if maker.session.session_token.is_some() || !identities.all_nodes_accept_link_credentials()
        {
            return Ok(Some(maker));
        }
        let issued = identities.issue_for_link(&maker.session.access_key, seconds * 1000).await?;
        Ok(issued.map(|issued| self.temporary_user(issued)))
    }

    pub(super) async fn download_shared(
        &self,
        wrapped: &str,
        body: RawBody<'_>,
    ) -> Result<Reply, S3Error> {
        let (host, uri, name) = unwrap(wrapped).ok_or_else(|| {
            S3Error::new(Code::InvalidRequest, "The share link is incomplete or damaged.")
        })?;
        let mut request: Request<RawBody<'_>> = Request::new(body);
        *request.uri_mut() = uri;
        *request.headers_mut() =
            passed(&self.head.headers, |name| ASKED.contains(&name).then(|| name.to_owned()));
        request.headers_mut().insert(HOST, host);
        self.identify_browser(&mut request);
        let mut reply = self.serve(request).await;

        let stored_type = text(reply.headers(), "content-type").unwrap_or_default().to_owned();
        let is_passed = |name: &str| ANSWERED.contains(&name) || name == "content-encoding";
        *reply.headers_mut() =
            passed(reply.headers(), |name| is_passed(name).then(|| name.to_owned()));
        if !reply.status().is_success() {
            set(&mut reply, CONTENT_TYPE, "application/xml");
        } else if is_displayed(&stored_type) {
            set(&mut reply, CONTENT_TYPE, &stored_type);
            reply::display(&mut reply, &name);
        } else {
            set(&mut reply, CONTENT_TYPE, "application/octet-stream");
            reply::attach(&mut reply, &name);
        }
        // Other sites may embed a shared image.
        reply
            .headers_mut()
            .insert("cross-origin-resource-policy", HeaderValue::from_static("cross-origin"));
        Ok(reply)
    }
}

/// The host, the request target and the file name of a wrapped URL that is presigned for an object.
fn unwrap(wrapped: &str) -> Option<(HeaderValue, Uri, String)> {
    // Some releases of MinIO pad it, or use the standard alphabet.
    let encoded = decode(wrapped, false)?.replace('+', "-").replace('/', "_");
    let url = Uri::try_from(BASE64.decode(encoded.trim_end_matches('=')).ok()?).ok()?;
    let Target { bucket, key, query, .. } = Target::parse(url.path(), url.query()).ok()?;
    if bucket? == "minio" || !query.has("X-Amz-Signature") {
        return None;
    }
    let name = String::from_utf8_lossy(&key?).rsplit('/').next()?.to_owned();
    let host = HeaderValue::from_bytes(url.authority()?.as_str().as_bytes()).ok()?;
    Some((host, url.path_and_query()?.clone().into(), name))
}

/// Browsers take the last of several types, so a list does not count.
fn is_displayed(media_type: &str) -> bool {
    !media_type.contains(',') && DISPLAYED.iter().any(|start| media_type.starts_with(start))
}
