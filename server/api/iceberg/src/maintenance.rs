//! The worker that visits each warehouse: it resolves what interrupted transactions have left,
//! and keeps the export current. Work that reads or deletes a table's files has its own worker.

use std::rc::Rc;
use std::time::Duration;

use basalt_cluster::runner::{
    Context, Next, Ownership, Runner, Schedule, Scope, StepResult, Worker,
};
use basalt_engine::seam::{Clock, Spawn};
use basalt_engine::units::Incarnation;
use futures_util::future::LocalBoxFuture;
use futures_util::{StreamExt, stream};

use crate::error::{Error, ErrorKind, Result};
use crate::records::{PAGE_RECORDS, REMOVALS, Read, TRANSACTIONS, UNREFERENCED, Value};
use crate::table_maintenance::TableWorker;
use crate::warehouse::{Catalog, Warehouse};

const INTERVAL: Duration = Duration::from_secs(60);
/// A transaction that is undecided after this time has lost its coordinator.
const ABANDONED_AFTER_MS: u64 = 60_000;
const RECORDS_IN_FLIGHT: usize = 16;

/// The result of one pass over a warehouse.
#[derive(Default)]
pub(crate) struct Pass {
    pub(crate) records: u64,
    pub(crate) unfinished_purges: u64,
    /// The first failure. It has not stopped the work on other records.
    pub(crate) error: Option<Error>,
}

struct Maintenance(Rc<Catalog>);

impl Catalog {
    pub fn start_maintenance(self: &Rc<Self>, runner: &Runner, ownership: Ownership) {
        let worker = Maintenance(Rc::clone(self));
        self.store.runtime().spawn(runner.task(Scope::Deployment, ownership.clone(), |_| worker));
        let worker = TableWorker::new(Rc::clone(self));
        self.store.runtime().spawn(runner.task(Scope::Deployment, ownership, |_| worker));
    }

    async fn maintain(&self, (incarnation, name): (Incarnation, &str)) -> Result<Pass> {
        match self.open(name, "", None).await {
            Ok(warehouse) if warehouse.bucket.incarnation == incarnation => {
                warehouse.maintain().await
            }
            Err(error) if error.kind != ErrorKind::NoSuchWarehouse => Err(error),
            // The clean-up after a deleted bucket removes its records.
            _ => Ok(self
                .store
                .catalog_records()
                .remove_warehouse(incarnation)
                .await
                .map(|()| Pass::default())?),
        }
    }
}

impl Worker for Maintenance {
    const NAME: &'static str = "iceberg";
    const UNIT: &'static str = "records";

    fn schedule(&self) -> Schedule {
        Schedule::every(INTERVAL)
    }

    async fn step(&mut self, context: &Context) -> StepResult {
        let (store, reporter) = (&self.0.store, context.reporter());
        let warehouses = store.catalog_records().warehouses().await?;
        let mut purges = 0;
        for (done, (incarnation, name)) in warehouses.iter().enumerate() {
            reporter.set_pass_position(done as u64, warehouses.len() as u64);
            let pass = self.0.maintain((*incarnation, name)).await;
            let pass = pass.unwrap_or_else(|error| Pass { error: Some(error), ..Pass::default() });
            reporter.add_processed(pass.records);
            purges += pass.unfinished_purges;
            if let Some(error) = pass.error {
                reporter.error(&format!("warehouse {name}: {error}"));
            }
        }
        reporter.set_backlog(purges);
        reporter.finish_pass();
        Ok(Next::Interval)
    }
}

impl Warehouse<'_> {
    /// Runs one pass.
    pub(crate) fn maintain(&self) -> LocalBoxFuture<'_, Result<Pass>> {
        Box::pin(async move {
            let mut pass = Pass::default();
            let committed = self
                .visit(TRANSACTIONS, &mut pass, async |read| self.check_transaction(read).await)
                .await?;
            let exported = self.exported().await?;
            let visit = async |read: Read| {
                // The record may have been rewritten since, and then it no longer has that intent.
                if let Some(etag) = read.etag.filter(|_| read.is_unresolved) {
                    self.overwrite(&read.key, etag, read.value.as_ref()).await?;
                }
                self.export(&read, exported.as_ref()).await?;
                Ok(matches!(read.value, Some(Value::Removal(_))).then_some(read.key))
            };
            let removals = self.visit("", &mut pass, visit).await?;
            // All intents of these transactions were written before the scan, which has resolved them.
            for read in committed.iter().filter(|_| pass.error.is_none()) {
                self.overwrite(&read.key, read.etag.expect("it was listed"), None).await?;
            }
            for key in removals {
                let finished = self.finish_removal(&key).await;
                pass.unfinished_purges += u64::from(!matches!(finished, Ok(true)));
                pass.error = pass.error.or(finished.err());
            }
            Ok(pass)
        })
    }

    /// Calls `visit` for each record with a prefix, except those of marks, and collects what it returns.
    async fn visit<T>(
        &self,
        prefix: &str,
        pass: &mut Pass,
        visit: impl AsyncFn(Read) -> Result<Option<T>>,
    ) -> Result<Vec<T>> {
        let (mut found, mut after) = (Vec::new(), None);
        loop {
            let (mut reads, next) = self.list((prefix, after.as_deref()), PAGE_RECORDS).await?;
            reads.retain(|read| !read.as_ref().is_ok_and(|it| it.key.starts_with(UNREFERENCED)));
            let next = next.filter(|key| !key.starts_with(UNREFERENCED));
            pass.records += reads.len() as u64;
            let visits = stream::iter(reads).map(async |read| visit(read?).await);
            for visited in visits.buffered(RECORDS_IN_FLIGHT).collect::<Vec<_>>().await {
                match visited {
                    Ok(item) => found.extend(item),
                    Err(error) => drop(pass.error.get_or_insert(error)),
                }
            }
            if next.is_none() {
                return Ok(found);
            }
            after = next;
        }
    }

    /// Aborts an abandoned transaction, and returns a committed one.
    async fn check_transaction(&self, read: Read) -> Result<Option<Read>> {
        let (Some(Value::Transaction { is_committed, started_ms }), Some(etag)) =
            (&read.value, read.etag)
        else {
            return Ok(None);
        };
        if !is_committed && self.runtime().wall().0.abs_diff(*started_ms) > ABANDONED_AFTER_MS {
            self.overwrite(&read.key, etag, None).await?;
        }
        Ok(is_committed.then(|| read.clone()))
    }

    /// The keys of the removals whose purge is unfinished.
    pub(crate) async fn unfinished_purges(&self) -> Result<Vec<String>> {
        let select = async |read: Read| {
            Ok(matches!(&read.value, Some(Value::Removal(it)) if !it.folders.is_empty())
                .then_some(read.key))
        };
        self.visit(REMOVALS, &mut Pass::default(), select).await
    }

    /// Returns `false` if it waits for its purge.
    async fn finish_removal(&self, key: &str) -> Result<bool> {
        let Some(Value::Removal(removal)) = self.read(key).await?.value else { return Ok(true) };
        if let Some(successor) = &removal.successor
            && !self.has_replicated_export(successor).await?
        {
            return Ok(true);
        }
        self.refresh_export(&removal.key).await?;
        if !removal.folders.is_empty() {
            return Ok(false);
        }
        match self.read(key).await? {
            Read { etag: Some(etag), pending: None, .. } => self.overwrite(key, etag, None).await,
            read => Ok(read.value.is_none()),
        }
    }
}
