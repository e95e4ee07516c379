//! Anti-entropy: finds the keys on which a set's drives differ, without transferring those on which
//! they agree.
//!
//! Each drive returns a hash of its settled keys in a range. If the hashes differ, a shorter range
//! is compared, and if that differs its keys are listed. When most keys differ, as on a new drive,
//! hashing is skipped for a while.
//!
//! [`super::settle`] already handles unsettled keys. This scan finds silent losses: a drive that is
//! unaware that it lacks a record, a certificate or a shard's location.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_engine::request::{Digest, RangeHash, Reply, Request, ScanEntry};
use basalt_engine::seam::Clock;
use basalt_engine::units::{DriveIndex, Key, SetIndex, Slot};
use basalt_sets::error::{Error, Result};
use basalt_sets::payload::heal::IN_FLIGHT;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::{self, StreamExt};

use super::Repair;

/// Keys of a range where nothing differed lately, and of one where something did.
const RANGE_KEYS: u32 = 512;
const SHORT_RANGE_KEYS: u32 = 32;
/// A key on which drives differ may be in the middle of a write, so it is checked again after this
/// delay.
const LOOK_AGAIN: Duration = Duration::from_secs(2);
/// After a range there is a rest so many times as long as it took: whatever clients want comes first.
const MAKE_WAY: u32 = 3;
/// How long a comparison runs before its position is saved.
const COMPARE_FOR: Duration = Duration::from_secs(60);

/// Each responding drive's state for one key: its newest slot, and whether that is settled with its
/// shards. `None` if the drive does not have the key.
pub(crate) type DriveKeyStates = BTreeMap<DriveIndex, Option<(Slot, bool)>>;

/// The slot in which a key is at rest on all drives but the learner, as these say; `None` where it has to be
/// settled.
pub(crate) fn rest_of(reported: &DriveKeyStates, learner: DriveIndex) -> Option<Slot> {
    let mut others = reported.iter().filter(|(drive, _)| **drive != learner).map(|(_, said)| *said);
    let (slot, is_settled) = others.next()??;
    (is_settled && others.all(|said| said == Some((slot, true)))).then_some(slot)
}

/// A walk over all keys of a set.
pub(crate) struct Differences {
    set: SetIndex,
    /// A drive that does not vote yet. It has to hold everything that the others know, settled or not.
    learner: Option<DriveIndex>,
    after: Option<Key>,
    /// Keys of the next range.
    limit: u32,
    /// Most keys in this range differ, so they are listed without comparing hashes first.
    is_dense: bool,
    is_over: bool,
}

impl Differences {
    /// Between the drives that vote, and the learner, if there is one.
    pub(crate) fn new(set: SetIndex, learner: Option<DriveIndex>) -> Self {
        Self { set, learner, after: None, limit: RANGE_KEYS, is_dense: false, is_over: false }
    }

    /// Looks at the next range. Returns the keys of it that are held differently; `None` at the end.
    pub(crate) async fn next(
        &mut self,
        repair: &Repair,
    ) -> Result<Option<BTreeMap<Key, DriveKeyStates>>> {
        while !self.is_over {
            if !self.is_dense {
                let hashes = self.hashes(repair).await?;
                if self.are_alike(&hashes) {
                    self.go_on_behind(hashes.into_values().next().and_then(|hash| hash.next));
                    self.limit = (2 * self.limit).min(RANGE_KEYS);
                    return Ok(Some(BTreeMap::new()));
                }
                if self.limit > SHORT_RANGE_KEYS {
                    self.limit = SHORT_RANGE_KEYS;
                    continue;
                }
            }
            let (mut keys, last) = self.keys(repair).await?;
            let all = keys.len();
            keys.retain(|_, reported| self.is_different(reported));
            self.is_dense = 2 * keys.len() > all;
            self.limit = if self.is_dense { RANGE_KEYS } else { SHORT_RANGE_KEYS };
            self.go_on_behind(last);
            return Ok(Some(keys));
        }
        Ok(None)
    }

    fn go_on_behind(&mut self, last: Option<Key>) {
        self.is_over = last.is_none();
        self.after = last;
    }

    fn are_alike(&self, said: &BTreeMap<DriveIndex, RangeHash>) -> bool {
        let first = said.values().next();
        let same = said.values().all(|hash| Some(hash.hash) == first.map(|first| first.hash));
        let ends = said.values().all(|hash| Some(&hash.next) == first.map(|first| &first.next));
        // The learner also needs unsettled records, which are listed key by key.
        let is_all = self.learner.is_none() || said.values().all(|hash| hash.is_settled);
        same && ends && is_all
    }

    fn is_different(&self, reported: &DriveKeyStates) -> bool {
        let first = reported.values().next().copied().flatten();
        let same = reported.values().all(|one| *one == first);
        !same || (self.learner.is_some() && first.is_none_or(|(_, is_settled)| !is_settled))
    }

    async fn hashes(&self, repair: &Repair) -> Result<BTreeMap<DriveIndex, RangeHash>> {
        let request = || Request::HashRange { after: self.after.clone(), limit: self.limit };
        self.ask(repair, request, |reply| match reply {
            Reply::RangeHash(hash) => Some(hash),
            _ => None,
        })
        .await
    }

    /// What drives report the keys of the range, and the last key of which all do; `None` where there are
    /// no more.
    async fn keys(&self, repair: &Repair) -> Result<(BTreeMap<Key, DriveKeyStates>, Option<Key>)> {
        let request = || Request::Scan { after: self.after.clone(), limit: self.limit };
        let pages = self.ask(repair, request, |reply| match reply {
            Reply::Scanned { entries, more } => Some((entries, more)),
            _ => None,
        });
        let pages = pages.await?;
        let (mut keys, mut end) = (BTreeMap::<Key, DriveKeyStates>::new(), None::<Key>);
        let unknown: DriveKeyStates = pages.keys().map(|drive| (*drive, None)).collect();
        for (drive, (entries, more)) in pages {
            if let Some(last) = entries.last().filter(|_| more) {
                end = Some(end.map_or(last.key.clone(), |end| end.min(last.key.clone())));
            }
            for ScanEntry { key, slot, settled, has_shards, .. } in entries {
                let reported = keys.entry(key).or_insert_with(|| unknown.clone());
                reported.insert(drive, Some((slot, settled && has_shards)));
            }
        }
        if let Some(end) = &end {
            keys.retain(|key, _| key <= end);
        }
        Ok((keys, end))
    }

    /// Asks the drives that are compared. R that vote have to answer, and the learner.
    async fn ask<T>(
        &self,
        repair: &Repair,
        request: impl Fn() -> Request,
        take: impl Fn(Reply) -> Option<T>,
    ) -> Result<BTreeMap<DriveIndex, T>> {
        let voting = repair.sets().voting_drives(self.set).iter();
        let voting = voting.filter(|drive| Some(*drive) != self.learner);
        let asked = voting.chain(self.learner).map(|drive| (drive, request())).collect();
        let mut replies = repair.sets().mailbox().send(self.set, asked);
        let mut answers = BTreeMap::new();
        while let Some((drive, reply)) = replies.next().await {
            answers.extend(take(reply).map(|answer| (drive, answer)));
        }
        let is_there = self.learner.is_none_or(|learner| answers.contains_key(&learner));
        let needed = repair.sets().quorums(self.set).read + usize::from(self.learner.is_some());
        let lacking = needed.saturating_sub(answers.len()).max(usize::from(!is_there));
        match u32::try_from(lacking).expect("at most sixteen") {
            0 => Ok(answers),
            short_by => {
                Err(Error::Unavailable { set: self.set, action: "compare its drives", short_by })
            }
        }
    }
}

impl Repair {
    /// Settles the keys after `after` that the drives hold differently although none lists them as unsettled, for about
    /// a minute. Returns how many there were, and the key after which to continue; `None` at the end.
    pub fn compare_for_a_while(
        &self,
        set: SetIndex,
        after: Option<Key>,
    ) -> LocalBoxFuture<'_, Result<(usize, Option<Key>)>> {
        Box::pin(async move {
            let (mut walk, mut settled) = (Differences { after, ..Differences::new(set, None) }, 0);
            let end = self.runtime().now().plus(COMPARE_FOR);
            while self.runtime().now() < end {
                let began = self.runtime().now();
                let Some(mut keys) = walk.next(self).await? else { break };
                let took = self.runtime().now().since(began);
                if !keys.is_empty() {
                    self.runtime().clone().sleep(LOOK_AGAIN).await;
                }
                let mut lasting = Vec::new();
                while let Some((key, reported)) = keys.pop_first() {
                    if self.current_key_states(set, &key, &reported).await == reported {
                        lasting.push(key);
                    }
                }
                settled += lasting.len();
                let settle = |key| async move {
                    if let Err(error) = self.settle_key(set, &key).await {
                        tracing::warn!(set = set.0, ?key, %error, "drives disagree on a key; not healed yet");
                    }
                };
                stream::iter(lasting).for_each_concurrent(IN_FLIGHT, settle).await;
                self.runtime().clone().sleep(took * MAKE_WAY).await;
            }
            Ok((settled, walk.after))
        })
    }

    /// The key's current state on the drives in `reported`.
    async fn current_key_states(
        &self,
        set: SetIndex,
        key: &Key,
        reported: &DriveKeyStates,
    ) -> DriveKeyStates {
        let newest = |digest: Digest| {
            let slot = digest.slots.last()?;
            Some((slot.slot, slot.settled && slot.has_shards))
        };
        let digests = self.sets().digests(set, key).await.into_iter();
        let same = digests.filter(|(drive, _)| reported.contains_key(drive));
        same.map(|(drive, digest)| (drive, newest(digest))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_counts_as_settled_only_if_all_other_drives_report_the_same_settled_slot() {
        let (slot, learner) = (Slot::first(1), DriveIndex(2));
        let rest = |reported: [Option<(Slot, bool)>; 4]| {
            let reported =
                reported.into_iter().zip(0..).map(|(said, drive)| (DriveIndex(drive), said));
            rest_of(&reported.collect(), learner)
        };
        let settled = Some((slot, true));
        assert_eq!(rest([settled, settled, None, settled]), Some(slot));
        assert_eq!(rest([settled, settled, Some((slot.next(), false)), settled]), Some(slot));
        assert_eq!(rest([settled, None, None, settled]), None, "one does not know it");
        assert_eq!(rest([None, settled, settled, settled]), None, "the first does not know it");
        assert_eq!(rest([settled, Some((slot, false)), None, settled]), None, "not settled on one");
        assert_eq!(rest([settled, settled, None, Some((slot.next(), true))]), None, "a newer slot");
        assert_eq!(rest([None, None, settled, None]), None, "only the newcomer knows it");
    }
}
