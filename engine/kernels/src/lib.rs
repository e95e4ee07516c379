//! The code that processes every byte: erasure coding, checksums and hashes, with the buffers and
//! units that they work on. It does no I/O, is optimised in every build, and is also tested on Arm.
//!
//! Other crates use these modules through `basalt-engine`.

pub mod buffer;
pub mod checksum;
pub mod codec;
pub mod little_endian;
pub mod md5;
pub mod prng;
pub mod units;
