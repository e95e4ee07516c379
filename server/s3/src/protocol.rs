//! Parses S3 requests and builds responses.

pub mod attributes;
pub mod body;
pub mod checksum;
pub(crate) mod chunked;
mod encoded_word;
pub mod endpoint;
pub(crate) mod form;
pub mod incoming;
pub mod operation;
pub mod request;
pub mod response;
pub mod target;
pub mod virtual_hosts;
