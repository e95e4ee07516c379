//! Reads, writes and deletes the catalog's objects.
//!
//! They are ordinary objects, with the bucket's versioning, encryption, quota, replication and events.

use std::io::{Read, Write};

use basalt_engine::checksum::crc64;
use basalt_engine::seam::Clock;
use basalt_notify::events::{Kind as EventKind, Version};
use basalt_store::{
    Body, BytesSource, Condition, Deleted, Deletion, Error as StoreError, List, ListFrom, Listed,
    ListedObject, ObjectBody, ObjectInfo, Put, Span, StorageClass, VersionName,
};
use bytes::Bytes;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use futures_util::future::{LocalBoxFuture, join_all};

use crate::error::{Error, ErrorKind, Result, invalid};
use crate::file_cache::{Document, Encryption, Form};
use crate::location::key_of;
use crate::metadata::{Contents, READABLE_BYTES_MAX};
use crate::records::Entry;
use crate::warehouse::Warehouse;

/// Parsing holds the old file, its parsed form, the new file and perhaps that compressed.
pub(crate) const COPIES_TO_PARSE: u64 = 4;
const PAGE_OBJECTS: u32 = 1000;
/// Writers put a table's UUID this close to the start of its metadata.
const HEAD_BYTES: u64 = 4096;
const GZIP_MAGIC: &[u8] = b"\x1f\x8b";
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

type Opened = (ObjectInfo, Option<ObjectBody>);

pub(crate) struct File {
    pub(crate) text: Bytes,
    pub(crate) checksum: u64,
    encryption: Encryption,
}

/// Whether the bucket's quota may refuse a file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Quota {
    Applies,
    Waived,
}

impl Warehouse<'_> {
    /// The metadata that an entry points to. The request reserves memory for `copies` of it, of which
    /// the cache may supply one.
    pub(crate) async fn metadata_of(&self, entry: &Entry, copies: u64) -> Result<Document> {
        let (files, now) = (&self.catalog.files, self.runtime().now());
        if let Some(document) = files.get(entry, Form::Whole, now) {
            self.reserve(document.text.len() as u64 * (copies - 1)).await?;
            return Ok(document);
        }
        let location = &entry.metadata_location;
        let file = self.read_file(key_of(self.name(), location)?, copies).await?;
        let Some(file) = file.filter(|file| file.checksum == entry.checksum) else {
            // Not 404: a client would conclude that the table is gone, and might create it again.
            return Err(ErrorKind::Internal.with(format!(
                "The metadata file {location} was deleted or overwritten. Restore it, or register an earlier one with `overwrite`."
            )));
        };
        let document = Document::new(file.text, file.encryption, self.runtime().now());
        files.insert(entry, &document);
        Ok(document)
    }

    pub(crate) async fn contents_of(&self, text: Bytes) -> Result<Contents> {
        self.catalog.compute(text.len(), move || Contents::parse(&text)).await
    }

    /// `None` if the metadata file does not exist.
    pub(crate) async fn contents_in(&self, key: &str) -> Result<Option<Contents>> {
        match self.read_file(key, COPIES_TO_PARSE).await? {
            Some(file) => self.contents_of(file.text).await.map(Some),
            None => Ok(None),
        }
    }

    /// The content of a JSON file, which may be compressed with gzip; `None` if it does not exist.
    pub(crate) fn read_file<'a>(
        &'a self,
        key: &'a str,
        copies: u64,
    ) -> LocalBoxFuture<'a, Result<Option<File>>> {
        Box::pin(async move {
            let Some((info, body)) = self.open_file(key, READABLE_BYTES_MAX as u64).await? else {
                return Ok(None);
            };
            if info.size > READABLE_BYTES_MAX as u64 {
                return Err(too_large(key));
            }
            self.reserve(info.size * copies).await?;
            let stored = read_body(body, info.size).await?;
            let mut work = stored.len();
            if let Some(length) = stored.last_chunk().filter(|_| stored.starts_with(GZIP_MAGIC)) {
                let length = u64::from(u32::from_le_bytes(*length)).min(READABLE_BYTES_MAX as u64);
                self.reserve(info.size + length * copies).await?;
                work = usize::MAX;
            }
            let encryption = info.envelope.map_or(Encryption::None, |_| Encryption::Possible);
            let key = key.to_owned();
            let decode = move || {
                let text = decoded(stored, &key)?;
                Ok(Some(File { checksum: crc64(&text), text, encryption }))
            };
            self.catalog.compute(work, decode).await
        })
    }

    /// The UUID of the table or view that a metadata file describes; `None` if the file does not exist.
    pub(crate) async fn uuid_in(&self, key: &str) -> Result<Option<String>> {
        let Some((info, body)) = self.open_file(key, HEAD_BYTES).await? else { return Ok(None) };
        let mut head = read_body(body, info.size.min(HEAD_BYTES)).await?;
        if head.starts_with(GZIP_MAGIC) {
            let compressed = std::mem::take(&mut head);
            // The stream is cut off, but what came before that is valid.
            drop(GzDecoder::new(&compressed[..]).take(HEAD_BYTES).read_to_end(&mut head));
        }
        if let Some(uuid) = leading_uuid(&String::from_utf8_lossy(&head)) {
            return Ok(Some(uuid.to_owned()));
        }
        Ok(self.contents_in(key).await?.map(|contents| contents.uuid))
    }

    /// An object and its first bytes; `None` if it does not exist.
    pub(crate) fn open_file<'a>(
        &'a self,
        key: &'a str,
        bytes_max: u64,
    ) -> LocalBoxFuture<'a, Result<Option<Opened>>> {
        Box::pin(async move {
            let span = |info: &ObjectInfo| Some(Span { start: 0, end: info.size.min(bytes_max) });
            let (objects, name) = (self.store().objects(), Bytes::from(key.to_owned()));
            match objects.get(self.name(), &name, None, span).await {
                Err(StoreError::NoSuchKey | StoreError::Deleted { .. }) => Ok(None),
                found => Ok(Some(found?)),
            }
        })
    }

    /// Whether an object exists. It needs no encryption key.
    pub(crate) async fn exists(&self, key: &str) -> Result<bool> {
        let (objects, name) = (self.store().objects(), Bytes::from(key.to_owned()));
        match Box::pin(objects.object(self.name(), &name, None, false)).await {
            Err(StoreError::NoSuchKey | StoreError::Deleted { .. }) => Ok(false),
            found => Ok(found.map(|_| true)?),
        }
    }

    /// Waits until the request may hold `bytes` in total.
    pub(crate) async fn reserve(&self, bytes: u64) -> Result<()> {
        match self.watch {
            Some(watch) => Ok(watch.reserve(bytes).await?),
            None => Ok(()),
        }
    }

    pub(crate) async fn compress(&self, text: Bytes) -> Result<Bytes> {
        // Compressing takes several times as long as parsing.
        let work = text.len() * 4;
        let compress = move || {
            let mut encoder = GzEncoder::new(Vec::new(), Compression::new(3));
            encoder.write_all(&text).expect("in memory");
            Ok(encoder.finish().expect("in memory").into())
        };
        self.catalog.compute(work, compress).await
    }

    /// Writes a JSON file, and returns its version.
    pub(crate) fn write_file<'a>(
        &'a self,
        key: &'a str,
        text: Bytes,
        quota: Quota,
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
            let (objects, mut body) = (self.store().objects(), BytesSource::new(text));
            let written = match quota {
                Quota::Applies => objects.put(put, &mut body).await?,
                Quota::Waived => objects.put_to_free_space(put, &mut body).await?,
            };
            let subject = (EventKind::Put, self.name(), key.as_bytes());
            let replacement = match written.is_replaced {
                true => Some(objects.head(self.name(), &key.to_owned().into(), None).await),
                false => None,
            };
            let version = replacement
                .as_ref()
                .and_then(Version::of_replacement)
                .unwrap_or_else(|| Version::written(&written, StorageClass::Standard, metadata));
            self.catalog.events.announce_catalog_file(subject, version).await;
            Ok(written.name)
        })
    }

    /// Deletes objects as a DeleteObjects request would. It tries all, and returns the first failure.
    pub(crate) async fn delete_files(&self, deletions: &[Deletion]) -> Result<()> {
        self.delete_each(deletions).await?.into_iter().try_for_each(|result| result.map(drop))
    }

    /// Returns for each object whether it still existed.
    pub(crate) fn delete_each<'a>(
        &'a self,
        deletions: &'a [Deletion],
    ) -> LocalBoxFuture<'a, Result<Vec<Result<bool>>>> {
        Box::pin(async move {
            if deletions.is_empty() {
                return Ok(Vec::new());
            }
            let results =
                self.store().objects().delete_many(self.name(), deletions, &|_, _| ()).await?;
            let announce =
                async |(deletion, result): (&Deletion, basalt_store::Result<Deleted>)| match result
                {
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
                        Ok(true)
                    }
                    Ok(_) | Err(StoreError::NoSuchKey) => Ok(false),
                    Err(error) => Err(error.into()),
                };
            Ok(join_all(deletions.iter().zip(results).map(announce)).await)
        })
    }

    /// A page of the objects in a folder, and where the next page begins.
    pub(crate) async fn list_files(
        &self,
        folder: &str,
        after: Option<ListFrom>,
    ) -> Result<(Vec<ListedObject>, Option<ListFrom>)> {
        self.list_some_files(folder, after, PAGE_OBJECTS).await
    }

    pub(crate) async fn list_some_files(
        &self,
        folder: &str,
        after: Option<ListFrom>,
        limit: u32,
    ) -> Result<(Vec<ListedObject>, Option<ListFrom>)> {
        let (bucket, prefix) = (self.name().to_owned(), folder.to_owned().into());
        let list = List { bucket, prefix, delimiter: None, after, limit };
        let listing = self.store().lister().list(list).await?;
        let objects = listing.entries.into_iter().filter_map(|entry| match entry {
            Listed::Object(object) => Some(object),
            Listed::CommonPrefix(_) => None,
        });
        Ok((objects.collect(), listing.next))
    }
}

pub(crate) async fn read_body(body: Option<ObjectBody>, length: u64) -> Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(length as usize);
    if let Some(mut body) = body {
        while let Some(piece) = body.next().await? {
            bytes.extend_from_slice(&piece);
        }
    }
    Ok(bytes)
}

/// The JSON text of a file.
fn decoded(mut text: Vec<u8>, key: &str) -> Result<Bytes> {
    if text.starts_with(GZIP_MAGIC) {
        let compressed = std::mem::take(&mut text);
        let mut decoder = GzDecoder::new(&compressed[..]).take(READABLE_BYTES_MAX as u64 + 1);
        let read = decoder.read_to_end(&mut text);
        read.map_err(|error| invalid(format!("The file {key} is not valid gzip: {error}.")))?;
        if text.len() > READABLE_BYTES_MAX {
            return Err(too_large(key));
        }
        text.shrink_to_fit();
    }
    let start = if text.starts_with(BYTE_ORDER_MARK) { BYTE_ORDER_MARK.len() } else { 0 };
    Ok(Bytes::from(text).slice(start..))
}

/// The UUID in the start of a metadata file, if it comes before any nested object.
fn leading_uuid(head: &str) -> Option<&str> {
    let fields = head.split('{').nth(1)?;
    let (_, rest) =
        fields.split_once("\"table-uuid\"").or_else(|| fields.split_once("\"view-uuid\""))?;
    let value = rest.trim_start().strip_prefix(':')?.trim_start().strip_prefix('"')?;
    Some(value.split_once('"')?.0)
}

fn too_large(key: &str) -> Error {
    invalid(format!(
        "The file {key} has more than {READABLE_BYTES_MAX} bytes; expire some snapshots."
    ))
}
