//! One client: runs the production state machines in sequence, as `basalt_store` does.
//!
//! A proposer crash needs no step of its own: a crashed client never acts again, which every state
//! allows. Its messages stay in flight.

use std::hash::{Hash, Hasher};

use basalt_engine::record::Record;
use basalt_engine::request::Reply;
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveIndex, Epoch, Slot};
use basalt_net::exchange::{Exchange, Parts, Step};
use basalt_net::lookup::{self, Lookup};
use basalt_net::loss::{NewestRecord, ShardCensus, SuspectedLoss};
use basalt_net::proposer::{self, Proposal, ProposalError};
use basalt_net::reader::QuorumRead;
use basalt_net::update::{self, Update};

use super::message::hasher;
use super::rules::{DRIVES_MAX, Rules, WriteCondition};

#[derive(Clone)]
pub(crate) enum Stage {
    /// The client has not started.
    Waiting,
    Looking(Lookup),
    Updating(Update<WriteCondition>),
    /// The write has succeeded, and the client waits for the remaining drives.
    Spreading(Update<WriteCondition>),
    /// Installing a map on W drives. `done` has those that confirmed it.
    Installing {
        epoch: Epoch,
        needed: usize,
        done: DriveSet,
    },
    /// Sending the head to a replacement drive.
    Teaching {
        slot: Slot,
        record: Record,
    },
    /// Asking a replacement drive whether it has the head, or a later one.
    Checking {
        slot: Slot,
    },
    /// Asking all drives for the newest record.
    Surveying(QuorumRead),
    /// Counting the remaining shards of that record.
    Counting {
        newest: NewestRecord,
        census: ShardCensus,
    },
    /// Deciding a record whose payload is lost.
    Deciding {
        newest: NewestRecord,
        proposal: Box<Proposal>,
    },
    Ended,
}

/// The phase of a drive replacement.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) enum Replacing {
    No,
    /// The map in which the replacement does not vote is being installed.
    Joining,
    /// The head is looked up and sent to the replacement.
    Filling,
    /// The map is decided once more, because a payload seems to be lost.
    Renewing,
    /// A record that declares the payload lost is being decided.
    Declaring,
    /// The head is looked up again, and the replacement has to have it.
    Comparing,
    /// The map in which it votes is being installed.
    Admitting,
}

/// The lowest slot that a read must find: the highest one decided before its first reply.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Floor {
    /// No drive has replied yet, so the read could equally have started later.
    Open,
    /// The highest slot that was decided then.
    At(Option<Slot>),
}

#[derive(Clone)]
pub(crate) struct Client {
    /// The client's index.
    pub(crate) at: u8,
    pub(crate) stage: Stage,
    pub(crate) epoch: Epoch,
    /// The number of state machines started. Each has its own classic ballots.
    pub(crate) begun: u8,
    pub(crate) floor: Floor,
    pub(crate) replacing: Replacing,
    /// The record whose payload appears to be lost.
    pub(crate) suspicion: Option<SuspectedLoss>,
}

/// The outcome of a state machine.
#[derive(Debug)]
pub(crate) enum Came {
    Lookup(lookup::Outcome),
    Update(update::Outcome),
    /// Every drive has replied, or the client has stopped waiting.
    Spread {
        everywhere: bool,
    },
    Installed(bool),
    Taught(bool),
    Checked(bool),
    /// The newest record, if all drives replied.
    Surveyed(Option<NewestRecord>),
    /// Whether too few of its shards remain, if all drives replied.
    Counted(NewestRecord, Option<bool>),
    Decided(NewestRecord, proposer::Outcome),
}

impl Came {
    /// The externally visible part of the outcome, independent of which drives took part.
    pub(crate) fn summary(&self) -> Option<String> {
        let ended = |ended: &ProposalError| match ended {
            ProposalError::OtherMap(map) => format!("OtherMap({})", map.epoch.0),
            ProposalError::NewerMapAt(_) => "NewerMapAt".to_owned(),
            other => format!("{other:?}"),
        };
        Some(match self {
            Self::Lookup(Ok(found)) => format!("{:?}", found.head),
            Self::Lookup(Err(error)) | Self::Update(update::Outcome::Ended(error)) => ended(error),
            // The write already has its outcome, whichever replies follow.
            Self::Spread { .. } => return None,
            other => format!("{other:?}"),
        })
    }
}

/// An input to a state machine.
pub(crate) enum Input {
    Start,
    Reply(DriveIndex, Reply),
    Deadline,
    Payload(bool),
    Retry,
}

fn drive_with<E: Exchange>(machine: &mut E, input: Input) -> Step<E::Outcome> {
    match input {
        Input::Start => machine.start(),
        Input::Reply(drive, reply) => machine.on_reply(drive, reply),
        Input::Deadline => machine.on_deadline(),
        Input::Payload(within_reach) => machine.on_payload(within_reach),
        Input::Retry => machine.retry(),
    }
}

impl Client {
    pub(crate) fn new(at: usize) -> Self {
        let (stage, floor, replacing) = (Stage::Waiting, Floor::At(None), Replacing::No);
        let suspicion = None;
        Self { at: at as u8, stage, epoch: Epoch(1), begun: 0, floor, replacing, suspicion }
    }

    pub(crate) fn step(&mut self, rules: &Rules, input: Input) -> Step<Came> {
        let (members, epoch) = (DriveSet::all(rules.drives), self.epoch);
        let silence_is_loss = rules.mistakes.silence_is_loss;
        match &mut self.stage {
            Stage::Looking(lookup) => {
                drive_with(lookup, input).or_else(|outcome| Step::Done(Came::Lookup(outcome)))
            }
            Stage::Updating(update) => {
                drive_with(update, input).or_else(|outcome| Step::Done(Came::Update(outcome)))
            }
            Stage::Spreading(update) => {
                match input {
                    Input::Reply(drive, reply) => {
                        update.on_reply(drive, reply);
                    }
                    _ => return Step::Done(Came::Spread { everywhere: false }),
                }
                match update.everywhere() {
                    true => Step::Done(Came::Spread { everywhere: true }),
                    false => Step::Wait,
                }
            }
            Stage::Installing { needed, done, .. } => match input {
                Input::Reply(drive, reply) => {
                    if matches!(reply, Reply::Done) {
                        done.insert(drive);
                    }
                    let enough = done.len() >= *needed;
                    if enough { Step::Done(Came::Installed(true)) } else { Step::Wait }
                }
                _ => Step::Done(Came::Installed(false)),
            },
            Stage::Teaching { .. } => {
                let taught = matches!(input, Input::Reply(_, Reply::Accepted { has_shards: true }));
                Step::Done(Came::Taught(taught))
            }
            Stage::Checking { slot } => {
                let Input::Reply(_, Reply::Digest(digest)) = input else {
                    return Step::Done(Came::Checked(false));
                };
                let has = digest.slots.iter().any(|held| {
                    held.certified && held.slot >= *slot && (held.slot > *slot || held.has_shards)
                });
                Step::Done(Came::Checked(has))
            }
            Stage::Surveying(reading) => match input {
                Input::Reply(drive, Reply::Digest(digest)) => {
                    reading.add(drive, digest);
                    match reading.answered() == members {
                        true => {
                            Step::Done(Came::Surveyed(NewestRecord::of(reading, members, epoch)))
                        }
                        false => Step::Wait,
                    }
                }
                Input::Deadline => {
                    let heard = if silence_is_loss { reading.answered() } else { members };
                    Step::Done(Came::Surveyed(NewestRecord::of(reading, heard, epoch)))
                }
                _ => Step::Done(Came::Surveyed(None)),
            },
            Stage::Counting { newest, census } => {
                let heard = match input {
                    Input::Reply(drive, Reply::Holds(holds)) => {
                        census.take(drive, &holds);
                        if census.answered() != members {
                            return Step::Wait;
                        }
                        members
                    }
                    Input::Deadline if silence_is_loss => census.answered(),
                    _ => members,
                };
                Step::Done(Came::Counted(newest.clone(), census.too_few(heard)))
            }
            Stage::Deciding { newest, proposal } => drive_with(&mut **proposal, input)
                .or_else(|outcome| Step::Done(Came::Decided(newest.clone(), outcome))),
            Stage::Waiting | Stage::Ended => unreachable!("it does nothing"),
        }
    }

    pub(crate) fn doing(&self) -> &'static str {
        match self.stage {
            Stage::Waiting => "has not begun",
            Stage::Looking(_) => "looks",
            Stage::Updating(_) => "updates",
            Stage::Spreading(_) => "has written, and spreads it",
            Stage::Installing { .. } => "installs a map",
            Stage::Teaching { .. } => "teaches the replacement",
            Stage::Checking { .. } => "checks the replacement",
            Stage::Surveying(_) => "surveys the drives",
            Stage::Counting { .. } => "counts shards",
            Stage::Deciding { .. } => "decides what lost its payload",
            Stage::Ended => "has ended",
        }
    }
}

/// A client with the hashes of its state: one for the drive-independent part, and one per drive.
pub(crate) struct Kept {
    pub(crate) client: Client,
    pub(crate) common: u64,
    pub(crate) parts: [u64; DRIVES_MAX],
}

impl Kept {
    pub(crate) fn new(client: Client, drives: usize) -> Self {
        let hash = |drive: Option<DriveIndex>| {
            let mut into = hasher();
            client.hash_part(drive, &mut into);
            into.finish()
        };
        let mut parts = [0; DRIVES_MAX];
        for drive in DriveSet::all(drives).iter() {
            parts[usize::from(drive.0)] = hash(Some(drive));
        }
        let common = hash(None);
        Self { client, common, parts }
    }
}

impl Parts for Client {
    fn hash_part(&self, drive: Option<DriveIndex>, into: &mut impl Hasher) {
        let Self { at, stage, epoch, begun, floor, replacing, suspicion } = self;
        std::mem::discriminant(stage).hash(into);
        match stage {
            Stage::Waiting | Stage::Ended => {}
            Stage::Looking(lookup) => lookup.hash_part(drive, into),
            Stage::Updating(update) => update.hash_part(drive, into),
            Stage::Spreading(update) => update.hash_part(drive, into),
            Stage::Installing { epoch, needed, done } => match drive {
                Some(drive) => done.contains(drive).hash(into),
                None => (epoch, needed).hash(into),
            },
            Stage::Teaching { slot, record } => (slot, record).hash(into),
            Stage::Checking { slot } => slot.hash(into),
            Stage::Surveying(reading) => reading.hash_part(drive, into),
            Stage::Counting { newest, census } => {
                newest.hash(into);
                census.hash_part(drive, into);
            }
            Stage::Deciding { newest, proposal } => {
                newest.hash(into);
                proposal.hash_part(drive, into);
            }
        }
        // The state of a finished client no longer matters.
        if drive.is_none() && !matches!(stage, Stage::Ended) {
            (at, epoch, begun, floor, replacing, suspicion).hash(into);
        }
    }
}
