//! Records which objects a table no longer needs, and since when. They are deleted after a grace
//! period.
//!
//! An object is recorded as a [`Mark`], which tells it from a later object with the same key. A batch
//! of marks is one catalog record, which never changes. An object's latest batch counts.

use std::collections::BTreeMap;

use basalt_engine::checksum::crc64;
use basalt_engine::record::Etag;
use basalt_sets::shared_memory::Charge;
use basalt_sets::version::is_uuid;
use basalt_store::{Condition, Deletion, ListedObject};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::error::{ErrorKind, Result};
use crate::files::{COPIES_TO_PARSE, Quota};
use crate::location::key_of;
use crate::metadata::{ExpiredSnapshots, parse};
use crate::records::{Entry, Properties, Read, UNREFERENCED, Value, encode, location_key};
use crate::walk::path_digest;
use crate::warehouse::Warehouse;

/// The number of marks that fit into a record.
const BATCH_MARKS: usize = 600;
const MARK_BYTES: usize = 12;
/// The memory of one entry in the map of marks.
const MARK_MEMORY_BYTES: u64 = 36;
const PAGE_BATCHES: u32 = 100;
/// How many batches a table keeps while it is only imported.
const STANDBY_BATCHES: usize = 16;
const EXPIRED_PREFIX: &str = "expired-";
/// A batch is stored as the only property of a namespace, which release 0.4.0 can read.
const PROPERTY: &str = "batch";

/// The digest of an object's key, and that of its ETag, size and time.
type Mark = (u64, u32);

#[derive(Default, Serialize, Deserialize)]
struct Stored {
    /// A folder of the table. It is reserved for the table until that is dropped.
    folder: String,
    /// In base64.
    marks: String,
    expired: Option<ExpiredFile>,
}

/// An object with the [`ExpiredSnapshots`] of one run.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ExpiredFile {
    key: String,
    checksum: u64,
    snapshots: u64,
}

pub(crate) struct Batch {
    pub(crate) marked_ms: u64,
    pub(crate) expired: Option<ExpiredFile>,
    record: (String, Etag),
}

/// The batches of a table, oldest first.
pub(crate) struct Pending {
    pub(crate) batches: Vec<Batch>,
    marks: BTreeMap<Mark, u64>,
    memory: Charge,
}

fn mark_of(object: &ListedObject) -> Mark {
    let version = format!("{} {} {}", object.etag, object.size, object.modified_ms);
    (path_digest(&object.key) as u64, crc64(version.as_bytes()) as u32)
}

impl Pending {
    /// When the object was last found to be unreferenced.
    pub(crate) fn marked_ms(&self, object: &ListedObject) -> Option<u64> {
        self.marks.get(&mark_of(object)).copied()
    }

    /// Whether any object with this key was last marked up to a time.
    pub(crate) fn has_key(&self, key: &str, until_ms: u64) -> bool {
        let digest = path_digest(key.as_bytes()) as u64;
        self.marks.range((digest, 0)..=(digest, u32::MAX)).any(|(_, ms)| *ms <= until_ms)
    }

    /// Whether the key is that of a file of expired snapshots which no batch has, such as another site's.
    pub(crate) fn is_other_expired_file(&self, key: &str) -> bool {
        let name = key.rsplit('/').next().and_then(|name| name.strip_prefix(EXPIRED_PREFIX));
        name.and_then(|name| name.strip_suffix(".json")).is_some_and(is_uuid)
            && !self.batches.iter().flat_map(|batch| &batch.expired).any(|file| file.key == key)
    }

    pub(crate) fn until(&self, until_ms: u64) -> &[Batch] {
        &self.batches[..self.batches.partition_point(|batch| batch.marked_ms <= until_ms)]
    }

    /// A batch that cannot be decoded marks nothing, so its objects stay.
    fn add(&mut self, read: &Read) {
        let Some((marked_ms, stored)) = decode(read) else { return };
        let marks = BASE64.decode(stored.marks).unwrap_or_default();
        for mark in marks.as_chunks::<MARK_BYTES>().0 {
            let (key, version) = (mark.first_chunk(), mark.last_chunk());
            let mark =
                key.copied().map(u64::from_le_bytes).zip(version.copied().map(u32::from_le_bytes));
            self.marks.extend(mark.map(|mark| (mark, marked_ms)));
        }
        let record = (read.key.clone(), read.etag.expect("it was listed"));
        self.batches.push(Batch { marked_ms, expired: stored.expired, record });
        self.memory.resize(self.marks.len() as u64 * MARK_MEMORY_BYTES);
    }
}

impl Batch {
    pub(crate) fn snapshots(&self) -> u64 {
        self.expired.as_ref().map_or(0, |file| file.snapshots)
    }
}

fn decode(read: &Read) -> Option<(u64, Stored)> {
    let Some(Value::Namespace(properties)) = &read.value else { return None };
    let marked_ms = read.key.rsplit('/').next()?.split('-').next()?.parse().ok()?;
    Some((marked_ms, serde_json::from_str(properties.get(PROPERTY)?).ok()?))
}

/// Stores marks in batches.
pub(crate) struct Marker<'a> {
    warehouse: &'a Warehouse<'a>,
    entry: &'a Entry,
    marks: Vec<u8>,
}

impl<'a> Marker<'a> {
    pub(crate) fn new(warehouse: &'a Warehouse<'a>, entry: &'a Entry) -> Self {
        Self { warehouse, entry, marks: Vec::new() }
    }

    pub(crate) async fn add(&mut self, object: &ListedObject) -> Result<()> {
        let (key, version) = mark_of(object);
        self.marks.extend(key.to_le_bytes().into_iter().chain(version.to_le_bytes()));
        match self.marks.len() < BATCH_MARKS * MARK_BYTES {
            true => Ok(()),
            false => self.flush().await,
        }
    }

    pub(crate) async fn flush(&mut self) -> Result<()> {
        if self.marks.is_empty() { Ok(()) } else { self.store(None).await }
    }

    /// Keeps the snapshots that are about to expire in a file beside the table's metadata. This
    /// precedes the marks of their files, so that their batch is the first to be due.
    pub(crate) async fn keep_snapshots(
        &mut self,
        folder: &str,
        it: &ExpiredSnapshots,
    ) -> Result<()> {
        let text = Bytes::from(serde_json::to_vec(it).expect("JSON values"));
        let key = format!("{folder}{EXPIRED_PREFIX}{}.json", self.warehouse.new_uuid());
        let (checksum, snapshots) = (crc64(&text), it.count() as u64);
        self.store(Some(ExpiredFile { key: key.clone(), checksum, snapshots })).await?;
        self.warehouse.write_file(&key, text, Quota::Waived).await.map(drop)
    }

    async fn store(&mut self, expired: Option<ExpiredFile>) -> Result<()> {
        let (warehouse, marks) = (self.warehouse, BASE64.encode(std::mem::take(&mut self.marks)));
        let stored = Stored { folder: self.entry.folders[0].clone(), marks, expired };
        let text = serde_json::to_string(&stored).expect("texts and numbers");
        let value =
            encode(Some(&Value::Namespace(Properties::from([(PROPERTY.into(), text)]))), None);
        // The later of two times keeps the objects longer.
        let marked_ms = warehouse.confirmed_ms()?.max(warehouse.now_ms());
        let key =
            format!("{UNREFERENCED}{}/{marked_ms:020}-{}", self.entry.id, warehouse.new_uuid());
        Ok(warehouse.records.replace(&warehouse.bucket, &key, None, value).await.map(drop)?)
    }
}

impl Warehouse<'_> {
    /// The batches of the entry with this ID.
    pub(crate) async fn pending(&self, id: &str) -> Result<Pending> {
        let (prefix, mut after) = (format!("{UNREFERENCED}{id}/"), None);
        let memory = self.store().shared_memory().charge(0);
        let mut pending = Pending { batches: Vec::new(), marks: BTreeMap::new(), memory };
        loop {
            let (reads, next) = self.list((&prefix, after.as_deref()), PAGE_BATCHES).await?;
            reads.iter().flatten().for_each(|read| pending.add(read));
            if next.is_none() {
                return Ok(pending);
            }
            after = next;
        }
    }

    /// `None` if the file was deleted or changed.
    pub(crate) async fn expired_snapshots(
        &self,
        batch: &Batch,
    ) -> Result<Option<ExpiredSnapshots>> {
        let Some(ExpiredFile { key, checksum, .. }) = &batch.expired else { return Ok(None) };
        let file = match self.read_file(key, COPIES_TO_PARSE).await {
            Err(error) if error.is_invalid() => None,
            file => file?.filter(|file| file.checksum == *checksum),
        };
        let Some(text) = file.map(|file| file.text) else { return Ok(None) };
        self.catalog.compute(text.len(), move || parse(&text, "The expired snapshots")).await
    }

    /// Marks the current metadata file before an import replaces it. The other site has kept that file,
    /// but perhaps none of those that lead to it.
    pub(crate) async fn mark_metadata_file(&self, entry: &Entry) -> Result<()> {
        let key = key_of(self.name(), &entry.metadata_location)?;
        let mut marker = Marker::new(self, entry);
        // No run removes the marks of a standby. The other site has deleted the files of earlier ones.
        let batches = self.pending(&entry.id).await?.batches;
        if entry.is_standby() && batches.iter().all(|batch| batch.expired.is_none()) {
            self.remove_batches(&batches[..batches.len().saturating_sub(STANDBY_BATCHES)]).await?;
        }
        for file in self.list_some_files(key, None, 1).await?.0.iter().filter(|it| it.key == key) {
            marker.add(file).await?;
        }
        marker.flush().await
    }

    /// Deletes batches with their files of expired snapshots.
    pub(crate) async fn remove_batches(&self, batches: &[Batch]) -> Result<()> {
        for Batch { expired, record: (key, etag), .. } in batches {
            // In a versioned bucket, the condition avoids a second delete marker.
            let deletions = expired.iter().map(|file| Deletion {
                condition: Condition::Present,
                ..Deletion::of(file.key.clone().into())
            });
            self.delete_files(&Vec::from_iter(deletions)).await?;
            self.overwrite(key, *etag, None).await?;
        }
        Ok(())
    }

    /// The ID of the entry for which a folder is reserved.
    pub(crate) async fn owner_of(&self, folder: &str) -> Result<Option<String>> {
        match self.read(&location_key(folder)).await?.value {
            Some(Value::Location(id)) => Ok(Some(id)),
            None => Ok(None),
            Some(_) => Err(ErrorKind::Internal.with(format!("The record of {folder} is damaged."))),
        }
    }

    /// Deletes the records of the tables that were dropped, and leaves their objects.
    pub(crate) async fn forget_dropped_tables(&self) -> Result<()> {
        let mut after = None;
        while let Some(read) = self.list((UNREFERENCED, after.as_deref()), 1).await?.0.pop() {
            let read = read?;
            let id = read.key[UNREFERENCED.len()..].split('/').next().unwrap_or_default();
            if let Some((_, stored)) = decode(&read)
                && self.owner_of(&stored.folder).await?.as_deref() != Some(id)
            {
                for Batch { record: (key, etag), .. } in self.pending(id).await?.batches {
                    self.overwrite(&key, etag, None).await?;
                }
            }
            after = Some(format!("{UNREFERENCED}{id}/~"));
        }
        Ok(())
    }
}
