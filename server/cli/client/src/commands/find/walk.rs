//! What `find` examines: the objects and buckets in a store, or the files, links and directories here.

use std::path::{Path, PathBuf};
use std::{fs, io, iter};

use crate::error::{Context, Error, Result};
use crate::listing::{Entries, Entry, Listing};
use crate::location::{Location, RemotePath};

pub(super) type Walk = Box<dyn Iterator<Item = Result<Found>>>;

#[derive(Default)]
pub(super) struct Found {
    /// Begins with the alias, or is absolute.
    pub(super) path: String,
    /// The part of `path` that is the searched folder.
    pub(super) folder_bytes: usize,
    pub(super) entry: Entry,
    /// `None` for a bucket, a delete marker and anything local.
    pub(super) object: Option<RemotePath>,
    /// Whether `path` is a folder that stands for the entry.
    pub(super) is_cut: bool,
}

impl Found {
    pub(super) fn relative(&self) -> &str {
        &self.path[self.folder_bytes..]
    }

    pub(super) fn version(&self) -> Option<&str> {
        self.entry.version.as_deref().filter(|_| !self.is_cut)
    }

    /// Shortens the path to `levels` segments below the searched folder.
    pub(super) fn cut(&mut self, levels: usize) {
        let kept: usize = self.relative().split_inclusive('/').take(levels).map(str::len).sum();
        self.is_cut = kept < self.relative().len();
        self.path.truncate(self.folder_bytes + kept);
    }
}

/// A target that does not exist is an error.
pub(super) fn below(target: &Location, has_versions: bool, levels: Option<usize>) -> Result<Walk> {
    match target {
        Location::Local(path) => local(Path::new(path), levels.unwrap_or(usize::MAX)),
        Location::Remote(path) => remote(path, has_versions),
    }
}

fn remote(target: &RemotePath, has_versions: bool) -> Result<Walk> {
    let listing = Listing::new(true, has_versions, false);
    let location = Location::Remote(target.clone()).folder_or_prefix(listing)?;
    let name = location.name().to_owned();
    let entries: Entries = if location.is_store() {
        let store = location.clone();
        Box::new(
            Listing::default().of(&location).flat_map(move |it| with_objects(&store, it, listing)),
        )
    } else if name.is_empty() {
        listing.of(&location)
    } else {
        let similar = Listing::new(false, has_versions, false).of(&location);
        Box::new(similar.filter(move |it| it.as_ref().map_or(true, |it| it.name == name)))
    };
    let mut entries = entries.peekable();
    if entries.peek().is_none() && !target.key().is_empty() {
        return Err(Error::not_found());
    }
    let folder = target.with_path(location.parent().path().to_owned());
    let folder_bytes = folder.to_string().len();
    Ok(Box::new(entries.map(move |entry| {
        let entry = entry?;
        let object = folder.with_path(format!("{}{}", folder.path(), entry.name));
        let mut path = object.to_string();
        if object.key().is_empty() {
            // `mc` names a bucket without its slash.
            path.pop();
        }
        let object = Some(object).filter(|it| !it.key().is_empty() && !entry.is_delete_marker);
        Ok(Found { path, folder_bytes, entry, object, is_cut: false })
    })))
}

fn with_objects(store: &Location, bucket: Result<Entry>, listing: Listing) -> Entries {
    let Ok(Entry { name, .. }) = bucket.clone() else { return Box::new(iter::once(bucket)) };
    let objects = listing.of(&store.join(&name));
    let named = move |entry: Entry| Entry { name: name.clone() + &entry.name, ..entry };
    Box::new(iter::once(bucket).chain(objects.map(move |entry| entry.map(&named))))
}

/// Unlike a [`Listing`], it includes directories, and follows no link below the target.
fn local(target: &Path, levels: usize) -> Result<Walk> {
    let root = PathBuf::from_iter(std::path::absolute(target)?.components());
    if !root.try_exists()? {
        return Err(Error::not_found());
    }
    let name_bytes = root.file_name().map_or(0, |name| name.len());
    let root_bytes = root.as_os_str().len();
    let mut pending = vec![Ok((root, 0))];
    let visit = move |path: &Path, level: usize, pending: &mut Vec<_>| -> Result<Found> {
        let metadata = if level == 0 { fs::metadata(path) } else { fs::symlink_metadata(path) }?;
        let text = path.to_str().ok_or_else(|| Error::new("its name is not UTF-8", "rename it"))?;
        if metadata.is_dir() && level < levels {
            match children(path).context(|| format!("cannot list `{text}`")) {
                Ok(paths) => pending.extend(paths.into_iter().rev().map(|it| Ok((it, level + 1)))),
                Err(error) => pending.push(Err(error)),
            }
        }
        // The target itself is compared by its name, and only `/` ends with a slash.
        let folder_bytes = if level == 0 {
            root_bytes - name_bytes
        } else {
            root_bytes + usize::from(root_bytes > 1)
        };
        let entry = Entry::of_file(String::new(), &metadata);
        Ok(Found { path: text.to_owned(), folder_bytes, entry, ..Found::default() })
    };
    Ok(Box::new(iter::from_fn(move || {
        Some(pending.pop()?.and_then(|(path, level)| {
            visit(&path, level, &mut pending)
                .context(|| format!("cannot read `{}`", path.display()))
        }))
    })))
}

fn children(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let paths = fs::read_dir(directory)?.map(|entry| Ok(entry?.path()));
    let mut paths = paths.collect::<io::Result<Vec<_>>>()?;
    paths.sort_unstable();
    Ok(paths)
}
