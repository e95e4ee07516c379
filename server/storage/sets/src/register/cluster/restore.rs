//! Copies the cluster records to an erasure set that replaces a lost one.
//!
//! Invariant: until it has them all, the set is offline for readers and writers of cluster records.
//! The lost set may have been part of any quorum, so its replacement takes the newest value and the
//! highest promise of all other members.

use basalt_engine::units::{Epoch, Incarnation, Key, Keyspace, SetIndex};
use basalt_net::cross_set::{CopyState, Members};
use futures_util::future::{LocalBoxFuture, try_join_all};
use futures_util::{StreamExt, TryStreamExt, stream};

use super::ClusterRecords;
use super::copy::{Content, SetCopy};
use super::membership::members_key;
use super::scan::merge;
use crate::api::Bucket;
use crate::error::{Error, Result};
use crate::format::bucket::Value;
use crate::format::copy_state::{StoredMembership, encode_membership};
use crate::format::epoch::lacks_records;
use crate::register::bucket_record::NAME_PREFIX;

const RECORDS_IN_FLIGHT: usize = 16;

pub(super) fn require_records(set: SetIndex, epoch: Epoch) -> Result<()> {
    match lacks_records(epoch) {
        true => Err(Error::Unavailable { set, action: "read buckets and users", short_by: 1 }),
        false => Ok(()),
    }
}

/// Sets that together have every acknowledged change.
pub struct RecordSources {
    sets: Vec<SetIndex>,
    membership: StoredMembership,
}

impl ClusterRecords {
    /// The members among `sets` that have the records, or `None` if they do not form a read quorum.
    pub async fn sources_among(&self, mut sets: Vec<SetIndex>) -> Result<Option<RecordSources>> {
        sets.retain(|set| !lacks_records(self.sets().epoch(*set)));
        let mut membership = (Members::LEGACY, false);
        for set in &sets {
            let copy = self.read_copy(*set, &members_key()).await?;
            membership = membership.max(self.learn_stored_members(&copy)?);
        }
        let members = membership.0;
        let rank = |set: &SetIndex| self.sets().rank(members, *set);
        sets.retain(|set| rank(set) < members.count());
        let suffice = members.is_read_quorum(sets.iter().map(rank));
        Ok(suffice.then_some(RecordSources { sets, membership }))
    }

    /// Gives `set` the records that it lacks. Several nodes may do this at once.
    pub fn restore(&self, set: SetIndex, from: RecordSources) -> LocalBoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let (members, key) = (from.membership.0, members_key());
            if members > Members::LEGACY
                && let Some(before) = self.missing_copy(set, &key).await?
            {
                let content =
                    self.content(encode_membership(from.membership, self.sets().removals()));
                self.write_plain(&key, &before, before.unchanged(), Some(&content)).await?;
            }
            if self.sets().rank(members, set) >= members.count() {
                return Ok(());
            }
            let begun = self.sets().maps_learned();
            for bucket in self.restore_keys_of(Incarnation::default(), set, &from.sets).await? {
                // Mark the bucket as confirmed. Otherwise the writes below would read its record,
                // and without this set too few sets may be left for that.
                self.registers.state.bucket_confirmations.borrow_mut().note_bucket(&bucket, begun);
                self.restore_keys_of(bucket.incarnation, set, &from.sets).await?;
            }
            Ok(())
        })
    }

    /// Returns the buckets whose records are among the keys.
    async fn restore_keys_of(
        &self,
        bucket: Incarnation,
        set: SetIndex,
        sources: &[SetIndex],
    ) -> Result<Vec<Bucket>> {
        let prefix = Key::new(Keyspace::System, bucket, b"");
        let (mut buckets, mut next) = (Vec::new(), Some(None));
        while let Some(after) = next {
            let pages =
                sources.iter().map(|from| self.set_page(*from, &prefix, after.clone(), None));
            let page = merge(&try_join_all(pages).await?)?;
            stream::iter(&page.records)
                .map(|(key, copies)| self.restore_record(set, key, copies))
                .buffer_unordered(RECORDS_IN_FLIGHT)
                .try_collect::<()>()
                .await?;
            buckets.extend(page.records.iter().filter_map(|(key, copies)| {
                let name = String::from_utf8_lossy(key.name().strip_prefix(NAME_PREFIX)?);
                Some(Value::of(newest(copies).record()?)?.bucket(&name))
            }));
            next = page.next.map(Some);
        }
        Ok(buckets)
    }

    async fn restore_record(&self, set: SetIndex, key: &Key, copies: &[SetCopy]) -> Result<()> {
        let Some(before) = self.missing_copy(set, key).await? else { return Ok(()) };
        let newest = newest(copies);
        let content = match self.load_content(key, newest, copies).await {
            // The regular sync copies the value if it becomes readable.
            Err(Error::Unreadable { .. }) => newest.record().map(Content::lost),
            content => content?,
        };
        let promised = copies.iter().map(|copy| copy.state.promised).max().unwrap_or_default();
        let state = CopyState { promised, ..newest.state.clone() };
        self.swap_copy(key, &before, &state, content.as_ref()).await.map(drop)
    }

    /// Reads the set's copy of `key` if it is absent and has to be restored. Returns `None` if the
    /// set has a copy or is already restored.
    async fn missing_copy(&self, set: SetIndex, key: &Key) -> Result<Option<SetCopy>> {
        let read = self.registers.read_key_here(set, key).await?;
        let is_missing = read.live().is_none() && read.epoch.is_some_and(lacks_records);
        is_missing.then(|| SetCopy::of(set, read)).transpose()
    }
}

fn newest(copies: &[SetCopy]) -> &SetCopy {
    copies.iter().max_by_key(|copy| copy.state.accepted).expect("a set has listed the key")
}
