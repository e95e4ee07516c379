//! Runs one write until its outcome is known. If it is interrupted while drives may hold its record, it
//! resumes in the same slot: on a newer map, and once with drives that may return shortly.
//!
//! [`Effect`] decides what the write reports. No error leaves this module without passing it.

use basalt_engine::units::{Key, SetIndex};
use basalt_net::effect::Effect;
use basalt_net::possible_accepts::{CountedMachine, PossibleAccepts};
use basalt_net::proposer::ProposalError;
use basalt_net::reader::Head;
use basalt_net::update::{Outcome, RereadOutcome, Update, WriteIntent};

use super::Registers;
use super::moved_write::MovedWrite;
use super::slot::Winner;
use crate::error::{Error, Result};
use crate::sets::maps::MAPS_MAX;
use crate::sets::query::{DriveQuery, Waiter};
use crate::sets::uncommitted::UncommittedPayloads;

impl Registers {
    pub(super) async fn run_write<J: Fn(Option<&Head>) -> WriteIntent>(
        &self,
        set: SetIndex,
        key: &Key,
        update: &mut Update<J>,
        uncommitted: &mut UncommittedPayloads,
    ) -> Result<(Outcome, DriveQuery)> {
        let mut effect = Effect::NotDone;
        let ran = self.run_attempts((set, key), update, uncommitted, &mut effect).await;
        ran.map_err(|error| error.reported(effect, set))
    }

    async fn run_attempts<J: Fn(Option<&Head>) -> WriteIntent>(
        &self,
        (set, key): (SetIndex, &Key),
        update: &mut Update<J>,
        uncommitted: &mut UncommittedPayloads,
        effect: &mut Effect,
    ) -> Result<(Outcome, DriveQuery)> {
        let (sets, mut waiter, mut has_waited) = (self.sets(), Waiter::Client, false);
        let mut accepts =
            PossibleAccepts::new(update.operation(), sets.epoch(set), sets.generation(set));
        let (mut late, ends) = (Vec::new(), |outcome| Ok((outcome, sets.ask(set, Vec::new()))));
        for _ in 0..MAPS_MAX {
            let epoch = sets.epoch(set);
            let ran = sets.run(set, waiter, &mut CountedMachine(update, &mut accepts)).await;
            if accepts.has_raced {
                self.note_contention(key);
            }
            *effect = Effect::of_update(update, &ran.0);
            let (ended, asked) = match ran {
                (Outcome::Ended(ended), asked) if *effect == Effect::Unknown => (ended, asked),
                ran => return Ok(ran),
            };
            late.extend(accepts.end_round().map(|round| (round, asked)));
            if update.met_full() {
                return Err(Error::Full { set });
            }
            let (slot, has_copy) = (update.proposed().0, update.has_copy());
            if ended == ProposalError::Unknown
                && update.short_of_shards().is_some()
                && self.may_acknowledge(set, key, update.proposed(), has_copy).await
            {
                return ends(Outcome::Written(slot));
            }
            // Drives that switched to a newer map meanwhile are not offline, so allow another wait.
            has_waited &= sets.epoch(set) == epoch;
            let opened = match update.met_closed() {
                true => Box::pin(self.reopen_bucket(key)).await,
                false => Err(Error::BucketClosing),
            };
            match opened {
                Ok(()) => {}
                // Nothing can be decided in a bucket after its deletion.
                Err(Error::NoSuchBucket) => {
                    *effect = Effect::NotDone;
                    return Err(Error::NoSuchBucket);
                }
                Err(error) => {
                    tracing::debug!(set = set.0, ?key, ?ended, %error, "write not decided yet");
                    Box::pin(self.recover_from(set, key, ended, &mut has_waited)).await?;
                }
            }
            let mut context = match self.proposal_context(set, key).await {
                Err(Error::Moved) => {
                    match Box::pin(self.resolve_moved_write(set, key, update.proposed(), has_copy))
                        .await?
                    {
                        MovedWrite::Resume(context) => context,
                        MovedWrite::Ended(Effect::Done) => return ends(Outcome::Written(slot)),
                        MovedWrite::Ended(known) => {
                            *effect = known;
                            return Err(Error::Moved);
                        }
                    }
                }
                context => context?,
            };
            if update.has_expired(&context) {
                let late = std::mem::take(&mut late);
                let reread = self.resolve_expired_write((set, key), update, &mut accepts, late);
                let reread = Box::pin(reread).await?;
                match Effect::of_reread(reread) {
                    Effect::NotDone => return ends(Outcome::Ended(ProposalError::OtherGeneration)),
                    Effect::Done => return ends(Outcome::Nothing),
                    Effect::Unknown if reread == RereadOutcome::GoesOn => {}
                    Effect::Unknown => break,
                }
                context = self.proposal_context(set, key).await?;
            }
            self.confirm_bucket(set, key, update.proposed().1).await?;
            let claimed = self.claim(set, (key, update.proposed().1), uncommitted, context.epoch);
            if let Err(error) = claimed.await {
                return match Box::pin(self.effect_without_payload(set, key, update)).await {
                    Effect::Done => ends(Outcome::Written(slot)),
                    Effect::NotDone => ends(Outcome::Ended(ProposalError::OtherGeneration)),
                    Effect::Unknown => Err(error),
                };
            }
            update.resume(context);
            waiter = Waiter::Insistent;
        }
        Err(Error::Busy)
    }

    /// The effect of a write that cannot resume because drives lack its payload. They free it when
    /// another proposer has decided the record and a later write has replaced it.
    async fn effect_without_payload<J: Fn(Option<&Head>) -> WriteIntent>(
        &self,
        set: SetIndex,
        key: &Key,
        update: &Update<J>,
    ) -> Effect {
        let (slot, record) = update.proposed();
        if update.short_of_shards().is_none() {
            match self.winner(set, key, slot, update.base()).await {
                Ok(Winner::Is(operation)) if operation == record.operation() => {}
                Ok(Winner::Is(_)) => return Effect::NotDone,
                Ok(Winner::Nobody | Winner::Forgotten) | Err(_) => return Effect::Unknown,
            }
        }
        Effect::of_decided(false, self.is_replaced(set, key, slot, record).await == Ok(true))
    }
}
