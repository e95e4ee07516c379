//! Each fault is found, and gets the commands that fix it.

use super::*;
use crate::Mount;
use crate::trees::{TWO_SOCKETS, Tree, VIRTUAL_MACHINE};

fn nvme_drive(tree: &Tree, path: &str, minor: u32) -> DriveFacts {
    let mount = Mount::containing(&tree.files, path.as_ref());
    DriveFacts {
        path: path.into(),
        unusable: None,
        volume: None,
        mount,
        disks: tree.disks(259, minor),
    }
}

fn check_all(tree: &Tree, drives: &[DriveFacts]) -> Vec<Finding> {
    let (machine, limits) = (tree.machine(), Limits::read(&tree.files));
    let drives = check_drives(&machine, drives);
    [check_cpus(&machine), check_network(&machine), drives, check_limits(&limits)].concat()
}

/// The severity and commands of the only problem on the well-tuned server after `change`.
fn problem(change: &str, drive: &str) -> (Severity, Vec<String>) {
    let tree = Tree::new(TWO_SOCKETS).with(change);
    let mut findings = check_all(&tree, &[nvme_drive(&tree, drive, 1)]);
    findings.retain(|finding| finding.severity != Severity::Ok);
    let [finding] = &findings[..] else { panic!("{change}: {findings:?}") };
    let commands = finding.fix.iter().map(|line| line.split('#').next().unwrap().trim().to_owned());
    (finding.severity, commands.filter(|command| !command.is_empty()).collect())
}

fn printed(findings: &[Finding]) -> String {
    findings.iter().map(Finding::to_string).collect()
}

#[test]
fn a_well_tuned_server_has_no_problem() {
    let tree = Tree::new(TWO_SOCKETS);
    let expected = "\
ok       CPUs: 16 on 8 physical cores and 2 NUMA nodes
ok       ens1: 16 receive queues for 16 CPUs
ok       ens1: 16 receive interrupts on 16 CPUs
ok       ens1: MTU 9000
ok       /mnt/d1/data: xfs on nvme0n1 (NUMA node 0)
ok       open files: 524288
ok       locked memory: no limit found
ok       listen backlog: 4096
";
    assert_eq!(printed(&check_all(&tree, &[nvme_drive(&tree, "/mnt/d1/data", 1)])), expected);
}

#[test]
fn the_recorded_virtual_machine_has_too_few_queues() {
    let tree = Tree::new(VIRTUAL_MACHINE);
    let expected = "\
warning  eth0: 1 receive queue for 2 CPUs, so some CPUs receive no packets
           ethtool -L eth0 combined 2  # interrupts traffic briefly
           # If `ethtool -l eth0` shows a lower maximum, spread packets with RPS:
           echo 00000003 | tee /sys/class/net/eth0/queues/rx-*/rps_cpus
ok       eth0: 1 receive interrupt on 1 CPU
ok       eth0: MTU 1400
";
    assert_eq!(printed(&check_network(&tree.machine())), expected);
    let fixed = tree.with("sys/class/net/eth0/queues/rx-0/rps_cpus = 00000003");
    assert_eq!(check_network(&fixed.machine())[0].severity, Severity::Ok);
}

#[test]
fn each_slow_setting_gets_its_command() {
    let bonded = "sys/class/net/ens1/mtu = 1500
                  sys/class/net/ens1/master -> sys/devices/virtual/net/bond0
                  sys/devices/virtual/net/bond0/bonding/mode = 802.3ad 4";
    for (change, command) in [
        ("sys/class/net/ens1/mtu = 1500", "ip link set dev ens1 mtu 9000"),
        (bonded, "ip link set dev bond0 mtu 9000"),
        (
            "sys/class/net/ens1/queues/rx-{0..15}/rps_cpus = 0001",
            "echo 0000ffff | tee /sys/class/net/ens1/queues/rx-*/rps_cpus",
        ),
        (
            "sys/dev/block/259:0/queue/scheduler = none [bfq]",
            "echo none > /sys/block/nvme0n1/queue/scheduler",
        ),
        (
            "sys/fs/cgroup/cpu.max = 200000 100000",
            "systemctl set-property basalt.service CPUQuota=",
        ),
        ("proc/self/limits = Max open files 1024 4096 files", "ulimit -n 1048576"),
        ("proc/self/limits = Max locked memory 65536 65536 bytes", "ulimit -l unlimited"),
        ("proc/sys/net/core/somaxconn = 128", "sysctl -w net.core.somaxconn=4096"),
    ] {
        assert_eq!(problem(change, "/mnt/d1"), (Severity::Warning, vec![command.to_owned()]));
    }
}

#[test]
fn crowded_interrupts_are_spread_beginning_with_the_physical_cores_near_the_card() {
    let (_, commands) = problem("proc/irq/{100..115}/effective_affinity_list = 0", "/mnt/d1");
    let cpus = [8, 10, 12, 14, 9, 11, 13, 15, 0, 2, 4, 6, 1, 3, 5, 7];
    let echo = |(irq, cpu)| format!("echo {cpu} > /proc/irq/{irq}/smp_affinity_list");
    assert_eq!(commands[1..], Vec::from_iter((100..).zip(cpus).map(echo)));
}

#[test]
fn mount_options_are_checked_and_mount_points_are_quoted() {
    for (mount, severity, command) in [
        ("ro - xfs /dev/a rw", Severity::Error, "mount -o remount,rw POINT"),
        ("rw - ext4 /dev/a rw,nobarrier", Severity::Error, "mount -o remount,barrier POINT"),
        ("rw - ext4 /dev/a rw,data=journal", Severity::Warning, "umount POINT && mount POINT"),
        ("rw - f2fs /dev/a rw,errors=remount-ro", Severity::Warning, ""),
    ] {
        let change = format!(r"proc/self/mountinfo += 23 20 259:1 / /ann's\040disk {mount}");
        let (found, commands) = problem(&change, "/ann's disk/data");
        assert_eq!(found, severity, "{mount}");
        assert_eq!(commands.concat(), command.replace("POINT", r"'/ann'\''s disk'"));
    }
}

#[test]
fn shared_and_distant_disks_are_reported() {
    let tree = Tree::new(TWO_SOCKETS);
    let drives = [1, 2, 3].map(|minor| nvme_drive(&tree, "/mnt/d1", minor));
    let report = printed(&check_drives(&Machine::read(&tree.files, &[0, 1].into()), &drives));
    assert_eq!(report.matches("warning").count(), 2, "{report}");
    assert!(report.contains("nvme0n1: 2 drives share this disk"), "{report}");
    assert!(report.contains("nvme1n1: this process may use no CPU"), "{report}");
}

#[test]
fn checks_of_invisible_hardware_count_as_skipped_not_passed() {
    assert_eq!(problem("proc/interrupts =", "/mnt/d1").0, Severity::Skipped);
    assert_eq!(problem("sys/class/net/ens1/mtu =", "/mnt/d1").0, Severity::Skipped);
    let container = Machine::read(&Tree::new("").files, &[0].into());
    assert_eq!(check_network(&container)[0].severity, Severity::Skipped);
}
