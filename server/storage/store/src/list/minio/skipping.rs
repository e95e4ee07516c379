//! Keeps a listing's cost independent of earlier deletes. MinIO's files of a deleted key stay until
//! conversion reaches them, so a listing skips the ranges that are known to be spent, records those
//! that it finds, and ends a client's page early if it still has to pass too many keys.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use basalt_engine::seam::{Clock, Moment, Spawn};
use basalt_engine::units::Incarnation;
use basalt_minio::{After, Entry, ListQuery, Page};
use basalt_sets::api::ListVersions;
use basalt_sets::error::Result;
use bytes::Bytes;

use super::{Merge, PAGE_KEYS_MAX};
use crate::list::Lister;
use crate::minio::Minio;
use crate::minio::spent::{KEYS_MIN, SpentRanges, bound_of, position_of};

/// A client's page that has an entry ends after so many keys without one.
const PASSED_KEYS_MAX: u64 = 20_000;
/// Only after this time does it end without an entry, which careless clients take for the end.
const PAGE_TIME_MAX: Duration = Duration::from_secs(10);
/// A listing that is cancelled loses no more of its findings.
const UNSAVED_KEYS_MAX: u64 = 2_000;
/// A core looks for a spent range after so many changes in a bucket.
const CHANGES_PER_SEARCH: u64 = 500;

/// What one listing knows of the spent ranges, and the effort that it has left.
pub(super) struct Skipping {
    lister: Lister,
    bucket: String,
    known: RefCell<SpentRanges>,
    stored: RefCell<SpentRanges>,
    unsaved_keys: Cell<u64>,
    passed_keys: Cell<u64>,
    has_entry: Cell<bool>,
    /// `None` if the caller needs a full page.
    deadline: Option<Moment>,
}

/// The keys that one page of the files has covered so far.
pub(super) struct Stretch {
    /// The run of spent keys that the last entry belongs to.
    from: Vec<u8>,
    to: Vec<u8>,
    keys: u64,
    /// Where the page ends, and the work that passing it takes apart from its entries.
    end: (Vec<u8>, u64),
    is_certain: bool,
}

impl Skipping {
    pub(super) async fn load(lister: &Lister, bucket: &str, may_end_early: bool) -> Self {
        let deadline = may_end_early.then(|| lister.sets().runtime().now().plus(PAGE_TIME_MAX));
        let stored = lister.minio().spent_ranges(bucket).await.unwrap_or_else(|error| {
            tracing::debug!(bucket, %error, "could not read the spent ranges");
            SpentRanges::default()
        });
        Self {
            lister: lister.clone(),
            bucket: bucket.to_owned(),
            known: RefCell::new(stored.clone()),
            stored: RefCell::new(stored),
            unsaved_keys: Cell::new(0),
            passed_keys: Cell::new(0),
            has_entry: Cell::new(false),
            deadline,
        }
    }

    /// Lists the files from the end of the spent range in which the query begins.
    pub(super) async fn list(&self, mut query: ListQuery) -> Result<(Page, Stretch)> {
        let start = query.after.as_ref().map(bound_of).unwrap_or_default();
        let mut from = start.max(query.prefix.to_vec());
        let mut has_keys = true;
        if let Some(end) = self.known.borrow().end_of(&from) {
            (from, query.after) = (end.to_vec(), position_of(end));
            has_keys = query.after.is_some() && end.starts_with(&query.prefix);
        }
        let page = match has_keys {
            true => self.lister.minio().deployment()?.list(&query).await?,
            false => Page::default(),
        };
        let end = match &page.next {
            // The drives have passed many empty directories.
            Some(next) if page.entries.is_empty() => (bound_of(next), PAGE_KEYS_MAX as u64),
            Some(next) => (bound_of(next), 0),
            None => (bound_of(&After::Prefix(query.prefix)), 0),
        };
        let is_certain = !page.may_lack_keys;
        Ok((page, Stretch { to: from.clone(), from, keys: 0, end, is_certain }))
    }

    /// Notes the next entry of a page.
    pub(super) fn pass(&self, stretch: &mut Stretch, entry: &After, is_spent: bool) {
        if is_spent {
            (stretch.to, stretch.keys) = (bound_of(entry), stretch.keys + 1);
        } else {
            self.record(stretch);
            stretch.from = bound_of(entry);
        }
    }

    /// Notes that all entries of a page were passed. Returns whether its finding is reliable.
    pub(super) fn finish(&self, mut stretch: Stretch) -> bool {
        (stretch.to, stretch.keys) = (stretch.end.0.clone(), stretch.keys + stretch.end.1);
        self.record(&mut stretch);
        stretch.is_certain
    }

    fn record(&self, stretch: &mut Stretch) {
        let keys = std::mem::take(&mut stretch.keys);
        if keys > 0 && stretch.is_certain {
            self.known.borrow_mut().add(stretch.from.clone(), stretch.to.clone(), keys);
            self.unsaved_keys.update(|unsaved| unsaved + keys);
            if self.unsaved_keys.get() >= UNSAVED_KEYS_MAX {
                self.save();
            }
        }
    }

    /// Stores the new ranges in the background, so that a listing needs no write quorum.
    pub(super) fn save(&self) {
        if self.unsaved_keys.take() < KEYS_MIN {
            return;
        }
        let ranges = self.known.borrow().longest();
        if self.stored.replace(ranges.clone()) == ranges {
            return;
        }
        let (minio, bucket): (Minio, _) = (self.lister.minio(), self.bucket.clone());
        self.lister.sets().runtime().spawn(async move {
            if let Err(error) = minio.add_spent_ranges(&bucket, &ranges).await {
                tracing::debug!(bucket, %error, "could not store the spent ranges");
            }
        });
    }

    /// Counts a key that the listing does not show.
    pub(super) fn count_hidden_key(&self) {
        self.passed_keys.update(|keys| keys + 1);
    }

    pub(super) fn note_entry(&self) {
        self.has_entry.set(true);
    }

    pub(super) fn is_exhausted(&self) -> bool {
        self.deadline.is_some_and(|deadline| {
            self.has_entry.get() && self.passed_keys.get() >= PASSED_KEYS_MAX
                || self.lister.sets().runtime().now() >= deadline
        })
    }
}

/// The position just behind an entry.
pub(super) fn behind(entry: &Entry) -> After {
    match entry {
        Entry::Key(key, _) => After::Key(key.clone()),
        Entry::Folder(prefix) => After::Prefix(prefix.clone()),
    }
}

/// The changes that one core has made in imported buckets since it last looked for a spent range.
#[derive(Default)]
pub(crate) struct RecentChanges {
    /// Their number, and the prefix that their keys share.
    by_bucket: RefCell<BTreeMap<Incarnation, (u64, Vec<u8>)>>,
    is_searching: Cell<bool>,
}

impl Lister {
    /// Lets the spent ranges follow a mass delete, so that the next listing need not pass all its keys.
    pub(crate) fn note_import(&self, (name, bucket): (&str, Incarnation), key: &[u8]) {
        let recent = &self.state.recent_changes;
        let mut by_bucket = recent.by_bucket.borrow_mut();
        let (count, shared) = by_bucket.entry(bucket).or_insert_with(|| (0, key.to_vec()));
        shared.truncate(shared.iter().zip(key).take_while(|(one, other)| one == other).count());
        *count += 1;
        if *count < CHANGES_PER_SEARCH || recent.is_searching.replace(true) {
            return;
        }
        // This key also belongs to the next search, so that their ranges overlap.
        let prefix = Bytes::from(std::mem::replace(shared, key.to_vec()));
        *count = 0;
        let (lister, name) = (self.for_records(), name.to_owned());
        let list = ListVersions { bucket: name, prefix, delimiter: None, after: None, limit: 1 };
        self.sets().runtime().spawn(async move {
            let merge = Merge::new(&lister, bucket, list, true).await;
            if let Err(error) = Box::pin(merge.files_page(KEYS_MIN as usize)).await {
                tracing::debug!(%error, "could not look for a spent range");
            }
            merge.skipping.save();
            lister.state.recent_changes.is_searching.set(false);
        });
    }
}
