//! Shared test fixtures: a runtime with a manual clock, bodies made of frames, and signed requests.

pub mod tarballs;

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::Future;
use std::io;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use basalt_encoding::hex::hex_into;
use basalt_encoding::percent::encode_into;
use basalt_engine::handle::RuntimeHandle;
use basalt_engine::sim::Simulation;
use basalt_iam::policy::{Policy, PolicyOwner};
use basalt_iam::users_file::User;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64_URL;
use bytes::Bytes;
use hmac::{Hmac, KeyInit, Mac};
use http::{HeaderMap, HeaderName};
use http_body::{Body, Frame};
use hyper::rt::{Read, ReadBufCursor, Write};
use sha2::{Digest, Sha256, Sha512};

use crate::auth::{AuthHead, Authenticated, Authenticator, Credentials};
use crate::error::S3Error;
use crate::protocol::signature::sigv2;
use crate::protocol::signature::sigv4::{
    ALGORITHM, ChunkChain, Scope, SignedPartsV4, SigningKey, parse_sha256,
};
use crate::protocol::target::Target;

pub const ACCESS: &str = "AKIAIOSFODNN7EXAMPLE";
pub const SECRET: &str = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY";
/// A user without a policy of its own.
pub const ALICE: (&str, &str) = ("alice", "alice-secret");
/// A user who may do everything in the buckets whose names begin with "carols".
pub const CAROL: (&str, &str) = ("carol", "carol-secret");

pub fn users() -> Vec<User> {
    let policy = br#"{"Version": "2012-10-17", "Statement": {"Effect": "Allow", "Action": "s3:*",
        "Resource": ["arn:aws:s3:::carols*"]}}"#;
    let policy = Policy::parse(policy, PolicyOwner::User).expect("a policy");
    let user = |(name, secret): (&str, &str), policy| User {
        name: name.to_owned(),
        secret: secret.to_owned(),
        policy,
    };
    vec![user(ALICE, None), user(CAROL, Some(policy))]
}
/// 20130524T000000Z
pub const NOW_MS: u64 = 1_369_353_600_000;
pub const TIMESTAMP: &str = "20130524T000000Z";

/// A core in a test: time stands still until [`TestRuntime::pass`].
#[derive(Clone)]
pub struct TestRuntime(Rc<Simulation>);

impl Default for TestRuntime {
    fn default() -> Self {
        Self(Rc::new(Simulation::new(1)))
    }
}

impl TestRuntime {
    pub fn handle(&self) -> RuntimeHandle {
        self.0.group().into()
    }

    pub fn pass(&self, duration: Duration) {
        self.0.run_for(duration);
    }
}

/// Runs `future`, which must never have to wait.
pub fn run<T>(future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    match future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(value) => value,
        Poll::Pending => panic!("the future waits for something that will not come"),
    }
}

/// A body that arrives in these frames; `Err` is a lost connection, and where it is `stalled` the
/// rest never comes.
#[derive(Default)]
pub struct Frames {
    pub frames: VecDeque<Result<Bytes, ()>>,
    pub stalled: bool,
}

impl Frames {
    pub fn of<'a>(pieces: impl IntoIterator<Item = &'a [u8]>) -> Self {
        let frames = pieces.into_iter().map(|piece| Ok(Bytes::copy_from_slice(piece))).collect();
        Self { frames, stalled: false }
    }
}

impl Body for Frames {
    type Data = Bytes;
    type Error = ();

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _task: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, ()>>> {
        match self.frames.pop_front() {
            None if self.stalled => Poll::Pending,
            frame => Poll::Ready(frame.map(|frame| frame.map(Frame::data))),
        }
    }
}

/// A request that a test builds, signs and tampers with.
#[derive(Clone)]
pub struct TestRequest {
    pub method: &'static str,
    pub path: String,
    pub query: String,
    pub headers: Vec<(String, String)>,
    pub scope: Scope,
    /// The access key and secret key that sign requests.
    pub signer: (&'static str, &'static str),
}

impl TestRequest {
    pub fn new(method: &'static str, path: &str, content_sha256: &str) -> Self {
        let header = |name: &str, value: &str| (name.to_owned(), value.to_owned());
        Self {
            method,
            path: path.to_owned(),
            query: String::new(),
            headers: vec![
                header("host", "localhost:9000"),
                header("x-amz-content-sha256", content_sha256),
                header("x-amz-date", TIMESTAMP),
            ],
            scope: Scope {
                timestamp: TIMESTAMP.to_owned(),
                region: "us-east-1".to_owned(),
                service: "s3",
            },
            signer: (ACCESS, SECRET),
        }
    }

    /// Makes a user other than root the signer.
    #[must_use]
    pub fn by(self, signer: (&'static str, &'static str)) -> Self {
        Self { signer, ..self }
    }

    /// Signs for the STS service instead of S3.
    #[must_use]
    pub fn for_tokens(mut self) -> Self {
        self.scope.service = "sts";
        self
    }

    #[must_use]
    pub fn with(mut self, name: &str, value: &str) -> Self {
        self.headers.retain(|(there, _)| there != name);
        self.headers.push((name.to_owned(), value.to_owned()));
        self
    }

    #[must_use]
    pub fn also(mut self, name: &str, value: &str) -> Self {
        self.headers.push((name.to_owned(), value.to_owned()));
        self
    }

    #[must_use]
    pub fn without(mut self, name: &str) -> Self {
        self.headers.retain(|(there, _)| there != name);
        self
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(there, _)| there == name).map(|(_, value)| value.as_str())
    }

    pub fn header_map(&self) -> HeaderMap {
        let mut map = HeaderMap::new();
        for (name, value) in &self.headers {
            let name: HeaderName = name.parse().expect("a name");
            map.append(name, value.as_bytes().try_into().expect("a value"));
        }
        map
    }

    pub fn target(&self) -> Result<Target, S3Error> {
        Target::parse(&self.path, (!self.query.is_empty()).then_some(&self.query))
    }

    fn signature(&self, names: &[&str], payload: &str) -> String {
        let target = self.target().expect("parses");
        let signed = SignedPartsV4 {
            method: self.method,
            raw_path: &target.raw_path,
            query: &target.query,
            headers: &self.header_map(),
            header_names: names,
            payload,
        };
        let key = SigningKey::derive(self.signer.1, &self.scope);
        let mut hex = String::new();
        hex_into(&key.sign(&signed.string_to_sign(&self.scope)), &mut hex);
        hex
    }

    fn credential(&self) -> String {
        let Scope { region, service, .. } = &self.scope;
        format!("{}/{}/{region}/{service}/aws4_request", self.signer.0, self.scope.day())
    }

    /// Signs the hash of this body, but omits `x-amz-content-sha256`.
    #[must_use]
    pub fn sign_unsaid(self, body: &[u8]) -> Self {
        self.without("x-amz-content-sha256").sign_with(&sha256_hex(body))
    }

    /// As `curl -T` before version 8.
    #[must_use]
    pub fn sign_as_curl(self) -> Self {
        self.sign_unsaid(b"").with("user-agent", "curl/7.88.1")
    }

    /// Signs every header that is there now.
    #[must_use]
    pub fn sign(self) -> Self {
        let payload = self.header("x-amz-content-sha256").unwrap_or_default().to_owned();
        self.sign_with(&payload)
    }

    fn sign_with(self, payload: &str) -> Self {
        let mut names: Vec<&str> = self.headers.iter().map(|(name, _)| name.as_str()).collect();
        names.sort_unstable();
        names.dedup();
        let signature = self.signature(&names, payload);
        let authorization = format!(
            "{ALGORITHM} Credential={}, SignedHeaders={}, Signature={signature}",
            self.credential(),
            names.join(";"),
        );
        self.with("authorization", &authorization)
    }

    /// The chain that signs chunks, seeded with the request's signature.
    pub fn chain(&self) -> ChunkChain {
        let header = self.header("authorization").expect("the request is signed");
        let seed = header.rsplit("Signature=").next().expect("there is one");
        let seed = parse_sha256(seed.as_bytes()).expect("a hash");
        ChunkChain::new(SigningKey::derive(self.signer.1, &self.scope), self.scope.clone(), seed)
    }

    /// The request as it is sent, with a Content-Length where it has none.
    pub fn wire(&self, body: &[u8]) -> Vec<u8> {
        let query = if self.query.is_empty() { "" } else { "?" };
        let mut wire = format!("{} {}{query}{} HTTP/1.1\r\n", self.method, self.path, self.query);
        for (name, value) in &self.headers {
            wire.push_str(&format!("{name}: {value}\r\n"));
        }
        if self.header("content-length").is_none() {
            wire.push_str(&format!("content-length: {}\r\n", body.len()));
        }
        wire.push_str("\r\n");
        let mut wire = wire.into_bytes();
        wire.extend_from_slice(body);
        wire
    }

    /// Signs with Signature Version 2.
    #[must_use]
    pub fn sign_2(self) -> Self {
        let request = self.without("x-amz-content-sha256");
        let date = match request.header("x-amz-date") {
            Some(_) => "",
            None => request.header("date").unwrap_or_default(),
        };
        let authorization = format!("AWS {}:{}", request.signer.0, request.signature_2(date));
        request.with("authorization", &authorization)
    }

    /// Makes a presigned URL of version 2 that expires at this Unix time. It signs every header that is set now.
    #[must_use]
    pub fn presign_2(self, expires: u64) -> Self {
        let mut request = self.without("x-amz-content-sha256").without("x-amz-date");
        let mut signature = Vec::new();
        let signed = request.signature_2(&expires.to_string());
        encode_into(signed.as_bytes(), false, &mut signature);
        let separator = if request.query.is_empty() { "" } else { "&" };
        request.query.push_str(&format!(
            "{separator}AWSAccessKeyId={}&Expires={expires}&Signature={}",
            request.signer.0,
            String::from_utf8(signature).expect("ASCII"),
        ));
        request
    }

    fn signature_2(&self, date: &str) -> String {
        let (target, headers) = (self.target().expect("parses"), self.header_map());
        let signed =
            sigv2::SignedPartsV2 { method: self.method, date, target: &target, headers: &headers };
        signed.sign(self.signer.1)
    }

    /// Signs the URL, and the host.
    #[must_use]
    pub fn presign(self, expires: &str) -> Self {
        self.presign_headers(expires, &["host"])
    }

    /// Signs the URL, and every header that is there now.
    #[must_use]
    pub fn presign_with_headers(self, expires: &str) -> Self {
        let request = self.without("x-amz-content-sha256").without("x-amz-date");
        let headers = request.headers.clone();
        let mut names: Vec<&str> = headers.iter().map(|(name, _)| name.as_str()).collect();
        names.sort_unstable();
        request.presign_headers(expires, &names)
    }

    fn presign_headers(mut self, expires: &str, names: &[&str]) -> Self {
        self = self.without("x-amz-content-sha256").without("x-amz-date");
        let mut credential = Vec::new();
        encode_into(self.credential().as_bytes(), false, &mut credential);
        let separator = if self.query.is_empty() { "" } else { "&" };
        self.query.push_str(&format!(
            "{separator}X-Amz-Algorithm={ALGORITHM}&X-Amz-Credential={}&X-Amz-Date={}\
             &X-Amz-Expires={expires}&X-Amz-SignedHeaders={}",
            String::from_utf8(credential).expect("ASCII"),
            self.scope.timestamp,
            names.join("%3B"),
        ));
        let signature = self.signature(names, "UNSIGNED-PAYLOAD");
        self.query.push_str(&format!("&X-Amz-Signature={signature}"));
        self
    }

    pub fn passes(&self) -> Authenticated {
        match self.authenticate(None, NOW_MS) {
            Ok(authenticated) => authenticated,
            Err(failure) => panic!("refused: {failure:?}"),
        }
    }

    pub fn authenticate(
        &self,
        region: Option<&str>,
        now_ms: u64,
    ) -> Result<Authenticated, S3Error> {
        let root = Credentials::new(ACCESS, SECRET);
        let authenticator = Authenticator::new(root, users(), region.map(str::to_owned), true);
        let (target, headers) = (self.target()?, self.header_map());
        let head = AuthHead {
            method: self.method,
            target: &target,
            headers: &headers,
            body_sha256: None,
            claimant: None,
        };
        authenticator.authenticate(&head, now_ms)
    }
}

/// The server's end of a connection in memory; the test holds the other.
#[derive(Clone, Default)]
pub struct Pipe {
    ends: Rc<RefCell<Ends>>,
}

#[derive(Default)]
struct Ends {
    to_server: VecDeque<u8>,
    from_server: Vec<u8>,
    client_closed: bool,
    server_closed: bool,
    /// The client has stopped reading.
    blocked: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl Pipe {
    pub fn send(&self, bytes: &[u8]) {
        self.ends.borrow_mut().to_server.extend(bytes);
        self.wake();
    }
    /// What the server sent since the last call.
    pub fn receive(&self) -> String {
        String::from_utf8_lossy(&self.receive_bytes()).into_owned()
    }
    pub fn receive_bytes(&self) -> Vec<u8> {
        std::mem::take(&mut self.ends.borrow_mut().from_server)
    }
    /// Shows what the server sent and was not received yet.
    pub fn peek<T>(&self, look: impl FnOnce(&[u8]) -> T) -> T {
        look(&self.ends.borrow().from_server)
    }
    pub fn close(&self) {
        self.ends.borrow_mut().client_closed = true;
        self.wake();
    }
    fn wake(&self) {
        let reader = self.ends.borrow_mut().reader.take();
        reader.into_iter().for_each(Waker::wake);
    }
    pub fn block(&self) {
        self.ends.borrow_mut().blocked = true;
    }
    pub fn unblock(&self) {
        self.ends.borrow_mut().blocked = false;
        let writer = self.ends.borrow_mut().writer.take();
        writer.into_iter().for_each(Waker::wake);
    }
    /// The number of bytes that the server has not read yet.
    pub fn unread(&self) -> usize {
        self.ends.borrow().to_server.len()
    }
    pub fn is_closed(&self) -> bool {
        self.ends.borrow().server_closed
    }
}

impl Read for Pipe {
    fn poll_read(
        self: Pin<&mut Self>,
        task: &mut Context<'_>,
        mut buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        let mut ends = self.ends.borrow_mut();
        if ends.to_server.is_empty() && !ends.client_closed {
            ends.reader = Some(task.waker().clone());
            return Poll::Pending;
        }
        let length = buffer.remaining().min(ends.to_server.len());
        buffer.put_slice(&ends.to_server.make_contiguous()[..length]);
        ends.to_server.drain(..length);
        Poll::Ready(Ok(()))
    }
}

impl Write for Pipe {
    fn poll_write(
        self: Pin<&mut Self>,
        task: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let mut ends = self.ends.borrow_mut();
        if ends.blocked {
            ends.writer = Some(task.waker().clone());
            return Poll::Pending;
        }
        ends.from_server.extend_from_slice(bytes);
        Poll::Ready(Ok(bytes.len()))
    }
    fn poll_flush(self: Pin<&mut Self>, _task: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
    fn poll_shutdown(self: Pin<&mut Self>, _task: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.ends.borrow_mut().server_closed = true;
        Poll::Ready(Ok(()))
    }
}

/// Polls `future` often enough that everything that can happen now has happened.
pub fn settle<F: Future + ?Sized>(mut future: Pin<&mut F>) -> Poll<F::Output> {
    for _ in 0..64 {
        let poll = future.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        if poll.is_ready() {
            return poll;
        }
    }
    Poll::Pending
}

/// A JSON web token, signed with HMAC-SHA512.
pub fn bearer(header: &str, claims: &str, secret: &str) -> String {
    let signed = format!("{}.{}", BASE64_URL.encode(header), BASE64_URL.encode(claims));
    let mac = Hmac::<Sha512>::new_from_slice(secret.as_bytes()).expect("a key of any length");
    let signature = mac.chain_update(&signed).finalize().into_bytes();
    format!("{signed}.{}", BASE64_URL.encode(signature))
}

pub fn sha256_hex(bytes: &[u8]) -> String {
    let mut hex = String::new();
    hex_into(&Sha256::digest(bytes), &mut hex);
    hex
}

/// Bytes that differ everywhere.
pub fn bytes(length: usize) -> Vec<u8> {
    (0..length as u64)
        .map(|index| (index.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 56) as u8)
        .collect()
}
