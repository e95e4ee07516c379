//! `basalt bench`: measures a running cluster and names the resource that limits each S3 workload.
//!
//! [`run`] is the command. It asks the nodes to [`probe`] their drives and network, sends S3
//! requests, and compares the two in a [`Report`]. `cargo xtask` shares the
//! [`load`] generator, [`Objects`], each access [`pattern`] and the drive probe, so this crate depends
//! on no crate of the server.
//!
//! All I/O here blocks. A server must call this crate on a thread that is not a core.
#![expect(
    clippy::disallowed_methods,
    reason = "a benchmark measures real time and is never simulated"
)]

mod bucket;
mod cluster;
mod command;
mod failure;
pub mod hosted;
mod limit;
pub mod load;
pub mod pattern;
pub mod probe;
mod progress;
mod report;
pub mod units;
mod workload;

pub use cluster::Cluster;
pub use command::{Plan, clean, run};
pub use failure::Failure;
pub use report::Report;
pub use workload::Objects;
