//! Has the drives verify the shards of their snapshots before these are copied. Unlike a reading of
//! the live objects, that covers what clients delete or overwrite meanwhile.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use basalt_admin::status::backup::{Plan, PlannedDrive};
use basalt_config::error::CommandError;

use super::source::Source;
use crate::progress::Progress;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct Findings {
    /// The payloads with a damaged shard, and the names of what they were written for.
    pub(super) damaged: BTreeMap<String, String>,
    /// Why the first drive that did not verify all its shards failed.
    pub(super) failure: Option<String>,
}

fn copied(plan: &Plan) -> impl Iterator<Item = &PlannedDrive> {
    plan.drives.iter().filter(|drive| drive.missing.is_none())
}

/// Starts the verification on all drives, so that they work in parallel.
pub(super) fn start(source: &mut Source, plan: &Plan) -> Result<(), CommandError> {
    copied(plan).try_for_each(|drive| source.verify(drive).map(drop))
}

pub(super) fn finish(
    source: &mut Source,
    plan: &Plan,
    mut progress: Progress,
) -> Result<Findings, CommandError> {
    let mut findings = Findings::default();
    let mut running = Vec::from_iter(copied(plan).map(|drive| (drive, 0)));
    loop {
        for (drive, shown) in std::mem::take(&mut running) {
            let Some(verified) = source.verify(drive)? else { return Ok(findings) };
            progress.advance(verified.bytes.saturating_sub(shown));
            match verified.outcome {
                None => running.push((drive, verified.bytes)),
                Some(Ok(damaged)) => {
                    findings.damaged.extend(damaged.into_iter().map(|it| (it.payload, it.name)));
                }
                Some(Err(why)) => {
                    findings.failure.get_or_insert(format!("drive {}: {why}", drive.path));
                }
            }
        }
        if running.is_empty() {
            return Ok(findings);
        }
        thread::sleep(POLL_INTERVAL);
    }
}
