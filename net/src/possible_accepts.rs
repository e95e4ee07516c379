//! Counts the drives that may have accepted the record of one write. If they are too few for any proposer
//! to adopt it, the write is not done, even when its slot can no longer be read.

use basalt_engine::request::{Refusal, Reply, Request, SetMap};
use basalt_engine::units::{DriveIndex, Epoch, OperationId};

use crate::exchange::{Exchange, Step};
use crate::quorum::Quorums;

pub struct PossibleAccepts {
    operation: OperationId,
    /// The epoch and generation of the map under which the write began.
    began: (Epoch, u32),
    /// The number of accept requests that were not refused: at ballot 0, and at classic ballots.
    unrefused: [usize; 2],
    /// The index in `unrefused` of the requests in flight, if they propose this record.
    present: Option<usize>,
    /// Whether a drive has refused a request because of another proposer.
    pub has_raced: bool,
}

/// Accept requests of an attempt that has ended, whose replies may still arrive.
#[derive(Clone, Copy)]
pub struct EndedRound(usize);

impl PossibleAccepts {
    pub fn new(operation: OperationId, epoch: Epoch, generation: u32) -> Self {
        let began = (epoch, generation);
        Self { operation, began, unrefused: [0; 2], present: None, has_raced: false }
    }

    /// `None` unless the last requests proposed the record.
    pub fn end_round(&mut self) -> Option<EndedRound> {
        self.present.take().map(EndedRound)
    }

    pub fn note_late_reply(&mut self, round: EndedRound, reply: &Reply) {
        self.unrefused[round.0] -= usize::from(matches!(reply, Reply::Refused { .. }));
    }

    /// Whether the record may have been decided, under `map` or an earlier one.
    pub fn may_be_chosen(&self, quorums: Quorums, map: &SetMap) -> bool {
        // A proposer adopts a ballot 0 record only if its holders plus the drives that have not
        // promised reach F. A proposer has W promises, at least R of them from voting drives.
        let promises = if self.has_only_turned(map) { quorums.accept } else { quorums.read };
        let [fast, classic] = self.unrefused;
        classic > 0 || (fast > 0 && fast + (quorums.drives - promises) >= quorums.chosen_fast)
    }

    fn note<O>(&mut self, step: Step<O>) -> Step<O> {
        if let Step::Send(requests) = &step {
            self.present = match requests.first() {
                Some((_, Request::Accept { record, ballot, .. }))
                    if record.operation() == self.operation =>
                {
                    Some(usize::from(!ballot.is_fast()))
                }
                _ => None,
            };
            if let Some(kind) = self.present {
                self.unrefused[kind] += requests.len();
            }
        }
        step
    }

    /// Whether every map since the write began was part of a generation change, and all drives
    /// vote.
    fn has_only_turned(&self, map: &SetMap) -> bool {
        let (epoch, generation) = self.began;
        map.epoch.0 - epoch.0 == u64::from(map.generation.saturating_sub(generation))
            && map.drives.iter().all(|member| member.voting)
    }
}

/// Wraps a state machine and counts its accept requests and their refusals.
pub struct CountedMachine<'a, E>(pub &'a mut E, pub &'a mut PossibleAccepts);

impl<E: Exchange> Exchange for CountedMachine<'_, E> {
    type Outcome = E::Outcome;

    fn start(&mut self) -> Step<E::Outcome> {
        self.1.note(self.0.start())
    }

    fn on_reply(&mut self, drive: DriveIndex, reply: Reply) -> Step<E::Outcome> {
        if let (Some(kind), Reply::Refused { .. }) = (self.1.present, &reply) {
            self.1.unrefused[kind] -= 1;
        }
        if let Reply::Refused { refusal, .. } = &reply {
            self.1.has_raced |=
                matches!(refusal, Refusal::Promised(_) | Refusal::Taken | Refusal::Passed(..));
        }
        self.1.note(self.0.on_reply(drive, reply))
    }

    fn on_deadline(&mut self) -> Step<E::Outcome> {
        self.1.note(self.0.on_deadline())
    }

    fn on_payload(&mut self, within_reach: bool) -> Step<E::Outcome> {
        self.1.note(self.0.on_payload(within_reach))
    }

    fn retry(&mut self) -> Step<E::Outcome> {
        self.1.note(self.0.retry())
    }
}
