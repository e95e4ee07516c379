//! Computes and compares version 4 signatures. It makes no access decisions.
//!
//! The canonical request is built from the raw request target. Each percent-encoded byte is
//! normalized separately to S3's form, so `%2F` and `/` remain distinct, and dot segments and
//! repeated slashes are preserved.

use std::cell::RefCell;
use std::sync::Arc;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::{digest, hmac};
use basalt_encoding::hex::hex_into;
use basalt_encoding::percent::{encode_into, hex_digit};
use basalt_encoding::secret::Secret;
use basalt_sets::lru::Lru;
use http::HeaderMap;

use crate::protocol::headers::HeaderLookup;
use crate::protocol::target::Query;

pub const ALGORITHM: &str = "AWS4-HMAC-SHA256";
pub const UNSIGNED_PAYLOAD: &str = "UNSIGNED-PAYLOAD";
/// A header with one possible value, which a proxy may handle and remove.
pub(crate) const EXPECT: &str = "expect";
/// Most strings to sign are shorter.
const TO_SIGN_BYTES: usize = 320;
const EMPTY_SHA256: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

/// What a signature is bound to beside the request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scope {
    /// `20130524T000000Z`
    pub timestamp: String,
    pub region: String,
    /// `s3`, or `sts` where temporary credentials are asked for.
    pub service: &'static str,
}

impl Scope {
    pub fn day(&self) -> &str {
        &self.timestamp[..8]
    }
    /// The cache key for the signing key of `access_key`. Only the access key can contain a slash.
    fn key_name(&self, access_key: &str) -> String {
        [self.day(), &self.region, self.service, access_key].join("/")
    }
    /// The lines that begin every string to sign.
    fn preamble(&self, kind: &str) -> String {
        let Self { timestamp, region, service } = self;
        let mut text = String::with_capacity(TO_SIGN_BYTES);
        text.extend([kind, "\n", timestamp, "\n", self.day(), "/", region, "/", service]);
        text + "/aws4_request\n"
    }
}

/// The key of one day and region, ready to sign.
#[derive(Clone)]
pub struct SigningKey(Arc<hmac::Key>);

impl SigningKey {
    pub fn derive(secret: &str, scope: &Scope) -> Self {
        let key_of = |bytes: &[u8]| hmac::Key::new(hmac::HMAC_SHA256, bytes);
        let next = |key, part: &str| key_of(hmac::sign(&key, part.as_bytes()).as_ref());
        let parts = [scope.day(), &scope.region, scope.service, "aws4_request"];
        Self(Arc::new(parts.into_iter().fold(key_of(format!("AWS4{secret}").as_bytes()), next)))
    }

    /// Checks the `signature` of `text` in constant time.
    pub(crate) fn verifies(&self, text: &str, signature: &[u8; 32]) -> bool {
        verify_slices_are_equal(&self.sign(text), signature).is_ok()
    }

    pub fn sign(&self, text: &str) -> [u8; 32] {
        hmac::sign(&self.0, text.as_bytes()).as_ref().try_into().expect("SHA-256 has 32 bytes")
    }
}

/// Where the processor has no SHA instructions, AWS-LC takes half as long as the crate sha2.
fn sha256(bytes: &[u8]) -> digest::Digest {
    digest::digest(&digest::SHA256, bytes)
}

/// Days and regions are the client's choice, so their number is bounded.
const KEYS_MAX: u64 = 1_000;

/// Caches signing keys that verified a request, because deriving one costs four HMACs. Entries are
/// keyed by access key, day and region, and must never match another user or a previous secret.
#[derive(Default)]
pub(crate) struct SigningKeys {
    keys: RefCell<Lru<String, (Secret, SigningKey), KEYS_MAX>>,
}

impl SigningKeys {
    pub(crate) fn get(
        &self,
        (access_key, secret): (&str, &str),
        scope: &Scope,
    ) -> Option<SigningKey> {
        let name = scope.key_name(access_key);
        let mut keys = self.keys.borrow_mut();
        keys.get(&name).filter(|(of, _)| of.reveal() == secret).map(|(_, key)| key.clone())
    }

    /// Keeps a key that has just verified a request.
    pub(crate) fn keep(&self, (access_key, secret): (&str, &str), scope: &Scope, key: &SigningKey) {
        let mut keys = self.keys.borrow_mut();
        let name = scope.key_name(access_key);
        keys.insert(name, (Secret::new(secret), key.clone()));
    }
}

/// The parts of a request that the signature covers.
pub struct SignedPartsV4<'a> {
    pub method: &'a str,
    pub raw_path: &'a str,
    pub query: &'a Query,
    pub headers: &'a HeaderMap,
    /// Lower case, ascending, each of them present in `headers`.
    pub header_names: &'a [&'a str],
    pub payload: &'a str,
}

impl SignedPartsV4<'_> {
    pub(crate) fn canonical_request(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(1024);
        out.extend_from_slice(self.method.as_bytes());
        out.push(b'\n');
        canonical_path(self.raw_path.as_bytes(), &mut out);
        out.push(b'\n');
        canonical_query(self.query, &mut out);
        out.push(b'\n');
        for name in self.header_names {
            canonical_header(name, self.headers, &mut out);
        }
        out.push(b'\n');
        for (index, name) in self.header_names.iter().enumerate() {
            if index > 0 {
                out.push(b';');
            }
            out.extend_from_slice(name.as_bytes());
        }
        out.push(b'\n');
        out.extend_from_slice(self.payload.as_bytes());
        out
    }

    pub fn string_to_sign(&self, scope: &Scope) -> String {
        let mut text = scope.preamble(ALGORITHM);
        hex_into(sha256(&self.canonical_request()).as_ref(), &mut text);
        text
    }
}

fn canonical_path(raw: &[u8], out: &mut Vec<u8>) {
    if !raw.contains(&b'%') {
        return encode_into(raw, true, out);
    }
    let mut rest = raw;
    while let Some((&byte, after)) = rest.split_first() {
        let encoded = match (byte, after) {
            (b'%', [high, low, ..]) => hex_digit(*high).zip(hex_digit(*low)),
            _ => None,
        };
        match encoded {
            Some((high, low)) => {
                encode_into(&[high << 4 | low], false, out);
                rest = &after[2..];
            }
            None => {
                encode_into(&[byte], true, out);
                rest = after;
            }
        }
    }
}

/// Every parameter but the signature itself, in the order of encoded names. Values of one name, which only
/// MinIO's clients repeat, stay in the order in which they are sent and signed.
fn canonical_query(query: &Query, out: &mut Vec<u8>) {
    let encode = |text: &str| {
        let mut encoded = Vec::with_capacity(text.len());
        encode_into(text.as_bytes(), false, &mut encoded);
        encoded
    };
    let mut pairs: Vec<_> = query
        .iter()
        .filter(|parameter| parameter.name != "X-Amz-Signature")
        .map(|parameter| (encode(&parameter.name), encode(&parameter.value)))
        .collect();
    pairs.sort_by(|(one, _), (other, _)| one.cmp(other));
    for (index, (name, value)) in pairs.iter().enumerate() {
        if index > 0 {
            out.push(b'&');
        }
        out.extend_from_slice(name);
        out.push(b'=');
        out.extend_from_slice(value);
    }
}

/// Values are trimmed, inner runs of white space become one space, and repeated headers are joined.
fn canonical_header(name: &str, headers: &HeaderMap, out: &mut Vec<u8>) {
    out.extend_from_slice(name.as_bytes());
    out.push(b':');
    if name == EXPECT && !headers.contains_key(name) {
        out.extend_from_slice(b"100-continue");
    }
    for (index, value) in headers.values_of(name).enumerate() {
        if index > 0 {
            out.push(b',');
        }
        if memchr::memchr2(b' ', b'\t', value.as_bytes()).is_none() {
            out.extend_from_slice(value.as_bytes());
            continue;
        }
        let words = value.as_bytes().split(|byte| matches!(byte, b' ' | b'\t'));
        for (index, word) in words.filter(|word| !word.is_empty()).enumerate() {
            if index > 0 {
                out.push(b' ');
            }
            out.extend_from_slice(word);
        }
    }
    out.push(b'\n');
}

/// The chain of signatures over the chunks of a body, seeded by that of the request.
#[derive(Clone)]
pub struct ChunkChain {
    key: SigningKey,
    scope: Scope,
    previous: [u8; 32],
}

impl ChunkChain {
    pub(crate) fn new(key: SigningKey, scope: Scope, seed: [u8; 32]) -> Self {
        Self { key, scope, previous: seed }
    }

    /// Whether `signature` continues the chain over a chunk of that hash.
    pub(crate) fn chunk(&mut self, data_sha256: &[u8; 32], signature: &[u8; 32]) -> bool {
        let mut text = self.scope.preamble("AWS4-HMAC-SHA256-PAYLOAD");
        hex_into(&self.previous, &mut text);
        text.push('\n');
        text.push_str(EMPTY_SHA256);
        text.push('\n');
        hex_into(data_sha256, &mut text);
        self.advance(&text, signature)
    }

    /// Whether `signature` ends the chain over trailers of that hash.
    pub(crate) fn trailers(&mut self, trailers_sha256: &[u8; 32], signature: &[u8; 32]) -> bool {
        let mut text = self.scope.preamble("AWS4-HMAC-SHA256-TRAILER");
        hex_into(&self.previous, &mut text);
        text.push('\n');
        hex_into(trailers_sha256, &mut text);
        self.advance(&text, signature)
    }

    /// The signature that continues the chain over `data`.
    pub fn sign_chunk(&mut self, data: &[u8]) -> String {
        let mut text = self.scope.preamble("AWS4-HMAC-SHA256-PAYLOAD");
        hex_into(&self.previous, &mut text);
        text.push_str(&format!("\n{EMPTY_SHA256}\n"));
        hex_into(sha256(data).as_ref(), &mut text);
        self.sign(&text)
    }

    /// The signature that ends the chain over these lines of trailers.
    pub fn sign_trailers(&mut self, lines: &str) -> String {
        let mut text = self.scope.preamble("AWS4-HMAC-SHA256-TRAILER");
        hex_into(&self.previous, &mut text);
        text.push('\n');
        hex_into(sha256(lines.as_ref()).as_ref(), &mut text);
        self.sign(&text)
    }

    fn sign(&mut self, text: &str) -> String {
        self.previous = self.key.sign(text);
        let mut hex = String::new();
        hex_into(&self.previous, &mut hex);
        hex
    }

    fn advance(&mut self, text: &str, signature: &[u8; 32]) -> bool {
        let verified = self.key.verifies(text, signature);
        self.previous = *signature;
        verified
    }
}

pub(crate) fn parse_sha256(hex: &[u8]) -> Option<[u8; 32]> {
    let hex: &[u8; 64] = hex.try_into().ok()?;
    let mut bytes = [0; 32];
    for (byte, digits) in bytes.iter_mut().zip(hex.as_chunks::<2>().0) {
        *byte = hex_digit(digits[0])? << 4 | hex_digit(digits[1])?;
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::target::Target;

    /// The secret of the examples in S3's documentation.
    const SECRET: &str = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY";

    fn scope() -> Scope {
        Scope {
            timestamp: "20130524T000000Z".to_owned(),
            region: "us-east-1".to_owned(),
            service: "s3",
        }
    }

    fn signature(method: &str, target: &str, headers: &[(&str, &str)], payload: &str) -> String {
        let (path, query) = target.split_once('?').map_or((target, None), |(p, q)| (p, Some(q)));
        let target = Target::parse(path, query).expect("parses");
        let mut map = HeaderMap::new();
        for (name, value) in headers {
            let name: http::HeaderName = name.parse().expect("a name");
            map.append(name, value.parse().expect("a value"));
        }
        let mut names: Vec<&str> = headers.iter().map(|(name, _)| *name).collect();
        names.sort_unstable();
        names.dedup();
        let signed = SignedPartsV4 {
            method,
            raw_path: &target.raw_path,
            query: &target.query,
            headers: &map,
            header_names: &names,
            payload,
        };
        let key = SigningKey::derive(SECRET, &scope());
        let mut hex = String::new();
        hex_into(&key.sign(&signed.string_to_sign(&scope())), &mut hex);
        hex
    }

    #[test]
    fn the_examples_of_the_documentation_verify() {
        let host = ("host", "examplebucket.s3.amazonaws.com");
        let date = ("x-amz-date", "20130524T000000Z");
        let empty = ("x-amz-content-sha256", EMPTY_SHA256);
        assert_eq!(
            signature(
                "GET",
                "/test.txt",
                &[host, date, empty, ("range", "bytes=0-9")],
                EMPTY_SHA256
            ),
            "f0e8bdb87c964420e857bd35b5d6ed310bd44f0170aba48dd91039c6036bdb41"
        );
        let welcome = "44ce7dd67c959e0d3524ffac1771dfbba87d2b6b4b4e99e42034a8b803f8b072";
        let put = [
            host,
            date,
            ("date", "Fri, 24 May 2013 00:00:00 GMT"),
            ("x-amz-content-sha256", welcome),
            ("x-amz-storage-class", "REDUCED_REDUNDANCY"),
        ];
        let expected = "98ad721746da40c64f1a55b78f14c238d841ea1380cd77a1b5971af0ece108bd";
        assert_eq!(signature("PUT", "/test%24file.text", &put, welcome), expected);
        // A client may send the dollar as it is and sign it encoded.
        assert_eq!(signature("PUT", "/test$file.text", &put, welcome), expected);
        assert_eq!(
            signature("GET", "/?lifecycle", &[host, date, empty], EMPTY_SHA256),
            "fea454ca298b7da1c68078a5d1bdbfbbe0d65c699e0f91ac7a200a0136783543"
        );
        assert_eq!(
            signature("GET", "/?prefix=J&max-keys=2", &[host, date, empty], EMPTY_SHA256),
            "34b48302e7b5fa45bde8084f4b7868a86f0a534bc59db6670ed5711ef69dc6f7"
        );
        let presigned = "/test.txt?X-Amz-Algorithm=AWS4-HMAC-SHA256\
            &X-Amz-Credential=AKIAIOSFODNN7EXAMPLE%2F20130524%2Fus-east-1%2Fs3%2Faws4_request\
            &X-Amz-Date=20130524T000000Z&X-Amz-Expires=86400&X-Amz-SignedHeaders=host\
            &X-Amz-Signature=aeeed9bbccd4d02ee5c0109b86d86835f995330da4c265957d157751f604d404";
        assert_eq!(
            signature("GET", presigned, &[host], UNSIGNED_PAYLOAD),
            "aeeed9bbccd4d02ee5c0109b86d86835f995330da4c265957d157751f604d404"
        );
    }

    #[test]
    fn a_path_is_never_normalised() {
        let canonical = |raw: &str| {
            let mut out = Vec::new();
            canonical_path(raw.as_bytes(), &mut out);
            String::from_utf8(out).expect("ASCII")
        };
        for raw in ["/b/../a", "/b//a", "/b/./a", "/b/a%2Fb", "/b/%25", "/b/~a-b_c.d"] {
            assert_eq!(canonical(raw), raw);
        }
        assert_eq!(canonical("/b/%7e%c3%a9!"), "/b/~%C3%A9%21");
        assert_eq!(canonical("/b/%2"), "/b/%252");
    }

    #[test]
    fn values_of_one_name_stay_in_their_order() {
        let target = Target::parse("/", Some("user=b&policy=z&policy=a")).expect("parses");
        let mut out = Vec::new();
        canonical_query(&target.query, &mut out);
        assert_eq!(out, b"policy=z&policy=a&user=b");
    }

    #[test]
    fn header_values_are_trimmed_and_joined() {
        let mut headers = HeaderMap::new();
        headers.append("x-amz-meta-a", "  one   two ".parse().expect("a value"));
        headers.append("x-amz-meta-a", "three".parse().expect("a value"));
        let mut out = Vec::new();
        canonical_header("x-amz-meta-a", &headers, &mut out);
        assert_eq!(out, b"x-amz-meta-a:one two,three\n");
    }

    #[test]
    fn the_cache_of_keys_is_bounded() {
        let keys = SigningKeys::default();
        for index in 0..1000 {
            let scope = Scope { region: format!("region-{index}"), ..scope() };
            keys.keep(("user", SECRET), &scope, &SigningKey::derive(SECRET, &scope));
            assert!(keys.get(("user", SECRET), &scope).is_some());
            assert!(keys.get(("other", SECRET), &scope).is_none());
            assert!(keys.get(("user", "an earlier secret"), &scope).is_none());
        }
        assert!(keys.keys.borrow().count() as u64 <= KEYS_MAX);
    }
}
