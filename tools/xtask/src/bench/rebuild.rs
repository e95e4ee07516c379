//! `cargo xtask bench --rebuild`: how fast a drive heals after replacement by an empty directory.
//! Large objects are compared with the volume's write rate; small ones are measured by count.
//!
//! All drives share one volume here. For every byte that the new drive gets, k are read from others
//! on the same volume; on separate devices, these reads would not slow the writes. So the share is
//! a lower bound, and smaller the more data shards there are.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use basalt_bench::probe::drive::measure_directory;

use super::deployment::{Deployment, plan};
use super::program::Program;
use super::table::Table;
use super::work::{CONNECTIONS, Case, LARGE_BYTES, SMALL_BYTES, Verb, Workload};
use super::{MIB, Options};
use crate::server::Layout;
use crate::verdict::Verdict;

const READY: Duration = Duration::from_secs(30);
const REFILLED: Duration = Duration::from_secs(3600);
const PROBE_PHASE: Duration = Duration::from_secs(1);

pub(super) fn run(options: &Options, folder: &Path) -> Result<Verdict> {
    let (drive_bytes, small) = if options.short { (64 << 20, 5_000) } else { (512 << 20, 50_000) };
    let (programs, mut table) = (Program::all(options)?, Table::default());
    for layout in Layout::chosen(options.drives) {
        let (column, data_drives) = (layout.to_string(), (layout.drives - layout.parity) as u64);
        let large = u64::div_ceil(drive_bytes * data_drives, LARGE_BYTES);
        let drive_mib = (large * LARGE_BYTES / data_drives) as f64 / MIB;
        for round in 1..=options.rounds() {
            println!("{layout}, round {round} of {}", options.rounds());
            let volume = measure_directory(folder, PROBE_PHASE, 1)?;
            let written = volume.write_bytes_per_second.expect("a directory is written to");
            table.add("volume write, MiB/s", &column, written / MIB);
            table.add("volume read, MiB/s", &column, volume.read_bytes_per_second / MIB);
            for Program { path, name, .. } in &programs {
                let mib = drive_mib / heal(path, folder, layout, LARGE_BYTES, large)?;
                let objects = small as f64 / heal(path, folder, layout, SMALL_BYTES, small)?;
                println!("  {name}: {mib:.0} MiB/s, {objects:.0} small objects/s");
                table.add(&format!("{name}, MiB/s"), &column, mib);
                table.add(&format!("{name}, 4 KiB objects/s"), &column, objects);
            }
        }
    }
    println!("{}", table.text("median"));
    Ok(Verdict::of(true))
}

/// Writes objects, replaces a drive, and returns the seconds from the start of healing to its end.
fn heal(program: &Path, folder: &Path, layout: Layout, bytes: u64, keys: u64) -> Result<f64> {
    let place = tempfile::tempdir_in(folder).context("a folder for the drives")?;
    let mut node = Deployment::start(plan(program, place.path(), 1, layout)?)?;
    Workload::new(Case::new(Verb::Put, bytes, keys, CONNECTIONS)).fill(&node.target)?;
    let (server, drive) = (node.fleet.server(0), node.fleet.drive(0, 0));
    let mark = server.log_mark();
    fs::remove_dir_all(&drive).context("losing a drive")?;
    fs::create_dir(&drive).context("replacing it")?;
    let joined = server.await_line(mark, &["healing started"], READY)?;
    let refilled = server.await_line(mark, &["drive healed"], REFILLED)?;
    node.fleet.stop([0])?;
    Ok(refilled.duration_since(joined).as_secs_f64())
}
