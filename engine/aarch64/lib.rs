//! Compiles the engine's codec, checksum and hash modules with their tests, and only the modules
//! that they import. The CI step `aarch64` runs them under qemu-user. Cross-compiling the whole
//! engine and its C libraries would take minutes.

#![cfg(all(test, target_arch = "aarch64"))]
#![allow(dead_code, unused_imports, unreachable_pub, reason = "the rest of the engine is left out")]

#[path = "../src"]
mod engine {
    pub mod buffer;
    pub mod checksum;
    pub mod codec;
    pub mod encoding;
    pub mod md5;
    pub mod record;
    pub mod subset;
    pub mod units;

    pub mod sim {
        mod prng;
        pub use prng::Prng;
    }
}

use engine::{buffer, checksum, codec, encoding, md5, record, sim, subset, units};
