//! Writes, closes and deletes overflow records (`docs/internals/overflow.md`). Such a record keeps
//! a payload alive on a set other than that of its key. New records may refer to the payload only
//! while its overflow record is open.
//!
//! Invariant: a record that lists a payload on another set is first proposed only while that
//! payload's overflow record is open. The writer checks this again under each newer map of its own
//! set.

use basalt_engine::record::{Fields, Layout, PayloadForm, Record};
use basalt_engine::seam::Random;
use basalt_engine::units::{Epoch, Key, OperationId, SetIndex};
use futures_util::future::LocalBoxFuture;

use super::Registers;
use super::head::KeyRead;
use super::write::Write;
use crate::api::Condition;
use crate::error::{Error, Result};
use crate::format::epoch::first_term;
use crate::format::overflow::{self, Overflow};
use crate::sets::reachability::{Probe, Redundancy};
use crate::sets::uncommitted::UncommittedPayloads;

impl Registers {
    /// Decides the overflow record of a payload that was staged for `owner` on another set. It
    /// fails with [`Error::Moved`] if that set is being decommissioned, whose last scan may have
    /// missed the record.
    pub fn keep_overflow<'a>(
        &'a self,
        (home, owner): (SetIndex, &'a Key),
        layout: Layout,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let (this, set) = (self.for_records(), SetIndex(layout.set));
            let key = overflow::key(owner, layout.payload);
            // The map may have changed since the payload was staged. Clearing the epoch makes the
            // write check that the shards still exist.
            let before = KeyRead { epoch: None, ..this.read_key(set, &key).await? };
            let record = this.overflow_record((home, owner), layout);
            let write = Write::staged(key, record, Condition::Absent, &before, None);
            match this.write_key(set, write).await {
                // The object's own record has not been proposed, so for the client the write has
                // certainly failed.
                Err(Error::Unknown { .. }) => {
                    Err(Error::Unavailable { set, action: "keep the uploaded data", short_by: 1 })
                }
                Ok(()) if this.assignment().await?.is_leaving(set) => Err(Error::Moved),
                written => written,
            }
        })
    }

    /// Decides an overflow record for a payload that a forwarding record retains. It follows `before`, so
    /// a deletion that was prepared for an earlier record fails.
    pub async fn adopt_as_overflow(
        &self,
        (home, owner): (SetIndex, &Key),
        layout: Layout,
        before: &KeyRead,
    ) -> Result<()> {
        let (set, key) = (SetIndex(layout.set), overflow::key(owner, layout.payload));
        let write = Write::repeated(key, self.overflow_record((home, owner), layout), before);
        self.for_records().write_key(set, write).await
    }

    fn overflow_record(&self, (home, owner): (SetIndex, &Key), layout: Layout) -> Record {
        let home = (home, first_term(self.sets().epoch(home)));
        Record::encode(&Fields {
            size: layout.bytes,
            form: PayloadForm::Inline,
            payloads: vec![layout],
            ..self.system_record(overflow::metadata(owner, home, true)).fields()
        })
    }

    /// Checks that the uncommitted payloads can still be used. Call this before a record that lists
    /// them is proposed under the map of `epoch`.
    pub(super) async fn claim(
        &self,
        set: SetIndex,
        (key, record): (&Key, &Record),
        uncommitted: &mut UncommittedPayloads,
        epoch: Epoch,
    ) -> Result<()> {
        if let Some((other, key)) = uncommitted.overflow_to_check(epoch) {
            self.require_open_overflow(*other, key).await?;
        }
        let layouts = uncommitted.to_confirm(epoch);
        if layouts.is_empty() {
            return Ok(());
        }
        let found = self.payload_io().protect(key, record, layouts, Probe::Keep).await;
        if found < Redundancy::CompleteOnline {
            let action = "keep the uploaded data until it is committed (upload it again)";
            return Err(Error::Unavailable { set, action, short_by: 1 });
        }
        uncommitted.note_confirmed(epoch);
        Ok(())
    }

    /// Fails with [`Error::Moved`] unless the overflow record is open, so that the caller stages
    /// the payload again.
    fn require_open_overflow<'a>(
        &'a self,
        set: SetIndex,
        key: &'a Key,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let read = self.for_records().read_key(set, key).await?;
            let found = read.live().and_then(|live| Overflow::decode(key.clone(), live.clone()));
            found.filter(|found| found.is_open).map(drop).ok_or(Error::Moved)
        })
    }

    /// Closes an overflow record, and returns the operation of the closed one. Once the owner's set also has
    /// a new map, no further write can begin to list the payload.
    pub fn close_overflow<'a>(
        &'a self,
        set: SetIndex,
        listed: &'a Overflow,
    ) -> LocalBoxFuture<'a, Result<OperationId>> {
        Box::pin(async move {
            let (this, key) = (self.for_records(), listed.key.clone());
            let before = this.read_key(set, &key).await?;
            let found = before.live().and_then(|live| Overflow::decode(key.clone(), live.clone()));
            let Some(open) = found.filter(|found| found.is_open) else {
                return Ok(before.live().unwrap_or(&listed.record).operation());
            };
            let closed = Record::encode(&Fields {
                operation: OperationId(self.runtime().random_u128()),
                metadata: overflow::metadata(&open.owner, open.home, false),
                ..open.record.fields()
            });
            let operation = closed.operation();
            this.write_key(set, Write::restated(key, &open.record, closed, &before, None)).await?;
            Ok(operation)
        })
    }

    /// Deletes an overflow record if it is still that of `operation`. That frees its payload, unless another
    /// record on `set` lists it.
    pub fn delete_overflow<'a>(
        &'a self,
        set: SetIndex,
        (listed, operation): (&'a Overflow, OperationId),
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let (this, key) = (self.for_records(), listed.key.clone());
            let before = this.read_key(set, &key).await?;
            let write =
                Write::tombstone(key, this.tombstone(), Condition::Record(operation), &before);
            match this.write_key(set, write).await {
                // Another node has deleted it.
                Err(Error::NoSuchKey) => Ok(()),
                deleted => deleted,
            }
        })
    }
}
