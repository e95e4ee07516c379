//! A small signed S3 client, for the load generator and the client commands: one connection per
//! client, no parsing beyond what is asked for, large bodies neither copied nor kept.

mod access;
mod checked;
mod client;
mod connection;
mod sign;
mod stream;
mod xml;

pub use access::Access;
pub(crate) use checked::Rejection;
pub use client::{Client, ListedKey, Payload, Request};
pub use connection::{Answer, Sink, Unanswered, Upload};
pub use sign::{Credentials, sha256_hex};
pub use stream::Trust;
pub use xml::text_of;

pub(crate) use connection::MEMORY_BYTES as CONNECTION_MEMORY_BYTES;
