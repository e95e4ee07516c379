//! Lists directories and prefixes in bounded memory.
//!
//! A store chooses the order of its listing, and [`Listing::sorted`] makes it that of the names'
//! bytes. An error takes the place of what could not be listed, and the rest follows.

mod local;
mod remote;
mod sorted;
mod spool;

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;

use basalt_encoding::date;
use basalt_s3_client::Answer;
use serde::{Deserialize, Serialize};

use crate::error::{Context, Result};
use crate::location::Location;
use crate::units::epoch_ms;

pub(crate) use local::{PARTIAL_SUFFIX, is_partial};
pub(crate) use spool::Spool;

pub(crate) type Entries = Box<dyn Iterator<Item = Result<Entry>>>;

#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct Entry {
    /// Relative to the listed folder. That of a folder ends with `/`.
    pub(crate) name: String,
    pub(crate) size: u64,
    pub(crate) modified_ms: u64,
    /// Without quotes.
    pub(crate) etag: String,
    pub(crate) storage_class: String,
    /// The version id, or the id of an incomplete upload.
    pub(crate) version: Option<String>,
    pub(crate) is_noncurrent: bool,
    pub(crate) is_delete_marker: bool,
    /// These are zero for an object.
    pub(crate) inode: u64,
    /// When the inode changed, or a link or a renamed directory put the file at its path.
    pub(crate) changed_ms: u64,
    /// The microseconds after `modified_ms`.
    pub(crate) modified_micros: u16,
    pub(crate) is_regular_file: bool,
}

impl Entry {
    pub(crate) fn of_file(name: String, metadata: &Metadata) -> Self {
        let modified_ms = metadata.modified().map_or(0, epoch_ms);
        let changed_ms = local::changed_ms(metadata);
        let (size, inode, is_regular_file) = (metadata.len(), metadata.ino(), metadata.is_file());
        let modified_micros = (metadata.mtime_nsec() / 1000 % 1000) as u16;
        let file = Self { inode, changed_ms, modified_micros, is_regular_file, ..Self::default() };
        Self { name, size, modified_ms, ..file }
    }

    /// The modification time of a file that is copied from this entry, in microseconds since 1970. Many
    /// stores have whole seconds, so the last three digits tell the objects of one second apart.
    pub(crate) fn time_of_copy(&self) -> u64 {
        let micros = match self.etag.as_str() {
            "" => self.modified_micros.into(),
            etag => 1 + crc_fast::crc64_nvme(etag.as_bytes()) % 999,
        };
        self.modified_ms.saturating_mul(1000).saturating_add(micros)
    }

    pub(crate) fn of_head(name: String, answer: &Answer) -> Self {
        let seconds = answer.header("last-modified").and_then(date::parse_http);
        Self {
            name,
            size: answer.length.unwrap_or(0),
            modified_ms: seconds.map_or(0, |seconds| seconds.max(0) as u64 * 1000),
            etag: answer.etag.trim_matches('"').to_owned(),
            ..Self::default()
        }
    }

    /// An empty name is that of the listed folder's own object.
    pub(crate) fn is_folder(&self) -> bool {
        self.name.is_empty() || self.name.ends_with('/')
    }
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Subject {
    #[default]
    Objects,
    Versions,
    IncompleteUploads,
}

/// What a listing does with symbolic links.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Links {
    #[default]
    Follow,
    /// Leaves out links to directories, as `mc` does.
    FollowToFiles,
    /// Lists links as files, for a caller that deletes.
    Keep,
}

#[derive(Clone, Copy, Default)]
pub(crate) struct Listing {
    pub(crate) subject: Subject,
    pub(crate) is_recursive: bool,
    pub(crate) links: Links,
}

impl Listing {
    pub(crate) const RECURSIVE: Self =
        Self { subject: Subject::Objects, is_recursive: true, links: Links::Follow };

    pub(crate) fn new(is_recursive: bool, has_versions: bool, is_incomplete: bool) -> Self {
        let subject = match (has_versions, is_incomplete) {
            (_, true) => Subject::IncompleteUploads,
            (true, false) => Subject::Versions,
            (false, false) => Subject::Objects,
        };
        Self { subject, is_recursive, links: Links::Follow }
    }

    /// The entries of a folder. Any other location is a prefix in a store, and one file here.
    pub(crate) fn of(self, location: &Location) -> Entries {
        let entries = match location {
            Location::Local(path) => local::list(path, self),
            Location::Remote(path) => remote::list(path, self, remote::PAGE_ENTRIES),
        };
        let location = location.clone();
        Box::new(entries.map(move |entry| entry.context(|| format!("cannot list `{location}`"))))
    }

    /// As [`Self::of`], in the order of the names. A store is listed completely before the first entry.
    pub(crate) fn sorted(self, folder: &Location) -> Entries {
        if folder.is_local() { self.of(folder) } else { sorted::sorted(self.of(folder)) }
    }

    pub(crate) fn has_entries(self, folder: &Location) -> Result<bool> {
        let first = match folder {
            Location::Local(path) => local::list(path, self).next(),
            Location::Remote(path) => remote::list(path, self, 1).next(),
        };
        Ok(first.transpose().context(|| format!("cannot list `{folder}`"))?.is_some())
    }
}
