//! The space an object uses on four drives, before and after deletion. The figure is the live
//! segment bytes that the server program reports for stopped drives, minus those of an empty
//! deployment.
//!
//! The ideal for 2+2 is twice the object's size.

use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};

use super::crowd::Crowd;
use super::{Options, page};
use crate::server::Layout;
use crate::verdict::Verdict;
use crate::{command, random, server};

/// Bytes, and how many objects have them: enough for `inspect`, which rounds to a tenth of its unit.
const OBJECTS: [(usize, u64); 5] =
    [(0, 50_000), (100, 50_000), (1000, 50_000), (4000, 50_000), (1 << 20, 1000)];
const SHORT_PART: u64 = 25;
const FOR_MERGES: Duration = Duration::from_secs(5);
const INSPECT_LIMIT: Duration = Duration::from_secs(300);

pub(super) fn run(options: &Options, folder: &Path) -> Result<Verdict> {
    let program = options.program()?;
    let mut verdict = Verdict::default();
    let mut table = String::from(
        "| Bytes | Objects | Used by each | Ideal | Ratio | After deletion | Purge |\n|---:|---:|---:|---:|---:|---:|---|\n",
    );
    // Side by side: most of the time goes by in waiting for the purge.
    let rows = thread::scope(|scope| {
        let program = &program;
        let sizes =
            OBJECTS.map(|objects| scope.spawn(move || measure(options, program, folder, objects)));
        sizes.map(|size| size.join().expect("it does not panic"))
    });
    for ((bytes, _), row) in OBJECTS.iter().zip(rows) {
        let (row, answered) = row?;
        table += &row;
        verdict.check(&format!("objects of {bytes} bytes"), answered);
    }
    match verdict.is_success() {
        true => page::publish_own(options, &table, "Four drives, 2+2; one run.")?,
        false => println!("\n{table}"),
    }
    Ok(verdict)
}

/// A row of the table, and whether all requests were answered.
fn measure(
    options: &Options,
    program: &Path,
    folder: &Path,
    (bytes, count): (usize, u64),
) -> Result<(String, Result<String>)> {
    let count = if options.short { count / SHORT_PART } else { count };
    let folder = tempfile::tempdir_in(folder).context("a folder for the drives")?;
    let mut crowd = Crowd::start(program, folder.path(), (1, Layout::FOUR), &options.budget)?;
    let empty = stop_and_inspect(&mut crowd, program)?;
    let each = |live: f64| (live - empty) / count as f64;
    crowd.start_again()?;
    let keys_before = crowd.keys()?;
    crowd.put(0..count, &random::bytes(1, bytes))?;
    let taken = each(stop_and_inspect(&mut crowd, program)?);
    crowd.start_again()?;
    crowd.delete(count)?;
    // Format 1 builds, which are also measured, do not purge.
    let purged = crowd.await_purge(keys_before, Duration::from_secs(options.purge_seconds));
    let purged = purged.unwrap_or_else(|error| error.to_string());
    let left = each(what_stays(&mut crowd, program)?);
    let ideal = 2 * bytes;
    let times = if ideal == 0 { String::new() } else { format!("{:.2}", taken / ideal as f64) };
    let row =
        format!("| {bytes} | {count} | {taken:.0} | {ideal} | {times} | {left:.0} | {purged} |\n");
    Ok((row, crowd.check()))
}

/// Rows of purged keys go with the merge after the next checkpoint, which a stop writes. So the server runs again until
/// that frees nothing more.
fn what_stays(crowd: &mut Crowd, program: &Path) -> Result<f64> {
    let mut before = stop_and_inspect(crowd, program)?;
    loop {
        crowd.start_again()?;
        thread::sleep(FOR_MERGES);
        let now = stop_and_inspect(crowd, program)?;
        if now >= before {
            return Ok(before);
        }
        before = now;
    }
}

/// Answers the live bytes of all drives.
fn stop_and_inspect(crowd: &mut Crowd, program: &Path) -> Result<f64> {
    crowd.stop()?;
    let of_drive = |drive| Ok(inspect(program, &crowd.nodes.fleet.drive(0, drive))? as f64);
    (0..Layout::FOUR.drives).map(of_drive).sum()
}

/// The live bytes of a stopped drive.
pub(super) fn inspect(program: &Path, drive: &Path) -> Result<u64> {
    let output = command::output(Command::new(program).arg("inspect").arg(drive), INSPECT_LIMIT)?;
    let output = String::from_utf8_lossy(&output);
    live_bytes(&output).with_context(|| format!("no live bytes of segments in: {output}"))
}

fn live_bytes(inspected: &str) -> Option<u64> {
    let line = inspected.lines().find(|line| line.starts_with("segments"))?;
    server::bytes_of(line.split_once(" live")?.0.rsplit_once(", ")?.1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn live_bytes_are_read_in_any_unit() {
        assert_eq!(
            live_bytes("epoch 1\nsegments     2 in use, 1.5 MiB live of 3 MiB filled"),
            Some(3 << 19)
        );
        assert_eq!(live_bytes("segments     0 in use, 0 B live of 0 B filled"), Some(0));
        assert_eq!(live_bytes("epoch 1"), None);
    }
}
