//! Prints and counts the findings of a rescue, and keeps none in memory once it has its file.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};

use basalt_rescue::{Finding, Severity};

/// An export prints only the first findings. Its file has all.
const PRINTED_MAX: u64 = 50;

pub(super) struct Report {
    is_json: bool,
    counts: RefCell<BTreeMap<Severity, u64>>,
    file: RefCell<ReportFile>,
}

enum ReportFile {
    None,
    /// The directory is not open yet. These lines concern drives and buckets.
    Awaited(String),
    Open(File),
    Failed(io::Error),
}

impl Report {
    pub(super) fn on_standard_output(is_json: bool) -> Self {
        Self { is_json, counts: RefCell::default(), file: ReportFile::None.into() }
    }

    /// A report that will get a file from [`Self::write_to`].
    pub(super) fn for_file(is_json: bool) -> Self {
        Self {
            file: ReportFile::Awaited(String::new()).into(),
            ..Self::on_standard_output(is_json)
        }
    }

    pub(super) fn write_to(&self, file: File) {
        if let ReportFile::Awaited(lines) = self.file.replace(ReportFile::Open(file)) {
            self.write(&lines);
        }
    }

    fn write(&self, text: &str) {
        let file = &mut *self.file.borrow_mut();
        match file {
            ReportFile::Awaited(lines) => lines.push_str(text),
            ReportFile::Open(open) => {
                if let Err(error) = open.write_all(text.as_bytes()) {
                    *file = ReportFile::Failed(error);
                }
            }
            ReportFile::None | ReportFile::Failed(_) => {}
        }
    }

    pub(super) fn add(&self, finding: Finding) {
        *self.counts.borrow_mut().entry(finding.severity).or_default() += 1;
        self.write(&format!("{finding}\n"));
        let has_file = !matches!(*self.file.borrow(), ReportFile::None);
        if has_file && self.counts.borrow().values().sum::<u64>() > PRINTED_MAX {
            return;
        }
        let line = match self.is_json {
            true => serde_json::json!({
                "severity": finding.severity.to_string(),
                "subject": finding.subject,
                "reason": finding.reason,
            })
            .to_string(),
            false => finding.to_string(),
        };
        // A reader that wants no more is no reason to end a rescue.
        let _ = writeln!(io::stdout().lock(), "{line}");
    }

    pub(super) fn has_problems(&self) -> bool {
        self.counts.borrow().keys().any(|severity| *severity > Severity::Note)
    }

    pub(super) fn summary(&self) -> String {
        let counts = self.counts.borrow();
        let problems = counts.iter().rev().filter(|(severity, _)| **severity > Severity::Note);
        match Vec::from_iter(problems.map(|(severity, count)| format!("{count} {severity}"))) {
            none if none.is_empty() => "nothing is lost or doubtful".to_owned(),
            counted => format!("the report counts {}", counted.join(", ")),
        }
    }

    /// Writes the last line, without which the file is that of an interrupted export.
    pub(super) fn finish(&self, last_line: &str) -> io::Result<()> {
        self.write(&format!("finished: {last_line}\n"));
        match self.file.replace(ReportFile::None) {
            ReportFile::Failed(error) => Err(error),
            _ => Ok(()),
        }
    }
}
