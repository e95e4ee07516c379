//! Connects this process and its drives to [`basalt_machine`], which makes the decisions.

use std::path::Path;

use basalt_cluster::drives::Fault;
use basalt_engine::runtime::{CoreId, allowed_processors};
use basalt_machine::placement::{self, CoreRole, Placement, majority_node};
use basalt_machine::{CpuSet, DeviceNumber, Disk, Machine, Mount, SystemFiles};
use basalt_net::cores::Owner;
use rustix::fs::{major, minor};

pub(crate) fn read() -> Machine {
    // Starting the cores reports an affinity that cannot be read.
    let allowed = allowed_processors().map_or(CpuSet::from([0]), CpuSet::from_iter);
    Machine::read(&SystemFiles::of_this_machine(), &allowed)
}

/// The number of cores when `BASALT_CORES` is not set.
pub(crate) fn default_cores() -> u16 {
    u16::try_from(read().usable_cpus()).unwrap_or(u16::MAX)
}

pub(crate) fn usable_memory() -> Option<u64> {
    basalt_machine::usable_memory(&SystemFiles::of_this_machine())
}

/// How the drive can lose its data, if it is on a volume that belongs to one container or pod.
pub(crate) fn temporary_volume(drive: &Path) -> Option<Fault> {
    let mount = Mount::containing(&SystemFiles::of_this_machine(), &drive.canonicalize().ok()?)?;
    mount.is_temporary_volume().then(|| Fault {
        cause:
            "it is on an anonymous volume or an emptyDir, which a new container or pod does not get"
                .to_owned(),
        remedy: "to keep it, mount a named or persistent volume at this path".to_owned(),
    })
}

/// Reads only sysfs, so a hung drive cannot block it.
pub(crate) fn disks_behind(device: u64) -> Vec<Disk> {
    let number = DeviceNumber { major: major(device), minor: minor(device) };
    Disk::behind(&SystemFiles::of_this_machine(), number)
}

/// `drives` has the device number and the owner of each local drive.
pub(crate) fn place_cores(
    cores: u16,
    drives: impl Iterator<Item = (u64, Owner)>,
    drive_only: &[CoreId],
) -> Placement {
    let role =
        |core| CoreRole { drives: Vec::new(), takes_connections: !drive_only.contains(&core) };
    let mut roles: Vec<_> = (0..cores).map(CoreId).map(role).collect();
    for (device, owner) in drives {
        if let Owner::Core(core) = owner {
            let node = majority_node(disks_behind(device).iter().map(|disk| disk.node));
            roles[usize::from(core.0)].drives.push(node);
        }
    }
    let placement = placement::place(&read(), &roles);
    tracing::debug!(?placement, "chose the CPUs of the cores");
    placement
}
