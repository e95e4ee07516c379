//! Keys with empty segments or `.`, which some stores keep under a plainer name. Two keys of a source
//! must not become one object.

use std::collections::BTreeSet;
use std::sync::Mutex;

use super::Job;
use crate::error::{Error, Result};
use crate::listing::Entry;
use crate::location::{Location, RemotePath};

/// The name without those segments, if it has any.
pub(crate) fn plain_spelling(name: &str) -> Option<String> {
    let (path, end) = name.strip_suffix('/').map_or((name, ""), |path| (path, "/"));
    let is_plain = |segment: &&str| !matches!(*segment, "" | ".");
    let plain = || Vec::from_iter(path.split('/').filter(is_plain)).join("/") + end;
    (!path.split('/').all(|segment| is_plain(&segment))).then(plain)
}

/// Whether `folder` does not list such a key, but has its content under another spelling.
pub(crate) fn is_stored_plainly(folder: &Location, entry: &Entry) -> bool {
    let is_equal = |it: Entry| (it.size, &it.etag) == (entry.size, &entry.etag);
    !folder.is_local()
        && !entry.is_folder()
        && plain_spelling(&entry.name).is_some()
        && folder.join(&entry.name).file(None).is_ok_and(|it| it.is_some_and(is_equal))
}

/// The plain spellings of the keys that a run has copied.
#[derive(Default)]
pub(super) struct Spellings(Mutex<BTreeSet<String>>);

impl Spellings {
    /// Runs `copy`, and fails if the store takes `target` for another key of the source.
    pub(super) fn guard(
        &self,
        job: &Job,
        target: &RemotePath,
        copy: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        let twin = plain_spelling(&job.entry.name).map(|plain| job.source.join(&plain));
        let Some(Location::Remote(twin)) = twin.filter(|_| !job.entry.is_folder()) else {
            return copy();
        };
        let is_first = self.0.lock().expect("not poisoned").insert(twin.to_string());
        if is_first && twin.listed()?.is_none() {
            return copy();
        }
        let check = || match target.head(None)?.is_some() && target.listed()?.is_none() {
            true => Err(Error::new(
                format!("the target keeps this key and `{twin}` under one name"),
                "copy one of them to another name, or exclude it",
            )),
            false => Ok(()),
        };
        check().and_then(|()| copy()).and_then(|()| check())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_empty_segments_and_dots_are_dropped() {
        for (name, plain) in [("/a", "a"), ("a//b", "a/b"), ("./a/./b/", "a/b/"), ("a//", "a/")] {
            assert_eq!(plain_spelling(name).as_deref(), Some(plain));
        }
        for name in ["a", "a/b/", ".a/b."] {
            assert_eq!(plain_spelling(name), None);
        }
    }
}
