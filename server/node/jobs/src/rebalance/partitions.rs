//! The steps of a partition move (`docs/internals/rebalancing.md`). Any node may run any step,
//! concurrently or repeatedly. The next step depends only on the assignment.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use basalt_engine::generation::turned;
use basalt_engine::request::{DriveStatus, Reply, Request};
use basalt_engine::seam::Clock;
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveIndex, Incarnation, Key, Keyspace, SetIndex};
use basalt_sets::error::{Error, Result};
use basalt_sets::format::forwarding::sealed;
use basalt_sets::placement::assignment::{Assignment, Move};
use basalt_sets::register::bucket_scan::BucketScan;
use basalt_sets::register::cluster::Consistency;
use basalt_sets::register::range::Range as KeyRange;
use basalt_sets::register::routing::assignment_key;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::{self, StreamExt};

use super::Rebalancer;
use super::budget::Job;
use super::obstacle::Obstacle;
use super::room::Room;
use super::space::{partitions_of_keys_that_fit, partitions_per_move, shares};
use crate::Jobs;

/// A set without partitions keeps each generation this many times as long as the change took, so that writes of
/// cluster records end in between.
const CATCH_UP_PAUSE_FACTOR: u32 = 4;
/// Keys that one scan request asks for.
const SCAN_KEYS: u32 = 512;

/// The progress of a scan over a source set's keys.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct LogMoveProgress {
    pub keys: u64,
    /// The scanned keys that belong to the moving partitions.
    pub moving: u64,
    /// The keys that could not be taken over yet.
    pub failed: u64,
    /// The keys of the partitions whose move this scan has ended.
    pub ended: u64,
    /// Drives of the source that did not answer throughout.
    pub unheard: DriveSet,
    /// Why the first key has failed.
    pub obstacle: Option<Obstacle>,
}

/// The result of [`Rebalancer::begin_move_from`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MoveStart {
    /// The caller has to open the move.
    Begun,
    NothingLeft,
    /// An empty destination has advanced by a generation, and may do so again at once.
    CatchingUp,
    /// No destination is ready yet.
    Again,
    /// This set had the partitions before, and has not purged their keys yet.
    AwaitsPurge(SetIndex),
    /// An offline or healing drive of this set may have outdated records of the keys.
    AwaitsDrives(SetIndex),
    /// This set has too little free space for more data.
    AwaitsRoom(SetIndex),
}

/// A page of the keys on a set's drives.
struct ScanPage {
    keys: BTreeSet<Key>,
    /// Where the next page begins; `None` at the end.
    next: Option<Key>,
    /// Voting drives that did not answer. They may have further keys.
    unheard: DriveSet,
}

impl Rebalancer {
    /// The approximate number of keys on the set.
    pub async fn keys_on(&self, set: SetIndex) -> u64 {
        let statuses = self.statuses(set).await;
        statuses.iter().map(|status| status.keys).max().unwrap_or(0)
    }

    /// Of the drives that answer.
    pub async fn statuses(&self, set: SetIndex) -> Vec<DriveStatus> {
        let drives = self.store.sets().drive_count(set) as u8;
        let requests = (0..drives).map(|drive| (DriveIndex(drive), Request::Status)).collect();
        let mut replies = self.store.sets().mailbox().send(set, requests);
        let mut statuses = Vec::new();
        while let Some((_, reply)) = replies.next().await {
            if let Reply::Status(status) = reply {
                statuses.push(*status);
            }
        }
        statuses
    }

    /// Adds new sets to the assignment and starts the moves that are due. Returns whether anything
    /// changed.
    pub async fn begin_moves(&self) -> Result<bool> {
        let mut changed = self.enter_added_sets().await?;
        while self.store.registers().change_assignment(Assignment::begun).await? {
            changed = true;
        }
        Ok(changed)
    }

    pub(super) async fn enter_added_sets(&self) -> Result<bool> {
        let there = usize::from(self.store.sets().formed_count());
        if self.store.registers().current_assignment().await?.sets() >= there {
            return Ok(false);
        }
        // The sets of a reshape enter when the old pool starts to leave.
        if self.reshape().await?.is_some_and(|it| !it.phase.is_finished()) {
            return Ok(false);
        }
        let shares = shares(&self.spaces().await?);
        self.store
            .registers()
            .change_assignment(|now| (now.sets() < there).then(|| now.entered(&shares)))
            .await
    }

    /// Opens a pending move of `seen`, announcing it to all cores through newer maps of both sets.
    /// Cancels the move if the maps cannot be renewed.
    pub async fn open_move(&self, seen: &Assignment, one: &Move) -> Result<()> {
        // A core that learns the maps must find the move, whichever sets it can reach.
        self.store.registers().cluster_records().complete(&assignment_key()).await?;
        let mut renewed = Ok(());
        for set in [one.to, one.from] {
            if renewed.is_ok() {
                renewed = self.store.membership().renew_map(set).await;
            }
        }
        if renewed.is_ok() {
            renewed = self.store.purger().catch_up_generation(one.to, one.from).await;
        }
        // Only for the assignment that preceded the maps: every core with these maps knows it.
        let change = |now: &Assignment| {
            (now.number == seen.number).then(|| match renewed {
                Ok(()) => now.opened(one.to),
                Err(_) => now.taken_back(one.to),
            })
        };
        self.store.registers().change_assignment(change).await?;
        renewed
    }

    /// Takes over every log of an open move that is still on the source. Calls `progress` after
    /// each of them, and after each page. If every drive replied, the move ends, except for the range of partitions in
    /// which keys failed.
    ///
    /// Every drive must reply, because a single drive may hold a write that began before the move
    /// and can still be decided. After the move no reader would look for that write, and its key
    /// may have been rewritten. Each drive first receives the map under which no such write can
    /// begin.
    pub async fn move_logs(
        &self,
        one: &Move,
        mut progress: impl FnMut(LogMoveProgress),
    ) -> Result<LogMoveProgress> {
        let fenced = self.store.sets().install(one.from, &self.store.sets().map(one.from)).await?;
        let buckets = self.store.registers().scan_buckets(Consistency::Linearizable).await?;
        let partition_of = self.moving_partitions(one, &buckets);
        let (mut counts, mut failed) = (BTreeMap::<u16, u64>::new(), BTreeSet::new());
        let unheard = self.store.sets().voting_drives(one.from) - fenced;
        let mut walked = LogMoveProgress { unheard, ..LogMoveProgress::default() };
        let mut after: Option<Key> = None;
        loop {
            let ScanPage { keys, next, unheard } = self.scan_page(one.from, after).await?;
            walked.unheard |= unheard;

            let moving: Vec<_> =
                keys.iter().filter_map(|key| Some((key, partition_of(key)?))).collect();
            walked.keys += (keys.len() - moving.len()) as u64;
            let job = Job { from: one.from, to: Some(one.to), bytes: 0, share_min: 0.0 };
            let turns = stream::iter(moving).then(async |key| (key, self.admit(job).await));
            let taking = turns.map(|((key, partition), turn)| async move {
                let _turn = turn;
                let Err(error) = self.end_at_source(one, key).await else {
                    return (partition, None);
                };
                self.store.registers().report_skipped_key("rebalance", key, &error).await;
                (partition, Some(self.obstacle_of(key, &error).await))
            });
            let mut taken = Box::pin(taking.buffered(usize::MAX));
            while let Some((partition, obstacle)) = taken.next().await {
                (walked.keys, walked.moving) = (walked.keys + 1, walked.moving + 1);
                *counts.entry(partition).or_default() += 1;
                if let Some(obstacle) = obstacle {
                    walked.failed += 1;
                    failed.insert(partition);
                    walked.obstacle.get_or_insert(obstacle);
                }
                progress(walked.clone());
            }
            progress(walked.clone());
            match next {
                Some(next) => after = Some(next),
                None => break,
            }
        }
        if let Some(key) = self.key_without_partition(one.from, &buckets).await? {
            walked.failed += 1;
            let registers = self.store.registers();
            registers.report_skipped_key("rebalance", &key, &Error::BucketUnreadable).await;
            walked.obstacle = Some(self.object_obstacle(&key, Error::BucketUnreadable).await);
            return Ok(walked);
        }
        let left = failed.first().zip(failed.last()).map_or(0..0, |(first, last)| *first..last + 1);
        if walked.unheard.is_empty() && self.end_move_except(one, &left).await? {
            walked.ended = walked.moving - counts.range(left).map(|(_, keys)| keys).sum::<u64>();
        }
        Ok(walked)
    }

    /// Returns whether this call changed the assignment.
    async fn end_move_except(&self, one: &Move, left: &Range<u16>) -> Result<bool> {
        if *left != one.partitions {
            Box::pin(self.note_arrival(one)).await?;
        }
        let change = |now: &Assignment| {
            let applies = now.move_to(one.to) == Some(one) && *left != one.partitions;
            applies.then(|| match left.is_empty() {
                true => now.ended(one.to),
                false => now.narrowed(one.to, left.clone()),
            })
        };
        self.store.registers().change_assignment(change).await
    }

    /// Maps a key to its partition, if that belongs to the move.
    fn moving_partitions(&self, one: &Move, scan: &BucketScan) -> impl Fn(&Key) -> Option<u16> {
        let buckets: BTreeMap<Incarnation, &str> = scan.names().collect();
        move |key: &Key| {
            let partition = buckets
                .get(&key.bucket())
                .and_then(|bucket| self.store.registers().partition_of(bucket, key));
            Some(partition?.0).filter(|partition| one.partitions.contains(partition))
        }
    }

    /// A live key whose bucket may be one whose record cannot be decoded. Without the bucket's name,
    /// it may belong to any move.
    async fn key_without_partition(&self, set: SetIndex, scan: &BucketScan) -> Result<Option<Key>> {
        if scan.is_complete() {
            return Ok(None);
        }
        let registers = self.store.registers();
        for space in [Keyspace::Objects, Keyspace::Versions, Keyspace::Uploads] {
            for bucket in self.store.sets().incarnations(set, &[space]).await? {
                let mut keys = KeyRange::all(set, Key::new(space, bucket, b"")).with_markers();
                if scan.name_of(bucket).is_err()
                    && let Some((key, _)) = keys.next_here(&registers).await?
                {
                    return Ok(Some(key));
                }
            }
        }
        Ok(None)
    }

    /// Begins the next move out of `from`, in a deployment that decommissions pools.
    pub fn begin_move_from(&self, from: SetIndex) -> LocalBoxFuture<'_, Result<MoveStart>> {
        Box::pin(async move {
            let seen = self.store.registers().current_assignment().await?;
            if seen.surplus(from) == 0 {
                return Ok(MoveStart::NothingLeft);
            }
            let (room, destinations) = (Room::for_source(self, from).await?, seen.destinations());
            let Some((to, fitting)) =
                self.choose_destination(&room, &seen, from, &destinations).await?
            else {
                return Ok(destinations
                    .first()
                    .map_or(MoveStart::Again, |to| MoveStart::AwaitsRoom(*to)));
            };
            // Both sets count, because data moves after its partitions. A shared drive's capacity shrinks meanwhile.
            let (source, counts) = (self.space(from).await?, seen.counts());
            let most = partitions_per_move(
                source.capacity.max(seen.share_bytes(from)),
                source.used + self.space(to).await?.used,
                counts[usize::from(from.0)] + counts[usize::from(to.0)],
            );
            let Some(one) = seen.move_between(from, to, most.min(fitting)) else {
                return Ok(MoveStart::Again);
            };
            for set in [from, one.to] {
                self.store.membership().count_quorum(set).await;
            }
            // Writes wait while a move opens, so the destination catches up before, one step at a time.
            if self.store.sets().generation(one.to) < turned(self.store.sets().generation(from)) {
                let (clock, purger) = (self.store.runtime(), self.store.for_records().purger());
                let began = clock.now();
                purger.advance_generation(one.to, self.store.sets().epoch(one.to)).await?;
                // Two changes in a row would expire the reads of clients' writes.
                if counts[usize::from(one.to.0)] > 0 {
                    return Ok(MoveStart::Again);
                }
                clock.sleep(clock.now().since(began) * CATCH_UP_PAUSE_FACTOR).await;
                return Ok(MoveStart::CatchingUp);
            }
            if (one.to < from || seen.has_moved_back())
                && let Some(waiting) = self.await_former_logs(&one).await?
            {
                return Ok(waiting);
            }
            let begin =
                |now: &Assignment| now.with_move(&one).filter(|_| now.plan() == seen.plan());
            Ok(if self.store.registers().change_assignment(begin).await? {
                MoveStart::Begun
            } else {
                MoveStart::Again
            })
        })
    }

    /// The first of the `destinations` that has room, and the most partitions that it can take. Without room, a set
    /// takes keys while their data overflows: one large object can fill it before it has all its partitions.
    async fn choose_destination(
        &self,
        room: &Room,
        seen: &Assignment,
        from: SetIndex,
        destinations: &[SetIndex],
    ) -> Result<Option<(SetIndex, u16)>> {
        for &to in destinations {
            if room.has_any(self, to).await {
                return Ok(Some((to, u16::MAX)));
            }
        }
        for &to in destinations.iter().filter(|to| !room.yields_on(**to)) {
            let mut can_overflow = false;
            for other in self.overflow_targets(from, to) {
                can_overflow |= self.space(other).await.is_ok() && room.has_any(self, other).await;
            }
            if can_overflow {
                let free = self.space(to).await?.free / self.data_drives(to);
                let (keys, partitions) =
                    (self.keys_on(from).await, seen.counts()[usize::from(from.0)]);
                if let fitting @ 1.. = partitions_of_keys_that_fit(free, keys, partitions) {
                    return Ok(Some((to, fitting)));
                }
            }
        }
        Ok(None)
    }

    /// The reason to wait, if any drive of the destination may still have a key from when the partitions were
    /// there before. Its forwarding record or tombstone would outrank the head that returns.
    async fn await_former_logs(&self, one: &Move) -> Result<Option<MoveStart>> {
        let buckets = self.store.registers().scan_buckets(Consistency::Linearizable).await?;
        if self.key_without_partition(one.from, &buckets).await?.is_some() {
            return Err(Error::BucketUnreadable);
        }
        let (partition_of, set) = (self.moving_partitions(one, &buckets), one.to);
        let mut next = Some(None);
        while let Some(after) = next {
            let page = self.scan_page(set, after).await?;
            let unheard = page.unheard
                | (self.store.sets().occupied(set) - self.store.sets().voting_drives(set));
            if !unheard.is_empty() {
                return Ok(Some(MoveStart::AwaitsDrives(set)));
            }
            if page.keys.iter().any(|key| partition_of(key).is_some()) {
                return Ok(Some(MoveStart::AwaitsPurge(set)));
            }
            next = page.next.map(Some);
        }
        Ok(None)
    }

    /// Ends a key's log on the source of its move, regardless of its state on the destination. Otherwise a record
    /// that too few drives accepted there before the move could be decided after it, and would never be taken over.
    async fn end_at_source(&self, one: &Move, key: &Key) -> Result<()> {
        if self.store.registers().forward_log(one, key).await? {
            return Ok(());
        }
        self.store.registers().read_key(one.to, key).await?;
        let at_source = self.store.for_records().rebalancer();
        let there = at_source.store.registers().read_key_here(one.from, key).await?;
        if there.head().is_some_and(|(_, record)| sealed(record).is_some()) {
            return Ok(());
        }
        at_source.store.repair().end_pending(one.from, key).await?;
        self.store.registers().hand_over(one.from, key).await
    }

    /// The keys after `after` on any voting drive that answers, up to the end of the shortest page.
    /// At least R drives must answer.
    async fn scan_page(&self, set: SetIndex, after: Option<Key>) -> Result<ScanPage> {
        let asked = self.store.sets().voting_drives(set);
        let requests = asked
            .iter()
            .map(|drive| (drive, Request::Scan { after: after.clone(), limit: SCAN_KEYS }))
            .collect();
        let mut replies = self.store.sets().mailbox().send(set, requests);
        let mut keys = BTreeSet::new();
        let mut bound: Option<Key> = None;
        let mut heard = DriveSet::EMPTY;
        while let Some((drive, reply)) = replies.next().await {
            let Reply::Scanned { entries, more } = reply else { continue };
            heard.insert(drive);
            let last = entries.last().map(|entry| entry.key.clone());
            if let Some(last) = last.filter(|_| more) {
                bound = Some(bound.map_or(last.clone(), |bound| bound.min(last)));
            }
            keys.extend(entries.into_iter().map(|entry| entry.key));
        }
        let needed = self.store.sets().quorums(set).read;
        if heard.len() < needed {
            let short_by = (needed - heard.len()) as u32;
            return Err(Error::Unavailable { set, action: "compare its drives", short_by });
        }
        if let Some(bound) = &bound {
            keys.retain(|key| key <= bound);
        }
        Ok(ScanPage { keys, next: bound, unheard: asked - heard })
    }
}
