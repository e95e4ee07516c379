//! Redacts credentials, signatures and encryption keys from traces. They are recognised by words in
//! their names, so that those of future clients are hidden too. Object keys are never redacted.

use basalt_encoding::percent::decode;
use http::HeaderMap;
use http::header::AUTHORIZATION;

use super::Headers;

const HIDDEN: &str = "*REDACTED*";
/// In the console's share links, an encoded presigned URL follows this.
const SHARE_LINK: &str = "download-shared-object";
/// Names that have one of these in them have secrets as values.
const WORDS: [&str; 11] = [
    "api-key",
    "apikey",
    "assertion",
    "authorization",
    "cookie",
    "customer-key",
    "passphrase",
    "password",
    "secret",
    "signature",
    "token",
];
/// Parameters by which a browser signs in.
const OF_SIGN_IN: [&str; 3] = ["code", "nonce", "state"];
/// Parameters and headers whose values are keys, or parts of keys.
const OF_KEYS: [&str; 6] =
    ["delimiter", "key-marker", "marker", "prefix", "start-after", "x-amz-copy-source"];

fn speaks_of_secrets(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    WORDS.iter().any(|word| text.contains(word))
}

/// The redacted headers. Names have the traditional HTTP/1.1 capitalisation that clients expect,
/// such as `Content-Type`.
pub fn headers(headers: &HeaderMap) -> Headers {
    let shown = headers.iter().map(|(name, value)| {
        let value = String::from_utf8_lossy(value.as_bytes());
        let value = match name {
            _ if *name == AUTHORIZATION => authorization(&value),
            _ if speaks_of_secrets(name.as_str()) => HIDDEN.to_owned(),
            _ if OF_KEYS.contains(&name.as_str()) => value.into_owned(),
            _ => address(&value),
        };
        (capitalised(name.as_str()), value)
    });
    shown.collect()
}

pub(crate) fn capitalised(name: &str) -> String {
    let mut begins = true;
    let letter = |letter: char| {
        let capital = std::mem::replace(&mut begins, letter == '-');
        if capital { letter.to_ascii_uppercase() } else { letter }
    };
    name.chars().map(letter).collect()
}

/// Keeps the signer and the signed header names of a version 4 signature, and hides everything
/// else.
fn authorization(value: &str) -> String {
    let Some((scheme @ "AWS4-HMAC-SHA256", fields)) = value.split_once(' ') else {
        return HIDDEN.to_owned();
    };
    let is_open = |field: &&str| {
        let names = ["Credential", "SignedHeaders"];
        let is_value = |value: &str| !value.contains(['=', ' ']) && !speaks_of_secrets(value);
        field.split_once('=').is_some_and(|(name, value)| names.contains(&name) && is_value(value))
    };
    let open: Vec<&str> = fields.split(',').map(str::trim).filter(is_open).collect();
    format!("{scheme} {}, {HIDDEN}", open.join(", "))
}

/// The query string with its secret values redacted.
pub fn query(raw: &str) -> String {
    let pairs = raw.split('&').map(|pair| {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let is_open = match (decode(name, true), decode(value, true)) {
            (Some(name), _) if OF_SIGN_IN.contains(&&*name) => false,
            (Some(name), _) if OF_KEYS.contains(&&*name) => true,
            (Some(name), Some(value)) => !speaks_of_secrets(&name) && !is_secret_link(&value),
            _ => false,
        };
        if is_open { pair.to_owned() } else { format!("{name}={HIDDEN}") }
    });
    pairs.collect::<Vec<String>>().join("&")
}

/// A header's value, which may be a link.
fn address(text: &str) -> String {
    match text.split_once('?') {
        Some((path, parameters)) => format!("{}?{}", without_link(path), query(parameters)),
        None => without_link(text),
    }
}

/// Hides a presigned URL that is part of a path: in a share link, or because a client has encoded its query.
pub fn without_link(path: &str) -> String {
    if let Some((before, _)) = path.split_once(SHARE_LINK) {
        return format!("{before}{SHARE_LINK}/{HIDDEN}");
    }
    let lower = path.to_ascii_lowercase();
    let start = [lower.find('?'), lower.find("%3f")].into_iter().flatten().min();
    let is_signed = |query: &str| query.contains("signature=") || query.contains("signature%3d");
    match start.filter(|start| is_signed(&lower[*start..])) {
        Some(start) => format!("{}{HIDDEN}", &path[..start]),
        None => path.to_owned(),
    }
}

fn is_secret_link(text: &str) -> bool {
    text.contains(SHARE_LINK)
        || text.find('?').is_some_and(|parameters| speaks_of_secrets(&text[parameters..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_in_headers_are_redacted() {
        let shown = |name: &str, value: &str| {
            let mut map = HeaderMap::new();
            map.insert(
                name.parse::<http::HeaderName>().expect("a name"),
                value.parse().expect("a value"),
            );
            headers(&map).remove(0)
        };
        for (name, value) in [
            ("authorization", "AWS AKID:c2lnbmVk"),
            ("authorization", "Bearer c2lnbmVk"),
            ("authorization", "c2lnbmVk"),
            (
                "authorization",
                "AWS4-HMAC-SHA256 Credential=a/b/c/s3/aws4_request Signature=c2lnbmVk",
            ),
            (
                "authorization",
                "AWS4-HMAC-SHA256 Signature=c2lnbmVk,Credential=a Signature=c2lnbmVk",
            ),
            ("x-amz-security-token", "c2lnbmVk"),
            ("x-amz-server-side-encryption-customer-key", "c2lnbmVk"),
            ("x-amz-server-side-encryption-customer-key-md5", "c2lnbmVk"),
            ("x-amz-copy-source-server-side-encryption-customer-key", "c2lnbmVk"),
            ("cookie", "session=c2lnbmVk"),
            ("referer", "https://a.example/bucket/key?a=b&X-Amz-Signature=c2lnbmVk"),
            ("referer", "https://a.example/api/v1/download-shared-object/c2lnbmVk"),
            ("referer", "https://a.example/api/v1/download-shared-object/c2lnbmVk?from=mail"),
            ("x-original-uri", "/bucket/key%3fX-Amz-Signature%3Dc2lnbmVk"),
        ] {
            let (_, redacted) = shown(name, value);
            assert!(!redacted.contains("c2ln") && redacted.contains(HIDDEN), "{name}: {redacted}");
        }
        let plain = ("Content-Type".to_owned(), "text/plain".to_owned());
        assert_eq!(shown("content-type", "text/plain"), plain);
        let signed = "AWS4-HMAC-SHA256 Credential=AKID/20130524/us-east-1/s3/aws4_request,\
                      SignedHeaders=host;x-amz-date,Signature=c2lnbmVk";
        assert_eq!(
            shown("authorization", signed).1,
            "AWS4-HMAC-SHA256 Credential=AKID/20130524/us-east-1/s3/aws4_request, \
             SignedHeaders=host;x-amz-date, *REDACTED*"
        );
    }

    #[test]
    fn parameters_are_hidden_however_their_names_are_written() {
        for (raw, expected) in [
            ("", ""),
            ("prefix=a%2Fb&delete", "prefix=a%2Fb&delete"),
            (
                "AWSAccessKeyId=A&Signature=x%3D&Expires=1",
                "AWSAccessKeyId=A&Signature=*REDACTED*&Expires=1",
            ),
            ("X-Amz-Sign%61ture=x", "X-Amz-Sign%61ture=*REDACTED*"),
            ("x-amz-SECURITY-token=x", "x-amz-SECURITY-token=*REDACTED*"),
            (
                "LDAPPassword=x&WebIdentityToken=y",
                "LDAPPassword=*REDACTED*&WebIdentityToken=*REDACTED*",
            ),
            ("code=x&state=y&nonce=z", "code=*REDACTED*&state=*REDACTED*&nonce=*REDACTED*"),
            ("a%zz=x", "a%zz=*REDACTED*"),
            ("link=%2Fkey%3FX-Amz-Signature%3Dx", "link=*REDACTED*"),
            ("link=%2Fapi%2Fv1%2Fdownload-shared-object%2Fx", "link=*REDACTED*"),
            ("prefix=tokens/", "prefix=tokens/"),
        ] {
            assert_eq!(query(raw), expected);
        }
    }
}
