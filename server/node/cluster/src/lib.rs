//! A node's drives and peers: formatting, supervision, health, healing and rebalancing.
//!
//! [`drives`] examines paths and devices, and [`mod@format`] decides which to format. A [`supervisor`]
//! keeps each drive open and in its erasure set. [`workers`] maintain the sets, scheduled by the
//! [`runner`]. [`peers`] connects to the other nodes, and [`health`] reports the state of all sets.
//! [`pool_change`] adds and drops pools while the node serves, and [`reshape`] changes the drives of one.
//! [`takeover`] fences, reads and returns the drives of a MinIO deployment.

pub mod activation;
pub mod clock;
pub mod connectivity;
pub mod core_assignment;
pub mod drive_control;
pub mod drives;
pub mod format;
pub mod health;
pub mod job_router;
pub mod layout;
pub mod local_drives;
mod lost_set;
pub mod peers;
pub mod pool_change;
pub mod positions;
pub mod reshape;
pub mod runner;
pub mod shutdown;
pub mod simulated;
pub mod supervisor;
pub mod takeover;
pub mod workers;

/// Accompanies a refusal to start or serve that leaves intact objects unreachable.
pub const LAST_RESORT: &str = "`basalt server --rescue` or `basalt export` reads what is left on the drives; see docs/operating/rescue.md";
