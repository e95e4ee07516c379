//! Walks a directory tree in the order of an S3 listing.

use std::collections::BinaryHeap;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::{Entries, Entry, Links, Listing};
use crate::error::{Context, Error, Result};
use crate::units::epoch_ms;

pub(crate) const PARTIAL_SUFFIX: &str = ".basalt-part";
/// A larger directory is read once for each batch of names.
const BATCH_NAMES: usize = 200_000;

/// Whether it is the name of an unfinished download. Those are never listed.
pub(crate) fn is_partial(name: &str) -> bool {
    let hash = name.strip_prefix('.').and_then(|name| name.strip_suffix(PARTIAL_SUFFIX));
    hash.is_some_and(|hash| hash.len() == 16 && hash.bytes().all(|it| it.is_ascii_hexdigit()))
}

pub(super) fn list(path: &str, listing: Listing) -> Entries {
    if path.ends_with('/') {
        return Box::new(Walk::new(path, listing, BATCH_NAMES));
    }
    let name = path.rsplit('/').next().unwrap_or_default().to_owned();
    let entry = fs::metadata(path).map(|metadata| Entry::of_file(name, &metadata));
    Box::new(std::iter::once(entry.map_err(Error::from)))
}

struct Walk {
    root: String,
    listing: Listing,
    batch_names: usize,
    /// From the root to the directory that is being listed.
    open: Vec<Directory>,
    errors: Vec<Error>,
}

#[derive(Default)]
struct Directory {
    /// Relative to the root.
    path: String,
    /// The device and the inode, to detect a loop of symbolic links and a replaced directory.
    id: Option<(u64, u64)>,
    /// The next names, in descending order. Those of directories end with `/`.
    names: Vec<String>,
    /// The last name of the batches so far.
    last: Option<String>,
    is_read: bool,
    /// The latest [`placed_ms`] of the directory and those above it.
    placed_ms: u64,
}

pub(super) fn changed_ms(metadata: &Metadata) -> u64 {
    (metadata.ctime() * 1000 + metadata.ctime_nsec() / 1_000_000).max(0) as u64
}

/// When a link or a renamed directory came to `path`, or else zero. A rename changes the inode of a
/// directory without its entries, and the entries of its parent.
fn placed_ms(path: &Path) -> u64 {
    const TICK_MS: u64 = 20;
    let modified_ms = |it: &Metadata| it.modified().map_or(0, epoch_ms);
    let Ok(own) = fs::symlink_metadata(path.components().as_path()) else { return 0 };
    let changed = changed_ms(&own);
    let is_parent_later =
        || fs::metadata(path.join("..")).is_ok_and(|it| modified_ms(&it) + TICK_MS >= changed);
    if own.is_symlink() || changed > modified_ms(&own) && is_parent_later() { changed } else { 0 }
}

fn id_of(path: &str) -> Option<(u64, u64)> {
    fs::metadata(path).ok().map(|it| (it.dev(), it.ino()))
}

fn unlisted(name: &str, error: Error) -> Error {
    Error { unlisted: name.into(), ..error }
}

impl Walk {
    fn new(root: &str, listing: Listing, batch_names: usize) -> Self {
        let paths = [std::path::absolute(root), fs::canonicalize(root)];
        let above = paths.iter().flatten().flat_map(|it| it.ancestors());
        let placed_ms = above.map(placed_ms).max().unwrap_or(0);
        let open = vec![Directory { id: id_of(root), placed_ms, ..Directory::default() }];
        Self { root: root.to_owned(), listing, batch_names, open, errors: Vec::new() }
    }

    fn metadata(&self, path: &Path) -> io::Result<Metadata> {
        if self.listing.links == Links::Keep {
            fs::symlink_metadata(path)
        } else {
            fs::metadata(path)
        }
    }

    /// The files of a directory that was moved or unmounted must not be taken for deleted.
    fn check_in_place(&self, directory: &Directory) -> Result<()> {
        let path = format!("{}{}", self.root, directory.path);
        // A caller that keeps links removes directories itself.
        if self.listing.links == Links::Keep || id_of(&path) == directory.id {
            return Ok(());
        }
        let cause = format!("`{path}` was moved, deleted or unmounted while it was listed");
        Err(unlisted(&directory.path, Error::new(cause, "check it, and run the command again")))
    }

    /// Reads the smallest names after the previous batch.
    fn read_batch(&mut self, directory: &mut Directory) -> io::Result<()> {
        let mut smallest = BinaryHeap::new();
        directory.is_read = true;
        let mut has_more = false;
        for found in fs::read_dir(format!("{}{}", self.root, directory.path))? {
            let found = found?;
            let Ok(mut name) = found.file_name().into_string() else {
                if directory.last.is_none() {
                    let cause = format!("the name of {:?} is not UTF-8", found.path());
                    let name = format!("{}{}", directory.path, found.file_name().display());
                    self.errors.push(unlisted(&name, Error::new(cause, "rename it")));
                }
                continue;
            };
            let kind = found.file_type()?;
            let links_to_directory = || self.metadata(&found.path()).is_ok_and(|it| it.is_dir());
            if kind.is_dir() || kind.is_symlink() && links_to_directory() {
                if kind.is_symlink() && self.listing.links == Links::FollowToFiles {
                    continue;
                }
                name.push('/');
            }
            if directory.last.as_ref() < Some(&name) && !is_partial(&name) {
                smallest.push(name);
            }
            if smallest.len() > self.batch_names {
                has_more = smallest.pop().is_some();
            }
        }
        directory.names = smallest.into_sorted_vec();
        directory.names.reverse();
        (directory.last, directory.is_read) = (directory.names.first().cloned(), !has_more);
        Ok(())
    }

    /// Returns the entry for `name`, or enters or skips it.
    fn visit(&mut self, name: String) -> Result<Option<Entry>> {
        let path = format!("{}{name}", self.root);
        let mut placed = self.open.last().map_or(0, |it| it.placed_ms);
        let found = fs::symlink_metadata(&path).and_then(|own| {
            if !own.is_symlink() {
                return Ok(own);
            }
            placed = placed.max(changed_ms(&own));
            self.metadata(Path::new(&path))
        });
        let metadata = match found {
            // It was deleted meanwhile. A broken link may instead lead to a missing mount.
            Err(error)
                if error.kind() == io::ErrorKind::NotFound && !Path::new(&path).is_symlink() =>
            {
                let directory = self.open.pop().expect("the name is from an open directory");
                self.check_in_place(&directory)?;
                self.open.push(directory);
                return Ok(None);
            }
            metadata => metadata
                .context(|| format!("cannot read `{path}`"))
                .map_err(|error| unlisted(&name, error))?,
        };
        if !(metadata.is_dir() && self.listing.is_recursive) {
            let is_special = !(metadata.is_file() || metadata.is_dir() || metadata.is_symlink());
            let entry = Entry::of_file(name, &metadata);
            return Ok(
                (!is_special).then(|| Entry { changed_ms: entry.changed_ms.max(placed), ..entry })
            );
        }
        let id = Some((metadata.dev(), metadata.ino()));
        if self.open.iter().any(|directory| directory.id == id) {
            let cause = format!("`{path}` links to a directory that contains it");
            return Err(unlisted(&name, Error::new(cause, "remove the link")));
        }
        if !name.ends_with('/') {
            let cause = format!("`{path}` became a directory while it was listed");
            return Err(unlisted(&name, Error::new(cause, "run the command again")));
        }
        let placed_ms = placed.max(placed_ms(Path::new(&path)));
        self.open.push(Directory { path: name, id, placed_ms, ..Directory::default() });
        Ok(None)
    }
}

impl Iterator for Walk {
    type Item = Result<Entry>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(error) = self.errors.pop() {
                return Some(Err(error));
            }
            let mut directory = self.open.pop()?;
            if directory.names.is_empty() && !directory.is_read {
                let read = self.read_batch(&mut directory);
                let read =
                    read.context(|| format!("cannot list `{}{}`", self.root, directory.path));
                self.errors.extend(read.err().map(|error| unlisted(&directory.path, error)));
            }
            let Some(name) = directory.names.pop() else {
                self.errors.extend(self.check_in_place(&directory).err());
                continue;
            };
            let name = format!("{}{name}", directory.path);
            self.open.push(directory);
            if let Some(entry) = self.visit(name).transpose() {
                return Some(entry);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    /// An error is shown as `!`.
    fn walk(root: &Path, listing: Listing, batch_names: usize) -> Vec<String> {
        let walk = Walk::new(&format!("{}/", root.display()), listing, batch_names);
        walk.map(|entry| entry.map_or_else(|_| "!".to_owned(), |entry| entry.name)).collect()
    }

    #[test]
    fn names_come_in_the_order_of_keys_whatever_the_batch_size() {
        let (root, names) = (
            tempfile::tempdir().unwrap(),
            ["a-b", "a.b", "a/b", "a/c/d", "a0", "x.basalt-part", "ü"],
        );
        fs::create_dir_all(root.path().join("a/c")).unwrap();
        for name in names.iter().chain(&[".0123456789abcdef.basalt-part"]) {
            fs::write(root.path().join(name), "").unwrap();
        }
        for batch_names in [1, 2, 5, 100] {
            assert_eq!(walk(root.path(), Listing::RECURSIVE, batch_names), names);
        }
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the test deletes its own files")]
    fn a_file_may_vanish_during_the_walk_but_not_its_directory() {
        let home = tempfile::tempdir().unwrap();
        let root = home.path().join("root");
        fs::create_dir(&root).unwrap();
        for name in ["a", "b", "c", "d"] {
            fs::write(root.join(name), "").unwrap();
        }
        let mut walk = Walk::new(&format!("{}/", root.display()), Listing::RECURSIVE, 9);
        assert_eq!(walk.next().unwrap().unwrap().name, "a");
        fs::remove_file(root.join("b")).unwrap();
        assert_eq!(walk.next().unwrap().unwrap().name, "c");
        // An unmount leaves an empty directory of the same name.
        fs::rename(&root, home.path().join("moved")).and_then(|()| fs::create_dir(&root)).unwrap();
        assert!(walk.next().unwrap().unwrap_err().cause.contains("unmounted"));
    }

    #[test]
    fn a_broken_link_or_a_loop_is_an_error_and_the_rest_is_listed() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("real")).unwrap();
        fs::write(root.path().join("real/file"), "").unwrap();
        for (link, to) in [("broken", "nothing"), ("linked", "real"), ("loop", ".")] {
            symlink(to, root.path().join(link)).unwrap();
        }
        assert_eq!(
            walk(root.path(), Listing::RECURSIVE, 9),
            ["!", "linked/file", "!", "real/file"]
        );
        let to_files = Listing { links: Links::FollowToFiles, ..Listing::RECURSIVE };
        assert_eq!(walk(root.path(), to_files, 9), ["!", "real/file"]);
        let keeping = Listing { links: Links::Keep, ..Listing::RECURSIVE };
        assert_eq!(walk(root.path(), keeping, 9), ["broken", "linked", "loop", "real/file"]);
    }
}
