//! Commits changes of one or several records atomically, without locks.
//!
//! One record is changed by compare-and-swap. For several, the coordinator:
//!
//! 1. creates the transaction's record, as not committed;
//! 2. adds an intent to each record, if that still has the value that was read;
//! 3. checks its guards, and then writes its files;
//! 4. marks the transaction's record as committed, which decides the outcome;
//! 5. replaces the intents by their values, and deletes the transaction's record.
//!
//! A guard reads records that the transaction does not change, and any change that could break it
//! has the opposite guard. Both write their intents before they read, so at least one sees the other.
//!
//! Readers never wait. A writer that meets an undecided intent withdraws its own, waits briefly, and
//! then aborts that transaction. Timers thus affect only progress, and any node can finish step 5.

use std::time::Duration;

use basalt_engine::backoff::{Backoff, full_jitter};
use basalt_engine::record::Etag;
use basalt_engine::seam::{Clock, Random};
use basalt_store::Error as StoreError;
use basalt_store::catalog::folders_of;
use futures_util::future::{LocalBoxFuture, join_all, try_join_all};

use crate::error::{Error, ErrorKind, Result, invalid, raced};
use crate::names::Namespace;
use crate::records::{Intent, Read, TRANSACTIONS, Value, encode, location_key};
use crate::warehouse::Warehouse;

/// How long a writer waits for another transaction before it aborts it.
const PATIENCE: Duration = Duration::from_secs(2);
/// How long an operation is repeated after lost races.
const RETRY_PERIOD: Duration = Duration::from_secs(20);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(200));
/// How often a record may be rewritten with the same value during one compare-and-swap.
const REWRITES_MAX: usize = 8;
const GUARD_PAGE: u32 = 16;

#[derive(Default)]
pub(crate) struct Transaction {
    changes: Vec<Change>,
    pub(crate) guards: Vec<Guard>,
}

struct Change {
    before: Read,
    after: Option<Value>,
}

pub(crate) enum Guard {
    /// The opposite of [`Self::NamespaceIsEmpty`].
    NamespaceExists(Namespace),
    NamespaceIsEmpty(Namespace),
    /// No other entry has a folder above or below this one. It is its own opposite.
    FolderIsFree {
        folder: String,
        entry: String,
    },
}

impl Transaction {
    /// The transaction commits only if the record still has the value of `before`.
    pub(crate) fn set(&mut self, before: Read, after: Option<Value>) {
        self.changes.push(Change { before, after });
    }
}

impl Warehouse<'_> {
    /// Runs `attempt` again while it loses races.
    pub(crate) async fn retry<T>(&self, attempt: impl AsyncFn() -> Result<T>) -> Result<T> {
        let (deadline, mut retry) = (self.runtime().now().plus(RETRY_PERIOD), 0);
        loop {
            match attempt().await {
                Err(Error { kind: ErrorKind::Raced(other), .. })
                    if self.runtime().now() < deadline =>
                {
                    self.back_off(other, BACKOFF.ceiling(retry)).await?;
                    retry += 1;
                }
                outcome => return outcome,
            }
        }
    }

    fn back_off(
        &self,
        other: Option<String>,
        pause_max: Duration,
    ) -> LocalBoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let runtime = self.runtime();
            let (deadline, mut retry) = (runtime.now().plus(PATIENCE), 0);
            while let Some(other) = &other
                && let Some((false, etag)) = self.is_committed(other).await?
            {
                if runtime.now() >= deadline {
                    self.overwrite(other, etag, None).await?;
                    break;
                }
                runtime.sleep(BACKOFF.delay(retry, runtime.random_u64())).await;
                retry += 1;
            }
            runtime.sleep(full_jitter(pause_max, runtime.random_u64())).await;
            Ok(())
        })
    }

    /// After any error but [`ErrorKind::CommitStateUnknown`], no change has or will have any effect.
    pub(crate) async fn commit(&self, transaction: &Transaction) -> Result<()> {
        self.commit_with_files(transaction, Box::pin(async { Ok(()) })).await
    }

    /// Runs `write_files` before the decision, but only after the guards have passed. Until then, the
    /// purge of another table could delete a file in a folder that this transaction reserves.
    pub(crate) fn commit_with_files<'a>(
        &'a self,
        transaction: &'a Transaction,
        write_files: LocalBoxFuture<'a, Result<()>>,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let Transaction { changes, guards } = transaction;
            let mut keys = Vec::from_iter(changes.iter().map(|change| &change.before.key));
            keys.sort_unstable();
            if keys.windows(2).any(|pair| pair[0] == pair[1]) {
                return Err(invalid("A transaction must not name a table or a location twice."));
            }
            if !guards.is_empty() {
                return self.commit_with_intents(changes, Some((guards, write_files))).await;
            }
            write_files.await?;
            match &changes[..] {
                [] => Ok(()),
                [change] if change.after == change.before.value => Ok(()),
                [change] => self.swap(change, None).await.map(drop),
                _ => self.commit_with_intents(changes, None).await,
            }
        })
    }

    async fn commit_with_intents(
        &self,
        changes: &[Change],
        guarded: Option<(&[Guard], LocalBoxFuture<'_, Result<()>>)>,
    ) -> Result<()> {
        let id = format!("{TRANSACTIONS}{:032x}", self.runtime().random_u128());
        let started_ms = self.runtime().wall().0;
        let state =
            |is_committed| encode(Some(&Value::Transaction { is_committed, started_ms }), None);
        let undecided = self.records.replace(&self.bucket, &id, None, state(false)).await?;

        let intents = join_all(changes.iter().map(|change| self.swap(change, Some(&id)))).await;
        let decide = async {
            intents.iter().try_for_each(|intent| intent.clone().map(drop))?;
            if let Some((guards, write_files)) = guarded {
                self.check_guards(guards, Some(&id)).await?;
                write_files.await?;
            }
            self.records
                .replace(&self.bucket, &id, undecided, state(true))
                .await
                .map_err(of_deciding_write)
        };
        let decided = decide.await;
        if decided.as_ref().is_err_and(|error| error.kind == ErrorKind::CommitStateUnknown) {
            return decided.map(drop);
        }

        let is_committed = decided.is_ok();
        let resolve = async |(change, intent): (&Change, &Result<Option<Etag>>)| {
            let Ok(Some(etag)) = intent else { return Ok(false) };
            let value = if is_committed { &change.after } else { &change.before.value };
            self.overwrite(&change.before.key, *etag, value.as_ref()).await
        };
        let resolved = join_all(changes.iter().zip(&intents).map(resolve)).await;
        if (!is_committed || resolved.iter().all(Result::is_ok))
            && let Some(etag) = decided.clone().unwrap_or(undecided)
            && let Err(error) = self.overwrite(&id, etag, None).await
        {
            tracing::debug!(warehouse = self.name(), id, %error, "the maintenance will delete a transaction");
        }
        decided.map(drop)
    }

    /// Writes a change, as an intent if it belongs to a transaction. Returns the record's new ETag.
    async fn swap(&self, change: &Change, transaction: Option<&str>) -> Result<Option<Etag>> {
        let Change { before, after } = change;
        let stored = match transaction {
            None => encode(after.as_ref(), None),
            Some(id) => {
                let intent = Intent { transaction: id.to_owned(), value: after.clone() };
                encode(before.value.as_ref(), Some(intent))
            }
        };
        let mut etag = before.clone().unblocked()?.etag;
        for _ in 0..REWRITES_MAX {
            match self.records.replace(&self.bucket, &before.key, etag, stored.clone()).await {
                Ok(etag) => return Ok(etag),
                Err(StoreError::Conflict) => {}
                Err(error) if transaction.is_none() => return Err(of_deciding_write(error)),
                Err(error) => return Err(error.into()),
            }
            // An intent may have been resolved, which leaves the value as it was read.
            let current = self.read_to_change(&before.key).await?;
            if current.value != before.value {
                break;
            }
            etag = current.etag;
        }
        Err(raced(None))
    }

    /// `own` is the transaction whose intents count as values. Without one, the result is only a forecast.
    pub(crate) fn check_guards<'a>(
        &'a self,
        guards: &'a [Guard],
        own: Option<&'a str>,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let checks = guards.iter().map(|guard| self.check_guard(guard, own));
            join_all(checks).await.into_iter().collect()
        })
    }

    async fn check_guard(&self, guard: &Guard, own: Option<&str>) -> Result<()> {
        match guard {
            Guard::NamespaceExists(namespace) => {
                let value = value_for(self.read(&namespace.key()).await?, own)?;
                value.map(drop).ok_or_else(|| no_such_namespace(namespace))
            }
            Guard::NamespaceIsEmpty(namespace) => {
                for prefix in [namespace.tables_prefix(), namespace.namespaces_prefix()] {
                    if self.has_record(&prefix, own, &|_| true).await? {
                        let text = format!(
                            "Namespace {namespace} is not empty; drop its tables, views and namespaces first."
                        );
                        return Err(ErrorKind::NamespaceNotEmpty.with(text));
                    }
                }
                Ok(())
            }
            Guard::FolderIsFree { folder, entry } => {
                let is_foreign =
                    |value: &Value| !matches!(value, Value::Location(id) if id == entry);
                let read = async |above| value_for(self.read(&location_key(above)).await?, own);
                let above =
                    try_join_all(folders_of(folder).filter(|above| above != folder).map(read))
                        .await?;
                if above.iter().flatten().any(is_foreign)
                    || self.has_record(&location_key(folder), own, &is_foreign).await?
                {
                    return Err(self.overlap(folder));
                }
                Ok(())
            }
        }
    }

    pub(crate) fn overlap(&self, folder: &str) -> Error {
        invalid(format!(
            "The location s3://{}/{folder} overlaps that of another table or view, or of one that is being purged; choose another.",
            self.name()
        ))
    }

    async fn has_record(
        &self,
        prefix: &str,
        own: Option<&str>,
        counts: &dyn Fn(&Value) -> bool,
    ) -> Result<bool> {
        let mut after = None;
        loop {
            let (reads, next) = self.list((prefix, after.as_deref()), GUARD_PAGE).await?;
            for read in reads {
                if value_for(read?, own)?.as_ref().is_some_and(counts) {
                    return Ok(true);
                }
            }
            if next.is_none() {
                return Ok(false);
            }
            after = next;
        }
    }
}

/// The value that a record has if the transaction `own` commits.
fn value_for(read: Read, own: Option<&str>) -> Result<Option<Value>> {
    match read.pending {
        None => Ok(read.value),
        Some(intent) if Some(&intent.transaction[..]) == own => Ok(intent.value),
        Some(intent) => Err(raced(Some(&intent.transaction))),
    }
}

fn of_deciding_write(error: StoreError) -> Error {
    match error {
        StoreError::Conflict => raced(None),
        StoreError::Unknown { .. } => ErrorKind::CommitStateUnknown.with(format!(
            "The change may or may not be committed, because {error}. Keep its files, and load the table to find out."
        )),
        certain => certain.into(),
    }
}

pub(crate) fn no_such_namespace(namespace: &Namespace) -> Error {
    ErrorKind::NoSuchNamespace.with(format!("Namespace does not exist: {namespace}"))
}
