//! Lifecycle and replication rules, as plain values.

pub mod lifecycle;
pub mod merge;
pub mod replication;

pub const NS_PER_MS: u64 = 1_000_000;
pub const DAY_MS: u64 = 24 * 3600 * 1000;

/// An object's tags in the order in which they were given; no key occurs twice.
pub type Tags = Vec<(String, String)>;
