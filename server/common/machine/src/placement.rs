//! Decides on which CPU each core runs, and whether connections follow the network card's queues.
//!
//! Cores that own drives choose first, because the busiest owner limits an erasure set. [`Cost`]
//! lists what a core avoids.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::Machine;
use crate::cpus::{Cpu, CpuSet, NumaNode};
use crate::network::{Interface, is_enough};

/// The work of one core.
#[derive(Clone, Debug)]
pub struct CoreRole {
    /// The NUMA node of each drive that it owns, if known.
    pub drives: Vec<Option<NumaNode>>,
    pub takes_connections: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Placement {
    /// The CPUs that each core may run on: exactly one, unless the CPUs are probably shared.
    pub affinity: Vec<CpuSet>,
    /// The core for the connections whose packets arrive on each CPU. Empty if too few cores have
    /// a receive queue.
    pub queue_cores: BTreeMap<usize, usize>,
}

/// The most frequent of the known nodes; the lowest in a tie.
pub fn majority_node(nodes: impl IntoIterator<Item = Option<NumaNode>>) -> Option<NumaNode> {
    let mut counts = BTreeMap::<_, usize>::new();
    for node in nodes.into_iter().flatten() {
        *counts.entry(node).or_default() += 1;
    }
    counts.into_iter().min_by_key(|(_, count)| Reverse(*count)).map(|(node, _)| node)
}

pub fn place(machine: &Machine, roles: &[CoreRole]) -> Placement {
    let receiving: CpuSet = machine.interfaces.iter().flat_map(Interface::receiving_cpus).collect();
    let nodes: Vec<_> = roles.iter().map(|role| majority_node(role.drives.clone())).collect();
    let chosen = choose_cpus(&machine.cpus, &receiving, roles, &nodes);
    if is_probably_shared(machine, roles.len()) {
        // Other processes use these CPUs too, and other Basalt nodes would choose the same ones.
        // Only the kernel knows which are idle, so a core is bound to its drives' NUMA node at most.
        let loosely = |(own, node): (&Cpu, &Option<NumaNode>)| {
            let near = machine.cpus.iter().filter(|cpu| node.is_none() || cpu.node == own.node);
            near.map(|cpu| cpu.id).collect()
        };
        let affinity = chosen.iter().zip(&nodes).map(loosely).collect();
        return Placement { affinity, queue_cores: BTreeMap::new() };
    }
    let serving = (0..roles.len()).filter(|&core| roles[core].takes_connections);
    let mut queue_cores: BTreeMap<_, _> =
        serving.clone().map(|core| (chosen[core].id, core)).collect();
    queue_cores.retain(|cpu, _| receiving.contains(cpu));
    if !is_enough(queue_cores.len(), serving.count()) {
        queue_cores.clear();
    }
    Placement { affinity: chosen.iter().map(|cpu| [cpu.id].into()).collect(), queue_cores }
}

/// Whether a quota applies, or the machine has room for a second node with as many `cores`.
fn is_probably_shared(machine: &Machine, cores: usize) -> bool {
    let physical_cores = CpuSet::from_iter(machine.cpus.iter().map(|cpu| cpu.physical_core));
    (machine.quota.is_some() && cores < machine.cpus.len()) || 2 * cores <= physical_cores.len()
}

/// The drawbacks of a CPU for a core, the most serious first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Cost {
    cores_on_cpu: usize,
    cores_on_physical_core: usize,
    owners_on_physical_core: usize,
    is_far_from_drives: bool,
    /// Owners avoid the CPUs that receive packets, and the other cores prefer them.
    is_wrong_for_packets: bool,
}

fn choose_cpus(
    cpus: &[Cpu],
    receiving: &CpuSet,
    roles: &[CoreRole],
    nodes: &[Option<NumaNode>],
) -> Vec<Cpu> {
    let ids = cpus.iter().map(|cpu| cpu.id.max(cpu.physical_core) + 1).max().unwrap_or(0);
    let [mut on_cpu, mut on_physical, mut owners_on_physical] = [(); 3].map(|()| vec![0; ids]);
    let is_owner = |core: usize| !roles[core].drives.is_empty();
    let mut waiting: Vec<usize> = (0..roles.len()).collect();
    waiting.sort_by_key(|&core| !is_owner(core));
    let mut chosen = BTreeMap::new();
    while !waiting.is_empty() {
        let cost = |core: usize, cpu: &Cpu| Cost {
            cores_on_cpu: on_cpu[cpu.id],
            cores_on_physical_core: on_physical[cpu.physical_core],
            owners_on_physical_core: owners_on_physical[cpu.physical_core],
            is_far_from_drives: nodes[core].is_none() || nodes[core] != cpu.node,
            is_wrong_for_packets: receiving.contains(&cpu.id) == is_owner(core),
        };
        // All waiting owners compete, so that one whose node is full cannot take a CPU that
        // another needs. The other cores are all alike.
        let candidates = &waiting[..waiting.partition_point(|&core| is_owner(core)).max(1)];
        let pairs = candidates.iter().flat_map(|&core| cpus.iter().map(move |cpu| (core, cpu)));
        let (core, cpu) = pairs.min_by_key(|&(core, cpu)| cost(core, cpu)).expect("there is a CPU");
        on_cpu[cpu.id] += 1;
        on_physical[cpu.physical_core] += 1;
        owners_on_physical[cpu.physical_core] += usize::from(is_owner(core));
        waiting.retain(|&other| other != core);
        chosen.insert(core, *cpu);
    }
    chosen.into_values().collect()
}

#[cfg(test)]
mod tests;
