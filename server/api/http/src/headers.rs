//! Reads request headers as text.

use http::HeaderMap;
use http::header::HOST;
use http::uri::Authority;

pub(crate) fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

pub(crate) fn host(headers: &HeaderMap) -> Option<Authority> {
    text(headers, HOST.as_str())?.parse().ok()
}
