//! The Iceberg REST catalog. See `docs/internals/iceberg.md`.
//!
//! Each layer uses only those below it:
//!
//! - `api` parses requests, checks permissions and vends credentials.
//! - `maintenance` finishes interrupted work. `export` copies a catalog into objects, and back.
//! - `namespaces`, `tables` and `removal` are the operations.
//! - `transaction` changes several records atomically. `files` reads and writes metadata files,
//!   and `file_cache` keeps them in memory.
//! - `records` defines what is stored, and `warehouse` is the context of one operation.
//! - `metadata`, `location` and `names` are plain synchronous code.

mod api;
mod error;
mod export;
mod file_cache;
mod files;
mod location;
mod maintenance;
mod metadata;
mod names;
mod namespaces;
mod record_store;
mod records;
mod removal;
mod tables;
mod transaction;
mod warehouse;

pub use api::route::{describe, is_catalog_path};
pub use api::{IcebergApi, error_response};
pub use record_store::RecordStore;
pub use warehouse::Catalog;
