//! Finds the files that a table has adopted outside its folders, as `add_files` does.
//!
//! A commit reads the manifests that it adds. A table that was registered, was written by 0.3.0 or
//! has lost snapshots is inspected as a whole, in the background.

use futures_util::future::LocalBoxFuture;

use crate::error::{ErrorKind, Result, raced};
use crate::files::COPIES_TO_PARSE;
use crate::location::{bucket_and_key, is_inside};
use crate::metadata::{Contents, Metadata};
use crate::names::TableName;
use crate::prefixes::Prefixes;
use crate::records::{Entry, Kind, Summary};
use crate::walk::{Collector, OnDamage, Walk};
use crate::warehouse::Warehouse;

/// How often an inspection follows a table that changes meanwhile.
const ROUNDS_MAX: usize = 20;

#[derive(Default)]
struct Adopted {
    /// As `BUCKET/FOLDER`.
    own: Vec<String>,
    prefixes: Prefixes,
}

impl Collector for Adopted {
    fn add_file(&mut self, path: &str, is_live: bool) {
        if let Some(object) = bucket_and_key(path).filter(|it| is_live && !is_inside(&self.own, it))
        {
            self.prefixes.insert(object);
        }
    }

    /// Such a manifest is not read. It belongs to the table that this one is a clone of.
    fn add_manifest(&mut self, path: &str) {
        let Some((directory, _)) = path.rsplit_once('/') else { return };
        if bucket_and_key(path).is_some_and(|it| !is_inside(&self.own, it)) {
            let location = directory.strip_suffix("/metadata").unwrap_or(directory);
            self.add_file(&format!("{location}/"), true);
        }
    }

    fn bytes(&self) -> u64 {
        0
    }
}

impl Warehouse<'_> {
    /// A damaged manifest is skipped: no engine can read the files in it either.
    fn adoption_walk(&self, folders: &[String], prefixes: Prefixes) -> Walk<'_, Adopted> {
        let own = folders.iter().map(|folder| format!("{}/{folder}", self.name())).collect();
        Walk::new(self, folders, Adopted { own, prefixes }, OnDamage::Skip)
    }

    /// Adds the files that a commit adopts to its new entry. If that fails, the commit proceeds, and
    /// leaves the table to be inspected.
    pub(crate) async fn note_adopted(&self, entry: &mut Entry, metadata: &Metadata) {
        let mut walk = self.adoption_walk(&entry.folders, entry.adopted.clone());
        walk.added_by = Some(metadata.new_lists.keys().copied().collect());
        let lists = Vec::from_iter(metadata.new_lists.values().map(String::as_str));
        let is_read = walk.add_lists(&lists).await.is_ok();
        if is_read {
            entry.adopted = walk.collector.prefixes;
        }
        let may_have_released = metadata.has_removed_snapshots && !entry.adopted.is_empty();
        let summary = Summary::of(metadata);
        entry.summary = entry.summary.and((is_read && !may_have_released).then_some(summary));
    }

    pub(crate) async fn adopted_by(
        &self,
        folders: &[String],
        contents: &Contents,
    ) -> Result<Prefixes> {
        let mut walk = self.adoption_walk(folders, Prefixes::default());
        walk.add_snapshots(&contents.snapshots).await.map(|()| walk.collector.prefixes)
    }

    /// Reads all manifests of a table, completes its entry, and returns what it has adopted.
    pub(crate) fn inspect<'a>(
        &'a self,
        name: &'a TableName,
    ) -> LocalBoxFuture<'a, Result<Prefixes>> {
        Box::pin(async move {
            let outcome = self.complete_entry(name).await;
            if let Some(error) = outcome.as_ref().err().filter(|error| error.is_permanent()) {
                let note = |entry: &Entry| {
                    let mut report = entry.report.clone().unwrap_or_default();
                    report.set_problem(Some(error));
                    entry.summary.is_none().then(|| Entry { report: Some(report), ..entry.clone() })
                };
                self.amend(name, note).await?;
            }
            outcome
        })
    }

    async fn complete_entry(&self, name: &TableName) -> Result<Prefixes> {
        let first = self.entry(Kind::Table, name).await?;
        let mut walk = self.adoption_walk(&first.folders, Prefixes::default());
        for _ in 0..ROUNDS_MAX {
            let seen = self.entry(Kind::Table, name).await?;
            if seen.summary.is_some() {
                return Ok(seen.adopted);
            }
            if seen.id != first.id || seen.folders != first.folders {
                break;
            }
            let text = match self.current_metadata(name, &seen, COPIES_TO_PARSE).await {
                Err(error) if matches!(error.kind, ErrorKind::Raced(_)) => continue,
                document => document?.text,
            };
            let (metadata_bytes, contents) = (text.len() as u64, self.contents_of(text).await?);
            walk.add_snapshots(&contents.snapshots).await?;
            let complete = |entry: &Entry| {
                let mut entry = Some(entry).filter(|it| **it == seen)?.clone();
                entry.summary = Some(Summary { metadata_bytes, mode: contents.mode() });
                entry.adopted.clone_from(&walk.collector.prefixes);
                entry.report.iter_mut().for_each(|report| report.set_problem(None));
                Some(entry)
            };
            if self.amend(name, complete).await? {
                return Ok(walk.collector.prefixes);
            }
        }
        Err(raced(None))
    }
}
