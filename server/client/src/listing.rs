//! Lists directories and prefixes in bounded memory.
//!
//! A recursive listing of current objects is sorted by the bytes of the names, in a store and on this
//! machine alike. An error takes the place of what could not be listed, and the rest follows.

mod local;
mod remote;

use std::fs::Metadata;

use basalt_bench::s3::Answer;
use basalt_wire::date;

use crate::error::{Context, Result};
use crate::location::Location;
use crate::units::epoch_ms;

pub(crate) use local::{PARTIAL_SUFFIX, is_partial};

pub(crate) type Entries = Box<dyn Iterator<Item = Result<Entry>>>;

#[derive(Clone, Default, Debug)]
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
}

impl Entry {
    pub(crate) fn of_file(name: String, metadata: &Metadata) -> Self {
        let modified_ms = metadata.modified().map_or(0, epoch_ms);
        Self { name, size: metadata.len(), modified_ms, ..Self::default() }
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

#[derive(Clone, Copy, Default)]
pub(crate) struct Listing {
    pub(crate) subject: Subject,
    pub(crate) is_recursive: bool,
    /// Lists symbolic links as files instead of following them, for a caller that deletes.
    pub(crate) keeps_links: bool,
}

impl Listing {
    pub(crate) const RECURSIVE: Self =
        Self { subject: Subject::Objects, is_recursive: true, keeps_links: false };

    pub(crate) fn new(is_recursive: bool, has_versions: bool, is_incomplete: bool) -> Self {
        let subject = match (has_versions, is_incomplete) {
            (_, true) => Subject::IncompleteUploads,
            (true, false) => Subject::Versions,
            (false, false) => Subject::Objects,
        };
        Self { subject, is_recursive, keeps_links: false }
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

    pub(crate) fn has_entries(self, folder: &Location) -> Result<bool> {
        let first = match folder {
            Location::Local(path) => local::list(path, self).next(),
            Location::Remote(path) => remote::list(path, self, 1).next(),
        };
        Ok(first.transpose().context(|| format!("cannot list `{folder}`"))?.is_some())
    }
}
