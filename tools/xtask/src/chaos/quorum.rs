//! Quorum checks on eight nodes with one drive each. With four nodes down, every object is
//! readable. With five up, writes succeed. With four up, writes fail with a message that names the
//! set and the shortfall of drives.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::ground::Ground;
use crate::fleet::{Fleet, Shape};
use crate::load::register::{Register, total};
use crate::load::{Target, back_off, make_bucket, refused_put};
use crate::random::Random;
use crate::verdict::Verdict;

const SHAPE: Shape = Shape { nodes: 8, drives: 1, parity: 4 };
const BUCKET: &str = "quorum";
const KEYS: usize = 96;
const START_LIMIT: Duration = Duration::from_secs(60);
const SETTLE_LIMIT: Duration = Duration::from_secs(120);
/// Until nodes that died count as dead, and those that came back as alive.
const NOTICE_LIMIT: Duration = Duration::from_secs(15);

pub(crate) fn run(program: &Path, folder: &Path, seed: u64) -> Verdict {
    let register = Register::new(seed, KEYS);
    let mut verdict = Verdict::default();
    let ended = (|| {
        let fleet = Fleet::new(program, folder, SHAPE, Ground::prepare(SHAPE.nodes)?)?
            .with_both_backends(seed);
        let launches = fleet.launches.clone();
        let target = Target { launches: &launches, bucket: BUCKET, register: &register };
        descend(fleet, &target, seed, &mut verdict)?;
        register.tally.ensure_correct()?;
        Ok(format!("acknowledged {}", total(&register.tally.acknowledged)))
    })();
    verdict.check(&format!("{SHAPE}: all back, nothing lost, nothing wrong"), ended);
    verdict
}

fn descend(mut fleet: Fleet, target: &Target<'_>, seed: u64, verdict: &mut Verdict) -> Result<()> {
    let mut random = Random::new(seed, 8_100_000);
    fleet.start(fleet.nodes())?;
    fleet.await_ready(START_LIMIT).context("the first start")?;
    make_bucket(&fleet.launches[0], BUCKET)?;
    write_all(target, &mut random, &fleet.nodes().collect::<Vec<_>>())?;
    fleet.settle(SETTLE_LIMIT)?;
    let mut order: Vec<usize> = fleet.nodes().collect();
    random.shuffle(&mut order);
    let (down, up) = order.split_at(SHAPE.nodes / 2);
    fleet.kill(down.iter().copied())?;
    for node in down {
        target.register.node_died(*node);
    }
    let read = up.iter().try_for_each(|node| {
        target.verify_through(*node).with_context(|| format!("through node {}", node + 1))
    });
    verdict.check(&format!("{SHAPE}: 4 down, all is read"), read.map(|()| String::new()));
    for node in up {
        let refused = ensure_refused(target, *node);
        verdict.check(&format!("{SHAPE}: 4 up, node {} refuses writes", node + 1), refused);
    }
    fleet.start([down[0]])?;
    fleet.await_ready(START_LIMIT).context("with 5 up")?;
    let up: Vec<usize> = up.iter().copied().chain([down[0]]).collect();
    let taken = write_all(target, &mut random, &up);
    let taken = taken.and_then(|()| up.iter().try_for_each(|node| target.verify_through(*node)));
    verdict.check(&format!("{SHAPE}: 5 up, new objects are taken"), taken.map(|()| String::new()));
    fleet.start(down[1..].iter().copied())?;
    fleet.await_ready(START_LIMIT).context("with all up again")?;
    let took = fleet.settle(SETTLE_LIMIT)?;
    target.register.all_settled();
    println!("settled after {} ms", took.as_millis());
    target.verify_all()
}

/// Writes every key once, through the nodes in turn. What is refused at first is tried again for a while:
/// it takes nodes a moment to see that others have died, or come back.
fn write_all(target: &Target<'_>, random: &mut Random, nodes: &[usize]) -> Result<()> {
    let mut clients: Vec<_> = nodes.iter().map(|node| target.connect(*node)).collect();
    for key in 0..KEYS {
        let deadline = Instant::now() + NOTICE_LIMIT;
        let connection = &mut clients[key % nodes.len()];
        while let Err(why) = target.write(connection, key, random) {
            ensure!(Instant::now() < deadline, "through node {}: {why}", connection.node + 1);
            back_off();
        }
    }
    Ok(())
}

fn ensure_refused(target: &Target<'_>, node: usize) -> Result<String> {
    let text = refused_put(target, node)?;
    ensure!(text.contains("1 more drive"), "the text does not say that one is missing: {text}");
    Ok(String::new())
}
