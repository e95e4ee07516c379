//! Describes the machine from sysfs, procfs and cgroups, and decides how to use it.
//!
//! All reading goes through [`SystemFiles`], and nothing is written. [`placement`] and [`doctor`]
//! are pure functions of what was read. Containers hide many of these files, so a missing or
//! malformed file means "unknown" and is never an error.

mod cgroup;
mod cpus;
mod disks;
pub mod doctor;
mod files;
mod limits;
mod mounts;
mod network;
pub mod placement;
#[cfg(test)]
mod trees;

pub use cgroup::usable_memory;
pub use cpus::{CpuSet, NumaNode};
pub use disks::{DeviceNumber, Disk};
pub use files::SystemFiles;
pub use limits::Limits;
pub use mounts::Mount;

use cpus::Cpu;
use network::Interface;

/// The CPUs and network cards that this process can use.
#[derive(Clone, Debug)]
pub struct Machine {
    cpus: Vec<Cpu>,
    /// The CPU time that the cgroup allows, in CPUs, if that is less than `cpus` offer.
    quota: Option<f64>,
    interfaces: Vec<Interface>,
}

impl Machine {
    /// `allowed` is the CPU affinity of the process.
    pub fn read(files: &SystemFiles, allowed: &CpuSet) -> Self {
        assert!(!allowed.is_empty(), "a process has a CPU");
        Self {
            cpus: Cpu::read_all(files, allowed),
            quota: cgroup::cpu_quota(files).filter(|quota| *quota < allowed.len() as f64),
            interfaces: Interface::read_fastest(files),
        }
    }

    /// The number of CPUs that the process can keep busy. A fractional quota is rounded up, so
    /// that all of it can be used.
    pub fn usable_cpus(&self) -> usize {
        self.quota.map_or(self.cpus.len(), |quota| quota.ceil() as usize)
    }
}
