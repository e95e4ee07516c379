//! Merges the tags, retention and legal hold that two sites have for one version. See
//! `docs/internals/convergence.md`.

use basalt_engine::record::{ObjectLockState, Retention, RetentionMode};
use serde::{Deserialize, Serialize};

use super::replication::TargetId;
use super::{NS_PER_MS, Tags};

/// When each attribute of a version last changed. Zero means that it never has.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Stamps {
    /// The time of the version's position, where its modification time does not give it.
    pub order_ns: Option<u64>,
    pub tags_ms: u64,
    pub retention_ms: u64,
    /// The last change that weakened or shortened a retention in force, which needs a governance bypass.
    pub bypass_ms: u64,
    pub hold_ms: u64,
    /// In a replica, its sender's ID for this target. MinIO and release 0.1.0 give none.
    pub sent_as: Option<TargetId>,
    /// In a replica, whether the resync of a bucket sent it.
    pub is_resynced: bool,
    /// A node of release 0.1.0 has queued a change, and dropped the stamps.
    pub are_dropped: bool,
}

/// The state of a version at the site that deleted it.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DeletedState {
    /// A governance bypass by the delete counts as a change.
    pub stamps: Stamps,
    /// The date of the retention that the delete bypassed, or zero.
    pub bypassed_until_ms: u64,
    pub was_original: bool,
}

impl DeletedState {
    /// Whether the deleting site had lifted or bypassed all the protection of a copy with these `stamps`.
    pub fn covers(&self, protection: ObjectLockState, stamps: Stamps, now_ms: u64) -> bool {
        let seen = self.stamps;
        let is_bypassed = |retention: Retention| {
            // Release 0.1.0 extended a replica's retention without a stamp.
            let is_known = seen.retention_ms > 0 || retention.until_ms <= self.bypassed_until_ms;
            retention.mode == RetentionMode::Governance
                && seen.bypass_ms > stamps.retention_ms
                && is_known
        };
        (!protection.is_held || seen.hold_ms > stamps.hold_ms)
            && protection.retention.is_none_or(|one| one.until_ms <= now_ms || is_bypassed(one))
    }

    /// Adds what an `earlier` delete of the same version had lifted or bypassed.
    pub fn extend(&mut self, earlier: Self) {
        self.stamps.hold_ms = self.stamps.hold_ms.max(earlier.stamps.hold_ms);
        self.stamps.retention_ms = self.stamps.retention_ms.max(earlier.stamps.retention_ms);
        self.stamps.bypass_ms = self.stamps.bypass_ms.max(earlier.stamps.bypass_ms);
        self.bypassed_until_ms = self.bypassed_until_ms.max(earlier.bypassed_until_ms);
    }

    /// Whether a copy that has arrived since the delete is a retry or a concurrent change. Any other
    /// copy is an operator's attempt to restore the version.
    pub fn is_concurrent_with(&self, copy: Stamps) -> bool {
        copy.is_routine() && (self.was_original || copy.sent_as == self.stamps.sent_as)
    }
}

/// An attribute that a client sets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Attribute {
    Tags,
    Retention { from: Option<Retention>, to: Option<Retention> },
    Hold,
}

impl Stamps {
    pub fn time_ns(&self, modified_ms: u64) -> u64 {
        self.order_ns.unwrap_or(modified_ms.saturating_mul(NS_PER_MS))
    }

    /// Whether the replica is known not to come from the resync of a bucket.
    pub fn is_routine(&self) -> bool {
        self.sent_as.is_some() && !self.is_resynced
    }

    /// Whether a client has changed the retention or the legal hold.
    pub fn has_protection_changed(&self) -> bool {
        self.protection() != (0, 0)
    }

    pub fn has_changed(&self) -> bool {
        self.tags_ms > 0 || self.has_protection_changed()
    }

    pub fn protection(&self) -> (u64, u64) {
        (self.retention_ms, self.hold_ms)
    }

    /// Stamps a client's change, so that it outranks all that this site has seen.
    pub fn note(&mut self, attribute: Attribute, now_ms: u64) {
        let stamp = match attribute {
            Attribute::Tags => &mut self.tags_ms,
            Attribute::Retention { .. } => &mut self.retention_ms,
            Attribute::Hold => &mut self.hold_ms,
        };
        *stamp = now_ms.max(*stamp + 1);
        if matches!(attribute, Attribute::Retention { from, to } if weakens(from, to, now_ms) || shortens(from, to, now_ms))
        {
            self.bypass_ms = self.retention_ms;
        }
    }
}

/// The attributes of a version that clients can change.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Attributes {
    pub tags: Tags,
    pub protection: ObjectLockState,
    pub stamps: Stamps,
}

/// Another site's attributes. `None` stands for one that its request does not state.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct ReplicaUpdate {
    pub tags: Option<Tags>,
    pub retention: Option<Option<Retention>>,
    pub is_held: Option<bool>,
    pub stamps: Stamps,
    /// The sender keeps no stamps, so its changes count in the order of their arrival.
    pub is_unstamped: bool,
}

/// What a merge did with the other site's retention.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Merged {
    Done,
    /// The local retention was kept under a new stamp, and must be sent to the other sites.
    KeptStronger,
    /// The local retention has ended by the sender's clock only. The sender must try again.
    TooEarly,
}

impl Attributes {
    pub fn merge(&mut self, update: &ReplicaUpdate, now_ms: u64) -> Merged {
        if !update.is_unstamped {
            return self.merge_stamped(update, now_ms);
        }
        let stamps = std::mem::take(&mut self.stamps);
        self.merge_stamped(update, now_ms);
        self.stamps = stamps;
        Merged::Done
    }

    fn merge_stamped(&mut self, update: &ReplicaUpdate, now_ms: u64) -> Merged {
        let (own, theirs) = (self.stamps, update.stamps);
        if let Some(tags) = &update.tags
            && wins((theirs.tags_ms, tags), (own.tags_ms, &self.tags))
        {
            (self.tags, self.stamps.tags_ms) = (tags.clone(), theirs.tags_ms);
        }
        if let Some(is_held) = update.is_held
            && wins((theirs.hold_ms, is_held), (own.hold_ms, self.protection.is_held))
        {
            (self.protection.is_held, self.stamps.hold_ms) = (is_held, theirs.hold_ms);
        }
        update.retention.map_or(Merged::Done, |to| self.merge_retention(to, theirs, now_ms))
    }

    fn merge_retention(&mut self, to: Option<Retention>, theirs: Stamps, now_ms: u64) -> Merged {
        let (from, own) = (self.protection.retention, self.stamps);
        let is_later =
            wins((theirs.retention_ms, strength(to)), (own.retention_ms, strength(from)));
        if !is_later {
            return Merged::Done;
        }
        if let Some(kept) = from.filter(|from| now_ms < from.until_ms) {
            if theirs.retention_ms == 0 && to.is_none_or(|to| to.until_ms < kept.until_ms) {
                return Merged::Done;
            }
            let is_bypassed =
                kept.mode == RetentionMode::Governance && theirs.bypass_ms > own.retention_ms;
            if weakens(from, to, now_ms) && !is_bypassed {
                if kept.until_ms <= theirs.retention_ms {
                    return Merged::TooEarly;
                }
                self.stamps.retention_ms = theirs.retention_ms + 1;
                return Merged::KeptStronger;
            }
        }
        self.protection.retention = to;
        (self.stamps.retention_ms, self.stamps.bypass_ms) =
            (theirs.retention_ms, theirs.bypass_ms.max(own.bypass_ms));
        Merged::Done
    }
}

/// Without any stamp the value that arrives wins, because release 0.1.0 did not stamp its changes.
fn wins<T: Ord>(theirs: (u64, T), own: (u64, T)) -> bool {
    own.0 == 0 || theirs > own
}

fn strength(retention: Option<Retention>) -> Option<(RetentionMode, u64)> {
    retention.map(|retention| (retention.mode, retention.until_ms))
}

/// Whether a retention in force would give way to a laxer mode, or to an earlier date in its mode.
pub fn weakens(from: Option<Retention>, to: Option<Retention>, now_ms: u64) -> bool {
    let in_force = |retention: &Retention| now_ms < retention.until_ms;
    strength(to.filter(in_force)) < strength(from.filter(in_force))
}

/// Whether a retention in force would end earlier, in whichever mode.
pub fn shortens(from: Option<Retention>, to: Option<Retention>, now_ms: u64) -> bool {
    from.is_some_and(|from| {
        now_ms < from.until_ms && to.is_none_or(|to| to.until_ms < from.until_ms)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shorter_compliance_retention_arrives_even_after_it_has_ended() {
        let from = Some(Retention { mode: RetentionMode::Governance, until_ms: 100 });
        let to = Some(Retention { mode: RetentionMode::Compliance, until_ms: 20 });
        let mut update = ReplicaUpdate { retention: Some(to), ..ReplicaUpdate::default() };
        update.stamps.note(Attribute::Retention { from, to }, 10);
        let mut own = Attributes::default();
        own.protection.retention = from;
        assert_eq!((own.merge(&update, 30), own.protection.retention), (Merged::Done, to));
    }

    #[test]
    fn a_concurrent_compliance_retention_wins_only_while_it_is_in_force() {
        let governance = Some(Retention { mode: RetentionMode::Governance, until_ms: 100 });
        let to = Some(Retention { mode: RetentionMode::Compliance, until_ms: 20 });
        let mut update = ReplicaUpdate { retention: Some(to), ..ReplicaUpdate::default() };
        update.stamps.note(Attribute::Retention { from: None, to }, 10);
        let merged_at = |now_ms| {
            let mut own = Attributes::default();
            (own.protection.retention, own.stamps.retention_ms) = (governance, 5);
            own.merge(&update, now_ms);
            own.protection.retention
        };
        assert_eq!([19, 20].map(merged_at), [to, governance]);
    }

    #[test]
    fn a_delete_does_not_bypass_a_longer_retention_without_a_stamp() {
        let stamps = Stamps { bypass_ms: 1, ..Stamps::default() };
        let deleted = DeletedState { stamps, bypassed_until_ms: 100, was_original: true };
        let may_delete = |until_ms| {
            let mut own = Attributes::default();
            own.protection.retention =
                Some(Retention { mode: RetentionMode::Governance, until_ms });
            deleted.covers(own.protection, own.stamps, 10)
        };
        assert_eq!([100, 101].map(may_delete), [true, false]);
    }
}
