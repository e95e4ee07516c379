//! Encodings of the values that the store keeps in records and payloads, as specified in
//! `docs/internals/object-format.md`. This module does no I/O.

pub mod bucket;
pub mod copy_state;
pub mod envelope;
pub mod epoch;
pub mod forwarding;
pub mod manifest;
pub mod metadata;
pub mod minio_stub;
pub mod overflow;
pub mod parts;
pub mod replication_status;
pub mod restriction;
pub mod set_keys;
pub mod tier_stub;
pub mod upload;
