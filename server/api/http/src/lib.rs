//! HTTP connections, routing to the APIs, STS and the console's back end.
//!
//! [`server`] serves the S3 port. [`console`] serves the console port and is a client of the server.

pub mod console;
pub mod console_endpoint;
mod headers;
pub mod server;
mod sts;
