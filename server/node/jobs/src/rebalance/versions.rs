//! Copies the versions of one object to the set that its key has moved to.
//!
//! As many payloads are copied as the [`Room`](super::room::Room) allows. The others wait until the source
//! has released those, so a version may have payloads on both sets. If the key's set is full, a source that
//! leaves lets them overflow to a third.

use std::collections::BTreeSet;

use basalt_engine::record::{Fields, Kind, Layout, PayloadForm, Record};
use basalt_engine::request::{Reply, Request, SmallShard};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{Key, Keyspace, PayloadId, SetIndex, VersionId};
use basalt_net::wire::message::VERSION_COPY_RUN;
use basalt_sets::api::Condition;
use basalt_sets::error::{Error, Result};
use basalt_sets::format::overflow;
use basalt_sets::register::head::KeyRead;
use basalt_sets::register::range::Range;
use basalt_sets::register::write::Write;
use basalt_sets::sets::query::STEP_DEADLINE;
use basalt_sets::version::{VersionSelector, archived_in, archives_of};
use basalt_store::repair::settle::SettleOutcome;

use super::Rebalancer;
use super::obstacle::Obstacle;
use super::pass::Pass;
use super::rewrite::{Purpose, STEP_BYTES_MAX, Selection, first_that_fit, rewriting_of};
use super::room::Grant;

/// The versions of an object that still have payloads to be copied, and all their payloads.
#[derive(Default)]
pub(super) struct WaitingVersions {
    pub versions: BTreeSet<VersionId>,
    pub payloads: BTreeSet<PayloadId>,
    pub is_unreadable: bool,
    pub has_failed_otherwise: bool,
    pub lacks_room: bool,
    /// These, and the versions with payloads that have overflowed.
    pub scattered: BTreeSet<VersionId>,
    /// Whether any version has got a new record.
    pub has_changed: bool,
    /// The record that the object's own key has now, if that is its only version and lists all its payloads.
    pub only_record: Option<Record>,
}

impl WaitingVersions {
    /// Whether one of them may need a payload that the forwarding record `seal` retains. That of a
    /// manifest does not list the parts.
    pub(super) fn need(&self, seal: &Record) -> bool {
        self.versions.contains(&seal.version())
            || seal.payloads().any(|layout| self.payloads.contains(&layout.payload))
    }
}

/// A key that holds a version, and a read of it.
#[derive(Clone, Copy)]
pub(super) struct Version<'a> {
    pub key: &'a Key,
    pub record: &'a Record,
    pub which: VersionSelector,
    pub before: &'a KeyRead,
}

impl<'a> Version<'a> {
    pub(super) fn of(key: &'a Key, before: &'a KeyRead) -> Option<Self> {
        let (slot, record) = before.head()?;
        let which =
            archived_in(key).map_or_else(|| VersionSelector::of(*slot, record), |(_, it)| it);
        Some(Self { key, record, which, before })
    }
}

fn bytes_elsewhere(home: SetIndex, payloads: &[Layout]) -> u64 {
    payloads.iter().filter(|layout| layout.set != home.0).map(|layout| layout.bytes).sum()
}

impl Rebalancer {
    /// Copies to `home` the payloads that an object's versions have on other sets. Returns the
    /// versions that have to wait, or `None` unless all the object's data on `home` is safe there.
    pub(super) async fn move_payloads(
        &self,
        pass: &Pass,
        home: SetIndex,
        object: &Key,
    ) -> Result<Option<WaitingVersions>> {
        let read = self.store.registers().read_key(home, object).await?;
        self.move_payloads_after(pass, home, object, &read).await
    }

    /// As [`Self::move_payloads`], after a `read` of the object's key on `home`.
    pub(super) async fn move_payloads_after(
        &self,
        pass: &Pass,
        home: SetIndex,
        object: &Key,
        read: &KeyRead,
    ) -> Result<Option<WaitingVersions>> {
        let mut waiting = WaitingVersions::default();
        let Some(head) = Version::of(object, read) else { return Ok(Some(waiting)) };
        let mut are_safe: Result<bool> = Ok(true);
        if head.record.lineage().is_some() {
            let mut archives = self.archives(home, object).await?;
            while let Some((archive, _)) = archives.next(&self.store.registers()).await? {
                let archived = self.store.registers().read_key(home, &archive).await?;
                if let Some(version) = Version::of(&archive, &archived) {
                    let is_safe = self.move_version(pass, home, version, &mut waiting).await;
                    are_safe = are_safe.and_then(|others| Ok(is_safe? && others));
                }
            }
        }
        let is_safe = self.move_version(pass, home, head, &mut waiting).await?;
        Ok((are_safe? && is_safe).then_some(waiting))
    }

    /// Whether all payloads that an object's versions have outside the source are safe.
    pub(super) async fn are_versions_safe(
        &self,
        pass: &Pass,
        home: SetIndex,
        object: &Key,
    ) -> Result<bool> {
        let is_safe = async |key: &Key, record: &Record| {
            if record.kind() != Kind::Data {
                return Ok(true);
            }
            let mut payloads = self.store.payload_io().payloads_of(key, record).await?;
            payloads.retain(|layout| layout.set == home.0 || layout.set != pass.source.0);
            self.are_copies_safe(pass, (home, key, record), payloads).await
        };
        let read = self.store.registers().read_key(home, object).await?;
        let Some((_, head)) = read.head() else { return Ok(true) };
        if head.lineage().is_some() {
            let mut archives = self.archives(home, object).await?;
            while let Some((archive, record)) = archives.next(&self.store.registers()).await? {
                if !is_safe(&archive, &record).await? {
                    return Ok(false);
                }
            }
        }
        is_safe(object, head).await
    }

    /// About the bytes that [`Self::move_payloads`] would copy.
    pub(super) async fn bytes_to_move(&self, home: SetIndex, object: &Key) -> Result<u64> {
        let bytes_of = async |key: &Key, record: &Record| {
            let payloads = self.store.payload_io().payloads_of(key, record).await;
            // The copy reports an unreadable manifest.
            payloads.map_or(record.size(), |payloads| bytes_elsewhere(home, &payloads))
        };
        let read = self.store.registers().read_key(home, object).await?;
        let Some((_, record)) = read.head() else { return Ok(0) };
        let mut bytes = bytes_of(object, record).await;
        if record.lineage().is_some() {
            let mut archives = self.archives(home, object).await?;
            while let Some((archive, record)) = archives.next(&self.store.registers()).await? {
                bytes += bytes_of(&archive, &record).await;
            }
        }
        Ok(bytes)
    }

    pub(super) async fn archives(&self, home: SetIndex, object: &Key) -> Result<Range> {
        self.store.registers().take_over_all(home, &archives_of(object)).await?;
        Ok(Range::all(home, archives_of(object)).with_markers().with_forwarded())
    }

    /// Returns whether the version's payloads on `home` are safe there. If it still has others, the
    /// version is added to `waiting`.
    async fn move_version(
        &self,
        pass: &Pass,
        home: SetIndex,
        version: Version<'_>,
        waiting: &mut WaitingVersions,
    ) -> Result<bool> {
        let Version { key, record, .. } = version;
        if record.kind() == Kind::Lost {
            waiting.has_changed = true;
            return Box::pin(self.move_lost(pass, home, version)).await;
        } else if record.kind() != Kind::Data {
            return Ok(true);
        }
        let (payload_io, mut payloads, mut current) =
            (self.store.payload_io(), Vec::from_iter(record.payloads()), record.clone());
        let assignment = self.store.registers().assignment_cache().known();
        // A payload on a third set that is not leaving is left to that set's own pass.
        let is_due = |layout: &Layout| {
            let set = SetIndex(layout.set);
            set != home && (pass.source == set || pass.is_delegated || assignment.is_leaving(set))
        };
        let copying = async {
            payloads = payload_io.payloads_of(key, record).await?;
            if !payloads.iter().any(is_due) {
                return Ok(true);
            }
            let parts = &payloads[usize::from(record.form() == PayloadForm::Manifest)..];
            let due = Vec::from_iter(parts.iter().filter(|layout| is_due(layout)));
            let Some((only, to, _grant)) = self.select(pass, home, version, due).await? else {
                waiting.lacks_room = true;
                return Ok(true);
            };
            let rewriting = self.rewrite_version(Purpose::Move(to), home, version, &only);
            let Some(written) = rewriting.await? else { return Ok(false) };
            (waiting.has_changed, current) = (true, written);
            let listed = payload_io.payloads_of(key, &current).await;
            Ok(listed.map(|listed| payloads = listed).is_ok())
        };
        let is_done = match Box::pin(copying).await {
            Ok(true) => !payloads.iter().any(is_due),
            Ok(false) => return Ok(false),
            Err(Error::Unreadable { .. })
                if self.is_current(home, key, record).await == Ok(false) =>
            {
                return Ok(false);
            }
            // A version that keeps failing must not hold the room that the copies of the others take.
            Err(error) => {
                match self.note_failure(pass, key, &error).await {
                    Obstacle::Unreadable { .. } => waiting.is_unreadable = true,
                    _ => waiting.has_failed_otherwise = true,
                }
                false
            }
        };
        // After a failure, the key may have a record that this pass has proposed and not seen decided.
        if is_done
            && key.space() == Keyspace::Objects
            && current.lineage().is_none()
            && current.form() != PayloadForm::Manifest
        {
            waiting.only_record = Some(current.clone());
        }
        if !is_done {
            waiting.versions.insert(record.version());
            waiting.payloads.extend(payloads.iter().map(|layout| layout.payload));
        }
        if !is_done || payloads.iter().any(|layout| layout.set != home.0) {
            waiting.scattered.insert(record.version());
        }
        payloads.retain(|layout| !is_due(layout));
        if !is_done && payloads.is_empty() {
            return Ok(true);
        }
        self.are_copies_safe(pass, (home, key, &current), payloads).await
    }

    /// Whether `key` still has `record`. The payloads of one that a client has replaced are freed, not damaged.
    async fn is_current(&self, home: SetIndex, key: &Key, record: &Record) -> Result<bool> {
        let now = Box::pin(self.store.registers().read_key(home, key)).await?;
        Ok(now.head().is_some_and(|(_, it)| it.operation() == record.operation()))
    }

    /// Whether every drive has its part of the version in `key` and of these payloads.
    async fn are_copies_safe(
        &self,
        pass: &Pass,
        (home, key, record): (SetIndex, &Key, &Record),
        payloads: Vec<Layout>,
    ) -> Result<bool> {
        // Settling a version also removes the versions that it has replaced.
        let is_safe = key.space() == Keyspace::Objects
            && record.lineage().is_none()
            && self.store.sets().is_complete_everywhere(home, key, record).await
            || self.is_safe_on(home, key).await?
            || Box::pin(self.lacks_only_original_shards(home, key, &payloads)).await?;
        let mut incomplete = (!is_safe).then_some(home);
        for layout in payloads.iter().filter(|layout| layout.set != home.0) {
            // A payload without an overflow record is an original, which a forwarding record retains.
            let (set, record) = (SetIndex(layout.set), overflow::key(key, layout.payload));
            if incomplete.is_none()
                && self.store.repair().settle_key(set, &record).await?
                    == SettleOutcome::OnLiveDrives
            {
                incomplete = Some(set);
            }
        }
        let Some(set) = incomplete else { return Ok(true) };
        if !self.has_all_drives(set).await {
            pass.note(Obstacle::Drive(set));
        } else if !self.store.sets().are_within_reach(payloads.into_iter()).await
            && self.is_current(home, key, record).await?
        {
            self.note_failure(pass, key, &Error::Unreadable { set, short_by: 1 }).await;
        }
        Ok(false)
    }

    /// Whether every drive of `home` has the record and all copies, so that only payloads which never left
    /// lack shards. Those have an overflow record there, and no source has anything to repair them with.
    async fn lacks_only_original_shards(
        &self,
        home: SetIndex,
        key: &Key,
        payloads: &[Layout],
    ) -> Result<bool> {
        let sets = self.store.sets();
        if !self.store.registers().assignment_cache().known().has_moved_back()
            || !self.is_recorded_everywhere(home, key).await?
        {
            return Ok(false);
        }
        let here = Vec::from_iter(payloads.iter().filter(|layout| layout.set == home.0));
        let holds = || Request::Holds { payloads: here.iter().map(|it| it.payload).collect() };
        let mut holders = vec![DriveSet::EMPTY; here.len()];
        for (drive, reply) in sets.poll(home, sets.occupied(home), STEP_DEADLINE, holds).await {
            let Reply::Holds(holds) = reply else { continue };
            holders
                .iter_mut()
                .zip(holds)
                .filter(|(_, has)| *has)
                .for_each(|(it, _)| *it |= DriveSet::one(drive));
        }
        let registers = self.store.for_records().registers();
        for (layout, holders) in here.into_iter().zip(holders) {
            if !layout.drives().is_subset(holders)
                && registers
                    .read_key(home, &overflow::key(key, layout.payload))
                    .await?
                    .live()
                    .is_none()
            {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Those of the `due` parts that are to be copied now, the set that takes them, and the room for them.
    /// `None` without room.
    async fn select(
        &self,
        pass: &Pass,
        home: SetIndex,
        Version { key, record, .. }: Version<'_>,
        due: Vec<&Layout>,
    ) -> Result<Option<(Selection, SetIndex, Option<Grant>)>> {
        let copied = self.copied_parts(home, key, record).await?;
        // The drives keep some space for payloads that travel with their records.
        let (free, mut due): (Vec<&Layout>, Vec<&Layout>) =
            due.into_iter().partition(|it| copied.contains(&it.payload) || it.is_co_staged());
        let (mut only, has_due) =
            (Selection::from_iter(free.iter().map(|layout| layout.payload)), !due.is_empty());
        if self.returns_to(pass.source, home) {
            // A large payload may not find room to come back, so it stays where it is.
            due.retain(|layout| !pass.room.is_large(self, home, layout.bytes));
        }
        let Some(least) = due.first().map(|layout| layout.bytes) else {
            return Ok((!has_due || !only.is_empty()).then_some((only, home, None)));
        };
        let most = due.iter().map(|layout| layout.bytes).sum::<u64>().min(STEP_BYTES_MAX);
        for to in [home].into_iter().chain(self.overflow_targets(pass.source, home)) {
            if let Some(grant) = pass.room.take(self, to, (least, most)).await {
                only.extend(first_that_fit(due, grant.bytes));
                return Ok(Some((only, to, Some(grant))));
            }
        }
        if only.is_empty() {
            self.note_no_room(pass, (home, key), least).await;
        }
        Ok((!only.is_empty()).then_some((only, home, None)))
    }

    /// The sets that may take the data of a leaving `source` while `home` is full.
    pub(super) fn overflow_targets(&self, source: SetIndex, home: SetIndex) -> Vec<SetIndex> {
        let (sets, assignment) =
            (self.store.sets(), self.store.registers().assignment_cache().known());
        // Earlier releases know no overflow records of noncurrent versions.
        if !assignment.is_leaving(source) || !sets.connected_peers_support(VERSION_COPY_RUN) {
            return Vec::new();
        }
        let stays =
            |set: &SetIndex| usize::from(set.0) < assignment.sets() && !assignment.is_leaving(*set);
        sets.indexes().filter(|set| *set != home && stays(set)).collect()
    }

    /// Writes the selected payloads of a version again, and then its record. Returns that, or `None` if the
    /// version has changed.
    pub(super) async fn rewrite_version(
        &self,
        purpose: Purpose,
        home: SetIndex,
        version: Version<'_>,
        only: &Selection,
    ) -> Result<Option<Record>> {
        let Version { key, record, before, .. } = version;
        let upload = rewriting_of(home, key, record);
        let rewrite = async |only: &Selection| {
            self.rewritten_for((purpose, Some(only)), home, key, record, before).await
        };
        let mut rewritten = rewrite(only).await;
        // The parts before the failed one replace their originals, which frees space and ends the upload.
        if matches!(rewritten, Err(Error::Unreadable { .. } | Error::Full { .. }))
            && let copied = self.copied_parts(home, key, record).await?
            && !copied.is_empty()
        {
            rewritten = Box::pin(rewrite(&copied)).await;
        }
        let written = match rewritten {
            Ok(contents) => {
                let overflows = upload.is_none() && contents.0.payloads[0].set != home.0;
                self.replace_record(home, version, contents, overflows).await?
            }
            // The drives do not keep a payload for this reader.
            Err(Error::Unreadable { .. }) if !self.is_current(home, key, record).await? => None,
            Err(error) => return Err(error),
        };
        if let Some(names) = upload {
            self.end_rewriting(&names, &mut None).await?;
        }
        Ok(written)
    }

    /// Gives the version another record, and returns that. `None` if the version has changed.
    pub(super) async fn replace_record(
        &self,
        home: SetIndex,
        Version { key, record, which, before }: Version<'_>,
        (fields, copy): (Fields, Option<SmallShard>),
        overflows: bool,
    ) -> Result<Option<Record>> {
        let lineage = record.lineage().map(|lineage| which.after_update(lineage));
        let (next, condition) =
            (Record::encode(&Fields { lineage, ..fields }), Condition::Record(record.operation()));
        let write = Write::staged(key.clone(), next.clone(), condition, before, copy);
        let write = if overflows { write.overflowing() } else { write };
        match self.store.registers().write_key(home, write).await {
            // The version was overwritten or updated, or has become noncurrent.
            Err(Error::PreconditionFailed | Error::NoSuchKey) => Ok(None),
            written => written.map(|()| Some(next)),
        }
    }
}
