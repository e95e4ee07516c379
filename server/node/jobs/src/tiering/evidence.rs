//! Decides whether the absence of a version proves that it was deleted, before the sweep deletes its
//! data on a tier.
//!
//! A set that was restored from a snapshot lacks the versions that it got since, by a write or by a
//! move. Its newer drives may still have them. A transition stores the first copy of its reference on
//! the version's set, so a set with that copy has had the version.
//!
//! Such a set may also have lost the end of a transition. A sweep that finds other versions on the tier
//! than before therefore stores a numbered receipt on their set, and then in a cluster record.

use basalt_engine::record::Record;
use basalt_engine::units::{Incarnation, Key, Keyspace, SetIndex};
use basalt_sets::api::Condition;
use basalt_sets::error::Result;
use basalt_sets::format::epoch::first_term;
use basalt_sets::format::set_keys::RECEIPTS;
use basalt_sets::payload::tier::TierRequest;
use basalt_sets::register::write::Write;
use basalt_sets::warnings::Warning;
use bytes::{Buf, Bytes};

use super::Tiering;
use super::set_reference::SetReference;
use super::share::SweepShare;
use super::sweep::JOB;
use crate::Jobs;

fn receipt_key(tier: &str) -> Key {
    Key::new(Keyspace::System, Incarnation::default(), format!("{RECEIPTS}tier/{tier}").as_bytes())
}

/// The number and the digest in a receipt.
fn decode(receipt: Option<Bytes>) -> (u64, u128) {
    let mut bytes = receipt.unwrap_or_default();
    (bytes.try_get_u64_le().unwrap_or(0), bytes.try_get_u128_le().unwrap_or(0))
}

impl Tiering {
    /// Whether the absent version of `copy` may have been lost in a restore of one set.
    pub(super) async fn may_be_lost_in_restore(&self, copy: &SetReference) -> Result<bool> {
        let (registers, reference) = (self.store.registers(), &copy.reference);
        let (home, key) =
            (registers.place(&reference.bucket, &reference.key).set, copy.first_key());
        let first = registers.read_key(home, &key).await?;
        if first.live().is_some() {
            return Ok(false);
        }
        let is_given_up = first_term(self.store.sets().epoch(home)) > 0
            && !self.lacks_receipt(&reference.stub.tier, home).await?;
        let is_known = !copy.is_spare || first.head().is_some() || is_given_up;
        if !is_known && !self.has_first_copy_elsewhere(home, copy).await? {
            return Ok(true);
        }
        self.store.rebalancer().may_be_lost_on_any_set(&reference.bucket, &reference.key).await
    }

    /// Whether `set` is older than a sweep of the tier.
    pub(super) async fn lacks_receipt(&self, tier: &str, set: SetIndex) -> Result<bool> {
        if self.store.sets().count() == 1 {
            return Ok(false);
        }
        // In this order, since a sweep may store both meanwhile.
        let listed = self.store.values().get(&self.receipt_name(tier, set)).await?;
        let own = self.store.registers().read_key_here(set, &receipt_key(tier)).await?;
        Ok(decode(own.live().map(Record::metadata)).0 < decode(listed).0)
    }

    /// `digest` stands for the versions of `set` that a sweep has found on the tier. A set that lacks a
    /// receipt gets no further one.
    pub(super) async fn store_receipt(
        &self,
        tier: &str,
        set: SetIndex,
        digest: u128,
    ) -> Result<()> {
        if self.store.sets().count() == 1 {
            return Ok(());
        }
        let (registers, values, key) =
            (self.store.registers(), self.store.values(), receipt_key(tier));
        let listed = values.get_for_update(&self.receipt_name(tier, set)).await?;
        let (number, listed_digest) = decode(listed.bytes.clone());
        let before = registers.read_key_here(set, &key).await?;
        let (own, _) = decode(before.live().map(Record::metadata));
        if digest == listed_digest || own < number {
            return Ok(());
        }
        let receipt = Bytes::from([&(own + 1).to_le_bytes()[..], &digest.to_le_bytes()].concat());
        let record = registers.system_record(receipt.clone());
        let unchanged =
            before.live().map_or(Condition::Absent, |it| Condition::Record(it.operation()));
        registers.write_key(set, Write::staged(key, record, unchanged, &before, None)).await?;
        values.update(listed, Some(receipt)).await
    }

    /// A set that replaces a lost one has a new term, and none of the earlier receipts.
    fn receipt_name(&self, tier: &str, set: SetIndex) -> String {
        format!("tier-receipts/{tier}/{}/{}", set.0, first_term(self.store.sets().epoch(set)))
    }

    async fn has_first_copy_elsewhere(&self, home: SetIndex, copy: &SetReference) -> Result<bool> {
        if self.store.rebalancer().may_have_moved_keys() {
            for set in self.store.sets().indexes().filter(|set| *set != home) {
                if self.store.registers().read_key(set, &copy.first_key()).await?.live().is_some() {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// For data in doubt whose first object on the tier is `name`. Returns whether the tier still has
    /// it, and logs that it is kept.
    pub(super) async fn keeps(&self, tier: &str, name: &str, of: (&str, &[u8])) -> Result<bool> {
        let find = TierRequest::Find { name: name.to_owned() };
        if self.store.payload_io().request_tier(tier, find).await?.is_empty() {
            return Ok(false);
        }
        let reason = format!(
            "an erasure set was restored from an older snapshot and may have lost this version, so \
             tier {tier} keeps its data. Put the set's newer drives back, unless a rebalance or \
             decommission has run since the restore. Or free the data by deleting {name} below the tier's prefix"
        );
        self.store.registers().report_skipped(JOB, of, &reason);
        Ok(true)
    }

    /// Raises or withdraws the warning about what a sweep has kept.
    pub(super) fn note_kept(&self, tier: &str, share: SweepShare, has_kept: bool) {
        let (warnings, subject) = (self.store.sets().warnings(), format!("{tier} {}", share.index));
        let text = "A tier keeps the data of objects whose records were lost in the restore of an \
                    erasure set. The log names them.";
        if !has_kept {
            warnings.clear(Warning::KeptData, &subject);
        } else if warnings.raise(Warning::KeptData, &subject, text.to_owned()) {
            tracing::warn!(
                tier,
                "this tier keeps the data of objects whose erasure set was restored, and has no \
                 record of them. The log names the objects, and what frees the data"
            );
        }
    }
}
