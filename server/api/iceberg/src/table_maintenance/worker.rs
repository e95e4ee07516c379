//! The worker that reads and deletes tables' files: it finishes purges, inspects tables, maintains
//! those that are due, and reports on all.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use basalt_cluster::runner::{BucketGauge, Context, Next, Reporter, Schedule, StepResult, Worker};
use basalt_engine::seam::{Clock, Moment};

use super::Request;
use crate::error::{ErrorKind, Result};
use crate::names::TableName;
use crate::records::Freed;
use crate::warehouse::{Catalog, Warehouse};

/// Also the time after which a step starts no more runs, so that purges and inspections get their turn.
const INTERVAL: Duration = Duration::from_secs(60);
/// Between two searches for the marks of dropped tables.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(3600);

pub(crate) struct TableWorker {
    catalog: Rc<Catalog>,
    /// The IDs of the entries whose warning was logged.
    warned: BTreeSet<String>,
    next_cleanup: Moment,
}

/// What a step finds in all warehouses.
#[derive(Default)]
struct Findings {
    due: Vec<Due>,
    gauges: Vec<BucketGauge>,
    warned: BTreeSet<String>,
}

struct Due {
    checked_ms: u64,
    warehouse: String,
    name: TableName,
    request: Request,
}

impl TableWorker {
    pub(crate) fn new(catalog: Rc<Catalog>) -> Self {
        Self { catalog, warned: BTreeSet::new(), next_cleanup: Moment::default() }
    }

    async fn visit(
        &self,
        warehouse: &Warehouse<'_>,
        findings: &mut Findings,
        reporter: &Reporter,
    ) -> Result<()> {
        let bucket = warehouse.name();
        for key in warehouse.unfinished_purges().await? {
            report(reporter, &format!("a purge in {bucket}"), warehouse.purge(&key).await);
        }
        if warehouse.runtime().now() >= self.next_cleanup {
            report(
                reporter,
                &format!("warehouse {bucket}"),
                warehouse.forget_dropped_tables().await,
            );
        }
        let (mode, now_ms) = (warehouse.mode().await?, warehouse.now_ms());
        let (mut uninspected, mut total, mut warnings) = (Vec::new(), Freed::default(), 0);
        let listed = warehouse.for_each_table(|name, entry| {
            let status = entry.status(mode);
            total += status.total;
            if let Some(reason) = status.warning {
                warnings += 1;
                findings.warned.insert(entry.id.clone());
                if !self.warned.contains(&entry.id) {
                    tracing::warn!(warehouse = bucket, table = %name, reason, "an Iceberg table needs maintenance");
                }
            }
            if entry.summary.is_none() || entry.has_prefixes_to_release(now_ms) {
                uninspected.push(name);
            } else if let Some(request) = entry.due(mode, now_ms) {
                let checked_ms = entry.report.as_ref().map_or(0, |report| report.checked_ms);
                findings.due.push(Due { checked_ms, warehouse: bucket.into(), name, request });
            }
        });
        let listed = listed.await;
        for name in uninspected {
            let inspect = async {
                warehouse.release_former_state(&name).await?;
                warehouse.inspect(&name).await.map(drop)
            };
            report(reporter, &format!("table {name} in {bucket}"), inspect.await);
        }
        listed.map(|()| findings.gauges.extend(gauges(bucket, total, warnings)))
    }
}

impl Worker for TableWorker {
    const NAME: &'static str = "table-maintenance";
    const UNIT: &'static str = "tables";

    fn schedule(&self) -> Schedule {
        Schedule::every(INTERVAL)
    }

    /// It does not run in a restored copy, whose maintenance settings may be the reason for the restore.
    async fn should_run(&mut self, context: &Context) -> bool {
        !self.catalog.store.sets().is_copy() && context.is_owner().await
    }

    async fn step(&mut self, context: &Context) -> StepResult {
        let (store, reporter) = (&self.catalog.store, context.reporter());
        let (mut findings, started) = (Findings::default(), store.runtime().now());
        for (incarnation, name) in store.catalog_records().warehouses().await? {
            let visit = async {
                let warehouse = self.catalog.open(&name, "", None).await?;
                match warehouse.bucket.incarnation == incarnation {
                    true => self.visit(&warehouse, &mut findings, reporter).await,
                    false => Ok(()),
                }
            };
            report(reporter, &format!("warehouse {name}"), visit.await);
        }
        let Findings { mut due, gauges, warned } = findings;
        reporter.set_gauges(gauges);
        self.warned = warned;
        if started >= self.next_cleanup {
            self.next_cleanup = started.plus(CLEANUP_INTERVAL);
        }

        due.sort_by_key(|due| due.checked_ms);
        let deadline = store.runtime().now().plus(INTERVAL);
        for (done, Due { warehouse, name, request, .. }) in due.iter().enumerate() {
            reporter.set_backlog((due.len() - done) as u64);
            reporter.set_pass_position(done as u64, due.len() as u64);
            if store.runtime().now() >= deadline {
                return Ok(Next::Now);
            }
            let run = async {
                self.catalog.open(warehouse, "", None).await?.maintain_table(name, *request).await
            };
            // A permanent error is reported as the table's own warning, and not as the worker's failure.
            let outcome = run.await.or_else(|it| if it.is_permanent() { Ok(()) } else { Err(it) });
            report(reporter, &format!("table {name} in {warehouse}"), outcome);
            reporter.add_processed(1);
        }
        reporter.set_backlog(0);
        reporter.finish_pass();
        Ok(Next::Interval)
    }
}

fn report(reporter: &Reporter, subject: &str, outcome: Result<()>) {
    match outcome {
        Err(error)
            if !matches!(error.kind, ErrorKind::NoSuchWarehouse | ErrorKind::NoSuchTable) =>
        {
            reporter.error(&format!("{subject}: {error}"));
        }
        _ => {}
    }
}

fn gauges(bucket: &str, total: Freed, warnings: u64) -> [BucketGauge; 4] {
    [
        (
            "basalt_iceberg_expired_snapshots",
            "Snapshots that table maintenance has expired in the existing tables.",
            total.snapshots,
        ),
        (
            "basalt_iceberg_freed_files",
            "Files that table maintenance has deleted from the existing tables.",
            total.files,
        ),
        (
            "basalt_iceberg_freed_bytes",
            "Bytes that table maintenance has deleted from the existing tables.",
            total.bytes,
        ),
        (
            "basalt_iceberg_tables_needing_maintenance",
            "Tables whose metadata is large, or whose maintenance has stopped.",
            warnings,
        ),
    ]
    .map(|(name, help, value)| BucketGauge { name, help, bucket: bucket.to_owned(), value })
}
