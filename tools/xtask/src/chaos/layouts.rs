//! Formats clusters of several layouts, restarts them half at a time, and swaps the drives of two
//! nodes. Swapped drives must serve from their new nodes.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::ground::Ground;
use crate::fleet::{Fleet, Shape};
use crate::load::register::Register;
use crate::load::{Target, make_bucket};
use crate::random::Random;
use crate::verdict::Verdict;

/// With a parity of half the drives, half of the nodes serve every read.
const SHAPES: [Shape; 4] = [
    Shape { nodes: 2, drives: 4, parity: 4 },
    Shape { nodes: 4, drives: 4, parity: 8 },
    Shape { nodes: 8, drives: 1, parity: 4 },
    Shape { nodes: 8, drives: 2, parity: 8 },
];
const SHORT: [Shape; 2] = [SHAPES[0], SHAPES[2]];
const BUCKET: &str = "layouts";
const KEYS: usize = 32;
const START_LIMIT: Duration = Duration::from_secs(60);
const SETTLE_LIMIT: Duration = Duration::from_secs(120);
const TELL_LIMIT: Duration = Duration::from_secs(30);

pub(crate) fn run(program: &Path, folder: &Path, seed: u64, short: bool) -> Verdict {
    let mut verdict = Verdict::default();
    let is_asked_for = |shape: &&Shape| !short || SHORT.contains(shape);
    for &shape in SHAPES.iter().filter(is_asked_for) {
        let folder = folder.join(format!("{}x{}", shape.nodes, shape.drives));
        let register = Register::new(seed, KEYS);
        if let Err(error) = walk(program, &folder, shape, &register, seed, &mut verdict) {
            verdict.check(&format!("{shape}"), Err(error));
        }
        // Sixteen drives take gigabytes, and what is of interest after a failure are the logs.
        for node in 1..=shape.nodes {
            for drive in 1..=shape.drives {
                let drive = folder.join(format!("n{node}/d{drive}"));
                if let Err(error) = fs::remove_dir_all(&drive) {
                    println!("{} is left: {error}", drive.display());
                }
            }
        }
    }
    verdict
}

fn walk(
    program: &Path,
    folder: &Path,
    shape: Shape,
    register: &Register,
    seed: u64,
    verdict: &mut Verdict,
) -> Result<()> {
    let mut fleet =
        Fleet::new(program, folder, shape, Ground::prepare(shape.nodes)?)?.with_both_backends(seed);
    let launches = fleet.launches.clone();
    let target = Target { launches: &launches, bucket: BUCKET, register };
    let formed = form(&mut fleet, &target, seed);
    let has_formed = formed.is_ok();
    verdict.check(&format!("{shape}: formed, written"), formed);
    ensure!(has_formed, "given up");
    let halved = halve(&mut fleet, &target);
    let have_met = halved.is_ok();
    verdict.check(&format!("{shape}: half of the nodes serve reads"), halved);
    ensure!(have_met, "given up");
    let exchanged = exchange(&mut fleet, &target);
    verdict.check(&format!("{shape}: exchanged drives serve"), exchanged);
    register.tally.ensure_correct()
}

fn form(fleet: &mut Fleet, target: &Target<'_>, seed: u64) -> Result<String> {
    fleet.start(fleet.nodes())?;
    let took = fleet.await_ready(START_LIMIT)?;
    make_bucket(&fleet.launches[0], BUCKET)?;
    let mut random = Random::new(seed, 8_300_000);
    for key in 0..KEYS {
        let mut connection = target.connect(key);
        target.write(&mut connection, key, &mut random).map_err(anyhow::Error::msg)?;
    }
    fleet.settle(SETTLE_LIMIT)?;
    Ok(format!("ready after {} ms", took.as_millis()))
}

/// All end; half start and serve what there is; the others join them.
fn halve(fleet: &mut Fleet, target: &Target<'_>) -> Result<String> {
    fleet.stop(fleet.nodes())?;
    // Every second one.
    let half: Vec<usize> = fleet.nodes().filter(|node| node % 2 == 1).collect();
    fleet.start(half.iter().copied())?;
    let took = fleet.await_ready(START_LIMIT).context("half of them")?;
    half.iter().try_for_each(|node| target.verify_through(*node))?;
    fleet.start(fleet.nodes().filter(|node| !half.contains(node)))?;
    fleet.await_ready(START_LIMIT).context("the other half")?;
    fleet.settle(SETTLE_LIMIT)?;
    target.verify_all()?;
    Ok(format!("ready after {} ms", took.as_millis()))
}

/// The first drives of two nodes change places while those are down.
fn exchange(fleet: &mut Fleet, target: &Target<'_>) -> Result<String> {
    let nodes = [0, 1];
    let [one, other] = nodes.map(|node| fleet.drive(node, 0));
    fleet.stop(nodes)?;
    swap(&one, &other)?;
    fleet.start(nodes)?;
    for node in nodes {
        let said = fleet.server(node).await_line(0, &["drives have moved"], TELL_LIMIT);
        said.with_context(|| format!("node {}", node + 1))?;
    }
    fleet.await_ready(START_LIMIT).context("with exchanged drives")?;
    fleet.settle(SETTLE_LIMIT).context("with exchanged drives")?;
    target.verify_all().context("with exchanged drives")?;
    fleet.stop(nodes)?;
    swap(&one, &other)?;
    fleet.start(nodes)?;
    fleet.await_ready(START_LIMIT).context("with the drives in their places")?;
    fleet.settle(SETTLE_LIMIT)?;
    target.verify_all()?;
    Ok(String::new())
}

fn swap(one: &Path, other: &Path) -> Result<()> {
    let aside = one.with_extension("aside");
    fs::rename(one, &aside)?;
    fs::rename(other, one)?;
    fs::rename(&aside, other).context("exchanging two drives")
}
