//! The cryptography of server-side encryption: request parameters, object keys and encrypted
//! chunks. This module does no I/O.

use std::fmt;

use crate::wrapping::KEY_BYTES;

pub mod chunks;
pub mod envelope;

/// The prefix of a key's name: optional in requests, always present in responses.
pub const KEY_ARN: &str = "arn:aws:kms:";

pub fn key_name_in(key_id: &str) -> &str {
    key_id.strip_prefix(KEY_ARN).unwrap_or(key_id)
}

/// The encryption that a request specifies.
#[derive(Clone, Debug)]
pub enum RequestedEncryption {
    /// S3's `AES256`.
    Server,
    /// S3's `aws:kms`, which may name the master key or a key of the key service.
    Master {
        name: Option<String>,
        context: String,
    },
    /// `aws:kms` with the key that a bucket's default encryption names.
    BucketKey(String),
    Customer(CustomerKey),
}

/// An SSE-C key. It is sent with each request and never stored.
#[derive(Clone)]
pub struct CustomerKey(pub [u8; KEY_BYTES]);

impl fmt::Debug for CustomerKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CustomerKey")
    }
}
