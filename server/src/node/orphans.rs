//! Payload that operations left behind which did not come to an end: found on the drives that a set has here, and freed
//! when it has been there for longer than any operation takes from sealing its shards to having them named. A writer
//! that takes longer all the same is fenced ([`crate::object::Renewal`]).

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_engine::request::Orphan;
use basalt_engine::seam::{Moment, Runtime};
use basalt_engine::units::{DriveIndex, PayloadId, SetIndex};
use basalt_net::mailbox::Mailbox;
use futures_util::future::join_all;

use super::upkeep::Seats;
use crate::object::{Renewal, Store};

/// Between two looks, and how long an orphan of this life has to be there to count as one.
const SWEEP_INTERVAL: Duration = Duration::from_secs(20);
const ORPHAN_AGE: Duration = Duration::from_secs(60);
/// A shard of which nothing came for this long is not being written any more; even a slow client has
/// filled a window by then.
const STAGING_IDLE_MAX: Duration = Duration::from_secs(3600);
/// Orphans that are looked at at the same time.
const IN_FLIGHT: usize = 8;

/// Runs for as long as the core does. What a former life of a drive has left goes at once where all drives are here: on
/// another node its writer may have outlived it.
pub async fn sweep_forever<M: Mailbox, R: Runtime>(
    store: Store<M, R>,
    set: SetIndex,
    seats: Seats,
) {
    let mut seen = BTreeMap::new();
    loop {
        sweep(&store, set, &seats, &mut seen).await;
        store.runtime().clone().sleep(SWEEP_INTERVAL).await;
    }
}

async fn sweep<M: Mailbox, R: Runtime>(
    store: &Store<M, R>,
    set: SetIndex,
    seats: &Seats,
    seen: &mut BTreeMap<(DriveIndex, PayloadId), Moment>,
) {
    let now = store.runtime().now();
    // A drive that is being filled may have shards whose records it has yet to learn.
    let members = store.map(set).drives;
    let drives = || seats.drives().iter().filter(|drive| members[usize::from(drive.0)].voting);
    let may_go_at_once = seats.are_all_here();
    let before = std::mem::take(seen);
    let told = drives().map(|drive| store.orphans(set, drive));
    let told = join_all(told).await;
    // The shards of one payload are freed together: one look at its key is enough.
    let mut ripe: BTreeMap<PayloadId, (Orphan, Vec<DriveIndex>)> = BTreeMap::new();
    for (drive, orphans) in drives().zip(told) {
        // A drive that does not answer is asked again next time.
        for orphan in orphans.into_iter().flatten() {
            let place = (drive, orphan.payload);
            let since = before.get(&place).copied().unwrap_or(now);
            if orphan.sealed {
                seen.insert(place, since);
            }
            let is_ripe = match orphan.sealed {
                true => (orphan.former_life && may_go_at_once) || now.since(since) >= ORPHAN_AGE,
                false => orphan.idle >= STAGING_IDLE_MAX,
            };
            if is_ripe {
                let payload = orphan.payload;
                ripe.entry(payload).or_insert_with(|| (orphan, Vec::new())).1.push(drive);
            }
        }
    }
    let ripe: Vec<_> = ripe.into_values().collect();
    let (mut freed, mut renewal) = (0, Renewal::default());
    for ripe in ripe.chunks(IN_FLIGHT) {
        // Some stay for long: an upload may have chosen a part that was overwritten since. The map is not renewed
        // for those, look after look.
        let needed = join_all(ripe.iter().map(|(orphan, _)| store.is_needed(set, orphan))).await;
        let mut unneeded = Vec::new();
        for (ripe, needed) in ripe.iter().zip(needed) {
            match needed {
                Ok(true) => {}
                Ok(false) => unneeded.push(ripe),
                Err(error) => tracing::debug!(set = set.0, %error, "orphan not looked at yet"),
            }
        }
        if unneeded.is_empty() {
            continue;
        }
        if let Err(error) = store.fence_writers(set, &mut renewal).await {
            tracing::debug!(set = set.0, %error, "orphans stay for now");
            break;
        }
        let frees = unneeded.iter().map(|(orphan, drives)| store.free_orphan(set, drives, orphan));
        for result in join_all(frees).await {
            match result {
                Ok(count) => freed += count,
                Err(error) => tracing::debug!(set = set.0, %error, "orphan not freed yet"),
            }
        }
    }
    if freed > 0 {
        tracing::info!(set = set.0, freed, "freed payload that nothing needs any more");
    }
}
