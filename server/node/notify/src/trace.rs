//! The record of a completed request, for `mc admin trace` and the audit log.
//!
//! A trace is built only if it has a subscriber: a request checks one flag of its core
//! ([`TraceSubscribers`]). What could sign, open or prove anything is never in it ([`redact`]).

mod api_names;
mod audit_entry;
mod event;
pub mod redact;
mod subscribers;

use std::net::IpAddr;
use std::time::Duration;

use basalt_encoding::percent::decode;
use http::{Method, Version};

pub use api_names::name_of_call;
pub use subscribers::{Audit, TraceSubscribers};

/// The status of a request whose client disconnected before the response, as in proxies.
const STATUS_OF_THE_LEFT: u16 = 499;

#[derive(Clone, Debug)]
pub struct Trace {
    pub request_id: String,
    pub began_ms: u64,
    /// Until the last byte of the answer was handed over.
    pub lasted: Duration,
    pub client: IpAddr,
    pub asked: TracedOperation,
    pub method: Method,
    pub version: Version,
    pub path: String,
    pub query: String,
    pub headers: Headers,
    /// Once the signature was verified.
    pub signer: Option<Signer>,
    pub answered: Option<TracedResponse>,
    /// Why the request was refused, or failed.
    pub error: Option<String>,
    pub head_bytes: u64,
    /// Of its body, and of that of the answer.
    pub received_bytes: u64,
    pub sent_bytes: u64,
}

/// Names and values, without secrets.
pub type Headers = Vec<(String, String)>;

/// A request's operation and its target.
#[derive(Clone, Debug)]
pub struct TracedOperation {
    pub of: Service,
    /// By MinIO's name, where it has one.
    pub api: String,
    pub bucket: Option<String>,
    pub key: Option<String>,
    /// The keys that its body names, each with a version if it names one.
    pub objects: Vec<(String, Option<String>)>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Service {
    S3,
    Iceberg,
    Administration,
    /// Makes temporary credentials.
    Tokens,
    Health,
    Metrics,
}

/// The signer of a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Signer {
    pub access_key: String,
    /// Whose that is.
    pub user: String,
}

#[derive(Clone, Debug)]
pub struct TracedResponse {
    pub status: u16,
    pub headers: Headers,
    /// When its first byte could be sent.
    pub after: Duration,
}

impl Trace {
    pub fn status(&self) -> u16 {
        self.answered.as_ref().map_or(STATUS_OF_THE_LEFT, |answered| answered.status)
    }

    fn plain_path(&self) -> String {
        decode(&self.path, false).unwrap_or_else(|| self.path.clone())
    }

    fn has_failed(&self) -> bool {
        self.status() >= 400
    }
}

impl Service {
    /// Whether `mc admin trace` shows its requests by default.
    fn is_client_api(self) -> bool {
        matches!(self, Self::S3 | Self::Iceberg)
    }

    fn name(self) -> &'static str {
        match self {
            Self::S3 => "s3",
            Self::Iceberg => "iceberg",
            Self::Administration => "admin",
            Self::Tokens => "sts",
            Self::Health => "health",
            Self::Metrics => "metrics",
        }
    }
}
