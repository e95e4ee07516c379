//! Frees orphaned shards that unfinished operations left on a set's local drives. An orphan is
//! freed once it is older than any operation needs between finalising its shards and referencing
//! them in a record. A slower writer is fenced (`MapRenewal`).
//!
//! Only one window of orphans is in memory. The window advances when its initial entries have
//! reached that age.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_engine::request::{Orphan, Request};
use basalt_engine::seam::{Clock, Moment};
use basalt_engine::units::{DriveIndex, PayloadId, SetIndex};
use basalt_store::{Error, MapRenewal, Store};
use futures_util::future::join_all;

use crate::positions::SetPositions;
use crate::runner::{Budget, Context, Next, Schedule, StepResult, Worker};

/// Between two scans, and the age at which a shard written since the drive was opened counts as orphaned.
const SWEEP_INTERVAL: Duration = Duration::from_secs(20);
const ORPHAN_AGE: Duration = Duration::from_secs(60);
/// A shard of which nothing came for this long is not being written any more; a writer that waits
/// for its client renews its shards.
const STAGING_IDLE_MAX: Duration = Duration::from_secs(3600);
/// Orphans that are looked at at the same time.
const IN_FLIGHT: usize = 8;
/// Orphans that one request asks a drive for, and requests that make a window.
const PAGE_PAYLOADS: u32 = 256;
const WINDOW_PAGES: usize = 32;

/// The orphans that are watched.
#[derive(Default)]
struct Window {
    after: Option<PayloadId>,
    /// When the first look at it ended.
    since: Option<Moment>,
    seen: BTreeMap<(DriveIndex, PayloadId), Moment>,
}

impl Window {
    /// After a look from `begun` to `ended`, which got as far as `next`.
    fn move_on(&mut self, begun: Moment, ended: Moment, next: Option<PayloadId>) {
        let is_of_age = begun.since(*self.since.get_or_insert(ended)) >= ORPHAN_AGE;
        if is_of_age || self.after == next {
            (self.after, self.since) = (next, None);
        }
    }
}

/// Orphans from before a drive was opened are freed at once only if all drives are local: a writer
/// on another node may still be running.
pub(super) struct OrphanSweep {
    store: Store,
    set: SetIndex,
    positions: SetPositions,
    window: Window,
}

impl OrphanSweep {
    pub(super) fn new(store: Store, set: SetIndex, positions: SetPositions) -> Self {
        Self { store, set, positions, window: Window::default() }
    }
}

impl Worker for OrphanSweep {
    const NAME: &'static str = "orphan-sweep";
    const UNIT: &'static str = "shards";

    fn schedule(&self) -> Schedule {
        Schedule::now_and_every(SWEEP_INTERVAL)
    }

    fn budget(&self) -> Budget {
        Budget { concurrency: Some(IN_FLIGHT), ..Budget::default() }
    }

    async fn step(&mut self, context: &Context) -> StepResult {
        let (store, set, reporter) = (&self.store, self.set, context.reporter());
        let ripe = scan(store, set, &self.positions, &mut self.window).await;
        if !ripe.is_empty()
            && let Err(error) = store.sets().require_current(set).await
        {
            tracing::debug!(set = set.0, %error, "orphaned shard cleanup postponed");
            return Err(error.into());
        }
        let (mut freed, mut renewal) = (0, MapRenewal::default());
        for ripe in ripe.chunks(IN_FLIGHT) {
            // Some stay for long: an upload may have chosen a part that was overwritten since. The map is not renewed
            // for those, look after look.
            let needed = join_all(ripe.iter().map(|ripe| stays(store, set, ripe))).await;
            let mut unneeded = Vec::new();
            for (ripe, needed) in ripe.iter().zip(needed) {
                match needed {
                    Ok(true) => {}
                    Ok(false) => unneeded.push(ripe),
                    Err(error) => {
                        tracing::debug!(set = set.0, %error, "orphaned shard not checked yet");
                        reporter.error(&error);
                    }
                }
            }
            if unneeded.is_empty() {
                continue;
            }
            let deadline = match store.membership().fence_writers(set, &mut renewal).await {
                Ok(deadline) => deadline,
                Err(error) => {
                    tracing::debug!(set = set.0, %error, "orphaned shard cleanup postponed");
                    reporter.error(&error);
                    break;
                }
            };
            let repair = store.repair();
            let frees = unneeded
                .iter()
                .map(|(orphan, drives)| repair.free_orphan(set, drives, orphan, deadline));
            for result in join_all(frees).await {
                match result {
                    Ok(count) => freed += count,
                    Err(error) => {
                        tracing::debug!(set = set.0, %error, "orphaned shard not freed yet");
                        reporter.error(&error);
                    }
                }
            }
        }
        if freed > 0 {
            tracing::info!(set = set.0, freed, "freed orphaned shards");
        }
        reporter.add_processed(freed as u64);
        Ok(Next::Interval)
    }
}

/// Scans the window. Returns the orphans that are old enough, with their drives.
async fn scan(
    store: &Store,
    set: SetIndex,
    positions: &SetPositions,
    window: &mut Window,
) -> Vec<(Orphan, Vec<DriveIndex>)> {
    let begun = store.runtime().now();
    let may_go_at_once = positions.are_all_here();
    let before = std::mem::take(&mut window.seen);
    // The shards of one payload are freed together: one look at its key is enough.
    let mut ripe: BTreeMap<PayloadId, (Orphan, Vec<DriveIndex>)> = BTreeMap::new();
    let (drives, mut after) = (positions.drives(), window.after);
    for _ in 0..WINDOW_PAGES {
        let request = || Request::Orphans { after, limit: PAGE_PAYLOADS };
        let (page, next) = store.registers().payload_page(set, drives, request).await;
        let now = store.runtime().now();
        for (drive, orphan) in page {
            let place = (drive, orphan.payload);
            let since = before.get(&place).copied().unwrap_or(now);
            if orphan.sealed {
                window.seen.insert(place, since);
            }
            let is_ripe = match orphan.sealed {
                true => {
                    (orphan.predates_restart && may_go_at_once) || now.since(since) >= ORPHAN_AGE
                }
                false => orphan.idle >= STAGING_IDLE_MAX,
            };
            if is_ripe {
                let payload = orphan.payload;
                ripe.entry(payload).or_insert_with(|| (orphan, Vec::new())).1.push(drive);
            }
        }
        after = next;
        if after.is_none() {
            break;
        }
    }
    window.move_on(begun, store.runtime().now(), after);
    ripe.into_values().collect()
}

/// Whether an orphan of `drives` stays. One that is being filled has shards whose records it has yet to learn. The
/// voting drives tell which, but not of a version that is lost, and may be found again by these very shards.
async fn stays(
    store: &Store,
    set: SetIndex,
    (orphan, drives): &(Orphan, Vec<DriveIndex>),
) -> Result<bool, Error> {
    if store.repair().is_needed(set, orphan).await? {
        return Ok(true);
    }
    // Only now: that read has brought the map, which another core may have changed.
    let members = store.sets().map(set).drives;
    let all_vote = drives.iter().all(|drive| members[usize::from(drive.0)].voting);
    Ok(!all_vote && store.repair().may_belong_to_lost(set, orphan).await?)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use basalt_engine::record::Kind;
    use basalt_engine::request::{Reply, SmallShard};
    use basalt_engine::seam::Clock;
    use basalt_engine::units::{Incarnation, Key, Keyspace, OperationId, Slot};
    use basalt_store::testing::{TestStore, bare_record};

    use super::*;
    use crate::runner::{Runner, Scope};

    async fn sweep_repeatedly(mut sweep: OrphanSweep) {
        let runtime = sweep.store.runtime().clone();
        let context = Runner::new(runtime.clone()).context_for(Scope::Set(sweep.set), &sweep);
        for _ in 0..8 {
            sweep.step(&context).await.unwrap();
            runtime.sleep(SWEEP_INTERVAL).await;
        }
    }

    #[test]
    fn a_healing_drive_keeps_the_orphans_of_a_lost_object() {
        for (kind, left) in [(Kind::Lost, 1), (Kind::Tombstone, 0)] {
            let world = TestStore::new(2, 1_700_000_000_000);
            let (store, drives) = (world.store.for_records(), world.mailbox.drives.clone());
            world.simulation.block_on(&world.runtime, async move {
                let (set, key) = (SetIndex(0), Key::new(Keyspace::Objects, Incarnation(1), b"key"));
                let record = bare_record(&store, kind);
                for drive in &drives[1..] {
                    let (epoch, key, record) = (drive.map().epoch, key.clone(), record.clone());
                    drive
                        .handle(Request::Learn {
                            epoch,
                            key,
                            slot: Slot::first(0),
                            record,
                            copy: None,
                        })
                        .await;
                }
                let (payload, operation) = (PayloadId(1), OperationId(1));
                let shard = SmallShard::copy(payload, "a part".into());
                let staged =
                    drives[0].handle(Request::StageSmall { payload, key, operation, shard });
                assert!(matches!(staged.await, Reply::Done));
                let map =
                    store.membership().join(set, DriveIndex(0), drives[0].id()).await.unwrap();
                store.sets().install(set, &map).await.unwrap();
                assert!(!map.drives[0].voting);
                sweep_repeatedly(OrphanSweep::new(store, set, SetPositions::all_here(4))).await;
                assert_eq!(drives[0].payload_count(), left, "beside {kind:?}");
            });
        }
    }

    #[test]
    #[ignore = "slow"]
    fn orphans_are_scanned_window_by_window() {
        const WINDOW: usize = WINDOW_PAGES * PAGE_PAYLOADS as usize;
        const ORPHANS: usize = WINDOW + 1000;
        let world = TestStore::new(1, 1_700_000_000_000);
        let (store, drive) = (world.store.for_records(), world.mailbox.drives[0].clone());
        world.simulation.block_on(&world.runtime, async move {
            let key = Key::new(Keyspace::Objects, Incarnation(1), b"key");
            for payload in (1..=ORPHANS as u128).map(PayloadId) {
                let (key, operation) = (key.clone(), OperationId(payload.0));
                let shard = SmallShard::copy(payload, "left".into());
                let staged = drive.handle(Request::StageSmall { payload, key, operation, shard });
                assert!(matches!(staged.await, Reply::Done));
            }
            let (set, positions) = (SetIndex(0), SetPositions::all_here(4));
            let (mut window, mut ripe) = (Window::default(), BTreeSet::new());
            // Those that stay, as if they were needed, hide no others.
            for _ in 0..8 {
                let found = scan(&store, set, &positions, &mut window).await;
                assert!(found.len() <= WINDOW && window.seen.len() <= WINDOW);
                ripe.extend(found.into_iter().map(|(orphan, _)| orphan.payload));
                store.runtime().sleep(SWEEP_INTERVAL).await;
            }
            assert_eq!(ripe.len(), ORPHANS);
            sweep_repeatedly(OrphanSweep { store, set, positions, window }).await;
            assert_eq!(drive.payload_count(), 0);
        });
    }
}
