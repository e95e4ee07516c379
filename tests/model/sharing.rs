//! Explores how the writers of one key share commits, with the production [`TurnQueue`].
//!
//! The rest of the model shows that a commit is atomic, so it is one step here. A write that is
//! acknowledged as replaced is linearizable if another write has committed while it was under way: it
//! takes effect just before that one. A writer may commit at any time, with or without its turn.
//! Messages are delayed, repeated and lost, tickets expire, and the queue's drive restarts.

use std::collections::BTreeSet;

use basalt_engine::seam::Moment;
use basalt_engine::turn_queue::{Grant, LEASE, TurnOutcome, TurnQueue};

use super::rules::key;

/// Whether each writer may share. The last one has a condition.
const MAY_SHARE: [bool; 3] = [true, true, false];
/// Bounds the tickets that repeated requests create.
const ENTRIES_MAX: u8 = 4;

/// A fault that the exploration must find.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Canary {
    /// A commit replaces every write that is queued when its turn ends.
    GrantCoversLaterArrivals,
    /// A restarted queue has the id of its predecessor.
    RepeatedQueueId,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Phase {
    #[default]
    NotBegun,
    /// With the latest grant, and whether another write has committed since it began.
    UnderWay(Option<Grant>, bool),
    /// With the grant that it hands back.
    Ended(Option<Grant>),
}

#[derive(Clone, Debug)]
struct World {
    queue: TurnQueue,
    phases: [Phase; MAY_SHARE.len()],
    /// The reply that is on its way to each writer.
    replies: [Option<TurnOutcome>; MAY_SHARE.len()],
    entries: u8,
    now: Moment,
    has_restarted: bool,
}

impl World {
    /// The successors by a step of `writer` or of its messages. Fails at a violation.
    fn after_step_of(&self, writer: usize, canary: Option<Canary>) -> Result<Vec<Self>, String> {
        let (mut next, ticket) = (Vec::new(), writer as u64);
        let mut step = |change: &dyn Fn(&mut Self)| {
            let mut world = self.clone();
            change(&mut world);
            next.push(world);
        };
        let phase = self.phases[writer];
        if phase != Phase::NotBegun && self.entries < ENTRIES_MAX {
            step(&|world| {
                world.queue.enter(&key(), ticket, MAY_SHARE[writer], world.now);
                world.entries += 1;
            });
        }
        match phase {
            Phase::NotBegun => step(&|world| world.phases[writer] = Phase::UnderWay(None, false)),
            Phase::UnderWay(grant, has_overlapped) => {
                if let Some((_, outcome)) = self.queue.outcomes(&key()).find(|it| it.0 == ticket) {
                    step(&|world| world.replies[writer] = Some(outcome));
                }
                match self.replies[writer] {
                    Some(TurnOutcome::Replaced) if !has_overlapped || !MAY_SHARE[writer] => {
                        return Err(format!(
                            "writer {writer} is replaced without a commit: {self:?}"
                        ));
                    }
                    Some(TurnOutcome::Turn(grant)) => {
                        step(&|world| {
                            world.phases[writer] = Phase::UnderWay(grant, has_overlapped)
                        });
                    }
                    Some(TurnOutcome::Replaced) | None => {}
                }
                // It fails, or is replaced.
                step(&|world| world.end(writer, None));
                step(&|world| world.commit(writer, grant));
            }
            Phase::Ended(grant) => {
                let is_faulty = canary == Some(Canary::GrantCoversLaterArrivals);
                let grant =
                    grant.map(|it| if is_faulty { Grant { arrivals: u64::MAX, ..it } } else { it });
                step(&|world| world.queue.leave(&key(), ticket, grant));
            }
        }
        Ok(next)
    }

    fn end(&mut self, writer: usize, grant: Option<Grant>) {
        (self.phases[writer], self.replies[writer]) = (Phase::Ended(grant), None);
    }

    fn commit(&mut self, writer: usize, grant: Option<Grant>) {
        self.end(writer, grant);
        for phase in &mut self.phases {
            if let Phase::UnderWay(_, has_overlapped) = phase {
                *has_overlapped = true;
            }
        }
    }

    fn after_fault(&self, canary: Option<Canary>) -> Option<[Self; 2]> {
        let queue = TurnQueue::new(if canary == Some(Canary::RepeatedQueueId) { 1 } else { 2 });
        let restarted = Self { queue, has_restarted: true, ..self.clone() };
        let expired = Self { now: self.now.plus(LEASE), ..self.clone() };
        (!self.has_restarted && self.now == Moment(0)).then_some([restarted, expired])
    }
}

/// Returns the number of states, and that of those in which a writer is replaced.
fn explore(canary: Option<Canary>) -> Result<(usize, usize), String> {
    let (phases, replies, entries, now, has_restarted) = Default::default();
    let first = World { queue: TurnQueue::new(1), phases, replies, entries, now, has_restarted };
    let (mut open, mut visited, mut replacing) = (vec![first], BTreeSet::new(), 0);
    while let Some(world) = open.pop() {
        if !visited.insert(basalt_engine::checksum::crc64(format!("{world:?}").as_bytes())) {
            continue;
        }
        replacing += usize::from(world.replies.contains(&Some(TurnOutcome::Replaced)));
        for writer in 0..MAY_SHARE.len() {
            open.extend(world.after_step_of(writer, canary)?);
        }
        open.extend(world.after_fault(canary).into_iter().flatten());
    }
    Ok((visited.len(), replacing))
}

#[test]
fn a_write_is_replaced_only_by_a_commit_that_it_overlaps() {
    let (states, replacing) = explore(None).unwrap_or_else(|violation| panic!("{violation}"));
    println!("{states} states, {replacing} with a replaced write");
    assert!(replacing > 0);
}

#[test]
fn the_exploration_finds_faulty_grants() {
    for canary in [Canary::GrantCoversLaterArrivals, Canary::RepeatedQueueId] {
        assert!(explore(Some(canary)).is_err());
    }
}
