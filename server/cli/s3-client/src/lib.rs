//! A small signed S3 client, for the load generator and the client commands: one connection per
//! client, no parsing beyond what is asked for, large bodies neither copied nor kept. All I/O here blocks.
//!
//! The tests use it too, so it shares no code with the server.

mod access;
mod checked;
mod client;
mod connection;
mod sign;
mod stream;
mod xml;

pub use access::Access;
pub use checked::Rejection;
pub use client::{Client, ListedKey, Payload, Request, Transport};
pub use connection::MEMORY_BYTES as CONNECTION_MEMORY_BYTES;
pub use connection::{Answer, Sink, Unanswered, Upload};
pub use sign::{Credentials, sha256_hex};
pub use stream::Trust;
pub use xml::text_of;
