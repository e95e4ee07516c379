//! Merges Basalt's listing of a bucket with the keys that are only in MinIO's files.
//!
//! Invariant: each round lists the files, then reads the logs of their keys, and then lists Basalt's
//! keys. A key only moves from the files to its log, so this order cannot miss it.

mod skipping;

use std::cell::Cell;
use std::collections::BTreeSet;

use basalt_engine::record::Record;
use basalt_engine::units::{Incarnation, Key, Keyspace, OBJECT_KEY_BYTES_MAX};
use basalt_minio::{After, Entry, ListQuery, Object};
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use futures_util::{StreamExt, stream};

pub(crate) use self::skipping::RecentChanges;
use self::skipping::{Skipping, behind};
use super::Lister;
use crate::minio::{awaits_import, is_too_long, records};
use basalt_sets::api::{
    List, ListFrom, ListVersions, Listed, ListedVersion, Listing, VersionListing, VersionsFrom,
};
use basalt_sets::error::{Error, Result};
use basalt_sets::register::range::listed_object;
use basalt_sets::register::skipped::SkippedItems;
use basalt_sets::version::VersionName;

const READS_IN_FLIGHT: usize = 32;
const PAGE_KEYS_MAX: usize = 1001;

impl Lister {
    pub(super) async fn list_with_minio(&self, bucket: Incarnation, list: List) -> Result<Listing> {
        let List { bucket: name, prefix, delimiter, after, limit } = list;
        let after = after.map(versions_from);
        let list = ListVersions { bucket: name, prefix, delimiter, after, limit };
        let merged = Merge::new(self, bucket, list, true).await.run().await?;
        let entries = merged.entries.into_iter().map(|entry| match entry {
            ListedVersion::Version { object, .. } => Listed::Object(object),
            ListedVersion::CommonPrefix(prefix) => Listed::CommonPrefix(prefix),
        });
        Ok(Listing { entries: entries.collect(), next: merged.next.map(list_from) })
    }

    /// A page that `may_end_early` can be short or empty although the listing continues.
    pub(super) fn list_versions_with_minio(
        &self,
        bucket: Incarnation,
        (list, may_end_early): (ListVersions, bool),
        skip_log: Option<&SkippedItems>,
    ) -> LocalBoxFuture<'_, Result<VersionListing>> {
        let skip_log = skip_log.cloned();
        Box::pin(async move {
            let merge = Merge::new(self, bucket, list, may_end_early).await;
            Merge { has_all_versions: true, skip_log, ..merge }.run().await
        })
    }

    /// Whether the bucket certainly has no version. Conversion removes a deleted bucket's files.
    pub(crate) fn is_empty_with_minio(
        &self,
        name: &str,
        bucket: Incarnation,
    ) -> LocalBoxFuture<'_, Result<bool>> {
        let (name, prefix) = (name.to_owned(), Bytes::new());
        let list = ListVersions { bucket: name, prefix, delimiter: None, after: None, limit: 1 };
        Box::pin(async move {
            let unreadable = SkippedItems::new("bucket deletion");
            let merge = Merge::new(self, bucket, list, false).await;
            let mut merge =
                Merge { has_all_versions: true, skip_log: Some(unreadable.clone()), ..merge };
            let is_empty = merge.run().await?.entries.is_empty() && unreadable.count() == 0;
            if is_empty && merge.may_lack_keys.get() {
                let reason = "half the drives of an erasure set that may have keys are offline";
                return Err(basalt_minio::Error::Unavailable(reason.to_owned()).into());
            }
            Ok(is_empty)
        })
    }
}

struct Merge<'a> {
    lister: &'a Lister,
    bucket: Incarnation,
    /// Its `after` advances with each round.
    list: ListVersions,
    has_all_versions: bool,
    skip_log: Option<SkippedItems>,
    skipping: Skipping,
    /// Offline drives may have hidden keys from a page of the files.
    may_lack_keys: Cell<bool>,
}

/// What one of MinIO's keys or folders contributes.
#[derive(Default)]
struct Contribution {
    entries: Vec<ListedVersion>,
    /// The key, if it awaits its import and is listed under its own name.
    in_files: Option<Bytes>,
    /// Basalt's listing has it.
    is_live_in_log: bool,
    /// No listing will ever get anything from its files.
    is_spent: bool,
    /// The search of a folder has found nothing up to here, and has ended early.
    unfinished: Option<After>,
}

impl Contribution {
    fn is_listed(&self) -> bool {
        self.is_live_in_log || !self.entries.is_empty()
    }
}

impl<'a> Merge<'a> {
    /// Lists the current versions.
    async fn new(
        lister: &'a Lister,
        bucket: Incarnation,
        list: ListVersions,
        may_end_early: bool,
    ) -> Self {
        let skipping = Skipping::load(lister, &list.bucket, may_end_early).await;
        Self {
            lister,
            bucket,
            list,
            has_all_versions: false,
            skip_log: None,
            skipping,
            may_lack_keys: Cell::new(false),
        }
    }

    fn run(&mut self) -> LocalBoxFuture<'_, Result<VersionListing>> {
        Box::pin(async move {
            let listing = self.rounds().await;
            self.skipping.save();
            listing
        })
    }

    async fn rounds(&mut self) -> Result<VersionListing> {
        let (mut entries, limit) = (Vec::new(), self.list.limit as usize);
        let mut page_keys = limit + 1;
        loop {
            let round = self.round(page_keys.min(PAGE_KEYS_MAX)).await?;
            entries.extend(round.entries);
            if entries.len() > limit {
                entries.truncate(limit);
                return Ok(VersionListing { next: entries.last().map(position), entries });
            }
            if !entries.is_empty() {
                self.skipping.note_entry();
            }
            if round.next.as_ref().is_none_or(|next| self.ends_early_at(next)) {
                return Ok(VersionListing { entries, next: round.next });
            }
            (self.list.after, page_keys) = (round.next, page_keys.saturating_mul(2));
        }
    }

    /// A client must be able to send the position back. S3 takes a marker that is a common prefix
    /// to stand for all keys below it.
    fn ends_early_at(&self, next: &VersionsFrom) -> bool {
        let key = key_of(next);
        self.skipping.is_exhausted()
            && !is_too_long(key)
            && str::from_utf8(key).is_ok()
            && key.starts_with(&self.list.prefix)
            && matches!(next, VersionsFrom::Prefix(_)) == (self.group_of(key).as_ref() == Some(key))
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

    /// Passes the pages that list nothing. Also returns the keys that await their import.
    async fn files_page(&self, limit: usize) -> Result<(VersionListing, BTreeSet<Bytes>)> {
        let (minio, list) = (self.lister.minio(), &self.list);
        let folders = list.delimiter.as_deref() == Some(b"/");
        let mut query = ListQuery { folders, ..self.query(list.prefix.clone(), limit) };
        let mut found = Vec::new();
        if let Some(VersionsFrom::Version(key, _)) = &list.after
            && key.starts_with(&list.prefix)
        {
            let rest = minio.deployment()?.lookup(&list.bucket, key).await;
            found.push(self.resolve(Entry::Key(key.clone(), rest)).await?);
        }
        let (mut entries, mut in_files) = (Vec::new(), BTreeSet::new());
        loop {
            let next = self.resolve_page(query.clone(), &mut found).await?;
            let is_enough = found.iter().any(Contribution::is_listed);
            for one in found.drain(..) {
                entries.extend(one.entries);
                in_files.extend(one.in_files);
            }
            let position = next.clone().map(from_position);
            if is_enough
                || in_files.len() >= PAGE_KEYS_MAX
                || position.as_ref().is_none_or(|next| self.ends_early_at(next))
            {
                return Ok((VersionListing { entries, next: position }, in_files));
            }
            (query.after, query.limit) = (next, PAGE_KEYS_MAX.min(query.limit * 2));
        }
    }

    /// Adds the entries of one page of the files to `found`. Returns where the next page begins.
    async fn resolve_page(
        &self,
        query: ListQuery,
        found: &mut Vec<Contribution>,
    ) -> Result<Option<After>> {
        let (page, mut stretch) = self.skipping.list(query).await?;
        self.may_lack_keys.update(|may_lack| may_lack || page.may_lack_keys);
        let resolve = async |entry: Entry| (behind(&entry), self.resolve(entry).await);
        let mut resolved = stream::iter(page.entries).map(resolve).buffered(READS_IN_FLIGHT);
        while let Some((position, one)) = resolved.next().await {
            let one = one?;
            self.skipping.pass(&mut stretch, &position, one.is_spent);
            if one.unfinished.is_some() {
                return Ok(one.unfinished);
            }
            found.push(one);
        }
        self.skipping.finish(stretch);
        Ok(page.next)
    }

    async fn resolve(&self, entry: Entry) -> Result<Contribution> {
        let (key, found) = match entry {
            Entry::Folder(prefix) => return self.search_folder(prefix).await,
            Entry::Key(key, found) => (key, found),
        };
        let mut one = self.state_of(&key, found).await?;
        if let Some(prefix) = self.group_of(&key).filter(|_| !one.entries.is_empty()) {
            (one.entries, one.in_files) = (vec![ListedVersion::CommonPrefix(prefix)], None);
        }
        Ok(one)
    }

    fn query(&self, prefix: Bytes, limit: usize) -> ListQuery {
        let after = self.list.after.clone().map(|from| match from {
            VersionsFrom::Key(key) | VersionsFrom::Version(key, _) => After::Key(key),
            VersionsFrom::Prefix(prefix) => After::Prefix(prefix),
        });
        let bucket = self.list.bucket.clone();
        ListQuery { bucket, prefix, after, folders: false, only_set: None, limit }
    }

    /// Looks in a directory for a key that the listing would show.
    async fn search_folder(&self, prefix: Bytes) -> Result<Contribution> {
        let (mut query, mut is_spent) = (self.query(prefix.clone(), 1), true);
        loop {
            let (page, mut stretch) = self.skipping.list(query.clone()).await?;
            let keys = page.entries.into_iter().filter_map(|entry| match entry {
                Entry::Key(key, found) => Some((key, found)),
                Entry::Folder(_) => None,
            });
            let states = stream::iter(keys).map(async |(key, found): (Bytes, _)| {
                let state = self.state_of(&key, found).await;
                (After::Key(key), state)
            });
            let mut states = states.buffered(READS_IN_FLIGHT);
            while let Some((position, one)) = states.next().await {
                let one = one?;
                self.skipping.pass(&mut stretch, &position, one.is_spent && !one.is_listed());
                if one.is_listed() {
                    let entries = vec![ListedVersion::CommonPrefix(prefix)];
                    return Ok(Contribution { entries, ..Contribution::default() });
                }
                is_spent &= one.is_spent;
            }
            is_spent &= self.skipping.finish(stretch);
            let Some(next) = page.next else {
                return Ok(Contribution { is_spent, ..Contribution::default() });
            };
            if self.ends_early_at(&from_position(next.clone())) {
                return Ok(Contribution { unfinished: Some(next), ..Contribution::default() });
            }
            (query.after, query.limit) = (Some(next), PAGE_KEYS_MAX.min(query.limit * 8));
        }
    }

    async fn state_of(
        &self,
        key: &Bytes,
        found: basalt_minio::Result<Object>,
    ) -> Result<Contribution> {
        let mut one = Contribution { in_files: Some(key.clone()), ..Contribution::default() };
        if is_too_long(key) {
            return Ok(one);
        }
        let read = self.lister.minio().read_log(&self.list.bucket, key).await?;
        if awaits_import(&read) {
            one.is_spent = read.head().is_none()
                && found.as_ref().is_ok_and(|it| it.versions.is_empty() && it.doubt.is_none());
            one.entries = self.listed_versions(key, found).await?;
        } else {
            (one.in_files, one.is_live_in_log) = (None, read.live().is_some());
            // An error may stand for a whole directory that cannot be read.
            one.is_spent = found.is_ok();
        }
        if !one.is_listed() {
            self.skipping.count_hidden_key();
        }
        Ok(one)
    }

    async fn listed_versions(
        &self,
        key: &Bytes,
        found: basalt_minio::Result<Object>,
    ) -> Result<Vec<ListedVersion>> {
        match async { self.entries_of(key, &found?).await }.await {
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
                Ok(Vec::new())
            }
            Err(error @ Error::Minio(basalt_minio::Error::KeyService(_))) => Err(error),
            // Leaving the key out would turn a passing fault into a wrong listing.
            Err(error) => Err(Error::TakeoverDelayed(format!(
                "the key {} cannot be listed: {error}; check the drives, and that the server's user owns the key's files",
                String::from_utf8_lossy(key)
            ))),
            Ok(entries) => Ok(entries),
        }
    }

    async fn entries_of(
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
        let listed = listed.start..listed.end.min(listed.start + self.list.limit as usize + 1);
        minio.deployment()?.unlock(&versions[listed.clone()]).await?;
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
        listed.map(entry).collect()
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

fn from_position(after: After) -> VersionsFrom {
    match after {
        After::Key(key) => VersionsFrom::Key(key),
        After::Prefix(prefix) => VersionsFrom::Prefix(prefix),
    }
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
