//! Network cards: their receive queues, and the CPUs that process those queues.

use std::path::Path;

use crate::cpus::{CpuSet, NumaNode, parse_list, parse_mask};
use crate::files::{SystemFiles, file_name};

/// Parts of the names that drivers give to the interrupts of receive queues. sysfs does not link
/// a queue to its interrupt.
const RECEIVE_INTERRUPT_NAMES: [&str; 6] = ["rx", "-input.", "_comp", "-fp-", "-ntfy-", "mana_q"];

/// A network interface that is up and belongs to a device.
#[derive(Clone, Debug)]
pub(crate) struct Interface {
    pub(crate) name: String,
    /// The bond that it is a member of.
    pub(crate) bond: Option<String>,
    pub(crate) node: Option<NumaNode>,
    pub(crate) megabits: Option<u32>,
    pub(crate) mtu: Option<u32>,
    pub(crate) queues: usize,
    /// The interrupts of the receive queues; empty if they were not recognised.
    pub(crate) interrupts: Vec<Interrupt>,
    /// The CPUs that receive packet steering (RPS) passes packets to.
    pub(crate) rps_cpus: CpuSet,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Interrupt {
    pub(crate) number: u32,
    pub(crate) cpu: usize,
}

impl Interface {
    /// Leaves out management ports: those with a tenth of the fastest port's speed, or less.
    pub(crate) fn read_fastest(files: &SystemFiles) -> Vec<Self> {
        let interrupts = files.text("proc/interrupts");
        let names = files.names("sys/class/net").into_iter();
        let mut all: Vec<_> =
            names.filter_map(|name| Self::read(files, name, &interrupts)).collect();
        let fastest = all.iter().filter_map(|interface| interface.megabits).max().unwrap_or(0);
        all.retain(|interface| interface.megabits.is_none_or(|speed| speed > fastest / 10));
        all
    }

    fn read(files: &SystemFiles, name: String, interrupts: &str) -> Option<Self> {
        let path = Path::new("sys/class/net").join(&name);
        let device = files.resolve(path.join("device"))?;
        // Drivers that do not track the link report "unknown".
        if !["up", "unknown"].contains(&files.text(path.join("operstate")).as_str()) {
            return None;
        }
        let mut queues = files.names(path.join("queues"));
        queues.retain(|queue| queue.starts_with("rx-"));
        let rps = |queue| parse_mask(&files.text(path.join(format!("queues/{queue}/rps_cpus"))));
        let mut interrupts = receive_interrupts(files, &device, interrupts);
        // A driver may keep the interrupts of queues that are not in use.
        interrupts.truncate(queues.len());
        Some(Self {
            name,
            bond: files.resolve(path.join("master/bonding/..")).map(|bond| file_name(&bond)),
            node: NumaNode::of_device(files, &device),
            megabits: files.number(path.join("speed")).filter(|speed| *speed > 0),
            mtu: files.number(path.join("mtu")),
            queues: queues.len(),
            interrupts,
            rps_cpus: queues.iter().flat_map(rps).collect(),
        })
    }

    pub(crate) fn interrupt_cpus(&self) -> CpuSet {
        self.interrupts.iter().map(|interrupt| interrupt.cpu).collect()
    }

    /// The CPUs on which TCP processes the packets that arrive here.
    pub(crate) fn receiving_cpus(&self) -> CpuSet {
        if self.rps_cpus.is_empty() { self.interrupt_cpus() } else { self.rps_cpus.clone() }
    }
}

/// `table` is the text of `/proc/interrupts`.
fn receive_interrupts(files: &SystemFiles, device: &Path, table: &str) -> Vec<Interrupt> {
    let Some(directory) = files.inherited(device, "msi_irqs") else { return Vec::new() };
    let numbers = files.names(directory);
    let parse = |line: &str| {
        let (number, rest) = line.trim().split_once(':')?;
        let name = rest.rsplit(' ').next()?.to_ascii_lowercase();
        let receives = RECEIVE_INTERRUPT_NAMES.iter().any(|part| name.contains(part));
        if !receives || !numbers.iter().any(|own| own == number) {
            return None;
        }
        // Only one CPU of an affinity list gets the interrupt, usually the first.
        let first = |list| parse_list(&files.text(format!("proc/irq/{number}/{list}"))).pop_first();
        let cpu = first("effective_affinity_list").or_else(|| first("smp_affinity_list"))?;
        Some(Interrupt { number: number.parse().ok()?, cpu })
    };
    table.lines().filter_map(parse).collect()
}

/// Whether queues on `covered` of `cpus` CPUs are enough. A few may be left out, because cards
/// often have slightly fewer queues than a power of two.
pub(crate) fn is_enough(covered: usize, cpus: usize) -> bool {
    covered >= cpus - cpus / 8
}
