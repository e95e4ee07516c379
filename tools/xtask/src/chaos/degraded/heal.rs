//! The phase `heal`: a node misses objects and returns while clients keep writing. Healing has to complete
//! under that load, and the maintenance check must not allow a stop that makes one of the objects unreadable.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::{LIMIT, LIVE_KEYS, Scenario, Trial, await_that, while_repeating};
use crate::fleet::Shape;
use crate::load::register::Effect;
use crate::load::{PART_BYTES, TIMEOUT, describe, make_bucket};
use crate::s3::{Client, Request, Transport};

pub(crate) const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "healing completes while clients write",
        shape: Shape { nodes: 4, drives: 1, parity: 2 },
        keys: KEYS,
        has_small_drives: false,
        run: heal_under_load,
    },
    // An object that is written on six drives survives the loss of one more, and a node has two.
    Scenario {
        name: "the maintenance check waits for healing",
        shape: Shape { nodes: 4, drives: 2, parity: 2 },
        keys: KEYS,
        has_small_drives: false,
        run: stop_when_allowed,
    },
];

const KEYS: usize = 200;
const OBJECT: Effect = Effect::Bytes(50_000);
/// The node that misses the objects.
const ABSENT: usize = 3;
const TAGGED_BUCKET: &str = "tagged";
const TAGGED_KEY: &str = "parts";
/// More than a record names inline. The writer of such a record leaves settling it to the background, so
/// the tagged object is unsettled at all times.
const PARTS: usize = 17;
const TAG_INTERVAL: Duration = Duration::from_millis(200);
/// Records that the load keeps unsettled on a drive, at most: its keys, its uploads and the tagged object.
const IN_FLIGHT: usize = LIVE_KEYS + 8;

fn heal_under_load(trial: &mut Trial<'_>) -> Result<String> {
    // Long enough for every node to have tried each object while the drive is offline.
    let outage = Duration::from_secs(if trial.settings.short { 9 } else { 30 });
    let tag = tagger(trial)?;
    let heal = |trial: &mut Trial<'_>| {
        trial.start(ABSENT)?;
        trial.fleet.await_healed(IN_FLIGHT, LIMIT)
    };
    trial.fleet.stop([ABSENT])?;
    let healed = while_repeating(tag, || {
        trial.under_strict_load(&[0, 1, 2], |trial| {
            trial.change(0..KEYS, OBJECT)?;
            thread::sleep(outage);
            // In the control the clients stop before the node returns.
            (!trial.settings.control).then(|| heal(trial)).transpose()
        })
    })?;
    let took = healed.map_or_else(|| heal(trial), Ok)?;
    trial.fleet.settle(LIMIT).context("after the load")?;
    trial.fleet.kill([0, 1])?;
    for node in [2, ABSENT] {
        trial.verify_through(node).context("with two other nodes killed")?;
    }
    Ok(format!("{KEYS} objects healed after {} ms", took.as_millis()))
}

/// Uploads an object of many parts, and returns a step that tags it.
fn tagger(trial: &Trial<'_>) -> Result<impl FnMut() -> Result<()> + Send + use<>> {
    let launch = &trial.fleet.launches[0];
    make_bucket(launch, TAGGED_BUCKET)?;
    let mut client = launch.client(TIMEOUT);
    let part = vec![0; PART_BYTES];
    let answer = client.multipart(TAGGED_BUCKET, TAGGED_KEY, &[part.as_slice(); PARTS]);
    ensure!(answer.as_ref().is_ok_and(|it| it.status == 200), "an upload: {}", describe(&answer));
    let mut count = 0;
    Ok(move || {
        count += 1;
        thread::sleep(TAG_INTERVAL);
        tag(&mut client, count)
    })
}

fn tag(client: &mut Client, value: u64) -> Result<()> {
    let tags = format!(
        "<Tagging><TagSet><Tag><Key>n</Key><Value>{value}</Value></Tag></TagSet></Tagging>"
    );
    let put = Request::new("PUT", TAGGED_BUCKET, TAGGED_KEY).query(&[("tagging", "")]);
    let answer = client.call(&put.body(tags.as_bytes()));
    ensure!(answer.as_ref().is_ok_and(|it| it.status == 200), "tagging: {}", describe(&answer));
    Ok(())
}

/// Kills a node as soon as its maintenance check answers 200. Reading the objects then shows whether that
/// answer was right, however fast healing is.
fn stop_when_allowed(trial: &mut Trial<'_>) -> Result<String> {
    let Shape { nodes, drives, .. } = trial.fleet.shape;
    trial.fleet.stop([ABSENT])?;
    trial.change(0..KEYS, OBJECT)?;
    trial.fleet.await_online((nodes - 1) * drives, LIMIT)?;
    ensure!(!trial.may_stop(0)?, "the maintenance check allows stopping a second node");
    if trial.settings.control {
        trial.start(ABSENT)?;
        trial.fleet.settle(LIMIT)?;
    }
    // Writes that are under way at the kill may fail.
    let (took, _stats) = trial.under_load(&[1, 2], |trial| {
        let start = Instant::now();
        if !trial.settings.control {
            trial.fleet.start([ABSENT])?;
        }
        await_that("the maintenance check answers 200", || trial.may_stop(0))?;
        trial.fleet.kill([0])?;
        Ok(start.elapsed().as_millis())
    })?;
    trial.fleet.await_online((nodes - 1) * drives, LIMIT)?;
    let read = trial.own.verify_through(1);
    read.with_context(|| format!("the check answered 200 after {took} ms, and node 1 was killed"))?;
    trial.start(0)?;
    trial.fleet.await_whole(LIMIT)?;
    trial.verify_through(0)?;
    Ok(format!("200 after {took} ms"))
}
