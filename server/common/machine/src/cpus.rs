//! CPUs with their physical cores and NUMA nodes, and the kernel's two notations for sets of CPUs.

use std::collections::BTreeSet;
use std::path::Path;

use crate::files::SystemFiles;

/// CPUs, by the kernel's numbers.
pub type CpuSet = BTreeSet<usize>;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct NumaNode(pub u32);

impl NumaNode {
    /// `None` also for the kernel's -1, which means that the firmware names no node.
    pub(crate) fn of_device(files: &SystemFiles, device: &Path) -> Option<Self> {
        files.number(files.inherited(device, "numa_node")?).map(Self)
    }
}

/// One hardware thread.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cpu {
    pub(crate) id: usize,
    /// The lowest number among its sibling hyperthreads and itself.
    pub(crate) physical_core: usize,
    pub(crate) node: Option<NumaNode>,
}

impl Cpu {
    pub(crate) fn read_all(files: &SystemFiles, allowed: &CpuSet) -> Vec<Self> {
        let read_node = |name: &String| {
            let node = NumaNode(name.strip_prefix("node")?.parse().ok()?);
            Some((node, parse_list(&files.text(format!("sys/devices/system/node/{name}/cpulist")))))
        };
        let nodes: Vec<_> =
            files.names("sys/devices/system/node").iter().filter_map(read_node).collect();
        let read = |&id: &usize| {
            let siblings = format!("sys/devices/system/cpu/cpu{id}/topology/thread_siblings_list");
            Self {
                id,
                physical_core: parse_list(&files.text(siblings)).pop_first().unwrap_or(id),
                node: nodes.iter().find(|(_, cpus)| cpus.contains(&id)).map(|(node, _)| *node),
            }
        };
        allowed.iter().map(read).collect()
    }
}

/// Parses a list such as `0-3,8`.
pub(crate) fn parse_list(text: &str) -> CpuSet {
    let range = |part: &str| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        Some(first.parse::<u16>().ok()?..=last.parse().ok()?)
    };
    text.split(',').filter_map(range).flatten().map(usize::from).collect()
}

/// Parses a hexadecimal mask such as `1,0000000f`.
pub(crate) fn parse_mask(text: &str) -> CpuSet {
    let words = text.rsplit(',').map(|word| u32::from_str_radix(word, 16).unwrap_or(0));
    let bits = words.flat_map(|word| (0..32).map(move |bit| word >> bit & 1 == 1));
    bits.enumerate().filter_map(|(cpu, is_set)| is_set.then_some(cpu)).collect()
}

pub(crate) fn format_mask(cpus: &CpuSet) -> String {
    let mut words = vec![0u32; cpus.last().map_or(0, |last| last / 32) + 1];
    for cpu in cpus {
        words[cpu / 32] |= 1 << (cpu % 32);
    }
    words.iter().rev().map(|word| format!("{word:08x}")).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_and_masks_name_the_same_cpus() {
        let cpus = CpuSet::from([0, 1, 2, 31, 64]);
        assert_eq!(parse_list("0-2,31,64"), cpus);
        assert_eq!(parse_mask("1,00000000,80000007"), cpus);
        assert_eq!(format_mask(&cpus), "00000001,00000000,80000007");
    }

    #[test]
    fn malformed_text_names_no_cpu() {
        for text in ["", "-1", "3-1", "(null)", "0-99999999999"] {
            assert!(parse_list(text).is_empty() && parse_mask(text).is_empty(), "{text}");
        }
    }
}
