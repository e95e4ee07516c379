//! Tests of the layers in `basalt-erasure` that need a whole store.

mod cluster_records;
mod delegation;
mod maps;
mod uncommitted;
mod upgrade;
mod watermark;
