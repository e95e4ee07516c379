//! The second step of table maintenance: deletes the marked objects whose grace period has ended.
//!
//! Invariant: an object is deleted only if the entry announced that before the metadata was read
//! which does not need it. A commit either is in that metadata, or sees the announcement and
//! [refuses the object](crate::new_files).

use super::Request;
use super::live::LiveFiles;
use crate::adopters::Adopters;
use crate::error::{ErrorKind, Result};
use crate::names::TableName;
use crate::pending::Marker;
use crate::records::Entry;
use crate::sweep::{Deleter, Owned, Sweep, Visitor};
use crate::warehouse::Warehouse;

pub(super) struct Deletion<'a, 'b> {
    pub(super) warehouse: &'a Warehouse<'a>,
    pub(super) request: Request,
    pub(super) live: &'b mut LiveFiles<'a>,
    pub(super) adopters: &'b mut Adopters<'a>,
    /// Takes the objects that stay for other tables.
    pub(super) marker: Marker<'a>,
    pub(super) deleter: Deleter,
    /// The objects that were marked up to this time are due.
    pub(super) due_ms: u64,
}

impl Deletion<'_, '_> {
    pub(super) async fn run(&mut self, name: &TableName, sweep: &Sweep<'_>) -> Result<()> {
        let (id, due_ms) = (&self.live.entry.id, self.due_ms);
        let announce = |entry: &Entry| {
            let mut entry = Some(entry).filter(|it| it.id == *id)?.clone();
            let report = entry.report.get_or_insert_default();
            (report.deleting_ms, report.has_deleted) = (report.deleting_ms.max(Some(due_ms)), true);
            Some(entry)
        };
        self.warehouse.amend(name, announce).await?;
        self.live.follow(true).await?;
        // The export may name an old metadata file.
        self.warehouse.refresh_export(&name.key()).await?;
        sweep.visit_marked(self, due_ms).await?;
        self.marker.flush().await.and(self.deleter.outcome())
    }
}

impl Visitor for Deletion<'_, '_> {
    async fn visit(&mut self, mut objects: Vec<Owned>) -> Result<()> {
        if objects.is_empty() {
            return Ok(());
        }
        self.adopters.refresh().await?;
        self.live.follow(false).await?;
        self.warehouse.check_allowed(self.request, &self.live.entry, self.live.mode).await?;
        if self.live.entry.deleting_ms() < Some(self.due_ms) {
            return Err(ErrorKind::CommitFailed.with("Another node has maintained it meanwhile."));
        }
        objects.retain(|(object, _)| !self.live.contains(&object.key));
        let adopted = Vec::from_iter(objects.extract_if(.., |(it, _)| self.adopters.keep(&it.key)));
        self.deleter.delete(self.warehouse, &objects).await?;
        for (object, _) in &adopted {
            self.marker.add(object).await?;
        }
        Ok(())
    }
}
