//! Merges Basalt's listing of a bucket with the keys that are only in MinIO's files.
//!
//! Invariant: each round lists the files, then reads the logs of their keys, and then lists Basalt's
//! keys. A key only moves from the files to its log, so this order cannot miss it.

use std::collections::BTreeSet;

use basalt_engine::record::Record;
use basalt_engine::units::{Incarnation, Key, Keyspace, OBJECT_KEY_BYTES_MAX};
use basalt_minio::{After, Entry, ListQuery, Object};
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};

use super::Lister;
use crate::api::{
    List, ListFrom, ListVersions, Listed, ListedVersion, Listing, VersionListing, VersionsFrom,
};
use crate::error::{Error, Result};
use crate::minio::{awaits_import, is_too_long, records};
use crate::register::range::listed_object;
use crate::register::skipped::SkippedItems;
use crate::version::VersionName;

const READS_IN_FLIGHT: usize = 32;
const PAGE_KEYS_MAX: usize = 1001;

impl Lister {
    pub(super) async fn list_with_minio(&self, bucket: Incarnation, list: List) -> Result<Listing> {
        let List { bucket: name, prefix, delimiter, after, limit } = list;
        let after = after.map(versions_from);
        let list = ListVersions { bucket: name, prefix, delimiter, after, limit };
        let merged = Merge { lister: self, bucket, list, has_all_versions: false, skip_log: None }
            .run()
            .await?;
        let entries = merged.entries.into_iter().map(|entry| match entry {
            ListedVersion::Version { object, .. } => Listed::Object(object),
            ListedVersion::CommonPrefix(prefix) => Listed::CommonPrefix(prefix),
        });
        Ok(Listing { entries: entries.collect(), next: merged.next.map(list_from) })
    }

    pub(crate) fn list_versions_with_minio(
        &self,
        bucket: Incarnation,
        list: ListVersions,
        skip_log: Option<&SkippedItems>,
    ) -> LocalBoxFuture<'_, Result<VersionListing>> {
        Merge { lister: self, bucket, list, has_all_versions: true, skip_log: skip_log.cloned() }
            .run()
    }
}

struct Merge<'a> {
    lister: &'a Lister,
    bucket: Incarnation,
    /// Its `after` advances with each round.
    list: ListVersions,
    has_all_versions: bool,
    skip_log: Option<SkippedItems>,
}

/// What one of MinIO's keys contributes.
enum KeyState {
    InFiles(Vec<ListedVersion>),
    Imported { is_live: bool },
}

impl<'a> Merge<'a> {
    fn run(mut self) -> LocalBoxFuture<'a, Result<VersionListing>> {
        Box::pin(async move {
            let (mut entries, limit) = (Vec::new(), self.list.limit as usize);
            let mut page_keys = limit + 1;
            loop {
                let round = self.round(page_keys.min(PAGE_KEYS_MAX)).await?;
                entries.extend(round.entries);
                if entries.len() > limit {
                    entries.truncate(limit);
                    return Ok(VersionListing { next: entries.last().map(position), entries });
                }
                if round.next.is_none() {
                    return Ok(VersionListing { entries, next: None });
                }
                (self.list.after, page_keys) = (round.next, page_keys.saturating_mul(2));
            }
        })
    }

    /// The entries up to the end of the shorter of both pages.
    async fn round(&self, page_keys: usize) -> Result<VersionListing> {
        let (files, in_files) = self.files_page(page_keys).await?;
        let mut own = self.own_page(page_keys as u32).await?;
        // Basalt lists the older versions of a key whose import is incomplete.
        own.entries.retain(|entry| is_prefix(entry) || !in_files.contains(name(entry)));
        if let Some(VersionsFrom::Version(key, _)) = &own.next
            && in_files.contains(key)
        {
            own.next = Some(VersionsFrom::Key(key.clone()));
        }
        // On a tie Basalt's end counts, since it may be within a key.
        let mut end =
            own.next.into_iter().chain(files.next).min_by(|a, b| key_of(a).cmp(key_of(b)));
        let mut entries = [files.entries, own.entries].concat();
        entries.retain(|entry| end.as_ref().is_none_or(|end| name(entry) <= key_of(end)));
        entries.sort_by(|a, b| name(a).cmp(name(b)));
        entries.dedup_by(|a, b| is_prefix(a) && name(a) == name(b));
        if let (Some(ListedVersion::CommonPrefix(last)), Some(end)) = (entries.last(), &mut end)
            && key_of(end).starts_with(last)
        {
            *end = VersionsFrom::Prefix(last.clone());
        }
        Ok(VersionListing { entries, next: end })
    }

    async fn own_page(&self, limit: u32) -> Result<VersionListing> {
        let mut list = ListVersions { limit, ..self.list.clone() };
        if let Some(key) = list.after.as_ref().map(key_of).filter(|key| is_too_long(key)) {
            list.after = Some(VersionsFrom::Key(key.slice(..OBJECT_KEY_BYTES_MAX)));
        }
        if self.has_all_versions {
            return self.lister.list_versions_in(self.bucket, list, self.skip_log.as_ref()).await;
        }
        let ListVersions { bucket, prefix, delimiter, after, .. } = list;
        let list = List { bucket, prefix, delimiter, after: after.map(list_from), limit };
        let page = self.lister.list_in(self.bucket, list).await?;
        let entries = page.entries.into_iter().map(|entry| match entry {
            Listed::Object(object) => {
                let name = VersionName::Null;
                ListedVersion::Version { object, name, is_latest: true, is_marker: false }
            }
            Listed::CommonPrefix(prefix) => ListedVersion::CommonPrefix(prefix),
        });
        Ok(VersionListing { entries: entries.collect(), next: page.next.map(versions_from) })
    }

    /// Also returns the keys of the page that await their import.
    async fn files_page(&self, limit: usize) -> Result<(VersionListing, BTreeSet<Bytes>)> {
        let (minio, list) = (self.lister.minio(), &self.list);
        let folders = list.delimiter.as_deref() == Some(b"/");
        let query = ListQuery { folders, ..self.query(list.prefix.clone(), limit) };
        let mut page = minio.deployment()?.list(&query).await?;
        if let Some(VersionsFrom::Version(key, _)) = &list.after
            && key.starts_with(&list.prefix)
        {
            let found = minio.deployment()?.lookup(&list.bucket, key).await;
            page.entries.insert(0, Entry::Key(key.clone(), found));
        }
        let resolve = async |entry| match entry {
            Entry::Folder(prefix) => {
                let is_listed = self.has_entries(&prefix).await?;
                Ok((None, Vec::from_iter(is_listed.then_some(ListedVersion::CommonPrefix(prefix)))))
            }
            Entry::Key(key, found) => Ok::<_, Error>(match self.state_of(&key, found).await? {
                KeyState::Imported { .. } => (None, Vec::new()),
                KeyState::InFiles(versions) => match self.group_of(&key) {
                    Some(prefix) if !versions.is_empty() => {
                        (None, vec![ListedVersion::CommonPrefix(prefix)])
                    }
                    _ => (Some(key), versions),
                },
            }),
        };
        let resolved = stream::iter(page.entries).map(resolve).buffered(READS_IN_FLIGHT);
        let (keys, entries): (Vec<_>, Vec<_>) = resolved.try_collect().await?;
        let next = page.next.map(|after| match after {
            After::Key(key) => VersionsFrom::Key(key),
            After::Prefix(prefix) => VersionsFrom::Prefix(prefix),
        });
        let entries = entries.into_iter().flatten().collect();
        Ok((VersionListing { entries, next }, keys.into_iter().flatten().collect()))
    }

    fn query(&self, prefix: Bytes, limit: usize) -> ListQuery {
        let after = self.list.after.clone().map(|from| match from {
            VersionsFrom::Key(key) | VersionsFrom::Version(key, _) => After::Key(key),
            VersionsFrom::Prefix(prefix) => After::Prefix(prefix),
        });
        let bucket = self.list.bucket.clone();
        ListQuery { bucket, prefix, after, folders: false, only_set: None, limit }
    }

    /// Whether a directory has a key that the listing would show.
    async fn has_entries(&self, prefix: &Bytes) -> Result<bool> {
        let mut query = self.query(prefix.clone(), 1);
        loop {
            let page = self.lister.minio().deployment()?.list(&query).await?;
            for entry in page.entries {
                let Entry::Key(key, found) = entry else { continue };
                match self.state_of(&key, found).await? {
                    KeyState::InFiles(versions) if versions.is_empty() => {}
                    KeyState::Imported { is_live: false } => {}
                    _ => return Ok(true),
                }
            }
            if page.next.is_none() {
                return Ok(false);
            }
            (query.after, query.limit) = (page.next, PAGE_KEYS_MAX.min(query.limit * 8));
        }
    }

    async fn state_of(&self, key: &Bytes, found: basalt_minio::Result<Object>) -> Result<KeyState> {
        if is_too_long(key) {
            return Ok(KeyState::InFiles(Vec::new()));
        }
        let read = self.lister.minio().read_log(&self.list.bucket, key).await?;
        if !awaits_import(&read) {
            return Ok(KeyState::Imported { is_live: read.live().is_some() });
        }
        match found.map_err(Error::from).and_then(|found| self.entries_of(key, &found)) {
            Err(error) if error.is_of_minio_data() => {
                let skip_log =
                    self.skip_log.clone().unwrap_or_else(|| SkippedItems::new("listing"));
                skip_log
                    .add(
                        &self.lister.registers(),
                        &Key::new(Keyspace::Objects, self.bucket, key),
                        &error,
                    )
                    .await;
                Ok(KeyState::InFiles(Vec::new()))
            }
            // Leaving the key out would turn a passing fault into a wrong listing.
            Err(error) => Err(Error::TakeoverDelayed(format!(
                "{} cannot be listed: {error}; check the drives, and that the server's user owns the key's files",
                String::from_utf8_lossy(key)
            ))),
            Ok(entries) => Ok(KeyState::InFiles(entries)),
        }
    }

    fn entries_of(
        &self,
        key: &Bytes,
        Object { versions, .. }: &Object,
    ) -> Result<Vec<ListedVersion>> {
        let listed = match &self.list.after {
            _ if !self.has_all_versions => {
                0..usize::from(versions.first().is_some_and(|current| !current.is_marker))
            }
            Some(VersionsFrom::Version(after, name)) if after == key => {
                let passed = versions.iter().position(|one| records::name_of(one) == *name);
                passed.map_or(0, |index| index + 1)..versions.len()
            }
            _ => 0..versions.len(),
        };
        let minio = self.lister.minio();
        let keys = minio.deployment()?.keys();
        let entry = |index: usize| {
            let fields = records::fields_of((&self.list.bucket, key), &versions[index], keys)?;
            Ok(ListedVersion::Version {
                object: listed_object(key.clone(), &Record::encode(&fields)),
                name: records::name_of(&versions[index]),
                is_latest: index == 0,
                is_marker: versions[index].is_marker,
            })
        };
        listed.take(self.list.limit as usize + 1).map(entry).collect()
    }

    /// The common prefix under which `key` is listed.
    fn group_of(&self, key: &Bytes) -> Option<Bytes> {
        let delimiter = self.list.delimiter.as_ref().filter(|delimiter| !delimiter.is_empty())?;
        let start = self.list.prefix.len();
        let at = key[start..].windows(delimiter.len()).position(|window| window == delimiter)?;
        Some(key.slice(..start + at + delimiter.len()))
    }
}

fn is_prefix(entry: &ListedVersion) -> bool {
    matches!(entry, ListedVersion::CommonPrefix(_))
}

fn name(entry: &ListedVersion) -> &Bytes {
    match entry {
        ListedVersion::Version { object, .. } => &object.key,
        ListedVersion::CommonPrefix(prefix) => prefix,
    }
}

fn position(entry: &ListedVersion) -> VersionsFrom {
    match entry {
        ListedVersion::Version { object, name, .. } => {
            VersionsFrom::Version(object.key.clone(), *name)
        }
        ListedVersion::CommonPrefix(prefix) => VersionsFrom::Prefix(prefix.clone()),
    }
}

fn key_of(from: &VersionsFrom) -> &Bytes {
    let (VersionsFrom::Key(key) | VersionsFrom::Version(key, _) | VersionsFrom::Prefix(key)) = from;
    key
}

fn versions_from(from: ListFrom) -> VersionsFrom {
    match from {
        ListFrom::Key(key) => VersionsFrom::Key(key),
        ListFrom::Prefix(prefix) => VersionsFrom::Prefix(prefix),
    }
}

fn list_from(from: VersionsFrom) -> ListFrom {
    match from {
        VersionsFrom::Key(key) | VersionsFrom::Version(key, _) => ListFrom::Key(key),
        VersionsFrom::Prefix(prefix) => ListFrom::Prefix(prefix),
    }
}
