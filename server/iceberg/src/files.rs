//! Reads, writes and deletes the catalog's objects.
//!
//! They are ordinary objects, with the bucket's versioning, encryption, quota, replication and events.

use std::io::Read;

use basalt_engine::checksum::crc64;
use basalt_engine::seam::Clock;
use basalt_notify::events::{Kind as EventKind, Version};
use basalt_store::{
    Body, BytesSource, Condition, Deletion, Error as StoreError, List, ListFrom, Listed,
    ListedObject, ObjectInfo, Put, Span, StorageClass, VersionName,
};
use bytes::Bytes;
use flate2::read::GzDecoder;
use futures_util::future::{LocalBoxFuture, join_all};

use crate::error::{ErrorKind, Result, invalid};
use crate::file_cache::Encryption;
use crate::location::key_of;
use crate::metadata::METADATA_BYTES_MAX;
use crate::records::Entry;
use crate::warehouse::Warehouse;

/// A commit holds the old file, its parsed form, the new file and the response.
const COPIES_IN_MEMORY: u64 = 4;
const PAGE_OBJECTS: u32 = 1000;
const GZIP_MAGIC: &[u8] = b"\x1f\x8b";
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

pub(crate) struct File {
    pub(crate) text: Bytes,
    encryption: Encryption,
}

impl Warehouse<'_> {
    /// The metadata that an entry points to.
    pub(crate) async fn metadata_of(&self, entry: &Entry) -> Result<Bytes> {
        if let Some(text) = self.catalog.files.get(entry, self.runtime().now()) {
            self.reserve(text.len() as u64).await?;
            return Ok(text);
        }
        let location = &entry.metadata_location;
        let file = self.read_file(key_of(self.name(), location)?).await?;
        let Some(file) = file.filter(|file| crc64(&file.text) == entry.checksum) else {
            // Not 404: a client would conclude that the table is gone, and might create it again.
            return Err(ErrorKind::Internal.with(format!(
                "The metadata file {location} was deleted or overwritten. Restore it, or register an earlier one with `overwrite`."
            )));
        };
        self.catalog.files.insert(entry, &file.text, file.encryption, self.runtime().now());
        Ok(file.text)
    }

    /// The content of a JSON file, which may be compressed with gzip; `None` if it does not exist.
    pub(crate) fn read_file<'a>(
        &'a self,
        key: &'a str,
    ) -> LocalBoxFuture<'a, Result<Option<File>>> {
        Box::pin(async move {
            let too_large = || {
                invalid(format!(
                    "The file {key} has more than {METADATA_BYTES_MAX} bytes; expire some snapshots."
                ))
            };
            let whole = |info: &ObjectInfo| {
                (info.size <= METADATA_BYTES_MAX as u64)
                    .then_some(Span { start: 0, end: info.size })
            };
            let (objects, name) = (self.store().objects(), Bytes::from(key.to_owned()));
            let (info, body) = match objects.get(self.name(), &name, None, whole).await {
                Err(StoreError::NoSuchKey | StoreError::Deleted { .. }) => return Ok(None),
                found => found?,
            };
            let mut body = body.ok_or_else(too_large)?;
            self.reserve(info.size).await?;
            let mut text = Vec::with_capacity(info.size as usize);
            while let Some(bytes) = body.next().await? {
                text.extend_from_slice(&bytes);
            }
            if text.starts_with(GZIP_MAGIC) {
                self.reserve(METADATA_BYTES_MAX as u64 / COPIES_IN_MEMORY).await?;
                let compressed = std::mem::take(&mut text);
                let read = GzDecoder::new(&compressed[..])
                    .take(METADATA_BYTES_MAX as u64 + 1)
                    .read_to_end(&mut text);
                read.map_err(|error| {
                    invalid(format!("The file {key} is not valid gzip: {error}."))
                })?;
                if text.len() > METADATA_BYTES_MAX {
                    return Err(too_large());
                }
            }
            let start = if text.starts_with(BYTE_ORDER_MARK) { BYTE_ORDER_MARK.len() } else { 0 };
            let encryption = info.envelope.map_or(Encryption::None, |_| Encryption::Possible);
            Ok(Some(File { text: Bytes::from(text).slice(start..), encryption }))
        })
    }

    async fn reserve(&self, file_bytes: u64) -> Result<()> {
        match self.watch {
            Some(watch) => Ok(watch.reserve(file_bytes * COPIES_IN_MEMORY).await?),
            None => Ok(()),
        }
    }

    /// Writes a JSON file, and returns its version.
    pub(crate) fn write_file<'a>(
        &'a self,
        key: &'a str,
        text: Bytes,
    ) -> LocalBoxFuture<'a, Result<Option<VersionName>>> {
        Box::pin(async move {
            let metadata = vec![("content-type".to_owned(), "application/json".to_owned())];
            let put = Put {
                bucket: self.name().to_owned(),
                key: key.to_owned().into(),
                size: text.len() as u64,
                class: StorageClass::Standard,
                metadata: metadata.clone(),
                tags: Vec::new(),
                condition: Condition::None,
            };
            let written = self.store().objects().put(put, &mut BytesSource::new(text)).await?;
            let subject = (EventKind::Put, self.name(), key.as_bytes());
            self.catalog
                .events
                .announce_catalog_file(
                    subject,
                    Version::written(&written, StorageClass::Standard, metadata),
                )
                .await;
            Ok(written.name)
        })
    }

    /// Deletes objects as a DeleteObjects request would. It tries all, and returns the first failure.
    pub(crate) fn delete_files<'a>(
        &'a self,
        deletions: &'a [Deletion],
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            if deletions.is_empty() {
                return Ok(());
            }
            let results =
                self.store().objects().delete_many(self.name(), deletions, &|_, _| ()).await?;
            let announce = async |(deletion, result): (
                &Deletion,
                basalt_store::Result<basalt_store::Deleted>,
            )| {
                match result {
                    Ok(deleted) if !deleted.was_absent => {
                        let subject = (
                            EventKind::of_deletion(deletion, deleted),
                            self.name(),
                            &deletion.key[..],
                        );
                        self.catalog
                            .events
                            .announce_catalog_file(subject, Version::named(deleted.version))
                            .await;
                        Ok(())
                    }
                    Ok(_) | Err(StoreError::NoSuchKey) => Ok(()),
                    Err(error) => Err(error.into()),
                }
            };
            join_all(deletions.iter().zip(results).map(announce)).await.into_iter().collect()
        })
    }

    /// A page of the objects in a folder, and where the next page begins.
    pub(crate) async fn list_files(
        &self,
        folder: &str,
        after: Option<ListFrom>,
    ) -> Result<(Vec<ListedObject>, Option<ListFrom>)> {
        let (bucket, prefix) = (self.name().to_owned(), folder.to_owned().into());
        let list = List { bucket, prefix, delimiter: None, after, limit: PAGE_OBJECTS };
        let listing = self.store().lister().list(list).await?;
        let objects = listing.entries.into_iter().filter_map(|entry| match entry {
            Listed::Object(object) => Some(object),
            Listed::CommonPrefix(_) => None,
        });
        Ok((objects.collect(), listing.next))
    }
}
