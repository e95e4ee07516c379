//! Checks the server's memory use: runs all workloads for some minutes on a fixed set of names and
//! samples resident memory. Growth under this load is a leak.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::deployment::{Deployment, plan};
use super::load::alongside;
use super::work::{BUCKET, CONNECTIONS, Case, Verb, Work, Workload};
use super::{MIB, Options};
use crate::proc;
use crate::server::Layout;
use crate::verdict::Verdict;

/// In the first minute buffers and connections are taken for the first time.
const MINUTES_MIN: u64 = 3;
/// How much more the last minute may take than the second.
const GROWTH_MAX: f64 = 1.05;
const SAMPLE_EVERY: Duration = Duration::from_millis(200);

pub(super) fn run(options: &Options, folder: &Path) -> Result<Verdict> {
    let minutes = options.memory.unwrap_or_default();
    ensure!(minutes >= MINUTES_MIN, "memory is watched for at least {MINUTES_MIN} minutes");
    let (program, mut verdict) = (options.program()?, Verdict::default());
    for layout in Layout::chosen(options.drives) {
        let node = Deployment::start(plan(&program, &folder.join(layout.to_string()), 1, layout)?)?;
        verdict.check(&format!("memory, {layout}"), check(&node, minutes).map(|()| String::new()));
    }
    Ok(verdict)
}

/// Prints the resident memory of each minute. Fails if it grew or exceeded the server's budget.
fn check(Deployment { fleet, target, .. }: &Deployment, minutes: u64) -> Result<()> {
    let budget = fleet.server(0).memory_budget().context("the server printed no memory budget")?;
    let signed =
        |work: Work| Workload::new(Case { verb: Verb::PutSigned, ..work.case(CONNECTIONS) });
    let (large, small) = (signed(Work::GetLarge), signed(Work::GetSmall));
    let read = Workload::new(Work::GetLarge.case(CONNECTIONS));
    read.fill(target)?;
    small.fill(target)?;
    let of_large = [(&large, Verb::Put), (&large, Verb::PutSigned), (&read, Verb::Get)];
    let of_small = [Verb::PutSigned, Verb::Get, Verb::Head].map(|verb| (&small, verb));
    let mix = [of_large, of_small].concat();
    // Each cycle ends with one page of a listing.
    let (cycle, window) = (mix.len() as u64 + 1, Duration::from_secs(60 * minutes));
    let request = |client: &mut _, number| match mix.get((number % cycle) as usize) {
        Some((workload, verb)) => workload.send(*verb, client, number / cycle).map(|_| 1),
        None => client.list_page(BUCKET, None).map(|_| 1),
    };
    let (samples, measured) = alongside(
        |is_over| watch(target.pids[0], is_over),
        || target.for_each(0..u64::MAX, CONNECTIONS, window, request),
    )?;
    let means: Vec<f64> = (0..minutes).map(|minute| mean(&samples, minute)).collect();
    let formatted: Vec<String> = means.iter().map(|mean| format!("{:.0}", mean / MIB)).collect();
    let most = samples.iter().map(|(_, bytes)| *bytes).max().context("no samples")?;
    println!(
        "  {:.0} requests/s; resident in each minute, MiB: {}; at most {:.0}",
        measured.load.per_second(),
        formatted.join(" "),
        most as f64 / MIB
    );
    let (second, last) = (means[1], *means.last().expect("at least three"));
    ensure!(
        last <= second * GROWTH_MAX,
        "the last minute took {:.1} % more memory than the second",
        (last / second - 1.0) * 100.0
    );
    ensure!(most <= budget, "{most} bytes were resident, the server had said {budget}");
    Ok(())
}

/// Resident bytes from now on, with the seconds since then.
fn watch(pid: u32, over: &AtomicBool) -> Result<Vec<(u64, u64)>> {
    let start = Instant::now();
    let mut samples = Vec::new();
    while !over.load(Ordering::Relaxed) {
        samples.push((start.elapsed().as_secs(), proc::resident_bytes(pid)?));
        thread::sleep(SAMPLE_EVERY);
    }
    Ok(samples)
}

fn mean(samples: &[(u64, u64)], minute: u64) -> f64 {
    let within = samples.iter().filter(|(second, _)| second / 60 == minute);
    let bytes: Vec<f64> = within.map(|(_, bytes)| *bytes as f64).collect();
    bytes.iter().sum::<f64>() / bytes.len().max(1) as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mean_of_a_minute_uses_only_its_own_samples() {
        let samples = [(0, 10), (59, 20), (60, 100), (119, 300), (120, 7)];
        assert_eq!([0, 1, 2].map(|minute| mean(&samples, minute)), [15.0, 200.0, 7.0]);
    }
}
