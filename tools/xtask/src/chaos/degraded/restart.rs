//! The phase `restart`: nodes are restarted one by one, each when its maintenance check allows it, while
//! clients send large PUTs to other nodes. Before each stop another node pauses for two seconds, so that
//! PUTs go on without its drives. Three nodes are up at all times, and no request may fail. The control
//! stops no node.

use std::io;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::{LIMIT, Scenario, Trial, await_that, while_repeating};
use crate::fleet::Shape;
use crate::load::register::{Effect, Outcome};
use crate::load::{describe, outcome_of};
use crate::s3::Request;

const NODES: usize = 4;

pub(crate) const SCENARIOS: &[Scenario] = &[scenario(4, 4), scenario(1, 2)];

const fn scenario(drives: usize, parity: usize) -> Scenario {
    Scenario {
        name: "a rolling restart fails no large PUT",
        shape: Shape { nodes: NODES, drives, parity },
        keys: NODES + 1,
        has_small_drives: false,
        run: roll,
    }
}

const MIB: usize = 1 << 20;
const PAUSE: Duration = Duration::from_secs(2);
/// The key of the large PUTs that follow each other without a break.
const REPEATED: usize = NODES;

fn roll(trial: &mut Trial<'_>) -> Result<String> {
    let restarts = if trial.settings.short { 2 } else { 5 * NODES };
    let own = trial.own;
    for turn in 0..restarts {
        let [stopped, asked, paused, other] = [0, 1, 2, 3].map(|step| (turn + step) % NODES);
        let mut connection = own.connect(other);
        let put = move || own.change(&mut connection, REPEATED, Effect::Bytes(12 * MIB as u64));
        while_repeating(put, || {
            trial.under_strict_load(&[asked, other], |trial| {
                put_across_stop(trial, asked, paused, stopped)?;
                if !trial.settings.control {
                    trial.start(stopped)?;
                }
                trial.fleet.await_whole(LIMIT)
            })
        })
        .with_context(|| format!("restart {} (node {})", turn + 1, stopped + 1))?;
    }
    trial.verify_through(0)?;
    Ok(format!("{restarts} turns"))
}

/// One PUT to the node `asked` that lasts from before the pause until after the stop.
fn put_across_stop(
    trial: &mut Trial<'_>,
    asked: usize,
    paused: usize,
    stopped: usize,
) -> Result<()> {
    let (own, length) = (trial.own, 40 * MIB as u64);
    let version = own.register.begin_write(stopped, Effect::Bytes(length), asked);
    let (name, body) = (own.register.name(stopped), own.register.bytes(version, length));
    let (before, rest) = body.split_at(8 * MIB);
    let (during, after) = rest.split_at(24 * MIB);
    let mut client = own.connect(asked).client;
    client.begin(&Request::new("PUT", own.bucket, &name).body(&body)).map_err(io::Error::from)?;
    client.send(before).context("before the pause")?;
    thread::scope(|scope| {
        let server = trial.fleet.server(paused);
        server.signal("-STOP")?;
        let sending = scope.spawn(|| client.send(during));
        thread::sleep(PAUSE);
        server.signal("-CONT")?;
        sending.join().expect("it does not panic").context("during the pause")
    })?;
    // The body keeps coming, however long the wait is.
    let mut pieces = after.chunks(16 << 10);
    await_that("the maintenance check answers 200", || {
        client.send(pieces.next().unwrap_or_default()).context("after the pause")?;
        trial.may_stop(stopped)
    })?;
    if !trial.settings.control {
        trial.fleet.stop([stopped])?;
    }
    let answer = client.finish(&Vec::from_iter(pieces).concat());
    let outcome = outcome_of(&answer);
    own.register.end_write(version, outcome);
    ensure!(outcome == Outcome::Acknowledged, "the PUT across the stop: {}", describe(&answer));
    Ok(())
}
