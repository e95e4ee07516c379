//! The wire format between nodes (docs/internals/wire.md). This module does no I/O.
//!
//! [`handshake`] authenticates a connection, [`frame`] delimits the byte stream, and [`message`]
//! defines the frame contents. The handshake and frame headers have fixed layouts that never
//! change. Messages are rkyv archives whose types are frozen per protocol version.
//!
//! Invariant: all peer input is validated before use. Lengths are bounded before allocation,
//! checksums are verified before parsing, archives are validated before access, and numbers that
//! identify drives or keys are checked where they are used.

pub mod frame;
pub mod handshake;
pub mod message;

#[cfg(test)]
mod documented;

/// A protocol violation by a peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("malformed: {0}")]
pub struct Malformed(pub &'static str);
