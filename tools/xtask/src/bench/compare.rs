//! `cargo xtask bench`: compares the CPU time and rate of servers: as a cluster, or on one node by
//! object size or by scenario.
//!
//! The servers take turns, and every second round reverses the order to cancel machine drift. Each
//! size or group of scenarios gets new servers whose drives are removed afterwards, so groups do not
//! affect each other and a run needs space for only one.

mod chart;
mod results;
pub(super) mod servers;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use basalt_bench::probe::drive::keep_busy;

use super::load::{Target, alongside};
use super::profile::Recording;
use super::program::{Kind, Program};
use super::work::{Case, DELETED_AT_ONCE, Setup, Verb, Work, Workload};
use super::{Options, page, volumes};
use crate::chaos::{BandwidthLimit, run_apart};
use crate::command;
use crate::verdict::Verdict;
use results::{Results, Turn};
use servers::{Confinement, Running};

/// The rows of the default comparison, unless they are [`ON_REQUEST`].
const CLUSTER_GROUPS: [&[Work]; 7] = [
    &[Work::NodesGet, Work::NodesRange, Work::NodesSample, Work::NodesGetSmall],
    &[Work::NodesPut],
    &[Work::NodesPutSigned],
    &[Work::NodesPutSmall],
    &[Work::NodesOverwrite],
    &[Work::NodesDelete],
    &[Work::BusyFooter, Work::BusySample],
];
/// The scenarios in the order of the tables. Degraded erasure sets take turns with a healthy one.
const GROUPS: [&[Work]; 9] = [
    &[Work::GetLarge, Work::GetBusy, Work::GetRanges, Work::GetOneLost, Work::GetFourLost],
    &[Work::GetTls],
    &[Work::PutLarge],
    &[Work::PutLargeSigned],
    &[Work::PutStream],
    &[Work::GetStream],
    &[Work::PutMedium, Work::GetMedium],
    &[Work::PutSmall],
    &[Work::GetSmall, Work::Head, Work::List],
];
/// They run only if `--work` names them.
const ON_REQUEST: [Work; 4] =
    [Work::PutMedium, Work::GetMedium, Work::NodesOverwrite, Work::NodesDelete];
/// Shorter turns overstate the cost of MinIO's small PUTs.
const WINDOW: Duration = Duration::from_secs(6);
const SMOKE_WINDOW: Duration = Duration::from_millis(1500);
/// Before its turn, a server allocates the memory again that it released while it was idle.
pub(super) const WARM_UP: Duration = Duration::from_millis(300);

/// The bandwidth that all nodes and clients share in the turns with downloads.
pub(super) const SLOW_NETWORK_MBIT: u32 = 240;
/// The downloads need about this long to fill the queues of the slow network.
const FILLING: Duration = Duration::from_secs(3);

struct Comparison<'a> {
    options: &'a Options,
    folder: &'a Path,
    programs: Vec<Program>,
    rounds: u32,
    window: Duration,
}

/// The number of rounds, and the length of a turn.
pub(super) fn schedule(options: &Options) -> Result<(u32, Duration)> {
    let (rounds, window) = if options.short { (1, SMOKE_WINDOW) } else { (3, WINDOW) };
    let (rounds, window) = (options.rounds.unwrap_or(rounds), options.seconds.unwrap_or(window));
    ensure!(
        options.short || WINDOW <= window,
        "a turn lasts at least {WINDOW:?}; add --short for a smoke test"
    );
    Ok((rounds, window))
}

pub(super) fn run(options: &Options, folder: &Path) -> Result<Verdict> {
    let (rounds, window) = schedule(options)?;
    if options.record {
        volumes::require()?;
    }
    let programs = Program::all(options)?;
    ensure!(
        !options.record || 1 < programs.len(),
        "--record needs a program to compare: add --beside"
    );
    // The server has been built by now, which may need the network.
    if options.is_of_cluster()
        && let Some(verdict) = run_apart()?
    {
        return Ok(verdict);
    }
    for Program { name, kind, .. } in &programs {
        ensure!(
            options.is_by_size() || *kind == Kind::ErasureCoded,
            "{name} is compared only by size: add --sizes"
        );
    }
    let names = programs.iter().map(|program| program.name.clone()).collect();
    let comparison = Comparison { options, folder, programs, rounds, window };
    let (mut turns, mut verdict) = (Vec::new(), Verdict::default());
    for cases in groups(options).iter().filter(|cases| !cases.is_empty()) {
        let title = Vec::from_iter(cases.iter().map(Case::to_string)).join("; ");
        verdict.check(&title, comparison.run(cases, &mut turns).map(|()| String::new()));
    }
    let results = Results::new(names, options.connections, turns);
    if verdict.is_success() {
        let schedule = format!(
            "{}; medians of {rounds} turns of {} s",
            volumes::method(),
            window.as_secs_f64()
        );
        let (tables, method) = results.for_page(options.layout(), &schedule);
        page::publish(options, &tables, &method, &comparison.programs)?;
        if options.is_by_size() && !options.one_drive {
            // The chart is next to the performance page.
            let beside_page = options.record.then(|| command::repository().join("docs/reference"));
            results.write_chart(&beside_page.unwrap_or_else(command::target))?;
        }
    } else {
        println!("{}", results.tables());
    }
    println!("{verdict}");
    Ok(verdict)
}

fn groups(options: &Options) -> Vec<Vec<Case>> {
    let Options { sizes, work, connections, keys, .. } = options;
    if options.is_by_size() {
        return sizes.iter().map(|bytes| Case::of_size(*bytes, *connections)).collect();
    }
    let chosen = |kind: &Work| {
        let case = kind.case(*connections);
        let keys = keys.filter(|_| case.verb == Verb::List).unwrap_or(case.keys);
        is_chosen(*kind, work).then_some(Case { keys, ..case })
    };
    let cluster = CLUSTER_GROUPS.iter().filter(|_| options.is_of_cluster());
    let one_node = GROUPS.iter().filter(|_| options.scenarios || !work.is_empty());
    cluster.chain(one_node).map(|group| group.iter().filter_map(chosen).collect()).collect()
}

fn is_chosen(kind: Work, asked: &[Work]) -> bool {
    if asked.is_empty() {
        return !ON_REQUEST.contains(&kind);
    }
    let loses = |kind: &Work| matches!(kind.case(1).setup, Setup::Lost(_));
    asked.contains(&kind) || (kind == Work::GetLarge && asked.iter().any(loses))
}

impl Comparison<'_> {
    fn run(&self, cases: &[Case], turns: &mut Vec<Turn>) -> Result<()> {
        let place = tempfile::tempdir_in(self.folder).context("a folder for the drives")?;
        let layout = self.options.layout();
        let mut servers = BTreeMap::new();
        // Scenarios alternate within each round. The cases of one size follow each other.
        for phase in cases.chunks(if self.options.is_by_size() { 1 } else { cases.len() }) {
            let workloads: Vec<_> = phase.iter().copied().map(Workload::new).collect();
            let mut order = self.order(&workloads);
            for &(workload, index) in &order {
                let (program, setup) = (&self.programs[index], workload.case.setup);
                let folder = place.path().join(servers.len().to_string());
                let server = match servers.entry((setup, index)) {
                    Entry::Occupied(entry) => Ok(entry.into_mut()),
                    Entry::Vacant(entry) => {
                        Running::start(program, &folder, setup, layout, &Confinement::default())
                            .map(|new| entry.insert(new))
                    }
                };
                server.and_then(|server| server.prepare(workload)).context(program.name.clone())?;
            }
            for round in 1..=self.rounds {
                for &(workload, index) in &order {
                    let (case, name) = (workload.case, &self.programs[index].name);
                    let turn = self.turn(workload, &servers[&(case.setup, index)], index, round);
                    turns.push(turn.with_context(|| format!("{case} on {name}"))?);
                }
                order.reverse();
            }
        }
        Ok(())
    }

    /// Pairs each workload with the index of every program that can serve it.
    fn order<'a>(&self, workloads: &'a [Workload]) -> Vec<(&'a Workload, usize)> {
        let with_all = |workload| std::iter::repeat(workload).zip(0..self.programs.len());
        let mut order: Vec<_> = workloads.iter().flat_map(with_all).collect();
        order
            .retain(|(one, index)| !one.case.writes() || self.programs[*index].kind != Kind::Nginx);
        order
    }

    fn turn(
        &self,
        workload: &Workload,
        running: &Running,
        server: usize,
        round: u32,
    ) -> Result<Turn> {
        let Self { folder, rounds, window, .. } = *self;
        let (case, target, name) = (workload.case, running.target(), &self.programs[server].name);
        volumes::flush()?;
        let [warm_up, numbers] = requests(case, round, rounds);
        if case != Work::PutStream.case(1) {
            workload.measure_some(target, warm_up, WARM_UP)?;
        }
        let before = running.windows()?;
        let is_profiled = self.options.profile && server == 0 && round == rounds;
        let recording = is_profiled.then(|| Recording::start(&target.pids)).transpose()?;
        let (_, measured) = alongside(
            |_| case.is_busy.then(|| keep_busy(folder, window)).transpose(),
            || match case.downloads() {
                Some(downloads) => {
                    beside(downloads, target, || workload.measure_some(target, numbers, window))
                }
                None => workload.measure_some(target, numbers, window),
            },
        )?;
        println!("round {round} of {rounds}, {name:<16} {}", case.summary(&measured));
        if let Some(recording) = recording {
            recording.finish(&case.to_string())?;
        }
        let after = running.windows()?;
        let windows = [0, 1].map(|counter| after[counter] - before[counter]);
        Ok(Turn { case, server, figures: case.figures(&measured), windows })
    }
}

/// The numbers of the requests that the warm-up and the measurement of a round may send.
fn requests(case: Case, round: u32, rounds: u32) -> [Range<u64>; 2] {
    let all = match case.verb {
        Verb::GetOnce => case.keys,
        Verb::Delete => case.keys / DELETED_AT_ONCE,
        _ => return [0..u64::MAX, 0..u64::MAX],
    };
    let share = all / u64::from(rounds);
    let end = u64::from(round) * share;
    let measured = end - share * 9 / 10;
    [end - share..measured, measured..end]
}

/// Runs `work` while `downloads` fill a slow network.
fn beside<T>(downloads: Case, target: &Target, work: impl FnOnce() -> Result<T>) -> Result<T> {
    let (downloads, limit) = (Workload::new(downloads), BandwidthLimit::set(SLOW_NETWORK_MBIT)?);
    let download = |is_over: &AtomicBool| {
        target.run(downloads.case.connections, Duration::MAX, &|client, connection, _| {
            let is_wanted = !is_over.load(Ordering::Relaxed);
            is_wanted.then(|| downloads.send(Verb::Get, client, connection as u64)).transpose()
        })
    };
    let (_, result) = alongside(download, move || {
        let _limit = limit;
        thread::sleep(FILLING);
        work()
    })?;
    Ok(result)
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum;

    use super::*;

    #[test]
    fn no_object_of_a_first_read_is_read_twice() {
        let case = Work::NodesSample.case(16);
        let numbers = (1..=7).flat_map(|round| requests(case, round, 7)).flatten();
        assert!(numbers.eq(0..case.keys / 7 * 7));
    }

    #[test]
    fn each_workload_can_be_chosen_and_degraded_gets_include_the_healthy_baseline() {
        for &asked in Work::value_variants() {
            let mut chosen = [CLUSTER_GROUPS.concat(), GROUPS.concat()].concat();
            chosen.retain(|kind| is_chosen(*kind, &[asked]));
            match asked {
                Work::GetOneLost | Work::GetFourLost => assert_eq!(chosen, [Work::GetLarge, asked]),
                _ => assert_eq!(chosen, [asked]),
            }
        }
    }
}
