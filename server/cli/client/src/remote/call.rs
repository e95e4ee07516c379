//! A request that can be sent more than once.

use std::fmt;
use std::io::BufRead;
use std::time::Duration;

use basalt_s3_client::{Answer, Client, Payload, Request, Sink, Unanswered, Upload, sha256_hex};
use base64::prelude::{BASE64_STANDARD, Engine};
use md5::{Digest, Md5};

use crate::error::{Error, Kind};

/// How long a connection may be silent.
const TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Api {
    S3,
    Admin,
}

impl Api {
    /// An admin request, such as a restart, is repeated only if it cannot have taken effect.
    pub(super) fn may_repeat(self, error: &Error) -> bool {
        match self {
            Self::S3 => error.is_transient(),
            Self::Admin => {
                error.kind == (Kind::Unreachable { was_sent: false }) || error.status() == Some(503)
            }
        }
    }
}

/// Object data, which is read again for each attempt. A checksum header protects it.
pub(crate) trait Data: Sync {
    fn bytes(&self) -> u64;
    fn reader(&self) -> Box<dyn BufRead + '_>;
}

#[derive(Clone)]
pub(crate) struct Call<'a> {
    pub(super) api: Api,
    pub(super) method: &'static str,
    pub(super) bucket: String,
    pub(super) timeout: Duration,
    key: String,
    query: Vec<(&'static str, String)>,
    headers: Vec<(String, String)>,
    /// The signature covers it.
    body: Vec<u8>,
    data: Option<&'a dyn Data>,
}

impl<'a> Call<'a> {
    pub(crate) fn new(method: &'static str, bucket: &str, key: &str) -> Self {
        Self {
            api: Api::S3,
            method,
            bucket: bucket.to_owned(),
            timeout: TIMEOUT,
            key: key.to_owned(),
            query: Vec::new(),
            headers: Vec::new(),
            body: Vec::new(),
            data: None,
        }
    }

    pub(crate) fn query(mut self, name: &'static str, value: impl ToString) -> Self {
        self.query.push((name, value.to_string()));
        self.query.sort_unstable();
        self
    }

    /// Adds the parameter once for each value.
    pub(crate) fn queries(
        self,
        name: &'static str,
        values: impl IntoIterator<Item: ToString>,
    ) -> Self {
        values.into_iter().fold(self, |call, value| call.query(name, value))
    }

    /// Replaces an earlier value. Runs of white space become one space, as the signature requires.
    pub(crate) fn header(mut self, name: &str, value: impl ToString) -> Self {
        let (name, value) = (name.to_ascii_lowercase(), value.to_string());
        self.headers.retain(|(known, _)| *known != name);
        self.headers.push((name, Vec::from_iter(value.split_ascii_whitespace()).join(" ")));
        self
    }

    pub(crate) fn headers(self, headers: &[(String, String)]) -> Self {
        headers.iter().fold(self, |call, (name, value)| call.header(name, value))
    }

    pub(crate) fn body(self, body: impl Into<Vec<u8>>) -> Self {
        Self { body: body.into(), ..self }
    }

    /// A document, with the Content-MD5 that S3 requires for most of them.
    pub(crate) fn document(self, document: String) -> Self {
        self.header("content-md5", BASE64_STANDARD.encode(Md5::digest(&document))).body(document)
    }

    pub(crate) fn data(self, data: &'a dyn Data) -> Self {
        Self { data: Some(data), ..self }
    }

    pub(crate) fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Calls `with` on the request in the form that [`Client`] takes.
    pub(crate) fn as_request<T>(
        &self,
        is_bucket_in_host: bool,
        with: impl FnOnce(&Request<'_>) -> T,
    ) -> T {
        let query = Vec::from_iter(self.query.iter().map(|(name, value)| (*name, value.as_str())));
        let headers = Vec::from_iter(self.headers.iter().map(|(name, value)| (&**name, &**value)));
        let hash = self.data.is_none().then(|| sha256_hex(&self.body));
        let payload =
            hash.as_ref().map_or(Payload::Unsigned(&[]), |hash| Payload::Hashed(&self.body, hash));
        let bucket = if is_bucket_in_host { "" } else { &self.bucket };
        let request = Request::new(self.method, bucket, &self.key).query(&query).headers(&headers);
        with(&Request { payload, ..request })
    }

    pub(super) fn send(
        &self,
        client: &mut Client,
        is_bucket_in_host: bool,
        sink: &mut Sink<'_>,
    ) -> Result<Answer, Unanswered> {
        let mut data = self.data.map(|data| (data.reader(), data.bytes()));
        let upload = data.as_mut().map(|(reader, bytes)| Upload { reader, bytes: *bytes });
        self.as_request(is_bucket_in_host, |request| client.stream_both(request, upload, sink))
    }
}

/// The path and the query.
impl fmt::Display for Call<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (path, query) = self.as_request(false, |request| request.target());
        write!(out, "{path}{}{query}", if query.is_empty() { "" } else { "?" })
    }
}
