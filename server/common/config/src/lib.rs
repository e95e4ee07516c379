//! Environment variables, the catalog of settings, drive topology and the memory budget.

pub mod catalog;
pub mod confirmation;
pub mod environment;
pub mod error;
pub mod memory;
pub mod minio_variables;
pub mod pacing;
pub mod parse;
pub mod scrub;
pub mod shell;
pub mod stored;
pub mod topology;
mod value_format;
