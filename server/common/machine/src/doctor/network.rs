//! Checks the receive queues, interrupts and MTU of each network card.

use super::{Finding, Severity, count, quote};
use crate::Machine;
use crate::cpus::format_mask;
use crate::network::{Interface, is_enough};

/// Slower links gain little from jumbo frames.
const JUMBO_MEGABITS_MIN: u32 = 10_000;
/// Some cloud networks allow a little less than 9000.
const JUMBO_MTU_MIN: u32 = 8000;

pub fn check_network(machine: &Machine) -> Vec<Finding> {
    if machine.interfaces.is_empty() {
        let text = "no active network card is visible; for a container, run this on its host";
        return vec![Finding::new(Severity::Skipped, "network", text)];
    }
    let check = |card| [queues(machine, card), interrupts(machine, card), mtu(card)];
    machine.interfaces.iter().flat_map(check).collect()
}

fn queues(machine: &Machine, card: &Interface) -> Finding {
    let cpus = machine.usable_cpus();
    let mut text = format!("{} for {}", count(card.queues, "receive queue"), count(cpus, "CPU"));
    let mut covered = card.queues;
    if !card.rps_cpus.is_empty() {
        covered = card.rps_cpus.len();
        text += &format!(", with RPS to {}", count(covered, "CPU"));
    }
    if is_enough(covered, cpus) {
        return Finding::new(Severity::Ok, &card.name, text);
    }
    let name = quote(&card.name);
    let mask = format_mask(&machine.cpus.iter().map(|cpu| cpu.id).collect());
    let spread = format!("echo {mask} | tee /sys/class/net/{name}/queues/rx-*/rps_cpus");
    let finding =
        Finding::new(Severity::Warning, &card.name, text + ", so some CPUs receive no packets");
    if !card.rps_cpus.is_empty() {
        return finding.command(spread);
    }
    finding
        .command(format!("ethtool -L {name} combined {cpus}  # interrupts traffic briefly"))
        .advice(&format!("If `ethtool -l {name}` shows a lower maximum, spread packets with RPS:"))
        .command(spread)
}

fn interrupts(machine: &Machine, card: &Interface) -> Finding {
    let (interrupts, used) = (card.interrupts.len(), card.interrupt_cpus().len());
    if interrupts == 0 {
        let text = "the interrupts of its receive queues were not found in /proc/interrupts";
        return Finding::new(Severity::Skipped, &card.name, text);
    }
    let text = format!("{} on {}", count(interrupts, "receive interrupt"), count(used, "CPU"));
    if is_enough(used, interrupts.min(machine.cpus.len())) {
        return Finding::new(Severity::Ok, &card.name, text);
    }
    let mut targets = machine.cpus.clone();
    targets.sort_by_key(|cpu| (cpu.node != card.node, cpu.id != cpu.physical_core));
    let commands = card.interrupts.iter().zip(targets.iter().cycle()).map(|(interrupt, cpu)| {
        format!("echo {} > /proc/irq/{}/smp_affinity_list", cpu.id, interrupt.number)
    });
    let finding =
        Finding::new(Severity::Warning, &card.name, text + ", so queues compete for a CPU")
            .command("systemctl stop irqbalance  # if it runs, it moves the interrupts again");
    commands.fold(finding, Finding::command)
}

fn mtu(card: &Interface) -> Finding {
    match (card.mtu, card.megabits) {
        (None, _) => Finding::new(Severity::Skipped, &card.name, "its MTU cannot be read"),
        (Some(mtu @ ..JUMBO_MTU_MIN), Some(megabits @ JUMBO_MEGABITS_MIN..)) => {
            let text =
                format!("MTU {mtu} at {} Gbit/s costs more CPU than jumbo frames", megabits / 1000);
            let device = quote(card.bond.as_ref().unwrap_or(&card.name));
            Finding::new(Severity::Warning, &card.name, text)
                .advice("Only if every switch and host on this network accepts jumbo frames:")
                .command(format!("ip link set dev {device} mtu 9000"))
        }
        (Some(mtu), _) => Finding::new(Severity::Ok, &card.name, format!("MTU {mtu}")),
    }
}
