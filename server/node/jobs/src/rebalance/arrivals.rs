//! Tells a key that was deleted and purged on its new set from one that the set lost when it was
//! restored from a snapshot (`docs/internals/rebalancing.md`).
//!
//! Before a move ends, its destination stores a receipt, and then a cluster record lists that
//! receipt. The other sets keep the cluster record current, so a set that lacks a listed receipt is
//! older than the move.

use std::ops::Range;

use basalt_engine::record::{Kind, Record};
use basalt_engine::units::{Incarnation, Key, Keyspace, SetIndex};
use basalt_sets::api::Condition;
use basalt_sets::error::{Error, Result};
use basalt_sets::format::epoch::first_term;
use basalt_sets::format::set_keys::RECEIPTS;
use basalt_sets::placement::assignment::Move;
use basalt_sets::register::write::Write;
use basalt_sets::set_name;
use basalt_sets::warnings::Warning;
use basalt_store::Store;
use bytes::{Buf, Bytes};

use super::Rebalancer;
use super::commands::ATTEMPTS;
use super::payloads::object_of;

pub(super) const KEPT_AFTER_RESTORE: &str = "it moved to an erasure set that was restored from an \
    older snapshot and has no record of it, so its previous set keeps the data. Put the set's newer \
    drives back, or write the object again and delete all its versions to free that data; see \
    docs/runbooks/backup-and-restore.md";

/// A move to one set.
struct Arrival {
    /// The number of the assignment under which all its logs were there.
    number: u32,
    /// Empty for the start of a move.
    partitions: Range<u16>,
}

impl Arrival {
    fn encode(&self) -> Vec<u8> {
        let Range { start, end } = self.partitions;
        [&self.number.to_le_bytes()[..], &start.to_le_bytes(), &end.to_le_bytes()].concat()
    }

    fn take(bytes: &mut Bytes) -> Option<Self> {
        let number = bytes.try_get_u32_le().ok()?;
        let partitions = bytes.try_get_u16_le().ok()?..bytes.try_get_u16_le().ok()?;
        Some(Self { number, partitions })
    }

    fn receipt(&self) -> Key {
        let stage = if self.partitions.is_empty() { "-start" } else { "" };
        let name = format!("{RECEIPTS}{}{stage}", self.number);
        Key::new(Keyspace::System, Incarnation::default(), name.as_bytes())
    }
}

/// A set that replaces a lost one has a new term, and none of the earlier receipts.
fn list_name(store: &Store, set: SetIndex) -> String {
    match first_term(store.sets().epoch(set)) {
        0 => format!("arrivals/{}", set.0),
        term => format!("arrivals/{}/{term}", set.0),
    }
}

/// The cluster record with the number of the last assignment whose missing receipts are accepted.
fn accepted_name(set: SetIndex) -> String {
    format!("arrivals/{}/accepted", set.0)
}

impl Rebalancer {
    /// To be called when the destination has the logs of the move, and before the move ends.
    pub(super) async fn note_arrival(&self, one: &Move) -> Result<()> {
        self.store_receipt(one, one.partitions.clone()).await
    }

    /// To be called before keys move, so that a restore during the move is noticed too.
    pub async fn note_move_start(&self, one: &Move) -> Result<()> {
        self.store_receipt(one, 0..0).await
    }

    async fn store_receipt(&self, one: &Move, partitions: Range<u16>) -> Result<()> {
        let store = self.store.for_records();
        let (registers, values) = (store.registers(), store.values());
        let arrival = Arrival { number: registers.assignment().await?.number, partitions };
        let before = registers.read_key_here(one.to, &arrival.receipt()).await?;
        if before.head().is_none() {
            let record = registers.system_record(Bytes::new());
            let write = Write::staged(arrival.receipt(), record, Condition::None, &before, None);
            registers.write_key(one.to, write).await?;
        }
        let (name, entry) = (list_name(&store, one.to), arrival.encode());
        for _ in 0..ATTEMPTS {
            let list = values.get_for_update(&name).await?;
            let earlier = list.bytes.clone().unwrap_or_default();
            if earlier.chunks(entry.len()).any(|listed| listed == entry) {
                return Ok(());
            }
            match values.update(list, Some([&earlier[..], &entry].concat().into())).await {
                Err(Error::Conflict) => {}
                written => return written,
            }
        }
        Err(Error::Conflict)
    }

    /// Whether `home`, or the set `via` which the key came there, is older than a move of the key.
    /// What `home` lacks of the key's object may then never have been deleted, unless the object has
    /// a tombstone.
    pub(super) async fn may_be_lost_in_restore(
        &self,
        (via, home): (SetIndex, SetIndex),
        key: &Key,
    ) -> Result<bool> {
        let registers = self.store.registers();
        let Some((object, partition)) = object_of(key).zip(registers.partition_of_key(key).await?)
        else {
            return Ok(false);
        };
        let read = registers.read_key(home, &object).await?;
        if read.head().is_some_and(|(_, record)| record.kind() == Kind::Tombstone) {
            return Ok(false);
        }
        Ok(self.lacks_receipt(home, partition.0).await?
            || via != home && self.lacks_receipt(via, partition.0).await?)
    }

    /// Whether any set is older than a move of the key to it.
    pub(crate) async fn may_be_lost_on_any_set(&self, bucket: &str, key: &[u8]) -> Result<bool> {
        if self.may_have_moved_keys() {
            let partition = self.store.registers().partition(bucket, key);
            for set in self.store.sets().indexes() {
                if self.lacks_receipt(set, partition.0).await? {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Whether `set` is older than a move to it, and no operator has accepted that.
    pub async fn is_older_than_a_move(&self, set: SetIndex) -> Result<bool> {
        let accepted = self.store.for_records().values().get(&accepted_name(set)).await?;
        let accepted = accepted.and_then(|mut number| number.try_get_u32_le().ok());
        self.lacks_any_receipt(set, |arrival| Some(arrival.number) > accepted).await
    }

    /// Completes the list of the receipts of `set` from each set's own copy of it. If most sets were
    /// copied before a move, a quorum may not know of it.
    pub async fn gather_receipts(&self, set: SetIndex) -> Result<()> {
        let store = self.store.for_records();
        let name = list_name(&store, set);
        let key = Key::new(Keyspace::System, Incarnation::default(), name.as_bytes());
        for other in store.sets().indexes() {
            let own = store.registers().read_key_here(other, &key).await?;
            let own = own.live().map(Record::metadata).unwrap_or_default();
            let agreed = store.values().get_for_update(&name).await?;
            if own.len() > agreed.bytes.as_ref().map_or(0, Bytes::len) {
                store.values().update(agreed, Some(own)).await?;
            }
        }
        Ok(())
    }

    /// Records that the operator goes on with `set`, if it [is older than a move](Self::is_older_than_a_move).
    /// Returns whether it was. The other sets still keep the data of the keys that it has lost.
    pub async fn accept_older_set(&self, set: SetIndex) -> Result<bool> {
        if !self.is_older_than_a_move(set).await? {
            return Ok(false);
        }
        let store = self.store.for_records();
        let number = store.registers().current_assignment().await?.number;
        let before = store.values().get_for_update(&accepted_name(set)).await?;
        store.values().update(before, Some(number.to_le_bytes().to_vec().into())).await?;
        Ok(true)
    }

    async fn lacks_receipt(&self, set: SetIndex, partition: u16) -> Result<bool> {
        self.lacks_any_receipt(set, |arrival| arrival.partitions.contains(&partition)).await
    }

    async fn lacks_any_receipt(
        &self,
        set: SetIndex,
        counts: impl Fn(&Arrival) -> bool,
    ) -> Result<bool> {
        let store = self.store.for_records();
        if store.sets().removed().contains(set) {
            return Ok(false);
        }
        let mut list = store.values().get(&list_name(&store, set)).await?.unwrap_or_default();
        while let Some(arrival) = Arrival::take(&mut list) {
            if counts(&arrival)
                && store.registers().read_key_here(set, &arrival.receipt()).await?.head().is_none()
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Reports that `job` keeps data of `key` on `set`, because the key's new set has no record of it.
    pub(super) async fn report_kept(
        &self,
        job: &'static str,
        (set, key): (SetIndex, &Key),
        reason: &str,
    ) {
        self.store.registers().report_skipped_key(job, key, reason).await;
        let text = format!(
            "Erasure {} keeps the data of objects whose records were lost with another set. The log \
             names them.",
            set_name::of(set)
        );
        if self.store.sets().warnings().raise(Warning::KeptData, &subject(job, set), text) {
            tracing::warn!(
                job,
                set = set.0,
                "this erasure set keeps the data of objects whose own set was restored or given \
                 up, and has no record of them. The log names the objects, and what frees the data"
            );
        }
    }

    /// Withdraws the warning of [`Self::report_kept`].
    pub(super) fn note_nothing_kept(&self, job: &str, set: SetIndex) {
        self.store.sets().warnings().clear(Warning::KeptData, &subject(job, set));
    }
}

fn subject(job: &str, set: SetIndex) -> String {
    format!("{job} of set {}", set.0)
}
