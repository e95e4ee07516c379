//! HTTP connections, routing to the APIs, STS and the console's back end.

pub mod console;
pub mod server;
mod sts;
