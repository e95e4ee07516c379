//! The first step of table maintenance: records the objects that a table no longer needs.

use basalt_store::ListedObject;

use super::live::LiveFiles;
use crate::adopters::Adopters;
use crate::error::Result;
use crate::location::file_number;
use crate::pending::{Marker, Pending};
use crate::records::Freed;
use crate::sweep::{Owned, Ownership, Visitor};

pub(super) struct Marking<'a> {
    pub(super) live: &'a LiveFiles<'a>,
    pub(super) adopters: &'a Adopters<'a>,
    /// `None` in a dry run.
    pub(super) marker: Option<Marker<'a>>,
    /// `None` while the state that a registration has replaced is retained.
    pub(super) orphaned_before_ms: Option<u64>,
    pub(super) pending: &'a Pending,
    /// An earlier mark of a file that others keep is renewed, so that its grace period follows their use.
    pub(super) renewed_before_ms: u64,
    /// All that is unreferenced, including what earlier runs have marked.
    pub(super) unreferenced: Freed,
    /// What is unreferenced, but adopted by other tables.
    pub(super) adopted: Freed,
}

impl Marking<'_> {
    fn may_go(&self, object: &ListedObject, ownership: Ownership) -> bool {
        let is_old = Some(object.modified_ms) < self.orphaned_before_ms;
        match ownership {
            Ownership::File | Ownership::Manifest | Ownership::Marked => true,
            Ownership::Metadata { .. } if self.orphaned_before_ms.is_none() => false,
            // A commit in progress has a file with a higher number than the current one.
            Ownership::Metadata { may_be_orphan } => {
                let number = file_number(&String::from_utf8_lossy(&object.key));
                let numbers = number.zip(file_number(&self.live.entry.metadata_location));
                numbers.is_some_and(|(number, current)| number <= current)
                    || (may_be_orphan && is_old)
            }
            Ownership::PossibleOrphan => is_old,
            Ownership::DirectoryMarker => false,
        }
    }
}

impl Visitor for Marking<'_> {
    async fn visit(&mut self, objects: Vec<Owned>) -> Result<()> {
        for (object, ownership) in objects {
            if !self.may_go(&object, ownership) || self.live.contains(&object.key) {
                continue;
            }
            let is_kept = self.adopters.keep(&object.key);
            match is_kept {
                true => self.adopted += Freed::file(object.size),
                false => self.unreferenced += Freed::file(object.size),
            }
            // The files of an expiring snapshot get a new mark, even if they have one.
            let needs_mark = ownership != Ownership::Marked
                || (is_kept && self.pending.marked_ms(&object) < Some(self.renewed_before_ms));
            if let Some(marker) = self.marker.as_mut().filter(|_| needs_mark) {
                marker.add(&object).await?;
            }
        }
        Ok(())
    }
}
