//! `cargo xtask bench --compression`: the space and the CPU time of objects with the content of real
//! files, on servers that compress and on one that does not. Random bytes show what compression costs
//! where it gains nothing.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::compare::{WARM_UP, schedule};
use super::deployment::{Deployment, LIMIT, plan};
use super::load::send_once;
use super::profile::Recording;
use super::program::Program;
use super::table::Table;
use super::work::BUCKET;
use super::{MIB, Options, flush, page, space};
use crate::s3::{Client, Request};
use crate::server::Layout;
use crate::verdict::Verdict;
use crate::{command, random};

const KEYS: u64 = 32;
/// An object has the start of a longer file.
const OBJECT_BYTES_MAX: usize = 16 << 20;
const RANDOM_BYTES: [usize; 2] = [64 << 10, 4 << 20];
const RANGE_BYTES: usize = 64 << 10;

#[derive(Clone, Copy, Debug)]
enum Verb {
    Put,
    Get,
    Range,
}

pub(super) fn run(options: &Options, folder: &Path) -> Result<Verdict> {
    let (programs, mut table) = (Program::all(options)?, Table::default());
    let mut servers = Vec::from_iter(programs.iter().map(|program| (program, "on")));
    servers.push((&programs[0], "off"));
    for file in &options.compression {
        let mut body = fs::read(file).with_context(|| format!("reading {}", file.display()))?;
        ensure!(body.len() > RANGE_BYTES, "{} is too short", file.display());
        body.truncate(OBJECT_BYTES_MAX);
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        let verbs = [Verb::Put, Verb::Get, Verb::Range];
        compare(options, folder, &servers, (&name, &body), &verbs, &mut table)?;
    }
    servers.drain(1..servers.len() - 1);
    for bytes in RANDOM_BYTES {
        let (name, body) =
            (format!("{} KiB of random bytes", bytes >> 10), random::bytes(1, bytes));
        compare(options, folder, &servers, (&name, &body), &[Verb::Put], &mut table)?;
    }
    let method = format!("Medians of {} turns.", schedule(options)?.0);
    page::publish(options, &table.with_ratios().text("Compression"), &method, &programs)?;
    Ok(Verdict::of(true))
}

fn compare(
    options: &Options,
    folder: &Path,
    servers: &[(&Program, &str)],
    (name, body): (&str, &[u8]),
    verbs: &[Verb],
    table: &mut Table,
) -> Result<()> {
    let (place, (rounds, window)) = (tempfile::tempdir_in(folder)?, schedule(options)?);
    let mut running = Vec::new();
    for (program, switch) in servers {
        let column = format!("{}, {switch}", program.name);
        let layout = options.drives.unwrap_or(Layout::SIXTEEN);
        let mut fleet =
            plan(&program.path, &place.path().join(running.len().to_string()), 1, layout)?;
        fleet.launches[0].environment.push(("MINIO_COMPRESSION_ENABLE", (*switch).to_owned()));
        let mut server = Deployment::start(fleet)?;
        server
            .target
            .for_each(0..KEYS, 4, LIMIT, |client, key| send(client, Verb::Put, key, body))?;
        let share = stored_bytes(&mut server)? as f64 / (KEYS * body.len() as u64) as f64;
        table.add(&format!("{name}: % of its size on the drives"), &column, 100.0 * share);
        running.push((column, server));
    }
    for &verb in verbs {
        for round in 1..=rounds {
            for (column, Deployment { target, is_basalt, .. }) in &running {
                flush(folder)?;
                let step = |client: &mut Client, worker: usize, count: u64| {
                    let number = worker as u64 + count * options.connections as u64;
                    send(client, verb, number, body).map(Some)
                };
                target.run(options.connections, WARM_UP, &step)?;
                let is_profiled = options.profile && round == rounds && *is_basalt;
                let recording = is_profiled.then(|| Recording::start(&target.pids)).transpose()?;
                let measured = target.run(options.connections, window, &step)?;
                recording.map(|it| it.finish(&format!("{name} {verb:?} {column}"))).transpose()?;
                let cpu_ms = measured.server_cpu * MIB * 1e3;
                println!(
                    "round {round} of {rounds}, {name}, {verb:?}, {column}: {cpu_ms:.3} ms/MiB"
                );
                table.add(&format!("{name}: {verb:?}, ms of CPU per MiB"), column, cpu_ms);
            }
            running.reverse();
        }
    }
    Ok(())
}

/// Returns the bytes of the body. MinIO's defaults select the key for compression.
fn send(client: &mut Client, verb: Verb, number: u64, body: &[u8]) -> Result<u64> {
    let key = format!("{}.log", number % KEYS);
    let start = random::mix(number) as usize % (body.len() - RANGE_BYTES + 1);
    let range = format!("bytes={start}-{}", start + RANGE_BYTES - 1);
    let (get, range) = (Request::new("GET", BUCKET, &key), [("range", &*range)]);
    let (request, length) = match verb {
        Verb::Put => {
            return send_once(client, &Request::new("PUT", BUCKET, &key).body(body))
                .map(|()| body.len() as u64);
        }
        Verb::Get => (get, body.len() as u64),
        Verb::Range => (get.headers(&range), RANGE_BYTES as u64),
    };
    client.transfer(&request, length).map(|_retries| length)
}

/// With parity: Basalt's live bytes, or the blocks of MinIO's files.
fn stored_bytes(server: &mut Deployment) -> Result<u64> {
    let launch = server.fleet.launches[0].clone();
    let drives = (0..launch.layout.drives).map(|drive| launch.drive(drive));
    if server.is_basalt {
        server.fleet.stop([0])?;
        let bytes = drives.map(|drive| space::inspect(&launch.program, &drive)).sum();
        return server.resume(LIMIT).and(bytes);
    }
    let mut du = Command::new("du");
    let sizes = command::output(du.arg("-sB1").args(drives.map(|it| it.join(BUCKET))), LIMIT)?;
    let size = |line: &str| Ok(line.split('\t').next().unwrap_or_default().parse::<u64>()?);
    String::from_utf8(sizes)?.lines().map(size).sum()
}
