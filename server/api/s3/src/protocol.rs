//! Parses S3 requests and builds responses: targets, headers, documents, bodies and signatures.
//! It makes no access decisions.

pub mod attributes;
pub mod body;
pub mod checksum;
pub(crate) mod chunked;
pub mod configuration;
pub mod context;
pub(crate) mod copy_source;
pub mod cors;
mod encoded_word;
pub mod encryption;
pub mod endpoint;
pub(crate) mod extensions;
pub(crate) mod form;
pub(crate) mod headers;
pub mod incoming;
pub mod keep_alive;
pub(crate) mod leading_slash;
pub mod lock;
pub(crate) mod multipart;
pub(crate) mod notification;
mod object_stream;
pub mod operation;
pub mod payload;
pub mod replication;
pub mod request;
pub mod response;
pub mod signature;
pub mod tagging;
pub mod target;
pub(crate) mod version_id;
pub mod virtual_hosts;
