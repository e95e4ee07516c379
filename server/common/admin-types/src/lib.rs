//! The responses of the admin API that the server writes and the client reads field by field.
//!
//! The client decodes them with [`read`], and prints the original document for `--json`. A part
//! that it never reads, or prints unchanged, is a [`serde_json::Value`].

pub mod access_keys;
pub mod drives;
pub mod heal;
pub mod identities;
pub mod info;
mod lenient;
pub mod pools;
pub mod service;

pub use lenient::read;
