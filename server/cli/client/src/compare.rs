//! Finds the differences between two folders by merging their sorted listings.

mod content;

use std::cmp::Ordering;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::thread;

use crate::error::{Context, Result};
use crate::listing::{Entry, Listing};
use crate::location::Location;
use crate::transfer::attributes::Attributes;
use crate::verified::Verified;
use content::Pair;

/// The entries whose contents are compared together, and the threads that do so.
const BATCH_ENTRIES: usize = 2048;
const THREADS: usize = 8;

#[derive(Debug)]
pub(crate) enum Difference {
    OnlyInSource(Entry),
    OnlyInTarget(Entry),
    /// The source's entry, whose size differs from the target's.
    Size(Entry),
    /// The source's entry, which has other content or attributes, or is newer and not known to be equal.
    Content(Entry),
}

/// A folder, and how it is listed.
pub(crate) type Side<'a> = (&'a Location, Listing);

/// How the caller uses the differences.
#[derive(Clone, Copy, Default)]
pub(crate) struct Purpose<'a> {
    /// The caller replaces the target.
    pub(crate) overwrites: bool,
    /// The caller reports the differences, so every local file is read regardless of its times.
    pub(crate) verifies: bool,
    /// `None` if attributes do not count.
    pub(crate) attributes: Option<&'a Attributes>,
    /// The entries that earlier runs found equal.
    pub(crate) verified: Option<&'a Verified>,
}

/// A difference, or a source and a target entry whose contents must still be compared.
type Candidate = (Result<Difference>, Option<Entry>);

/// Calls `found` with each difference and each listing error, until it returns false. After an
/// error, an entry that seems to be in only one folder may be in both. Contents are compared only
/// for the source's entries that `is_wanted`.
pub(crate) fn compare(
    (source, source_listing): Side<'_>,
    (target, target_listing): Side<'_>,
    is_wanted: impl Fn(&Entry) -> bool,
    purpose: Purpose<'_>,
    mut found: impl FnMut(Result<Difference>) -> bool,
) {
    // A local listing has no entry that corresponds to a folder's empty object.
    let is_compared = |folder: &Entry| match target.join(&folder.name) {
        Location::Local(path) => !std::path::Path::new(&path).is_dir(),
        Location::Remote(_) => !source.is_local(),
    };
    let list = |listing: Listing, folder| {
        let is_kept =
            move |entry: &Entry| !entry.is_folder() || entry.size > 0 || is_compared(entry);
        listing.sorted(folder).filter(move |it| it.as_ref().map_or(true, is_kept))
    };
    let mut sources = list(source_listing, source).peekable();
    let is_absent = target.is_local() && !std::path::Path::new(target.path()).exists();
    let mut targets =
        list(target_listing, target).take(if is_absent { 0 } else { usize::MAX }).peekable();
    let (mut batch, mut objects) = (Vec::new(), Parents::default());
    loop {
        let order = match (sources.peek(), targets.peek()) {
            (None, None) => break,
            (Some(Err(_)), _) | (Some(Ok(_)), None) => Ordering::Less,
            (_, Some(Err(_))) | (None, Some(Ok(_))) => Ordering::Greater,
            (Some(Ok(one)), Some(Ok(other))) => one.name.cmp(&other.name),
        };
        let mut from = order.is_le().then(|| sources.next()).flatten();
        let to = order.is_ge().then(|| targets.next()).flatten();
        match (&from, &to) {
            (Some(Ok(from)), _) if !source.is_local() => objects.note(&from.name),
            // MinIO does not list `a/b` while the object `a` exists.
            (None, Some(Ok(to))) if objects.has_one_of(&to.name) => {
                let object = source.join(&to.name);
                // A store may refuse a key that it cannot have.
                let found = object
                    .file(None)
                    .or_else(|it| if it.status() == Some(400) { Ok(None) } else { Err(it) });
                let found = found.context(|| format!("cannot read `{object}`"));
                from = found.transpose().map(|it| Ok(Entry { name: to.name.clone(), ..it? }));
            }
            _ => {}
        }
        // Without the rest of a store's listing, all further files would seem to be missing there.
        let is_target_lost = !target.is_local() && matches!(to, Some(Err(_)));
        batch.push(match (from, to) {
            (Some(Err(error)), _) | (_, Some(Err(error))) => (Err(error), None),
            (Some(Ok(from)), None) => (Ok(Difference::OnlyInSource(from)), None),
            (None, Some(Ok(to))) => (Ok(Difference::OnlyInTarget(to)), None),
            (Some(Ok(from)), Some(Ok(to))) if from.size != to.size => {
                (Ok(Difference::Size(from)), None)
            }
            (Some(Ok(from)), Some(Ok(to)))
                if is_wanted(&from)
                    && Pair::new((source, &from), (target, &to), purpose).is_in_doubt() =>
            {
                (Ok(Difference::Content(from)), Some(to))
            }
            _ => continue,
        });
        if is_target_lost {
            break;
        }
        // A difference waits only behind contents that have yet to be compared.
        let is_due = batch.len() == BATCH_ENTRIES || batch[0].1.is_none();
        if is_due
            && !confirmed((source, target), purpose, std::mem::take(&mut batch)).all(&mut found)
        {
            return;
        }
    }
    confirmed((source, target), purpose, batch).all(found);
}

/// The names of a sorted listing that may be parents of later names.
#[derive(Default)]
pub(crate) struct Parents(Vec<String>);

impl Parents {
    pub(crate) fn note(&mut self, name: &str) {
        self.0.retain(|it| name.starts_with(it.as_str()));
        self.0.extend((!name.is_empty() && !name.ends_with('/')).then(|| name.to_owned()));
    }

    pub(crate) fn has_one_of(&self, name: &str) -> bool {
        self.0.iter().any(|it| is_below(name, it))
    }
}

pub(crate) fn is_below(name: &str, parent: &str) -> bool {
    name.strip_prefix(parent).is_some_and(|rest| rest.starts_with('/'))
}

/// Leaves out the candidates whose contents are equal.
fn confirmed(
    (source, target): (&Location, &Location),
    purpose: Purpose<'_>,
    batch: Vec<Candidate>,
) -> impl Iterator<Item = Result<Difference>> {
    let are_equal = Vec::from_iter(batch.iter().map(|_| AtomicBool::new(false)));
    let next = AtomicUsize::new(0);
    let work = || {
        while let at = next.fetch_add(1, Relaxed)
            && let Some(candidate) = batch.get(at)
        {
            if let (Ok(Difference::Content(from)), Some(to)) = candidate {
                are_equal[at]
                    .store(!Pair::new((source, from), (target, to), purpose).differs(), Relaxed);
            }
        }
    };
    let threads = batch.iter().filter(|(_, to)| to.is_some()).count().min(THREADS);
    thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(work))));
    let judged = batch.into_iter().zip(are_equal);
    judged.filter_map(|((difference, _), is_equal)| (!is_equal.into_inner()).then_some(difference))
}
