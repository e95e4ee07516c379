//! How the body of a request is protected, as `x-amz-content-sha256` says.

use super::signature::sigv4::{self, ChunkChain, Scope, SigningKey};
use crate::error::S3Error;

/// Bodies in chunks that are signed, without trailers and with them.
pub(crate) const SIGNED_CHUNKS: [&str; 2] =
    ["STREAMING-AWS4-HMAC-SHA256-PAYLOAD", "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER"];

/// How the body of a request is protected.
#[derive(Clone)]
pub enum Payload {
    /// Its SHA-256 is stated, and signed where anything is.
    Hash([u8; 32]),
    Unsigned,
    /// aws-chunked, each chunk signed, and the trailers where there are any.
    SignedChunks {
        chain: Box<ChunkChain>,
        trailers: bool,
    },
    /// aws-chunked with trailers, and no signature behind the head's.
    UnsignedChunks,
}

impl Payload {
    pub fn new(
        content: &str,
        key: SigningKey,
        scope: Scope,
        signature: &str,
    ) -> Result<Self, S3Error> {
        let Some(form) = SIGNED_CHUNKS.iter().position(|form| *form == content) else {
            return Self::without_key(content);
        };
        let seed = sigv4::parse_sha256(signature.as_bytes()).expect("it was verified");
        let chain = Box::new(ChunkChain::new(key, scope, seed));
        Ok(Self::SignedChunks { chain, trailers: form == 1 })
    }

    /// Validates the header's syntax. This error takes precedence over signature errors.
    pub(crate) fn check_form(content: &str) -> Result<(), S3Error> {
        match SIGNED_CHUNKS.contains(&content) {
            true => Ok(()),
            false => Self::without_key(content).map(drop),
        }
    }

    /// Parses the payload modes that do not need the request's signing key.
    pub(crate) fn without_key(content: &str) -> Result<Self, S3Error> {
        match content {
            sigv4::UNSIGNED_PAYLOAD => Ok(Self::Unsigned),
            "STREAMING-UNSIGNED-PAYLOAD-TRAILER" => Ok(Self::UnsignedChunks),
            other => sigv4::parse_sha256(other.as_bytes()).map(Self::Hash).ok_or_else(|| {
                let text = "x-amz-content-sha256 must be UNSIGNED-PAYLOAD, \
                            STREAMING-UNSIGNED-PAYLOAD-TRAILER, STREAMING-AWS4-HMAC-SHA256-PAYLOAD, \
                            STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER, \
                            STREAMING-AWS4-ECDSA-P256-SHA256-PAYLOAD, \
                            STREAMING-AWS4-ECDSA-P256-SHA256-PAYLOAD-TRAILER or a valid sha256 value.";
                S3Error::argument("x-amz-content-sha256", other, text)
                    .with("Reason", "ECDSA payload signatures are not implemented.")
            }),
        }
    }
}
