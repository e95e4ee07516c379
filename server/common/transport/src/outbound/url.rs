//! The parts of a URL that the client acts on: its origin, and the credentials in its userinfo.

use std::fmt;
use std::net::IpAddr;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use http::uri::{Authority, Scheme};
use http::{HeaderValue, Uri};

/// Scheme, host and port. Requests with the same origin share connections and credentials.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Origin {
    pub is_secure: bool,
    /// In lower case; an IPv6 address has no brackets.
    pub host: String,
    pub port: u16,
}

impl Origin {
    /// `None` unless the URL is http or https and has a host.
    pub fn of(url: &Uri) -> Option<Self> {
        let scheme = url.scheme()?;
        let is_secure = *scheme == Scheme::HTTPS;
        let host = url.host()?.trim_matches(['[', ']']).to_ascii_lowercase();
        let port = url.port_u16().unwrap_or(if is_secure { 443 } else { 80 });
        let is_valid = (is_secure || *scheme == Scheme::HTTP) && !host.is_empty();
        is_valid.then_some(Self { is_secure, host, port })
    }

    /// The host, if it is an IP address.
    pub fn address(&self) -> Option<IpAddr> {
        self.host.parse().ok().map(|address: IpAddr| address.to_canonical())
    }

    /// Decided without resolving the name.
    pub fn is_loopback(&self) -> bool {
        let name = self.host.trim_end_matches('.');
        name == "localhost"
            || name.ends_with(".localhost")
            || self.address().is_some_and(|address| address.is_loopback())
    }
}

/// `host:port`.
impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host.contains(':') {
            true => write!(f, "[{}]:{}", self.host, self.port),
            false => write!(f, "{}:{}", self.host, self.port),
        }
    }
}

/// The authority without its userinfo, as the Host header has it.
pub fn host_and_port(url: &Uri) -> &str {
    let authority = url.authority().map_or("", Authority::as_str);
    authority.rsplit('@').next().unwrap_or_default()
}

/// The URL for logs and messages: without userinfo and query, which can hold secrets.
pub fn redacted(url: &Uri) -> String {
    format!("{}://{}{}", url.scheme_str().unwrap_or_default(), host_and_port(url), url.path())
}

/// For a message about text that is not a valid URL. It cannot be split reliably, so all that may be userinfo is hidden.
pub fn masked(text: &str) -> String {
    text.rsplit_once('@').map_or_else(|| text.to_owned(), |(_, rest)| format!("…@{rest}"))
}

pub(super) fn without_userinfo(url: &Uri) -> Uri {
    let mut parts = url.clone().into_parts();
    parts.authority = host_and_port(url).parse().ok().or(parts.authority);
    Uri::from_parts(parts).expect("only the authority of a valid URL was replaced")
}

/// The value of an Authorization header for the URL's userinfo, if it has any.
pub(super) fn basic_credentials(url: &Uri) -> Option<HeaderValue> {
    let (userinfo, _) = url.authority()?.as_str().rsplit_once('@')?;
    let (user, password) = userinfo.split_once(':').unwrap_or((userinfo, ""));
    let decoded =
        |raw: &str| basalt_encoding::percent::decode(raw, false).unwrap_or_else(|| raw.to_owned());
    let pair = BASE64.encode(format!("{}:{}", decoded(user), decoded(password)));
    let mut value = HeaderValue::try_from(format!("Basic {pair}")).expect("base64 is ASCII");
    value.set_sensitive(true);
    (!userinfo.is_empty()).then_some(value)
}

/// Resolves a reference, such as a Location header, against `base` (RFC 3986, 5.2). Userinfo and fragment are dropped.
pub(super) fn resolve(base: &Uri, reference: &str) -> Option<Uri> {
    let reference = reference.split('#').next()?;
    let (scheme, host) = (base.scheme_str()?, host_and_port(base));
    let (path, query) = reference.split_at(reference.find('?').unwrap_or(reference.len()));
    let has_scheme = path.split('/').next().is_some_and(|first| first.contains(':'));
    let absolute = if has_scheme {
        reference.to_owned()
    } else if reference.starts_with("//") {
        format!("{scheme}:{reference}")
    } else if reference.is_empty() {
        base.to_string()
    } else {
        let directory = base.path().rsplit_once('/').map_or("", |(directory, _)| directory);
        let path = match path {
            "" => base.path().to_owned(),
            _ if path.starts_with('/') => without_dot_segments(path),
            _ => without_dot_segments(&format!("{directory}/{path}")),
        };
        format!("{scheme}://{host}{path}{query}")
    };
    absolute.parse().ok().map(|url| without_userinfo(&url))
}

/// `path` begins with a slash.
fn without_dot_segments(path: &str) -> String {
    let mut kept = Vec::new();
    for segment in path.split('/').skip(1) {
        match segment {
            "." => {}
            ".." => drop(kept.pop()),
            _ => kept.push(segment),
        }
    }
    if path.ends_with("/.") || path.ends_with("/..") {
        kept.push("");
    }
    format!("/{}", kept.join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn userinfo_is_decoded_into_basic_credentials() {
        let sent = |url: &str| {
            let value = basic_credentials(&url.parse().unwrap())?;
            let encoded = value.to_str().unwrap().strip_prefix("Basic ").unwrap();
            String::from_utf8(BASE64.decode(encoded).unwrap()).ok()
        };
        assert_eq!(sent("http://logs:p%40ss:w+d@h.test:81/").unwrap(), "logs:p@ss:w+d");
        assert_eq!(sent("https://token@h.test").unwrap(), "token:");
        assert_eq!(sent("https://h.test/a@b"), None);
        let url = "https://u:secret@[::1]:81/a?token=secret".parse().unwrap();
        assert_eq!(redacted(&url), "https://[::1]:81/a");
        assert_eq!(without_userinfo(&url), "https://[::1]:81/a?token=secret");
    }

    #[test]
    fn references_are_resolved() {
        let base = "https://h.test:81/a/b/c?q".parse().unwrap();
        for (reference, expected) in [
            ("d?x=http://y", "https://h.test:81/a/b/d?x=http://y"),
            ("../d#fragment", "https://h.test:81/a/d"),
            ("../../../d/./e/..", "https://h.test:81/d/"),
            ("/d/", "https://h.test:81/d/"),
            ("?r", "https://h.test:81/a/b/c?r"),
            ("", "https://h.test:81/a/b/c?q"),
            ("//other.test/d", "https://other.test/d"),
            ("http://user:password@other.test", "http://other.test/"),
        ] {
            assert_eq!(resolve(&base, reference).unwrap().to_string(), expected);
        }
        assert_eq!(resolve(&base, "http://a b/"), None);
    }
}
