//! Builds an object's full URL as the client sees it, for the Location of completed multipart and
//! POST uploads.

use basalt_encoding::percent::encode_into;
use basalt_encoding::public_url::PublicUrl;
use http::HeaderMap;
use http::header::HOST;

use super::virtual_hosts::Domains;

/// The names by which clients reach this server.
pub struct Endpoint {
    pub scheme: &'static str,
    pub public_url: PublicUrl,
    pub domains: Domains,
    pub host_id: String,
}

impl Endpoint {
    pub(crate) fn location(&self, headers: &HeaderMap, bucket: &str, key: &[u8]) -> String {
        let mut path = Vec::with_capacity(key.len());
        encode_into(key, true, &mut path);
        let path = String::from_utf8(path).expect("ASCII");
        if let Some(url) = self.public_url() {
            return format!("{url}/{bucket}/{path}");
        }
        let origin = self.origin_asked(headers);
        match self.domains.bucket(headers) {
            Some(_) => format!("{origin}/{path}"),
            None => format!("{origin}/{bucket}/{path}"),
        }
    }

    pub fn public_url(&self) -> Option<&str> {
        self.public_url.get()
    }

    /// Scheme and host, as the client wrote them.
    pub fn origin_asked(&self, headers: &HeaderMap) -> String {
        let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
        // A proxy that ends TLS says how it was asked.
        let forwarded = text("x-forwarded-proto").filter(|name| matches!(*name, "http" | "https"));
        let scheme = forwarded.unwrap_or(self.scheme);
        format!("{scheme}://{}", text(HOST.as_str()).unwrap_or_default())
    }
}
