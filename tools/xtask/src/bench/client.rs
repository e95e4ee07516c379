//! `cargo xtask bench --client`: compares the binary's client with MinIO's `mc`, by turns on one server
//! with one drive. CPU and memory are the client's.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::program::Program;
use super::table::Table;
use super::{MIB, Options, flush, page};
use crate::server::{Launch, Layout};
use crate::verdict::Verdict;
use crate::{clients, proc};

const SMALL_BYTES: u64 = 4096;
const FILES_PER_FOLDER: u64 = 200;
const POLL_INTERVAL: Duration = Duration::from_millis(10);

pub(super) fn run(options: &Options, folder: &Path) -> Result<Verdict> {
    let clients =
        [("basalt", fs::canonicalize(options.program()?)?), ("mc", clients::mc_program()?)];
    let (files, large_mib) = if options.short { (1000, 64) } else { (20_000, 1024) };
    let files = options.keys.unwrap_or(files);
    for number in 0..files {
        write_random(
            &folder.join(format!("small/{}/{number}", number / FILES_PER_FOLDER)),
            SMALL_BYTES,
        )?;
    }
    write_random(&folder.join("large/file"), large_mib << 20)?;
    let mut launch =
        Launch::new(&clients[0].1, &folder.join("server"), Layout { drives: 1, parity: 0 })?;
    launch.drives = vec![launch.drive(0).display().to_string()];
    let mut server = launch.start()?;
    server.await_ready(Duration::from_secs(60))?;
    let alias = format!(
        "http://{}:{}@{}",
        launch.credentials.access, launch.credentials.secret, launch.address
    );

    let mut table = Table::default();
    for round in 0..options.rounds() {
        for (source, title) in
            [("small", format!("{files} files of 4 KiB")), ("large", format!("{large_mib} MiB"))]
        {
            for (name, program) in &clients {
                let client = |arguments: &[&str]| {
                    let mut client = Command::new(program);
                    client
                        .current_dir(folder)
                        .env_clear()
                        .env("HOME", folder)
                        .env("MC_HOST_store", &alias);
                    flush(folder)?;
                    measure(client.arg("--quiet").args(arguments))
                        .with_context(|| format!("{name} {arguments:?}"))
                };
                let bucket = format!("store/{name}-{source}-{round}");
                client(&["mb", &bucket])?;
                for (verb, from, to) in
                    [("Upload", source, &*bucket), ("Download", &bucket, "copy")]
                {
                    let figures = client(&["mirror", from, to])?;
                    for (unit, value) in ["s", "CPU s", "peak MiB"].into_iter().zip(figures) {
                        table.add(&format!("{verb} {title}: {unit}"), name, value);
                    }
                }
                let compared = Command::new("diff")
                    .current_dir(folder)
                    .args(["-rq", source, "copy"])
                    .status()?;
                ensure!(compared.success(), "the copy that {name} made differs");
                fs::remove_dir_all(folder.join("copy"))?;
            }
        }
    }
    let programs = [Program::own(options)?, Program::of(clients[1].1.clone())];
    page::publish(
        options,
        &table.with_ratios().text("`mirror`"),
        &format!("Medians of {} turns.", options.rounds()),
        &programs,
    )?;
    server.stop()?;
    Ok(Verdict::of(true))
}

fn write_random(path: &Path, bytes: u64) -> Result<()> {
    fs::create_dir_all(path.parent().context("a file has a folder")?)?;
    io::copy(&mut File::open("/dev/urandom")?.take(bytes), &mut File::create(path)?)?;
    Ok(())
}

/// Returns the command's seconds, CPU seconds and peak memory in MiB.
fn measure(command: &mut Command) -> Result<[f64; 3]> {
    let (cpu_before, began, mut peak) = (proc::cpu_seconds_of_children()?, Instant::now(), 0);
    let mut child = command.stdout(Stdio::null()).spawn()?;
    while child.try_wait()?.is_none() {
        // A process that is ending has no such figure.
        peak = proc::peak_bytes(child.id()).unwrap_or(peak);
        thread::sleep(POLL_INTERVAL);
    }
    let (seconds, status) = (began.elapsed().as_secs_f64(), child.wait()?);
    ensure!(status.success(), "{status}");
    Ok([seconds, proc::cpu_seconds_of_children()? - cpu_before, peak as f64 / MIB])
}
