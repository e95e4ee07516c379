//! The Iceberg REST catalog. See `docs/internals/iceberg.md`.
//!
//! Each layer uses only those below it:
//!
//! - `api` parses requests, checks table actions and vends credentials.
//! - `maintenance` finishes interrupted work. `table_maintenance` expires snapshots. `import` creates
//!   a catalog from an export.
//! - `namespaces`, `tables` and `removal` are the operations. `plan` commits their metadata, and
//!   `access` and `folders` decide what their caller may do.
//! - `sweep` deletes a table's files, `adoption` and `in_use` know those outside its folders, and
//!   `walk` reads manifests for them. `export` copies a catalog into objects.
//! - `transaction` changes several records atomically. `files` reads and writes objects, and
//!   `file_cache` keeps metadata in memory.
//! - `records` defines what is stored, and `warehouse` is the context of one operation.
//! - `metadata`, `manifests`, `prefixes`, `location` and `names` are plain synchronous code.

mod access;
mod adoption;
mod api;
mod error;
mod export;
mod file_cache;
mod files;
mod folders;
mod import;
mod in_use;
mod location;
mod maintenance;
mod manifests;
mod metadata;
mod names;
mod namespaces;
mod plan;
mod prefixes;
mod record_store;
mod records;
mod removal;
mod sweep;
mod table_maintenance;
mod tables;
mod transaction;
mod walk;
mod warehouse;

pub use api::route::{describe, is_catalog_path};
pub use api::{IcebergApi, error_response};
pub use record_store::RecordStore;
pub use warehouse::Catalog;
