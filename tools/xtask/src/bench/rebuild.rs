//! `cargo xtask bench --rebuild`: how fast a drive heals after replacement by an empty directory.
//! Large objects are compared with the volume's write rate; small ones are measured by count.
//!
//! All drives share one volume here. For every byte that the new drive gets, k are read from others
//! on the same volume; on separate devices, these reads would not slow the writes. So the share is
//! a lower bound, and smaller the more data shards there are.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};

use super::history::Figures;
use super::work::{self, Target};
use super::{Options, raw, row};
use crate::server::{self, Launch, Layout};
use crate::verdict::Verdict;

const READY: Duration = Duration::from_secs(30);
const REFILLED: Duration = Duration::from_secs(3600);
const MIB: f64 = (1 << 20) as f64;

/// A build of the server, and what its figures are called: with large objects, and with small ones.
struct Build {
    program: PathBuf,
    metrics: [&'static str; 2],
}

pub(super) fn run(options: &Options, folder: &Path) -> Result<Verdict> {
    let metrics = ["rebuild of a drive", "rebuild, 4 KiB"];
    let mut builds = vec![Build { program: server::program(None)?, metrics }];
    builds.extend(options.other()?.map(Path::to_owned).map(|program| {
        let metrics = ["rebuild by the other build", "rebuild by the other build, 4 KiB"];
        Build { program, metrics }
    }));
    let drive_bytes: u64 = if options.short { 64 << 20 } else { 512 << 20 };
    let small_objects = if options.short { 5_000 } else { 50_000 };
    let mut figures = Figures::default();
    for layout in Layout::chosen(options.drives) {
        let data_drives = (layout.drives - layout.parity) as u64;
        for round in 0..options.rounds() {
            println!("{layout}, round {} of {}", round + 1, options.rounds());
            raw::measure(folder, &mut figures)?;
            for Build { program, metrics: [large, small] } in &builds {
                let place = folder.join("drives");
                let mib = rebuild(program, &place, layout, |target| {
                    let bytes = work::fill_large(target, drive_bytes * data_drives)?;
                    Ok(bytes as f64 / data_drives as f64 / MIB)
                })?;
                fs::remove_dir_all(&place)?;
                let objects = rebuild(program, &place, layout, |target| {
                    work::fill_small(target, small_objects)?;
                    Ok(small_objects as f64)
                })?;
                fs::remove_dir_all(&place)?;
                println!("  {large}: {mib:.0} MiB/s, {objects:.0} small objects/s");
                figures.add(Some(layout.drives), row(large, "MiB/s", mib));
                figures.add(Some(layout.drives), row(small, "objects/s", objects));
            }
        }
    }
    println!("\n{}", figures.table());
    Ok(Verdict { passed: figures.len(), failed: 0 })
}

/// What a drive gets each second that takes the place of a lost one, from joining its set to its vote. `fill`
/// writes the objects, and says how much of them each drive has.
fn rebuild(
    program: &Path,
    folder: &Path,
    layout: Layout,
    fill: impl Fn(&Target) -> Result<f64>,
) -> Result<f64> {
    let launch = Launch::new(program, folder, layout)?;
    let mut server = launch.start()?;
    server.await_ready(READY)?;
    let target = Target::new(launch.address, launch.credentials.clone(), vec![server.pid()])?;
    let on_a_drive = fill(&target)?;
    let mark = server.log_mark();
    fs::remove_dir_all(launch.drive(0)).context("losing a drive")?;
    fs::create_dir(launch.drive(0)).context("replacing it")?;
    let joined = server.await_line(mark, &["healing started"], READY)?;
    let refilled = server.await_line(mark, &["drive healed"], REFILLED)?;
    server.stop()?;
    Ok(on_a_drive / refilled.duration_since(joined).as_secs_f64())
}
