//! Redirects browsers from the S3 port to the console, and keeps objects out of the console's origin.

use basalt_s3::protocol::response::{self, S3Response};
use http::header::{ACCEPT, AUTHORIZATION, LOCATION, USER_AGENT};
use http::{HeaderMap, Method, StatusCode, Uri};

use super::Server;
use crate::headers::{host, text};
use crate::sts::browser::{CALLBACK_PATH, is_console_callback};

/// A content security policy that lets a page run in a unique origin.
pub(super) const SANDBOX_POLICY: &str =
    "sandbox allow-scripts allow-forms allow-modals allow-popups allow-downloads";

impl Server {
    /// Whether a request to S3 came by a proxy that serves the console at the same origin, below some path.
    pub(super) fn is_at_origin_of_console(&self, headers: &HeaderMap) -> bool {
        let own = self.inner.console.as_ref().and_then(|site| site.shared_host.as_deref());
        // Proxies add ports, and leave them out.
        own.is_some_and(|own| host(headers).is_none_or(|one| one.host().eq_ignore_ascii_case(own)))
    }

    /// Redirects a browser from the S3 port to the console when it opens `/` or returns from a
    /// console sign-in.
    pub(super) fn redirect_to_console(
        &self,
        method: &Method,
        uri: &Uri,
        headers: &HeaderMap,
    ) -> Option<S3Response> {
        let site = self.inner.console.as_ref().filter(|_| method == Method::GET)?;
        let is_meant = match (uri.path(), uri.query()) {
            ("/", None) => {
                site.draws_browsers
                    && !headers.contains_key(AUTHORIZATION)
                    && text(headers, ACCEPT.as_str())?.contains("text/html")
                    && text(headers, USER_AGENT.as_str())?.contains("Mozilla")
            }
            (CALLBACK_PATH, Some(query)) => is_console_callback(query),
            _ => false,
        };
        if !is_meant {
            return None;
        }
        let url = site.url_of_console(self.inner.endpoint.scheme, &host(headers)?)?;
        let mut answer = response::empty(StatusCode::TEMPORARY_REDIRECT);
        response::set(&mut answer, LOCATION, &format!("{url}{}", uri.path_and_query()?));
        Some(answer)
    }
}
