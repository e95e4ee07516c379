//! Copies the versions of one object to the set that its key has moved to.
//!
//! If a reshape has no [`Room`] for all of them, as many are copied as fit. The others wait until the source
//! has released those.

use std::collections::BTreeSet;

use basalt_engine::record::{Fields, Kind, Layout, Record};
use basalt_engine::units::{Key, PayloadId, SetIndex, VersionId};
use basalt_store::api::Condition;
use basalt_store::error::{Error, Result};
use basalt_store::register::head::KeyRead;
use basalt_store::register::range::Range;
use basalt_store::register::write::Write;
use basalt_store::version::{VersionSelector, archived_in, archives_of};

use super::Rebalancer;
use super::payloads::JOB;
use super::rewrite::Purpose;
use super::room::Room;

/// The versions of an object that had no room or could not be copied, and their payloads.
#[derive(Default)]
pub(super) struct WaitingVersions {
    pub versions: BTreeSet<VersionId>,
    payloads: BTreeSet<PayloadId>,
    pub has_failed: bool,
}

impl WaitingVersions {
    /// Whether one of them may need what `seal` retains. The seal of a manifest does not list the parts.
    pub(super) fn need(&self, seal: &Record) -> bool {
        self.versions.contains(&seal.version())
            || seal.payloads().any(|layout| self.payloads.contains(&layout.payload))
    }
}

/// A key that holds a version, and a read of it.
struct Version<'a> {
    key: &'a Key,
    record: &'a Record,
    which: VersionSelector,
    before: &'a KeyRead,
}

fn bytes_elsewhere(home: SetIndex, payloads: &[Layout]) -> u64 {
    payloads.iter().filter(|layout| layout.set != home.0).map(|layout| layout.bytes).sum()
}

impl Rebalancer {
    /// Writes payloads again that versions of an object have on other sets than the one where it lives. Returns
    /// whether all of its versions are whole there. An error is returned only after all were tried.
    pub(super) async fn move_payloads(&self, home: SetIndex, object: &Key) -> Result<bool> {
        Ok(self.move_payloads_within(None, home, object).await?.is_some())
    }

    /// The same for the versions that fit into `room`. Returns those that do not, if all others are whole.
    pub(super) async fn move_payloads_within(
        &self,
        room: Option<&Room>,
        home: SetIndex,
        object: &Key,
    ) -> Result<Option<WaitingVersions>> {
        let read = self.store.registers().read_key(home, object).await?;
        let mut waiting = WaitingVersions::default();
        let Some((slot, record)) = read.head() else { return Ok(Some(waiting)) };
        let mut are_whole: Result<bool> = Ok(true);
        if record.lineage().is_some() {
            let mut archives = self.archives(home, object).await?;
            while let Some((archive, _)) = archives.next(&self.store.registers()).await? {
                let archived = self.store.registers().read_key(home, &archive).await?;
                let which = archived_in(&archive).map(|(_, which)| which);
                if let (Some(which), Some((_, record))) = (which, archived.head()) {
                    let version = Version { key: &archive, record, which, before: &archived };
                    let brought = self.move_payload(room, home, version, &mut waiting).await;
                    are_whole = are_whole.and_then(|others| Ok(brought? && others));
                }
            }
        }
        let which = VersionSelector::of(*slot, record);
        let version = Version { key: object, record, which, before: &read };
        let is_whole = self.move_payload(room, home, version, &mut waiting).await?;
        Ok((are_whole? && is_whole).then_some(waiting))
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

    async fn archives(&self, home: SetIndex, object: &Key) -> Result<Range> {
        self.store.registers().take_over_all(home, &archives_of(object)).await?;
        Ok(Range::all(home, archives_of(object)).with_markers().with_forwarded())
    }

    /// Returns whether the version is whole at `home`, or was added to `waiting`.
    async fn move_payload(
        &self,
        room: Option<&Room>,
        home: SetIndex,
        Version { key, record, which, before }: Version<'_>,
        waiting: &mut WaitingVersions,
    ) -> Result<bool> {
        if record.kind() != Kind::Data {
            return Ok(true);
        }
        let payloads = self.store.payload_io().payloads_of(key, record).await?;
        if payloads.iter().all(|layout| layout.set == home.0) {
            return self.is_safe_on(home, key).await;
        }
        let copy = || self.rewrite_version(Purpose::Move, (home, key), record, which, before);
        let Some(room) = room else { return copy().await.map(|_| false) };
        let copied = self.copied_bytes(home, key, record).await?;
        let bytes = bytes_elsewhere(home, &payloads).saturating_sub(copied);
        if room.take(self, home, bytes).await {
            // A version that keeps failing must not hold the room that the copies of the others take.
            let Err(error) = Box::pin(copy()).await else { return Ok(false) };
            self.store.registers().report_skipped_key(JOB, key, &error).await;
            waiting.has_failed = true;
        } else {
            self.report_if_large(room, key, bytes).await;
        }
        waiting.versions.insert(record.version());
        waiting.payloads.extend(payloads.iter().map(|layout| layout.payload));
        Ok(true)
    }

    /// Names a key that had no room, if that may be due to its own size.
    pub(super) async fn report_if_large(&self, room: &Room, key: &Key, bytes: u64) {
        if room.is_large(bytes) {
            let cause =
                "the drives have no room for a second copy of it; delete objects if this lasts";
            let error = Error::Reshape(cause.into());
            self.store.registers().report_skipped_key(JOB, key, &error).await;
        }
    }

    /// Writes a version's payloads again, and then its record. Returns false if the version has changed.
    pub(super) async fn rewrite_version(
        &self,
        purpose: Purpose,
        (home, key): (SetIndex, &Key),
        record: &Record,
        which: VersionSelector,
        before: &KeyRead,
    ) -> Result<bool> {
        let (fields, copy) = self.rewritten_for(purpose, home, key, record, before).await?;
        let lineage = record.lineage().map(|lineage| which.after_update(lineage));
        let fields = Fields { lineage, ..fields };
        let condition = Condition::Record(record.operation());
        let write = Write::staged(key.clone(), Record::encode(&fields), condition, before, copy);
        match self.store.registers().write_key(home, write).await {
            // It was overwritten or updated, or is an archive by now.
            Err(Error::PreconditionFailed | Error::NoSuchKey) => Ok(false),
            written => written.map(|()| true),
        }
    }
}
