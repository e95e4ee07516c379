//! Rewrites a version's payloads on the erasure set that its key has moved to, or in place with another
//! number of shards ([`super::recode`]).
//!
//! A single payload is written like any object. Several can take hours, so each becomes a part of
//! an internal multipart upload next to the object. The parts have decided records, so they are
//! never orphans and an interrupted move can resume. Each part's shards are counted before the
//! object's record lists it.
//!
//! The upload's id is derived from the record that it replaces, and it ends only once no version has that
//! record. Its timestamp is in 1970, which distinguishes it from client uploads; clients can neither see nor
//! end it. Release 0.4.0 derived the id of a move's upload from the version. Such an upload ends once the version
//! has no payload elsewhere.

use std::collections::BTreeSet;

use basalt_engine::record::{Fields, Layout, PayloadForm, Record};
use basalt_engine::request::SmallShard;
use basalt_engine::seam::Random;
use basalt_engine::units::{
    DriveIndex, Key, Keyspace, OperationId, PayloadId, SetIndex, VersionId,
};
use basalt_sets::api::{Condition, StorageClass};
use basalt_sets::error::Result;
use basalt_sets::format::manifest;
use basalt_sets::format::tier_stub::restore_of;
use basalt_sets::format::upload::names_in;
use basalt_sets::placement::KeyLocation;
use basalt_sets::register::head::KeyRead;
use basalt_sets::register::range::Range;
use basalt_sets::register::write::Write;
use basalt_sets::staging::restage::FromDrives;
use basalt_sets::staging::stage::{self, Staged};
use basalt_sets::version::archived_in;
use basalt_store::Content;
use basalt_store::upload::{RECODING_MS, UploadLocation, begun_ms, is_of_store, new_id};
use futures_util::stream::{self, StreamExt, TryStreamExt};

use super::Rebalancer;
use super::payloads::ForwardedKey;
use super::recode::Recode;
use super::release::ReferencedPayloads;

/// The most parts that are rewritten concurrently.
const PARTS_IN_FLIGHT: usize = 4;
/// After this many bytes of its parts, a version gets a new record, and the old parts are released.
pub(super) const STEP_BYTES_MAX: u64 = 4 << 30;

/// The parts of a version that are written again. The others stay as they are.
pub(super) type Selection = BTreeSet<PayloadId>;

/// The first of `parts`, and those after it that fit into `bytes` with it.
pub(super) fn first_that_fit<'a>(
    parts: impl IntoIterator<Item = &'a Layout>,
    bytes: u64,
) -> impl Iterator<Item = PayloadId> {
    parts.into_iter().scan(0, move |sum, layout| {
        let is_first = *sum == 0;
        *sum += layout.bytes;
        (is_first || *sum <= bytes).then_some(layout.payload)
    })
}

#[derive(Clone, Copy)]
pub(super) enum Purpose {
    /// To this set. Overflow records keep the payloads there unless it is the key's own.
    Move(SetIndex),
    Recode(Recode),
}

impl Rebalancer {
    /// The fields of the record of `key` once all its payloads are on the set `home`, and its co-staged copy.
    pub(crate) async fn rewritten(
        &self,
        home: SetIndex,
        key: &Key,
        record: &Record,
        before: &KeyRead,
    ) -> Result<(Fields, Option<SmallShard>)> {
        self.rewritten_for((Purpose::Move(home), None), home, key, record, before).await
    }

    pub(super) async fn rewritten_for(
        &self,
        (purpose, only): (Purpose, Option<&Selection>),
        home: SetIndex,
        key: &Key,
        record: &Record,
        before: &KeyRead,
    ) -> Result<(Fields, Option<SmallShard>)> {
        let drives = self.store.sets().drive_count(home) as u64;
        let first_drive = DriveIndex((self.store.runtime().random_u64() % drives) as u8);
        let place = KeyLocation { set: home, first_drive };
        let operation = OperationId(self.store.runtime().random_u128());
        let rewriting = PayloadRewrite {
            rebalancer: self,
            purpose,
            only,
            place,
            key,
            record,
            before,
            operation,
        };
        let (operation, payloads, copy) = rewriting.payloads().await?;
        Ok((Fields { operation, payloads, ..record.fields() }, copy))
    }

    /// The internal uploads by which versions of `object` are brought to the set `home`.
    pub(super) async fn rewritings(
        &self,
        home: SetIndex,
        object: &Key,
        seals: &[ForwardedKey],
    ) -> Result<Vec<UploadLocation>> {
        let place = KeyLocation { set: home, first_drive: DriveIndex(0) };
        // The separator, and the time in the id without its last byte.
        let prefix =
            Key::new(Keyspace::Uploads, object.bucket(), &[object.name(), &[0; 6]].concat());
        let (mut range, mut found) = (Range::all(home, prefix), Vec::new());
        while let Some((key, _)) = range.next(&self.store.registers()).await? {
            found.extend(
                names_in(key.name())
                    .filter(|(name, id)| *name == object.name() && is_of_store(*id))
                    .map(|(name, id)| UploadLocation::new(place, key.bucket(), name, id)),
            );
        }
        if self.store.minio().may_have_keys() {
            // The others may belong to the conversion.
            found.retain(|names| {
                names_in(names.upload.name()).is_some_and(|(_, id)| begun_ms(id) == RECODING_MS)
                    || seals.iter().any(|(_, seal)| {
                        upload_of(place, object, seal.version()).upload == names.upload
                    })
            });
        }
        Ok(found)
    }

    /// The payloads of the version in `key` that have a copy in its internal upload.
    pub(super) async fn copied_parts(
        &self,
        home: SetIndex,
        key: &Key,
        record: &Record,
    ) -> Result<Selection> {
        let Some(names) = rewriting_of(home, key, record) else { return Ok(Selection::new()) };
        let (mut parts, mut copied) = (Range::all(home, names.parts), Selection::new());
        while let Some((_, part)) = parts.next(&self.store.registers()).await? {
            let is_here = part.payloads().any(|it| self.may_stay(home, &it));
            copied.extend(is_here.then_some(PayloadId(part.version().0)));
        }
        Ok(copied)
    }

    /// Whether a copy is on a set where the version on `home` may list it.
    fn may_stay(&self, home: SetIndex, copy: &Layout) -> bool {
        copy.set == home.0
            || !self.store.registers().assignment_cache().known().is_leaving(SetIndex(copy.set))
    }

    /// Ends one of the [`Self::rewritings`], after its version has moved or was deleted.
    pub(super) async fn end_rewriting(
        &self,
        names: &UploadLocation,
        listed: &mut Option<ReferencedPayloads>,
    ) -> Result<()> {
        let before = self.store.registers().read_key(names.place.set, &names.upload).await?;
        if before.live().is_none() {
            return Ok(());
        }
        match names_in(names.upload.name()).filter(|(_, id)| begun_ms(*id) == RECODING_MS) {
            None => self.end_parts_of(names, listed).await?,
            Some((_, id)) if self.recoded_key(names, id).await?.is_some() => return Ok(()),
            // The record that lists the parts may be newer than `listed`.
            Some(_) => self.end_parts_of(names, &mut None).await?,
        }
        self.store.uploads().end_upload(names, &before).await
    }

    /// Deletes the keys of an upload's parts. Payloads that the object lists are kept.
    pub(super) async fn end_parts_of(
        &self,
        names: &UploadLocation,
        listed: &mut Option<ReferencedPayloads>,
    ) -> Result<()> {
        let ReferencedPayloads { payloads, has_lost } =
            self.listed_once(names.place.set, &names.object, listed).await?;
        self.store
            .uploads()
            .end_parts(names, |payload| *has_lost || payloads.contains(&payload))
            .await
    }
}

/// The names of the upload by which release 0.4.0 moves a version of an object.
fn upload_of(place: KeyLocation, object: &Key, version: VersionId) -> UploadLocation {
    UploadLocation::new(place, object.bucket(), object.name(), new_id(0, version.0))
}

/// The names of an internal upload, for steps that stage no payload.
pub(super) fn upload_at(set: SetIndex, object: &Key, id: u128) -> UploadLocation {
    let place = KeyLocation { set, first_drive: DriveIndex(0) };
    UploadLocation::new(place, object.bucket(), object.name(), id)
}

/// The upload by which the payloads of `record` are written again. A single payload needs none.
pub(super) fn rewriting_of(home: SetIndex, key: &Key, record: &Record) -> Option<UploadLocation> {
    let is_single = record.form() == PayloadForm::Inline
        && record.payload_count() == 1
        && (record.etag().parts == 0 || restore_of(&record.extension()).is_some());
    let object = archived_in(key).map_or_else(|| key.clone(), |(object, _)| object);
    (!is_single).then(|| upload_at(home, &object, recoding_id(record)))
}

/// Whether release 0.4.0 moves one of `versions` by the upload of these `names`.
pub(super) fn copies_any(names: &UploadLocation, versions: &BTreeSet<VersionId>) -> bool {
    let upload = |version: &VersionId| upload_of(names.place, &names.object, *version).upload;
    versions.iter().any(|version| upload(version) == names.upload)
}

/// The id of the upload by which a record's payloads are written again.
pub(super) fn recoding_id(record: &Record) -> u128 {
    new_id(RECODING_MS, record.operation().0)
}

struct PayloadRewrite<'a> {
    rebalancer: &'a Rebalancer,
    purpose: Purpose,
    only: Option<&'a Selection>,
    place: KeyLocation,
    key: &'a Key,
    record: &'a Record,
    before: &'a KeyRead,
    /// The operation of the record that will list the new payloads.
    operation: OperationId,
}

impl PayloadRewrite<'_> {
    /// The record's new operation id and payloads, and its co-staged copy.
    async fn payloads(&self) -> Result<(OperationId, Vec<Layout>, Option<SmallShard>)> {
        let own: Vec<Layout> = self.record.payloads().collect();
        let Some(names) = rewriting_of(self.place.set, self.key, self.record) else {
            let staged = self.copy(self.key, self.operation, &own[0]).await?;
            return Ok((staged.operation, staged.layout.into_iter().collect(), staged.copy));
        };
        let names = UploadLocation { place: self.place, ..names };
        if self.record.form() != PayloadForm::Manifest {
            return Ok((self.operation, self.parts(names, own).await?, None));
        }
        let manifest = self.rebalancer.store.payload_io().whole_manifest(self.key, &own[0]).await?;
        let bytes = manifest::encode(&self.parts(names, manifest.payloads).await?, &manifest.parts);
        let content = Content::uncompressed(bytes.len() as u64, 0);
        let layout = self.layout(self.operation, (content, &own[0]))?;
        let (stager, mut body) = (self.rebalancer.store.stager(), stage::BytesSource::new(bytes));
        let staged = stage::stage(&stager, self.key, self.operation, layout, &mut body).await?;
        Ok((staged.operation, staged.layout.into_iter().collect(), None))
    }

    async fn parts(&self, names: UploadLocation, layouts: Vec<Layout>) -> Result<Vec<Layout>> {
        self.rebalancer
            .store
            .uploads()
            .begin_internal(&names, StorageClass::from_stored(self.record.class()))
            .await?;
        let parts = layouts.iter().zip(1u32..).map(|(layout, number)| {
            let names = &names;
            async move { self.part(names, number, layout).await }
        });
        stream::iter(parts).buffered(PARTS_IN_FLIGHT).try_collect().await
    }

    /// Rewrites one of several payloads as the part with that number. An earlier attempt may have written it.
    async fn part(&self, names: &UploadLocation, number: u32, layout: &Layout) -> Result<Layout> {
        let set = self.place.set;
        let stays = match self.purpose {
            Purpose::Move(_) => layout.set == set.0,
            Purpose::Recode(goal) => !goal.changes(self.rebalancer, self.record, layout),
        };
        if stays || self.only.is_some_and(|only| !only.contains(&layout.payload)) {
            return Ok(layout.clone());
        }
        let key = names.part(number);
        let before = self.rebalancer.store.registers().read_key(set, &key).await?;
        // The version id of such a part is the id of its source payload.
        let version = VersionId(layout.payload.0);
        let there = before.live().filter(|record| record.version() == version);
        let there = there.and_then(|record| record.payloads().next());
        if let Some(there) = there.filter(|there| self.rebalancer.may_stay(set, there)) {
            return Ok(Layout { part: layout.part, ..there });
        }
        let operation = OperationId(self.rebalancer.store.runtime().random_u128());
        let staged = self.copy(&key, operation, layout).await?;
        let class = StorageClass::from_stored(self.record.class());
        let record = self.rebalancer.store.uploads().internal_part(names, version, class, &staged);
        let moved = record.payload(0);
        let write = Write::staged(key, record, Condition::None, &before, staged.copy);
        let write = if moved.set == set.0 { write } else { write.overflowing() };
        self.rebalancer.store.registers().write_key(set, write).await?;
        Ok(moved)
    }

    /// For a payload on the key's own set.
    fn layout(
        &self,
        operation: OperationId,
        (content, former): (Content, &Layout),
    ) -> Result<Layout> {
        let stager = self.rebalancer.store.stager();
        let class = StorageClass::from_stored(self.record.class());
        Ok(match self.purpose {
            Purpose::Move(_) => stager
                .layout(operation, self.place, class, content, self.before)?
                .expect("a payload is not empty"),
            Purpose::Recode(goal) => {
                let parity = goal.parity(self.rebalancer, self.record, former);
                stager.full_width_layout(operation, self.place, parity, content)?
            }
        })
    }

    /// Stages a copy of the payload for `key`, with an overflow record if it is on another set.
    async fn copy(&self, key: &Key, operation: OperationId, former: &Layout) -> Result<Staged> {
        let (stager, home) = (self.rebalancer.store.stager(), self.place.set);
        let mut layout = self.layout(operation, (Content::of(former), former))?;
        if let Purpose::Move(to) = self.purpose
            && to != home
            && !layout.is_co_staged()
        {
            let class = StorageClass::from_stored(self.record.class());
            layout = stager.layout_on(to, key, class, &layout).await?;
        }
        let mut body = FromDrives::new(&stager, self.key, former).without_keeping();
        let staged = stage::stage(&stager, key, operation, layout, &mut body).await;
        let staged = staged.map_err(|error| body.into_failure().unwrap_or(error))?;
        if let Some(layout) = staged.layout.clone().filter(|layout| layout.set != home.0) {
            self.rebalancer.store.registers().keep_overflow((home, key), layout).await?;
        }
        Ok(staged)
    }
}
