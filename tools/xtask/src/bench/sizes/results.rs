//! Collects the turns of a comparison by size, and writes its tables, chart and history.
//!
//! Figures are medians over the rounds. A ratio divides the first server's median by another's.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::{fmt, fs};

use anyhow::Result;
use serde_json::json;

use super::Case;
use super::chart::{self, Panel};
use crate::bench::beside::Schedule;
use crate::bench::history::{self, Page, Run, median, number};
use crate::bench::row;
use crate::command;

/// The chart is next to the performance page.
const CHART_FOLDER: &str = "docs/reference";
const CHART: &str = "performance.svg";

#[derive(Clone, Copy)]
pub(super) struct Sample {
    pub(super) cpu_us: f64,
    pub(super) per_second: f64,
}

impl fmt::Display for Sample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} us, {}/s", number(self.cpu_us), number(self.per_second))
    }
}

type Figure = fn(Case, Sample) -> f64;
const CPU: Figure = |_, sample| sample.cpu_us;
const REQUESTS: Figure = |_, sample| sample.per_second;
const MIB_PER_SECOND: Figure =
    |case, sample| sample.per_second * case.bytes as f64 / f64::from(1 << 20);

pub(super) struct Results {
    names: Vec<String>,
    /// The chart shows the cases with this many connections.
    connections: usize,
    /// By case, then by server.
    turns: BTreeMap<Case, BTreeMap<usize, Vec<Sample>>>,
}

/// The README and the performance page.
pub(super) fn pages() -> Result<[Page; 2]> {
    let open = |name| Page::open(name, history::SIZES);
    Ok([open(history::README)?, open(history::PERFORMANCE)?])
}

impl Results {
    pub(super) fn new(names: Vec<String>, connections: usize) -> Self {
        Self { names, connections, turns: BTreeMap::new() }
    }

    pub(super) fn add(&mut self, case: Case, server: usize, sample: Sample) {
        self.turns.entry(case).or_default().entry(server).or_default().push(sample);
    }

    fn median(&self, case: Case, server: usize, figure: Figure) -> Option<f64> {
        let turns = self.turns.get(&case)?.get(&server)?;
        Some(median(&turns.iter().map(|sample| figure(case, *sample)).collect::<Vec<_>>()))
    }

    pub(super) fn tables(&self) -> String {
        format!("{}\n{}", self.cpu_table(), self.table("Requests per second", REQUESTS))
    }

    fn cpu_table(&self) -> String {
        self.table("Server CPU per request, us", CPU)
    }

    fn table(&self, title: &str, figure: Figure) -> String {
        let mut heads = self.names.clone();
        heads.extend(self.names[1..].iter().map(|other| format!("{} / {other}", self.names[0])));
        let mut table =
            format!("| {title} | {} |\n|---|{}\n", heads.join(" | "), "---:|".repeat(heads.len()));
        for &case in self.turns.keys() {
            let of = |server| self.median(case, server, figure);
            let ratios = (1..self.names.len()).map(|other| Some(of(0)? / of(other)?));
            let cells = (0..self.names.len()).map(of).chain(ratios);
            let cells: Vec<String> =
                cells.map(|cell| cell.map(number).unwrap_or_default()).collect();
            table += &format!("| {case} | {} |\n", cells.join(" | "));
        }
        table
    }

    fn chart(&self) -> String {
        let panel = |method, title, figure| {
            let cases = self
                .turns
                .keys()
                .filter(|case| (case.method, case.connections) == (method, self.connections))
                .filter(|case| !case.is_just_written);
            let values = |case| {
                (0..self.names.len()).map(|server| self.median(case, server, figure)).collect()
            };
            Panel {
                title: format!("{method}: {title}"),
                groups: cases.map(|case| (case.bytes, values(*case))).collect(),
            }
        };
        let rows = ["GET", "PUT"].map(|method| {
            [
                panel(method, "server CPU per request, µs (less is better)", CPU),
                panel(method, "rate, MiB/s (more is better)", MIB_PER_SECOND),
            ]
        });
        chart::draw(&self.names, &rows)
    }

    /// Writes the chart to the build folder, and returns its path.
    pub(super) fn preview(&self) -> Result<PathBuf> {
        fs::create_dir_all(command::target())?;
        let path = command::target().join(CHART);
        fs::write(&path, self.chart())?;
        Ok(path)
    }

    /// Returns the path of the chart.
    pub(super) fn record(&self, schedule: Schedule, versions: &[String]) -> Result<PathBuf> {
        let run = Run::now()?;
        self.append_history(&run)?;
        let path = command::repository().join(CHART_FOLDER).join(CHART);
        fs::write(&path, self.chart())?;
        let image = "![Server CPU time and rate of GET and PUT, by object size]";
        let method = format!(
            "{run}.\nA non-root user on {} connections; {schedule}.\n{}",
            self.connections,
            self.caveats()
        );
        let [readme, performance] = pages()?;
        readme
            .write(&format!("{image}({CHART_FOLDER}/{CHART})\n\n{}\n{method}", self.cpu_table()))?;
        let versions = versions.join("\n- ");
        performance
            .write(&format!("{image}({CHART})\n\n{}\n{method}\n- {versions}\n", self.tables()))?;
        Ok(path)
    }

    /// Says how the work of the servers differs.
    fn caveats(&self) -> String {
        let caveats = self.names.iter().map(|name| match name.as_str() {
            "Basalt" => "Erasure coding is 12+4, on 16 directories. Basalt reads from its drives, except for small objects that were just written; the others read from the page cache.\n",
            "SeaweedFS" => "SeaweedFS keeps one copy.\n",
            "nginx" => "nginx shows the least possible cost: one worker sends cached files and verifies nothing.\n",
            _ => "",
        });
        caveats.collect()
    }

    fn append_history(&self, run: &Run) -> Result<()> {
        for (&case, servers) in &self.turns {
            for &server in servers.keys() {
                let Case { method, bytes, is_just_written, connections } = case;
                let mut labels =
                    json!({"method": method, "bytes": bytes, "connections": connections});
                labels["root"] = false.into();
                labels["just_written"] = is_just_written.into();
                if server != 0 {
                    labels["server"] = self.names[server].as_str().into();
                }
                let figures = [("request CPU", "us", CPU), ("request rate", "1/s", REQUESTS)];
                let rows = figures.into_iter().filter_map(|(metric, unit, figure)| {
                    Some((None, row(metric, unit, self.median(case, server, figure)?)))
                });
                run.append(&labels, rows)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn results() -> Results {
        let mut results = Results::new(vec!["a".to_owned(), "b&c".to_owned()], 16);
        for (method, connections, server, cpu_us) in [
            ("PUT", 16, 0, 500.0),
            ("GET", 16, 0, 90.0),
            ("GET", 16, 0, 10.0),
            ("GET", 16, 0, 20.0),
            ("GET", 16, 1, 80.0),
            ("GET", 1, 0, 777.0),
        ] {
            results.add(
                Case { method, bytes: 4096, is_just_written: false, connections },
                server,
                Sample { cpu_us, per_second: 768.0 },
            );
        }
        results
    }

    #[test]
    fn tables_have_medians_and_ratios() {
        let expected = "| Server CPU per request, us | a | b&c | a / b&c |\n|---|---:|---:|---:|\n\
            | GET 4 KiB, one connection | 777 |  |  |\n\
            | GET 4 KiB | 20.0 | 80.0 | 0.25 |\n\
            | PUT 4 KiB | 500 |  |  |\n";
        assert_eq!(results().cpu_table(), expected);
    }

    #[test]
    fn the_chart_has_proportional_bars_for_the_usual_connections() {
        let chart = results().chart();
        for part in [">20.0<", ">3.00<", "b&amp;c", "width='240.0'", "width='60.0'"] {
            assert!(chart.contains(part), "{part}: {chart}");
        }
        assert!(!chart.contains(">777<"));
    }

    #[test]
    fn the_pages_have_their_markers() {
        pages().unwrap();
        Page::open(history::PERFORMANCE, history::SCENARIOS).unwrap();
    }
}
