//! Sorts a store's listing, whose order S3 does not promise for every kind of bucket. Memory is bounded:
//! a long listing waits in temporary files.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::{Entries, Entry, Spool};
use crate::error::Result;

const RUN_ENTRIES: usize = 250_000;

/// The errors come first, then each name once.
pub(super) fn sorted(entries: Entries) -> Entries {
    in_runs(entries, RUN_ENTRIES)
}

fn in_runs(entries: Entries, run_entries: usize) -> Entries {
    let (mut runs, mut errors, mut run) = (Vec::new(), Vec::new(), Vec::new());
    let sort = |run: &mut Vec<Entry>| run.sort_by(|one, other| one.name.cmp(&other.name));
    for entry in entries {
        match entry {
            Ok(entry) => run.push(entry),
            Err(error) => errors.push(error),
        }
        if run.len() == run_entries {
            sort(&mut run);
            let mut spool = Spool::on_disk();
            match run.drain(..).try_for_each(|entry| spool.push(&entry)) {
                Ok(()) => runs.push(spool.into_entries()),
                Err(error) => return Box::new(std::iter::once(Err(error))),
            }
        }
    }
    sort(&mut run);
    runs.push(Box::new(run.into_iter().map(Ok)));
    let mut merge = Merge { empty: Vec::from_iter(0..runs.len()), runs, ..Merge::default() };
    let entries = std::iter::from_fn(move || merge.next().transpose());
    Box::new(errors.into_iter().map(Err).chain(entries))
}

#[derive(Default)]
struct Merge {
    runs: Vec<Entries>,
    /// The first entry of each run, with the run's number.
    heads: BinaryHeap<Reverse<(Entry, usize)>>,
    /// The runs whose first entry has yet to be read.
    empty: Vec<usize>,
    last: Option<String>,
}

impl Merge {
    fn next(&mut self) -> Result<Option<Entry>> {
        loop {
            while let Some(run) = self.empty.pop() {
                let head = self.runs[run].next().transpose()?;
                self.heads.extend(head.map(|entry| Reverse((entry, run))));
            }
            let Some(Reverse((entry, run))) = self.heads.pop() else { return Ok(None) };
            self.empty.push(run);
            if self.last.replace(entry.name.clone()).is_none_or(|last| last != entry.name) {
                return Ok(Some(entry));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Error;

    #[test]
    fn a_listing_is_sorted_bytewise_for_any_run_length() {
        for run_entries in [1, 2, 3, 100] {
            let listed =
                ["docs/a", "docs.html", "line\nbreak", "!", "a", "docs/a"].map(|name| match name {
                    "!" => Err(Error::not_found()),
                    _ => Ok(Entry { name: name.to_owned(), ..Entry::default() }),
                });
            let sorted = in_runs(Box::new(listed.into_iter()), run_entries);
            let names = Vec::from_iter(sorted.map(|it| it.map_or("!".to_owned(), |it| it.name)));
            assert_eq!(names, ["!", "a", "docs.html", "docs/a", "line\nbreak"]);
        }
    }
}
