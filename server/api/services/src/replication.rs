//! The sending side of bucket replication.
//!
//! Each erasure set has a [`scheduler`], which finds the buckets that have pending work. Such a
//! `bucket` gets one `queue` for each target. A queue starts `jobs`, which record the outcome of each
//! `transfer` over the target's `link`.

mod backlog;
mod bucket;
mod jobs;
mod link;
mod queue;
pub mod scheduler;
mod target_check;
mod target_reader;
mod targets;
mod transfer;

pub use targets::TARGETS_MAX;
