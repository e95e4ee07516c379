//! Encodings of the values that the store keeps in records and payloads, as specified in
//! `docs/internals/format.md`. This module does no I/O.

pub(crate) mod bucket;
pub(crate) mod copy_state;
pub(crate) mod envelope;
pub(crate) mod forwarding;
pub(crate) mod manifest;
pub(crate) mod metadata;
pub(crate) mod minio_stub;
pub(crate) mod parts;
pub(crate) mod replication_status;
pub(crate) mod set_keys;
pub(crate) mod tier_stub;
pub(crate) mod upload;
