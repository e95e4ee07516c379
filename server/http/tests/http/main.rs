//! Tests of limits, STS and the console over HTTP.

mod federated;
mod limits;
mod memory;
mod sign_out;
mod sts;
mod throttle;
