//! Samples the resources of the soak's nodes, and decides whether each has levelled off.

use std::fs;

use anyhow::{Result, anyhow, ensure};

use super::{FULL_MINUTES, NEVER_KILLED, SHAPE};
use crate::fleet::Fleet;
use crate::proc;
use crate::verdict::Verdict;
use crate::volume::Volume;

/// Dead space is all that the drives take beyond the overwriters' objects at the standard parity.
const RESOURCES: [&str; 3] = ["memory in MiB", "descriptors", "dead space in MiB"];
/// A shorter run is still warming up.
const SAMPLES_MIN: usize = 18;
/// The mean of the last third of the run may exceed that of the middle third by this factor.
const GROWTH_MAX: f64 = 1.1;

#[derive(Default)]
pub(super) struct Levels(Vec<[u64; 3]>);

impl Levels {
    /// Memory and descriptors are those of the larger of the nodes that never restart.
    pub(super) fn sample(
        &mut self,
        fleet: &Fleet,
        volumes: &[Volume],
        live_bytes: u64,
    ) -> Result<String> {
        let (mut memory, mut descriptors) = (0, 0);
        for pid in NEVER_KILLED.map(|node| fleet.server(node).pid()) {
            memory = memory.max(proc::resident_bytes(pid)? >> 20);
            descriptors = descriptors.max(fs::read_dir(format!("/proc/{pid}/fd"))?.count() as u64);
        }
        let coded = live_bytes * volumes.len() as u64 / (volumes.len() - SHAPE.parity) as u64;
        let dead =
            volumes.iter().map(Volume::taken_bytes).sum::<Result<u64>>()?.saturating_sub(coded)
                >> 20;
        self.0.push([memory, descriptors, dead]);
        Ok(format!("{memory} MiB of memory, {descriptors} descriptors, {dead} MiB dead"))
    }

    /// A run of `minutes` that should have had enough faults fails if it had too few.
    pub(super) fn judge(&self, minutes: u64, verdict: &mut Verdict) {
        if self.0.len() < SAMPLES_MIN {
            let reason =
                format!("they need {SAMPLES_MIN} faults, and the run had {}", self.0.len());
            return match minutes >= FULL_MINUTES {
                true => verdict.check("the levels are judged", Err(anyhow!(reason))),
                false => println!("this short run does not judge the levels: {reason}"),
            };
        }
        for (at, name) in RESOURCES.iter().enumerate() {
            let series = Vec::from_iter(self.0.iter().map(|sample| sample[at]));
            verdict.check(&format!("level of {name}"), levelled(&series));
        }
    }
}

fn levelled(series: &[u64]) -> Result<String> {
    let mean = |third: &[u64]| third.iter().sum::<u64>() as f64 / third.len() as f64;
    let means = Vec::from_iter(series.rchunks(series.len() / 3).map(mean));
    let text =
        format!("{:.0}, {:.0} and {:.0} in the thirds of the run", means[2], means[1], means[0]);
    ensure!(means[0] <= means[1] * GROWTH_MAX, "it still grows: {text}");
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_few_faults_fail_only_a_run_of_full_length() {
        for (faults, minutes, failed) in [(17, 60, 1), (17, 6, 0), (18, 60, 0)] {
            let mut verdict = Verdict::default();
            Levels(vec![[1; 3]; faults]).judge(minutes, &mut verdict);
            assert_eq!(verdict.failed, failed, "{faults} faults in {minutes} minutes");
        }
    }

    #[test]
    fn warming_up_passes_and_a_leak_does_not() {
        assert!(levelled(&[10, 60, 100, 104, 98, 107]).is_ok());
        assert!(levelled(&[100, 110, 120, 130, 140, 150]).is_err());
    }
}
