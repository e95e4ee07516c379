//! The Iceberg REST catalog. See `docs/internals/iceberg.md`.
//!
//! Each layer uses only those below it:
//!
//! - `api` parses requests, checks table actions and vends credentials.
//! - `maintenance` finishes interrupted work. `table_maintenance` expires snapshots. `import` creates
//!   a catalog from an export.
//! - `namespaces`, `tables` and `removal` are the operations. `plan` commits their metadata, and
//!   `access` and `folders` decide what their caller may do.
//! - `sweep` finds a table's files, and `pending` records the unreferenced ones. `new_files`, `adoption`,
//!   `adopters`, `in_use` and `other_sites` know who else needs a file, and `walk` reads manifests for them.
//!   `export` copies a catalog into objects.
//! - `transaction` changes several records atomically. `files` reads and writes objects, and
//!   `file_cache` keeps metadata in memory.
//! - `records` defines what is stored, and `warehouse` is the context of one operation.
//! - `metadata`, `manifests`, `avro`, `authorship`, `prefixes`, `location` and `names` are plain synchronous code.

mod access;
mod adopters;
mod adoption;
mod api;
mod authorship;
mod avro;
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
mod new_files;
mod other_sites;
mod pending;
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
