//! Drops tables and views, and purges a table's files.
//!
//! The transaction that removes a name also stores a [`Removal`], so the remaining work survives a
//! crash. A purge deletes as an S3 client would. In a versioned bucket it only adds delete markers,
//! and so it never removes a version under object lock.

use std::time::Duration;

use basalt_engine::seam::{Clock, Moment};
use basalt_iam::policy::Action;
use basalt_s3::auth::CatalogCaller;
use basalt_store::{Condition, Deletion, ListedObject};

use crate::error::{ErrorKind, Result};
use crate::metadata::allows_purge;
use crate::names::TableName;
use crate::records::{Kind, REMOVALS, Read, Removal, Value, location_key};
use crate::transaction::Transaction;
use crate::warehouse::Warehouse;

/// How long a request purges before it leaves the rest to the maintenance.
const PURGE_IN_REQUEST: Duration = Duration::from_secs(5);

impl Warehouse<'_> {
    pub(crate) async fn drop_entry(
        &self,
        caller: &CatalogCaller,
        (kind, name): (Kind, &TableName),
        purges: bool,
    ) -> Result<()> {
        let attempt = async || {
            let read = self.read_to_change(&name.key()).await?;
            let (mut transaction, entry) =
                (Transaction::default(), read.entry_of(kind, name)?.clone());
            let is_denied = |folder: &&String| {
                purges && caller.is_denied_in_folder(Action::DeleteObject, folder)
            };
            if let Some(folder) = entry.folders.iter().find(is_denied) {
                let text = format!(
                    "Access denied: a policy denies s3:DeleteObject in {folder}; drop the table without purging."
                );
                return Err(ErrorKind::Forbidden.with(text));
            }
            let folders = match purges && allows_purge(&self.current_metadata(name, &entry).await?)?
            {
                true => entry.folders,
                false => {
                    self.release(&mut transaction, &entry.folders).await.map(|()| Vec::new())?
                }
            };
            let removal = self.remove_name(&mut transaction, read, folders);
            self.commit(&transaction).await.map(|()| removal)
        };
        let removal = self.retry(attempt).await?;
        let deadline = self.runtime().now().plus(PURGE_IN_REQUEST);
        if purges && let Err(error) = self.purge(&removal, deadline).await {
            tracing::debug!(warehouse = self.name(), %name, %error, "the maintenance will finish a purge");
        }
        Ok(())
    }

    /// Adds the deletion of a record to a transaction. Returns the key of its [`Removal`].
    pub(crate) fn remove_name(
        &self,
        transaction: &mut Transaction,
        read: Read,
        folders: Vec<String>,
    ) -> String {
        let key = format!("{REMOVALS}{}", self.new_uuid());
        let removal = Removal { key: read.key.clone(), folders };
        transaction.set(Read::absent(key.clone()), Some(Value::Removal(removal)));
        transaction.set(read, None);
        key
    }

    async fn release(&self, transaction: &mut Transaction, folders: &[String]) -> Result<()> {
        for folder in folders {
            transaction.set(self.read_to_change(&location_key(folder)).await?, None);
        }
        Ok(())
    }

    /// Empties and releases the folders of the removal at `key`. Returns whether that is complete.
    pub(crate) async fn purge(&self, key: &str, deadline: Moment) -> Result<bool> {
        let unfinished = async || {
            let read = self.read(key).await?;
            Result::Ok(match read.value.clone() {
                Some(Value::Removal(removal)) if !removal.folders.is_empty() => {
                    Some((read, removal))
                }
                _ => None,
            })
        };
        let Some((_, removal)) = unfinished().await? else { return Ok(true) };
        let mut outcome = Ok(());
        for folder in &removal.folders {
            let mut after = None;
            loop {
                let (objects, next) = self.list_files(folder, after).await?;
                // Once another node has finished the purge, the listed files may be those of a new table.
                // So may those of a bucket that was created again.
                let bucket = self.store().buckets().get(self.name()).await?;
                if bucket.incarnation != self.bucket.incarnation || unfinished().await?.is_none() {
                    return Ok(true);
                }
                let deletions =
                    Vec::from_iter(objects.into_iter().map(|it| self.unless_replaced(it)));
                outcome = outcome.and(self.delete_files(&deletions).await);
                after = next;
                if after.is_none() {
                    break;
                }
                if self.runtime().now() >= deadline {
                    return outcome.map(|()| false);
                }
            }
        }
        outcome?;
        self.retry(async || {
            let Some((read, removal)) = unfinished().await? else { return Ok(true) };
            let mut transaction = Transaction::default();
            self.release(&mut transaction, &removal.folders).await?;
            transaction.set(read, Some(Value::Removal(Removal { folders: Vec::new(), ..removal })));
            self.commit(&transaction).await.map(|()| true)
        })
        .await
    }

    /// An object in MinIO's files has no record yet, so only its ETag can be compared.
    fn unless_replaced(&self, object: ListedObject) -> Deletion {
        let condition = match self.store().minio().backs(self.name(), self.bucket.incarnation) {
            true => Condition::Matches(object.etag.to_string()),
            false => Condition::Record(object.operation),
        };
        Deletion { condition, ..Deletion::of(object.key) }
    }
}
