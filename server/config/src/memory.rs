//! The process's memory budget and its division. The default is half of the available memory.
//!
//! Invariant: the shares never exceed the budget. The process, each drive and each core need a
//! minimum. If the budget is too small for all cores, fewer are used; a budget too small for one
//! core is rejected.

use std::fs;
use std::path::Path;

use crate::environment::{Environment, Variable};
use crate::error::CommandError;
use crate::topology::capacity;

/// The default share of the machine's memory that a node uses.
const NODE_OF_MEMORY: u64 = 2;

/// What the process takes whatever it does: its code, stacks, what the allocator keeps.
const PROCESS_BYTES: u64 = 32 << 20;
/// What a drive takes beside its index: frames of its journal, what scrub, compaction and sweeps have in hand.
const DRIVE_BYTES: u64 = 4 << 20;
const INDEX_BYTES_MIN: u64 = 16 << 20;
/// Bounds for the arena of one core: a window of the widest set each way, and no more than its drives can use.
const ARENA_BYTES_MIN: u64 = 32 << 20;
const ARENA_BYTES_MAX: u64 = 1 << 30;
/// A core takes so many quarters of its arena's size: four for that, one for payload outside of it (gathered,
/// rebuilt, from peers), two for requests with their records and answers, and two for what connections buffer.
const CORE_QUARTERS: u64 = 9;
const REQUESTS_QUARTERS: u64 = 2;
const CONNECTIONS_QUARTERS: u64 = 2;
const CORE_BYTES_MIN: u64 = ARENA_BYTES_MIN / 4 * CORE_QUARTERS;
/// Share of what is there beyond the least that goes to cores; the rest is for indexes.
const CORES_OF_SPARE: u64 = 2;

/// The memory budget of the process.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Budget {
    pub bytes: u64,
    /// That it has room for.
    pub cores: u16,
    /// Of the buffers of each core.
    pub arena_bytes: u64,
    /// Of the index of each drive.
    pub index_bytes: u64,
}

impl Budget {
    /// Divides the `given` or default budget among `cores` and `drives`.
    pub fn of(given: Option<u64>, cores: u16, drives: usize) -> Result<Self, CommandError> {
        let (cores, drives) = (u64::from(cores.max(1)), drives.max(1) as u64);
        let bytes = given.unwrap_or_else(|| match available_bytes() {
            0 => least_bytes(cores, drives),
            available => (available / NODE_OF_MEMORY).max(least_bytes(1, drives)),
        });
        Self::within(bytes, cores, drives).ok_or_else(|| {
            let [one, all] = [1, cores].map(|cores| least_bytes(cores, drives) >> 20);
            CommandError::usage(
                format!("BASALT_MEMORY is {}, which is too little", capacity::text(bytes)),
                format!("with {drives} drive(s) this node needs {one} MiB, and {all} MiB to use all cores"),
                format!("set it to {one}MiB or more, or unset it to use half of the machine's memory"),
            )
        })
    }

    fn within(bytes: u64, cores: u64, drives: u64) -> Option<Self> {
        let cores = (1..=cores).rev().find(|cores| least_bytes(*cores, drives) <= bytes)?;
        let spare = bytes - least_bytes(cores, drives);
        let quarter = (CORE_BYTES_MIN + spare / CORES_OF_SPARE / cores) / CORE_QUARTERS;
        let quarter = quarter.min(ARENA_BYTES_MAX / 4);
        let index_bytes =
            (bytes - PROCESS_BYTES - cores * CORE_QUARTERS * quarter) / drives - DRIVE_BYTES;
        Some(Self { bytes, cores: cores as u16, arena_bytes: 4 * quarter, index_bytes })
    }

    /// The total budget of one core.
    pub fn core_bytes(&self) -> u64 {
        self.arena_bytes / 4 * CORE_QUARTERS
    }

    /// The part of a core's budget for requests, excluding object data.
    pub fn request_bytes(&self) -> u64 {
        self.arena_bytes / 4 * REQUESTS_QUARTERS
    }

    /// The part of a core's budget for connection buffers.
    pub fn connections_bytes(&self) -> u64 {
        self.arena_bytes / 4 * CONNECTIONS_QUARTERS
    }
}

fn least_bytes(cores: u64, drives: u64) -> u64 {
    PROCESS_BYTES + cores * CORE_BYTES_MIN + drives * (DRIVE_BYTES + INDEX_BYTES_MIN)
}

/// The budget that the operator has configured, if any.
pub fn given(environment: &Environment) -> Result<Option<u64>, CommandError> {
    let Some(variable) = environment.get("MEMORY") else { return Ok(None) };
    parse(variable.value).map(Some).ok_or_else(|| refuse(&variable))
}

fn refuse(variable: &Variable<'_>) -> CommandError {
    CommandError::usage(
        format!("{}={} is not valid", variable.name, variable.value),
        "it is not a memory size",
        "write it as 16GiB, or unset it to use half of the machine's memory",
    )
}

/// `16GiB`, `16G` and `16 GB` are the same; a number alone is bytes.
pub fn parse(text: &str) -> Option<u64> {
    let text = text.trim();
    let end = text.find(|character: char| !character.is_ascii_digit()).unwrap_or(text.len());
    let (number, unit) = text.split_at(end);
    let shift = match unit.trim().to_ascii_lowercase().trim_end_matches('b').trim_end_matches('i') {
        "" => 0,
        "k" => 10,
        "m" => 20,
        "g" => 30,
        "t" => 40,
        _ => return None,
    };
    number.parse::<u64>().ok()?.checked_mul(1 << shift)
}

/// What the machine has, or the control group allows. Nothing where neither can be read.
fn available_bytes() -> u64 {
    let machine = fs::read_to_string("/proc/meminfo").ok().and_then(|text| total_of(&text));
    let machine = machine.unwrap_or(0);
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    limit_of(&groups, Path::new("/sys/fs/cgroup")).map_or(machine, |limit| limit.min(machine))
}

/// From the text of /proc/meminfo.
fn total_of(meminfo: &str) -> Option<u64> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kib: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kib * 1024)
}

/// The least limit of the group of version 2 that /proc/self/cgroup names, and those above it.
fn limit_of(groups: &str, root: &Path) -> Option<u64> {
    let group = groups.lines().find_map(|line| line.strip_prefix("0::/"))?;
    let limits = root.join(group);
    let limits = limits.ancestors().take_while(|directory| directory.starts_with(root));
    limits
        .filter_map(|directory| fs::read_to_string(directory.join("memory.max")).ok())
        .filter_map(|text| text.trim().parse().ok())
        .min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_add_up_to_the_budget() {
        for (cores, drives) in [(1, 1), (2, 4), (16, 12), (128, 4), (4, 100)] {
            let least = least_bytes(1, drives);
            assert_eq!(Budget::within(least - 1, cores, drives), None);
            for bytes in (0..42).map(|shift| least + (1 << shift) - 1) {
                let budget = Budget::within(bytes, cores, drives).expect("it is enough");
                let of_cores = u64::from(budget.cores) * budget.core_bytes();
                let sum = PROCESS_BYTES + of_cores + drives * (DRIVE_BYTES + budget.index_bytes);
                assert!(sum <= bytes && bytes - sum < drives, "{budget:?}");
                assert!(budget.index_bytes >= INDEX_BYTES_MIN, "{budget:?}");
                assert!((ARENA_BYTES_MIN..=ARENA_BYTES_MAX).contains(&budget.arena_bytes));
            }
        }
    }

    #[test]
    fn little_memory_means_fewer_cores_and_too_little_is_refused() {
        let cores = |mib: u64| Budget::of(Some(mib << 20), 64, 4).map(|budget| budget.cores);
        assert_eq!([184, 256, 8192].map(|mib| cores(mib).ok()), [Some(1), Some(2), Some(64)]);
        let refusal = cores(183).expect_err("too little").to_string();
        assert!(refusal.contains("set it to 184MiB or more"), "{refusal}");
    }

    #[test]
    fn amounts_are_taken_as_people_write_them() {
        for text in ["16GiB", "16G", "16 gb", " 17179869184 ", "16384MiB"] {
            assert_eq!(parse(text), Some(16 << 30), "{text}");
        }
        for text in ["", "much", "-1", "1.5GiB", "99999999999TiB", "16GiBs"] {
            assert_eq!(parse(text), None, "{text}");
        }
        let none = Environment::of(&[]);
        assert_eq!(given(&none).expect("nothing is wrong"), None);
        let refusal = given(&Environment::of(&[("BASALT_MEMORY", "all")])).expect_err("no number");
        assert!(refusal.to_string().contains("BASALT_MEMORY=all"), "{refusal}");
    }

    #[test]
    fn memory_of_the_machine() {
        assert_eq!(
            total_of("MemTotal:       24684084 kB\nMemFree: 1 kB\n"),
            Some(24_684_084 << 10)
        );
        assert_eq!(total_of("nonsense"), None);
    }

    #[test]
    fn the_least_limit_of_the_groups_above() {
        let root = tempfile::tempdir().unwrap();
        let inner = root.path().join("system.slice/basalt.service");
        fs::create_dir_all(&inner).unwrap();
        fs::write(inner.join("memory.max"), "max\n").unwrap();
        fs::write(inner.parent().unwrap().join("memory.max"), "1073741824\n").unwrap();
        let limit = limit_of("0::/system.slice/basalt.service\n", root.path());
        assert_eq!(limit, Some(1 << 30));
        assert_eq!(limit_of("0::/\n", root.path()), None);
        assert_eq!(limit_of("12:memory:/x\n", root.path()), None);
    }
}
