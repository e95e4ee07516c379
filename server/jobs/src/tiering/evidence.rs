//! Decides whether the absence of a version proves that it was deleted, before the sweep deletes its
//! data on a tier.
//!
//! A set that was restored from a snapshot lacks the versions that it got since, by a write or by a
//! move. Its newer drives may still have them. A transition stores the first copy of its reference on
//! the version's set, so a set with that copy has had the version.

use basalt_engine::units::SetIndex;
use basalt_store::error::Result;
use basalt_store::format::epoch::first_term;
use basalt_store::payload::tier::TierRequest;
use basalt_store::warnings::Warning;

use super::Tiering;
use super::set_reference::SetReference;
use super::share::SweepShare;
use super::sweep::JOB;
use crate::Jobs;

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
        let is_given_up = first_term(self.store.sets().epoch(home)) > 0;
        let is_known = !copy.is_spare || first.head().is_some() || is_given_up;
        if !is_known && !self.has_first_copy_elsewhere(home, copy).await? {
            return Ok(true);
        }
        self.store.rebalancer().may_be_lost_on_any_set(&reference.bucket, &reference.key).await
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
             tier {tier} keeps its data. Put the set's newer drives back, or free the data by \
             deleting {name} below the tier's prefix"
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
