//! The entries that only the target of a mirror lists, and the proof that each is absent from the source.
//!
//! A name that the source does not list is no proof: the target may spell a source's key differently,
//! and a listing leaves out links and special files.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;

use super::TARGET_LISTING;
use crate::error::{Context, Error, Result};
use crate::listing::{Entries, Entry, Spool};
use crate::location::Location;
use crate::transfer::spelling::plain_spelling;
use crate::transfer::{self, Range};

pub(super) struct Extra {
    /// In the order of their names.
    entries: Spool,
    is_empty: bool,
    has_copies: bool,
    kept_names: BTreeSet<String>,
    kept_folders: Vec<String>,
    kept_inodes: BTreeSet<u64>,
}

impl Extra {
    pub(super) fn new() -> Self {
        let (kept_names, kept_folders, kept_inodes) = Default::default();
        let entries = Spool::new();
        Self { entries, is_empty: true, has_copies: false, kept_names, kept_folders, kept_inodes }
    }

    pub(super) fn add(&mut self, entry: &Entry) -> Result<()> {
        self.is_empty = false;
        self.entries.push(entry)
    }

    pub(super) fn note_copy(&mut self) {
        self.has_copies = true;
    }

    /// Keeps other spellings of a source name that the target does not list. A store may drop empty segments,
    /// and a file system may ignore case.
    pub(super) fn keep_other_spellings(&mut self, target: &Location, name: &str) {
        self.kept_names.extend(plain_spelling(name));
        if let Location::Local(path) = target.join(name) {
            self.kept_inodes.extend(fs::symlink_metadata(path).ok().map(|it| it.ino()));
        }
    }

    /// Keeps the entries of a folder that could not be listed.
    pub(super) fn keep_folder(&mut self, name: &str) {
        self.kept_folders.push(format!("{}/", name.trim_end_matches('/')));
    }

    /// The entries whose names are `chosen`, and the others.
    pub(super) fn split(self, is_chosen: impl Fn(&str) -> bool) -> Result<[Self; 2]> {
        let mut parts = [(); 2].map(|()| Self {
            has_copies: self.has_copies,
            kept_names: self.kept_names.clone(),
            kept_folders: self.kept_folders.clone(),
            kept_inodes: self.kept_inodes.clone(),
            ..Self::new()
        });
        for entry in self.entries.into_entries() {
            let entry = entry?;
            parts[usize::from(!is_chosen(&entry.name))].add(&entry)?;
        }
        Ok(parts)
    }

    /// Calls `remove` with each name that the source lacks, and that no copy has been written to.
    pub(super) fn for_each_absent(
        self,
        (source, target): (&Location, &Location),
        mut remove: impl FnMut(&str),
    ) -> Result<()> {
        let is_listed_again = self.has_copies && !self.is_empty && !target.is_local();
        let mut now = is_listed_again.then(|| TARGET_LISTING.sorted(target).peekable());
        for entry in self.entries.into_entries() {
            let entry = entry?;
            let is_kept = self.kept_names.contains(&entry.name)
                || links_to_no_file(&target.join(&entry.name))
                || self.kept_inodes.contains(&entry.inode)
                || self.kept_folders.iter().any(|folder| entry.name.starts_with(folder));
            let is_unchanged = match now.as_mut().map(|now| listed(now, &entry.name)).transpose()? {
                None => true,
                Some(Some(now)) => now == entry,
                // MinIO no longer lists `a/b` once the object `a` is written.
                Some(None) => {
                    (target.join(&entry.name).file(None).ok().flatten()).is_some_and(|now| {
                        (&now.etag, now.modified_ms / 1000)
                            == (&entry.etag, entry.modified_ms / 1000)
                    })
                }
            };
            if !is_kept && is_unchanged && is_absent(&source.join(&entry.name))? {
                remove(&entry.name);
            }
        }
        Ok(())
    }
}

/// No mirror creates such a link, and the source's listing may have left its own out.
fn links_to_no_file(file: &Location) -> bool {
    let path = std::path::Path::new(file.path());
    file.is_local() && path.is_symlink() && !path.is_file()
}

/// Advances a sorted listing to `name`.
fn listed(listing: &mut std::iter::Peekable<Entries>, name: &str) -> Result<Option<Entry>> {
    while let Some(next) = listing.next_if(|it| !it.as_ref().is_ok_and(|it| *it.name > *name)) {
        let next = next?;
        if next.name == name {
            return Ok(Some(next));
        }
    }
    Ok(None)
}

/// Whether the source lacks `file`. For most stores, the comparison has already shown that.
fn is_absent(file: &Location) -> Result<bool> {
    let Location::Local(path) = file else {
        return Ok(!(file.is_in_tree_store() && is_hidden_by_directory(file)?));
    };
    Ok(match fs::metadata(path) {
        Ok(metadata) => metadata.is_dir(),
        Err(error) => matches!(
            error.kind(),
            ErrorKind::NotFound
                | ErrorKind::NotADirectory
                | ErrorKind::InvalidFilename
                | ErrorKind::InvalidInput
        ),
    })
}

/// Once `a/b` is written, SeaweedFS shows the object `a` to neither a listing nor HEAD, but still serves it.
fn is_hidden_by_directory(object: &Location) -> Result<bool> {
    // Other spellings are kept by their names.
    if object.name().is_empty() || plain_spelling(object.path()).is_some() {
        return Ok(false);
    }
    let mut has_content = false;
    let read = transfer::read(object, None, Range::All, &mut |piece| {
        has_content |= !piece.is_empty();
        // The first byte is enough.
        if has_content { Err(Error::unexpected("it has content")) } else { Ok(()) }
    });
    match read {
        Err(error) if !has_content && !matches!(error.status(), Some(400 | 404)) => {
            Err(error).context(|| format!("cannot read `{object}`"))
        }
        _ => Ok(has_content),
    }
}
