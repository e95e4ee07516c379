//! Formats the comparison of servers as Markdown. Figures are medians over the rounds, and ratios
//! are those of medians: ours, which is the first server, divided by the other's.

use anyhow::Result;
use serde_json::json;

use super::{Schedule, Setup};
use crate::bench::history::{self, Page, Row, Run, median, number};
use crate::bench::work::Work;
use crate::server::Layout;

const OURS: usize = 0;

/// One turn, or what stands for several.
#[derive(Clone, Copy)]
pub(super) struct Sample {
    pub(super) cpu: Row,
    pub(super) rate: Row,
    pub(super) windows: f64,
    /// Windows that were rebuilt because a drive was slow.
    pub(super) hedged: f64,
}

pub(super) struct Report {
    names: Vec<String>,
    /// In the order of their first turn.
    kinds: Vec<Work>,
    samples: Vec<(Work, usize, Sample)>,
}

impl Report {
    pub(super) fn new(names: Vec<String>) -> Self {
        Self { names, kinds: Vec::new(), samples: Vec::new() }
    }

    pub(super) fn name(&self, server: usize) -> &str {
        &self.names[server]
    }

    pub(super) fn len(&self) -> u64 {
        self.kinds.len() as u64
    }

    pub(super) fn add(&mut self, kind: Work, server: usize, sample: Sample) {
        if !self.kinds.contains(&kind) {
            self.kinds.push(kind);
        }
        self.samples.push((kind, server, sample));
    }

    fn of(&self, kind: Work, server: usize) -> Option<Sample> {
        let turns = self.samples.iter().filter(|turn| (turn.0, turn.1) == (kind, server));
        let turns: Vec<Sample> = turns.map(|turn| turn.2).collect();
        let first = turns.first()?;
        let all = |figure: fn(&Sample) -> f64| turns.iter().map(figure).collect::<Vec<_>>();
        Some(Sample {
            cpu: Row { value: median(&all(|turn| turn.cpu.value)), ..first.cpu },
            rate: Row { value: median(&all(|turn| turn.rate.value)), ..first.rate },
            windows: turns.iter().map(|turn| turn.windows).sum(),
            hedged: turns.iter().map(|turn| turn.hedged).sum(),
        })
    }

    pub(super) fn tables(&self) -> String {
        let mut heads = self.names.clone();
        heads.extend(self.names[1..].iter().map(|name| format!("to {name}")));
        let all = table("CPU, rate", &self.kinds, &heads, |kind, column| {
            match column.checked_sub(self.names.len()) {
                None => self.of(kind, column).map(|one| format!("{}, {}", one.cpu, one.rate)),
                Some(other) => Some(ratios(self.of(kind, OURS)?, self.of(kind, other + 1)?)),
            }
        });
        let lost =
            table("CPU, rate: to the whole set", &self.kinds, &self.names, |kind, server| {
                let whole = self.of(Work::GetLarge, server);
                let whole = whole.filter(|_| matches!(Setup::of(kind), Setup::Lost(_)))?;
                Some(ratios(self.of(kind, server)?, whole))
            });
        let title = "windows rebuilt for a slow drive";
        let hedged = table(title, &self.kinds, &self.names, |kind, server| {
            let Sample { windows, hedged, .. } = self.of(kind, server)?;
            let share = 100.0 * hedged / windows;
            (windows > 0.0).then(|| format!("{hedged} of {windows}, {share:.2} %"))
        });
        [all, lost, hedged].into_iter().flatten().collect::<Vec<_>>().join("\n")
    }

    pub(super) fn record(&self, schedule: Schedule) -> Result<()> {
        let run = Run::now()?;
        for (server, name) in self.names.iter().enumerate() {
            let samples = self.kinds.iter().filter_map(|kind| self.of(*kind, server));
            let rows = samples.flat_map(|sample| [sample.cpu, sample.rate]);
            let mut labels = json!({"root": false});
            if server != OURS {
                labels["server"] = name.as_str().into();
            }
            run.append(&labels, rows.map(|row| (Some(Layout::SIXTEEN.drives), row)))?;
        }
        let how = format!("{run}.\nA non-root user; 16 directories, 12+4; {schedule}.");
        Page::open(history::PERFORMANCE, history::SCENARIOS)?
            .write(&format!("{}\n{how}\n", self.tables()))
    }
}

fn ratios(one: Sample, other: Sample) -> String {
    let (cpu, rate) = (one.cpu.value / other.cpu.value, one.rate.value / other.rate.value);
    format!("{}, {}", number(cpu), number(rate))
}

/// Without the rows and columns that have no cell; nothing if all are such.
fn table(
    title: &str,
    kinds: &[Work],
    heads: &[String],
    cell: impl Fn(Work, usize) -> Option<String>,
) -> Option<String> {
    let has_cells = |column: &usize| kinds.iter().any(|kind| cell(*kind, *column).is_some());
    let columns: Vec<usize> = (0..heads.len()).filter(has_cells).collect();
    let heads: Vec<&str> = columns.iter().map(|column| heads[*column].as_str()).collect();
    let mut out =
        format!("| {title} | {} |\n|---|{}\n", heads.join(" | "), "---:|".repeat(heads.len()));
    for kind in kinds {
        let cells: Vec<String> =
            columns.iter().map(|column| cell(*kind, *column).unwrap_or_default()).collect();
        if cells.iter().any(|cell| !cell.is_empty()) {
            out += &format!("| {} | {} |\n", kind.title(), cells.join(" | "));
        }
    }
    (!columns.is_empty()).then_some(out)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::row;

    #[test]
    fn medians_and_their_ratios_stand_in_tables() {
        let mut report = Report::new(vec!["a".to_owned(), "b".to_owned()]);
        for (kind, server, cpu, rate, windows) in [
            (Work::GetLarge, 0, 9.0, 100.0, 100.0),
            (Work::GetLarge, 0, 1.0, 900.0, 200.0),
            (Work::GetLarge, 0, 2.0, 400.0, 300.0),
            (Work::GetLarge, 1, 8.0, 200.0, 0.0),
            (Work::GetOneLost, 0, 3.0, 300.0, 0.0),
        ] {
            let (cpu, rate) = (row("CPU", "us", cpu), row("rate", "1/s", rate));
            report.add(kind, server, Sample { cpu, rate, windows, hedged: 1.0 });
        }
        let expected = "| CPU, rate | a | b | to b |\n|---|---:|---:|---:|\n\
            | GET 10 MiB | 2.00 us, 400/s | 8.00 us, 200/s | 0.25, 2.00 |\n\
            | GET 10 MiB, one drive lost | 3.00 us, 300/s |  |  |\n\n\
            | CPU, rate: to the whole set | a |\n|---|---:|\n\
            | GET 10 MiB, one drive lost | 1.50, 0.75 |\n\n\
            | windows rebuilt for a slow drive | a |\n|---|---:|\n\
            | GET 10 MiB | 3 of 600, 0.50 % |\n";
        assert_eq!(report.tables(), expected);
    }
}
