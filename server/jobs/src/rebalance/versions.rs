//! Copies the versions of one object to the set that its key has moved to.
//!
//! As many payloads are copied as the [`Room`](super::room::Room) allows. The others wait until the source
//! has released those, so a version may have payloads on both sets.

use std::collections::BTreeSet;

use basalt_engine::record::{Fields, Kind, Layout, PayloadForm, Record};
use basalt_engine::request::SmallShard;
use basalt_engine::units::{Key, PayloadId, SetIndex, VersionId};
use basalt_store::api::Condition;
use basalt_store::error::{Error, Result};
use basalt_store::register::head::KeyRead;
use basalt_store::register::range::Range;
use basalt_store::register::write::Write;
use basalt_store::version::{VersionSelector, archived_in, archives_of};

use super::Rebalancer;
use super::obstacle::Obstacle;
use super::pass::Pass;
use super::rewrite::{Purpose, STEP_BYTES_MAX, Selection, first_that_fit};
use super::room::Grant;

/// The versions of an object that still have payloads on other sets, and all their payloads.
#[derive(Default)]
pub(super) struct WaitingVersions {
    pub versions: BTreeSet<VersionId>,
    pub payloads: BTreeSet<PayloadId>,
    pub has_failed: bool,
    pub lacks_room: bool,
    /// The versions that have got a new record, whether they wait or not.
    pub changed: BTreeSet<VersionId>,
}

impl WaitingVersions {
    /// Whether one of them may need what `seal` retains. The seal of a manifest does not list the parts.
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
    /// Writes payloads again that versions of an object have on other sets than the one where it lives. Returns
    /// the versions that have to wait, if everything that the object has on `home` is safe there.
    pub(super) async fn move_payloads(
        &self,
        pass: &Pass,
        home: SetIndex,
        object: &Key,
    ) -> Result<Option<WaitingVersions>> {
        let read = self.store.registers().read_key(home, object).await?;
        let mut waiting = WaitingVersions::default();
        let Some(head) = Version::of(object, &read) else { return Ok(Some(waiting)) };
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

    /// Returns whether all that the version has on `home` is safe there. If that is not all of it, the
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
            waiting.changed.insert(record.version());
            return Box::pin(self.move_lost(pass, home, version)).await;
        } else if record.kind() != Kind::Data {
            return Ok(true);
        }
        let (payload_io, mut payloads) =
            (self.store.payload_io(), Vec::from_iter(record.payloads()));
        let copying = async {
            payloads = payload_io.payloads_of(key, record).await?;
            if payloads.iter().all(|layout| layout.set == home.0) {
                return Ok(true);
            }
            let Some((only, _grant)) = self.select(pass, home, version, &payloads).await? else {
                waiting.lacks_room = true;
                return Ok(true);
            };
            let rewriting = self.rewrite_version(Purpose::Move, home, version, &only);
            let Some(written) = rewriting.await? else { return Ok(false) };
            waiting.changed.insert(record.version());
            let listed = payload_io.payloads_of(key, &written).await;
            Ok(listed.map(|listed| payloads = listed).is_ok())
        };
        let is_whole = match Box::pin(copying).await {
            Ok(true) => payloads.iter().all(|layout| layout.set == home.0),
            Ok(false) => return Ok(false),
            // A version that keeps failing must not hold the room that the copies of the others take.
            Err(error) => {
                self.note_failure(pass, key, &error).await;
                waiting.has_failed = true;
                false
            }
        };
        if !is_whole {
            waiting.versions.insert(record.version());
            waiting.payloads.extend(payloads.iter().map(|layout| layout.payload));
        }
        payloads.retain(|layout| layout.set == home.0);
        if !is_whole && payloads.is_empty() || self.is_safe_on(home, key).await? {
            return Ok(true);
        }
        if !self.has_all_drives(home).await {
            pass.note(Obstacle::Drive(home));
        } else if !self.store.sets().are_within_reach(payloads.into_iter()).await {
            self.note_failure(pass, key, &Error::Unreadable { set: home, short_by: 1 }).await;
        }
        Ok(false)
    }

    /// The version's `payloads` that are to be copied now, and the room for them. `None` without room.
    async fn select(
        &self,
        pass: &Pass,
        home: SetIndex,
        Version { key, record, .. }: Version<'_>,
        payloads: &[Layout],
    ) -> Result<Option<(Selection, Option<Grant>)>> {
        let parts = &payloads[usize::from(record.form() == PayloadForm::Manifest)..];
        let copied = self.copied_parts(home, key, record).await?;
        let (copied, due): (Vec<&Layout>, Vec<&Layout>) = parts
            .iter()
            .filter(|layout| layout.set != home.0)
            .partition(|layout| copied.contains(&layout.payload));
        let mut only = Selection::from_iter(copied.iter().map(|layout| layout.payload));
        let Some(least) = due.first().map(|layout| layout.bytes) else {
            return Ok(Some((only, None)));
        };
        let most = due.iter().map(|layout| layout.bytes).sum::<u64>().min(STEP_BYTES_MAX);
        let grant = pass.room.take(self, home, (least, most)).await;
        match &grant {
            Some(grant) => only.extend(first_that_fit(due, grant.bytes)),
            None if only.is_empty() => self.note_no_room(pass, (home, key), least).await,
            None => {}
        }
        Ok((!only.is_empty() || grant.is_some()).then_some((only, grant)))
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
        match self.rewritten_for((purpose, Some(only)), home, key, record, before).await {
            Ok((fields, copy)) => self.replace_record(home, version, fields, copy).await,
            // The drives do not keep a payload for this reader.
            Err(error @ Error::Unreadable { .. }) => {
                let now = self.store.registers().read_key(home, key).await?;
                let is_same =
                    now.head().is_some_and(|(_, it)| it.operation() == record.operation());
                if is_same { Err(error) } else { Ok(None) }
            }
            Err(error) => Err(error),
        }
    }

    /// Gives the version another record, and returns that. `None` if the version has changed.
    pub(super) async fn replace_record(
        &self,
        home: SetIndex,
        Version { key, record, which, before }: Version<'_>,
        fields: Fields,
        copy: Option<SmallShard>,
    ) -> Result<Option<Record>> {
        let lineage = record.lineage().map(|lineage| which.after_update(lineage));
        let (next, condition) =
            (Record::encode(&Fields { lineage, ..fields }), Condition::Record(record.operation()));
        let write = Write::staged(key.clone(), next.clone(), condition, before, copy);
        match self.store.registers().write_key(home, write).await {
            // It was overwritten or updated, or is an archive by now.
            Err(Error::PreconditionFailed | Error::NoSuchKey) => Ok(None),
            written => written.map(|()| Some(next)),
        }
    }
}
