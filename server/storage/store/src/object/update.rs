//! Updates a version's metadata by deciding its record again with one change. The version keeps its
//! id, time and payload.
//!
//! Invariant: each update is applied to the record that it directly follows, so no update is lost.

use basalt_engine::record::{Fields, Kind, Layout, Record};
use basalt_engine::request::SmallShard;
use basalt_engine::seam::{Clock, Random};
use basalt_engine::units::{Key, OperationId};
use basalt_net::effect::Effect;
use basalt_sets::api::StorageClass;
use basalt_sets::error::{Error, Result};
use basalt_sets::format::replication_status::VersionReplication;
use basalt_sets::payload::layout::{self, Content};
use basalt_sets::register::head::KeyRead;
use basalt_sets::register::noncurrent::Version;
use basalt_sets::register::order::Descending;
use basalt_sets::register::write::Write;
use basalt_sets::sets::query::STEP_DEADLINE;
use basalt_sets::version::VersionName;
use bytes::Bytes;

use super::routed::WritableKey;

/// How often a change is retried because another write came in between.
pub const ATTEMPTS: u32 = 64;

impl WritableKey {
    /// Changes the metadata of the key's current object, or of the named version. Returns the
    /// version's name if the key keeps versions.
    pub(crate) async fn update_version(
        &self,
        key: &Key,
        keeps_versions: bool,
        name: Option<VersionName>,
        change: impl Fn(&mut Fields) -> Result<()>,
    ) -> Result<Option<VersionName>> {
        self.update_version_or_marker(key, (keeps_versions, false), name, |fields, _| {
            change(fields)
        })
        .await
    }

    /// As [`Self::update_version`], if the version still has the record of `operation`. Otherwise
    /// it fails like a precondition.
    pub async fn update_version_from(
        &self,
        key: &Key,
        name: VersionName,
        operation: OperationId,
        change: impl Fn(&mut Fields),
    ) -> Result<()> {
        let change = |fields: &mut Fields, former: &Record| {
            change(fields);
            if former.operation() == operation { Ok(()) } else { Err(Error::PreconditionFailed) }
        };
        self.update_version_or_marker(key, (false, false), Some(name), change).await.map(drop)
    }

    /// As [`Self::update_version`], and with `takes_markers` also for a delete marker. `change`
    /// receives the preceding record.
    pub async fn update_version_or_marker(
        &self,
        key: &Key,
        (keeps_versions, takes_markers): (bool, bool),
        name: Option<VersionName>,
        change: impl Fn(&mut Fields, &Record) -> Result<()>,
    ) -> Result<Option<VersionName>> {
        let mut effect = Effect::NotDone;
        let attempts =
            self.attempt_update(key, (keeps_versions, takes_markers), name, change, &mut effect);
        attempts.await.map_err(|error| error.reported(effect, self.place.set))
    }

    async fn attempt_update(
        &self,
        key: &Key,
        (keeps_versions, takes_markers): (bool, bool),
        name: Option<VersionName>,
        change: impl Fn(&mut Fields, &Record) -> Result<()>,
        effect: &mut Effect,
    ) -> Result<Option<VersionName>> {
        let place = self.place;
        // Drives that do not answer are not waited for once more.
        let patience = self.runtime().now().plus(STEP_DEADLINE);
        let (mut unread, mut has_moved_copies) = (None, false);
        let registers = self.registers();
        let mut turn = registers.turn(place.set, key);
        for _ in 0..ATTEMPTS {
            let head = self.registers().read_head(place.set, key, place.first_drive, true).await?;
            let version = match name {
                None => self.registers().current_version(place.set, key, &head, true).await?,
                Some(name) => {
                    self.registers().version_named(place.set, key, &head, name, true).await?
                }
            };
            let missing = if name.is_some() { Error::NoSuchVersion } else { Error::NoSuchKey };
            let version = version.ok_or(missing)?;
            let marker = version.name();
            let is_marker = version.record.kind() == Kind::Marker;
            if is_marker && !takes_markers {
                let modified_ms = version.record.modified_ms();
                return Err(match name {
                    Some(_) => Error::IsMarker { marker, modified_ms },
                    None => Error::Deleted { marker },
                });
            }
            let shown = (keeps_versions || version.record.lineage().is_some()).then_some(marker);
            // The key that stores the version: its version key, or the object's key if it is the head.
            let (at, before) = match &version.archived {
                Some(archived) => (version.key(key.clone()), archived),
                None => (key.clone(), &head),
            };
            let record = &version.record;
            let mut fields = Fields {
                operation: OperationId(self.runtime().random_u128()),
                lineage: record.lineage().map(|lineage| version.which.after_update(lineage)),
                ..record.fields()
            };
            change(&mut fields, record)?;
            if fields.extension.external_id.is_none() {
                Box::pin(self.fix_position(key, &head, &version, &mut fields)).await?;
            }
            if !fields.fit() {
                return Err(Error::InvalidAnnex(
                    "the version's metadata is too large for this update",
                ));
            }
            let copy = version.copy.clone();
            let copy = match self.travelling(&at, copy, &mut fields).await {
                // Its payload is freed soon after an overwrite or update.
                Err(Error::Unreadable { .. }) if unread != Some(record.operation()) => {
                    unread = Some(record.operation());
                    continue;
                }
                copy => copy?,
            };
            let may_move_copies = copy.is_some() && !has_moved_copies;
            let write = match is_marker {
                // A delete marker satisfies no condition, so its write is bound to the slot.
                true => Write::shared(at, Record::encode(&fields), before),
                false => Write::restated(at, record, Record::encode(&fields), before, copy),
            };
            match self.registers().write_key(place.set, write).await {
                // The version was overwritten or updated, or has moved to its version key.
                Err(Error::PreconditionFailed | Error::NoSuchKey) => {
                    Box::pin(turn.wait_after_loss(&head)).await?;
                }
                Err(Error::Busy) if is_marker => {}
                // Other writes went first, and it is unknown whether this change took effect in
                // between. The caller would only retry.
                Err(Error::Unknown { is_full: false, .. }) if self.runtime().now() < patience => {
                    *effect = effect.and(Effect::Unknown);
                }
                // A drive of the copies may have just failed. The next attempt chooses others.
                Err(Error::Unavailable { .. })
                    if may_move_copies && self.runtime().now() < patience =>
                {
                    has_moved_copies = true;
                    self.registers().forget_online_drives(place.set);
                }
                outcome => return outcome.map(|()| shown),
            }
        }
        Err(Error::Busy)
    }

    /// Stores the position of a version that predates replication, before it is sent. Its time alone may
    /// not rank it above the versions that it followed.
    async fn fix_position(
        &self,
        key: &Key,
        read: &KeyRead,
        version: &Version,
        fields: &mut Fields,
    ) -> Result<()> {
        let mut state = VersionReplication::of(fields.metadata.clone());
        if !state.pending.is_empty() && state.stamps.order_ns.is_none() {
            let head = read.head().expect("the key has a version");
            let versions = Descending::new(&self.registers(), self.place.set, key, head).await?;
            state.stamps.order_ns = Some(versions.position_of(version).time_ns);
            state.write(fields);
        }
        Ok(())
    }

    /// A co-staged payload is sent again with the new record, as a new payload: the copies of the
    /// former one are freed with the former record.
    pub(super) async fn travelling(
        &self,
        key: &Key,
        copy: Option<Bytes>,
        fields: &mut Fields,
    ) -> Result<Option<SmallShard>> {
        let Some(layout) = fields.payloads.first_mut().filter(|layout| layout.is_co_staged())
        else {
            return Ok(None);
        };
        let bytes = match copy {
            Some(copy) => copy,
            None => self.payload_io().whole_payload(key, layout).await?,
        };
        let (payload, place) = (layout::payload_of(fields.operation), self.place);
        let online = self.registers().online_drives(place.set, key).await?;
        let prompt = online - self.sets().unresponsive_drives(place.set);
        *layout = match layout.set == place.set.0 && layout.drives().is_subset(prompt) {
            true => Layout { payload, ..layout.clone() },
            // The key has moved without its copies, or one of their drives is offline or slow.
            false => {
                let class = StorageClass::from_stored(fields.class);
                let on = |drives| self.stager().layout_params(place, class, drives);
                let params = on(prompt).or_else(|_| on(online))?;
                layout::choose(payload, Content::of(layout), params)
            }
        };
        Ok(Some(SmallShard::copy(layout.payload, bytes)))
    }
}
