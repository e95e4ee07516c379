//! Figures of a run, the history they are appended to, and the pages that show them.
//!
//! `benches/history.ndjson` holds one line per metric and run; lines are only ever appended. Those
//! of another program name it as `server`, and those of an ordinary user have `root: false`. The
//! tables of a page are between two markers; the text around them is not generated.

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};
use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
pub(super) use basalt_bench::units::number;
use serde_json::{Value, json};
use time::OffsetDateTime;

use crate::command::{self, repository};
use crate::proc;

const HISTORY: &str = "benches/history.ndjson";
pub(super) const PERFORMANCE: &str = "docs/reference/performance.md";
pub(super) const README: &str = "README.md";
pub(super) const SIZES: &str = "<!-- tables: written by `cargo xtask bench --record` -->";
pub(super) const SCENARIOS: &str =
    "<!-- tables: written by `cargo xtask bench --record --scenarios` -->";
const END: &str = "<!-- end of tables -->";

#[derive(Clone, Copy, Debug)]
pub(crate) struct Row {
    pub(crate) metric: &'static str,
    pub(crate) unit: &'static str,
    pub(crate) value: f64,
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.unit {
            "1/s" => write!(f, "{}/s", number(self.value)),
            unit => write!(f, "{} {unit}", number(self.value)),
        }
    }
}

/// Every measurement of a run; one metric has one value a round. Drives are absent for what does
/// not depend on them.
#[derive(Debug, Default)]
pub(crate) struct Figures {
    /// In the order of their first measurement.
    metrics: Vec<(&'static str, &'static str)>,
    values: BTreeMap<(&'static str, Option<usize>), Vec<f64>>,
}

impl Figures {
    pub(crate) fn add(&mut self, drives: Option<usize>, row: Row) {
        if !self.metrics.contains(&(row.metric, row.unit)) {
            self.metrics.push((row.metric, row.unit));
        }
        self.values.entry((row.metric, drives)).or_default().push(row.value);
    }

    pub(crate) fn len(&self) -> u64 {
        self.values.len() as u64
    }

    /// (metric, unit, drives, median) in order.
    fn medians(&self) -> Vec<(&'static str, &'static str, Option<usize>, f64)> {
        let mut out = Vec::new();
        for (metric, unit) in &self.metrics {
            let all = self.values.iter().filter(|((name, _), _)| name == metric);
            out.extend(all.map(|((_, drives), values)| (*metric, *unit, *drives, median(values))));
        }
        out
    }

    pub(crate) fn table(&self) -> String {
        let rows = self.medians();
        let rows = rows.iter().map(|(metric, unit, drives, value)| Entry {
            metric: (*metric).to_owned(),
            unit: (*unit).to_owned(),
            drives: drives.map(|drives| drives as u64),
            value: *value,
        });
        table(&rows.collect::<Vec<_>>())
    }
}

pub(super) fn median(values: &[f64]) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let middle = sorted.len() / 2;
    if sorted.len() % 2 == 1 {
        sorted[middle]
    } else {
        f64::midpoint(sorted[middle - 1], sorted[middle])
    }
}

/// One cell of the table.
#[derive(Clone, PartialEq, Debug)]
struct Entry {
    metric: String,
    unit: String,
    drives: Option<u64>,
    value: f64,
}

pub(crate) fn record(figures: &Figures) -> Result<()> {
    let rows = figures.medians().into_iter();
    Run::now()?.append(
        &json!({}),
        rows.map(|(metric, unit, drives, value)| (drives, Row { metric, unit, value })),
    )
}

pub(super) struct Run {
    commit: String,
    date: String,
    machine: String,
}

impl Run {
    pub(super) fn now() -> Result<Self> {
        let git = |arguments: &[&str]| -> Result<String> {
            let mut git = Command::new("git");
            let output = command::output(
                git.args(arguments).current_dir(repository()),
                Duration::from_secs(20),
            )?;
            Ok(String::from_utf8_lossy(&output).trim().to_owned())
        };
        let mut commit = git(&["rev-parse", "--short=12", "HEAD"])?;
        if !git(&["status", "--porcelain", "--untracked-files=no"])?.is_empty() {
            commit += "+";
        }
        let now = OffsetDateTime::now_utc();
        let (year, month, day) = (now.year(), u8::from(now.month()), now.day());
        let date = format!("{year:04}-{month:02}-{day:02}T{:02}:{:02}Z", now.hour(), now.minute());
        Ok(Self { commit, date, machine: proc::machine() })
    }

    /// Appends rows, each with its number of drives, to the history. Every line gets the fields of `labels`.
    pub(super) fn append(
        &self,
        labels: &Value,
        rows: impl Iterator<Item = (Option<usize>, Row)>,
    ) -> Result<()> {
        let mut lines = String::new();
        for (drives, Row { metric, unit, value }) in rows {
            // Three decimals are more than any of these measurements repeats.
            let value = (value * 1e3).round() / 1e3;
            let mut line = json!({
                "commit": self.commit, "date": self.date, "machine": self.machine,
                "drives": drives, "metric": metric, "unit": unit, "value": value,
            });
            for (name, label) in labels.as_object().into_iter().flatten() {
                line[name] = label.clone();
            }
            writeln!(lines, "{line}")?;
        }
        let path = repository().join(HISTORY);
        let mut file = OpenOptions::new().create(true).append(true).open(&path)?;
        file.write_all(lines.as_bytes()).with_context(|| format!("appending to {}", path.display()))
    }
}

impl fmt::Display for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; commit {}, {}", self.machine, self.commit, self.date)
    }
}

/// A page without its tables.
pub(super) struct Page {
    path: PathBuf,
    before: String,
    after: String,
}

impl Page {
    pub(super) fn open(name: &str, marker: &str) -> Result<Self> {
        let path = repository().join(name);
        let page = fs::read_to_string(&path).with_context(|| format!("reading {name}"))?;
        let (before, rest) =
            page.split_once(marker).with_context(|| format!("{name} lacks {marker}"))?;
        let (_, after) = rest.split_once(END).with_context(|| format!("{name} lacks {END}"))?;
        Ok(Self { path, before: format!("{before}{marker}"), after: after.to_owned() })
    }

    pub(super) fn write(self, tables: &str) -> Result<()> {
        let Self { path, before, after } = self;
        fs::write(&path, format!("{before}\n\n{tables}\n{END}{after}"))
            .with_context(|| format!("writing {}", path.display()))
    }
}

/// Metrics down, drives across.
fn table(entries: &[Entry]) -> String {
    let mut columns: Vec<u64> = entries.iter().filter_map(|entry| entry.drives).collect();
    columns.sort_unstable();
    columns.dedup();
    let mut out = String::from("| | unit |");
    for drives in &columns {
        write!(out, " {drives} drives |").expect("a string takes what is written");
    }
    if columns.is_empty() {
        out += " value |";
    }
    out += &format!("\n|---|---|{}\n", "---:|".repeat(columns.len().max(1)));
    let mut shown = Vec::new();
    for entry in entries {
        if shown.contains(&&entry.metric) {
            continue;
        }
        shown.push(&entry.metric);
        let of = |drives| {
            entries.iter().find(|other| other.metric == entry.metric && other.drives == drives)
        };
        let cells: Vec<String> = match of(None) {
            Some(alone) => vec![number(alone.value); columns.len().max(1)],
            None => columns
                .iter()
                .map(|drives| of(Some(*drives)).map_or_else(String::new, |cell| number(cell.value)))
                .collect(),
        };
        out += &format!("| {} | {} | {} |\n", entry.metric, entry.unit, cells.join(" | "));
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(metric: &'static str, value: f64) -> Row {
        Row { metric, unit: "1/s", value }
    }

    #[test]
    fn medians_stand_in_one_table() {
        let mut figures = Figures::default();
        figures.add(None, row("volume", 1000.0));
        for value in [3.0, 1.0, 2.0] {
            figures.add(Some(4), row("PUT", value));
        }
        figures.add(Some(16), row("PUT", 40.0));
        figures.add(Some(16), row("PUT", 60.0));
        let expected = "| | unit | 4 drives | 16 drives |\n|---|---|---:|---:|\n\
                        | volume | 1/s | 1000 | 1000 |\n| PUT | 1/s | 2.00 | 50.0 |\n";
        assert_eq!(figures.table(), expected);
    }

    #[test]
    fn only_what_stands_between_the_markers_is_written() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let name = file.path().to_str().unwrap();
        assert!(Page::open(name, SIZES).is_err());
        fs::write(name, format!("a\n{SIZES}old{END}\nb")).unwrap();
        Page::open(name, SIZES).unwrap().write("new\n").unwrap();
        assert_eq!(fs::read_to_string(name).unwrap(), format!("a\n{SIZES}\n\nnew\n\n{END}\nb"));
    }
}
