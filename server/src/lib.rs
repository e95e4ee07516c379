//! The `basalt` program: command line, configuration, start-up, listeners, and the wiring of the other crates.
//!
//! [`cli`] and [`config`] turn arguments and variables into a checked configuration. [`start`] examines the machine, and
//! [`node`] runs the cores.

pub mod backup;
pub mod banner;
pub mod bench;
pub mod cli;
pub mod client;
pub mod config;
pub mod credentials;
pub mod doctor;
pub mod inspect;
pub mod io_backend;
mod machine;
pub mod manual;
pub mod minio;
pub mod node;
mod progress;
pub mod ready;
pub mod replace;
pub mod rescue;
pub mod restore;
pub mod start;
mod version;
