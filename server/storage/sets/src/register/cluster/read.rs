//! Reads one cluster record.

use basalt_engine::record::Record;
use basalt_engine::units::{Key, SetIndex};
use basalt_net::cross_set::{Ballot, CopyState, Expected, Members};
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

use super::ClusterRecords;
use super::copy::{SetCopy, states};
use super::gather::Gathered;

use crate::error::{Error, Result};

/// How many times a read restarts because the record or the membership changed meanwhile.
pub(super) const READS_MAX: usize = 16;

/// What a read does if a change was interrupted and too few sets are online to finish it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Consistency {
    /// The read fails. Work that deletes data because a record is absent needs this.
    Linearizable,
    /// The read returns a value that is no older than the last acknowledged one.
    Acknowledged,
}

impl Consistency {
    /// Whether replies from this many sets can suffice. A linearizable read needs two, because one
    /// of two sets may have been restored to a time before the record existed.
    pub(super) fn allows(self, members: Members, replies: usize) -> bool {
        self == Self::Acknowledged || replies >= usize::from(members.count().min(2))
    }
}

/// A cluster record as it was read.
pub struct RecordRead {
    copies: Vec<SetCopy>,
    /// The index of a copy that has the value.
    chosen: usize,
    pub consistency: Consistency,
}

impl RecordRead {
    pub(super) fn new(copies: &[SetCopy], state: &CopyState, consistency: Consistency) -> Self {
        let chosen = copies.iter().position(|copy| copy.state == *state);
        Self { copies: copies.to_vec(), chosen: chosen.expect("the state of a copy"), consistency }
    }

    /// The record, unless the value is absent or deleted. Its version id identifies the value.
    pub fn live(&self) -> Option<&Record> {
        self.copies[self.chosen].record()
    }

    /// The set that returned the record.
    pub(crate) fn set(&self) -> SetIndex {
        self.copies[self.chosen].set
    }

    pub(crate) fn ballot(&self) -> Ballot {
        self.copies[self.chosen].state.accepted
    }

    /// The precondition that the value has not changed.
    pub fn unchanged(&self) -> Expected {
        Expected::Value(self.copies[self.chosen].state.history.value_id())
    }

    /// Whether the record exists, or its deletion has not been purged yet.
    pub fn was_written(&self) -> bool {
        self.copies.iter().any(|copy| copy.read.head().is_some())
    }
}

impl ClusterRecords {
    pub fn read<'a>(
        &'a self,
        key: &'a Key,
        consistency: Consistency,
    ) -> LocalBoxFuture<'a, Result<RecordRead>> {
        Box::pin(async move {
            // Why an interrupted change could not be finished. The read then waits for every set,
            // because the copies that it has not seen may still prove a value.
            let mut failure: Option<Error> = None;
            for attempt in 0..READS_MAX {
                let members = self.members().await?;
                if self.sets().count() == 1 {
                    let copies = vec![self.read_copy(SetIndex(0), key).await?];
                    return Ok(RecordRead {
                        copies,
                        chosen: 0,
                        consistency: Consistency::Linearizable,
                    });
                }
                // Retries ask all members: a write quorum may have the value although the sets of
                // the first attempt did not show that.
                let targets = if attempt == 0 {
                    self.read_targets(members)
                } else {
                    self.all_members(members)
                };
                let query = |set| self.read_copy(set, key);
                let can_complete = |copies: &[SetCopy]| {
                    failure.is_none()
                        && self.is_write_quorum(members, copies.iter().map(|copy| copy.set))
                };
                let prove_value = |copies: &[SetCopy]| {
                    states(self.sets(), members, copies).current().is_some()
                        && consistency.allows(members, copies.len())
                };
                let suffice = |copies: &[SetCopy]| prove_value(copies) || can_complete(copies);
                let has_heard_all = |it: &Gathered<SetCopy>| {
                    it.replies.len() + it.errors.len() >= self.sets().member_sets(members).count()
                };
                let mut gathered = self.gather(targets, &query, &suffice).await;
                // A ballot that leaves out a slow set gives the next reader a reason for another, and
                // their load keeps sets slow. So first wait for the copies that may make it needless.
                if !prove_value(&gathered.replies) && !has_heard_all(&gathered) {
                    let targets = self.all_members(members).awaiting_slow_sets();
                    gathered = self.gather(targets, &query, &suffice).await;
                }
                let copies = &gathered.replies;
                if !self.is_valid(members, copies).await? {
                    continue;
                }
                let states = states(self.sets(), members, copies);
                if let Some(current) = states.current()
                    && Consistency::Linearizable.allows(members, copies.len())
                {
                    return Ok(RecordRead::new(copies, current, Consistency::Linearizable));
                }
                let error = match can_complete(copies) {
                    true => self.complete(key).await.err(),
                    false => failure.clone().or_else(|| Some(gathered.error())),
                };
                let Some(error) = error else { continue };
                let is_copied_once = match copies.first().filter(|_| members.is_changing()) {
                    Some(copy) => self.is_copied_once(copy.set, members).await?,
                    None => false,
                };
                let has_heard_all = has_heard_all(&gathered);
                match (consistency, states.acknowledged(is_copied_once)) {
                    (Consistency::Acknowledged, Some(state)) => {
                        let record = String::from_utf8_lossy(key.name());
                        tracing::debug!(%record, %error, "using a record whose newest value is unknown");
                        return Ok(RecordRead::new(copies, state, consistency));
                    }
                    _ if has_heard_all || failure.is_some() => return Err(error),
                    _ => failure = Some(error),
                }
            }
            Err(Error::Busy)
        })
    }

    /// Reads a record and its value.
    pub async fn read_value(&self, key: &Key) -> Result<(RecordRead, Option<Bytes>)> {
        self.load_value(key, self.read(key, Consistency::Acknowledged).await?).await
    }

    /// Loads the value that was `read`, or a later one if a change has freed its payload meanwhile.
    pub fn load_value<'a>(
        &'a self,
        key: &'a Key,
        mut read: RecordRead,
    ) -> LocalBoxFuture<'a, Result<(RecordRead, Option<Bytes>)>> {
        Box::pin(async move {
            let mut failed = Vec::new();
            loop {
                let Some(record) = read.live() else { return Ok((read, None)) };
                let is_new = !failed.contains(&record.operation()) && failed.len() < READS_MAX;
                match self.load_bytes(key, record, &read.copies).await {
                    Ok(bytes) => return Ok((read, Some(bytes))),
                    Err(Error::Unreadable { .. }) if is_new => failed.push(record.operation()),
                    Err(error) => return Err(error),
                }
                read = self.read(key, Consistency::Acknowledged).await?;
            }
        })
    }
}
