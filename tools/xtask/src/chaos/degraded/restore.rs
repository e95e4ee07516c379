//! The phase `restore`: one of two nodes is restored from a snapshot, so exactly half of the drives are old.
//! The node must never serve old data, and has to catch up without a command.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, Result};

use super::{LIMIT, LIVE_KEYS, READERS, Scenario, Trial, await_that};
use crate::chaos::device::run;
use crate::fleet::Shape;
use crate::load::register::Effect;
use crate::load::{Stats, under_load};

pub(crate) const SCENARIOS: &[Scenario] = &[Scenario {
    name: "a node is restored from a snapshot",
    shape: Shape { nodes: 2, drives: 2, parity: 2 },
    keys: PROBE + 1,
    has_small_drives: false,
    run: restore,
}];

/// After the snapshot, so many objects are overwritten, so many deleted, and so many created.
const GROUP: usize = 50;
/// The key that shows whether writes work.
const PROBE: usize = 3 * GROUP;
const OBJECT: Effect = Effect::Bytes(20_000);
const CURRENT: usize = 0;
const RESTORED: usize = 1;

fn restore(trial: &mut Trial<'_>) -> Result<String> {
    let drives: Vec<PathBuf> =
        (0..trial.fleet.shape.drives).map(|drive| trial.fleet.drive(RESTORED, drive)).collect();
    trial.change(0..2 * GROUP, OBJECT)?;
    // Writes fail while a node is stopped: they need three drives.
    trial.under_load(&[CURRENT], |trial| {
        trial.fleet.stop([RESTORED])?;
        for drive in &drives {
            run("cp", &["-a", "--sparse=always"], &[drive, &snapshot_of(drive)])?;
        }
        trial.start(RESTORED)?;
        await_writes(trial)
    })?;
    trial.under_strict_load(&[CURRENT, RESTORED], |trial| {
        trial.change((0..GROUP).chain(2 * GROUP..3 * GROUP), OBJECT)?;
        trial.change(GROUP..2 * GROUP, Effect::Absent)
    })?;
    trial.fleet.settle(LIMIT).context("before the restore")?;
    trial.fleet.stop([RESTORED])?;
    if !trial.settings.control {
        for drive in &drives {
            fs::remove_dir_all(drive).context("removing a drive")?;
            fs::rename(snapshot_of(drive), drive).context("restoring a drive")?;
        }
    }
    let start = Instant::now();
    trial.under_load(&[CURRENT], catch_up)?;
    let took = start.elapsed();
    trial.under_strict_load(&[CURRENT, RESTORED], |trial| trial.verify_through(RESTORED))?;
    trial.fleet.settle(LIMIT).context("after the restore")?;
    trial.fleet.stop([CURRENT])?;
    trial.verify_through(RESTORED).context("with the other node stopped")?;
    Ok(format!("caught up after {} ms", took.as_millis()))
}

/// Starts the restored node, which is read from its first moment on. These reads may fail, but every answer
/// has to be current.
fn catch_up(trial: &mut Trial<'_>) -> Result<()> {
    let (own, seed) = (trial.own, trial.settings.seed);
    under_load(&own, 0, READERS, seed, &Stats::default(), || {
        trial.start(RESTORED)?;
        await_writes(trial)?;
        trial.fleet.await_healed(LIVE_KEYS, LIMIT).map(drop)
    })
}

/// Waits until each node sees all drives and accepts a write.
fn await_writes(trial: &Trial<'_>) -> Result<()> {
    for node in trial.fleet.nodes() {
        let mut connection = trial.own.connect(node);
        await_that(&format!("node {} accepts a write", node + 1), || {
            trial.ensure_sound()?;
            Ok(trial.own.change(&mut connection, PROBE, OBJECT).is_ok())
        })?;
    }
    trial.fleet.await_whole(LIMIT).map(drop)
}

fn snapshot_of(drive: &Path) -> PathBuf {
    drive.with_extension("snapshot")
}
