//! The server: command line, node start, objects over drives, S3.
//!
//! `cli`, `environment`, `config` and `topology` turn text into decisions; `start` and `node` act on
//! them. `object` knows buckets, keys, payload and drives, and no HTTP; `s3` turns requests into
//! calls of `object` and its answers into responses, and asks `policy` who may do what.

pub mod banner;
pub mod cli;
pub mod config;
pub mod credentials;
pub mod inspect;
pub mod manual;
pub mod node;
pub mod replace;
pub mod start;
