//! Keys with empty segments, `.`, `..` or a backslash, which some stores keep under a plainer name.
//!
//! Invariant: two keys of a source never become one object, and a move succeeds only if the target has
//! the key as it is spelled.

use std::collections::BTreeSet;
use std::sync::{Condvar, Mutex};

use super::Job;
use crate::error::{Error, Result};
use crate::listing::Entry;
use crate::location::{Location, RemotePath};

/// The normalised name that such a store may use, if it differs from `name`.
pub(crate) fn plain_spelling(name: &str) -> Option<String> {
    let (path, end) = name.strip_suffix('/').map_or((name, ""), |path| (path, "/"));
    if !path.contains('\\') && !path.split('/').any(|it| matches!(it, "" | "." | "..")) {
        return None;
    }
    let mut segments = Vec::new();
    for segment in path.split(['/', '\\']) {
        match segment {
            "" | "." => {}
            ".." => drop(segments.pop()),
            _ => segments.push(segment),
        }
    }
    Some(segments.join("/") + end)
}

/// Whether the store responds to this key with an object that is stored under another key.
pub(super) fn is_merged(object: &RemotePath) -> Result<bool> {
    match object.head(None) {
        // The store refuses the key, and only its response to the copy says why.
        Err(error) if error.status() == Some(400) => Ok(false),
        head => Ok(head?.is_some() && object.listed()?.is_none()),
    }
}

/// Whether `folder` does not list such a key, but has its content under another spelling.
pub(crate) fn is_stored_plainly(folder: &Location, entry: &Entry) -> bool {
    let is_equal = |it: Entry| (it.size, &it.etag) == (entry.size, &entry.etag);
    !folder.is_local()
        && !entry.is_folder()
        && plain_spelling(&entry.name).is_some()
        && folder.join(&entry.name).file(None).is_ok_and(|it| it.is_some_and(is_equal))
}

/// Whether a copy of `name` would replace an object that `target` lists under another spelling. If `source`
/// has that spelling too, the copy fails by itself.
pub(crate) fn would_replace(source: &Location, target: &Location, name: &str) -> bool {
    let Some(plain) = plain_spelling(name).filter(|_| !name.ends_with('/')) else { return false };
    let (Location::Remote(copy), Location::Remote(twin)) = (target.join(name), source.join(&plain))
    else {
        return false;
    };
    is_merged(&copy).unwrap_or(false) && !matches!(twin.listed(), Ok(Some(_)))
}

#[derive(Default)]
pub(super) struct Spellings {
    /// The plain spellings of the other keys that a run has copied.
    seen: Mutex<BTreeSet<String>>,
    /// The plain spellings of the targets being written. Keys that may be one object are copied one at a time.
    busy: Mutex<BTreeSet<String>>,
    freed: Condvar,
}

impl Spellings {
    /// Runs `copy`. Fails if the store merges `target` with another key, in a move or if the source has both keys.
    pub(super) fn guard(
        &self,
        job: &Job,
        target: &RemotePath,
        copy: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        let plain = plain_spelling(target.path()).unwrap_or_else(|| target.path().to_owned());
        let busy = self.busy.lock().expect("not poisoned");
        drop(self.freed.wait_while(busy, |busy| !busy.insert(plain.clone())));
        let outcome = self.copy_apart(job, target, &plain, copy);
        self.busy.lock().expect("not poisoned").remove(&plain);
        self.freed.notify_all();
        outcome?;
        // Some stores make a directory of such a key.
        let has_content = || Ok::<_, Error>(target.listed()?.is_some_and(|it| it.size > 0));
        if job.entry.is_folder() && job.entry.size > 0 && !has_content()? {
            let cause = "the target drops the content of a key that ends with a slash";
            return Err(Error::new(cause, "save it with `cat`, or exclude it"));
        }
        Ok(())
    }

    fn copy_apart(
        &self,
        job: &Job,
        target: &RemotePath,
        plain: &str,
        copy: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        let is_empty_folder = job.entry.is_folder() && job.entry.size == 0;
        if plain == target.path() || is_empty_folder || !(job.is_move || self.has_twin(job)?) {
            return copy();
        }
        let check = || match is_merged(target)? {
            true => Err(Error::new(
                format!(
                    "the target keeps this key and `{}` under one name",
                    target.with_path(plain.into())
                ),
                "copy one of them to another name, or exclude it",
            )),
            false => Ok(()),
        };
        check().and_then(|()| copy()).and_then(|()| check())
    }

    /// Whether the source has another key with the same plain spelling.
    fn has_twin(&self, job: &Job) -> Result<bool> {
        let Some(plain) = plain_spelling(&job.entry.name) else { return Ok(false) };
        let twin = job.source.join(&plain);
        let is_first = self.seen.lock().expect("not poisoned").insert(twin.to_string());
        Ok(!is_first
            || match &twin {
                Location::Remote(twin) => twin.listed()?.is_some(),
                Location::Local(path) => std::path::Path::new(path).is_file(),
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_empty_segments_dots_and_backslashes_are_changed() {
        assert_eq!(plain_spelling("a\\b/../c").as_deref(), Some("a/c"));
        for (name, plain) in [("/a", "a"), ("a//b", "a/b"), ("./a/./b/", "a/b/"), ("a//", "a/")] {
            assert_eq!(plain_spelling(name).as_deref(), Some(plain));
        }
        for name in ["a", "a/b/", ".a/b."] {
            assert_eq!(plain_spelling(name), None);
        }
    }
}
