//! Lifecycle expiry, tiering, bucket replication and site replication.

pub mod lifecycle;
pub mod remote;
pub mod replication;
pub mod sites;
pub mod tiers;
