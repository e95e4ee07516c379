//! Finds the differences between two folders by merging their sorted listings.

use std::cmp::Ordering;
use std::fs::File;

use crate::error::{Context, Error, Result};
use crate::listing::{Entry, Listing};
use crate::location::Location;
use crate::transfer::checksum::{is_md5, md5_hex};

#[derive(Debug)]
pub(crate) enum Difference {
    OnlyInSource(Entry),
    OnlyInTarget(Entry),
    /// The source's entry, whose size differs from the target's.
    Size(Entry),
    /// The source's entry, which is newer and not known to have the same content.
    Newer(Entry),
}

/// Calls `found` with each difference and each listing error, until it returns false. After an
/// error, an entry that seems to be in only one folder may be in both.
pub(crate) fn compare(
    (source, target): (&Location, &Location),
    target_listing: Listing,
    mut found: impl FnMut(Result<Difference>) -> bool,
) {
    // A directory has no entry that corresponds to a folder's empty object.
    let has_folders = !source.is_local() && !target.is_local();
    let list = |listing: Listing, folder| {
        let is_kept = move |entry: &Entry| has_folders || !entry.is_folder();
        sorted(listing.of(folder), folder).filter(move |it| it.as_ref().map_or(true, is_kept))
    };
    let mut sources = list(Listing::RECURSIVE, source).peekable();
    let is_absent = target.is_local() && !std::path::Path::new(target.path()).exists();
    let mut targets =
        list(target_listing, target).take(if is_absent { 0 } else { usize::MAX }).peekable();
    loop {
        let order = match (sources.peek(), targets.peek()) {
            (None, None) => return,
            (Some(Err(_)), _) | (Some(Ok(_)), None) => Ordering::Less,
            (_, Some(Err(_))) | (None, Some(Ok(_))) => Ordering::Greater,
            (Some(Ok(one)), Some(Ok(other))) => one.name.cmp(&other.name),
        };
        let from = order.is_le().then(|| sources.next()).flatten();
        let to = order.is_ge().then(|| targets.next()).flatten();
        let is_target_lost = !target.is_local() && matches!(to, Some(Err(_)));
        let difference = match (from, to) {
            (Some(Err(error)), _) | (_, Some(Err(error))) => Err(error),
            (Some(Ok(from)), None) => Ok(Difference::OnlyInSource(from)),
            (None, Some(Ok(to))) => Ok(Difference::OnlyInTarget(to)),
            (Some(Ok(from)), Some(Ok(to))) if from.size != to.size => Ok(Difference::Size(from)),
            (Some(Ok(from)), Some(Ok(to)))
                if from.modified_ms > to.modified_ms
                    && !is_same((source, &from), (target, &to)) =>
            {
                Ok(Difference::Newer(from))
            }
            _ => continue,
        };
        // Without the rest of a store's listing, all further files would seem to be missing there.
        if !found(difference) || is_target_lost {
            return;
        }
    }
}

/// Turns a name that is out of order into an error, because the merge would take it for missing.
fn sorted(
    entries: impl Iterator<Item = Result<Entry>>,
    folder: &Location,
) -> impl Iterator<Item = Result<Entry>> {
    let mut last = None;
    entries.map(move |entry| {
        let entry = entry?;
        if last.replace(entry.name.clone()).is_some_and(|last| last >= entry.name) {
            let cause = format!("the key {:?} is listed out of order", entry.name);
            let error = Error::new(cause, "use `cp --recursive`, which needs no order");
            return Err(error).context(|| format!("cannot compare `{folder}`"));
        }
        Ok(entry)
    })
}

/// Whether the ETags, or an ETag and a file's MD5, show that the contents are equal.
fn is_same(one: (&Location, &Entry), other: (&Location, &Entry)) -> bool {
    let ((folder, file), etag) = match (one.0, other.0) {
        (Location::Local(_), Location::Local(_)) => return false,
        (Location::Remote(_), Location::Remote(_)) => {
            return !one.1.etag.is_empty() && one.1.etag == other.1.etag;
        }
        (Location::Local(_), Location::Remote(_)) => (one, &other.1.etag),
        (Location::Remote(_), Location::Local(_)) => (other, &one.1.etag),
    };
    let hash = || File::open(folder.join(&file.name).path()).and_then(md5_hex);
    is_md5(etag) && hash().is_ok_and(|md5| md5 == *etag)
}
