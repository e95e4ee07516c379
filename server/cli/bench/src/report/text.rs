//! Formats a report as tables for a terminal.

use std::fmt;

use super::{Latency, Layout, MeasuredPass, Report, Speed, Workload, results};
use crate::probe::network;
use crate::units::{number, size};

/// Below this share, a workload mostly waits for something other than its most used resource.
const SATURATED: f64 = 0.7;

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut sections = vec![
            self.cluster.as_ref().map(summary).unwrap_or_default(),
            self.drive_table(),
            self.network_table(),
            self.workload_table(),
            self.pattern_table(),
            self.limit_table(),
            self.errors().iter().map(|error| format!("Not measured: {error}\n")).collect(),
            self.notes.iter().map(|note| format!("{note}\n")).collect(),
        ];
        sections.retain(|section| !section.is_empty());
        f.write_str(&sections.join("\n"))
    }
}

impl Report {
    fn drive_table(&self) -> String {
        let row = |node: &str, path: &str, speed: &Speed| {
            [
                node.to_owned(),
                path.to_owned(),
                mib(speed.write_bytes_per_second),
                mib(Some(speed.read_bytes_per_second)),
                number(speed.random_reads_per_second),
                optional(speed.flush_ms),
            ]
        };
        let mut drives: Vec<_> = results(&self.drives)
            .flat_map(|(node, drives)| {
                results(drives).map(move |(path, speed)| (node, path, speed))
            })
            .collect();
        // Shorter names first, so that d2 comes before d10.
        drives.sort_by_key(|&(node, path, _)| (node.len(), node, path.len()));
        let speeds = || drives.iter().map(|(_, _, speed)| speed);
        let total = Speed {
            write_bytes_per_second: speeds().map(|speed| speed.write_bytes_per_second).sum(),
            read_bytes_per_second: speeds().map(|speed| speed.read_bytes_per_second).sum(),
            random_reads_per_second: speeds().map(|speed| speed.random_reads_per_second).sum(),
            flush_ms: None,
        };
        let rows = drives.iter().map(|(node, path, speed)| row(node, path, speed));
        let rows = rows.chain((1 < drives.len()).then(|| row("total", "", &total)));
        table(["Node", "Drive", "Write MiB/s", "Read MiB/s", "4 KiB reads/s", "Flush ms"], 2, rows)
    }

    fn network_table(&self) -> String {
        let receivers = results(&self.node_network).chain([("this client", &self.client_network)]);
        let rows = receivers.filter_map(|(receiver, links)| {
            let rates = results(links).map(|(sender, link)| (sender, link.bytes_per_second));
            let (sender, rate) = rates.min_by(|one, other| one.1.total_cmp(&other.1))?;
            Some([
                receiver.to_owned(),
                mib(network::total(links)),
                sender.to_owned(),
                mib(Some(rate)),
            ])
        });
        table(["Network to", "Total MiB/s", "Slowest sender", "Its MiB/s"], 1, rows)
    }

    fn workload_table(&self) -> String {
        let rows = self.workloads.iter().map(|workload| {
            let Latency { p50, p90, p99, p999, .. } = workload.latency_ms;
            [
                title(workload),
                number(workload.requests_per_second),
                mib(Some(workload.bytes_per_second)),
                number(p50),
                number(p90),
                number(p99),
                number(p999),
                cpu_us(workload),
                workload.retries.to_string(),
            ]
        });
        table(
            [
                "Workload",
                "Requests/s",
                "MiB/s",
                "p50 ms",
                "p90 ms",
                "p99 ms",
                "p99.9 ms",
                "CPU us",
                "Retries",
            ],
            1,
            rows,
        )
    }

    fn pattern_table(&self) -> String {
        let rows = self.patterns.iter().map(|MeasuredPass { pass, workload, .. }| {
            [
                pass.title.to_owned(),
                workload.requests.to_string(),
                number(workload.seconds),
                number(workload.requests_per_second),
                mib(Some(workload.bytes_per_second)),
                number(workload.latency_ms.p50),
                number(workload.latency_ms.p99),
                cpu_us(workload),
                workload.retries.to_string(),
            ]
        });
        let heads = [
            "Pass",
            "Operations",
            "Seconds",
            "Per second",
            "MiB/s",
            "p50 ms",
            "p99 ms",
            "CPU us",
            "Retries",
        ];
        table(heads, 1, rows)
    }

    fn limit_table(&self) -> String {
        let limits = || {
            let by_size = self.workloads.iter().map(|workload| (title(workload), workload));
            let passes = self.patterns.iter().map(|one| (one.pass.title.to_owned(), &one.workload));
            let all = by_size.chain(passes);
            all.filter_map(|(title, workload)| Some((title, workload.limits.first()?)))
        };
        let rows = limits().map(|(title, limit)| {
            let mark = if limit.share < SATURATED { " *" } else { "" };
            [title, format!("{limit}{mark}"), format!("{:.0} %", limit.share * 100.0)]
        });
        let mut text = table(["Workload", "Limit", "Share reached"], 2, rows);
        if limits().any(|(_, limit)| limit.share < SATURATED) {
            text +=
                "* Most used, but not saturated. Raise --connections, and check for other load.\n";
        }
        text
    }
}

fn summary(Layout { nodes, drives, data_shards, parity_shards, .. }: &Layout) -> String {
    format!("Nodes: {nodes}, drives: {drives}, erasure code: {data_shards}+{parity_shards}\n")
}

fn title(workload: &Workload) -> String {
    format!("{} {}", workload.method.name(), size(workload.object_bytes))
}

fn cpu_us(workload: &Workload) -> String {
    optional(workload.server_cpu_seconds.map(|all| all * 1e6 / workload.requests as f64))
}

fn mib(bytes: Option<f64>) -> String {
    optional(bytes.map(|bytes| bytes / f64::from(1 << 20)))
}

fn optional(value: Option<f64>) -> String {
    value.map_or_else(|| "-".to_owned(), number)
}

/// Aligns the first `left` columns to the left and the others to the right. Empty without rows.
fn table<const N: usize>(
    heads: [&str; N],
    left: usize,
    rows: impl Iterator<Item = [String; N]>,
) -> String {
    let rows: Vec<_> = std::iter::once(heads.map(str::to_owned)).chain(rows).collect();
    let width =
        |column: usize| rows.iter().map(|row| row[column].chars().count()).fold(0, usize::max);
    let widths: [usize; N] = std::array::from_fn(width);
    let line = |row: &[String; N]| {
        let cells = row.iter().zip(widths).enumerate().map(|(column, (cell, width))| {
            if column < left { format!("{cell:<width$}") } else { format!("{cell:>width$}") }
        });
        cells.collect::<Vec<_>>().join("  ") + "\n"
    };
    if rows.len() == 1 { String::new() } else { rows.iter().map(line).collect() }
}

#[cfg(test)]
mod tests {
    use crate::limit::{self, CpuTimes};
    use crate::report::{Method, example};

    #[test]
    fn the_manual_shows_the_real_format() {
        let mut report = example::report();
        for mut workload in [Method::Put, Method::Get].map(example::workload) {
            workload.limits = limit::of(&workload, &CpuTimes::default(), &report);
            report.workloads.push(workload);
        }
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/operating/benchmark.md");
        let manual = std::fs::read_to_string(path).unwrap();
        assert!(manual.contains(&format!("```text\n{report}```")), "\n{report}");
    }
}
