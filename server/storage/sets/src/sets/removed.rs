//! The erasure sets of removed pools. They keep their numbers. Once they are left off the command
//! line they behave as if all their drives were offline, because an outdated record may name them.

use std::rc::Rc;

use basalt_engine::error::Error;
use basalt_engine::level::FeatureLevel;
use basalt_engine::removed_pools::RemovedPools;
use basalt_engine::request::{Member, Reply, Request, SetMap};
use basalt_engine::units::{DriveIndex, SET_DRIVES_MAX, SetIndex};
use basalt_net::cross_set::Members;
use basalt_net::mailbox::{Mailbox, Replies};
use basalt_net::node::NodeIndex;
use basalt_net::queueing_delay::QueueingDelay;
use basalt_net::write_watch::WriteWatches;

use super::{ClassParity, ErasureSets};

impl ErasureSets {
    /// The pools that nothing needs any more, as far as this core knows.
    pub fn removed(&self) -> RemovedPools {
        self.state.removed.get()
    }

    /// As [`Self::removed`], with a pool that is leaving the members of the cluster records.
    pub(crate) fn removals(&self) -> RemovedPools {
        self.state.removals.get()
    }

    pub(crate) fn learn_removals(&self, removals: RemovedPools) {
        self.state.removals.update(|known| known.max(removals));
    }

    pub fn record_members(&self) -> Members {
        self.state.record_members.get()
    }

    /// Ignores a membership whose removed pools this core has not learned yet.
    pub(crate) fn learn_record_members(&self, members: Members) {
        if members > self.record_members()
            && usize::from(members.era.div_ceil(2)) <= self.removals().len()
        {
            self.state.record_members.set(members);
            self.learn_stored_level(FeatureLevel::ClusterRecords);
            let removed = self.removals().first((members.era / 2).into());
            self.state.removed.update(|known| known.max(removed));
            self.learn_set_count(usize::from(members.count()) + removed.set_count());
        }
    }

    /// The number of `set` among `members`. It is beyond their count if the set is no member.
    pub(crate) fn rank(&self, members: Members, set: SetIndex) -> u16 {
        if members.era == 0 {
            return set.0;
        }
        let gone = self.removals().first(members.era.div_ceil(2).into());
        let leaving = gone.iter().next_back().filter(|_| members.is_shrinking());
        if let Some(pool) = leaving.filter(|pool| pool.contains(&set.0)) {
            return members.target + set.0 - pool.start;
        }
        let below = gone.iter().filter(|pool| pool.end <= set.0);
        let rank = set.0 - below.map(|pool| pool.end - pool.start).sum::<u16>();
        if gone.contains(set) || rank >= members.target { u16::MAX } else { rank }
    }

    pub fn member_sets(&self, members: Members) -> impl Iterator<Item = SetIndex> {
        (0..self.count())
            .map(SetIndex)
            .filter(move |set| self.rank(members, *set) < members.count())
    }
}

/// A map without drives becomes one that has every position that a record can name.
pub fn or_placeholder(map: &SetMap) -> SetMap {
    match map.drives.is_empty() {
        true => SetMap { drives: vec![Member::VACANT; SET_DRIVES_MAX], ..map.clone() },
        false => map.clone(),
    }
}

/// Spreads the parity of the `listed` sets over all set numbers.
pub(super) fn by_set(listed: &[ClassParity], is_listed: &[bool]) -> Vec<ClassParity> {
    let mut listed = listed.iter();
    let parity = |is_listed: &bool| match is_listed {
        true => *listed.next().expect("every set has its parity"),
        false => ClassParity { standard: 0, reduced_redundancy: 0 },
    };
    is_listed.iter().map(parity).collect()
}

pub(super) fn with_unlisted_sets(
    inner: Box<dyn Mailbox>,
    is_listed: &Rc<[bool]>,
) -> Box<dyn Mailbox> {
    match is_listed.contains(&false) {
        true => Box::new(WithUnlistedSets { inner, is_listed: is_listed.clone() }),
        false => inner,
    }
}

struct WithUnlistedSets {
    inner: Box<dyn Mailbox>,
    is_listed: Rc<[bool]>,
}

impl WithUnlistedSets {
    fn has(&self, set: SetIndex) -> bool {
        self.is_listed[usize::from(set.0)]
    }
}

impl Mailbox for WithUnlistedSets {
    fn drive_count(&self, set: SetIndex) -> usize {
        if self.has(set) { self.inner.drive_count(set) } else { SET_DRIVES_MAX }
    }

    fn remote_node(&self, set: SetIndex, drive: DriveIndex) -> Option<NodeIndex> {
        if self.has(set) { self.inner.remote_node(set, drive) } else { None }
    }

    fn send(&self, set: SetIndex, requests: Vec<(DriveIndex, Request)>) -> Replies {
        if self.has(set) { self.inner.send(set, requests) } else { fail(requests) }
    }

    fn send_required(&self, set: SetIndex, requests: Vec<(DriveIndex, Request)>) -> Replies {
        if self.has(set) { self.inner.send_required(set, requests) } else { fail(requests) }
    }

    fn notify(&self, set: SetIndex, requests: Vec<(DriveIndex, Request)>) {
        if self.has(set) {
            self.inner.notify(set, requests);
        }
    }

    fn queueing_delay(&self) -> Rc<QueueingDelay> {
        self.inner.queueing_delay()
    }

    fn write_watches(&self) -> Rc<WriteWatches> {
        self.inner.write_watches()
    }
}

fn fail(requests: Vec<(DriveIndex, Request)>) -> Replies {
    let (sender, replies) = Replies::expect(requests.len());
    for (drive, _) in requests {
        sender.send(drive, Reply::Failed(Error::Unavailable { reason: "its pool was removed" }));
    }
    replies
}
