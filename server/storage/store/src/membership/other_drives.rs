//! The other drives of a set, as one drive needs them to rebuild its index ([`Peers`]): whether it may go offline, which
//! keys exist in a range that it has lost, and whether its lost shards can be rebuilt.
//!
//! For the lost keys this does what [`crate::membership`] does for a new drive. A newer map ends every ballot in which the
//! drive took part, and only voting drives that have installed that map are asked.
//!
//! Half of a set's drives can read every key, but cannot decide a map. If the other half is
//! damaged, one of those gives up its vote. As a learner it completes the write quorum, and the
//! others rebuild their indexes as usual.

use std::collections::{BTreeMap, BTreeSet};

use basalt_engine::drive::{KeyRange, Peers};
use basalt_engine::record::Record;
use basalt_engine::request::{DriveStatus, Member, Reply, Request, SetMap};
use basalt_engine::seam::{Clock, Random};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveId, DriveIndex, Incarnation, Key, PayloadId, SetIndex, Slot};
use basalt_engine::{Error as DriveError, Result as DriveResult};
use basalt_sets::api::StorageClass;
use basalt_sets::error::Result;
use basalt_sets::sets::query::STEP_DEADLINE;
use futures_util::future::join_all;

use super::{SetMembership, map_key};

/// Keys or buckets that one request asks a drive for.
const PAGE: u32 = 512;
const TOO_FEW: DriveError =
    DriveError::Unavailable { reason: "too few other drives of its set can read the lost keys" };

pub struct OtherDrives {
    membership: SetMembership,
    set: SetIndex,
    position: DriveIndex,
    /// The voting drives that are asked for keys. After [`Self::install`], only those that have `map`.
    sources: DriveSet,
    map: Option<SetMap>,
    closed: BTreeSet<Incarnation>,
    may_give_up_vote: bool,
}

impl OtherDrives {
    /// All drives of `set` but the one at `position`.
    pub fn of(membership: &SetMembership, set: SetIndex, position: DriveIndex) -> Self {
        let sources = membership.sets().voting_drives(set) - DriveSet::one(position);
        let (membership, closed) = (membership.clone(), BTreeSet::new());
        Self { membership, set, position, sources, map: None, closed, may_give_up_vote: false }
    }

    fn all(&self) -> DriveSet {
        DriveSet::all(self.membership.sets().drive_count(self.set))
    }
    fn others(&self) -> DriveSet {
        self.all() - DriveSet::one(self.position)
    }
    pub fn parity(&self) -> usize {
        self.membership.sets().parity(self.set, StorageClass::Standard).into()
    }

    /// The replies that come in time.
    async fn ask(&self, drives: DriveSet, request: Request) -> BTreeMap<DriveIndex, Reply> {
        let mut answers = BTreeMap::new();
        if drives.is_empty() {
            return answers;
        }
        let requests = drives.iter().map(|drive| (drive, request.clone())).collect();
        let mut replies = self.membership.sets().mailbox().send_required(self.set, requests);
        let deadline = self.membership.runtime().now().plus(STEP_DEADLINE);
        while let Some((drive, reply)) =
            self.membership.sets().next_before(&mut replies, deadline).await
        {
            answers.insert(drive, reply);
        }
        answers
    }

    /// The other drives that are online and vote.
    async fn voting(&self) -> BTreeMap<DriveIndex, Box<DriveStatus>> {
        let mut statuses = BTreeMap::new();
        for (drive, reply) in self.ask(self.all(), Request::Status).await {
            if let Reply::Status(status) = reply {
                self.membership.sets().learn_map(self.set, status.map.clone());
                statuses.insert(drive, status);
            }
        }
        let members = self.membership.sets().map(self.set).drives;
        statuses.retain(|at, status| {
            *at != self.position
                && members[usize::from(at.0)] == Member { drive: status.drive, voting: true }
        });
        statuses
    }

    /// How many other drives are offline, do not vote, are damaged as a whole, or have a status that is not `wanted`.
    async fn missing(&self, wanted: impl Fn(&DriveStatus) -> bool) -> usize {
        let voting = self.voting().await.into_iter().filter(|(_, status)| wanted(status));
        let voting = voting.map(|(drive, _)| drive).collect();
        self.others().len() - self.able_to_decide_map(voting).await.len()
    }

    /// Those of `drives` that can read the register of the set's map.
    async fn able_to_decide_map(&self, drives: DriveSet) -> DriveSet {
        let digest = Request::Digest { key: map_key(self.set), payload: false };
        let replies = self.ask(drives, digest).await.into_iter();
        replies.filter(|(_, reply)| matches!(reply, Reply::Digest(_))).map(|(at, _)| at).collect()
    }

    /// Whether this drive should give up its vote, so that the set can decide a map again. With `is_overdue` it does
    /// not wait for offline drives, or for another damaged drive to do so.
    pub async fn need_a_learner(&self, is_overdue: bool) -> bool {
        let voting = self.voting().await;
        let online: DriveSet = voting.keys().copied().collect();
        let able = self.able_to_decide_map(online | DriveSet::one(self.position)).await;
        let is_healthy =
            |at: &DriveIndex| voting.get(at).is_some_and(|it| it.unreadable_pages == 0);
        let healthy = able.iter().filter(is_healthy).count();
        let is_first = (self.all() - able).iter().next() == Some(self.position);
        let quorums = self.membership.sets().quorums(self.set);
        !able.contains(self.position)
            && able.len() < quorums.accept
            && healthy >= quorums.read
            && (is_overdue || (is_first && online == self.others()))
    }

    /// Lets the rebuild give the drive a new id, where it has no newer map.
    pub fn allow_giving_up_vote(&mut self) {
        self.may_give_up_vote = true;
    }

    /// Whether the set still reads and writes without the drive, or has all of its other drives.
    pub async fn allow_going_offline(&self) -> bool {
        let beyond_quorum = self.all().len() - self.membership.sets().quorums(self.set).accept;
        let missing = self.missing(|_| true).await;
        missing == 0 || missing < beyond_quorum.min(self.parity())
    }

    /// Whether every other drive is online, votes, and knows of no damage.
    pub async fn are_healthy(&self) -> bool {
        self.missing(|status| status.unreadable_pages == 0).await == 0
    }

    /// Whether a read quorum of the other drives can list every part of `range`.
    pub async fn cover(&self, range: KeyRange) -> DriveResult<()> {
        let mut rest = Some(range);
        while let Some(range) = rest {
            rest = self.keys(&range).await?.1;
        }
        Ok(())
    }

    /// Decides a map of the same members, one epoch on, and gives it to no drive yet. Of drives that try this at the same
    /// time one succeeds.
    pub async fn decide_newer_map(&self) -> Result<SetMap> {
        self.membership.change_map(self.set, |_| Ok(())).await
    }

    /// Gives `map` to every drive that is online. From now on only the other voting drives that took it are asked.
    pub async fn install(&mut self, map: SetMap) {
        let replies = self.ask(self.all(), Request::InstallMap { map: map.clone() }).await;
        let has_it = |drive: &DriveIndex| {
            matches!(replies.get(drive), Some(Reply::Done))
                && map.drives[usize::from(drive.0)].voting
        };
        self.sources = self.others().iter().filter(has_it).collect();
        self.membership.sets().learn_map(self.set, map.clone());
        self.map = Some(map);
    }

    /// Notes the buckets that are closed on the drives that answer, this one included.
    pub async fn note_closed_buckets(&mut self) {
        let closed = join_all(self.all().iter().map(|drive| self.closed_on(drive))).await;
        self.closed.extend(closed.into_iter().flatten());
    }

    async fn closed_on(&self, drive: DriveIndex) -> Vec<Incarnation> {
        let mut closed = Vec::new();
        loop {
            let request = Request::Closed { after: closed.last().copied(), limit: PAGE };
            match self.ask(DriveSet::one(drive), request).await.remove(&drive) {
                Some(Reply::Closed(page)) if !page.is_empty() => closed.extend(page),
                _ => return closed,
            }
        }
    }
}

impl Peers for OtherDrives {
    fn map(&self) -> Option<SetMap> {
        self.map.clone()
    }

    async fn keys(&self, range: &KeyRange) -> DriveResult<(Vec<Key>, Option<KeyRange>)> {
        let scan = Request::Scan { after: range.after.clone(), limit: PAGE };
        let pages = self.ask(self.sources, scan).await;
        // A scan carries no epoch: an empty drive may have answered in the place of a voting one.
        let voting = self.voting().await;
        let is_same = |drive: &DriveIndex| {
            let was = self.map.as_ref().map(|map| map.drives[usize::from(drive.0)].drive);
            voting.get(drive).is_some_and(|status| was.is_none_or(|was| was == status.drive))
        };
        let pages = pages.into_iter().filter(|(drive, _)| is_same(drive));
        let pages = pages.filter_map(|(_, reply)| match reply {
            Reply::Scanned { entries, more } => {
                Some((entries.into_iter().map(|entry| entry.key).collect(), more))
            }
            _ => None,
        });
        covered(range, pages.collect(), self.membership.sets().quorums(self.set).read)
            .ok_or(TOO_FEW)
    }

    async fn head(&self, key: &Key) -> DriveResult<Option<(Slot, Record)>> {
        self.membership.registers().for_records().decide_head(self.set, key).await.map_err(|error| {
            tracing::warn!(set = self.set.0, ?key, %error, "a key cannot be restored from the other drives yet");
            TOO_FEW
        })
    }

    async fn possible_heads(&self, key: &Key) -> DriveResult<Vec<Record>> {
        let request = Request::Digest { key: key.clone(), payload: false };
        let digests = self.ask(self.sources, request).await.into_values();
        let digests = digests.filter_map(|reply| match reply {
            Reply::Digest(digest) => Some(digest),
            _ => None,
        });
        let digests: Vec<_> = digests.collect();
        if digests.len() < self.membership.sets().quorums(self.set).read {
            return Err(TOO_FEW);
        }
        let slots = || digests.iter().flat_map(|digest| &digest.slots);
        let decided = slots().filter(|it| it.certified).map(|it| it.slot).max();
        let newest = slots().filter(|it| Some(it.slot) >= decided);
        Ok(newest.filter_map(|it| Some(it.accepted.as_ref()?.1.clone())).collect())
    }

    async fn new_id(&self) -> Option<DriveId> {
        if !self.may_give_up_vote {
            return None;
        }
        let healthy = self.others().len() - self.missing(|it| it.unreadable_pages == 0).await;
        (healthy >= self.membership.sets().quorums(self.set).read)
            .then(|| DriveId(self.membership.runtime().random_u128()))
    }

    async fn can_do_without(&self, payload: PayloadId, data_shards: Option<usize>) -> bool {
        let replies = self.ask(self.others(), Request::Holds { payloads: vec![payload] }).await;
        let count = |answer: bool| {
            replies.values().filter(|it| matches!(it, Reply::Holds(it) if *it == [answer])).count()
        };
        let (holders, all_answered) =
            (count(true), count(true) + count(false) == self.others().len());
        match data_shards {
            Some(needed) => holders >= needed,
            // A part, whose storage class is not known here, or a shard of a write that came to nothing.
            None => {
                let reduced =
                    self.membership.sets().parity(self.set, StorageClass::ReducedRedundancy);
                let parity = self.parity().min(reduced.into()).max(1);
                let is_redundant = holders + parity >= self.all().len();
                self.parity() > 0 && (is_redundant || (all_answered && holders == 0))
            }
        }
    }

    fn closed(&self) -> Vec<Incarnation> {
        self.closed.iter().copied().collect()
    }
}

/// The keys of `range` as far as `quorum` of the `pages` reach, and the rest of the range. Each page has the first keys
/// of one drive, and says whether more follow.
fn covered(
    range: &KeyRange,
    pages: Vec<(Vec<Key>, bool)>,
    quorum: usize,
) -> Option<(Vec<Key>, Option<KeyRange>)> {
    let complete = pages.iter().filter(|(_, more)| !more).count();
    let mut ends: Vec<&Key> =
        pages.iter().filter(|(_, more)| *more).filter_map(|(keys, _)| keys.last()).collect();
    ends.sort_unstable();
    let end = match quorum.checked_sub(complete + 1) {
        Some(further) => Some((*ends.iter().nth_back(further)?).clone()),
        None => None,
    };
    let end = end.filter(|end| range.last.as_ref().is_none_or(|last| end < last));
    let last = end.as_ref().or(range.last.as_ref());
    let keys = pages.iter().flat_map(|(keys, _)| keys);
    let keys: BTreeSet<&Key> = keys.filter(|key| last.is_none_or(|last| *key <= last)).collect();
    let keys = keys.into_iter().cloned().collect();
    Some((keys, end.map(|end| KeyRange { after: Some(end), last: range.last.clone() })))
}
