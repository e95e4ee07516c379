//! The background work of an erasure set.

pub mod comparison;
pub mod eviction;
pub mod healing;
pub mod maintenance;
pub mod orphans;
pub mod purge;
pub mod rebalance;
pub mod upgrade;
