//! Turns the measurements of a comparison into its tables and chart.
//!
//! Figures are medians over the rounds. A ratio divides the first server's median by another's.

use std::fs;
use std::path::Path;

use anyhow::Result;

use super::SLOW_NETWORK_MBIT;
use super::chart::{self, Panel};
use crate::bench::MIB;
use crate::bench::table::{Table, median};
use crate::bench::work::{Case, Setup, Work};
use crate::server::Layout;

const CHART: &str = "performance.svg";
/// The names and positions of [`Case::figures`].
const FIGURES: [&str; 2] = ["CPU", "rate"];
const CPU: usize = 0;
const RATE: usize = 1;

pub(super) struct Turn {
    pub(super) case: Case,
    pub(super) server: usize,
    pub(super) figures: [f64; 2],
    /// The windows that were read, and those that were rebuilt because a drive was slow.
    pub(super) windows: [f64; 2],
}

pub(super) struct Results {
    names: Vec<String>,
    /// The chart shows the cases with this many connections.
    connections: usize,
    is_by_size: bool,
    /// One entry per case and server, with the medians of its figures and the sums of its windows.
    cells: Vec<Turn>,
}

impl Results {
    pub(super) fn new(names: Vec<String>, connections: usize, mut turns: Vec<Turn>) -> Self {
        let is_by_size = turns.iter().all(|turn| turn.case.scenario.is_none());
        if is_by_size {
            turns.sort_by_key(|turn| turn.case);
        }
        let mut cells = Vec::new();
        while let Some(&Turn { case, server, .. }) = turns.first() {
            let same = turns.extract_if(.., |turn| (turn.case, turn.server) == (case, server));
            let same = Vec::from_iter(same);
            let figure = |at: usize| median(same.iter().map(|turn| turn.figures[at]));
            let figures = [CPU, RATE].map(|at| figure(at).expect("the first turn is included"));
            let windows = [0, 1].map(|at| same.iter().map(|turn| turn.windows[at]).sum());
            cells.push(Turn { case, server, figures, windows });
        }
        Self { names, connections, is_by_size, cells }
    }

    fn is_of_cluster(&self) -> bool {
        self.cells.iter().all(|cell| cell.case.setup.is_cluster())
    }

    fn figure(&self, case: Case, server: usize, at: usize) -> Option<f64> {
        Some(self.cells.iter().find(|cell| (cell.case, cell.server) == (case, server))?.figures[at])
    }

    pub(super) fn tables(&self) -> String {
        let [mut degraded, mut hedged, mut latency] = [(); 3].map(|()| Table::default());
        for cell in self.cells.iter().filter(|_| !self.is_by_size) {
            let Turn { case, server, figures, windows: [read, rebuilt] } = *cell;
            let name = &self.names[server];
            for at in [CPU, RATE] {
                let healthy = self.figure(Work::GetLarge.case(self.connections), server, at);
                if let (Setup::Lost(_), Some(healthy)) = (case.setup, healthy) {
                    degraded.add(&format!("{case}, {}", FIGURES[at]), name, figures[at] / healthy);
                }
            }
            if case.downloads().is_some() {
                latency.add(&case.to_string(), name, 1e3 / figures[RATE]);
            }
            if 0.0 < read && !case.setup.is_cluster() {
                hedged.add(&case.to_string(), &format!("{name}, read"), read);
                hedged.add(
                    &case.to_string(),
                    &format!("{name}, % rebuilt"),
                    100.0 * rebuilt / read,
                );
            }
        }
        let degraded = degraded.text("Relative to a healthy erasure set");
        let title = format!("Mean latency while downloads fill {SLOW_NETWORK_MBIT} Mbit/s, ms");
        let latency = latency.with_ratios().text(&title);
        [self.table(CPU), self.table(RATE), latency, degraded, hedged.text("Windows")].concat()
    }

    fn table(&self, at: usize) -> String {
        let mut table = Table::default();
        let has_unit = |case: &Case| case.scenario.is_some() && !self.is_of_cluster();
        let cells = self.cells.iter().filter(|cell| cell.case.downloads().is_none());
        for Turn { case, server, figures, .. } in cells {
            let with_unit = has_unit(case).then(|| format!("{case}, {}", case.units()[at]));
            table.add(&with_unit.unwrap_or(case.to_string()), &self.names[*server], figures[at]);
        }
        let titles = match self.is_by_size || self.is_of_cluster() {
            true => ["Server CPU per request, us", "Requests per second"],
            false => ["Server CPU", "Rate"],
        };
        table.with_ratios().text(titles[at])
    }

    fn chart(&self) -> String {
        let panel = |method, title, at| {
            let cases = self.cells.iter().filter(|cell| cell.server == 0).map(|cell| cell.case);
            let cases = cases
                .filter(|case| (case.method(), case.connections) == (method, self.connections))
                .filter(|case| !case.is_just_written);
            let group = |case: Case| {
                let scale = if at == RATE { case.bytes as f64 / MIB } else { 1.0 };
                let value = |server| Some(self.figure(case, server, at)? * scale);
                (case.bytes, (0..self.names.len()).map(value).collect())
            };
            Panel { title: format!("{method}: {title}"), groups: cases.map(group).collect() }
        };
        let rows = ["GET", "PUT"].map(|method| {
            [
                panel(method, "server CPU per request, µs (less is better)", CPU),
                panel(method, "rate, MiB/s (more is better)", RATE),
            ]
        });
        chart::draw(&self.names, &rows)
    }

    pub(super) fn write_chart(&self, folder: &Path) -> Result<()> {
        fs::create_dir_all(folder)?;
        fs::write(folder.join(CHART), self.chart())?;
        println!("Chart: {}", folder.join(CHART).display());
        Ok(())
    }

    /// The tables with the chart, and the method.
    pub(super) fn for_page(&self, layout: Layout, schedule: &str) -> (String, String) {
        if !self.is_by_size {
            return (self.tables(), format!("A non-root user; {layout}; {schedule}."));
        }
        let image = "![Server CPU time and rate of GET and PUT, by object size]";
        let (count, caveats) = (self.connections, self.caveats());
        let method = format!(
            "A non-root user on {count} connections; {layout}; {schedule}.\n{}",
            caveats.trim_end()
        );
        let image = if layout.drives > 1 { format!("{image}({CHART})\n") } else { String::new() };
        (image + &self.tables(), method)
    }

    /// Says how the work of the servers differs.
    fn caveats(&self) -> String {
        let caveats = self.names.iter().map(|name| match name.as_str() {
            "Basalt" => "Basalt reads from its drives, except for small objects that were just written; the others read from the page cache.\n",
            "SeaweedFS" => "SeaweedFS keeps one copy, and does not flush it.\n",
            "Garage" => "Garage keeps one copy, uses LMDB, flushes data and metadata, and does not compress.\n",
            "nginx" => "nginx shows the least possible cost: one worker sends cached files and verifies nothing.\n",
            _ => "",
        });
        caveats.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::work::Verb::{Get, Put};

    fn results() -> Results {
        let turns = [
            (Put, 16, 0, 500.0),
            (Get, 16, 0, 90.0),
            (Get, 16, 0, 10.0),
            (Get, 16, 0, 20.0),
            (Get, 16, 1, 80.0),
            (Get, 1, 0, 777.0),
        ];
        let turns = turns.map(|(verb, connections, server, cpu)| {
            let case = Case::new(verb, 4096, 1, connections);
            Turn { case, server, figures: [cpu, 768.0], windows: [0.0; 2] }
        });
        Results::new(vec!["a".to_owned(), "b&c".to_owned()], 16, turns.into())
    }

    #[test]
    fn scenarios_also_show_degraded_reads_and_rebuilt_windows() {
        let turn = |work: Work, server, figures, read| Turn {
            case: work.case(16),
            server,
            figures,
            windows: [read, 1.0],
        };
        let turns = vec![
            turn(Work::GetLarge, 0, [9.0, 100.0], 100.0),
            turn(Work::GetLarge, 0, [1.0, 900.0], 200.0),
            turn(Work::GetLarge, 0, [2.0, 400.0], 300.0),
            turn(Work::GetLarge, 1, [8.0, 200.0], 0.0),
            turn(Work::GetOneLost, 0, [3.0, 300.0], 0.0),
        ];
        let expected = "\n| Server CPU | a | b | a / b |\n|---|---:|---:|---:|\n\
            | GET 10 MiB, s/GiB | 2.00 | 8.00 | 0.25 |\n\
            | GET 10 MiB, one drive lost, s/GiB | 3.00 |  |  |\n\n\
            | Rate | a | b | a / b |\n|---|---:|---:|---:|\n\
            | GET 10 MiB, MiB/s | 400 | 200 | 2.00 |\n\
            | GET 10 MiB, one drive lost, MiB/s | 300 |  |  |\n\n\
            | Relative to a healthy erasure set | a |\n|---|---:|\n\
            | GET 10 MiB, one drive lost, CPU | 1.50 |\n\
            | GET 10 MiB, one drive lost, rate | 0.75 |\n\n\
            | Windows | a, read | a, % rebuilt |\n|---|---:|---:|\n| GET 10 MiB | 600 | 0.50 |\n";
        assert_eq!(Results::new(vec!["a".into(), "b".into()], 16, turns).tables(), expected);
    }

    #[test]
    fn tables_have_medians_and_ratios() {
        let expected = "\n| Server CPU per request, us | a | b&c | a / b&c |\n|---|---:|---:|---:|\n\
            | GET 4 KiB, one connection | 777 |  |  |\n\
            | GET 4 KiB | 20.0 | 80.0 | 0.25 |\n\
            | PUT 4 KiB | 500 |  |  |\n";
        assert_eq!(results().table(CPU), expected);
    }

    #[test]
    fn the_chart_has_proportional_bars_for_the_usual_connections() {
        let chart = results().chart();
        for part in [">20.0<", ">3.00<", "b&amp;c", "width='240.0'", "width='60.0'"] {
            assert!(chart.contains(part), "{part}: {chart}");
        }
        assert!(!chart.contains(">777<"));
    }
}
