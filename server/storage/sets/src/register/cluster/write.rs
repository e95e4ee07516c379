//! Changes one cluster record, by ballots that read, promise and accept on all members.
//!
//! Invariant: a ballot reads all its copies before it writes any, and each of its writes replaces
//! exactly the copy that it last read or wrote on that set.

use std::time::Duration;

use basalt_engine::backoff::{Backoff, full_jitter};
use basalt_engine::seam::{Clock, Moment, Random, Spawn};
use basalt_engine::units::{Key, OperationId, SetIndex};
use basalt_net::cross_set::{Ballot, Change, Copies, CopyState, Expected, Members, Verdict};
use basalt_net::effect::Effect;
use futures_channel::oneshot;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;

use super::ClusterRecords;
use super::copy::{Content, SetCopy, change_id, states};
use super::gather::{Gathered, Targets};
use crate::api::Condition;
use crate::error::{Error, Result};

/// A writer that keeps conflicting with other ballots gives up after this long.
const CONTENTION_MAX: Duration = Duration::from_secs(20);
/// The upper bound of the random pause between attempts.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(200));
/// How long another writer's ballot may run before it counts as abandoned.
const BALLOT_MAX: Duration = Duration::from_secs(1);
/// How many attempts may fail for another reason than contention.
const FAILURES_MAX: u32 = 3;
/// The error for a change whose outcome can no longer be determined because of later changes.
const UNKNOWN: Error = Error::Unknown { set: SetIndex(0), is_full: false };

/// The result of a successful write.
#[derive(Clone, Copy, Debug)]
pub struct Stored {
    /// Whether every member stored the value.
    pub is_everywhere: bool,
}

/// The copies that a ballot has written: for each set, the operation id of the new copy.
pub(super) type Written = Vec<(SetIndex, OperationId)>;

enum Goal {
    Change(Change, Option<Content>),
    /// Ensure that a write quorum has the current value.
    Complete,
    /// Ensure that every writable member has the current value.
    Repair,
}

struct Writer {
    records: ClusterRecords,
    key: Key,
    goal: Goal,
    own_ballot: Ballot,
    /// Another writer's unfinished ballot, and when this writer first saw it.
    awaited: Option<(Ballot, Moment)>,
}

impl ClusterRecords {
    /// Stores or deletes a value. Fails with [`Error::Conflict`] if `expected` does not hold.
    pub fn write(
        &self,
        key: &Key,
        expected: Expected,
        content: Option<Content>,
    ) -> LocalBoxFuture<'static, Result<Stored>> {
        let id = content.as_ref().map(|content| change_id(content.version));
        let id = id.unwrap_or_else(|| self.runtime().random_u64());
        self.spawn_writer(key, Goal::Change(Change::new(id, expected, content.is_some()), content))
    }

    /// Finishes an interrupted change, so that the current value counts as acknowledged.
    pub fn complete(&self, key: &Key) -> LocalBoxFuture<'static, Result<Stored>> {
        self.spawn_writer(key, Goal::Complete)
    }

    /// Writes the current value to all members again.
    pub(super) fn repair(&self, key: &Key) -> LocalBoxFuture<'static, Result<Stored>> {
        self.spawn_writer(key, Goal::Repair)
    }

    /// Runs the writer in its own task, so that it finishes even if the caller is dropped.
    fn spawn_writer(&self, key: &Key, goal: Goal) -> LocalBoxFuture<'static, Result<Stored>> {
        let (records, key, own_ballot) = (self.clone(), key.clone(), Ballot::default());
        let writer = Writer { records, key, goal, own_ballot, awaited: None };
        let (sender, receiver) = oneshot::channel();
        self.runtime().spawn(async move { drop(sender.send(writer.run().await)) });
        receiver.map(|result| result.unwrap_or(Err(UNKNOWN))).boxed_local()
    }

    pub(super) fn next_ballot(&self, copies: &Copies<'_>) -> Ballot {
        copies.next_ballot(self.runtime().random_u64(), self.runtime().wall().0)
    }

    /// Reads the copies of all members, waiting for a quorum of writable ones.
    pub async fn read_all(&self, key: &Key, members: Members) -> Gathered<SetCopy> {
        let suffice = |copies: &[SetCopy]| self.is_write_quorum(members, self.writable(copies));
        let query = |set| self.read_copy_to_write(set, key);
        let mut gathered = self.gather(self.all_members(members), &query, &suffice).await;
        let read_only =
            gathered.replies.iter().filter_map(|copy| self.require_writable(copy).err());
        gathered.errors.extend(read_only);
        gathered
    }

    fn writable(&self, copies: &[SetCopy]) -> impl Iterator<Item = SetIndex> + Clone {
        copies.iter().filter(|copy| self.require_writable(copy).is_ok()).map(|copy| copy.set)
    }

    /// Stores the promise in each of the copies, next to its value.
    pub fn promise<'a>(
        &'a self,
        key: &'a Key,
        ballot: Ballot,
        copies: &'a [(&SetCopy, Result<Option<Content>>)],
    ) -> LocalBoxFuture<'a, Result<Written>> {
        let query = move |set| -> LocalBoxFuture<'a, _> {
            Box::pin(async move {
                let (copy, content) =
                    copies.iter().find(|(copy, _)| copy.set == set).expect("the set was read");
                self.require_writable(copy)?;
                let (state, content) = (copy.state.promising(ballot), content.clone()?);
                Ok((set, self.swap_copy(key, copy, &state, content.as_ref()).await?))
            })
        };
        let targets = Targets::all(copies.iter().map(|(copy, _)| copy.set));
        Box::pin(async move { self.on_write_quorum(ballot.members, targets, &query).await })
    }

    /// Replaces the copies that the ballot has `written`.
    pub fn accept<'a>(
        &'a self,
        key: &'a Key,
        written: &'a Written,
        state: &'a CopyState,
        content: Option<&'a Content>,
    ) -> LocalBoxFuture<'a, Result<Written>> {
        let query = move |set| -> LocalBoxFuture<'a, _> {
            Box::pin(async move {
                let copy = self.read_own_copy(set, key, written).await?;
                Ok((set, self.swap_copy(key, &copy, state, content).await?))
            })
        };
        let targets = Targets::all(written.iter().map(|(set, _)| *set));
        Box::pin(async move { self.on_write_quorum(state.promised.members, targets, &query).await })
    }

    /// Fails unless the set still has the copy that the ballot has `written`.
    pub(super) async fn read_own_copy(
        &self,
        set: SetIndex,
        key: &Key,
        written: &Written,
    ) -> Result<SetCopy> {
        let copy = self.read_copy_to_write(set, key).await?;
        let is_own =
            copy.read.live().is_some_and(|record| written.contains(&(set, record.operation())));
        if is_own { Ok(copy) } else { Err(Error::PreconditionFailed) }
    }

    async fn on_write_quorum<'a>(
        &self,
        members: Members,
        targets: Targets,
        write: &dyn Fn(SetIndex) -> LocalBoxFuture<'a, Result<(SetIndex, OperationId)>>,
    ) -> Result<Written> {
        let suffice = |written: &[(SetIndex, OperationId)]| {
            self.is_write_quorum(members, written.iter().map(|(set, _)| *set))
        };
        let mut gathered = self.gather(targets, write, &suffice).await;
        gathered.errors.sort_by_key(|error| !is_contention(error));
        if suffice(&gathered.replies) { Ok(gathered.replies) } else { Err(gathered.error()) }
    }
}

/// Whether another writer has changed the copy.
pub(super) fn is_contention(error: &Error) -> bool {
    matches!(error, Error::PreconditionFailed | Error::NoSuchKey | Error::Busy)
}

/// The end of one attempt. An attempt that returns an error is repeated.
enum Attempt {
    Finished(Result<Stored>),
    /// Too few sets are writable.
    NoQuorum(Error),
    MembersChanged,
}

impl Writer {
    async fn run(mut self) -> Result<Stored> {
        let runtime = self.records.runtime().clone();
        let deadline = runtime.now().plus(CONTENTION_MAX);
        let (mut backoff, mut failures) = (Duration::ZERO, 0);
        let error = loop {
            let began = runtime.now();
            let error = match self.attempt().await {
                Ok(Attempt::Finished(result)) => return result,
                Ok(Attempt::MembersChanged) => continue,
                Ok(Attempt::NoQuorum(error)) => break error,
                // The drives refuse the settings of a deleted bucket.
                Err(Error::NoSuchBucket) => return Err(Error::NoSuchBucket),
                Err(error) if is_contention(&error) => Error::Busy,
                Err(error) => {
                    failures += 1;
                    error
                }
            };
            // Retry soon. The record keeps a short history of change ids, from which this writer
            // learns whether its proposal was applied, and later changes push entries out of it.
            if self.has_proposed() {
                backoff = Duration::ZERO;
            }
            backoff = BACKOFF.after(backoff).max(runtime.now().since(began)).min(BACKOFF.max);
            runtime.sleep(full_jitter(backoff, runtime.random_u64())).await;
            if failures == FAILURES_MAX || runtime.now() >= deadline {
                break error;
            }
        };
        let effect = if self.has_proposed() { Effect::Unknown } else { Effect::NotDone };
        Err(error.reported(effect, SetIndex(0)))
    }

    fn has_proposed(&self) -> bool {
        matches!(&self.goal, Goal::Change(change, _) if change.was_proposed())
    }

    fn verdict(&self, adopted: &CopyState) -> Verdict {
        match &self.goal {
            Goal::Change(change, _) => change.verdict(&adopted.history),
            Goal::Complete | Goal::Repair => Verdict::Applied,
        }
    }

    async fn attempt(&mut self) -> Result<Attempt> {
        let members = self.records.members().await?;
        let gathered = self.records.read_all(&self.key, members).await;
        let copies = &gathered.replies;
        if !self.records.is_valid(members, copies).await? {
            return Ok(Attempt::MembersChanged);
        }
        let states = states(self.records.sets(), members, copies);
        let verdict = match &mut self.goal {
            Goal::Change(change, _) => {
                change.observe(&states);
                change.verdict_without_ballot(&states)
            }
            Goal::Complete => states.is_complete().then_some(Verdict::Applied),
            Goal::Repair => None,
        };
        if let Some((verdict, newest)) = verdict.zip(states.newest()) {
            let holders = copies.iter().filter(|copy| copy.state.accepted == newest.accepted);
            return Ok(finished(verdict, members, holders.count()));
        }
        if !self.records.is_write_quorum(members, self.records.writable(copies)) {
            return Ok(Attempt::NoQuorum(gathered.error()));
        }
        if members.is_plain() {
            return self.write_to_sole_member(members, &copies[0]).await;
        }
        if states.unfinished_ballot().is_some_and(|ballot| self.waits_for(ballot)) {
            return Err(Error::Busy);
        }
        self.own_ballot = self.records.next_ballot(&states);
        self.run_ballot(self.own_ballot, copies).await
    }

    /// Whether to wait for an unfinished `ballot`. Writers that always pre-empted each other's
    /// ballots would make no progress.
    fn waits_for(&mut self, ballot: Ballot) -> bool {
        let now = self.records.runtime().now();
        self.awaited.take_if(|(awaited, _)| *awaited != ballot);
        let (_, since) = *self.awaited.get_or_insert((ballot, now));
        ballot != self.own_ballot && now.since(since) < BALLOT_MAX
    }

    async fn run_ballot(&mut self, ballot: Ballot, copies: &[SetCopy]) -> Result<Attempt> {
        let mut loaded = self.records.load_contents(&self.key, copies).await;
        // An unreadable value must not prevent its own replacement.
        if matches!(&self.goal, Goal::Change(change, _) if change.expected == Expected::Anything && !change.was_proposed())
        {
            for (copy, content) in &mut loaded {
                if matches!(content, Err(Error::Unreadable { .. })) {
                    *content = Ok(copy.record().map(Content::lost));
                }
            }
        }
        let promised = self.records.promise(&self.key, ballot, &loaded).await?;
        // Adopt a value only from the sets that promised: the promise proves that their copies were
        // still current when all had been read.
        loaded.retain(|(copy, _)| promised.iter().any(|(set, _)| *set == copy.set));
        let newest = loaded.into_iter().max_by_key(|(copy, _)| copy.state.accepted);
        let (adopted, content) = newest.expect("a quorum promised");
        let verdict = self.verdict(&adopted.state);
        let Self { records, key, goal, .. } = self;
        let (history, content) = match (goal, verdict) {
            (Goal::Change(change, own), Verdict::Apply) => {
                (change.propose(ballot, &adopted.state.history), own.clone())
            }
            _ => (adopted.state.history.clone(), content?),
        };
        let state = CopyState::accepted(ballot, history);
        let accepted = records.accept(key, &promised, &state, content.as_ref()).await?;
        Ok(match records.is_valid(ballot.members, &[]).await? {
            true => finished(verdict, ballot.members, accepted.len()),
            false => Attempt::MembersChanged,
        })
    }

    async fn write_to_sole_member(
        &mut self,
        members: Members,
        before: &SetCopy,
    ) -> Result<Attempt> {
        let done = finished(Verdict::Applied, members, 1);
        let Self { records, key, goal: Goal::Change(change, content), .. } = self else {
            return Ok(done);
        };
        // An earlier attempt wrote the value and then saw the membership change. There is still
        // only one member, so that write is complete.
        if change.was_proposed() {
            return Ok(done);
        }
        // With more sets, a copy with ballots may appear at any moment, and must not be
        // overwritten.
        let condition = match change.expected == Expected::Anything && records.sets().count() == 1 {
            true => Condition::None,
            false => before.unchanged(),
        };
        match records.write_plain(key, before, condition, content.as_ref()).await {
            Err(error @ (Error::PreconditionFailed | Error::NoSuchKey)) => return Err(error),
            Err(error) => return Ok(Attempt::Finished(Err(error))),
            Ok(()) if before.state.history.is_live => return Ok(done),
            Ok(()) => {}
        }
        // This write created the record. If sets were added meanwhile, the pass that copies records
        // to them may have missed the key, so the write must be repeated under the new membership.
        change.note_created_plain();
        Ok(if self.records.is_valid(members, &[]).await? { done } else { Attempt::MembersChanged })
    }
}

fn finished(verdict: Verdict, members: Members, holders: usize) -> Attempt {
    Attempt::Finished(match verdict {
        Verdict::Apply | Verdict::Applied => {
            Ok(Stored { is_everywhere: holders == usize::from(members.count()) })
        }
        Verdict::Refused => Err(Error::Conflict),
        Verdict::Unknown => Err(UNKNOWN),
    })
}
