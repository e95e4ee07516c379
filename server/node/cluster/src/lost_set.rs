//! The steps that replace an erasure set which the operator has given up
//! (`docs/internals/lost-sets.md`). Each can be interrupted and repeated.
//!
//! Invariant: all other sets record the loss before the new set gets its first map.

use std::cell::Cell;
use std::time::Duration;

use basalt_engine::generation::turned;
use basalt_engine::request::{Member, Reply, Request, SetMap};
use basalt_engine::seam::Clock;
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveId, DriveIndex, Epoch, SetIndex};
use basalt_net::wire::message::VERSION_LOST_SETS;
use basalt_sets::format::epoch;
use basalt_sets::placement::PARTITIONS;
use basalt_sets::set_name;
use basalt_store::Store;
use futures_util::future::LocalBoxFuture;

/// Longer than a newly opened drive holds requests for its rollback check.
const STATUS_DEADLINE: Duration = Duration::from_secs(5);
/// The lost set may be one term ahead of the others, and must end two behind.
const TERMS_PER_LOSS: u64 = 3;
/// The epoch of a drive that waits for the first map of its set.
pub(crate) const WAITING: Epoch = Epoch(0);
/// How long a marker, and then the waiting drive, counts as the operator's consent.
pub(crate) const CONSENT_LIFETIME: Duration = Duration::from_secs(24 * 60 * 60);
/// The bits of a waiting drive's ID that hold the time of its formatting, in milliseconds.
const FORMATTED_MS: u128 = (1 << 48) - 1;

pub(crate) const OLD_DRIVE: &str = "it is from before its erasure set was given up, so it is \
    neither used nor changed. Put back the drive that replaced it, or an empty one";

/// Why a set is not replaced yet.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Obstacle {
    #[error(
        "only {marked} of its {drives} drives are marked. Start all its nodes, and run \
             `basalt give-up-set` on an empty drive at each of its paths"
    )]
    Unmarked { marked: usize, drives: usize },
    #[error("{} is replaced first", set_name::of(*.0))]
    OtherSetFirst(SetIndex),
    #[error(
        "a drive of {} was marked more than a day ago. Mount the set's old drives, or erase the \
         marked ones and run `basalt give-up-set` again",
        set_name::of(*.0)
    )]
    Expired(SetIndex),
    #[error(
        "the remaining sets may lack buckets, users or keys. Put the drives of a lost set back, \
             or restore a backup"
    )]
    TooFewSets,
    #[error("this deployment cannot give up more sets")]
    NoTermLeft,
    #[error("a connected node runs a release that cannot give up sets. Upgrade every node")]
    OlderPeer,
    #[error(transparent)]
    Store(#[from] basalt_store::Error),
}

/// The ID of a waiting drive that is formatted at `now_ms`.
pub(crate) fn waiting_drive_id(random: u128, now_ms: u64) -> DriveId {
    DriveId((random & !FORMATTED_MS) | u128::from(now_ms))
}

fn has_expired(drive: DriveId, now_ms: u64) -> bool {
    (drive.0 & FORMATTED_MS).abs_diff(u128::from(now_ms)) > CONSENT_LIFETIME.as_millis()
}

/// Learns the set's newest map. Returns the drives that reply, in order, with their epochs.
pub(crate) async fn poll_drives(store: &Store, set: SetIndex) -> Vec<(DriveIndex, DriveId, Epoch)> {
    let (sets, mut drives) = (store.sets(), Vec::new());
    let all = DriveSet::all(sets.drive_count(set));
    for (position, reply) in sets.poll(set, all, STATUS_DEADLINE, || Request::Status).await {
        if let Reply::Status(status) = reply {
            drives.push((position, status.drive, status.map.epoch));
            sets.learn_map(set, status.map);
        }
    }
    drives.sort_unstable();
    drives
}

/// The members of the new set, once every position has a waiting drive.
async fn waiting_drives(store: &Store, set: SetIndex) -> Result<Vec<Member>, Obstacle> {
    let mut found = poll_drives(store, set).await;
    found.retain(|(_, _, epoch)| *epoch == WAITING);
    let (marked, drives) = (found.len(), store.sets().drive_count(set));
    if marked < drives {
        return Err(Obstacle::Unmarked { marked, drives });
    }
    let now_ms = store.runtime().confirmed_wall().0;
    if now_ms == 0 {
        return Err(basalt_store::Error::UNCONFIRMED_TIME.into());
    }
    if found.iter().any(|(_, drive, _)| has_expired(*drive, now_ms)) {
        return Err(Obstacle::Expired(set));
    }
    Ok(found.into_iter().map(|(_, drive, _)| Member { drive, voting: true }).collect())
}

/// A generation after all known ones: keys may move to the new set, and cores cache the lost one's slots.
pub(crate) fn new_generation(store: &Store) -> u32 {
    let newest = store.sets().indexes().map(|set| store.sets().generation(set)).max();
    newest.filter(|newest| *newest > 0).map_or(0, |newest| turned(newest + 1))
}

/// Records on the other sets that `set` is lost, and returns the first map of its replacement.
/// `target` keeps the new term between attempts.
pub(crate) fn give_up<'a>(
    store: &'a Store,
    set: SetIndex,
    target: &'a Cell<Option<u64>>,
) -> LocalBoxFuture<'a, Result<SetMap, Obstacle>> {
    Box::pin(async move {
        let drives = waiting_drives(store, set).await?;
        let mut others = Vec::new();
        for other in store.sets().indexes().filter(|other| *other != set) {
            match waiting_drives(store, other).await {
                Ok(_) if other < set => return Err(Obstacle::OtherSetFirst(other)),
                Ok(_) => {}
                Err(expired @ Obstacle::Expired(_)) => return Err(expired),
                Err(_) => others.push(other),
            }
        }
        store
            .values()
            .records()
            .sources_among(others.clone())
            .await?
            .ok_or(Obstacle::TooFewSets)?;
        let terms = others.iter().map(|other| epoch::term(store.sets().epoch(*other)));
        let current = terms.max().unwrap_or(0);
        let last = target.get().filter(|last| *last >= current).unwrap_or(current + TERMS_PER_LOSS);
        if last > epoch::TERM_MAX {
            return Err(Obstacle::NoTermLeft);
        }
        target.set(Some(last));
        for term in current..=last {
            if !store.sets().connected_peers_support(VERSION_LOST_SETS) {
                return Err(Obstacle::OlderPeer);
            }
            for other in &others {
                change_epoch(store, *other, &|epoch| epoch::raised_to(epoch, term)).await?;
            }
        }
        log_loss(store, set).await;
        Ok(SetMap { epoch: epoch::of_replacement(last), generation: new_generation(store), drives })
    })
}

async fn log_loss(store: &Store, set: SetIndex) {
    let percent_of_names = store.registers().assignment().await.ok().map(|assignment| {
        let partitions = assignment.counts().get(usize::from(set.0)).copied().unwrap_or(0);
        (100.0 * f64::from(partitions) / f64::from(PARTITIONS)).round() as u64
    });
    tracing::error!(
        set = set.0,
        percent_of_names,
        "erasure set was given up: its objects, versions and uploads are lost, in every bucket. \
         Write them again from a backup; see docs/operating/lost-set.md"
    );
}

/// Copies the cluster records to the new `set`, and lets it take part in them.
pub(crate) fn restore_records(
    store: &Store,
    set: SetIndex,
) -> LocalBoxFuture<'_, Result<(), Obstacle>> {
    Box::pin(async move {
        let (records, sets) = (store.values().records(), store.sets().indexes().collect());
        let sources = records.sources_among(sets).await?.ok_or(Obstacle::TooFewSets)?;
        records.restore(set, sources).await?;
        change_epoch(store, set, &epoch::with_records).await?;
        tracing::info!(
            set = set.0,
            "erasure set was replaced, and has all buckets, users and keys"
        );
        Ok(())
    })
}

/// Makes the changed epoch durable on a write quorum.
async fn change_epoch(
    store: &Store,
    set: SetIndex,
    change: &dyn Fn(Epoch) -> Epoch,
) -> basalt_store::Result<()> {
    let mut map = store.sets().map(set);
    if change(map.epoch) != map.epoch {
        let change = |map: &mut SetMap| {
            map.epoch = change(map.epoch);
            Ok(())
        };
        map = store.membership().change_map(set, change).await?;
    }
    store.sets().install(set, &map).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_waiting_drive_expires_after_a_day() {
        let (now_ms, hour_ms) = (1_800_000_000_000, 3_600_000);
        let drive = waiting_drive_id(u128::MAX, now_ms);
        assert!(!has_expired(drive, now_ms - hour_ms), "clocks differ");
        assert!(!has_expired(drive, now_ms + 23 * hour_ms));
        assert!(has_expired(drive, now_ms + 25 * hour_ms));
    }
}
