//! Finds the files that a table has adopted outside its folders, as `add_files` does.
//!
//! A commit [reads the manifests that it adds](crate::new_files). A table that was registered, was written
//! by 0.3.0 or has lost snapshots is inspected as a whole, in the background. It stays uninspected while
//! it has a manifest that cannot be read.

use futures_util::future::LocalBoxFuture;

use crate::error::{ErrorKind, Result, invalid, raced};
use crate::files::COPIES_TO_PARSE;
use crate::location::{bucket_and_key, is_inside};
use crate::manifests::Status;
use crate::metadata::Contents;
use crate::names::TableName;
use crate::prefixes::{BUCKETS_MAX, Prefixes};
use crate::records::{Entry, Kind, Summary};
use crate::walk::{Collector, OnDamage, Walk};
use crate::warehouse::Warehouse;

/// How often an inspection follows a table that changes meanwhile.
const ROUNDS_MAX: usize = 20;

#[derive(Default)]
pub(crate) struct Adopted {
    pub(crate) prefixes: Prefixes,
    /// As `BUCKET/FOLDER`.
    own: Vec<String>,
    has_too_many_buckets: bool,
}

impl Adopted {
    pub(crate) fn new(bucket: &str, folders: &[String], prefixes: Prefixes) -> Self {
        let own = folders.iter().map(|folder| format!("{bucket}/{folder}")).collect();
        Self { prefixes, own, has_too_many_buckets: false }
    }

    pub(crate) fn is_complete(&self) -> bool {
        !self.has_too_many_buckets
    }
}

impl Collector for Adopted {
    fn add_file(&mut self, path: &str, status: Status) {
        let object = bucket_and_key(path).filter(|it| !is_inside(&self.own, it));
        if let Some(object) = object.filter(|_| status != Status::Deleted) {
            self.has_too_many_buckets |= !self.prefixes.insert(object);
        }
    }

    /// Such a manifest is not read. It belongs to the table that this one is a clone of.
    fn add_manifest(&mut self, path: &str) {
        let Some((directory, _)) = path.rsplit_once('/') else { return };
        if bucket_and_key(path).is_some_and(|it| !is_inside(&self.own, it)) {
            let location = directory.strip_suffix("/metadata").unwrap_or(directory);
            self.add_file(&format!("{location}/"), Status::Existing);
        }
    }

    fn bytes(&self) -> u64 {
        0
    }
}

impl Entry {
    /// Whether `adopted` may cover files of a former state whose retention has ended.
    pub(crate) fn has_prefixes_to_release(&self, now_ms: u64) -> bool {
        !self.adopted.is_empty() && self.keeps_orphans_until_ms.is_some_and(|ms| ms <= now_ms)
    }
}

impl Warehouse<'_> {
    fn adoption_walk(&self, folders: &[String]) -> Walk<'_, Adopted> {
        let adopted = Adopted::new(self.name(), folders, Prefixes::default());
        Walk::new(self, folders, adopted, OnDamage::SkipMissing)
    }

    pub(crate) async fn adopted_by(
        &self,
        folders: &[String],
        contents: &Contents,
    ) -> Result<Prefixes> {
        let mut walk = self.adoption_walk(folders);
        add_contents(&mut walk, contents).await.map(|()| walk.collector.prefixes)
    }

    /// Adds the expired snapshots that can still be restored. Those of a deletion in progress may lack files.
    pub(crate) async fn add_restorable(
        &self,
        walk: &mut Walk<'_, impl Collector>,
        entry: &Entry,
    ) -> Result<()> {
        let (on_damage, has_skipped) = (walk.on_damage, walk.has_skipped);
        walk.on_damage = OnDamage::Skip;
        for batch in &self.pending(&entry.id).await?.batches {
            if let Some(expired) = self.expired_snapshots(batch).await? {
                walk.add_snapshots(expired.snapshots()).await?;
            }
        }
        (walk.on_damage, walk.has_skipped) = (on_damage, has_skipped);
        Ok(())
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

    /// Has a table inspected again, once it no longer retains the state that a registration has replaced.
    pub(crate) async fn release_former_state(&self, name: &TableName) -> Result<()> {
        let release = |entry: &Entry| {
            entry.has_prefixes_to_release(self.now_ms()).then(|| Entry {
                marks_from_ms: Some(entry.marks_from_ms()),
                keeps_orphans_until_ms: None,
                summary: None,
                ..entry.clone()
            })
        };
        self.amend(name, release).await.map(drop)
    }

    async fn complete_entry(&self, name: &TableName) -> Result<Prefixes> {
        let first = self.entry(Kind::Table, name).await?;
        let mut walk = self.adoption_walk(&first.folders);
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
            add_contents(&mut walk, &contents).await?;
            self.add_restorable(&mut walk, &seen).await?;
            // A missing manifest may be put back, and name what the table had adopted.
            let keeps_prefixes = walk.has_skipped || seen.retains_former_state(self.now_ms());
            for prefix in seen.adopted.as_slice().iter().filter(|_| keeps_prefixes) {
                walk.collector.prefixes.insert(prefix);
            }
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

async fn add_contents(walk: &mut Walk<'_, Adopted>, contents: &Contents) -> Result<()> {
    walk.on_damage = OnDamage::for_adoption(contents.skips_unreadable());
    walk.add_snapshots(&contents.snapshots).await?;
    match walk.collector.is_complete() || contents.skips_unreadable() {
        true => Ok(()),
        false => Err(invalid(format!(
            "It has adopted files in more than {BUCKETS_MAX} buckets. Rewrite some with a query engine, and expire their snapshots."
        ))),
    }
}
