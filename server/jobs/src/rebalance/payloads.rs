//! The second phase of a partition move: copies payloads to the new set and deletes the forwarding
//! records (`docs/internals/rebalancing.md`).
//!
//! A forwarding record retains the payloads of the record that it replaced. On the new set they may
//! be needed by the key's head, a noncurrent version, a part or a multipart object. Needed payloads
//! are rewritten on the sets that hold those records, and the records are updated. A tombstone
//! follows the forwarding record once its payloads are no longer needed.
//!
//! The source keeps all data until that tombstone. It is decided only after every drive of the new
//! set has confirmed its record and shards, so a later read there cannot need the source.
//!
//! The forwarding records of one object are processed together, so its versions are scanned once.
//! Objects are worked on concurrently within a byte budget, and other cores and nodes copy the large
//! ones ([`basalt_store::payload::delegation`]).

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::record::{Kind, Layout, PayloadForm, Record};
use basalt_engine::request::Orphan;
use basalt_engine::seam::{Clock, Moment};
use basalt_engine::units::{Key, Keyspace, OperationId, PayloadId, SetIndex};
use basalt_store::error::Result;
use basalt_store::format::epoch;
use basalt_store::format::forwarding::{is_narrowed, sealed};
use basalt_store::format::upload::object_key;
use basalt_store::handle::KeyScope;
use basalt_store::payload::admission::Admission;
use basalt_store::payload::pacing::Budget;
use basalt_store::register::range::Range;
use basalt_store::register::skipped::SkippedItems;
use basalt_store::register::write::Write;
use basalt_store::repair::settle::{LARGE_BYTES, SettleOutcome};
use basalt_store::version::{archived_in, may_have_archives};
use futures_util::stream::{self, StreamExt};

use super::Rebalancer;
use super::arrivals::KEPT_AFTER_RESTORE;
use super::obstacle::Obstacle;
use super::open_uploads::MovedParts;
use super::pass::Pass;
use super::rewrite::{STEP_BYTES_MAX, copies_any};
use super::versions::WaitingVersions;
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
pub(super) const KEPT_AFTER_LOSS: &str = "it moved to an erasure set that was given up and has no record of \
    it, so its previous set keeps the data. Delete the object or write it again to free that data; \
    see docs/operating/lost-set.md";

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

/// What a pass did with one forwarding record.
#[derive(Clone)]
enum SealOutcome {
    Kept,
    /// This record follows it, and retains fewer payloads.
    Narrowed(Record),
    /// Overflow records retain its payloads instead.
    Replaced,
    Ended,
    Failed,
}

/// The payloads that the versions of an object list.
pub(super) struct ReferencedPayloads {
    pub payloads: BTreeSet<PayloadId>,
    /// A version is lost, and may have listed others.
    pub has_lost: bool,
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

fn is_of_version(key: &Key) -> bool {
    matches!(key.space(), Keyspace::Objects | Keyspace::Versions)
}

fn bytes_of(seals: &[ForwardedKey]) -> u64 {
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

    /// Ends those seals of one object whose payload nothing needs any more.
    async fn delete_forwarding_records(
        &self,
        pass: &Pass,
        seals: &[ForwardedKey],
    ) -> Result<Vec<SealOutcome>> {
        let (set, all_kept) = (pass.source, || Ok(vec![SealOutcome::Kept; seals.len()]));
        let (mut at_home, mut listed, mut parts) =
            (vec![None; seals.len()], None, MovedParts::default());
        let (mut home, mut doubt, mut waiting) = (None, None, WaitingVersions::default());
        let mut stays_here = false;
        if let Some(partition) = self.store.registers().partition_of_key(&seals[0].0).await? {
            let assignment = self.store.registers().assignment().await?;
            let moving = assignment.move_of(partition);
            if moving.is_some_and(|one| one.from != set || !one.is_open) {
                return all_kept();
            }
            let (from, set) = (set, assignment.set(partition));
            // Every step on the new set fails if the partition moves on.
            let routed =
                self.store.with_scope(KeyScope::Request { partition, home: set }).rebalancer();
            Box::pin(routed.delegate(pass, set, seals)).await?;
            if self.store.registers().assignment_cache().known().is_paused() {
                return all_kept();
            }
            if moving.is_some() {
                // Listings need the seals until the move ends, but the data can be copied now.
                if seals[0].0.space() == Keyspace::Objects {
                    Box::pin(routed.move_payloads(pass, set, &seals[0].0)).await?;
                }
                return all_kept();
            }
            at_home = routed.operations_on(set, seals).await?;
            let absent = seals.iter().zip(&at_home).filter(|(_, at_home)| at_home.is_none());
            let absent = absent.map(|(seal, _)| seal).find(|(_, seal)| seal.payload_count() > 0);
            if Box::pin(routed.is_absent_after_loss(set, &seals[0].0)).await? {
                doubt = Some(KEPT_AFTER_LOSS);
            } else if let Some((key, seal)) = absent {
                let via = sealed(seal).map_or(set, |sealed| sealed.to);
                let may_be_lost = Box::pin(routed.may_be_lost_in_restore((via, set), key)).await?;
                doubt = may_be_lost.then_some(KEPT_AFTER_RESTORE);
            }
            if seals[0].0.space() == Keyspace::Parts {
                parts = Box::pin(routed.move_open_parts(pass, set, seals)).await;
            }
            if let Some(object) = &object_of(&seals[0].0) {
                let has_parts = |(key, seal): &ForwardedKey| {
                    key.space() != Keyspace::Objects
                        || seal.lineage().is_some()
                        || seal.etag().parts > 0
                        || seal.payload_count() > 1
                        || seal.form() == PayloadForm::Manifest
                        || sealed(seal).is_some_and(|it| is_narrowed(&it.head.1))
                };
                // In this order: an upload that begins later may still be needed.
                let rewritings = match seals.iter().any(has_parts) {
                    true => routed.rewritings(set, object, seals).await?,
                    false => Vec::new(),
                };
                match routed.move_payloads(pass, set, object).await? {
                    Some(versions) => waiting = versions,
                    None => return all_kept(),
                }
                // Otherwise a rebalance would not end, and the key could not return after a cancellation.
                stays_here = waiting.lacks_room
                    && !waiting.has_failed
                    && !assignment.is_leaving(from)
                    && !self.store.minio().may_have_keys();
                for names in rewritings.iter().filter(|it| !copies_any(it, &waiting.scattered)) {
                    routed.end_rewriting(names, &mut listed).await?;
                }
                if waiting.has_changed {
                    let now = routed.operations_on(set, seals).await?;
                    // Absence was judged above.
                    at_home.iter_mut().zip(now).for_each(|(it, now)| *it = it.and(now.or(*it)));
                }
            }
            home = Some((routed, set));
        }
        let mut outcomes = Vec::new();
        for (seal, at_home) in seals.iter().zip(at_home) {
            if let Some(doubt) = doubt.filter(|_| at_home.is_none() && seal.1.payload_count() > 0) {
                self.report_kept(JOB, (set, &seal.0), doubt).await;
                pass.note(self.object_obstacle(&seal.0, doubt).await);
                outcomes.push(SealOutcome::Failed);
                continue;
            }
            let ending = async {
                match &home {
                    Some((routed, home)) if waiting.need(&seal.1) => {
                        let Some(object) = object_of(&seal.0) else {
                            return Ok(SealOutcome::Kept);
                        };
                        let listed = routed.listed_once(*home, &object, &mut listed).await?;
                        Box::pin(self.release_some(
                            (set, *home),
                            seal,
                            (listed, &waiting),
                            stays_here,
                        ))
                        .await
                    }
                    Some((routed, home))
                        if !parts.released.contains(&seal.0)
                            && routed
                                .needs_forwarding_record((set, *home), seal, at_home, &mut listed)
                                .await? =>
                    {
                        Ok(SealOutcome::Kept)
                    }
                    _ => self.delete_forwarding_record(set, seal, SealOutcome::Ended).await,
                }
            };
            outcomes.push(match ending.await {
                Ok(SealOutcome::Kept) if waiting.has_failed || parts.failed.contains(&seal.0) => {
                    SealOutcome::Failed
                }
                Ok(outcome) => outcome,
                Err(error) => {
                    self.note_failure(pass, &seal.0, &error).await;
                    SealOutcome::Failed
                }
            });
        }
        Ok(outcomes)
    }

    /// Has another core copy a large object, if all of it has room.
    async fn delegate(&self, pass: &Pass, home: SetIndex, seals: &[ForwardedKey]) -> Result<()> {
        let Some(object) = object_of(&seals[0].0).filter(|_| bytes_of(seals) > LARGE_BYTES) else {
            return Ok(());
        };
        if let bytes @ 1..=STEP_BYTES_MAX = self.bytes_to_move(home, &object).await?
            && pass.room.is_ample(self, home, bytes).await
            && let Some(_grant) = pass.room.take(self, home, (bytes, bytes)).await
        {
            self.store.payload_io().delegate_move([pass.source, home], &object, bytes).await;
        }
        Ok(())
    }

    /// The operation of each key's head on `home`.
    async fn operations_on(
        &self,
        home: SetIndex,
        seals: &[ForwardedKey],
    ) -> Result<Vec<Option<OperationId>>> {
        let mut operations = Vec::new();
        for (key, _) in seals {
            let read = self.store.registers().read_key(home, key).await?;
            operations.push(read.head().map(|(_, record)| record.operation()));
        }
        Ok(operations)
    }

    /// Releases what the `waiting` versions have on `home` by now. If the rest `stays_here`, the seal ends.
    async fn release_some(
        &self,
        (set, home): (SetIndex, SetIndex),
        seal: &ForwardedKey,
        (listed, waiting): (&ReferencedPayloads, &WaitingVersions),
        stays_here: bool,
    ) -> Result<SealOutcome> {
        // Only the records that the walk has seen are known to be safe.
        let needed = &listed.payloads | &waiting.payloads;
        if stays_here && self.leave_to_overflow((set, home), seal, &needed).await? {
            return self.delete_forwarding_record(set, seal, SealOutcome::Replaced).await;
        }
        if !is_of_version(&seal.0) {
            return Ok(SealOutcome::Kept);
        }
        let narrowed = self.narrow(set, seal, &|payload| needed.contains(payload)).await?;
        Ok(narrowed.map_or(SealOutcome::Kept, SealOutcome::Narrowed))
    }

    /// Whether `home` replaced a lost set and has no record of the object that `key` belongs to.
    /// That does not prove that the object was deleted.
    pub(super) async fn is_absent_after_loss(&self, home: SetIndex, key: &Key) -> Result<bool> {
        if epoch::first_term(self.store.sets().epoch(home)) == 0 {
            return Ok(false);
        }
        let Some(object) = object_of(key) else { return Ok(true) };
        Ok(self.store.registers().read_key(home, &object).await?.head().is_none())
    }

    /// Whether a seal has to stay, though the copied versions of its object are whole at `home`. `at_home` is the operation of
    /// its key's head there.
    async fn needs_forwarding_record(
        &self,
        (set, home): (SetIndex, SetIndex),
        (key, seal): &ForwardedKey,
        at_home: Option<OperationId>,
        listed: &mut Option<ReferencedPayloads>,
    ) -> Result<bool> {
        let (object, head) = (object_of(key), sealed(seal).map(|sealed| sealed.head.1));
        let operation = head.map_or(seal.operation(), |record| record.operation());
        let is_current = at_home == Some(operation);
        let Some(Layout { payload, .. }) = seal.payloads().find(|layout| layout.set == set.0)
        else {
            // Markers, uploads and overflowed objects have no payload here, and are not to rest on fewer drives than before.
            return Ok(is_current && !self.is_safe_on(home, key).await?);
        };
        if let (Some(object), Keyspace::Objects | Keyspace::Versions) = (&object, key.space()) {
            // A payload that no version lists is never listed again, so the walk may be older than this seal's turn.
            let listed = self.listed_once(home, object, listed).await?;
            return Ok(is_current || listed.payloads.contains(&payload));
        }
        let (key, idle) = (key.clone(), Duration::ZERO);
        let orphan = Orphan { payload, key, operation, predates_restart: true, sealed: true, idle };
        self.store.repair().needs_orphan(home, &orphan).await
    }

    /// Whether every drive of `home` has the key. On a set that is being decommissioned, what a write
    /// needs is enough: the key can return only after its first set has released it.
    pub(super) async fn is_safe_on(&self, home: SetIndex, key: &Key) -> Result<bool> {
        let outcome = self.store.repair().settle_key(home, key).await?;
        if outcome != SettleOutcome::OnLiveDrives
            || !self.store.registers().assignment_cache().known().is_leaving(home)
        {
            return Ok(outcome == SettleOutcome::Fully);
        }
        let Some((_, record)) = self.store.registers().decide_head(home, key).await? else {
            return Ok(false);
        };
        let payloads = self.store.payload_io().payloads_of(key, &record).await?;
        Ok(self.store.sets().keep_protected(payloads.into_iter()).await)
    }

    /// What the versions of `object` list, unless that is `known` already.
    pub(super) async fn listed_once<'a>(
        &self,
        home: SetIndex,
        object: &Key,
        known: &'a mut Option<ReferencedPayloads>,
    ) -> Result<&'a ReferencedPayloads> {
        if let Some(listed) = known.take() {
            return Ok(known.insert(listed));
        }
        let head = self.store.registers().decide_head(home, object).await?;
        let (mut payloads, is_all) = match may_have_archives(head.as_ref()) {
            true => self.store.registers().noncurrent_payloads(home, object, &|_| true).await?,
            false => (BTreeSet::new(), true),
        };
        let mut has_lost = false;
        if let Some((_, record)) = &head {
            payloads.extend(
                self.store
                    .payload_io()
                    .payloads_of(object, record)
                    .await?
                    .iter()
                    .map(|one| one.payload),
            );
            has_lost = record.may_be_found_again() || !is_all;
        }
        Ok(known.insert(ReferencedPayloads { payloads, has_lost }))
    }

    /// Returns `outcome` if the key has no forwarding record afterwards.
    async fn delete_forwarding_record(
        &self,
        set: SetIndex,
        (key, seal): &ForwardedKey,
        outcome: SealOutcome,
    ) -> Result<SealOutcome> {
        let registers = self.store.registers();
        let read = registers.read_key_here(set, key).await?;
        if read.head().is_none_or(|(_, record)| record.operation() != seal.operation()) {
            // Another node may have narrowed it.
            let remains = read.head().is_some_and(|(_, record)| record.kind() == Kind::Moved);
            return Ok(if remains { SealOutcome::Kept } else { outcome });
        }
        let parts = match seal.form() == PayloadForm::Manifest && is_of_version(key) {
            // The scan finds the parts of a manifest that cannot be read.
            true => self.store.payload_io().parts_payloads(key, seal).await.unwrap_or_default(),
            false => Vec::new(),
        };
        // It goes on saying whether there were versions, whose archives may have seals of their own.
        let tombstone = registers.tombstone().with_lineage(seal.lineage());
        registers.write_key(set, Write::end_forwarding(key.clone(), tombstone, &read)).await?;
        if let Some(object) = object_of(key) {
            Box::pin(registers.release_former_parts(set, &object, &parts)).await;
        }
        Ok(outcome)
    }
}
