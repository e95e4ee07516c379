//! Collects the turns of `--patterns` into tables of medians and ratios.

use super::usage::Usage;
use crate::bench::table::Table;

/// The rows that the summary repeats, with their names there.
const SUMMARY_ROWS: [(&str, &str); 7] = [
    ("Epoch 1", "GET 110 KiB, first"),
    ("Epoch 3", "GET 110 KiB, repeated"),
    ("Parquet ranges, first", "1 MiB range, first"),
    ("Parquet ranges, repeated", "1 MiB range, repeated"),
    ("GET 10 MiB", "GET 10 MiB"),
    ("PUT 10 MiB", "PUT 10 MiB"),
    ("PUT 4 KiB", "PUT 4 KiB"),
];

/// The tables of one part.
#[derive(Default)]
pub(super) struct Figures {
    title: &'static str,
    unit: &'static str,
    cpu: Table,
    rate: Table,
    drive_reads: Table,
    read_kib: Table,
}

impl Figures {
    pub(super) fn new(title: &'static str, unit: &'static str) -> Self {
        Self { title, unit, ..Self::default() }
    }

    pub(super) fn add(&mut self, row: &str, server: &str, usage: &Usage) {
        self.cpu.add(row, server, usage.cpu_us);
        self.rate.add(row, server, usage.per_second);
        if let Some(reads) = usage.drive_reads {
            self.drive_reads.add(row, server, reads);
        }
        self.read_kib.add(row, server, usage.read_kib);
    }

    /// The tables of CPU and rate, and those of reads. Reads have no ratios, because a server that uses the
    /// page cache may have none.
    pub(super) fn tables(self) -> [String; 2] {
        let Self { title, unit, cpu, rate, drive_reads, read_kib } = self;
        let tables = [
            cpu.with_ratios().text(&format!("{title}: server CPU per {unit}, us")),
            rate.with_ratios().text(&format!("{title}: rate, {unit}/s")),
            drive_reads.text(&format!("{title}: drive reads per {unit}")),
            read_kib.text(&format!("{title}: KiB read per {unit}")),
        ];
        [tables[..2].concat(), tables[2..].concat()]
    }
}

/// The server CPU of the most common requests, from all parts.
#[derive(Default)]
pub(super) struct Summary(Table);

impl Summary {
    pub(super) fn add(&mut self, row: &str, server: &str, usage: &Usage) {
        let row = row.trim_end_matches(", one connection");
        if let Some((_, name)) = SUMMARY_ROWS.iter().find(|(source, _)| *source == row) {
            self.0.add(name, server, usage.cpu_us);
        }
    }

    pub(super) fn table(self) -> String {
        self.0.with_ratios().text("Summary: server CPU per request, us")
    }
}

#[cfg(test)]
mod tests {
    use basalt_bench::pattern::Pattern;

    use super::*;
    use crate::bench::patterns::object_cases;

    #[test]
    fn the_summary_finds_all_its_rows_and_divides_medians() {
        let passes = [Pattern::Epochs, Pattern::Parquet].map(Pattern::passes).concat();
        let passes = passes.iter().map(|pass| pass.title.to_owned());
        let mut summary = Summary::default();
        for row in passes.chain(object_cases(16).map(|case| case.to_string())) {
            for (server, cpu_us) in [("a", 90.0), ("b", 80.0), ("a", 10.0), ("a", 20.0)] {
                let usage = Usage { per_second: 1.0, cpu_us, drive_reads: None, read_kib: 0.0 };
                summary.add(&row, server, &usage);
            }
        }
        let rows = SUMMARY_ROWS.map(|(_, name)| format!("| {name} | 20.0 | 80.0 | 0.25 |\n"));
        let table = summary.table();
        assert!(
            table.ends_with(&format!("a / b |\n|---|---:|---:|---:|\n{}", rows.concat())),
            "{table}"
        );
    }
}
