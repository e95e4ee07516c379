//! Computes and compares version 2 signatures. It makes no access decisions.
//!
//! A signature covers the method, Content-MD5, Content-Type, a date, the raw path, all `x-amz-`
//! headers, and the subresource and response override parameters. It does not cover the host or
//! other parameters, such as a listing's prefix.

use std::collections::BTreeSet;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use hmac::{Hmac, KeyInit, Mac};
use http::{HeaderMap, HeaderValue};
use sha1::Sha1;

use crate::protocol::operation;
use crate::protocol::target::{Parameter, Target};

pub(crate) const ALGORITHM: &str = "AWS";
/// Subresources that are younger than this version, and that boto3 or minio-go do not sign.
const LEFT_OUT: [&str; 10] = [
    "attributes",
    "encryption",
    "intelligent-tiering",
    "legal-hold",
    "metadataTable",
    "object-lock",
    "ownershipControls",
    "policyStatus",
    "publicAccessBlock",
    "retention",
];

/// The parts of a request that the signature covers.
pub(crate) struct SignedPartsV2<'a> {
    pub(crate) method: &'a str,
    /// The header Date, or a link's Expires; empty where a header `x-amz-date` stands for it.
    pub(crate) date: &'a str,
    pub(crate) target: &'a Target,
    pub(crate) headers: &'a HeaderMap,
}

impl SignedPartsV2<'_> {
    /// Checks the base64 `signature` of this request in constant time.
    pub(crate) fn verifies(&self, secret: &str, signature: &str) -> bool {
        self.verifies_without(None, secret, signature)
    }

    /// The subresource of this request without which `signature` is right, where clients are known to leave it out.
    pub(crate) fn left_out(&self, secret: &str, signature: &str) -> Option<&'static str> {
        let name = LEFT_OUT.into_iter().find(|name| self.target.query.has(name))?;
        self.verifies_without(Some(name), secret, signature).then_some(name)
    }

    fn verifies_without(&self, parameter: Option<&str>, secret: &str, signature: &str) -> bool {
        // Of a bucket some clients sign the path with a slash behind it that they do not send.
        let lacks_slash = self.target.key.is_none() && !self.target.raw_path.ends_with('/');
        let is_of = |end| verifies(secret, &self.text(end, parameter), signature);
        is_of("") || (lacks_slash && is_of("/"))
    }

    /// Builds the string to sign, with `end` appended to the path.
    pub(crate) fn string_to_sign(&self, end: &str) -> Vec<u8> {
        self.text(end, None)
    }

    fn text(&self, end: &str, without: Option<&str>) -> Vec<u8> {
        let mut out = Vec::with_capacity(256);
        out.extend_from_slice(self.method.as_bytes());
        for name in ["content-md5", "content-type"] {
            out.push(b'\n');
            out.extend_from_slice(self.headers.get(name).map_or(b"", trimmed));
        }
        out.push(b'\n');
        out.extend_from_slice(self.date.as_bytes());
        out.push(b'\n');
        let names: BTreeSet<&str> = self.headers.keys().map(http::HeaderName::as_str).collect();
        for name in names.into_iter().filter(|name| name.starts_with("x-amz-")) {
            out.extend_from_slice(name.as_bytes());
            out.push(b':');
            let values: Vec<&[u8]> = self.headers.get_all(name).iter().map(trimmed).collect();
            out.extend_from_slice(&values.join(&b','));
            out.push(b'\n');
        }
        canonical_resource(self.target, end, without, &mut out);
        out
    }

    pub(crate) fn sign(&self, secret: &str) -> String {
        sign(secret, &self.string_to_sign(""))
    }
}

fn trimmed(value: &HeaderValue) -> &[u8] {
    value.as_bytes().trim_ascii()
}

/// Whether a parameter is signed: no other may change what a request does, or who may read the answer.
fn is_signed(parameter: &&Parameter) -> bool {
    let name = parameter.name.as_str();
    operation::is_subresource(name)
        || ["partNumber", "select-type", "versionId"].contains(&name)
        || name.starts_with("response-")
}

/// The path with its bucket, wherever that stood, and the signed parameters, decoded.
fn canonical_resource(target: &Target, end: &str, without: Option<&str>, out: &mut Vec<u8>) {
    if let (true, Some(bucket)) = (target.is_hosted, &target.bucket) {
        out.push(b'/');
        out.extend_from_slice(bucket.as_bytes());
    }
    out.extend_from_slice(target.raw_path.as_bytes());
    out.extend_from_slice(end.as_bytes());
    let mut signed: Vec<&Parameter> = target.query.iter().filter(is_signed).collect();
    signed.retain(|parameter| Some(parameter.name.as_str()) != without);
    signed.sort_unstable_by(|one, other| one.name.cmp(&other.name));
    for (index, parameter) in signed.into_iter().enumerate() {
        out.push(if index == 0 { b'?' } else { b'&' });
        out.extend_from_slice(parameter.name.as_bytes());
        if !parameter.value.is_empty() {
            out.push(b'=');
            out.extend_from_slice(parameter.value.as_bytes());
        }
    }
}

/// Checks the base64 `signature` of `text` in constant time.
pub(crate) fn verifies(secret: &str, text: &[u8], signature: &str) -> bool {
    let Ok(signature) = BASE64.decode(signature) else { return false };
    mac(secret, text).verify_slice(&signature).is_ok()
}

fn mac(secret: &str, text: &[u8]) -> Hmac<Sha1> {
    Hmac::<Sha1>::new_from_slice(secret.as_bytes()).expect("a key of any length").chain_update(text)
}

pub fn sign(secret: &str, text: &[u8]) -> String {
    BASE64.encode(mac(secret, text).finalize().into_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The secret of the examples in S3's documentation.
    const SECRET: &str = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY";

    fn check(
        method: &str,
        target: &Target,
        date: &str,
        headers: &[(&'static str, &str)],
        signature: &str,
    ) {
        let mut map = HeaderMap::new();
        for (name, value) in headers {
            map.append(*name, value.parse().expect("a value"));
        }
        let signed = SignedPartsV2 { method, date, target, headers: &map };
        assert_eq!(signed.sign(SECRET), signature, "{target:?}");
        assert!(signed.verifies(SECRET, signature), "{target:?}");
    }

    #[test]
    fn the_examples_of_the_documentation_verify() {
        let hosted = |bucket: &str, path: &str, query: Option<&str>| {
            Target::hosted(bucket.to_owned(), path, query).expect("parses")
        };
        let puppy = hosted("johnsmith", "/photos/puppy.jpg", None);
        let date = "Tue, 27 Mar 2007 19:36:42 +0000";
        check("GET", &puppy, date, &[], "bWq2s1WEIj+Ydj0vQ697zp+IXMU=");
        let by_path = Target::parse("/johnsmith/photos/puppy.jpg", None).expect("parses");
        check("GET", &by_path, date, &[], "bWq2s1WEIj+Ydj0vQ697zp+IXMU=");
        check("GET", &puppy, "1175139620", &[], "NpgCjnDzrM+WFzoENXmpNDUsSn8=");
        let image = [("content-type", "image/jpeg"), ("content-length", "94328")];
        let date = "Tue, 27 Mar 2007 21:15:45 +0000";
        check("PUT", &puppy, date, &image, "MyyxeRY7whkBe+bq8fHCL/2kKUg=");
        let listing = hosted("johnsmith", "/", Some("prefix=photos&max-keys=50&marker=puppy"));
        let date = "Tue, 27 Mar 2007 19:42:41 +0000";
        check("GET", &listing, date, &[], "htDYFYduRNen8P9ZfE/s9SuKy0U=");
        let acl = hosted("johnsmith", "/", Some("acl"));
        let date = "Tue, 27 Mar 2007 19:44:46 +0000";
        check("GET", &acl, date, &[], "c2WLPFtWHVgbEmeEG93a4cG37dM=");
        let upload = [
            ("x-amz-acl", "public-read"),
            ("content-type", "application/x-download"),
            ("content-md5", "4gJE4saaMU4BqNR0kLY+lw=="),
            ("x-amz-meta-reviewedby", "joe@johnsmith.net"),
            ("x-amz-meta-reviewedby", "jane@johnsmith.net"),
            ("x-amz-meta-filechecksum", "0x02661779"),
            ("x-amz-meta-checksumalgorithm", "crc32"),
            ("content-disposition", "attachment; filename=database.dat"),
            ("content-encoding", "gzip"),
        ];
        let date = "Tue, 27 Mar 2007 21:06:08 +0000";
        let archive = hosted("static.johnsmith.net", "/db-backup.dat.gz", None);
        check("PUT", &archive, date, &upload, "ilyl83RwaSoYIEdixDQcA4OnAnc=");
        let unicode = "/dictionary/fran%C3%A7ais/pr%c3%a9f%c3%a8re";
        let unicode = Target::parse(unicode, None).expect("parses");
        let date = "Wed, 28 Mar 2007 01:49:49 +0000";
        check("GET", &unicode, date, &[], "DNEZGsoieTZ92F3bUfSPQcbGmlM=");
    }

    #[test]
    fn subresources_and_response_overrides_are_signed() {
        let resource = |query: &str| {
            let mut out = Vec::new();
            let target = Target::parse("/b/k", Some(query)).expect("parses");
            canonical_resource(&target, "", None, &mut out);
            String::from_utf8(out).expect("text")
        };
        assert_eq!(resource("uploadId=a%2Bb&partNumber=2"), "/b/k?partNumber=2&uploadId=a+b");
        assert_eq!(resource("uploads=&prefix=x&Expires=1"), "/b/k?uploads");
        assert_eq!(resource("versionId=3&x=y"), "/b/k?versionId=3");
        for name in ["tagging", "attributes", "policy", "delete", "response-content-type"] {
            assert_eq!(resource(name), format!("/b/k?{name}"));
        }
    }

    #[test]
    fn a_bucket_may_be_signed_with_a_slash() {
        let headers = HeaderMap::new();
        let signature = |path: &str, end: &str| {
            let target = Target::parse(path, Some("acl")).expect("parses");
            let signed =
                SignedPartsV2 { method: "GET", date: "", target: &target, headers: &headers };
            let with_slash = sign(SECRET, b"GET\n\n\n\n/b/?acl");
            let is_own = signed.verifies(SECRET, &sign(SECRET, &signed.string_to_sign(end)));
            (is_own, signed.verifies(SECRET, &with_slash))
        };
        assert_eq!(signature("/b", ""), (true, true));
        assert_eq!(signature("/b/", ""), (true, true));
        assert_eq!(signature("/b/", "/"), (false, true));
        assert_eq!(signature("/b/k", "/"), (false, false));
        assert_eq!(signature("/bb", ""), (true, false));
    }

    #[test]
    fn no_other_signature_verifies() {
        let signature = sign(SECRET, b"text");
        for wrong in ["", "AAAA", &signature[1..], &signature.to_ascii_lowercase()] {
            assert!(!verifies(SECRET, b"text", wrong), "{wrong}");
        }
        assert!(!verifies("other", b"text", &signature));
        assert!(!verifies(SECRET, b"texts", &signature));
    }
}
