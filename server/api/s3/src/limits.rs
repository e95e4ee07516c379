//! Bounds on the memory, time and concurrency of requests.

pub mod memory;
pub mod spool;
pub mod throttle;
pub mod timeouts;
