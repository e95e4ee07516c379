//! Decides whether two entries of one name and size have the same content and attributes.
//!
//! Checksums decide where both sides have one. Otherwise the times and the first and last bytes do. A mirror
//! does not read again what it has verified or copied, as long as neither side has changed.

use std::cell::Cell;
use std::fs::File;
use std::os::unix::fs::FileExt;

use super::Purpose;
use crate::error::{Error, Result};
use crate::listing::Entry;
use crate::location::Location;
use crate::transfer::attributes::Attributes;
use crate::transfer::checksum::{Expected, is_encrypted, is_md5};
use crate::transfer::outdated::has_other_attributes;
use crate::transfer::{Range, read};
use crate::verified::{Item, Verdict, Verified, is_settled};

/// A download, or an object without a checksum, up to this size is read whatever its times are.
const SMALL_BYTES: u64 = 64 << 10;

pub(super) struct Pair<'a> {
    source: Item<'a>,
    target: Item<'a>,
    /// `None` if attributes do not count.
    attributes: Option<&'a Attributes>,
    overwrites: bool,
    verifies: bool,
    verified: Option<&'a Verified>,
    /// The verdict that an earlier run recorded.
    verdict: Option<Verdict>,
    /// A store has not said whether it has a checksum.
    has_failed: Cell<bool>,
}

impl<'a> Pair<'a> {
    pub(super) fn new(
        source: Item<'a>,
        target: Item<'a>,
        Purpose { overwrites, verifies, attributes, verified }: Purpose<'a>,
    ) -> Self {
        Self {
            source,
            target,
            attributes: attributes.filter(|_| !source.1.is_folder()),
            overwrites,
            verifies,
            verified,
            verdict: verified.and_then(|it| it.get(source, target)),
            has_failed: false.into(),
        }
    }

    /// Whether the listings are not enough to show that the entries are equal. A change of a file's attributes
    /// changes its inode.
    pub(super) fn is_in_doubt(&self) -> bool {
        let is_upload = self.source.0.is_local() && !self.target.0.is_local();
        !self.looks_equal() || (self.attributes.is_some() && (!is_upload || self.verdict.is_none()))
    }

    fn looks_equal(&self) -> bool {
        let (from, to) = (self.source.1, self.target.1);
        match (self.source.0.is_local(), self.target.0.is_local()) {
            _ if let Some(verdict) = self.verdict => verdict == Verdict::Equal,
            _ if from.size == 0 => true,
            (false, false) if !from.etag.is_empty() && from.etag == to.etag => true,
            _ if self.verifies || from.size <= SMALL_BYTES => false,
            // Release 0.4.0 and some file systems keep no microseconds.
            (false, true) if to.modified_micros == 0 => from.modified_ms == to.modified_ms,
            // The time of a download names its object's ETag, also on a machine without the record.
            (false, true) => from.time_of_copy() == to.time_of_copy(),
            _ => false,
        }
    }

    /// A program can backdate a file's mtime, but not its ctime. A download of the target does not count as newer.
    fn is_source_newer(&self) -> bool {
        let (from, to) = (self.source.1, self.target.1);
        from.time_of_copy() != to.time_of_copy()
            && from.modified_ms.max(from.changed_ms) > to.modified_ms
    }

    /// It reads files, and may ask the stores for checksums.
    pub(super) fn differs(&self) -> bool {
        let [source, target] = [self.source, self.target].map(|(folder, it)| folder.join(&it.name));
        self.attributes.is_some_and(|it| has_other_attributes(it, &source, &target))
            || (!self.looks_equal() && self.has_other_content())
    }

    fn has_other_content(&self) -> bool {
        if self.verdict == Some(Verdict::Faulty) {
            return true;
        }
        let verified = self.verified.filter(|_| is_settled(self.source) && is_settled(self.target));
        let look_equal =
            || if self.is_source_newer() { Some(false) } else { self.have_same_ends().ok() };
        // A key that may only list and write has nothing but the times.
        let Some(are_equal) = self.are_equal().or_else(look_equal) else { return false };
        if let Some(verified) = verified.filter(|_| are_equal && !self.has_failed.get()) {
            verified.add(self.source, self.target, Verdict::Equal);
        }
        !are_equal
    }

    fn have_same_ends(&self) -> Result<bool> {
        let size = self.source.1.size;
        let head = 0..size.min(SMALL_BYTES);
        let tail = size.saturating_sub(SMALL_BYTES).max(head.end)..size;
        let ends = |(folder, entry): Item<'_>| {
            let mut bytes = Vec::new();
            for range in [head.clone(), tail.clone()].into_iter().filter(|it| !it.is_empty()) {
                match folder.join(&entry.name) {
                    Location::Local(_) => {
                        let mut piece = vec![0; (range.end - range.start) as usize];
                        let file = open((folder, entry)).ok_or_else(Error::not_found)?;
                        file.read_exact_at(&mut piece, range.start)?;
                        bytes.extend(piece);
                    }
                    object => read(&object, None, Range::Of(range), &mut |piece| {
                        bytes.extend(piece);
                        Ok(())
                    })?,
                }
            }
            Ok::<_, Error>(bytes)
        };
        Ok(ends(self.source)? == ends(self.target)?)
    }

    fn are_equal(&self) -> Option<bool> {
        let (source, target) = (self.source, self.target);
        let (file, object) = match (source.0.is_local(), target.0.is_local()) {
            (false, false) => {
                let (ones, others) = (self.stored_checksums(source), self.stored_checksums(target));
                let listed =
                    ones.iter().find_map(|one| others.iter().find_map(|it| one.equals(it)));
                return listed.or_else(|| match (ones.first(), others.first()) {
                    _ if self.is_source_newer() => None,
                    _ if source.1.size > SMALL_BYTES && !has_as_many_parts(source.1, target.1) => {
                        None
                    }
                    (Some(checksum), _) => is_content_of(target, source, checksum),
                    (_, checksum) => is_content_of(source, target, checksum?),
                });
            }
            (true, true) => return has(target, Expected::of_file(open(source)?).ok()?),
            (true, false) => (source, target),
            (false, true) => (target, source),
        };
        // The ETag of an encrypted object only looks like an MD5, so a mismatch proves nothing yet.
        let etag = &object.1.etag;
        if is_md5(etag) && has(file, Expected::Md5(etag.clone()))? {
            return Some(true);
        }
        match self.stored_checksums(object).into_iter().next() {
            Some(checksum) => has(file, checksum),
            None if !self.is_download_touched() => None,
            // Downloading again costs as much as comparing, and sets a file time that lets the next run skip both.
            None if self.overwrites && self.attributes.is_none() => Some(false),
            None => {
                let checksum = Expected::of_file(open(file)?).ok()?;
                checksum.matches_object(&object.0.join(&object.1.name)).ok()
            }
        }
    }

    fn stored_checksums(&self, (folder, entry): Item<'_>) -> Vec<Expected> {
        let Location::Remote(path) = folder.join(&entry.name) else { return Vec::new() };
        let head = path.head(None).ok().flatten();
        self.has_failed.update(|before| before || head.is_none());
        head.map(|head| Expected::all_of(&head)).unwrap_or_default()
    }

    /// A download has the time of its object, or an earlier one. Some file systems round it up to two seconds.
    fn is_download_touched(&self) -> bool {
        let (from, to) = (self.source.1, self.target.1);
        let is_rounded = to.modified_micros == 0 && to.modified_ms.is_multiple_of(1000);
        self.target.0.is_local()
            && to.modified_ms > from.modified_ms + if is_rounded { 2000 } else { 0 }
    }
}

/// With equal part counts, different ETags suggest different content. They do not prove it: the part sizes
/// may differ, and some stores give a copied part another ETag.
fn has_as_many_parts(one: &Entry, other: &Entry) -> bool {
    let [one, other] = [one, other].map(|it| it.etag.rsplit_once('-').map(|(_, parts)| parts));
    one.is_some() && one == other
}

/// Reads `object`, and compares it with the `checksum` of `other`. Encrypted objects always have other
/// ETags, and large ones are not read.
fn is_content_of(object: Item<'_>, other: Item<'_>, checksum: &Expected) -> Option<bool> {
    let is_small = object.1.size <= SMALL_BYTES;
    let [object, other] = [object, other].map(|(folder, entry)| folder.join(&entry.name));
    let is_plain = |location: &Location| match location {
        Location::Remote(it) => it.head(None).ok().flatten().is_some_and(|it| !is_encrypted(&it)),
        Location::Local(_) => true,
    };
    (is_small || is_plain(&object) && is_plain(&other))
        .then(|| checksum.clone().matches_object(&object).ok())?
}

fn open((folder, entry): Item<'_>) -> Option<File> {
    // A link or a special file in the target is not read.
    let path = folder.join(&entry.name);
    entry.is_regular_file.then(|| File::open(path.path()).ok()).flatten()
}

fn has(file: Item<'_>, checksum: Expected) -> Option<bool> {
    checksum.matches(open(file)?).ok()
}
