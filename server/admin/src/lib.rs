//! The admin API, health endpoints and metrics.

pub mod api;
pub mod calls;
pub mod freeze;
pub mod metrics;
pub mod monitoring;
pub mod route;
pub mod status;
pub mod stream_source;
