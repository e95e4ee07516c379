//! Logs and counts the items that a background job skips after an error. Every job rescans all of
//! its items periodically, so the next scan is the retry.
//!
//! When a whole set is unavailable every item fails. A job therefore warns about each item once an
//! hour, and about a few dozen items at most.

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
/// The most items that one job warns about in a period.
const WARNINGS_MAX: usize = 50;

/// A bucket and a key.
pub type Item = (String, Vec<u8>);

/// For each job, when its period began and the items that it has warned about since.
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

/// Wraps the outcome of the work on `key`. With a skip log, a failure is logged and becomes `None`;
/// without one it is returned.
pub async fn or_skip<T>(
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

    /// Like [`Self::report_skipped`], for a key in its stored form.
    pub async fn report_skipped_key(
        &self,
        job: &'static str,
        key: &Key,
        error: &(impl std::fmt::Display + ?Sized),
    ) {
        let (bucket, name) = self.names_of(key).await;
        self.report_skipped(job, (&bucket, &name), error);
    }

    /// The bucket and the object that a stored key belongs to. The bucket is empty if it is unknown.
    pub async fn names_of(&self, key: &Key) -> Item {
        let object = match key.space() {
            Keyspace::Versions => archived_in(key).map(|(object, _)| object),
            Keyspace::Uploads | Keyspace::Parts => object_key(key),
            Keyspace::Objects | Keyspace::System => None,
        };
        let bucket = match key.space() {
            Keyspace::System => None,
            // The key is worth logging even if the bucket's name cannot be read.
            _ => Box::pin(self.cached_bucket_name(key.bucket())).await.ok().flatten(),
        };
        (bucket.unwrap_or_default(), object.as_ref().unwrap_or(key).name().to_vec())
    }
}
