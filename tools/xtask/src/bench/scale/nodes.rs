//! The parts of `--scale` that run a cluster. Each round starts new clusters, one at a time.

use std::process::Command;
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::Result;

use super::{Run, by_node, cpu_by_node, total};
use crate::bench::deployment::{Deployment, LIMIT, plan};
use crate::bench::load::send_once;
use crate::bench::work::BUCKET;
use crate::s3::Request;
use crate::server::Layout;
use crate::{command, random};

const OBJECT_BYTES: usize = 4 << 20;
const RECEIVED: &str = "minio_inter_node_traffic_received_bytes";
const MANY_NODES: usize = 32;
/// The work that follows a first start has ended after this long.
const START_UP: Duration = Duration::from_secs(15);

/// Calls `measure` with a new cluster of single-core nodes, for each round and build.
fn on_clusters(
    run: &mut Run<'_>,
    (nodes, layout): (usize, Layout),
    measure: impl Fn(&mut Run<'_>, usize, &mut Deployment) -> Result<()>,
) -> Result<()> {
    for _ in 0..run.options.rounds() {
        for program in run.builds_of_basalt() {
            let folder = tempfile::tempdir_in(run.folder)?;
            let mut fleet = plan(&run.programs[program].path, folder.path(), nodes, layout)?;
            for launch in &mut fleet.launches {
                let settings = [("BASALT_CORES", "1"), ("BASALT_MEMORY", "512MiB")];
                launch.environment.extend(settings.map(|(name, value)| (name, value.to_owned())));
            }
            measure(run, program, &mut Deployment::start(fleet)?)?;
        }
    }
    Ok(())
}

pub(super) fn replacement(run: &mut Run<'_>) -> Result<()> {
    let (objects, body) =
        (if run.options.short { 32 } else { 256 }, random::bytes(1, OBJECT_BYTES));
    let (stored, new) = (objects as f64 * OBJECT_BYTES as f64, 3);
    on_clusters(run, (4, Layout::SIXTEEN), |run, program, cluster| {
        cluster.target.for_each(0..objects, 2, LIMIT, |client, number| {
            send_once(client, &Request::new("PUT", BUCKET, &number.to_string()).body(&body))
                .map(|()| 1)
        })?;
        cluster.fleet.settle(LIMIT)?;
        let (mut received_before, mut cpu_before) =
            (by_node(cluster, RECEIVED)?, cpu_by_node(cluster)?);
        (received_before[new], cpu_before[new]) = (0.0, 0.0);
        cluster.fleet.stop([new])?;
        let drives = Vec::from_iter((0..4).map(|drive| cluster.fleet.drive(new, drive)));
        for drive in &drives {
            fs::remove_dir_all(drive).and_then(|()| fs::create_dir(drive))?;
        }
        command::output(
            Command::new(&run.programs[program].path).arg("replace").args(&drives),
            LIMIT,
        )?;
        let start = Instant::now();
        cluster.resume(LIMIT)?;
        for drive in &drives {
            cluster.fleet.server(new).await_line(
                0,
                &["drive healed", &drive.to_string_lossy()],
                LIMIT,
            )?;
        }
        let seconds = start.elapsed().as_secs_f64();
        let since = |now: Vec<f64>, before: &[f64]| {
            Vec::from_iter(now.iter().zip(before).map(|(now, before)| now - before))
        };
        let cpu = since(cpu_by_node(cluster)?, &cpu_before);
        cluster.fleet.settle(LIMIT)?;
        let received = since(by_node(cluster, RECEIVED)?, &received_before);
        let (all_cpu, most_cpu) =
            (cpu.iter().sum::<f64>(), cpu.iter().copied().fold(0.0, f64::max));
        for (row, value) in [
            ("bytes to the new node / stored", received[new] / stored),
            ("bytes between all nodes / stored", received.iter().sum::<f64>() / stored),
            ("CPU seconds per GiB stored", all_cpu / stored * f64::from(1 << 30)),
            ("busiest node's share of the CPU, %", 100.0 * most_cpu / all_cpu),
            ("seconds", seconds),
        ] {
            run.add(&format!("replacing a node, {row}"), program, value);
        }
        Ok(())
    })
}

pub(super) fn idle(run: &mut Run<'_>) -> Result<()> {
    let layout = Layout { drives: 2 * MANY_NODES, parity: 4 };
    on_clusters(run, (MANY_NODES, layout), |run, program, cluster| {
        thread::sleep(START_UP);
        let frames = || total(cluster, "basalt_node_frames_sent_total");
        let cpu = || cpu_by_node(cluster).map(|cpu| cpu.iter().sum::<f64>());
        // The CPU time is read between the scrapes, so that it does not include them.
        let (start, frames_before, cpu_before, quiet) =
            (Instant::now(), frames()?, cpu()?, Instant::now());
        thread::sleep(2 * run.options.window());
        let (cpus, seconds) =
            ((cpu()? - cpu_before) / quiet.elapsed().as_secs_f64(), start.elapsed().as_secs_f64());
        run.add("32 idle nodes, frames per second", program, (frames()? - frames_before) / seconds);
        run.add("32 idle nodes, % of a CPU", program, 100.0 * cpus);
        Ok(())
    })
}
