//! Logs and counts the items that a background job skips after an error. Every job rescans all of
//! its items periodically, so the next scan is the retry.
//!
//! When a whole set is unavailable every item fails. So a job warns of an item once an hour, and of a few dozen at most.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::seam::{Clock, Moment};
use basalt_engine::units::{Key, Keyspace};

use super::Registers;
use crate::error::Error;
use crate::format::upload::object_key;
use crate::version::archived_in;

const PERIOD: Duration = Duration::from_secs(3600);
/// Items that one job warns of in a period.
const WARNINGS_MAX: usize = 50;

/// A bucket and a key.
type Item = (String, Vec<u8>);

/// By job, when its period began and the items that it has warned of since.
#[derive(Default)]
pub(crate) struct SkipWarnings(RefCell<BTreeMap<&'static str, (Moment, BTreeSet<Item>)>>);

impl SkipWarnings {
    fn is_new(&self, job: &'static str, item: Item, now: Moment) -> bool {
        let mut jobs = self.0.borrow_mut();
        jobs.retain(|_, (began, _)| now.since(*began) < PERIOD);
        let (_, items) = jobs.entry(job).or_insert((now, BTreeSet::new()));
        items.len() < WARNINGS_MAX && items.insert(item)
    }
}

/// Counts the items that one scan of a job has skipped. Clones share the count.
#[derive(Clone)]
pub struct SkippedItems {
    job: &'static str,
    count: Rc<Cell<u64>>,
}

impl SkippedItems {
    pub fn new(job: &'static str) -> Self {
        Self { job, count: Rc::default() }
    }

    pub fn count(&self) -> u64 {
        self.count.get()
    }

    pub async fn add(
        &self,
        registers: &Registers,
        key: &Key,
        error: &(impl std::fmt::Display + ?Sized),
    ) {
        self.count.update(|count| count + 1);
        registers.report_skipped_key(self.job, key, error).await;
    }
}

/// The outcome of the work on `key`. A walk that sets items `skip_log` gets `None` for a failure, any other gets the failure.
pub(crate) async fn or_skip<T>(
    (registers, skip_log): (&Registers, Option<&SkippedItems>),
    key: &Key,
    outcome: Result<T, Error>,
) -> Result<Option<T>, Error> {
    match (outcome, skip_log) {
        (Err(error), Some(skip_log)) => {
            Box::pin(skip_log.add(registers, key, &error)).await;
            Ok(None)
        }
        (outcome, _) => outcome.map(Some),
    }
}

impl Registers {
    /// Logs that `job` skips an object for now.
    pub fn report_skipped(
        &self,
        job: &'static str,
        (bucket, key): (&str, &[u8]),
        error: &(impl std::fmt::Display + ?Sized),
    ) {
        let is_new =
            self.state.skip_warnings.is_new(job, (bucket.into(), key.into()), self.runtime().now());
        let key = String::from_utf8_lossy(key);
        if is_new {
            tracing::warn!(job, bucket, ?key, %error, "a background job skips this key and retries it later");
        } else {
            tracing::debug!(job, bucket, ?key, %error, "a background job skips this key again");
        }
    }

    /// As [`Self::report_skipped`], of a key as drives store it.
    pub async fn report_skipped_key(
        &self,
        job: &'static str,
        key: &Key,
        error: &(impl std::fmt::Display + ?Sized),
    ) {
        let object = match key.space() {
            Keyspace::Versions => archived_in(key).map(|(object, _)| object),
            Keyspace::Uploads | Keyspace::Parts => object_key(key),
            Keyspace::Objects | Keyspace::System => None,
        };
        let bucket = match key.space() {
            Keyspace::System => None,
            // Without the bucket's name the key is still worth the line.
            _ => Box::pin(self.cached_bucket_name(key.bucket())).await.ok().flatten(),
        };
        let name = object.as_ref().unwrap_or(key).name();
        self.report_skipped(job, (bucket.as_deref().unwrap_or_default(), name), error);
    }
}
