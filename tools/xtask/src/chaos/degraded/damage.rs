//! The phase `damage`: drives are damaged while the server is stopped, never beyond what parity covers. After the
//! next start every object has to be readable, and writes have to go on.

use std::time::Instant;

use anyhow::{Context, Result, ensure};

use super::corrupt::{Damage, is_intact};
use super::{LIMIT, READERS, Scenario, Trial, await_that};
use crate::fleet::Shape;
use crate::load::register::Effect;
use crate::load::{Kind, Stats, under_load};

const SHAPE: Shape = Shape { nodes: 1, drives: 4, parity: 2 };

pub(crate) const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "a drive's file is truncated",
        shape: SHAPE,
        keys: TRUNCATED_KEYS,
        has_small_drives: false,
        run: truncated_file,
    },
    Scenario {
        name: "index pages are corrupt on two drives",
        shape: SHAPE,
        keys: INDEXED_KEYS,
        has_small_drives: false,
        run: corrupt_index,
    },
    Scenario {
        name: "compaction meets corrupt shards",
        shape: SHAPE,
        keys: FILLING_KEYS,
        has_small_drives: true,
        run: corrupt_shards,
    },
];

const TRUNCATED_KEYS: usize = 24;
/// Enough for each of the register's folders to have index pages of its own.
const INDEXED_KEYS: usize = 700;
/// More than one and a half times what small drives hold.
const FILLING_KEYS: usize = 1000;
const FILLING_OBJECT: Effect = Effect::Bytes(200_000);
const CORRUPT_OBJECTS: usize = 6;

fn truncated_file(trial: &mut Trial<'_>) -> Result<String> {
    for (first, length) in [100, 20_000, 300_000].into_iter().enumerate() {
        trial.change((first..TRUNCATED_KEYS).step_by(3), Effect::Bytes(length))?;
    }
    stop_settled(trial)?;
    let damage = Damage::truncation(&trial.fleet.drive(0, 0))?;
    restart_with(trial, &[damage], &[0])?;
    read_and_overwrite(trial)
}

fn corrupt_index(trial: &mut Trial<'_>) -> Result<String> {
    trial.change(0..INDEXED_KEYS, Effect::Bytes(100))?;
    stop_settled(trial)?;
    let damage = [
        Damage::in_index(&trial.fleet.drive(0, 0), "folder-02/")?,
        Damage::in_index(&trial.fleet.drive(0, 1), "folder-05/")?,
    ];
    restart_with(trial, &damage, &[0, 1])?;
    read_and_overwrite(trial)
}

fn read_and_overwrite(trial: &mut Trial<'_>) -> Result<String> {
    let keys = trial.own.register.len();
    trial.under_strict_load(&[0], |trial| {
        trial.verify_through(0)?;
        trial.change(0..keys, Effect::Bytes(200))?;
        trial.verify_through(0)
    })?;
    Ok(format!("{keys} objects read and overwritten"))
}

/// Fills the drives, corrupts a few objects and deletes three quarters of the others. Every segment keeps live
/// data, so only compaction can free space for new objects.
fn corrupt_shards(trial: &mut Trial<'_>) -> Result<String> {
    let (own, live) = (trial.own, trial.live);
    let mut connection = own.connect(0);
    for key in 0..live.register.len() {
        live.change(&mut connection, key, Effect::Bytes(20_000))?;
    }
    let count = fill(trial)?;
    stop_settled(trial)?;
    let mut damage = Vec::new();
    for number in 1..=CORRUPT_OBJECTS {
        let key = number * (count / 40) * 4;
        let object = format!("{}/{}", own.bucket, own.register.name(key));
        for drive in [0, 1].map(|drive| trial.fleet.drive(0, drive)) {
            damage.push(Damage::in_shard(&trial.fleet.launches[0].program, &drive, &object)?);
        }
    }
    restart_with(trial, &damage, &[0, 1])?;
    let (start, stats) = (Instant::now(), Stats::default());
    // The readers keep to the other bucket: a read of a corrupt object would have it healed.
    under_load(&live, 0, READERS, trial.settings.seed, &stats, || {
        trial.change((0..count).filter(|key| key % 4 != 0), Effect::Absent)?;
        (0..count / 2).try_for_each(|written| {
            let what = format!("there is space for new object {} of {}", written + 1, count / 2);
            await_that(&what, || put_unless_full(trial, count + written))
        })
    })?;
    let took = start.elapsed().as_millis();
    stats.ensure_none_failed(Kind::Read)?;
    trial.verify_through(0)?;
    Ok(format!("{count} objects filled the drives; space for {} more after {took} ms", count / 2))
}

/// Writes objects until the drives are full; returns how many.
fn fill(trial: &Trial<'_>) -> Result<usize> {
    let mut count = 0;
    while put_unless_full(trial, count)? {
        count += 1;
        ensure!(count + count / 2 < FILLING_KEYS, "the drives are not full after {count} objects");
    }
    ensure!(count >= 40, "the drives are full after only {count} objects");
    Ok(count)
}

/// False if the answer is 507; any other failure is an error.
fn put_unless_full(trial: &Trial<'_>, key: usize) -> Result<bool> {
    match trial.own.change(&mut trial.own.connect(0), key, FILLING_OBJECT) {
        Err(error) if error.root_cause().to_string().starts_with("507 ") => Ok(false),
        written => written.map(|()| true),
    }
}

fn stop_settled(trial: &mut Trial<'_>) -> Result<()> {
    trial.fleet.settle(LIMIT)?;
    trial.fleet.stop([0])
}

/// Applies the damage, unless this is the control, makes sure that it has hit these drives, and starts the server.
fn restart_with(trial: &mut Trial<'_>, damage: &[Damage], drives: &[usize]) -> Result<()> {
    let control = trial.settings.control;
    if !control {
        damage.iter().try_for_each(Damage::apply)?;
    }
    for drive in drives.iter().map(|drive| trial.fleet.drive(0, *drive)) {
        let is_intact = is_intact(&trial.fleet.launches[0].program, &drive);
        let found = if is_intact { "no fault" } else { "a fault" };
        ensure!(
            is_intact == control,
            "basalt inspect --verify finds {found} on {}",
            drive.display()
        );
    }
    trial.start(0).context("with the damaged drives")
}
