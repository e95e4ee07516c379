//! Lifecycle and replication rules, as plain values.

pub mod lifecycle;
pub mod replication;
