//! Builds an object's full URL as the client sees it, for the Location of completed multipart and
//! POST uploads.

use crate::s3::hosts::Domains;
use basalt_engine::handle::RuntimeHandle;
use basalt_engine::seam::{Aside, Clock, Random, Runtime, Spawn};
use basalt_net::mailbox::Mailbox;
use http::header::HOST;
use http::{HeaderMap, Uri};

use super::Server;
use super::target::encode_into;

/// The configured public URL of the server. Without one, it is derived from each request.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PublicUrl(Option<String>);

impl PublicUrl {
    /// Returns `None` if the text is not a valid server URL.
    pub fn parse(text: &str) -> Option<Self> {
        let url = text.trim().trim_end_matches('/');
        let uri: Uri = url.parse().ok()?;
        let is_server = matches!(uri.scheme_str(), Some("http" | "https"))
            && uri.host().is_some_and(|host| !host.is_empty())
            && uri.query().is_none();
        is_server.then(|| Self(Some(url.to_owned())))
    }
}

/// The names by which clients reach this server.
pub(crate) struct Endpoint {
    pub(crate) scheme: &'static str,
    pub(crate) public_url: PublicUrl,
    pub(crate) domains: Domains,
    pub(crate) host_id: String,
}

impl Endpoint {
    pub(crate) fn location(&self, headers: &HeaderMap, bucket: &str, key: &[u8]) -> String {
        let mut path = Vec::with_capacity(key.len());
        encode_into(key, true, &mut path);
        let path = String::from_utf8(path).expect("ASCII");
        if let Some(url) = &self.public_url.0 {
            return format!("{url}/{bucket}/{path}");
        }
        let origin = self.origin_asked(headers);
        match self.domains.bucket(headers) {
            Some(_) => format!("{origin}/{path}"),
            None => format!("{origin}/{bucket}/{path}"),
        }
    }

    pub(crate) fn public_url(&self) -> Option<&str> {
        self.public_url.0.as_deref()
    }

    /// Scheme and host, as the client wrote them.
    pub(crate) fn origin_asked(&self, headers: &HeaderMap) -> String {
        let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
        // A proxy that ends TLS says how it was asked.
        let forwarded = text("x-forwarded-proto").filter(|name| matches!(*name, "http" | "https"));
        let scheme = forwarded.unwrap_or(self.scheme);
        format!("{scheme}://{}", text(HOST.as_str()).unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_public_address_names_a_server() {
        let url = |text: &str| PublicUrl::parse(text).and_then(|url| url.0);
        assert_eq!(url("https://s3.example/").as_deref(), Some("https://s3.example"));
        assert_eq!(url("http://s3.example:9000/a").as_deref(), Some("http://s3.example:9000/a"));
        for text in ["", "s3.example", "ftp://s3.example", "https://", "https://a/?b"] {
            assert_eq!(url(text), None, "{text}");
        }
    }
}
