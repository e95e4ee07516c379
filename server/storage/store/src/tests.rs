//! Tests of the layers in `basalt-sets` that need a whole store.

mod cluster_records;
mod delegation;
mod maps;
mod uncommitted;
mod upgrade;
mod watermark;
