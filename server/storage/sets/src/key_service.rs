//! What the store needs from an external key service. `basalt-kms` has the clients.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use futures_util::future::LocalBoxFuture;

use crate::wrapping::KEY_BYTES;

pub type ServiceCall<'a, T> = LocalBoxFuture<'a, Result<T, KeyServiceError>>;

/// A service that holds named keys and never reveals them. Every call has a time-out.
pub trait KeyService {
    /// `KES` or `Vault`. It is stored with each key that the service wraps.
    fn name(&self) -> &'static str;

    fn default_key(&self) -> &str;

    /// Whether a new deployment creates a default key that is missing.
    fn creates_default_key(&self) -> bool;

    fn generate<'a>(&'a self, key: &'a str, context: &'a [u8]) -> ServiceCall<'a, DataKey>;

    fn decrypt<'a>(
        &'a self,
        key: &'a str,
        ciphertext: &'a str,
        context: &'a [u8],
    ) -> ServiceCall<'a, [u8; KEY_BYTES]>;

    fn create_key<'a>(&'a self, key: &'a str) -> ServiceCall<'a, ()>;

    fn list_keys(&self) -> ServiceCall<'_, Vec<String>>;

    /// The time until the client's token expires, if that is near and the client cannot get another.
    fn login_ends_in(&self) -> Option<Duration> {
        None
    }

    /// Checks each endpoint, and keeps the client's login alive.
    fn probe(&self) -> LocalBoxFuture<'_, Vec<EndpointStatus>>;
}

/// A random key, in plain and encrypted with one of the service's keys.
pub struct DataKey {
    pub plaintext: [u8; KEY_BYTES],
    pub ciphertext: String,
    /// The version of the service's key, if its keys have versions.
    pub version: Option<u64>,
}

pub struct EndpointStatus {
    pub endpoint: String,
    /// The server's version, or why it cannot be used.
    pub version: Result<String, String>,
}

/// The message names the service, the cause and the remedy.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{message}")]
pub struct KeyServiceError {
    pub kind: KeyServiceErrorKind,
    pub message: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeyServiceErrorKind {
    NoSuchKey,
    KeyExists,
    /// The service does not allow the use of this key.
    Refused,
    /// The key does not fit the ciphertext or its context, or the request is invalid otherwise.
    Mismatch,
    /// The service is unreachable or sealed, or has rejected the login.
    Unavailable,
}

/// One core's clients.
#[derive(Clone, Default)]
pub struct KeyServices {
    /// The first wraps new keys. Another only unwraps those that have yet to be moved.
    pub clients: Vec<Rc<dyn KeyService>>,
    /// The service that the operator has marked as old. Keys leave no other one.
    pub old_service: Option<&'static str>,
    /// Likewise, the previous default key.
    pub old_default_key: Option<String>,
    /// For how long after a service's last answer a core uses an unwrapped key.
    pub cache_time: Duration,
    pub counters: Arc<KeyServiceCounters>,
}

/// The upper bounds of the latency histogram, as in MinIO.
pub const LATENCY_BOUNDS_MS: [u64; 10] = [10, 50, 100, 250, 500, 1000, 1500, 3000, 5000, 10_000];

/// The requests of one node to key services.
#[derive(Default, Debug)]
pub struct KeyServiceCounters {
    pub succeeded: AtomicU64,
    /// Responses with a 4xx status.
    pub rejected: AtomicU64,
    /// Requests without a response, or with a server error.
    pub failed: AtomicU64,
    /// The requests that took less than each of [`LATENCY_BOUNDS_MS`].
    pub faster_than: [AtomicU64; LATENCY_BOUNDS_MS.len()],
    /// Whether the last probe reached an endpoint of every service, and could use the default key.
    pub is_online: AtomicBool,
    /// Whether a client reports [`KeyService::login_ends_in`].
    pub is_login_ending: AtomicBool,
}

impl KeyServiceCounters {
    pub fn count(&self, status: Option<u16>, took: Duration) {
        let counter = match status {
            Some(200..300) => &self.succeeded,
            Some(400..500) => &self.rejected,
            _ => &self.failed,
        };
        counter.fetch_add(1, Relaxed);
        for (bound, counter) in LATENCY_BOUNDS_MS.iter().zip(&self.faster_than) {
            counter.fetch_add((took < Duration::from_millis(*bound)).into(), Relaxed);
        }
    }
}

/// Whether both KES and Vault could have a key of this name. Such a name is safe in a URL.
pub fn is_valid_key_name(name: &str) -> bool {
    let is_word = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
    name.len() <= 128
        && name.starts_with(is_word)
        && name.ends_with(is_word)
        && name.chars().all(|letter| is_word(letter) || matches!(letter, '-' | '.'))
}

impl KeyServiceError {
    pub fn check_name(name: &str) -> Result<(), Self> {
        if is_valid_key_name(name) {
            return Ok(());
        }
        let message = format!(
            "'{}' is not a valid key name; use up to 128 letters, digits and _, with - and . only inside",
            name.escape_debug()
        );
        Err(Self { kind: KeyServiceErrorKind::NoSuchKey, message })
    }
}
