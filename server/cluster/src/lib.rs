//! A node's drives and peers: formatting, supervision, health, healing and rebalancing.

pub mod core_assignment;
pub mod drives;
pub mod format;
pub mod health;
pub mod layout;
pub mod local_drives;
pub mod peers;
pub mod positions;
pub mod runner;
pub mod shutdown;
pub mod supervisor;
pub mod workers;
