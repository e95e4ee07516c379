//! The second phase of a partition move: scans a set's forwarding records, and has their payloads copied and
//! [released](super::release) (`docs/internals/rebalancing.md`).
//!
//! The forwarding records of one object are processed together, so its versions are scanned once.
//! Objects are worked on concurrently within the [budget](super::budget), and other cores and nodes copy the large
//! ones ([`basalt_sets::payload::delegation`]).

use std::cell::RefCell;
use std::time::Duration;

use basalt_engine::record::{Kind, Record};
use basalt_engine::seam::{Clock, Moment};
use basalt_engine::units::{Key, Keyspace, SetIndex};
use basalt_sets::error::Result;
use basalt_sets::format::upload::object_key;
use basalt_sets::handle::KeyScope;
use basalt_sets::payload::admission::Admission;
use basalt_sets::register::range::Range;
use basalt_sets::register::skipped::SkippedItems;
use basalt_sets::version::archived_in;
use futures_util::stream::{self, StreamExt};

use super::Rebalancer;
use super::budget::Job;
use super::obstacle::Obstacle;
use super::pass::Pass;
use super::release::{SealOutcome, SourceReads};
use crate::{Jobs, core_state};

pub(super) const JOB: &str = "rebalance";
/// The objects that a core copies for others at the same time. Its clients need its time and memory too.
const MOVES_PER_CORE: u64 = 2;
/// How often a pass checks whether it was paused.
const PAUSE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The most forwarding records of one object that are in memory together.
const FORWARDED_MAX: usize = 8192;
/// Keyspaces whose logs move, in the order in which their payload does.
const SPACES: [Keyspace; 4] =
    [Keyspace::Objects, Keyspace::Versions, Keyspace::Uploads, Keyspace::Parts];

/// The result of a scan over a set's forwarding records.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct PayloadMoveProgress {
    /// The forwarding records that were processed.
    pub seals: u64,
    /// Those whose payload was copied to the key's set, or is no longer needed.
    pub ended: u64,
    /// The bytes that were released.
    pub bytes: u64,
    /// Those that stay because of an error, and the size of their records' data.
    pub failed: u64,
    pub failed_bytes: u64,
    /// The size of the data behind the records that stay without an error, and of that left to overflow records.
    pub kept_bytes: u64,
    pub overflow_bytes: u64,
    /// Whether the pass has ended, and has seen every forwarding record.
    pub is_complete: bool,
    /// Keys that could not be read, and may be forwarding records.
    pub unread: u64,
    /// Versions that have moved as lost.
    pub lost: u64,
    /// Set at the end of the pass.
    pub obstacle: Option<Obstacle>,
}

impl PayloadMoveProgress {
    /// Whether the pass has released anything.
    pub fn has_advanced(&self) -> bool {
        self.ended > 0 || self.bytes > 0
    }

    fn add(&mut self, seal: &Record, outcome: &SealOutcome) {
        self.seals += u64::from(!matches!(outcome, SealOutcome::Narrowed(_)));
        let (count, bytes) = match outcome {
            SealOutcome::Kept => return self.kept_bytes += seal.size(),
            SealOutcome::Replaced => (&mut self.ended, &mut self.overflow_bytes),
            SealOutcome::Narrowed(next) => return self.bytes += seal.size() - next.size(),
            SealOutcome::Ended => (&mut self.ended, &mut self.bytes),
            SealOutcome::Failed => (&mut self.failed, &mut self.failed_bytes),
        };
        *count += 1;
        *bytes += seal.size();
    }
}

pub(super) type ForwardedKey = (Key, Record);

/// The forwarding records of one keyspace and bucket on a set, grouped by object.
struct ForwardedKeys {
    range: Range,
    /// The first one of the next object.
    ahead: Option<ForwardedKey>,
}

/// The state of a scan over a set's forwarding records.
struct Scan {
    /// When the assignment was last read.
    checked_at: Moment,
    /// Set when the pass ends early: because it is paused, or with an error.
    interruption: Option<Result<()>>,
}

/// The key of the object that `key` belongs to.
pub(crate) fn object_of(key: &Key) -> Option<Key> {
    match key.space() {
        Keyspace::Versions => archived_in(key).map(|(object, _)| object),
        Keyspace::Uploads | Keyspace::Parts => object_key(key),
        Keyspace::Objects | Keyspace::System => Some(key.clone()),
    }
}

pub(super) fn bytes_of(seals: &[ForwardedKey]) -> u64 {
    seals.iter().map(|(_, seal)| seal.size()).sum()
}

impl Rebalancer {
    /// Moves the payloads that the set still holds for keys that left it. Calls `progress`
    /// periodically.
    pub async fn rebalance_payloads(
        &self,
        set: SetIndex,
        progress: impl FnMut(PayloadMoveProgress),
    ) -> Result<PayloadMoveProgress> {
        let (pass, skip_log) = (Pass::new(self, set).await?, SkippedItems::new(JOB));
        let mut scan = Scan { checked_at: self.store.runtime().now(), interruption: None };
        let state = RefCell::new((PayloadMoveProgress::default(), progress));
        let report = |seal: &Record, outcome: &SealOutcome| {
            let (followed, progress) = &mut *state.borrow_mut();
            followed.add(seal, outcome);
            followed.lost = pass.lost.get();
            progress(followed.clone());
        };
        for space in SPACES {
            for incarnation in self.store.sets().incarnations(set, &[space]).await? {
                let range = Range::all(set, Key::new(space, incarnation, b""));
                let range =
                    range.with_markers().with_forwarded().skipping_failures(Some(&skip_log));
                let keys = ForwardedKeys { range, ahead: None };
                self.follow_all(&pass, keys, &mut scan, &report).await;
                if let Some(interruption) = scan.interruption {
                    let (followed, _) = state.into_inner();
                    // A paused pass has left at least one forwarding record.
                    let seals = followed.seals + 1;
                    return interruption.map(|()| PayloadMoveProgress { seals, ..followed });
                }
            }
        }
        let (mut followed, _) = state.into_inner();
        // Keys that could not be listed may be forwarding records, so the set is not done.
        followed.unread = skip_log.count();
        followed.seals += followed.unread;
        followed.is_complete = followed.unread == 0;
        if followed.failed + followed.unread == 0 {
            self.note_nothing_kept(JOB, set);
        }
        Ok(PayloadMoveProgress { obstacle: pass.obstacle(), ..followed })
    }

    /// Works on the objects of `keys` as the budget allows, and reports each. Those that have begun are
    /// finished even if the pass is interrupted.
    async fn follow_all(
        &self,
        pass: &Pass,
        keys: ForwardedKeys,
        scan: &mut Scan,
        report: &dyn Fn(&Record, &SealOutcome),
    ) {
        let objects = stream::unfold((keys, scan), |(mut keys, scan)| async move {
            let next = self.next_unless_paused(pass.source, &mut keys, scan).await;
            let seals = next.unwrap_or_else(|error| {
                scan.interruption = Some(Err(error));
                None
            })?;
            // Batches of an object with too many forwarding records take the whole budget, so they run one at a time.
            let share_min = seals.len() as f64 / FORWARDED_MAX as f64;
            let (from, to) = (pass.source, self.probable_home(&seals[0].0).await);
            let turn = self.admit(Job { from, to, bytes: bytes_of(&seals), share_min }).await;
            Some(((seals, turn), (keys, scan)))
        });
        let followed = objects.map(|(seals, turn)| async move {
            let _turn = turn;
            self.follow_object(pass, seals, report).await;
        });
        followed.buffer_unordered(usize::MAX).collect::<()>().await;
    }

    /// The set of `key` by the cached assignment. `None` if its bucket is deleted or cannot be read.
    async fn probable_home(&self, key: &Key) -> Option<SetIndex> {
        let registers = self.store.registers();
        let partition = registers.partition_of_key(key).await.ok()??;
        Some(registers.assignment_cache().known().set(partition))
    }

    /// Reads the `listed` forwarding records again, because their page may be hours old. Returns those that
    /// remain, and reports those that cannot be read.
    async fn read_seals(
        &self,
        pass: &Pass,
        listed: Vec<ForwardedKey>,
        report: &dyn Fn(&Record, &SealOutcome),
    ) -> (Vec<ForwardedKey>, SourceReads) {
        let registers = self.store.for_records().registers();
        let (mut seals, mut reads) = (Vec::new(), SourceReads::new());
        for (key, seal) in listed {
            let began = self.store.runtime().now();
            match registers.read_here_to_write(pass.source, &key).await {
                Ok(read) => {
                    if let Some((_, seal)) = read.head().filter(|(_, it)| it.kind() == Kind::Moved)
                    {
                        seals.push((key.clone(), seal.clone()));
                        reads.insert(key, (began, read));
                    }
                }
                Err(error) => {
                    self.note_failure(pass, &key, &error).await;
                    report(&seal, &SealOutcome::Failed);
                }
            }
        }
        (seals, reads)
    }

    /// Goes on with an object as long as the source releases some of its parts.
    async fn follow_object(
        &self,
        pass: &Pass,
        listed: Vec<ForwardedKey>,
        report: &dyn Fn(&Record, &SealOutcome),
    ) {
        let (mut seals, reads) = self.read_seals(pass, listed, report).await;
        while !seals.is_empty() {
            let outcomes = match self.delete_forwarding_records(pass, &seals, &reads).await {
                Ok(outcomes) => outcomes,
                Err(error) => {
                    self.note_failure(pass, &seals[0].0, &error).await;
                    vec![SealOutcome::Failed; seals.len()]
                }
            };
            let goes_on = outcomes.iter().any(|it| matches!(it, SealOutcome::Narrowed(_)));
            for ((key, seal), outcome) in std::mem::take(&mut seals).into_iter().zip(outcomes) {
                if goes_on && matches!(outcome, SealOutcome::Kept | SealOutcome::Failed) {
                    seals.push((key, seal));
                    continue;
                }
                report(&seal, &outcome);
                if let SealOutcome::Narrowed(next) = outcome {
                    seals.push((key, next));
                }
            }
        }
    }

    async fn next_unless_paused(
        &self,
        set: SetIndex,
        keys: &mut ForwardedKeys,
        scan: &mut Scan,
    ) -> Result<Option<Vec<ForwardedKey>>> {
        let seals = self.next_forwarded(set, keys).await?;
        if seals.is_empty() {
            return Ok(None);
        }
        if self.store.runtime().now().since(scan.checked_at) >= PAUSE_CHECK_INTERVAL {
            self.store.registers().read_assignment().await?;
            scan.checked_at = self.store.runtime().now();
        }
        let is_paused = self.store.registers().assignment_cache().known().is_paused();
        scan.interruption = is_paused.then_some(Ok(()));
        Ok((!is_paused).then_some(seals))
    }

    /// The forwarding records of the next object that have a payload, or will be purged once they have ended.
    async fn next_forwarded(
        &self,
        set: SetIndex,
        keys: &mut ForwardedKeys,
    ) -> Result<Vec<ForwardedKey>> {
        let mut seals: Vec<ForwardedKey> = Vec::new();
        loop {
            let next = match keys.ahead.take() {
                None => keys.range.next_forwarded(&self.store.registers()).await?,
                ahead => ahead,
            };
            let Some((key, record)) = next else { return Ok(seals) };
            if record.payload_count() == 0 && self.store.sets().generation(set) == 0 {
                continue;
            }
            let is_other =
                seals.first().is_some_and(|first| object_of(&first.0) != object_of(&key));
            if is_other || seals.len() == FORWARDED_MAX {
                keys.ahead = Some((key, record));
                return Ok(seals);
            }
            seals.push((key, record));
        }
    }

    /// Copies the payloads of `object` to its new set. The core that has asked checks the result, and
    /// reports what fails again.
    pub async fn move_for_another_core(&self, object: &Key) {
        let moves = core_state(&self.store).moves.get_or_init(|| Admission::new(MOVES_PER_CORE));
        let _turn = moves.admit_at_last(1).await;
        let moving = async {
            let registers = self.store.registers();
            let Some(partition) = registers.partition_of_key(object).await? else {
                return Ok(());
            };
            let assignment = registers.assignment().await?;
            if assignment.is_paused()
                || assignment.move_of(partition).is_some_and(|one| !one.is_open)
            {
                return Ok(());
            }
            let home = assignment.set(partition);
            let routed = self.store.with_scope(KeyScope::Request { partition, home }).rebalancer();
            routed.move_payloads(&Pass::delegated(home), home, object).await.map(drop)
        };
        if let Err(error) = Box::pin(moving).await {
            tracing::debug!(?object, %error, "object not moved for another core");
        }
    }
}
