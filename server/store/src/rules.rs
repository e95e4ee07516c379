//! Lifecycle and replication rules, as plain values.

pub mod lifecycle;
pub mod merge;
pub mod order;
pub mod replication;
