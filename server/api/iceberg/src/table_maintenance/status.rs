//! Whether table maintenance is on, when a table is due, and the status that operators see.

use serde::Serialize;

use super::Request;
use crate::error::{Result, raced};
use crate::metadata::{Mode, settings};
use crate::records::{Entry, Freed, Properties, Report, Run, SETTINGS, Value};
use crate::transaction::Transaction;
use crate::warehouse::Warehouse;

const MINUTE_MS: u64 = 60 * 1000;
const CHECK_INTERVAL_MS: u64 = 60 * MINUTE_MS;
const RETRY_INTERVAL_MS: u64 = 10 * MINUTE_MS;
/// The interval between sweeps of a table in which no snapshot expires.
const SWEEP_INTERVAL_MS: u64 = 24 * CHECK_INTERVAL_MS;
/// About two days of one commit a minute.
const LARGE_BYTES: u64 = 2 << 20;
/// Half of the size limit of a metadata file.
const VERY_LARGE_BYTES: u64 = 16 << 20;

#[derive(Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct TableStatus {
    mode: Mode,
    metadata_bytes: Option<u64>,
    last_run: Option<Run>,
    pub(crate) total: Freed,
    /// The files that wait for the end of their grace period.
    pub(crate) pending: Freed,
    next_deletion_ms: Option<u64>,
    pub(crate) warning: Option<String>,
}

impl Entry {
    /// `None` until the table has been inspected.
    fn mode(&self, of_warehouse: Mode) -> Option<Mode> {
        self.summary.map(|summary| summary.mode.unwrap_or(of_warehouse))
    }

    /// The run that is due, if any.
    pub(super) fn due(&self, of_warehouse: Mode, now_ms: u64) -> Option<Request> {
        let mode =
            self.mode(of_warehouse).filter(|mode| *mode != Mode::Off && !self.is_standby())?;
        let is_dry_run = mode == Mode::DryRun;
        let request = Request { is_dry_run, is_scheduled: true, ..Request::default() };
        let Some(report) =
            self.report.as_ref().filter(|it| it.checked_ms > 0 && it.is_dry_run == is_dry_run)
        else {
            return Some(Request { always_sweeps: true, ..request });
        };
        let is_unfinished =
            report.problem.is_some() || (report.deleting_ms.is_some() && !is_dry_run);
        let interval = if is_unfinished { RETRY_INTERVAL_MS } else { CHECK_INTERVAL_MS };
        let is_recent = |run: Run| now_ms.abs_diff(run.timestamp_ms) < SWEEP_INTERVAL_MS;
        let always_sweeps = report.problem.is_some() || !report.last.is_some_and(is_recent);
        (now_ms.abs_diff(report.checked_ms) >= interval)
            .then_some(Request { always_sweeps, ..request })
    }

    pub(crate) fn status(&self, of_warehouse: Mode) -> TableStatus {
        let mode = self.mode(of_warehouse).unwrap_or(of_warehouse);
        let metadata_bytes = self.summary.map(|summary| summary.metadata_bytes);
        let (bytes, report) =
            (metadata_bytes.unwrap_or(0), self.report.clone().unwrap_or_default());
        let size =
            format!("The table's metadata has {} MiB, and each commit rewrites it.", bytes >> 20);
        let warning = match (mode, report.problem) {
            (_, Some(problem)) if self.summary.is_none() => Some(format!(
                "Lifecycle rules, purges and table maintenance keep all data files until this table can be read. {problem} If it has no files outside its location, you can instead set its property {} to true.",
                settings::SKIP_UNREADABLE
            )),
            // The site that it was imported from maintains it.
            _ if self.is_standby() => None,
            (Mode::On | Mode::DryRun, Some(problem)) => {
                Some(format!("Table maintenance has stopped. {problem}"))
            }
            (Mode::On, None) => (bytes >= VERY_LARGE_BYTES)
                .then(|| format!("{size} Lower history.expire.max-snapshot-age-ms.")),
            _ => (bytes >= LARGE_BYTES)
                .then(|| format!("{size} Set the table property {} to on.", settings::MODE)),
        };
        let Report { last: last_run, total, pending, due_ms: next_deletion_ms, .. } = report;
        TableStatus { mode, metadata_bytes, last_run, total, pending, next_deletion_ms, warning }
    }
}

impl Warehouse<'_> {
    pub(crate) async fn set_mode(&self, mode: Mode) -> Result<()> {
        self.retry(async || {
            match self.store().catalog_records().add_warehouse(&self.bucket).await {
                Err(basalt_store::Error::Conflict) => return Err(raced(None)),
                added => added?,
            }
            let properties = Properties::from([(settings::MODE.into(), mode.name().into())]);
            let mut transaction = Transaction::default();
            transaction
                .set(self.read_to_change(SETTINGS).await?, Some(Value::Namespace(properties)));
            self.commit(&transaction).await
        })
        .await
    }
}
