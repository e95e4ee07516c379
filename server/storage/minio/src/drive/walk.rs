//! Walks one drive's directories in the byte order of the keys.
//!
//! The directory `a` stands for the key `a` and for the keys below `a/`. Other keys, such as `a-b`,
//! sort between the two, so the walk postpones a directory's content until its turn comes.

use std::io::{self, ErrorKind};

use bytes::Bytes;

use super::View;
use crate::message::{Found, PAGE_BYTES, Style, Walk, Walked};
use crate::path::{self, XL_JSON, XL_META};
use crate::{After, FileKind};

/// Bounds the time of a request that finds only empty directories.
const NAMES_PER_WALK: usize = 8192;
/// A folder is reported without proof of a key after this many directories.
const DIRECTORIES_PER_FOLDER: usize = 64;

pub(super) fn walk(drive: &View, query: &Walk) -> io::Result<Walked> {
    let out = Walked { is_healing: drive.is_healing()?, ..Walked::default() };
    let split = query.prefix.iter().rposition(|byte| *byte == b'/').map_or(0, |at| at + 1);
    let (folder, prefix) = query.prefix.split_at(split);
    let directory = path::join(&query.bucket, folder);
    let Some(from) = query.after.as_ref().map_or(Some(Vec::new()), After::lower_bound) else {
        return Ok(out);
    };
    let from = from.as_slice().max(&query.prefix[..]);
    if !path::is_valid_bucket(&query.bucket)
        || !path::is_valid(path::without_slash(&directory))
        || !from.starts_with(&query.prefix)
    {
        return Ok(out);
    }
    if from == query.prefix {
        drive.names.start_listing(&directory, prefix);
    }
    let mut walker = Walker { drive, query, from, out, bytes: 0, names: 0 };
    if from == folder && !folder.is_empty() {
        walker.key(folder);
    }
    walker.directory(folder, prefix)?;
    Ok(walker.out)
}

struct Walker<'a> {
    drive: &'a View<'a>,
    query: &'a Walk,
    /// The least key to return.
    from: &'a [u8],
    out: Walked,
    bytes: usize,
    names: usize,
}

impl Walker<'_> {
    fn has_stopped(&self) -> bool {
        self.out.next.is_some()
    }

    /// Visits the names with `prefix` in `folder`, which is empty or ends in a slash.
    fn directory(&mut self, folder: &[u8], prefix: &[u8]) -> io::Result<()> {
        let mut from = self.from.strip_prefix(folder).unwrap_or_default().to_vec();
        // Folders whose names have been passed and whose content has not. The least is last.
        let mut postponed = Vec::new();
        for (at, byte) in from.iter().enumerate() {
            if *byte <= b'/' && at >= prefix.len() && path::is_valid(&from[..at]) {
                let below = [folder, &from[..at], b"/"].concat();
                if *byte == b'/' && at + 1 < from.len() {
                    self.folder(&below);
                    break;
                }
                postponed.push(below);
            } else if *byte == b'/' {
                break;
            }
        }
        let directory = path::join(&self.query.bucket, folder);
        'windows: while !self.has_stopped() {
            let View { files, names, .. } = self.drive;
            let window = names.window(*files, self.query.style, &directory, prefix, &from)?;
            for (name, is_directory) in window.starting_at(&from) {
                if !name.starts_with(prefix) {
                    break 'windows;
                }
                let key = [folder, name].concat();
                while let Some(below) = postponed.pop_if(|below| *below < key) {
                    self.folder(&below);
                }
                if self.has_stopped() {
                    return Ok(());
                }
                if !is_directory || self.query.style != Style::Plain {
                    self.key(&key);
                }
                if is_directory {
                    postponed.push([&key[..], b"/"].concat());
                }
            }
            let Some(end) = &window.end else { break };
            from.clone_from(end);
        }
        postponed.iter().rev().for_each(|below| self.folder(below));
        Ok(())
    }

    fn key(&mut self, key: &[u8]) {
        let Walk { style, bucket, prefix, folders, with_inline, .. } = self.query;
        let found = self.drive.find(*style, bucket, key, *with_inline);
        if !folders || !key[prefix.len()..].ends_with(b"/") {
            self.push(key, found);
        } else if found != Found::Nothing {
            self.push(key, Found::Folder);
        }
    }

    fn folder(&mut self, folder: &[u8]) {
        if self.has_stopped() {
            return;
        }
        if self.query.folders {
            let is_listed = self.out.entries.last().is_some_and(|(last, _)| last == folder);
            let has_keys = |it: io::Result<bool>| it.unwrap_or_else(|error| !is_link(&error));
            if !is_listed && has_keys(self.may_have_keys(folder)) {
                self.push(folder, Found::Folder);
            }
            return;
        }
        if self.query.style == Style::Plain && folder >= self.from {
            let path = path::join(&self.query.bucket, path::without_slash(folder));
            if self.drive.is_empty_directory(&path).unwrap_or(false) {
                return self.key(folder);
            }
        }
        if let Err(error) = self.directory(folder, b"")
            && !is_link(&error)
        {
            let folder = Bytes::copy_from_slice(folder);
            self.bytes += 256 + folder.len();
            if self.bytes >= PAGE_BYTES {
                self.out.next = Some(After::Prefix(folder.clone()));
            }
            self.out.unreadable.push((folder, error.to_string()));
        }
    }

    /// Tells a folder from the directory of an object, which has only data directories in it.
    fn may_have_keys(&self, folder: &[u8]) -> io::Result<bool> {
        let top = path::join(&self.query.bucket, path::without_slash(folder));
        if self.query.style == Style::Plain {
            let stat = self.drive.files.stat(&top)?;
            return Ok(stat.is_some_and(|stat| stat.kind == FileKind::Directory));
        }
        let (mut unread, mut seen, mut is_found) = (vec![top.clone()], 0, false);
        while !is_found && let Some(directory) = unread.pop() {
            self.drive.files.read_dir(&directory, &mut |name, kind| {
                is_found = match kind {
                    FileKind::File => {
                        directory != top && [XL_META, XL_JSON].map(str::as_bytes).contains(&name)
                    }
                    FileKind::Directory => {
                        unread.push(path::join(&directory, name));
                        seen += 1;
                        seen > DIRECTORIES_PER_FOLDER
                    }
                    FileKind::Other => true,
                };
                !is_found
            })?;
        }
        Ok(is_found)
    }

    fn push(&mut self, key: &[u8], found: Found) {
        let after = if found == Found::Folder { After::Prefix } else { After::Key };
        self.names += 1;
        if found != Found::Nothing {
            let content = match &found {
                Found::Metadata { bytes, .. } | Found::Plain { fs_json: bytes, .. } => bytes.len(),
                _ => 256,
            };
            self.bytes += 32 + key.len() + content;
            self.out.entries.push((Bytes::copy_from_slice(key), found));
        }
        if self.out.entries.len() >= self.query.limit as usize
            || self.bytes >= PAGE_BYTES
            || self.names >= NAMES_PER_WALK
        {
            self.out.next = Some(after(Bytes::copy_from_slice(key)));
        }
    }
}

/// A symbolic link is reported under its own name, and has no content.
fn is_link(error: &io::Error) -> bool {
    error.kind() == ErrorKind::Unsupported
}
