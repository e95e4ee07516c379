//! Finds the disks behind a block device, through partitions, the device mapper and software RAID.

use std::path::Path;

use crate::cpus::NumaNode;
use crate::files::{SystemFiles, file_name};

#[derive(Clone, Copy, Debug)]
pub struct DeviceNumber {
    pub major: u32,
    pub minor: u32,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Disk {
    /// The name in `/sys/block`.
    pub(crate) name: String,
    pub node: Option<NumaNode>,
    pub(crate) scheduler: Option<String>,
}

impl Disk {
    /// Empty for a file system that has no block device of its own, such as tmpfs or Btrfs.
    pub fn behind(files: &SystemFiles, DeviceNumber { major, minor }: DeviceNumber) -> Vec<Self> {
        let mut disks = Self::below(files, Path::new(&format!("sys/dev/block/{major}:{minor}")));
        disks.sort();
        disks.dedup();
        disks
    }

    fn below(files: &SystemFiles, link: &Path) -> Vec<Self> {
        let Some(mut device) = files.resolve(link) else { return Vec::new() };
        if files.resolve(device.join("partition")).is_some() {
            device.pop();
        }
        let members = device.join("slaves");
        match &files.names(&members)[..] {
            [] => vec![Self::read(files, &device)],
            names => {
                names.iter().flat_map(|name| Self::below(files, &members.join(name))).collect()
            }
        }
    }

    fn read(files: &SystemFiles, device: &Path) -> Self {
        let schedulers = files.text(device.join("queue/scheduler"));
        Self {
            name: file_name(device),
            node: NumaNode::of_device(files, device).or_else(|| controller_node(files, device)),
            // The active one is in brackets.
            scheduler: schedulers.split(['[', ']']).nth(1).map(str::to_owned),
        }
    }
}

/// With NVMe multipath, a namespace belongs to a virtual subsystem that links to the controllers.
fn controller_node(files: &SystemFiles, namespace: &Path) -> Option<NumaNode> {
    let subsystem = namespace.parent()?;
    let mut links = files.names(subsystem).into_iter().filter(|name| name.starts_with("nvme"));
    links.find_map(|name| NumaNode::of_device(files, &subsystem.join(name)))
}

#[cfg(test)]
mod tests {
    use crate::trees::{TWO_SOCKETS, Tree, VIRTUAL_MACHINE, XEON_E5, XEON_E7};

    fn describe(tree: &Tree, major: u32, minor: u32) -> String {
        let disks = tree.disks(major, minor).into_iter();
        let texts = disks.map(|disk| format!("{} {:?}", disk.name, disk.node.map(|node| node.0)));
        texts.collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn stacked_devices_lead_to_their_disks() {
        let tree = Tree::new(TWO_SOCKETS);
        assert_eq!(describe(&tree, 259, 0), "nvme0n1 Some(0)");
        assert_eq!(describe(&tree, 259, 1), "nvme0n1 Some(0)", "a partition");
        assert_eq!(describe(&tree, 259, 3), "nvme1n1 Some(1)", "multipath");
        assert_eq!(describe(&tree, 253, 0), "nvme0n1 Some(0), nvme1n1 Some(1)", "a logical volume");
        assert_eq!(describe(&tree, 0, 31), "");
    }

    #[test]
    fn recorded_disks_have_the_node_of_their_controller() {
        assert_eq!(describe(&Tree::new(VIRTUAL_MACHINE), 254, 0), "vda None");
        assert_eq!(describe(&Tree::new(XEON_E5), 8, 0), "sda Some(0)");
        assert_eq!(describe(&Tree::new(XEON_E7), 8, 0), "sda None", "its firmware names no node");
    }
}
