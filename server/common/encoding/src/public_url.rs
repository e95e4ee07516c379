//! The URL at which clients reach the server, if the operator has set one.

use http::Uri;

/// The configured public URL of the server. Without one, it is derived from each request.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PublicUrl(Option<String>);

impl PublicUrl {
    pub fn get(&self) -> Option<&str> {
        self.0.as_deref()
    }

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_public_address_names_a_server() {
        let url = |text: &str| PublicUrl::parse(text).and_then(|url| url.get().map(str::to_owned));
        assert_eq!(url("https://s3.example/").as_deref(), Some("https://s3.example"));
        assert_eq!(url("http://s3.example:9000/a").as_deref(), Some("http://s3.example:9000/a"));
        for text in ["", "s3.example", "ftp://s3.example", "https://", "https://a/?b"] {
            assert_eq!(url(text), None, "{text}");
        }
    }
}
