//! Decides what a write reports: done, not done or unknown. The code that awaits drives only gathers
//! the facts for these functions.
//!
//! Invariant (I21 of docs/internals/protocol.md): a write that is reported as not done is in no log,
//! and never will be. A failure therefore reports the write's [`Effect`] at that moment, whatever its
//! cause was.

use basalt_engine::units::{OperationId, Slot};

use crate::reader::Head;
use crate::update::{Outcome, RereadOutcome, Update, WriteIntent};

/// The known outcome of a write.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Effect {
    NotDone,
    /// It may have taken effect, or may do so later without its writer.
    Unknown,
    Done,
}

/// What a request has learned of an operation that first stores its intent, such as the completion of
/// an upload or the deletion of a bucket. Anyone who finds the intent may finish the operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Intent {
    /// The request has tried to store it, with this effect.
    Written(Effect),
    Found,
    /// The operation is back in the state from before the intent.
    Withdrawn,
    /// The operation and its result are stored. Only cleaning up remains.
    Fulfilled,
}

impl Effect {
    /// The effect of a run of `update` that ended with `outcome`.
    pub fn of_update<J: Fn(Option<&Head>) -> WriteIntent>(
        update: &Update<J>,
        outcome: &Outcome,
    ) -> Self {
        match outcome {
            Outcome::Written(_) => Self::Done,
            Outcome::Ended(_) if update.may_be_accepted() => Self::Unknown,
            Outcome::Ended(_) | Outcome::Refused(_) | Outcome::Nothing | Outcome::Busy => {
                Self::NotDone
            }
        }
    }

    /// The effect of an interrupted write that has read its key again.
    pub fn of_reread(outcome: RereadOutcome) -> Self {
        match outcome {
            RereadOutcome::NotWritten => Self::NotDone,
            RereadOutcome::GoesOn | RereadOutcome::Unknown => Self::Unknown,
            RereadOutcome::NothingToDo => Self::Done,
        }
    }

    /// The effect of `operation`, which was proposed in `slot` of a log that has since moved to another
    /// set. `head` is the new log's head, and `last_moved` the old log's last head, if that is known.
    pub fn of_moved_log(
        (slot, operation): (Slot, OperationId),
        head: &Head,
        last_moved: Option<&Head>,
    ) -> Self {
        // The old log proves nothing for a key's first slot: the new set may have started a log of
        // its own without taking that one over.
        let last_moved = last_moved.filter(|_| slot.sequence > 1);
        match [Some(head), last_moved].into_iter().flatten().find(|(at, _)| *at <= slot) {
            Some((_, record)) if record.operation() == operation => Self::Done,
            Some(_) => Self::NotDone,
            None => Self::Unknown,
        }
    }

    /// The effect of a record that is decided, although drives have reported too few of its shards.
    /// They may have freed them, because a later write has replaced it.
    pub fn of_decided(has_enough_shards: bool, is_replaced: bool) -> Self {
        if has_enough_shards || is_replaced { Self::Done } else { Self::Unknown }
    }

    /// The effect of a request after another attempt. A failed attempt says nothing about earlier ones.
    #[must_use]
    pub fn and(self, attempt: Self) -> Self {
        self.max(attempt)
    }

    #[must_use]
    pub fn after(self, intent: Intent) -> Self {
        match (self, intent) {
            (Self::Done, _) | (_, Intent::Fulfilled) => Self::Done,
            (_, Intent::Written(Self::NotDone)) => self,
            (_, Intent::Written(_) | Intent::Found) => Self::Unknown,
            (_, Intent::Withdrawn) => Self::NotDone,
        }
    }
}

#[cfg(test)]
mod tests {
    use basalt_engine::generation::bridge;

    use super::*;

    fn head(sequence: u64, operation: u128) -> Head {
        let slot = Slot { generation: 1, sequence: sequence as _ };
        (slot, bridge(OperationId(operation << 64), slot, None))
    }

    #[test]
    fn the_outcome_of_a_moved_write_is_known_only_from_a_head_not_past_its_slot() {
        let effect = |sequence, new: Head, old: Option<Head>| {
            let (slot, own) = head(sequence, 1);
            Effect::of_moved_log((slot, own.operation()), &new, old.as_ref())
        };
        assert_eq!(effect(2, head(2, 1), None), Effect::Done);
        assert_eq!(effect(2, head(2, 7), None), Effect::NotDone);
        assert_eq!(effect(2, head(1, 7), None), Effect::NotDone);
        assert_eq!(effect(2, head(3, 7), None), Effect::Unknown);
        assert_eq!(effect(2, head(3, 7), Some(head(2, 1))), Effect::Done);
        assert_eq!(effect(2, head(3, 7), Some(head(1, 8))), Effect::NotDone);
        assert_eq!(effect(2, head(4, 7), Some(head(3, 8))), Effect::Unknown);
        assert_eq!(effect(1, head(2, 7), Some(head(1, 8))), Effect::Unknown);
    }
}
