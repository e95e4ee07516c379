//! Resolves a write whose record was in flight across two generation changes. Its key may have been
//! deleted and purged since, so the write must not rely on its first read. It determines its
//! outcome from a new read and from late replies to its proposals.

use basalt_engine::request::{Refusal, Reply, Request, SetMap};
use basalt_engine::units::{DriveIndex, Epoch, Key, OperationId, SetIndex};
use basalt_net::exchange::{Exchange, Step};
use basalt_net::reader::Head;
use basalt_net::update::{RereadOutcome, Update, WriteIntent};

use super::Registers;
use crate::error::Result;
use crate::sets::query::{DriveQuery, STEP_DEADLINE};

/// Counts the drives that may have accepted the record of one write.
pub(super) struct PossibleAccepts {
    operation: OperationId,
    /// The epoch and generation of the map under which the write began.
    began: (Epoch, u32),
    /// The number of accept requests that were not refused: at ballot 0, and at classic ballots.
    unrefused: [usize; 2],
    /// The index in `unrefused` of the requests in flight, if they propose this record.
    present: Option<usize>,
    /// Requests whose replies were not awaited, each with its index in `unrefused`.
    late: Vec<(usize, DriveQuery)>,
    /// Whether a drive has refused a request because of another proposer.
    pub(super) has_raced: bool,
}

impl PossibleAccepts {
    pub(super) fn new(operation: OperationId, epoch: Epoch, generation: u32) -> Self {
        let (began, late) = ((epoch, generation), Vec::new());
        Self { operation, began, unrefused: [0; 2], present: None, late, has_raced: false }
    }

    /// Keeps the unanswered requests of an attempt that has ended, so that late refusals are
    /// counted.
    pub(crate) fn keep(&mut self, asked: DriveQuery) {
        self.late.extend(self.present.take().map(|kind| (kind, asked)));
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
pub(super) struct CountedMachine<'a, E>(pub &'a mut E, pub &'a mut PossibleAccepts);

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

impl Registers {
    /// Determines the outcome of a write whose read has expired.
    pub(super) async fn resolve_expired_write<J: Fn(Option<&Head>) -> WriteIntent>(
        &self,
        set: SetIndex,
        key: &Key,
        update: &mut Update<J>,
        exposure: &mut PossibleAccepts,
    ) -> Result<RereadOutcome> {
        for (kind, mut asked) in std::mem::take(&mut exposure.late) {
            let deadline = asked.sent.plus(STEP_DEADLINE);
            while let Some((_, reply)) = self.sets().next_answer(&mut asked, deadline).await {
                exposure.unrefused[kind] -= usize::from(matches!(reply, Reply::Refused { .. }));
            }
        }
        let found = self.read_key_here(set, key).await?.found;
        // A proposer adopts a ballot 0 record only if its holders plus the drives that have not
        // promised reach F. A proposer has W promises, at least R of them from voting drives.
        let quorums = self.sets().quorums(set);
        let promises = if exposure.has_only_turned(&self.sets().map(set)) {
            quorums.accept
        } else {
            quorums.read
        };
        let [fast, classic] = exposure.unrefused;
        let is_enough = fast > 0 && fast + (quorums.drives - promises) >= quorums.chosen_fast;
        Ok(update.reread(&found, is_enough || classic > 0))
    }
}
