//! Sources that lie within the target of a run, as in `mv -r b/data/ b/`.
//!
//! Invariant: no job writes where another job reads.

use std::fs;
use std::path::PathBuf;

use super::Job;
use crate::error::{Error, Result};
use crate::location::Location;

/// The URL, or the absolute path without links, as far as it exists. That of a folder ends with `/`.
pub(crate) fn real_path(location: &Location) -> String {
    if !location.is_local() {
        return location.absolute();
    }
    let path = PathBuf::from(location.absolute());
    let real = path
        .ancestors()
        .find_map(|known| Some(fs::canonicalize(known).ok()?.join(path.strip_prefix(known).ok()?)));
    let real = real.unwrap_or_else(|| path.clone()).display().to_string();
    real.trim_end_matches('/').to_owned() + if location.name().is_empty() { "/" } else { "" }
}

pub(crate) struct Overlap {
    /// Each source within the target, and its real path.
    sources: Vec<(Location, String)>,
    is_recursive: bool,
}

impl Overlap {
    pub(crate) fn new(sources: &[Location], target: &Location, is_recursive: bool) -> Self {
        let folder = real_path(&target.as_folder());
        let sources = sources.iter().filter(|it| it.is_local() == target.is_local());
        let sources = sources.map(|it| (it.clone(), real_path(it)));
        Self { sources: sources.filter(|it| it.1.starts_with(&folder)).collect(), is_recursive }
    }

    pub(super) fn check(&self, job: &Job) -> Result<()> {
        if self.sources.is_empty() {
            return Ok(());
        }
        let target = real_path(&job.target) + &job.name;
        // In a store, a source may be a prefix.
        let covers = |(source, real): &&(Location, String)| match target.strip_prefix(real) {
            Some("") => !job.entry.is_folder(),
            Some(rest) if self.is_recursive => {
                !source.is_local() || real.ends_with('/') || rest.starts_with('/')
            }
            _ => false,
        };
        match self.sources.iter().find(covers) {
            Some((source, _)) if target != real_path(&job.source_path()) => Err(Error::new(
                format!("the copy would be written into the source `{source}`"),
                "take it to a folder outside the sources first, and from there to the target",
            )),
            _ => Ok(()),
        }
    }
}
