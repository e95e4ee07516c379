//! The deterministic simulation runtime for tests: one thread, virtual time, and every choice drawn
//! from one seed, so that a seed replays a run to the last byte. Nothing here reads a real clock or
//! random source.
//!
//! - [`Simulation`] runs tasks and owns virtual time; [`SimRuntime`] is a core in it: clock,
//!   random, spawn. A group of tasks can be stopped as a crash stops it.
//! - [`SimDisk`] is a device whose contents outlive crashes; [`SimStorage`] is one opening of it.
//!   For its faults, see `disk`, [`Faults`] and `medium`.
//! - [`Recording`] logs the operations on a disk, and reconstructs the disk as a power cut would
//!   have left it at any point.
//! - [`check_seeds`] runs a test for many seeds and says how to run a failing one again.

mod disk;
mod executor;
mod faults;
mod image;
mod medium;
mod recording;
mod runtime;
mod seeds;
mod storage;

pub use basalt_kernels::prng::Prng;
pub use disk::{IoCounts, SimDisk};
pub use executor::{RunEnd, Simulation};
pub use faults::{Bandwidth, Faults, Latency, TransferQueue};
pub use recording::{Recording, RecordingCursor};
pub use runtime::{SimRuntime, WallSkew};
pub use seeds::{check_seeds, check_seeds_on_all_cores, scaled};
pub use storage::SimStorage;

#[cfg(test)]
mod tests;
