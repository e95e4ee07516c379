//! The interface between a pure state machine of the slot protocol and its driver: the server, the
//! simulation or the model checker.
//!
//! The machine returns the requests to send. The driver feeds it their replies one by one and
//! reports timeouts. Replies to an earlier round are dropped and never reach the machine.

use std::hash::Hasher;

use basalt_engine::record::Record;
use basalt_engine::request::{Reply, Request};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::DriveIndex;

/// What the driver of a machine does next.
#[derive(Debug)]
pub enum Step<T> {
    /// Send these requests and wait. Replies to earlier requests are dropped.
    Send(Vec<(DriveIndex, Request)>),
    /// Like `Send`, but to a subset of the suitable drives. Use a short deadline, after which the
    /// machine asks the others too.
    SendSome(Vec<(DriveIndex, Request)>),
    /// Send these requests and wait. Replies to earlier requests are still delivered.
    SendMore(Vec<(DriveIndex, Request)>),
    /// Like `SendMore`, but the machine can continue without the replies if the drives are hung.
    SendOptional(Vec<(DriveIndex, Request)>),
    /// Another writer's staged record may have been chosen. Check whether k shards of each of its
    /// payloads are reachable, and report that with [`Exchange::on_payload`], or call
    /// [`Exchange::retry`].
    CheckPayload(Record),
    /// A drive has promised a higher ballot. Back off for a random time, then call
    /// [`Exchange::retry`].
    Pause,
    /// Wait for the next reply, or for the deadline.
    Wait,
    /// Like `Wait`, but with a short deadline, because the machine already knows enough to
    /// continue.
    Linger,
    /// Like `Wait`, until these drives count as hung. The machine can continue without them, but
    /// with less redundancy.
    WaitUnlessHung(DriveSet),
    Done(T),
}

pub trait Exchange {
    type Outcome;

    fn start(&mut self) -> Step<Self::Outcome>;
    fn on_reply(&mut self, drive: DriveIndex, reply: Reply) -> Step<Self::Outcome>;
    /// The deadline has passed, or no more replies can arrive.
    fn on_deadline(&mut self) -> Step<Self::Outcome>;
    fn on_payload(&mut self, within_reach: bool) -> Step<Self::Outcome>;
    fn retry(&mut self) -> Step<Self::Outcome>;
}

/// Splits a machine's state by drive, so that the model checker can merge states that differ only
/// by a permutation of drives. The parts must cover everything that later steps depend on, so
/// implementations name every field.
pub trait Parts {
    /// Hashes the state that belongs to `drive` or, for `None`, the state that belongs to no drive.
    fn hash_part(&self, drive: Option<DriveIndex>, into: &mut impl Hasher);
}

impl<T> Step<T> {
    /// Converts this into a step of an enclosing machine, which continues with `done` if this one
    /// ended.
    pub fn or_else<U>(self, done: impl FnOnce(T) -> Step<U>) -> Step<U> {
        match self {
            Self::Send(requests) => Step::Send(requests),
            Self::SendSome(requests) => Step::SendSome(requests),
            Self::SendMore(requests) => Step::SendMore(requests),
            Self::SendOptional(requests) => Step::SendOptional(requests),
            Self::CheckPayload(record) => Step::CheckPayload(record),
            Self::Pause => Step::Pause,
            Self::Wait => Step::Wait,
            Self::Linger => Step::Linger,
            Self::WaitUnlessHung(drives) => Step::WaitUnlessHung(drives),
            Self::Done(outcome) => done(outcome),
        }
    }
}
