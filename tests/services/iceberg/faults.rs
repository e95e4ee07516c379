//! Wraps each node's catalog records. It pauses operations for longer than other nodes wait, and
//! reports writes as unknown that apply at once, late or never. A canary adds one mistake.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::record::Etag;
use basalt_engine::seam::{Clock, Spawn};
use basalt_engine::sim::SimRuntime;
use basalt_engine::units::SetIndex;
use basalt_http::server::Server;
use basalt_iceberg::RecordStore;
use basalt_store::catalog::{CatalogPage, CatalogRecord};
use basalt_store::{Bucket, Error, Result, Store};
use futures_util::future::LocalBoxFuture;

const PAUSE_MAX: Duration = Duration::from_secs(5);
/// Longer than a delayed write and its own timeouts.
const QUIET: Duration = Duration::from_secs(20);

/// A mistake that the simulation must notice.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Canary {
    /// A pointer is swapped without comparing it.
    IgnoresCondition,
    /// A write with an unknown outcome counts as a lost race.
    TreatsUnknownAsConflict,
    /// Readers do not consult a transaction's record.
    IgnoresDecision,
    /// Guards look only at committed values.
    HidesIntents,
}

pub(super) struct Faults {
    pub(super) are_on: Cell<bool>,
    world: SimRuntime,
    canary: Option<Canary>,
}

struct FaultyRecords {
    faults: Rc<Faults>,
    store: Store,
}

impl Faults {
    pub(super) fn new(world: &SimRuntime, canary: Option<Canary>) -> Rc<Self> {
        Rc::new(Self { are_on: Cell::new(false), world: world.clone(), canary })
    }

    pub(super) fn inject_into(self: &Rc<Self>, server: &Server) {
        server.catalog().set_record_store(Rc::new(FaultyRecords {
            faults: Rc::clone(self),
            store: server.store().clone(),
        }));
    }

    pub(super) async fn await_delayed_writes(&self) {
        self.world.sleep(QUIET).await;
    }

    fn strikes(&self, one_in: usize) -> bool {
        self.are_on.get() && self.world.draw(|prng| prng.index(one_in)) == 0
    }
}

impl FaultyRecords {
    async fn pause(&self) {
        for (one_in, longest) in [(4, Duration::from_millis(30)), (150, PAUSE_MAX)] {
            if self.faults.strikes(one_in) {
                self.store.runtime().sleep(self.faults.world.delay(Duration::ZERO..longest)).await;
            }
        }
    }

    fn has(&self, canary: Canary) -> bool {
        self.faults.canary == Some(canary)
    }
}

impl RecordStore for FaultyRecords {
    fn read<'a>(
        &'a self,
        bucket: &'a Bucket,
        key: &'a str,
    ) -> LocalBoxFuture<'a, Result<Option<CatalogRecord>>> {
        Box::pin(async move {
            self.pause().await;
            let record = self.store.catalog_records().read(bucket, key).await?;
            Ok(record.filter(|_| {
                !(self.has(Canary::IgnoresDecision) && key.starts_with("transaction/"))
            }))
        })
    }

    fn replace<'a>(
        &'a self,
        bucket: &'a Bucket,
        key: &'a str,
        mut expected: Option<Etag>,
        value: Option<String>,
    ) -> LocalBoxFuture<'a, Result<Option<Etag>>> {
        Box::pin(async move {
            self.pause().await;
            let records = self.store.catalog_records();
            if self.has(Canary::IgnoresCondition) && key.starts_with("table/") {
                expected = records.read(bucket, key).await?.map(|record| record.etag).or(expected);
            }
            if !self.faults.strikes(25) {
                return records.replace(bucket, key, expected, value).await;
            }
            let (bucket, key) = (bucket.clone(), key.to_owned());
            let write = async move { drop(records.replace(&bucket, &key, expected, value).await) };
            let (runtime, delay) =
                (self.store.runtime().clone(), self.faults.world.delay(Duration::ZERO..PAUSE_MAX));
            match self.faults.world.draw(|prng| prng.index(3)) {
                0 => write.await,
                1 => self.store.runtime().spawn(async move {
                    runtime.sleep(delay).await;
                    write.await;
                }),
                _ => {}
            }
            Err(if self.has(Canary::TreatsUnknownAsConflict) {
                Error::Conflict
            } else {
                Error::unknown(SetIndex(0))
            })
        })
    }

    fn list<'a>(
        &'a self,
        bucket: &'a Bucket,
        range: (&'a str, Option<&'a str>),
        limit: u32,
    ) -> LocalBoxFuture<'a, Result<CatalogPage>> {
        Box::pin(async move {
            self.pause().await;
            let mut page = self.store.catalog_records().list(bucket, range, limit).await?;
            if self.has(Canary::HidesIntents) && !range.0.is_empty() {
                page.records.retain(|(_, record)| !record.value.starts_with(r#"{"value":null"#));
            }
            Ok(page)
        })
    }
}
