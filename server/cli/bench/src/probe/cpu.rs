//! Reads the CPU time of a process and its threads from `/proc`.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use basalt_s3_client::sha256_hex;

/// Linux reports CPU time to user space in hundredths of a second, whatever its own tick is.
const TICKS_PER_SECOND: f64 = 100.0;

/// The CPU time of a process since its start.
#[derive(Serialize, Deserialize, Debug)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Sample {
    /// Equal for processes that run on the same kernel.
    pub(crate) machine: String,
    pub(crate) machine_cpus: usize,
    /// The CPUs that this process can keep busy.
    pub(crate) cpus: usize,
    pub(crate) seconds: f64,
    /// By thread ID.
    pub(crate) thread_seconds: BTreeMap<String, f64>,
}

impl Sample {
    /// Samples this process, which has `cores` worker threads.
    pub(crate) fn take(cores: usize) -> Result<Self> {
        let statistics = fs::read_to_string("/proc/stat").context("reading /proc/stat")?;
        let is_of_one_cpu = |line: &&str| line.starts_with("cpu") && !line.starts_with("cpu ");
        let machine_cpus = statistics.lines().filter(is_of_one_cpu).count();
        // A thread may end between the listing and the read.
        let threads = fs::read_dir("/proc/self/task")?.flatten().filter_map(|thread| {
            Some((thread.file_name().into_string().ok()?, seconds(&thread.path()).ok()?))
        });
        Ok(Self {
            machine: machine_id()?,
            machine_cpus,
            cpus: cores.min(machine_cpus),
            seconds: seconds(Path::new("/proc/self"))?,
            thread_seconds: threads.collect(),
        })
    }

    /// The CPU time after `earlier`; `None` if the counter has gone back because the process restarted.
    pub(crate) fn since(mut self, earlier: &Self) -> Option<Self> {
        self.seconds -= earlier.seconds;
        for (thread, seconds) in &mut self.thread_seconds {
            *seconds -= earlier.thread_seconds.get(thread).unwrap_or(&0.0);
        }
        (0.0 <= self.seconds).then_some(self)
    }
}

pub(crate) fn machine_id() -> Result<String> {
    Ok(sha256_hex(&fs::read("/proc/sys/kernel/random/boot_id").context("reading the boot ID")?))
}

/// The user and system time of the process or thread that has this directory in `/proc`.
pub fn seconds(directory: &Path) -> Result<f64> {
    let path = directory.join("stat");
    let text = fs::read_to_string(&path).with_context(|| format!("reading {}", path.display()))?;
    let ticks = parse_ticks(&text).with_context(|| format!("parsing {}", path.display()))?;
    Ok(ticks as f64 / TICKS_PER_SECOND)
}

/// The command name, field 2, is in parentheses and may hold anything; utime and stime are the
/// fields 14 and 15.
fn parse_ticks(stat: &str) -> Option<u64> {
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let ticks = |field: usize| fields.get(field - 3)?.parse::<u64>().ok();
    Some(ticks(14)? + ticks(15)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_ticks_are_parsed_despite_parentheses_in_the_command_name() {
        let stat = "17 (a) b (c)) S 1 1 1 0 -1 0 9 9 9 9 250 50 7 7 20 0 1 0 5 0 0";
        assert_eq!(parse_ticks(stat), Some(300));
        assert_eq!(parse_ticks("17 (cut"), None);
    }
}
