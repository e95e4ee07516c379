//! Tests of limits, STS and the console over HTTP.
#![cfg(test)]

mod federated;
mod hostile;
mod keep_alive;
mod limits;
mod memory;
mod root_access;
mod share_links;
mod shared_memory;
mod sign_out;
mod sts;
mod throttle;
mod typed;
