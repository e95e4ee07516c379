//! Counts the shards that versions have on the drives now, for the maintenance check and the list of degraded objects.
//! Nothing here heals.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use basalt_engine::record::{Layout, Record};
use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::Clock;
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveIndex, Key, SetIndex, Slot};
use basalt_sets::error::{Error, Result};
use basalt_sets::version::VersionName;
use bytes::Bytes;
use futures_util::future::{LocalBoxFuture, join_all};

use super::Inspector;
use crate::Jobs;

/// The most unsettled keys that are listed of a set.
pub const UNSETTLED_MAX: usize = 4000;
const PAGE_KEYS: u32 = 1024;
/// The unsettled keys of each drive that are searched for an unrecoverable one.
const SEARCHED_KEYS: u32 = 32;
/// How long a drive may take for one answer.
const DEADLINE: Duration = Duration::from_secs(5);

/// The unsettled keys of some drives of a set.
#[derive(PartialEq, Eq, Debug)]
pub enum Unsettled {
    /// All of them, each with its newest slot.
    Keys(BTreeMap<Key, Slot>),
    /// More than [`UNSETTLED_MAX`].
    TooMany,
    /// One of the drives did not list its keys.
    NoAnswer,
}

/// The redundancy of a version, from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Redundancy {
    Full,
    /// It can be read, and shards are missing or offline.
    Degraded,
    /// It needs drives that are offline.
    Unavailable,
    /// Too few shards are left even if the offline drives have theirs.
    Unrecoverable,
}

/// Where the shards of one payload are.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Shards {
    pub set: SetIndex,
    /// How many a read needs.
    pub needed: usize,
    pub present: DriveSet,
    /// Drives that lack their shard, or have found it corrupt.
    pub missing: DriveSet,
    /// Drives that did not answer.
    pub offline: DriveSet,
}

impl Shards {
    pub(super) fn redundancy(&self) -> Redundancy {
        if (self.present | self.offline).len() < self.needed {
            Redundancy::Unrecoverable
        } else if self.present.len() < self.needed {
            Redundancy::Unavailable
        } else if (self.missing | self.offline).is_empty() {
            Redundancy::Full
        } else {
            Redundancy::Degraded
        }
    }

    /// Whether stopping these drives may make the payload unreadable. An unrecoverable one depends on none. A drive
    /// that did not answer may be a damaged one, which still serves its shards.
    fn depend_on(&self, drives: DriveSet) -> bool {
        (self.present - drives).len() < self.needed
            && self.redundancy() != Redundancy::Unrecoverable
            && !drives.is_disjoint(self.present | self.offline)
    }
}

/// A version with less than full redundancy.
#[derive(PartialEq, Eq, Debug)]
pub struct Finding {
    pub redundancy: Redundancy,
    /// Of its worst payload, where they could be counted.
    pub shards: Option<Shards>,
    /// Why it could not be read, where shard counts do not say so.
    pub error: Option<Error>,
}

impl Inspector {
    /// The keys that any of these drives calls unsettled.
    pub async fn unsettled(&self, set: SetIndex, drives: DriveSet) -> Unsettled {
        let mut keys = BTreeMap::new();
        let mut cursors: Vec<(DriveIndex, Option<Key>)> =
            drives.iter().map(|drive| (drive, None)).collect();
        while !cursors.is_empty() {
            let page = |(drive, after)| (drive, Request::Unsettled { after, limit: PAGE_KEYS });
            let requests: Vec<_> = cursors.drain(..).map(page).collect();
            let (asked, deadline) = (requests.len(), self.store.runtime().now().plus(DEADLINE));
            let mut replies = self.store.sets().mailbox().send_required(set, requests);
            for _ in 0..asked {
                let Some((drive, Reply::Scanned { entries, more })) =
                    self.store.sets().next_before(&mut replies, deadline).await
                else {
                    return Unsettled::NoAnswer;
                };
                if let Some(last) = entries.last().filter(|_| more) {
                    cursors.push((drive, Some(last.key.clone())));
                }
                for entry in entries {
                    let slot = keys.entry(entry.key).or_insert(entry.slot);
                    *slot = entry.slot.max(*slot);
                }
            }
            if keys.len() > UNSETTLED_MAX {
                return Unsettled::TooMany;
            }
        }
        Unsettled::Keys(keys)
    }

    /// Whether one of the first unsettled keys of these drives has too few shards left. Healing removes
    /// the others, so it comes to the front. `None` if that is open.
    pub async fn has_unrecoverable(&self, set: SetIndex, drives: DriveSet) -> Option<bool> {
        let page = || Request::Unsettled { after: None, limit: SEARCHED_KEYS };
        let replies = self.store.sets().poll(set, drives, DEADLINE, page).await;
        let (mut keys, mut is_complete) = (BTreeSet::new(), replies.len() == drives.len());
        for (_, reply) in replies {
            match reply {
                Reply::Scanned { entries, more } => {
                    keys.extend(entries.into_iter().map(|entry| entry.key));
                    is_complete &= !more;
                }
                _ => is_complete = false,
            }
        }
        let verdicts = join_all(keys.iter().map(|key| self.is_unrecoverable(set, key))).await;
        match verdicts.contains(&Some(true)) {
            true => Some(true),
            false => (is_complete && !verdicts.contains(&None)).then_some(false),
        }
    }

    async fn is_unrecoverable(&self, set: SetIndex, key: &Key) -> Option<bool> {
        let this = self.store.for_records().inspector();
        let registers = this.store.registers();
        let (slot, record) = match registers.decide_head(set, key).await {
            Ok(Some(head)) => head,
            Ok(None) | Err(Error::BucketClosing) => return Some(false),
            Err(Error::Unreadable { .. }) => return Some(true),
            Err(_) => return None,
        };
        let (shards, _) = this.shards_of(key, &record).await;
        if shards.iter().all(|one| one.redundancy() != Redundancy::Unrecoverable) {
            return Some(false);
        }
        // The shards of a version that has just been superseded are freed.
        Some(registers.decide_head(set, key).await.ok()?.is_some_and(|head| head.0 == slot))
    }

    /// Whether the head of the key may become unreadable without the `drives` of each set.
    pub async fn depends_on(
        &self,
        set: SetIndex,
        key: &Key,
        drives: impl Fn(SetIndex) -> DriveSet,
    ) -> Result<bool> {
        let this = self.store.for_records().inspector();
        let Some((_, record)) = this.store.registers().decide_head(set, key).await? else {
            return Ok(false);
        };
        let (shards, error) = this.shards_of(key, &record).await;
        let is_lost = || shards.iter().any(|one| one.redundancy() == Redundancy::Unrecoverable);
        match error {
            Some(error) if !is_lost() => Err(error),
            _ => Ok(shards.iter().any(|one| one.depend_on(drives(one.set)))),
        }
    }

    /// What a version lacks; `None` if it has full redundancy, or was deleted or overwritten meanwhile.
    pub fn assess<'a>(
        &'a self,
        bucket: &'a str,
        key: &'a Bytes,
        version: VersionName,
    ) -> LocalBoxFuture<'a, Option<Finding>> {
        Box::pin(async move {
            let read =
                async || self.store.objects().object(bucket, key, Some(version), false).await;
            let object = match read().await {
                Ok(object) => object,
                Err(error) => return finding_of(error),
            };
            let (shards, error) =
                self.store.for_records().inspector().shards_of(&object.key, &object.record).await;
            let worst = shards.into_iter().max_by_key(Shards::redundancy)?;
            let at_least = if error.is_some() { Redundancy::Unavailable } else { Redundancy::Full };
            let redundancy = worst.redundancy().max(at_least);
            let finding = Finding { redundancy, shards: Some(worst), error };
            match redundancy {
                Redundancy::Full => None,
                Redundancy::Degraded => Some(finding),
                // The shards of a version that has just been superseded are freed.
                Redundancy::Unavailable | Redundancy::Unrecoverable => match read().await {
                    Ok(now) => {
                        (now.record.operation() == object.record.operation()).then_some(finding)
                    }
                    Err(error) => finding_of(error),
                },
            }
        })
    }

    /// The shards of each payload of a record. Where its manifest cannot be read: those of the manifest, and the error.
    pub(super) async fn shards_of(
        &self,
        key: &Key,
        record: &Record,
    ) -> (Vec<Shards>, Option<Error>) {
        let (layouts, error) = match self.store.payload_io().payloads_of(key, record).await {
            Ok(layouts) => (layouts, None),
            Err(error) => (record.payloads().collect(), Some(error)),
        };
        let mut by_set: BTreeMap<u16, Vec<Layout>> = BTreeMap::new();
        for layout in layouts {
            by_set.entry(layout.set).or_default().push(layout);
        }
        let counts = by_set.iter().map(|(set, layouts)| self.count_shards(SetIndex(*set), layouts));
        (join_all(counts).await.concat(), error)
    }

    async fn count_shards(&self, set: SetIndex, layouts: &[Layout]) -> Vec<Shards> {
        let unknown = |layout: &Layout| Shards {
            set,
            needed: layout.data_shards.into(),
            present: DriveSet::EMPTY,
            missing: DriveSet::EMPTY,
            offline: layout.drives(),
        };
        let mut shards: Vec<Shards> = layouts.iter().map(unknown).collect();
        let drives = shards.iter().fold(DriveSet::EMPTY, |drives, one| drives | one.offline);
        let holds = Request::Holds { payloads: layouts.iter().map(|one| one.payload).collect() };
        let requests = drives.iter().map(|drive| (drive, holds.clone())).collect();
        let mut replies = self.store.sets().mailbox().send(set, requests);
        let deadline = self.store.runtime().now().plus(DEADLINE);
        while let Some((drive, reply)) = self.store.sets().next_before(&mut replies, deadline).await
        {
            let Reply::Holds(holds) = reply else { continue };
            for (one, is_there) in shards.iter_mut().zip(holds) {
                if one.offline.contains(drive) {
                    one.offline.remove(drive);
                    let side = if is_there { &mut one.present } else { &mut one.missing };
                    side.insert(drive);
                }
            }
        }
        shards
    }
}

/// The finding for a version whose record could not be read.
fn finding_of(error: Error) -> Option<Finding> {
    let redundancy = match error {
        Error::NoSuchBucket | Error::NoSuchKey | Error::NoSuchVersion | Error::IsMarker { .. } => {
            return None;
        }
        Error::Lost { .. } => Redundancy::Unrecoverable,
        _ => Redundancy::Unavailable,
    };
    Some(Finding { redundancy, shards: None, error: Some(error) })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A payload of two data shards; by drive, `p` is present, `m` missing and `-` offline.
    fn shards(drives: &str) -> Shards {
        let with = |letter| drives.match_indices(letter).map(|(at, _)| DriveIndex(at as u8));
        let [present, missing, offline] = ['p', 'm', '-'].map(|letter| with(letter).collect());
        Shards { set: SetIndex(0), needed: 2, present, missing, offline }
    }

    #[test]
    fn shard_counts_decide_redundancy_and_which_drives_are_needed() {
        for (drives, redundancy, needs_first) in [
            ("pppp", Redundancy::Full, false),
            ("pppm", Redundancy::Degraded, false),
            ("ppp-", Redundancy::Degraded, false),
            ("ppmm", Redundancy::Degraded, true),
            ("pp--", Redundancy::Degraded, true),
            ("mppm", Redundancy::Degraded, false),
            ("-pmm", Redundancy::Unavailable, true),
            ("mp--", Redundancy::Unavailable, false),
            ("pmmm", Redundancy::Unrecoverable, false),
        ] {
            let (shards, first) = (shards(drives), DriveSet::one(DriveIndex(0)));
            assert_eq!(shards.redundancy(), redundancy, "{drives}");
            assert_eq!(shards.depend_on(first), needs_first, "{drives}");
        }
    }
}
