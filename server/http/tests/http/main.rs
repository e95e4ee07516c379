//! Tests of limits, STS and the console over HTTP.
#![cfg(test)]

mod federated;
mod limits;
mod memory;
mod sign_out;
mod sts;
mod throttle;
