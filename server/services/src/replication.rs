//! The sending side of bucket replication.

pub mod scheduler;
mod targets;
mod transfer;
