//! Recovers one slot for a caller with no record of its own: decides any record that may have been
//! chosen, and learns the winner. It proposes only records that a drive currently holds, so the age
//! of the caller's read does not matter.

use basalt_engine::generation::is_bridge;
use basalt_engine::record::Record;
use basalt_engine::request::Certificate;
use basalt_engine::units::{Key, OperationId, SetIndex, Slot};
use basalt_net::proposer::{Proposal, ProposalError};

use super::Registers;
use crate::error::{Error, Result};
use crate::sets::maps::MAPS_MAX;
use crate::sets::query::Waiter;

/// The winner of a slot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Winner {
    Is(OperationId),
    /// No record was chosen in the slot, or only a bridge (a tombstone that closes a generation).
    Nobody,
    /// A later slot is decided, and no drive remembers this slot's winner.
    Forgotten,
}

impl Winner {
    fn of(record: &Record) -> Self {
        if is_bridge(record) { Self::Nobody } else { Self::Is(record.operation()) }
    }
}

impl Registers {
    /// Decides the slot if a record may have been chosen there. Returns whether it is decided now;
    /// if not, nothing was chosen in it before this call.
    pub async fn decide_slot(
        &self,
        set: SetIndex,
        key: &Key,
        slot: Slot,
        base: Option<Certificate>,
    ) -> Result<bool> {
        let (context, key) = (self.proposal_context(set, key).await?, key.clone());
        let mut proposal = Proposal::new(context, key.clone(), slot, base, None, false);
        let (outcome, _) = self.sets().run(set, Waiter::Upkeep, &mut proposal).await;
        match outcome {
            Ok(()) => {
                let certificate = proposal.certificate().expect("it is decided");
                self.sets().certify(set, &key, certificate, false).await;
                Ok(true)
            }
            Err(ProposalError::Passed(..)) => Ok(true),
            Err(ProposalError::Nothing) => {
                if let Some(requests) = proposal.abandonment() {
                    drop(self.sets().mailbox().send(set, requests));
                }
                Ok(false)
            }
            Err(ProposalError::Outbid) => Err(Error::Busy),
            Err(ended) => self
                .sets()
                .take_newer_map(set, ended, "decide a pending version")
                .await
                .map(|()| true),
        }
    }

    /// Decides the slot for `operation` although its payload is lost, if it may have been chosen.
    pub async fn decide_without_payload(
        &self,
        set: SetIndex,
        key: &Key,
        slot: Slot,
        base: Option<Certificate>,
        operation: OperationId,
    ) -> Result<()> {
        let context = self.proposal_context(set, key).await?;
        let proposal = Proposal::new(context, key.clone(), slot, base, None, false);
        let mut proposal = proposal.despite_loss(operation);
        let (outcome, _) = self.sets().run(set, Waiter::Upkeep, &mut proposal).await;
        match outcome {
            Ok(()) => {
                let certificate = proposal.certificate().expect("it is decided");
                self.sets().certify(set, key, certificate, false).await;
                Ok(())
            }
            Err(ProposalError::Passed(..) | ProposalError::Nothing) => Err(Error::Busy),
            Err(ended) => Err(self.sets().error_of(set, ended, "decide a lost version")),
        }
    }

    /// The winner of `slot`, which follows `base`.
    pub async fn winner(
        &self,
        set: SetIndex,
        key: &Key,
        slot: Slot,
        base: Option<Certificate>,
    ) -> Result<Winner> {
        let mut waiter = Waiter::Upkeep;
        for _ in 0..MAPS_MAX {
            let context = self.proposal_context(set, key).await?;
            let proposal = Proposal::new(context, key.clone(), slot, base, None, false);
            let mut proposal = proposal.asking_for_winner();
            match self.sets().run(set, waiter, &mut proposal).await.0 {
                Ok(()) => {
                    let certificate = proposal.certificate().expect("it is decided");
                    self.sets().certify_in_background(set, key.clone(), certificate);
                    return Ok(Winner::of(proposal.record()));
                }
                Err(ProposalError::Passed(at, record)) if at == slot => {
                    return Ok(Winner::of(&record));
                }
                Err(ProposalError::Passed(..)) => return Ok(Winner::Forgotten),
                Err(ProposalError::Nothing) => return Ok(Winner::Nobody),
                Err(ProposalError::Short(_) | ProposalError::Unknown)
                    if waiter != Waiter::Insistent =>
                {
                    waiter = Waiter::Insistent;
                }
                Err(ended) => self.sets().take_newer_map(set, ended, "look up a version").await?,
            }
        }
        Err(Error::Busy)
    }
}
