//! The second phase of a partition move: scans a set's forwarding records, and has their payloads copied and
//! [released](super::release) (`docs/internals/rebalancing.md`).
//!
//! The forwarding records of one object are processed together, so its versions are scanned once.
//! Objects are worked on concurrently within a byte budget, and other cores and nodes copy the large
//! ones ([`basalt_store::payload::delegation`]).

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::record::{Kind, Record};
use basalt_engine::seam::{Clock, Moment};
use basalt_engine::units::{Key, Keyspace, SetIndex};
use basalt_store::error::Result;
use basalt_store::format::upload::object_key;
use basalt_store::handle::KeyScope;
use basalt_store::payload::admission::Admission;
use basalt_store::payload::pacing::Budget;
use basalt_store::register::range::Range;
use basalt_store::register::skipped::SkippedItems;
use basalt_store::repair::settle::LARGE_BYTES;
use basalt_store::version::archived_in;
use futures_util::stream::{self, StreamExt};

use super::Rebalancer;
use super::obstacle::Obstacle;
use super::pass::Pass;
use super::release::SealOutcome;
use crate::{Jobs, core_state};

pub(super) const JOB: &str = "rebalance";
/// What a small object takes of the budget: one worker's part, and more if too many would run at once.
const SMALL_OBJECT_BYTES: u64 = 5 << 18;
const SMALL_OBJECTS_MAX: u64 = 64;
/// What a large one takes: at least this much for its records, and at most the windows that it has in flight.
const OBJECT_BYTES_MIN: u64 = 8 << 20;
const OBJECT_BYTES_MAX: u64 = 24 << 20;
/// The objects that a core copies for others at the same time. Its clients need its time and memory too.
const MOVES_PER_CORE: u64 = 2;
/// How often a pass checks whether it was paused.
const PAUSE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Seals of one object that are in memory together.
const FORWARDED_MAX: usize = 8192;
/// Keyspaces whose logs move, in the order in which their payload does.
const SPACES: [Keyspace; 4] =
    [Keyspace::Objects, Keyspace::Versions, Keyspace::Uploads, Keyspace::Parts];

/// The result of a scan over a set's forwarding records.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct PayloadMoveProgress {
    /// Seals that were worked on.
    pub seals: u64,
    /// Those whose payload was brought home, or needed by nobody.
    pub ended: u64,
    /// The bytes that were released.
    pub bytes: u64,
    /// Those that stay because of an error, and the size of their records' data.
    pub failed: u64,
    pub failed_bytes: u64,
    /// Keys that could not be read, and may be seals.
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
            SealOutcome::Kept => return,
            SealOutcome::Replaced => return self.ended += 1,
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
    budget: Rc<Budget>,
    /// Whether the next seals may belong to the object of the previous ones.
    is_within_object: bool,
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
        let (budget, checked_at) =
            (self.store.payload_io().budget_for_move(), self.store.runtime().now());
        let mut scan = Scan { budget, is_within_object: false, checked_at, interruption: None };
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
                    // A paused pass has left at least one seal.
                    let seals = followed.seals + 1;
                    return interruption.map(|()| PayloadMoveProgress { seals, ..followed });
                }
            }
        }
        let (mut followed, _) = state.into_inner();
        // What could not be listed may be seals, so the set is not at rest.
        followed.unread = skip_log.count();
        followed.seals += followed.unread;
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
            let configured = self.store.payload_io().budget_for_move();
            if configured.limit_bytes() != scan.budget.limit_bytes() && !scan.is_within_object {
                scan.budget = configured;
            }
            scan.is_within_object = seals.len() == FORWARDED_MAX;
            let limit = scan.budget.limit_bytes();
            // The seals of an object with too many for one turn take all of it, and so follow each other.
            let of_seals = limit * seals.len() as u64 / FORWARDED_MAX as u64;
            let bytes = match bytes_of(&seals) {
                ..=LARGE_BYTES => SMALL_OBJECT_BYTES.max(limit / SMALL_OBJECTS_MAX),
                bytes => bytes.clamp(OBJECT_BYTES_MIN, OBJECT_BYTES_MAX),
            };
            Some(((seals, scan.budget.admit(bytes.max(of_seals)).await), (keys, scan)))
        });
        let followed = objects.map(|(seals, admitted)| async move {
            let _admitted = admitted;
            self.follow_object(pass, seals, report).await;
        });
        followed.buffer_unordered(usize::MAX).collect::<()>().await;
    }

    /// Goes on with an object as long as the source releases some of its parts.
    async fn follow_object(
        &self,
        pass: &Pass,
        mut seals: Vec<ForwardedKey>,
        report: &dyn Fn(&Record, &SealOutcome),
    ) {
        while !seals.is_empty() {
            let outcomes = match self.delete_forwarding_records(pass, &seals).await {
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

    /// The seals of the next object that have payload, or will be purged once they are over.
    async fn next_forwarded(
        &self,
        set: SetIndex,
        keys: &mut ForwardedKeys,
    ) -> Result<Vec<ForwardedKey>> {
        let mut seals: Vec<ForwardedKey> = Vec::new();
        loop {
            let next = match keys.ahead.take() {
                None => keys.range.next_here(&self.store.registers()).await?,
                ahead => ahead,
            };
            let Some((key, record)) = next else { return Ok(seals) };
            let is_due = record.payload_count() > 0 || self.store.sets().generation(set) > 0;
            if record.kind() != Kind::Moved || !is_due {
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
