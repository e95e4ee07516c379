//! Counts the shards of payloads, on any set, and asks drives to keep them.

use std::collections::BTreeMap;

use basalt_engine::record::{Layout, PayloadForm, Record};
use basalt_engine::request::{Reply, Request, SlotDigest};
use basalt_engine::seam::Clock;
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{Key, PayloadId, SetIndex};
use basalt_net::mailbox::Mailbox;
use basalt_net::redundancy::is_readable;

use super::ErasureSets;
use super::broadcast::Gathered;
use super::query::{LAST_RESORT, STEP_DEADLINE};

/// How drives are asked for payloads.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Probe {
    Holds,
    /// As `Holds`, without a wait for nodes that are offline.
    HoldsOnline,
    /// Drives also keep the payloads for a while, even if their object is deleted or replaced.
    Keep,
}

/// The state of a payload's shards on the drives that reply, from worst to best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Redundancy {
    Unreadable,
    Readable,
    /// No drive that replies lacks its shard.
    CompleteOnline,
    /// The payload survives the loss of a drive or a node, as far as its parity allows.
    Protected,
}

pub(crate) fn by_set(payloads: impl Iterator<Item = Layout>) -> BTreeMap<SetIndex, Vec<Layout>> {
    let mut by_set = BTreeMap::<_, Vec<_>>::new();
    payloads.for_each(|layout| by_set.entry(SetIndex(layout.set)).or_default().push(layout));
    by_set
}

/// Whether the highest certified of these `slots` has a record, and no record from there on can need `payload`.
fn has_ended(slots: &[SlotDigest], payload: PayloadId) -> bool {
    let decided = slots.iter().filter(|it| it.certified && it.accepted.is_some());
    let Some(head) = decided.map(|it| it.slot).max() else { return false };
    let from_head = slots.iter().filter(|it| it.slot >= head);
    from_head.filter_map(|it| it.accepted.as_ref()).all(|(_, record)| {
        // A record with a manifest does not name its parts, and earlier versions keep their payloads.
        record.form() != PayloadForm::Manifest
            && record.lineage().is_none()
            && record.payloads().all(|layout| layout.payload != payload)
    })
}

impl ErasureSets {
    /// Whether k shards of each of the record's payloads are durable on drives that answer.
    pub async fn is_within_reach(&self, record: &Record) -> bool {
        self.are_within_reach(record.payloads()).await
    }

    /// As [`Self::is_within_reach`], but does not wait for a node to reconnect.
    pub(crate) async fn is_within_reach_now(&self, record: &Record) -> bool {
        self.have(by_set(record.payloads()), Probe::HoldsOnline, Redundancy::Readable).await
    }

    /// Whether a later decided record of `key` has replaced the one that uses `payload`. That takes a read quorum: a
    /// drive that is `lacking` its shard may have freed it, or may have missed the write and hold an earlier record.
    pub(crate) async fn is_superseded(
        &self,
        (set, mut lacking): (SetIndex, DriveSet),
        key: &Key,
        payload: PayloadId,
    ) -> bool {
        let request = |drive| (drive, Request::Digest { key: key.clone(), payload: false });
        let drives = DriveSet::all(self.drive_count(set));
        let mut replies = self.mailbox().send(set, drives.iter().map(request).collect());
        let deadline = self.runtime().now().plus(LAST_RESORT);
        let (mut slots, mut missing) = (Vec::new(), self.quorums(set).read);
        while (missing > 0 || !lacking.is_empty())
            && let Some((drive, reply)) = self.next_before(&mut replies, deadline).await
        {
            lacking.remove(drive);
            if let Reply::Digest(digest) = reply {
                missing = missing.saturating_sub(self.is_voting(set, drive).into());
                slots.extend(digest.slots);
            }
        }
        missing == 0 && has_ended(&slots, payload)
    }

    /// As [`Self::is_within_reach`], for these payloads.
    pub async fn are_within_reach(&self, payloads: impl Iterator<Item = Layout>) -> bool {
        self.have(by_set(payloads), Probe::Holds, Redundancy::Readable).await
    }

    /// Asks drives to keep payloads that are about to be read. Returns whether k shards of each are present.
    pub(crate) async fn keep(&self, payloads: impl Iterator<Item = Layout>) -> bool {
        self.have(by_set(payloads), Probe::Keep, Redundancy::Readable).await
    }

    /// As [`Self::keep`]. Whether the payloads are [`Redundancy::Protected`].
    pub async fn keep_protected(&self, payloads: impl Iterator<Item = Layout>) -> bool {
        self.have(by_set(payloads), Probe::Keep, Redundancy::Protected).await
    }

    async fn have(
        &self,
        payloads: BTreeMap<SetIndex, Vec<Layout>>,
        probe: Probe,
        wanted: Redundancy,
    ) -> bool {
        for (set, layouts) in payloads {
            if self.count_shards(set, &layouts, probe, wanted).await.0 < wanted {
                return false;
            }
        }
        true
    }

    /// The lowest redundancy among `layouts`, counted up to `wanted`, and the drives that lack a shard.
    pub(crate) async fn count_shards(
        &self,
        set: SetIndex,
        layouts: &[Layout],
        probe: Probe,
        wanted: Redundancy,
    ) -> (Redundancy, DriveSet) {
        let payloads: Vec<PayloadId> = layouts.iter().map(|layout| layout.payload).collect();
        let request = match probe {
            Probe::Holds | Probe::HoldsOnline => Request::Holds { payloads },
            Probe::Keep => Request::Keep { payloads },
        };
        // Without the replies a read fails, and a hung drive would leave no time for a second try.
        let insists = probe == Probe::Keep && wanted == Redundancy::Readable;
        let nodes = self.failure_domains(set);
        let mut holders = vec![DriveSet::EMPTY; layouts.len()];
        let (mut replied, mut lacking) = (DriveSet::EMPTY, DriveSet::EMPTY);
        let mut lowest = Redundancy::Unreadable;
        for send in self.tries() {
            let send = if insists { <dyn Mailbox>::send_required } else { send };
            let others = DriveSet::all(self.mailbox().drive_count(set)) - replied;
            let take = &mut |drive, reply| {
                let Reply::Holds(holds) = reply else { return Gathered::TooFew };
                replied.insert(drive);
                for ((layout, holds), holders) in layouts.iter().zip(holds).zip(&mut holders) {
                    *(if holds { holders } else { &mut lacking }) |=
                        layout.drives() & DriveSet::one(drive);
                }
                let each = layouts.iter().zip(&holders).map(|(layout, holders)| match *holders {
                    drives if nodes.protect(layout, drives) => Redundancy::Protected,
                    drives if !is_readable(layout, drives) => Redundancy::Unreadable,
                    drives if drives == layout.drives() & replied => Redundancy::CompleteOnline,
                    _ => Redundancy::Readable,
                });
                lowest = each.min().unwrap_or(Redundancy::Protected);
                // No further reply helps a payload that has been freed.
                let is_freed = |(layout, holders): (&Layout, &DriveSet)| {
                    !is_readable(layout, *holders | (layout.drives() - replied))
                };
                match lowest {
                    _ if lowest >= wanted => Gathered::All,
                    _ if insists && layouts.iter().zip(&holders).any(is_freed) => Gathered::All,
                    Redundancy::Unreadable => Gathered::TooFew,
                    _ => Gathered::Enough,
                }
            };
            if self.gather(set, send, (others, &request), STEP_DEADLINE, take).await
                || probe == Probe::HoldsOnline
            {
                break;
            }
        }
        (lowest, lacking)
    }
}
