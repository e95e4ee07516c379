//! The server: command line, node start, objects over drives, S3.
//!
//! `cli`, `environment`, `config` and `topology` turn text into decisions; `start` and `node` act on
//! them. `object` knows buckets, keys, payload and drives, and no HTTP; `s3` turns requests into
//! calls of `object` and its answers into responses, and asks `policy` who may do what.

pub mod admin;
pub mod banner;
pub mod cli;
mod client_address;
pub mod cluster;
pub mod config;
pub mod console;
pub mod credentials;
pub mod doubt;
mod encoding;
pub mod environment;
pub mod events;
#[cfg(test)]
mod fuzz;
pub mod identity;
pub mod inspect;
pub mod lifecycle;
pub mod logging;
pub mod manual;
mod memory;
pub mod node;
pub mod object;
pub mod outgoing;
pub mod placement;
pub mod policy;
pub mod proxies;
pub mod refusal;
pub mod replace;
pub mod replication;
mod ring;
pub mod s3;
pub mod settings;
pub mod sign_in;
pub mod sites;
pub mod start;
pub mod tls;
pub mod topology;
pub mod trace;
pub mod users;
pub mod webhook;
pub mod wrapping;
