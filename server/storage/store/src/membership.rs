//! Membership of an erasure set. Its map is decided like any other value, one epoch at a time.
//!
//! A replacement drive joins as a non-voting learner, whether it is empty or a former member. Once
//! that map is durable on W drives, every later decision reaches its quorum without the replaced
//! drive. A full comparison then copies every key known to R voting drives to the learner, and only
//! then does a further map let it vote. An empty heal queue does not prove that the learner is
//! complete; the comparison does.

pub mod fence;
pub mod other_drives;

use std::rc::Rc;
use std::time::Duration;

use basalt_engine::handle::RuntimeHandle;
use basalt_engine::request::{Member, Reply, Request, SetMap};
use basalt_engine::seam::Clock;
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{
    Ballot, DriveId, DriveIndex, Epoch, Incarnation, Key, Keyspace, SetIndex,
};
use basalt_sets::api::StorageClass;
use basalt_sets::error::{Error, Result};
use basalt_sets::format::set_keys::MAPS;
use basalt_sets::register::write::Write;
use basalt_sets::register::{RegisterState, Registers};
use basalt_sets::sets::ErasureSets;
use basalt_sets::sets::query::STEP_DEADLINE;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::future::LocalBoxFuture;

use crate::layer::Layer;

/// How many drives of a set are online, and how many are required.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct QuorumCount {
    /// Drives that do not answer, do not vote, or are damaged: what only these hold cannot be relied on.
    pub missing: usize,
    /// Drives that may be missing while every object of class STANDARD is read. One with less parity may need a
    /// drive that was replaced, which finds its place again.
    pub spare: usize,
    /// How many drives may be missing while decided values can still be determined.
    pub deciding_without: usize,
    /// Drives that may be missing while the others are a majority.
    pub majority_without: usize,
}

/// Changes which drives belong to an erasure set.
pub type SetMembership = Layer<MembershipState>;

/// The layers that [`SetMembership`] uses.
pub struct MembershipState {
    pub(crate) sets: ErasureSets,
    pub(crate) registers: Rc<RegisterState>,
}

impl SetMembership {
    fn runtime(&self) -> &RuntimeHandle {
        self.state.sets.runtime()
    }

    fn sets(&self) -> &ErasureSets {
        &self.state.sets
    }

    fn registers(&self) -> Registers {
        self.lower_layer(&self.state.registers)
    }

    /// Polls all drives of a set for whether they are online and voting.
    pub async fn count_quorum(&self, set: SetIndex) -> QuorumCount {
        let drives = DriveSet::all(self.sets().drive_count(set)).iter();
        let requests = drives.map(|drive| (drive, Request::Status)).collect();
        let mut replies = self.sets().mailbox().send_required(set, requests);
        let deadline = self.runtime().now().plus(STEP_DEADLINE);
        let mut answered = Vec::new();
        while let Some((position, reply)) = self.sets().next_before(&mut replies, deadline).await {
            if let Reply::Status(status) = reply {
                self.sets().learn_map(set, status.map);
                answered.push((position, status.drive));
            }
        }
        // A damaged drive reports its status, but no keys.
        let digest = || Request::Digest { key: map_key(set), payload: false };
        let requests = answered.iter().map(|(position, _)| (*position, digest())).collect();
        let (mut replies, mut sound) =
            (self.sets().mailbox().send_required(set, requests), DriveSet::EMPTY);
        let deadline = self.runtime().now().plus(STEP_DEADLINE);
        while let Some((position, reply)) = self.sets().next_before(&mut replies, deadline).await {
            if matches!(reply, Reply::Digest(_)) {
                sound.insert(position);
            }
        }
        answered.retain(|(position, _)| sound.contains(*position));
        let members = self.sets().map(set).drives;
        let is_full = |(position, drive): &&(DriveIndex, DriveId)| {
            members[usize::from(position.0)] == Member { drive: *drive, voting: true }
        };
        let full = answered.iter().filter(is_full).count();
        QuorumCount {
            missing: members.len() - full,
            spare: self.sets().parity(set, StorageClass::Standard).into(),
            deciding_without: members.len() - self.sets().quorums(set).read,
            majority_without: members.len() - self.sets().quorums(set).accept,
        }
    }

    /// Waits briefly while another drive may be about to join, as those of a replaced node do one after another. A
    /// comparison that began earlier could not [admit](Self::admit) its learner, and would decode objects that the
    /// later drive needs too. Returns the current map, or `None` if the members have changed meanwhile.
    pub async fn await_joining_drives(&self, set: SetIndex) -> Option<SetMap> {
        /// Drives whose maps collide try again each second.
        const WAIT: Duration = Duration::from_secs(5);
        const POLL_INTERVAL: Duration = Duration::from_millis(500);
        let (members, began) = (self.sets().map(set).drives, self.runtime().now());
        let all = DriveSet::all(members.len());
        loop {
            let mut absent = all;
            for (position, reply) in self.sets().poll(set, all, WAIT, || Request::Status).await {
                let Reply::Status(status) = reply else { continue };
                if status.drive == members[usize::from(position.0)].drive {
                    absent.remove(position);
                }
                self.sets().learn_map(set, status.map);
            }
            let map = self.sets().map(set);
            if map.drives != members {
                return None;
            }
            if absent.is_empty() || self.runtime().now().since(began) >= WAIT {
                return Some(map);
            }
            self.runtime().sleep(POLL_INTERVAL).await;
        }
    }

    /// Removes offline drives from the map, if a write quorum of voting drives remains. A drive that returns joins like
    /// one that was replaced.
    pub fn vacate(&self, set: SetIndex, positions: DriveSet) -> LocalBoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let needed = self.sets().quorums(set).accept;
            let vacate = |map: &mut SetMap| {
                positions.iter().for_each(|at| map.drives[usize::from(at.0)] = Member::VACANT);
                let voting = map.drives.iter().filter(|member| member.voting).count();
                match needed.saturating_sub(voting) as u32 {
                    0 => Ok(()),
                    short_by => Err(Error::Unavailable { set, action: "remove a drive", short_by }),
                }
            };
            let map = self.change_map(set, vacate).await?;
            self.sets().install(set, &map).await.map(drop)
        })
    }

    /// Decides a map with `drive` as a learner at `position`. The drive now at that position no
    /// longer counts as voting, regardless of the current map: it may only accept the new map.
    pub fn join(
        &self,
        set: SetIndex,
        position: DriveIndex,
        drive: DriveId,
    ) -> LocalBoxFuture<'_, Result<SetMap>> {
        Box::pin(async move {
            self.sets().set_candidate(set, position, true);
            let join = |map: &mut SetMap| {
                map.drives[usize::from(position.0)] = Member { drive, voting: false };
                Ok(())
            };
            let joined = self.change_map(set, join).await;
            self.sets().set_candidate(set, position, false);
            joined
        })
    }

    /// Decides a map in which the drive at `position` votes. To be called after a full compare that found nothing
    /// lacking, and began with the members `compared`.
    pub fn admit<'a>(
        &'a self,
        set: SetIndex,
        position: DriveIndex,
        compared: &'a [Member],
    ) -> LocalBoxFuture<'a, Result<SetMap>> {
        Box::pin(async move {
            let admit = |map: &mut SetMap| {
                if !have_stayed(compared, &map.drives) {
                    return Err(Error::Conflict);
                }
                map.drives[usize::from(position.0)].voting = true;
                Ok(())
            };
            let map = self.change_map(set, admit).await?;
            self.sets().install(set, &map).await?;
            Ok(map)
        })
    }

    /// The newest map that was decided, whether or not any drive has installed it.
    pub fn decided_map(&self, set: SetIndex) -> LocalBoxFuture<'_, Result<Option<SetMap>>> {
        Box::pin(async move {
            let read = self.registers().read_key(set, &map_key(set)).await?;
            Ok(read.live().and_then(|record| decode_map(record.metadata())))
        })
    }

    /// Decides a map of the same members, one epoch on, and makes it durable: what was begun before
    /// and is not decided by then has come to nothing, wherever its messages are.
    pub async fn renew_map(&self, set: SetIndex) -> Result<()> {
        let map = self.change_map(set, |_| Ok(())).await?;
        self.sets().install(set, &map).await.map(drop)
    }

    /// Gives the set its first generation. Every node must support generations.
    pub async fn begin_generations(&self, set: SetIndex) -> Result<()> {
        let begin = |map: &mut SetMap| {
            map.generation = map.generation.max(1);
            Ok(())
        };
        let map = self.change_map(set, begin).await?;
        self.sets().install(set, &map).await.map(drop)
    }

    pub async fn change_map(
        &self,
        set: SetIndex,
        change: impl FnOnce(&mut SetMap) -> Result<()>,
    ) -> Result<SetMap> {
        let key = map_key(set);
        let before = self.registers().read_key(set, &key).await?;
        // A map that was decided and never installed comes first.
        let decided = before.live().and_then(|record| decode_map(record.metadata()));
        if let Some(decided) = decided.filter(|decided| decided.epoch > self.sets().map(set).epoch)
        {
            self.sets().install(set, &decided).await?;
        }
        let mut map = self.sets().map(set);
        map.epoch = Epoch(map.epoch.0 + 1);
        change(&mut map)?;
        let record = self.registers().system_record(encode_map(&map));
        let write = Write::staged(key, record, before.condition(), &before, None);
        self.registers().write_key(set, write).await?;
        Ok(map)
    }
}

/// Whether no drive was exchanged or has lost its vote. Scans carry no epoch: a compare may have taken the word of a blank
/// drive, which joined on another core or node, for that of the one before it.
fn have_stayed(before: &[Member], now: &[Member]) -> bool {
    before.iter().zip(now).all(|(was, is)| was.drive == is.drive && (is.voting || !was.voting))
}

/// Whether the proposer of a map at `ballot` treats the drive at `position` as voting.
pub fn is_treated_as_voting(ballot: Ballot, position: DriveIndex) -> bool {
    ballot.proposer >> position.0 & 1 == 0
}

/// The register that holds a set's map, on the set itself.
pub fn map_key(set: SetIndex) -> Key {
    let name = format!("{MAPS}{}", set.0);
    Key::new(Keyspace::System, Incarnation::default(), name.as_bytes())
}

/// Epoch (u64), drive count (u8), then for each drive its id (u128) and whether it votes (u8), then the
/// generation (u32), unless it is 0.
fn encode_map(map: &SetMap) -> Bytes {
    let mut out = BytesMut::new();
    out.put_u64_le(map.epoch.0);
    out.put_u8(u8::try_from(map.drives.len()).expect("at most sixteen"));
    for member in &map.drives {
        out.put_u128_le(member.drive.0);
        out.put_u8(u8::from(member.voting));
    }
    if map.generation > 0 {
        out.put_u32_le(map.generation);
    }
    out.freeze()
}

fn decode_map(mut bytes: Bytes) -> Option<SetMap> {
    let epoch = Epoch(bytes.try_get_u64_le().ok()?);
    let count = bytes.try_get_u8().ok()?;
    let mut drives = Vec::with_capacity(usize::from(count));
    for _ in 0..count {
        let drive = DriveId(bytes.try_get_u128_le().ok()?);
        drives.push(Member { drive, voting: bytes.try_get_u8().ok()? == 1 });
    }
    let generation = if bytes.is_empty() { 0 } else { bytes.try_get_u32_le().ok()? };
    Some(SetMap { epoch, generation, drives })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestStore;

    #[test]
    fn a_learner_is_not_admitted_if_another_drive_lost_its_vote_during_the_comparison() {
        let world = TestStore::new(6, 1_700_000_000_000);
        let (store, set) = (world.store.for_records(), SetIndex(0));
        world.simulation.block_on(&world.runtime, async move {
            let join = async |at: u8| {
                let drive = store.sets().map(set).drives[usize::from(at)].drive;
                let map = store.membership().join(set, DriveIndex(at), drive).await.unwrap();
                store.sets().install(set, &map).await.unwrap();
                map.drives
            };
            let (one_blank, two_blank) = (join(0).await, join(1).await);
            assert_eq!(
                store.membership().admit(set, DriveIndex(0), &one_blank).await,
                Err(Error::Conflict)
            );
            for at in [0, 1] {
                store
                    .membership()
                    .admit(set, DriveIndex(at), &two_blank)
                    .await
                    .expect("others may gain a vote");
            }
            assert_eq!(store.sets().voting_drives(set), DriveSet::all(4));
        });
    }
}
