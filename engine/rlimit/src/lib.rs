//! Replaces the crate `rlimit` for glommio, its only user, through `[patch.crates-io]` in the workspace's manifest.
//!
//! glommio 0.9.0 refuses to start when `RLIMIT_MEMLOCK` is below 512 KiB, and containers often have 64 KiB. It does not
//! need that memory: it continues when it cannot register its buffers, and many kernels do not count rings against the
//! limit. This crate turns that one check off and changes no limit. A kernel that does count rings fails their creation
//! with `ENOMEM`, which `engine/src/runtime/limits.rs` explains to the operator. The tests are in that file.

use std::io;

/// The only resource that glommio asks about.
pub struct Resource;

impl Resource {
    pub const MEMLOCK: Self = Self;

    /// The soft and the hard limit that glommio compares with its minimum: both unlimited.
    pub fn get(self) -> io::Result<(u64, u64)> {
        Ok((u64::MAX, u64::MAX))
    }
}
