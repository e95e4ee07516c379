//! Drops tables and views, and purges a table's files.
//!
//! The transaction that removes a name also stores a [`Removal`], so the remaining work survives a
//! crash. A purge deletes a file before the one that names it, so it can begin again at any point.
//! It deletes as an S3 client would. In a versioned bucket it only adds delete markers, and so it
//! never removes a version under object lock.

use std::collections::BTreeSet;
use std::time::Duration;

use basalt_engine::seam::Clock;
use basalt_s3::auth::CatalogCaller;
use futures_util::future::LocalBoxFuture;

use crate::access::{self, Use};
use crate::adopters::Adopters;
use crate::error::{ErrorKind, Result};
use crate::files::COPIES_TO_PARSE;
use crate::location::{is_metadata_file, key_of};
use crate::manifests::Status;
use crate::metadata::Contents;
use crate::names::TableName;
use crate::records::{Entry, Kind, REMOVALS, Read, Removal, Value, location_key};
use crate::sweep::{Deleter, NamedFiles, Owned, Sweep, Visitor, refuse_foreign_commits};
use crate::transaction::Transaction;
use crate::walk::{Collector, OnDamage, Walk};
use crate::warehouse::Warehouse;

/// How long a request purges before it leaves the rest to the worker.
const PURGE_IN_REQUEST: Duration = Duration::from_secs(5);

struct Purge<'a> {
    warehouse: &'a Warehouse<'a>,
    removal: &'a str,
    /// The current metadata file goes last, and is `None` then.
    spared: Option<&'a str>,
    adopters: Adopters<'a>,
    has_kept: bool,
    deleter: Deleter,
}

impl Visitor for Purge<'_> {
    async fn visit(&mut self, mut objects: Vec<Owned>) -> Result<()> {
        objects.retain(|(object, _)| self.spared.is_none_or(|spared| object.key != spared));
        self.has_kept |= objects.extract_if(.., |(it, _)| self.adopters.keep(&it.key)).count() > 0;
        if objects.is_empty() || !self.is_unfinished().await? {
            return Ok(());
        }
        self.deleter.delete(self.warehouse, &objects).await
    }
}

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
            access::check(caller, if purges { Use::DeleteFiles } else { Use::Drop }, name, &entry)?;
            let mut removal = Removal::default();
            if purges && self.current_contents(name, &entry).await?.allows_deletes() {
                let Entry { folders, exclusive, imported, imported_base, .. } = entry;
                let metadata_location = Some(entry.metadata_location);
                removal = Removal {
                    folders,
                    metadata_location,
                    exclusive,
                    imported,
                    imported_base,
                    ..removal
                };
            } else {
                self.release(&mut transaction, &entry.folders).await?;
            }
            let removal = self.remove_name(&mut transaction, read, removal);
            self.commit(&transaction).await.map(|()| removal)
        };
        let removal = self.retry(attempt).await?;
        if purges {
            // The table's own adopted files must no longer count as another table's.
            self.catalog.in_use.forget_adoptions();
            self.purge_briefly(&[removal]).await;
        }
        Ok(())
    }

    /// Adds the deletion of a record to a transaction. Returns the key of its [`Removal`].
    pub(crate) fn remove_name(
        &self,
        transaction: &mut Transaction,
        read: Read,
        removal: Removal,
    ) -> String {
        let key = format!("{REMOVALS}{}", self.new_uuid());
        let removal = Removal { key: read.key.clone(), ..removal };
        transaction.set(Read::absent(key.clone()), Some(Value::Removal(removal)));
        transaction.set(read, None);
        key
    }

    pub(crate) async fn release(
        &self,
        transaction: &mut Transaction,
        folders: &[String],
    ) -> Result<()> {
        for folder in folders {
            transaction.set(self.read_to_change(&location_key(folder)).await?, None);
        }
        Ok(())
    }

    async fn unfinished(&self, key: &str) -> Result<Option<(Read, Removal)>> {
        let read = self.read(key).await?;
        Ok(match read.value.clone() {
            Some(Value::Removal(removal)) if !removal.folders.is_empty() => Some((read, removal)),
            _ => None,
        })
    }

    /// As [`Self::purge`], for as long as a client can wait.
    pub(crate) async fn purge_briefly(&self, keys: &[String]) {
        let purge_all = async {
            for key in keys {
                if let Err(error) = self.purge(key).await {
                    tracing::debug!(warehouse = self.name(), key, %error, "the worker will finish a purge");
                }
            }
        };
        self.runtime().timeout(PURGE_IN_REQUEST, purge_all).await;
    }

    /// Deletes the files of the removal at `key`, and releases its folders.
    pub(crate) fn purge<'a>(&'a self, key: &'a str) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let Some((_, removal)) = self.unfinished(key).await? else { return Ok(()) };
            if let Some((current, contents)) = self.last_metadata(&removal).await? {
                let Removal { folders, exclusive, imported, imported_base, .. } = removal;
                let entry = Entry {
                    id: self.owner_of(&folders[0]).await?.unwrap_or_default(),
                    metadata_location: format!("s3://{}/{current}", self.name()),
                    folders,
                    exclusive,
                    imported,
                    imported_base,
                    ..Entry::default()
                };
                let mut purge = Purge {
                    warehouse: self,
                    removal: key,
                    spared: Some(&current),
                    adopters: Adopters::new(self, &entry),
                    has_kept: false,
                    deleter: Deleter::default(),
                };
                Box::pin(purge.run(&entry, &contents)).await?;
            }
            self.retry(async || {
                let Some((read, removal)) = self.unfinished(key).await? else { return Ok(()) };
                let mut transaction = Transaction::default();
                self.release(&mut transaction, &removal.folders).await?;
                let finished = Removal { key: removal.key, ..Removal::default() };
                transaction.set(read, Some(Value::Removal(finished)));
                self.commit(&transaction).await
            })
            .await
        })
    }

    /// The key and contents of the dropped table's metadata; `None` if it no longer tells its files.
    async fn last_metadata(&self, removal: &Removal) -> Result<Option<(String, Contents)>> {
        let read = async {
            let key = match &removal.metadata_location {
                Some(location) => Some(key_of(self.name(), location)?.to_owned()),
                None => {
                    self.only_table_in(removal.folders.last().expect("it is unfinished")).await?
                }
            };
            let Some(key) = key else { return Ok(None) };
            let Some(file) = self.read_file(&key, COPIES_TO_PARSE).await? else { return Ok(None) };
            Result::Ok(Some((key, self.contents_of(file.text).await?)))
        };
        match read.await {
            Err(error) if error.is_permanent() => {
                self.report_left_files(&removal.folders, &error.message);
                Ok(None)
            }
            read => read,
        }
    }

    fn report_left_files(&self, folders: &[String], reason: &str) {
        let (warehouse, folders) = (self.name(), folders.join(" "));
        tracing::warn!(warehouse, folders, reason, "the purge of an Iceberg table leaves files");
    }

    /// The last metadata file in a folder, if all there belong to one table.
    async fn only_table_in(&self, folder: &str) -> Result<Option<String>> {
        let (mut uuids, mut last, mut after) = (BTreeSet::new(), None, None);
        loop {
            let (objects, next) = self.list_files(&format!("{folder}metadata/"), after).await?;
            for object in objects.iter().filter(|object| is_metadata_file(&object.key)) {
                let key = last.insert(String::from_utf8_lossy(&object.key).into_owned());
                uuids.extend(self.uuid_in(key).await?);
            }
            if next.is_none() {
                return Ok(last.filter(|_| uuids.len() == 1));
            }
            after = next;
        }
    }
}

impl Purge<'_> {
    async fn run(&mut self, entry: &Entry, contents: &Contents) -> Result<()> {
        let (warehouse, pending) = (self.warehouse, self.warehouse.pending(&entry.id).await?);
        let mut sweep = Sweep::new(warehouse, (entry, contents), &pending);
        self.spared.into_iter().for_each(|current| sweep.add_metadata_file(current));
        let is_ours = async {
            let mut exports = warehouse.check_other_sites(entry, contents).await?;
            let at_targets =
                warehouse.check_replication_targets(entry, contents, ErrorKind::Unavailable);
            exports.extend(at_targets.await?);
            refuse_foreign_commits(&sweep.foreign_commits().await?, "Purge it there.")
                .map(|()| exports)
        };
        match Box::pin(is_ours).await {
            Err(error) if error.is_invalid() => {
                warehouse.report_left_files(&entry.folders, &error.message);
                return Ok(());
            }
            exports => self.adopters.add_adopted_elsewhere(entry, &exports?)?,
        }
        let mut walk = Walk::new(warehouse, &entry.folders, NamedFiles::default(), OnDamage::Skip);
        walk.add_snapshots(&contents.snapshots).await?;
        for file in &contents.statistics {
            walk.collector.add_file(&file.statistics_path, Status::Existing);
        }
        Box::pin(self.adopters.refresh()).await?;
        sweep.visit_metadata(self).await?;
        sweep.visit_files(self, &walk.collector).await?;
        self.deleter.outcome()?;
        warehouse.remove_batches(&pending.batches).await?;
        self.spared = None;
        sweep.visit_metadata(self).await?;
        if let Some(table) = self.adopters.example.as_ref().filter(|_| self.has_kept) {
            warehouse.report_left_files(
                &entry.folders,
                &format!("Table {table} has adopted files there."),
            );
        }
        self.deleter.outcome()
    }

    /// Once another node has finished the purge, the listed files may be those of a new table. So may
    /// those of a bucket that was created again.
    async fn is_unfinished(&self) -> Result<bool> {
        let bucket = self.warehouse.store().buckets().get(self.warehouse.name()).await?;
        Ok(bucket.incarnation == self.warehouse.bucket.incarnation
            && self.warehouse.unfinished(self.removal).await?.is_some())
    }
}
