//! Decides whether two entries of one name and size have the same content and attributes.
//!
//! Checksums decide where both sides have one. Times decide only whether a mirror reads a large file,
//! and what counts as changed where no checksum is known.

use std::fs::File;

use super::Purpose;
use crate::listing::Entry;
use crate::location::Location;
use crate::transfer::attributes::Attributes;
use crate::transfer::checksum::{Expected, is_encrypted, is_md5};
use crate::transfer::outdated::has_other_attributes;

/// A file, or an object without a checksum, up to this size is read whatever its times are.
const SMALL_BYTES: u64 = 64 << 10;

/// A folder and one of its entries.
type Item<'a> = (&'a Location, &'a Entry);

pub(super) struct Pair<'a> {
    source: Item<'a>,
    target: Item<'a>,
    /// `None` if attributes do not count.
    attributes: Option<&'a Attributes>,
    overwrites: bool,
    verifies: bool,
}

impl<'a> Pair<'a> {
    pub(super) fn new(
        source: Item<'a>,
        target: Item<'a>,
        Purpose { overwrites, verifies, attributes }: Purpose<'a>,
    ) -> Self {
        Self {
            source,
            target,
            attributes: attributes.filter(|_| !source.1.is_folder()),
            overwrites,
            verifies,
        }
    }

    /// Whether the listings are not enough to call them equal. A change of a file's attributes changes
    /// its inode.
    pub(super) fn is_in_doubt(&self) -> bool {
        let is_upload = self.source.0.is_local() && !self.target.0.is_local();
        !self.looks_equal() || (self.attributes.is_some() && (!is_upload || self.is_source_newer()))
    }

    fn looks_equal(&self) -> bool {
        let (from, to) = (self.source.1, self.target.1);
        match (self.source.0.is_local(), self.target.0.is_local()) {
            _ if from.size == 0 => true,
            (false, false) => !from.etag.is_empty() && from.etag == to.etag,
            _ if self.verifies || from.size <= SMALL_BYTES => false,
            (true, false) => !self.is_source_newer(),
            // A reproducible build gives every release of a file the same modification time.
            (true, true) if from.changed_ms > to.changed_ms => false,
            // Release 0.4.0 and some file systems keep no microseconds.
            (_, true) if to.modified_micros == 0 => from.modified_ms == to.modified_ms,
            (_, true) => from.time_of_copy() == to.time_of_copy(),
        }
    }

    /// A program can date a file back, but not the change of its inode. A download of the target is not newer.
    fn is_source_newer(&self) -> bool {
        let (from, to) = (self.source.1, self.target.1);
        from.time_of_copy() != to.time_of_copy()
            && from.modified_ms.max(from.changed_ms) > to.modified_ms
    }

    /// It reads files, and may ask the stores for checksums.
    pub(super) fn differs(&self) -> bool {
        let [source, target] = [self.source, self.target].map(|(folder, it)| folder.join(&it.name));
        let has_other_content =
            || self.are_equal().map_or_else(|| self.is_source_newer(), |it| !it);
        self.attributes.is_some_and(|it| has_other_attributes(it, &source, &target))
            || (!self.looks_equal() && has_other_content())
    }

    fn are_equal(&self) -> Option<bool> {
        let (source, target) = (self.source, self.target);
        let (file, object) = match (source.0.is_local(), target.0.is_local()) {
            (false, false) => {
                let (ones, others) = (stored_checksums(source), stored_checksums(target));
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
        match stored_checksums(object).into_iter().next() {
            Some(checksum) => has(file, checksum),
            None if !self.is_download_touched() => None,
            // A new download costs as much as a comparison, and its time spares the next run both.
            None if self.overwrites && self.attributes.is_none() => Some(false),
            None => {
                let checksum = Expected::of_file(open(file)?).ok()?;
                checksum.matches_object(&object.0.join(&object.1.name)).ok()
            }
        }
    }

    /// A download has the time of its object, or an earlier one. Some file systems round it up to two seconds.
    fn is_download_touched(&self) -> bool {
        let (from, to) = (self.source.1, self.target.1);
        let is_rounded = to.modified_micros == 0 && to.modified_ms.is_multiple_of(1000);
        self.target.0.is_local()
            && to.modified_ms > from.modified_ms + if is_rounded { 2000 } else { 0 }
    }
}

/// Other ETags then suggest other content. They do not prove it: the parts may have other sizes, and
/// some stores give a copied part another ETag.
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

fn stored_checksums((folder, entry): Item<'_>) -> Vec<Expected> {
    let Location::Remote(path) = folder.join(&entry.name) else { return Vec::new() };
    path.head(None).ok().flatten().map(|head| Expected::all_of(&head)).unwrap_or_default()
}
