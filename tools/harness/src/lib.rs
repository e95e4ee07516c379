//! Starts and watches server processes, for `server/tests` and `cargo xtask`.
//!
//! A [`Server`] is one process, and returns errors. A [`Cluster`] is the servers and the directory of
//! one test, and panics instead. Requests use the S3 client of `basalt-bench`, which shares no code
//! with the server's signature check.
#![expect(clippy::disallowed_methods, reason = "real processes run in real time")]

pub mod broker;
mod client;
mod cluster;
mod log;
mod ports;
mod seccomp;
mod server;

pub use client::{Client, expect_ok, text};
pub use cluster::{Cluster, ROOT, SECRET, USER, Variables};
pub use ports::free_address;
pub use seccomp::{Denial, forbid_io_uring, has_io_uring};
pub use server::{KillOnDrop, Server, bytes_of};

/// The server of a process test: `BASALT_TEST_SERVER`, or the program that cargo built with the test.
#[macro_export]
macro_rules! server_program {
    () => {
        std::env::var("BASALT_TEST_SERVER").unwrap_or_else(|_| env!("CARGO_BIN_EXE_basalt").into())
    };
}
