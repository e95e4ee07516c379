//! Placement on recorded and constructed machines.

use super::*;
use crate::trees::{FOUR_THREADS, TWO_SOCKETS, Tree, VIRTUAL_MACHINE, XEON_E7, XEON_SILVER};

/// Each word of `owners` is a core, with the NUMA node of each of its drives, or `?`.
fn roles(owners: &str, cores: usize) -> Vec<CoreRole> {
    let words = owners.split_whitespace().chain(std::iter::repeat("")).take(cores);
    let drives = |word: &str| word.chars().map(|node| node.to_digit(10).map(NumaNode)).collect();
    words.map(|word| CoreRole { drives: drives(word), takes_connections: true }).collect()
}

fn pinned(machine: &Machine, owners: &str, cores: usize) -> Vec<usize> {
    let affinity = place(machine, &roles(owners, cores)).affinity;
    assert!(affinity.iter().all(|cpus| cpus.len() == 1), "{affinity:?}");
    affinity.into_iter().flatten().collect()
}

#[test]
fn owners_get_local_physical_cores_on_recorded_machines() {
    for (tree, owners, expected) in [
        (XEON_E7, "2 2 0 0", [2, 6, 0, 4]),
        (XEON_SILVER, "1 1 0 0", [8, 9, 0, 1]),
        (FOUR_THREADS, "8 8 0 0", [88, 92, 0, 4]),
    ] {
        let machine = Tree::new(tree).machine();
        let cpus = pinned(&machine, owners, machine.usable_cpus());
        assert_eq!(cpus[..4], expected);
        assert_eq!(CpuSet::from_iter(cpus).len(), machine.usable_cpus(), "each CPU has one core");
    }
}

#[test]
fn an_owner_runs_on_the_node_of_most_of_its_drives() {
    let machine = Tree::new(TWO_SOCKETS).machine();
    assert_eq!(pinned(&machine, "1 0 011 ??1 10", 5), [8, 0, 10, 12, 2]);
}

#[test]
fn owners_without_a_free_local_core_do_not_displace_others() {
    let machine = Tree::new(TWO_SOCKETS).machine();
    assert_eq!(pinned(&machine, "? 0 0 0 0 0 1 1", 8), [12, 0, 2, 4, 6, 14, 8, 10]);
}

#[test]
fn siblings_are_used_last_and_those_of_owners_last_of_all() {
    let machine = Tree::new(TWO_SOCKETS).machine();
    assert_eq!(pinned(&machine, "0 1", 16), [0, 8, 2, 4, 6, 10, 12, 14, 3, 5, 7, 11, 13, 15, 1, 9]);
}

#[test]
fn cores_stay_within_the_affinity_of_the_process() {
    let machine = Machine::read(&Tree::new(TWO_SOCKETS).files, &[2, 3, 5].into());
    assert_eq!(pinned(&machine, "1 1", 3), [2, 5, 3]);
}

#[test]
fn without_sysfs_cores_take_the_cpus_in_turn() {
    let machine = Machine::read(&Tree::new("").files, &[4, 6, 7].into());
    assert_eq!(machine.usable_cpus(), 3);
    assert_eq!(pinned(&machine, "? ? ?", 7), [4, 6, 7, 4, 6, 7, 4]);
}

#[test]
fn under_a_quota_cores_are_bound_to_a_node_at_most() {
    let tree = Tree::new(TWO_SOCKETS).with("sys/fs/cgroup/system.slice/cpu.max = 300000 100000");
    let placement = place(&tree.machine(), &roles("1 ?", 3));
    assert_eq!(placement.affinity, [8..16, 0..16, 0..16].map(CpuSet::from_iter));
    assert!(placement.queue_cores.is_empty());
    let exclusive = Machine::read(&tree.files, &[0, 2, 8].into());
    assert_eq!(pinned(&exclusive, "1 ?", 3), [8, 0, 2], "the quota covers these CPUs");
}

#[test]
fn small_nodes_on_one_machine_are_not_pinned_to_the_same_cpus() {
    let placement = place(&Tree::new(TWO_SOCKETS).machine(), &roles("1 ?", 4));
    assert_eq!(placement.affinity, [8..16, 0..16, 0..16, 0..16].map(CpuSet::from_iter));
    let machine = Machine::read(&Tree::new("").files, &[0, 1].into());
    assert_eq!(place(&machine, &roles("??", 1)).affinity, [CpuSet::from([0, 1])]);
}

#[test]
fn connections_follow_queues_only_if_nearly_every_core_has_one() {
    let mut roles = roles("0 0 1 1", 16);
    let tree = Tree::new(TWO_SOCKETS).with("proc/irq/{114..115}/effective_affinity_list = 0");
    let Placement { affinity, queue_cores } = place(&tree.machine(), &roles);
    assert_eq!(queue_cores.len(), 14);
    assert!(queue_cores.iter().all(|(cpu, core)| affinity[*core].contains(cpu)));

    let tree = tree.with("proc/irq/113/effective_affinity_list = 0");
    assert!(place(&tree.machine(), &roles).queue_cores.is_empty());

    // Two owners take CPUs without a queue, which leaves queues for 11 of the 12 other cores.
    roles[..4].iter_mut().for_each(|role| role.takes_connections = false);
    assert_eq!(place(&tree.machine(), &roles).queue_cores.len(), 11);
}

#[test]
fn a_single_queue_is_not_followed_unless_rps_spreads_it() {
    let tree = Tree::new(VIRTUAL_MACHINE);
    assert_eq!(pinned(&tree.machine(), "????", 2), [0, 1]);
    assert!(place(&tree.machine(), &roles("????", 2)).queue_cores.is_empty());
    let tree = tree.with("sys/class/net/eth0/queues/rx-0/rps_cpus = 3");
    assert_eq!(place(&tree.machine(), &roles("????", 2)).queue_cores, [(0, 0), (1, 1)].into());
}
