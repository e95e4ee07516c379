//! The process's memory budget and its division. The default is half of the available memory.
//!
//! The process, each drive and each core need a minimum. If the budget is too small for all cores,
//! fewer are used; a budget too small for one core is rejected.
//!
//! Invariant: the shares add up to the budget, unless it has no room for the minimum of shared memory.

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
/// Share of what is there beyond the least that goes to cores; the rest is for shared memory and indexes.
const CORES_OF_SPARE: u64 = 2;
/// Argon2 needs this much for an encrypted admin body. A node derives one key at a time.
const KEY_DERIVATION_BYTES: u64 = 64 << 20;
const SHARED_BYTES_MIN: u64 = KEY_DERIVATION_BYTES + (32 << 20);
const SHARED_BYTES_MAX: u64 = 8 << 30;
const DIRECTORY_CACHE_BYTES_MAX: u64 = 16 << 20;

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
    /// For the workers, queues and large admin calls of all cores.
    pub shared_bytes: u64,
}

impl Budget {
    /// Divides the `given` budget, or the default share of the `usable` memory, among `cores` and `drives`.
    pub fn of(
        given: Option<u64>,
        usable: Option<u64>,
        cores: u16,
        drives: usize,
    ) -> Result<Self, CommandError> {
        let (cores, drives) = (u64::from(cores.max(1)), drives.max(1) as u64);
        let bytes = given.unwrap_or_else(|| match usable {
            None => least_bytes(cores, drives),
            Some(usable) => (usable / NODE_OF_MEMORY).max(least_bytes(1, drives)),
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
        let rest = bytes - PROCESS_BYTES - cores * CORE_QUARTERS * quarter - drives * DRIVE_BYTES;
        let shared = wanted_shared_bytes(bytes).min(rest - drives * INDEX_BYTES_MIN);
        Some(Self {
            bytes,
            cores: cores as u16,
            arena_bytes: 4 * quarter,
            index_bytes: (rest - shared) / drives,
            shared_bytes: shared.max(SHARED_BYTES_MIN),
        })
    }

    /// The shared memory that workers and queues may fill.
    pub fn pool_bytes(&self) -> u64 {
        self.shared_bytes - KEY_DERIVATION_BYTES
    }

    /// The most that one import may take of the shared memory.
    pub fn import_bytes(&self) -> u64 {
        self.shared_bytes.min(self.bytes / 4)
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

/// A quarter of a small budget, and an eighth of a large one.
fn wanted_shared_bytes(budget: u64) -> u64 {
    (budget / 4).min(1 << 30).max(budget / 8).clamp(SHARED_BYTES_MIN, SHARED_BYTES_MAX)
}

/// The part of a drive's index memory that caches MinIO's directories after a takeover.
pub fn directory_cache_bytes(index_bytes: u64) -> u64 {
    (index_bytes / 4).min(DIRECTORY_CACHE_BYTES_MAX)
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
                assert!(sum <= bytes && bytes - sum < budget.shared_bytes + drives, "{budget:?}");
                if budget.shared_bytes > SHARED_BYTES_MIN {
                    // Only the remainder of the division among the drives is unused.
                    let unused = bytes.checked_sub(sum + budget.shared_bytes);
                    assert!(unused.is_some_and(|unused| unused < drives), "{budget:?}");
                }
                let has_room = bytes >= least_bytes(cores, drives) + 2 * SHARED_BYTES_MIN;
                assert!(!has_room || sum + budget.shared_bytes <= bytes, "{budget:?}");
                assert!(budget.index_bytes >= INDEX_BYTES_MIN, "{budget:?}");
                assert!((ARENA_BYTES_MIN..=ARENA_BYTES_MAX).contains(&budget.arena_bytes));
            }
        }
    }

    #[test]
    fn little_memory_means_fewer_cores_and_too_little_is_refused() {
        let cores = |mib: u64| Budget::of(Some(mib << 20), None, 64, 4).map(|budget| budget.cores);
        assert_eq!([184, 256, 8192].map(|mib| cores(mib).ok()), [Some(1), Some(2), Some(64)]);
        let refusal = cores(183).expect_err("too little").to_string();
        assert!(refusal.contains("set it to 184MiB or more"), "{refusal}");
    }

    #[test]
    fn memory_sizes_are_parsed_in_common_notations() {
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
    fn the_default_is_half_of_the_usable_memory_but_enough_for_one_core() {
        let mib = |usable| Budget::of(None, usable, 2, 4).unwrap().bytes >> 20;
        assert_eq!([Some(600 << 20), Some(200 << 20), None].map(mib), [300, 184, 256]);
    }
}
