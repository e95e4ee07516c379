//! Signs S3 requests and sends them over one connection.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use time::OffsetDateTime;

use super::access::Access;
use super::connection::{Answer, Connection, Sink, Unanswered, Upload};
use super::sign::{ALGORITHM, Credentials, Signature, Signed, Signer, sha256_hex};
use super::stream::Trust;
use super::xml::text_of;

const UNSIGNED: &str = "UNSIGNED-PAYLOAD";

#[derive(Clone, Copy, Debug)]
pub enum Payload<'a> {
    /// The signature does not cover the body.
    Unsigned(&'a [u8]),
    /// The signature covers this SHA-256, computed by the caller (once for many sendings).
    Hashed(&'a [u8], &'a str),
}

impl<'a> Payload<'a> {
    /// The body, and the value of `x-amz-content-sha256`.
    fn parts(self) -> (&'a [u8], &'a str) {
        match self {
            Self::Unsigned(body) => (body, UNSIGNED),
            Self::Hashed(body, hash) => (body, hash),
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    pub method: &'static str,
    /// Empty if the host names the bucket.
    pub bucket: &'a str,
    pub key: &'a str,
    /// Plain names and values, sorted by name.
    pub query: &'a [(&'a str, &'a str)],
    pub headers: &'a [(&'a str, &'a str)],
    pub payload: Payload<'a>,
}

impl<'a> Request<'a> {
    pub fn new(method: &'static str, bucket: &'a str, key: &'a str) -> Self {
        let payload = Payload::Unsigned(&[]);
        Self { method, bucket, key, query: &[], headers: &[], payload }
    }
    pub fn query(self, query: &'a [(&'a str, &'a str)]) -> Self {
        Self { query, ..self }
    }
    pub fn headers(self, headers: &'a [(&'a str, &'a str)]) -> Self {
        Self { headers, ..self }
    }
    pub fn body(self, body: &'a [u8]) -> Self {
        Self { payload: Payload::Unsigned(body), ..self }
    }

    /// Path and query, as they are sent and signed.
    pub fn target(&self) -> (String, String) {
        let path = match (self.bucket, self.key) {
            ("", key) => format!("/{}", encode(key, true)),
            (bucket, "") => format!("/{}", encode(bucket, true)),
            (bucket, key) => format!("/{}/{}", encode(bucket, true), encode(key, true)),
        };
        (path, join_query(self.query))
    }
}

#[derive(Debug)]
pub struct Client {
    host: String,
    signer: Signer,
    is_anonymous: bool,
    session_token: Option<String>,
    connection: Connection,
    head: Vec<u8>,
}

/// A key as a listing shows it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListedKey {
    pub key: String,
    pub size: u64,
}

impl Client {
    pub fn new(address: SocketAddr, credentials: &Credentials, timeout: Duration) -> Self {
        Self::with_access(&address.to_string(), &Access::new(credentials.clone()), timeout)
    }

    /// `address` is `host:port`. The first request opens the connection.
    pub fn with_access(address: &str, access: &Access, timeout: Duration) -> Self {
        let client = Self {
            host: address.to_owned(),
            signer: Signer::new(access.credentials.clone(), access.region.as_deref()),
            is_anonymous: false,
            session_token: access.session_token.clone(),
            connection: Connection::new(address.to_owned(), timeout),
            head: Vec::new(),
        };
        match &access.trust {
            Some(trust) => client.trusting(trust.clone()),
            None => client,
        }
    }

    pub fn address(&self) -> &str {
        &self.host
    }

    /// Sends and signs this `Host` header instead of the address.
    pub fn for_host(self, host: String) -> Self {
        Self { host, ..self }
    }

    /// Sends requests without a signature.
    pub fn anonymous(self) -> Self {
        Self { is_anonymous: true, ..self }
    }

    /// From now on, over the same connection.
    pub fn sign_as(&mut self, credentials: &Credentials) {
        self.signer = Signer::new(credentials.clone(), None);
    }

    /// Signs later requests for another service than `s3`, such as `sts`.
    pub fn sign_for(&mut self, service: &'static str) {
        self.signer.set_service(service);
    }

    /// Speaks TLS, to a server that this authority vouches for.
    pub fn trusting(self, trust: Trust) -> Self {
        Self { connection: self.connection.trusting(trust), ..self }
    }

    /// Sends a request and keeps the body of the answer.
    pub fn call(&mut self, request: &Request<'_>) -> Result<Answer, Unanswered> {
        let mut body = Vec::new();
        let mut answer = self.stream(request, &mut |piece| body.extend_from_slice(piece))?;
        answer.body = body;
        Ok(answer)
    }

    /// Sends a request and hands the body of the answer to `sink`, piece by piece.
    pub fn stream(
        &mut self,
        request: &Request<'_>,
        sink: &mut dyn FnMut(&[u8]),
    ) -> Result<Answer, Unanswered> {
        self.stream_both(request, None, &mut |_, piece| {
            sink(piece);
            Ok(())
        })
    }

    /// As [`Self::stream`]. An `upload` is the body instead of the request's, which must be unsigned.
    pub fn stream_both(
        &mut self,
        request: &Request<'_>,
        upload: Option<Upload<'_>>,
        sink: &mut Sink<'_>,
    ) -> Result<Answer, Unanswered> {
        let (mut body, hash) = request.payload.parts();
        let bytes = upload.as_ref().map_or(body.len() as u64, |upload| upload.bytes);
        let (path, query) = request.target();
        self.sign_head(request.method, (&path, &query), request.headers, (bytes, hash));
        let reader: &mut dyn std::io::BufRead = match upload {
            Some(upload) => upload.reader,
            None => &mut body,
        };
        let has_answer_body = request.method != "HEAD";
        self.connection.exchange(&mut self.head, Upload { reader, bytes }, has_answer_body, sink)
    }

    /// The path and query of a URL that allows `request` for `seconds`.
    pub fn presign(&mut self, request: &Request<'_>, seconds: u64) -> String {
        let (scope, seconds) = (self.signer.scope(OffsetDateTime::now_utc()), seconds.to_string());
        let mut query = vec![
            ("X-Amz-Algorithm", ALGORITHM),
            ("X-Amz-Credential", &scope.credential),
            ("X-Amz-Date", &scope.date),
            ("X-Amz-Expires", &seconds),
            ("X-Amz-SignedHeaders", "host"),
        ];
        query.extend(self.session_token.as_deref().map(|token| ("X-Amz-Security-Token", token)));
        query.extend(request.query);
        query.sort_unstable();
        let (path, query) = request.query(&query).target();
        let (method, host) = (request.method, &self.host);
        let canonical = format!("{method}\n{path}\n{query}\nhost:{host}\n\nhost\n{UNSIGNED}");
        format!("{path}?{query}&X-Amz-Signature={}", self.signer.sign_canonical(&scope, &canonical))
    }

    /// The fields that authorise a form upload. `policy` encodes a document that covers the fields it gets.
    pub fn sign_form(
        &mut self,
        policy: impl FnOnce(&[(&'static str, String)]) -> String,
    ) -> Vec<(&'static str, String)> {
        let scope = self.signer.scope(OffsetDateTime::now_utc());
        let mut fields = vec![
            ("x-amz-algorithm", ALGORITHM.to_owned()),
            ("x-amz-credential", scope.credential),
            ("x-amz-date", scope.date),
        ];
        fields.extend(self.session_token.clone().map(|token| ("x-amz-security-token", token)));
        let policy = policy(&fields);
        fields.extend([("x-amz-signature", self.signer.sign_text(&policy)), ("policy", policy)]);
        fields
    }

    /// Sends only the head of a request. The caller sends its body by [`Client::send`] and [`Client::finish`].
    pub fn begin(&mut self, request: &Request<'_>) -> Result<(), Unanswered> {
        let ((body, hash), (path, query)) = (request.payload.parts(), request.target());
        self.sign_head(request.method, (&path, &query), request.headers, (body.len() as u64, hash));
        self.connection.send(&self.head)
    }

    pub fn send(&mut self, piece: &[u8]) -> std::io::Result<()> {
        Ok(self.connection.send(piece)?)
    }

    /// Sends the rest of the body, and keeps the body of the answer.
    pub fn finish(&mut self, rest: &[u8]) -> Result<Answer, Unanswered> {
        self.exchange(rest, true)
    }

    /// Returns a signed request for [`Client::call_raw`]. `target` is the path and query in canonical
    /// form: encoded, sorted, and with `=` after every name.
    pub fn sign(
        &mut self,
        method: &str,
        target: &str,
        headers: &[(&str, &str)],
        payload: Payload<'_>,
    ) -> Vec<u8> {
        let target = target.split_once('?').unwrap_or((target, ""));
        let (body, hash) = payload.parts();
        self.sign_head(method, target, headers, (body.len() as u64, hash));
        [&self.head, body].concat()
    }

    /// Sends the bytes of a whole request unchanged, and keeps the body of the answer.
    pub fn call_raw(&mut self, request: &[u8]) -> Result<Answer, Unanswered> {
        self.exchange(request, !request.starts_with(b"HEAD "))
    }

    fn exchange(&mut self, mut bytes: &[u8], has_body: bool) -> Result<Answer, Unanswered> {
        let (mut body, upload) =
            (Vec::new(), Upload { bytes: bytes.len() as u64, reader: &mut bytes });
        let mut sink = |_: &Answer, piece: &[u8]| std::io::Write::write_all(&mut body, piece);
        let answer = self.connection.exchange(&mut Vec::new(), upload, has_body, &mut sink)?;
        Ok(Answer { body, ..answer })
    }

    /// Signs a request and keeps its head for sending.
    fn sign_head(
        &mut self,
        method: &str,
        (path, query): (&str, &str),
        headers: &[(&str, &str)],
        (body_bytes, hash): (u64, &str),
    ) {
        let token = self.session_token.as_deref().map(|token| ("x-amz-security-token", token));
        let headers = [headers, token.as_slice()].concat();
        let signed =
            Signed { method, path, query, host: &self.host, payload_hash: hash, headers: &headers };
        let mut head = String::with_capacity(512);
        let (mark, host) = (if query.is_empty() { "" } else { "?" }, &self.host);
        let _infallible = write!(head, "{method} {path}{mark}{query} HTTP/1.1\r\nhost: {host}\r\n");
        if !self.is_anonymous {
            let Signature { date, authorization } =
                self.signer.sign(&signed, OffsetDateTime::now_utc());
            let _infallible = write!(
                head,
                "x-amz-content-sha256: {hash}\r\nx-amz-date: {date}\r\nauthorization: {authorization}\r\n"
            );
        }
        let _infallible = write!(head, "content-length: {body_bytes}\r\n");
        for (name, value) in headers {
            let _infallible = write!(head, "{name}: {value}\r\n");
        }
        head.push_str("\r\n");
        self.head.clear();
        self.head.extend_from_slice(head.as_bytes());
    }

    pub fn make_bucket(&mut self, bucket: &str) -> Result<()> {
        let answer = self.call(&Request::new("PUT", bucket, "")).map_err(std::io::Error::from)?;
        ensure!(
            matches!(answer.status, 200 | 409),
            "creating bucket {bucket}: {} {}",
            answer.status,
            String::from_utf8_lossy(&answer.body)
        );
        Ok(())
    }

    /// One unsigned request outside S3: health and metrics.
    pub fn probe(&mut self, path: &str) -> Result<Answer, Unanswered> {
        self.call_raw(format!("GET {path} HTTP/1.1\r\nhost: {}\r\n\r\n", self.host).as_bytes())
    }

    /// Every key of a bucket, page by page.
    pub fn list_all(&mut self, bucket: &str) -> Result<Vec<ListedKey>> {
        self.list_prefix(bucket, "")
    }

    /// One page of a version 2 listing, as it came.
    pub fn list_page(&mut self, bucket: &str, token: Option<&str>) -> Result<Vec<u8>> {
        list_page(self, bucket, "", token)
    }
}

impl Transport for Client {
    fn call(&mut self, request: &Request<'_>) -> Result<Answer, Unanswered> {
        Self::call(self, request)
    }
}

/// Sends requests, over one connection or several, and runs the operations that take more than one.
pub trait Transport {
    fn call(&mut self, request: &Request<'_>) -> Result<Answer, Unanswered>;

    /// Every key that starts with `prefix`, page by page.
    fn list_prefix(&mut self, bucket: &str, prefix: &str) -> Result<Vec<ListedKey>> {
        let mut listed = Vec::new();
        let mut token = None;
        loop {
            let page = list_page(self, bucket, prefix, token.as_deref())?;
            let keys = text_of(&page, "Key");
            let sizes = text_of(&page, "Size");
            ensure!(
                keys.len() == sizes.len(),
                "a listing with {} keys and {} sizes",
                keys.len(),
                sizes.len()
            );
            for (key, size) in keys.iter().zip(sizes) {
                listed.push(ListedKey { key: decode(key)?, size: size.parse().context("a size")? });
            }
            token = text_of(&page, "NextContinuationToken").pop();
            if token.is_none() {
                return Ok(listed);
            }
        }
    }

    /// A whole object in parts; the answer is that of its completion, or of the step that failed.
    fn multipart(
        &mut self,
        bucket: &str,
        key: &str,
        parts: &[&[u8]],
    ) -> Result<Answer, Unanswered> {
        let begin = Request::new("POST", bucket, key).query(&[("uploads", "")]);
        let answer = self.call(&begin)?;
        let Some(upload) = text_of(&answer.body, "UploadId").pop().filter(|_| answer.status == 200)
        else {
            return Ok(answer);
        };
        let mut manifest = String::from("<CompleteMultipartUpload>");
        for (index, part) in parts.iter().enumerate() {
            let number = (index + 1).to_string();
            let query = [("partNumber", number.as_str()), ("uploadId", upload.as_str())];
            let answer = self.call(&Request::new("PUT", bucket, key).query(&query).body(part))?;
            if answer.status != 200 {
                return Ok(answer);
            }
            let etag = &answer.etag;
            let _infallible = write!(
                manifest,
                "<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>"
            );
        }
        manifest.push_str("</CompleteMultipartUpload>");
        let query = [("uploadId", upload.as_str())];
        let complete = Request::new("POST", bucket, key).query(&query).body(manifest.as_bytes());
        self.call(&Request {
            payload: Payload::Hashed(manifest.as_bytes(), &sha256_hex(manifest.as_bytes())),
            ..complete
        })
    }
}

fn list_page(
    transport: &mut (impl Transport + ?Sized),
    bucket: &str,
    prefix: &str,
    token: Option<&str>,
) -> Result<Vec<u8>> {
    let mut query = Vec::from_iter(token.map(|token| ("continuation-token", token)));
    query.extend([("encoding-type", "url"), ("list-type", "2")]);
    query.extend((!prefix.is_empty()).then_some(("prefix", prefix)));
    let request = Request::new("GET", bucket, "").query(&query);
    let answer = transport.call(&request).map_err(std::io::Error::from)?;
    ensure!(
        answer.status == 200,
        "LIST: {} {}",
        answer.status,
        String::from_utf8_lossy(&answer.body)
    );
    Ok(answer.body)
}

fn join_query(pairs: &[(&str, &str)]) -> String {
    debug_assert!(pairs.is_sorted(), "the canonical query is sorted: {pairs:?}");
    let mut out = String::new();
    for (name, value) in pairs {
        let mark = if out.is_empty() { "" } else { "&" };
        let _infallible = write!(out, "{mark}{}={}", encode(name, false), encode(value, false));
    }
    out
}

fn encode(text: &str, keep_slash: bool) -> String {
    let mut out = String::with_capacity(text.len() + 8);
    for byte in text.bytes() {
        let plain = byte.is_ascii_alphanumeric() || b"-_.~".contains(&byte);
        if plain || (keep_slash && byte == b'/') {
            out.push(char::from(byte));
        } else {
            let _infallible = write!(out, "%{byte:02X}");
        }
    }
    out
}

fn decode(text: &str) -> Result<String> {
    let mut out = Vec::with_capacity(text.len());
    let mut bytes = text.bytes();
    while let Some(byte) = bytes.next() {
        out.push(match byte {
            b'+' => b' ',
            b'%' => {
                let digits: Vec<u8> = bytes.by_ref().take(2).collect();
                let digits = String::from_utf8(digits)?;
                u8::from_str_radix(&digits, 16).context("a percent code in a listed key")?
            }
            other => other,
        });
    }
    Ok(String::from_utf8(out)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_and_queries_are_percent_encoded_and_keys_round_trip() {
        let key = "a b/ü+~(1)";
        assert_eq!(encode(key, true), "a%20b/%C3%BC%2B~%281%29");
        assert_eq!(decode(&encode(key, false)).expect("own encoding"), key);
        assert_eq!(join_query(&[("a", "x/y"), ("uploads", "")]), "a=x%2Fy&uploads=");
    }
}
