//! Protects a staged payload until its record is decided. Until then only its writer knows that it
//! is needed.
//!
//! Drives report such a payload as an orphan, and it is eventually freed. But the writer may only
//! be stalled. It would then decide a record whose payload is gone, hiding the previous version.
//! Two rules prevent this:
//!
//! - Orphan collection first renews the set's map. A record proposed earlier is then either
//!   rejected or reported by some drive.
//! - If the map has changed since before staging, the writer proposes only after enough drives
//!   confirm that they hold the payload and will keep it for now.

use basalt_engine::record::Layout;
use basalt_engine::units::{Epoch, Key, SetIndex};

/// The staged payloads of a write whose record is undecided.
pub(crate) struct UncommittedPayloads {
    layouts: Vec<Layout>,
    /// Under this map it is there.
    epoch: Option<Epoch>,
    /// The overflow record that keeps the payload, if that is on another set.
    overflow: Option<(SetIndex, Key)>,
}

impl UncommittedPayloads {
    /// Payload that was staged after the map of `epoch` was seen.
    pub(crate) fn new(layouts: Vec<Layout>, epoch: Option<Epoch>) -> Self {
        Self { layouts, epoch, overflow: None }
    }

    pub(crate) fn kept_by(self, overflow: Option<(SetIndex, Key)>) -> Self {
        Self { overflow, ..self }
    }

    /// The overflow record that has to be read before a proposal under the map of `epoch`.
    pub(crate) fn overflow_to_check(&self, epoch: Epoch) -> Option<&(SetIndex, Key)> {
        self.overflow.as_ref().filter(|_| self.epoch != Some(epoch))
    }

    pub(crate) fn nothing() -> Self {
        Self::new(Vec::new(), None)
    }

    /// The payloads that drives must confirm before a proposal under the map of `epoch`.
    pub(crate) fn to_confirm(&self, epoch: Epoch) -> &[Layout] {
        if self.epoch == Some(epoch) { &[] } else { &self.layouts }
    }

    pub(crate) fn note_confirmed(&mut self, epoch: Epoch) {
        self.epoch = Some(epoch);
    }
}
