//! Console sessions. A session has two parts, and authentication needs both:
//!
//! - a cookie that scripts cannot read, which holds an access key and an expiry time and is signed
//!   with that key's secret;
//! - a random token that the page keeps in its origin's storage, which the signature also covers.
//!
//! Cookies are not isolated by port: a page stored on the S3 port can cause the cookie to be sent,
//! and every service on the host receives it. Neither has the token.
//!
//! A session holds no secret and is stored only after sign-out. It is therefore valid on every
//! node, and root's session works even when all drives are offline. It ends when its access key
//! becomes invalid or gets a new secret. Creating a session requires the secret. Its start is
//! derived from its expiry, so it also ends when the configured lifetime changes.

use basalt_encoding::secret::Secret;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256};

use crate::console_endpoint::SessionLifetime;

/// Browsers keep 4 KiB of a cookie, and a federated user's session token has up to 6 KiB.
const PIECE_BYTES: usize = 3800;
const PIECES: usize = 2;

/// The hash of the page's token (256 bits in hexadecimal). URLs carry this hash instead of the
/// token.
#[derive(Clone)]
pub(crate) struct PageToken(String);

impl PageToken {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let is_one = text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        is_one.then(|| Self(BASE64.encode(Sha256::digest(text))))
    }

    pub(crate) fn of_hash(text: &str) -> Option<Self> {
        BASE64.decode(text).is_ok_and(|hash| hash.len() == 32).then(|| Self(text.to_owned()))
    }

    pub(crate) fn hash(&self) -> &str {
        &self.0
    }

    /// The encryption context for data that only this page may present.
    pub(crate) fn purpose(&self) -> String {
        format!("basalt console {}", self.0)
    }

    /// Distinct names keep other consoles and services on the same host from overwriting the
    /// cookies.
    fn cookie_names(&self) -> [String; PIECES] {
        let mark = BASE64.encode(&Sha256::digest(&self.0)[..9]);
        std::array::from_fn(|piece| format!("basalt-console-{mark}-{piece}"))
    }

    /// `Set-Cookie` values that store `value`, or clear it if it is empty. They set no path, so
    /// they work under any proxy prefix.
    pub(crate) fn cookies(
        &self,
        mut value: &str,
        lifetime: SessionLifetime,
        is_secure: bool,
    ) -> [String; PIECES] {
        let secure = if is_secure { "; Secure" } else { "" };
        self.cookie_names().map(|name| {
            let piece;
            (piece, value) = value.split_at(value.len().min(PIECE_BYTES));
            let seconds = if piece.is_empty() { 0 } else { lifetime.seconds() };
            format!("{name}={piece}; Max-Age={seconds}; HttpOnly; SameSite=Strict{secure}")
        })
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Session {
    pub(crate) access_key: String,
    /// Of temporary credentials.
    pub(crate) session_token: Option<String>,
    pub(crate) ends_ms: u64,
    pub(crate) lifetime: SessionLifetime,
}

impl Session {
    /// The value of its cookie, in ASCII.
    pub(crate) fn signed(&self, page: &PageToken, secret: &Secret) -> String {
        let signature = self.mac(page, secret).finalize().into_bytes();
        format!("{}~{}", self.text(), BASE64.encode(signature))
    }

    fn text(&self) -> String {
        let token = self.session_token.as_deref().unwrap_or_default();
        format!("{}~{token}~{}", BASE64.encode(&self.access_key), self.ends_ms)
    }

    /// Its key is none that a signature of S3 is made with.
    fn mac(&self, page: &PageToken, secret: &Secret) -> Hmac<Sha256> {
        let key = format!("{} {}", page.purpose(), secret.reveal());
        let mac = Hmac::<Sha256>::new_from_slice(key.as_bytes()).expect("a key of any length");
        mac.chain_update(self.text()).chain_update(self.lifetime.suffix())
    }
}

/// The contents of a session cookie before verification.
pub(crate) struct UnverifiedSession {
    session: Session,
    signature: Vec<u8>,
}

impl UnverifiedSession {
    /// `cookies` is the value of the header.
    pub(crate) fn among(
        cookies: &str,
        page: &PageToken,
        lifetime: SessionLifetime,
    ) -> Option<Self> {
        let piece = |name: String| {
            let mut pairs = cookies.split(';').filter_map(|pair| pair.trim().split_once('='));
            pairs.find(|pair| pair.0 == name).unwrap_or_default().1
        };
        let value = page.cookie_names().map(piece).concat();
        let [access_key, token, ends_ms, signature] = value.split('~').collect::<Vec<_>>()[..]
        else {
            return None;
        };
        let session = Session {
            access_key: String::from_utf8(BASE64.decode(access_key).ok()?).ok()?,
            session_token: (!token.is_empty()).then(|| token.to_owned()),
            ends_ms: ends_ms.parse().ok()?,
            lifetime,
        };
        Some(Self { session, signature: BASE64.decode(signature).ok()? })
    }

    /// Access key and session token, by which the secret is looked up.
    pub(crate) fn names(&self) -> (&str, Option<&str>) {
        (&self.session.access_key, self.session.session_token.as_deref())
    }

    pub(crate) fn verify(self, page: &PageToken, secret: &Secret, now_ms: u64) -> Option<Session> {
        let is_signed = self.session.mac(page, secret).verify_slice(&self.signature).is_ok();
        (is_signed && now_ms < self.session.ends_ms).then_some(self.session)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIFETIME: SessionLifetime = SessionLifetime::DEFAULT;

    fn page(digit: &str) -> PageToken {
        PageToken::parse(&digit.repeat(64)).unwrap()
    }

    /// Through a browser, and back.
    fn brought(value: &str, page: &PageToken, secret: &str, now_ms: u64) -> Option<Session> {
        let set = page.cookies(value, LIFETIME, false);
        assert!(set.iter().all(|cookie| cookie.len() < 4096));
        let sent = set.each_ref().map(|cookie| cookie.split(';').next().unwrap()).join("; ");
        UnverifiedSession::among(&format!("other=1; {sent}"), page, LIFETIME)?.verify(
            page,
            &Secret::new(secret),
            now_ms,
        )
    }

    #[test]
    fn a_session_is_valid_only_with_its_page_token_and_secret_until_it_expires() {
        for session_token in [None, Some("t".repeat(6 << 10))] {
            let session = Session {
                access_key: "änn~;".into(),
                session_token,
                ends_ms: 100,
                lifetime: LIFETIME,
            };
            let value = session.signed(&page("a"), &Secret::new("secret"));
            assert_eq!(brought(&value, &page("a"), "secret", 99), Some(session));
            assert_eq!(brought(&value, &page("a"), "secret", 100), None);
            assert_eq!(brought(&value, &page("b"), "secret", 99), None);
            assert_eq!(brought(&value, &page("a"), "changed", 99), None);
        }
    }

    #[test]
    fn a_session_ends_when_the_lifetime_changes() {
        let lifetime = SessionLifetime::parse("7d").unwrap();
        let session =
            Session { access_key: "ann".into(), session_token: None, ends_ms: 100, lifetime };
        let value = session.signed(&page("a"), &Secret::new("secret"));
        assert_eq!(brought(&value, &page("a"), "secret", 0), None);
    }

    #[test]
    fn a_modified_or_truncated_cookie_is_rejected() {
        let session_token = Some("token".to_owned());
        let session =
            Session { access_key: "ann".into(), session_token, ends_ms: 100, lifetime: LIFETIME };
        let value = session.signed(&page("a"), &Secret::new("secret"));
        for at in 0..value.len() {
            let other = if &value[at..=at] == "9" { "8" } else { "9" };
            let changed = [&value[..at], other, &value[at + 1..]].concat();
            assert_eq!(brought(&changed, &page("a"), "secret", 0), None, "{changed}");
            assert_eq!(brought(&value[..at], &page("a"), "secret", 0), None, "{at}");
        }
    }
}
