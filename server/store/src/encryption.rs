//! The cryptography of server-side encryption: request parameters, object keys and encrypted
//! chunks. This module does no I/O.

use std::fmt;

use crate::wrapping::KEY_BYTES;

pub mod chunks;
pub mod envelope;

/// The encryption that a request specifies.
#[derive(Clone, Debug)]
pub enum RequestedEncryption {
    /// S3's `AES256`.
    Server,
    /// S3's `aws:kms`, which may name the master key.
    Master {
        name: Option<String>,
        context: String,
    },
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
