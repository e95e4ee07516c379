//! Downloads a restored copy. A payload's size is limited, so a large copy consists of segments
//! that a manifest lists. Each segment is committed to the version's record before the next one
//! starts. Finished segments are therefore kept, and an interrupted download resumes.

use basalt_engine::record::{Fields, Layout, PayloadForm, Record};
use basalt_engine::request::Request;
use basalt_engine::seam::{Clock, Random};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{Key, Keyspace, OperationId, PayloadId};
use basalt_sets::api::{BodyDigests, Checksum, Condition, RestoreStatus, Source, StorageClass};
use basalt_sets::error::{Error, Result, SourceError};
use basalt_sets::format::manifest;
use basalt_sets::format::tier_stub::{restore_of, set_restore};
use basalt_sets::payload::PayloadIo;
use basalt_sets::payload::read::ReadAdmission;
use basalt_sets::payload::tier::reader::TierReader;
use basalt_sets::register::head::KeyRead;
use basalt_sets::register::part_groups::adopt;
use basalt_sets::register::write::Write;
use basalt_sets::rules::lifecycle::after_days;
use basalt_sets::staging::Stager;
use basalt_sets::staging::stage::{BytesSource, Staged, stage};
use basalt_sets::version::VersionSelector;
use basalt_store::Content;
use basalt_store::Span;
use basalt_store::object::routed::RoutedKey;
use bytes::Bytes;

use crate::tiering::reference::TierReference;

pub(super) struct Download<'a> {
    pub home: RoutedKey,
    pub stager: &'a Stager,
    pub reference: &'a TierReference,
    pub segment_bytes_max: u64,
}

/// A version whose restore is ongoing.
struct Restoring {
    /// The key that holds its record, and the read of that key.
    key: Key,
    read: KeyRead,
    record: Record,
    selector: VersionSelector,
    days: u32,
}

impl Download<'_> {
    /// Adds one segment, and returns whether it was the last. Fails with
    /// [`Error::PreconditionFailed`] after a conflicting change of the version. The orphan sweep
    /// frees a segment that is not committed.
    pub(super) async fn next_segment(&self) -> Result<bool> {
        let (before, payload_io) = (self.read_version().await?, self.home.payload_io());
        let mut segments = payload_io.parts_payloads(&before.key, &before.record).await?;
        let total = self.reference.stub.chunks().plain_bytes;
        let start: u64 = segments.iter().map(|layout| layout.bytes).sum();
        // Equal lengths avoid a last segment so small that it would be stored with a record.
        let length = (total - start).div_ceil((total - start).div_ceil(self.segment_bytes_max));
        let reader =
            TierReader::new(self.reference.stub.clone(), Span { start, end: start + length });
        let mut source = FromTier { reader, payload_io, error: None };
        let operation = OperationId(self.home.runtime().random_u128());
        let staged = self.stage(&before, operation, length, &mut source).await;
        let mut staged = staged.map_err(|error| source.error.take().unwrap_or(error))?;

        let mut listed = None;
        if length < total {
            listed = staged.layout;
            segments.extend(listed.clone());
            let manifest = manifest::encode(&segments, &Bytes::new());
            staged = self
                .stage(&before, operation, manifest.len() as u64, &mut BytesSource::new(manifest))
                .await?;
        }
        let is_last = start + length == total;
        self.commit(&before, staged, listed.clone(), is_last).await?;
        if let Some(segment) = listed {
            self.mark_relocated(segment.payload).await;
        }
        Ok(is_last)
    }

    /// Spares the orphan sweep from checking a listed segment again and again. A drive marks the
    /// segment as relocated if it lists orphans while it has the record that added the segment.
    async fn mark_relocated(&self, segment: PayloadId) {
        let set = self.home.place.set;
        let drives = DriveSet::all(self.home.sets().drive_count(set));
        let list = || Request::Orphans { after: segment.0.checked_sub(1).map(PayloadId), limit: 1 };
        self.home.registers().payload_page(set, drives, list).await;
    }

    /// Makes `staged` the record's payload. It is a manifest if the new segment is `listed` in it.
    async fn commit(
        &self,
        before: &Restoring,
        staged: Staged,
        listed: Option<Layout>,
        is_last: bool,
    ) -> Result<()> {
        // Tags or protection may have changed during the download.
        let Restoring { key, mut read, record, selector, days } = self.read_version().await?;
        if key != before.key || !record.payloads().eq(before.record.payloads()) {
            return Err(Error::PreconditionFailed);
        }
        // The write checks its shards again if an orphan sweep has begun since before staging.
        read.epoch = before.read.epoch;
        let mut fields = Fields {
            operation: staged.operation,
            lineage: record.lineage().map(|lineage| selector.after_update(lineage)),
            form: if listed.is_some() { PayloadForm::Manifest } else { PayloadForm::Inline },
            payloads: Vec::from_iter(staged.layout),
            ..record.fields()
        };
        if is_last {
            let expiry_ms = after_days(self.home.runtime().wall().0, days);
            set_restore(&mut fields, Some(RestoreStatus::Restored { expiry_ms }));
        }
        if !fields.fit() {
            return Err(Error::InvalidAnnex("the version's metadata is too large for a restore"));
        }
        let unchanged = Condition::Record(record.operation());
        let write = Write::staged(key, Record::encode(&fields), unchanged, &read, staged.copy);
        self.home
            .registers()
            .write_key(self.home.place.set, write.referring_to(Vec::from_iter(listed)))
            .await
    }

    async fn read_version(&self) -> Result<Restoring> {
        let TierReference { stub, incarnation, version, key, .. } = self.reference;
        let (registers, set) = (self.home.registers(), self.home.place.set);
        let object = Key::new(Keyspace::Objects, *incarnation, key);
        let head = registers.read_key(set, &object).await?;
        let version = registers.version_named(set, &object, &head, *version, false).await?;
        let version = version.filter(|version| stub.is_in(&version.record.extension()));
        let version = version.ok_or(Error::PreconditionFailed)?;
        let Some(RestoreStatus::Ongoing { days }) = restore_of(&version.record.extension()) else {
            return Err(Error::PreconditionFailed);
        };
        let key = version.key(object);
        // Unlike the lookup of a noncurrent version, this read finds out which drives are online.
        let read = registers.read_key(set, &key).await?;
        Ok(Restoring { key, read, record: version.record, selector: version.which, days })
    }

    async fn stage(
        &self,
        version: &Restoring,
        operation: OperationId,
        bytes: u64,
        source: &mut impl Source,
    ) -> Result<Staged> {
        let class = StorageClass::from_stored(version.record.class());
        let layout = self.stager.layout(
            operation,
            self.home.place,
            class,
            Content::uncompressed(bytes, 0),
            &version.read,
        )?;
        let mut layout = layout.expect("empty versions are not transitioned");
        if self.reference.stub.chunks().plain_bytes > self.segment_bytes_max {
            // One operation stages both a segment and a manifest.
            let payload = PayloadId(self.home.runtime().random_u128());
            layout = adopt(&version.key, Layout { payload, ..layout });
        }
        let budget = self.home.payload_io().tier_budget(&self.reference.stub.tier);
        let buffer_bytes = bytes.min(self.stager.write_budget().limit_bytes());
        let _memory = budget.restores.reserve(buffer_bytes).await;
        Box::pin(stage(self.stager, &version.key, operation, layout, source)).await
    }
}

/// Data on a tier as a body to write.
struct FromTier {
    reader: TierReader,
    payload_io: PayloadIo,
    /// The reason why the body ended early.
    error: Option<Error>,
}

impl Source for FromTier {
    async fn next(&mut self) -> std::result::Result<Option<Bytes>, SourceError> {
        self.reader.next(&self.payload_io, &ReadAdmission::default()).await.map_err(|error| {
            self.error = Some(error);
            SourceError::Incomplete
        })
    }

    fn finish(&mut self, _sums: &BodyDigests) -> std::result::Result<Vec<Checksum>, SourceError> {
        Ok(Vec::new())
    }
}
