//! Lets a plain GET, HEAD or LIST show an interrupted write whose slot cannot be decided, such as
//! without a write quorum. The write may have been acknowledged, so it must not be skipped.
//!
//! Invariant: nothing is written on the basis of such a read. The request first runs like any
//! other. Only after it has failed is it repeated, on a handle that cannot write objects.

use basalt_engine::record::Kind;
use basalt_engine::units::{Key, Keyspace, SetIndex};
use basalt_net::lookup::Lookup;
use basalt_net::proposer::ProposalError;

use super::Registers;
use super::head::KeyRead;
use crate::error::{Error, Result};
use crate::handle::{Handle, ReadMode};

const ACTION: &str = "decide an interrupted write";

impl<S> Handle<S> {
    /// The handle with which a plain read is repeated after `error`, if that can help.
    pub fn tentative_after(&self, error: &Error) -> Option<Self> {
        let may_help =
            matches!(error, Error::Unavailable { action: ACTION, .. } | Error::Unreadable { .. });
        (may_help && self.read_mode() == ReadMode::Plain)
            .then(|| self.with_read_mode(ReadMode::Tentative))
    }
}

impl Registers {
    /// Whether a head of `key` that this handle has read may be undecided.
    pub(super) fn is_tentative(&self, key: &Key) -> bool {
        self.read_mode() == ReadMode::Tentative && key.space() != Keyspace::System
    }

    /// Every proposal, and every copy of a record, passes this check.
    pub(super) fn require_decided_reads(&self, set: SetIndex, key: &Key) -> Result<()> {
        match self.is_tentative(key) {
            true => Err(Error::Unavailable { set, action: ACTION, short_by: 1 }),
            false => Ok(()),
        }
    }

    /// The result of a lookup that has `ended` at an interrupted write; `None` for any other end.
    pub(super) fn read_interrupted(
        &self,
        set: SetIndex,
        lookup: &Lookup,
        ended: &ProposalError,
    ) -> Option<Result<KeyRead>> {
        let is_stuck = matches!(ended, ProposalError::Short(_) | ProposalError::PayloadOutOfReach);
        let head = lookup.reading().tentative_head().filter(|_| is_stuck)?;
        Some(match self.is_tentative(lookup.key()) && head.1.kind() != Kind::Moved {
            true => Ok(KeyRead::of_head(head)),
            false => Err(self.sets().error_of(set, ended.clone(), ACTION)),
        })
    }
}
