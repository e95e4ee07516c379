//! GET and HEAD: the record from a quorum of drives, the bytes from k of them.

use std::cell::Cell;

use basalt_engine::record::{Kind, PayloadForm, Record, RecordExtension};
use basalt_engine::seam::Clock;
use basalt_engine::units::{Key, Keyspace};
use basalt_sets::api::{ObjectInfo, ObjectPart, StorageClass};
use basalt_sets::encryption::RequestedEncryption;
use basalt_sets::error::{Error, Result};
use basalt_sets::format::envelope::envelope_of;
use basalt_sets::format::metadata::{decode_with_hold, parts_in, read_checksums, source_parts_in};
use basalt_sets::format::minio_stub::MinioStub;
use basalt_sets::format::parts;
use basalt_sets::format::replication_status::VersionReplication;
use basalt_sets::format::tier_stub::{Stub, restore_of};
use basalt_sets::payload::body::ObjectBody;
use basalt_sets::payload::read::early::EarlyRequests;
use basalt_sets::payload::read::read_copy;
use basalt_sets::payload::tier::data::TieredData;
use basalt_sets::register::bucket_record::CachedBucket;
use basalt_sets::register::head::KeyRead;
use basalt_sets::version::VersionName;
use basalt_sets::version::archived_in;
use bytes::Bytes;
use futures_util::future::{LocalBoxFuture, try_join};

use super::Objects;
use super::minio_read::MinioData;
use super::routed::RoutedKey;
use super::shard_guess::ShardUse;
use crate::Span;
use crate::minio::awaits_import;
use crate::minio::records::take_restore_status;

/// The data that a lookup requests with the digests.
#[derive(Clone, Copy)]
enum Attach<'a> {
    Nothing,
    /// A payload that is stored with its record.
    Copy,
    /// That, and small shards or a read copy if the bucket's history suggests them. Their requests
    /// are put here.
    CopyOrShards(&'a Cell<EarlyRequests>),
}

impl Attach<'_> {
    fn copy_if(with_copy: bool) -> Self {
        if with_copy { Self::Copy } else { Self::Nothing }
    }

    fn has_copy(self) -> bool {
        !matches!(self, Self::Nothing)
    }
}

impl Objects {
    /// Returns the metadata of the current object or the given version.
    pub async fn head(
        &self,
        bucket: &str,
        key: &Bytes,
        version: Option<VersionName>,
    ) -> Result<ObjectInfo> {
        Ok(self.info_of(&self.object(bucket, key, version, false).await?))
    }

    /// Calls `select` once with the object's metadata. It returns the range to read (`None` for no
    /// bytes, as for a 304 or 412), and the body yields exactly that range.
    pub async fn get(
        &self,
        bucket: &str,
        key: &Bytes,
        version: Option<VersionName>,
        select: impl FnOnce(&ObjectInfo) -> Option<Span>,
    ) -> Result<(ObjectInfo, Option<ObjectBody>)> {
        let object = self.object(bucket, key, version, true).await?;
        let info = self.info_of(&object);
        let Some(span) = select(&info) else { return Ok((info, None)) };
        let body = self.body(object, span).await?.with_admission();
        Ok((info, Some(body)))
    }

    /// As [`Self::get`], for a caller that reads the body at once. Small shards may then be requested
    /// with the digests, and hold read memory from the start.
    pub async fn download(
        &self,
        bucket: &str,
        key: &Bytes,
        version: Option<VersionName>,
        select: impl FnOnce(&ObjectInfo) -> Option<Span>,
    ) -> Result<(ObjectInfo, Option<ObjectBody>)> {
        let early = Cell::default();
        let object = self.find(bucket, key, version, Attach::CopyOrShards(&early)).await?;
        let info = self.info_of(&object);
        let span = select(&info);
        let early = self.check_guess(&object, span, early.take());
        let Some(span) = span else { return Ok((info, None)) };
        let mut body = self.body(object, span).await?.with_admission();
        body.early = early;
        Ok((info, Some(body)))
    }

    /// Adds a download to its bucket's history. Returns the requests that the body can continue.
    fn check_guess(
        &self,
        object: &Object,
        span: Option<Span>,
        early: EarlyRequests,
    ) -> EarlyRequests {
        let is_on_drives = matches!(object.location, DataLocation::Drives);
        let layout = object.record.small_shard_layout().filter(|_| is_on_drives);
        let is_head = object.key.space() == Keyspace::Objects;
        let reads_whole_head =
            is_head && span == Some(Span { start: 0, end: object.record.size() });
        let used = match &layout {
            Some(layout) if reads_whole_head => ShardUse::All { shard_bytes: layout.shard_bytes() },
            Some(_) => ShardUse::Wasted,
            None => ShardUse::NoShards,
        };
        self.state.shard_guesses.note(object.key.bucket(), used);
        let Some(layout) = layout else { return EarlyRequests::default() };
        let may_have_copy = is_head && read_copy::qualifies(&layout);
        if !may_have_copy && early.read_copy.is_some() {
            self.payload_io().note_no_read_copy(object.key.bucket());
        }
        EarlyRequests {
            shards: early.shards.filter(|shards| shards.fit(&layout)),
            read_copy: early.read_copy.filter(|_| may_have_copy),
        }
    }

    /// Makes every download on this core request shards, so that simulations reach wrong guesses.
    pub fn always_guess_shards(&self, shard_bytes_max: u32) {
        self.state.shard_guesses.force(shard_bytes_max);
    }

    /// As [`Self::head`], and also returns the parts of a multipart object.
    pub async fn head_with_parts(
        &self,
        bucket: &str,
        key: &Bytes,
        version: Option<VersionName>,
    ) -> Result<(ObjectInfo, Vec<ObjectPart>)> {
        let object = self.object(bucket, key, version, false).await?;
        Ok((self.info_of(&object), self.parts_of(&object).await?))
    }

    /// As [`Self::get`], for callers that select by part.
    pub async fn get_with_parts(
        &self,
        bucket: &str,
        key: &Bytes,
        version: Option<VersionName>,
        select: impl FnOnce(&ObjectInfo, &[ObjectPart]) -> Option<Span>,
    ) -> Result<(ObjectInfo, Vec<ObjectPart>, Option<ObjectBody>)> {
        let object = self.object(bucket, key, version, true).await?;
        let (info, parts) = (self.info_of(&object), self.parts_of(&object).await?);
        let Some(span) = select(&info, &parts) else { return Ok((info, parts, None)) };
        let body = self.body(object, span).await?.with_admission();
        Ok((info, parts, Some(body)))
    }

    /// The attributes that a GET or HEAD returns.
    pub fn info_of(&self, object: &Object) -> ObjectInfo {
        let mut info = object.info(self.requested_encryption());
        if matches!(&object.location, DataLocation::Minio(data) if data.stub.tier.is_some()) {
            info.restore = take_restore_status(&mut info.metadata, self.runtime().wall().0);
        }
        info
    }

    pub async fn parts_of(&self, object: &Object) -> Result<Vec<ObjectPart>> {
        if object.record.etag().parts == 0 {
            return Ok(Vec::new());
        }
        let table = match &object.location {
            DataLocation::Minio(data) => self.minio_part_table(object, data).await?,
            DataLocation::Drives | DataLocation::Tier(_) => self.part_table(object).await?,
        };
        // A missing table is no data loss: the record came from elsewhere.
        Ok(table.and_then(parts::decode).unwrap_or_default())
    }

    pub(super) async fn part_table(&self, object: &Object) -> Result<Option<Bytes>> {
        let (Object { key, record, .. }, payload_io) = (object, self.payload_io());
        Ok(match (object.tier_stub(), parts_in(record.checksums())) {
            (Some(stub), None) => {
                let data =
                    Box::pin(TieredData::locate(&payload_io, key, record, stub.clone())).await;
                Box::pin(data.manifest(&payload_io)).await?.map(|manifest| manifest.parts)
            }
            (None, _) if record.form() == PayloadForm::Manifest => {
                Some(payload_io.cached_manifest(key, &record.payload(0)).await?.parts.clone())
            }
            (_, table) => table,
        })
    }

    /// Finds the key's current version, or the given one. The bucket's register is read only if
    /// its cached state is unversioned and has expired, or nothing is found in the cached incarnation:
    /// only empty buckets are deleted, so an existing version proves that its bucket exists.
    pub fn object<'a>(
        &'a self,
        bucket: &'a str,
        key: &'a Bytes,
        version: Option<VersionName>,
        with_copy: bool,
    ) -> LocalBoxFuture<'a, Result<Object>> {
        self.find(bucket, key, version, Attach::copy_if(with_copy))
    }

    fn find<'a>(
        &'a self,
        bucket: &'a str,
        key: &'a Bytes,
        version: Option<VersionName>,
        attach: Attach<'a>,
    ) -> LocalBoxFuture<'a, Result<Object>> {
        Box::pin(async move {
            let leased = self.registers().leased_bucket(bucket);
            let remembered = leased.or_else(|| self.registers().cached_bucket(bucket));
            let mut missing = None;
            if let Some(known) = remembered {
                let found = match leased.is_some() || known.keeps_versions {
                    true => self.find_in(bucket, known, key, version, attach).await,
                    false => self.object_and_bucket(bucket, known, key, version, attach).await,
                };
                match found {
                    Err(error @ (Error::NoSuchKey | Error::NoSuchVersion)) => missing = Some(error),
                    outcome => return outcome,
                }
            }
            let found = self.registers().bucket_for_key(bucket, key).await?;
            if let (Some(known), Some(missing)) = (remembered, missing)
                && known.incarnation == found.incarnation
            {
                return Err(missing);
            }
            self.find_in(bucket, CachedBucket::of(&found), key, version, attach).await
        })
    }

    /// As [`Self::object_in`], and concurrently reads the bucket, whose `known` state has expired.
    /// The object is served even if the bucket cannot be read.
    fn object_and_bucket<'a>(
        &'a self,
        bucket: &'a str,
        known: CachedBucket,
        key: &'a Bytes,
        version: Option<VersionName>,
        attach: Attach<'a>,
    ) -> LocalBoxFuture<'a, Result<Object>> {
        Box::pin(async move {
            let (mut object, latest) =
                try_join(self.find_in(bucket, known, key, version, attach), async {
                    Ok(self.registers().lease_bucket(bucket).await)
                })
                .await?;
            if latest.is_some_and(|latest| latest.keeps_versions) {
                object.name.get_or_insert(VersionName::Null);
            }
            Ok(object)
        })
    }

    pub async fn object_in(
        &self,
        bucket: &str,
        known: CachedBucket,
        key: &Bytes,
        name: Option<VersionName>,
        with_copy: bool,
    ) -> Result<Object> {
        self.find_in(bucket, known, key, name, Attach::copy_if(with_copy)).await
    }

    async fn find_in(
        &self,
        bucket: &str,
        known: CachedBucket,
        key: &Bytes,
        name: Option<VersionName>,
        attach: Attach<'_>,
    ) -> Result<Object> {
        let stored = Key::new(Keyspace::Objects, known.incarnation, key);
        let with_copy = attach.has_copy();
        let find = async |home: RoutedKey| {
            let (set, read) =
                (home.place.set, self.read_head(&home, known, &stored, attach).await?);
            if self.minio().backs(bucket, known.incarnation) && awaits_import(&read) {
                return Ok(None);
            }
            let version = match name {
                None => home.registers().version_to_read(set, &stored, &read, with_copy).await?,
                Some(name) => {
                    home.registers().version_named(set, &stored, &read, name, with_copy).await?
                }
            };
            Ok(Some((set, version)))
        };
        let (set, version) = loop {
            match self.read_routed(bucket, key, &find).await {
                Ok(Some(found)) => break found,
                Ok(None) => {}
                Err(error) => {
                    return self.tentative_after(error)?.find(bucket, key, name, attach).await;
                }
            }
            if let Some(object) = self.object_in_minio((bucket, known), &stored, name).await? {
                return self.with_customer_checksums(object).await;
            }
        };
        let missing = if name.is_some() { Error::NoSuchVersion } else { Error::NoSuchKey };
        let version = version.ok_or(missing)?;
        if version.record.kind() == Kind::Marker {
            let marker = version.name();
            let modified_ms = version.record.modified_ms();
            return Err(match name {
                Some(_) => Error::IsMarker { marker, modified_ms },
                None => Error::Deleted { marker },
            });
        }
        let keeps_versions = known.keeps_versions || version.record.lineage().is_some();
        let name = keeps_versions.then(|| version.name());
        let key = version.key(stored);
        let record = self.repair().readable(set, &key, version.record).await?;
        let object = Object::new(key, name, record, version.copy);
        match self.requested_encryption() {
            Some(_) => self.with_customer_checksums(object).await,
            None => Ok(object),
        }
    }

    async fn read_head(
        &self,
        home: &RoutedKey,
        bucket: CachedBucket,
        key: &Key,
        attach: Attach<'_>,
    ) -> Result<KeyRead> {
        let (registers, set, first) = (home.registers(), home.place.set, home.place.first_drive);
        let guess = self.state.shard_guesses.guess(key.bucket(), bucket.has_training_data);
        let (Attach::CopyOrShards(early), Some(bytes_max)) = (attach, guess) else {
            return registers.read_head(set, key, first, attach.has_copy()).await;
        };
        let read_copy = self.payload_io().request_read_copy(
            (set, first),
            key,
            bytes_max,
            bucket.has_training_data,
        );
        let (read, shards) = match read_copy.as_ref().is_some_and(|it| it.fetches_copy()) {
            true => (registers.read_head(set, key, first, true).await?, None),
            false => registers.read_head_and_shards(set, key, first, bytes_max).await?,
        };
        let has_small_shards = read.live().is_some_and(|it| it.small_shard_layout().is_some());
        early.set(EarlyRequests { shards, read_copy: read_copy.filter(|_| has_small_shards) });
        Ok(read)
    }

    /// Opens `span` of an object. Every read of an object's bytes starts here.
    pub async fn body(&self, object: Object, span: Span) -> Result<ObjectBody> {
        assert!(span.start <= span.end && span.end <= object.record.size());
        let tier = match object.location {
            DataLocation::Drives => None,
            DataLocation::Tier(stub) => Some(stub),
            DataLocation::Minio(ref data) => return self.minio_body(&object, data, span).await,
        };
        let (key, record, copy) = (&object.key, &object.record, object.copy);
        let mut body = ObjectBody::of(&self.payload_io(), key);
        match (envelope_of(&object.extension)?, &copy) {
            (Some(envelope), _) => body.decrypt_with(self.keyring().unwrap_key(&envelope).await?),
            (None, Some(copy)) if !tier.as_ref().is_some_and(|stub| stub.is_compressed) => {
                return Ok(body.in_memory(copy, span));
            }
            (None, _) => {}
        }
        match tier {
            Some(stub) => Box::pin(body.on_tier(record, stub, span)).await,
            None => body.of_record(record, copy, span).await,
        }
    }
}

/// The result of an object lookup.
#[derive(Clone)]
pub struct Object {
    /// The key of its record: the object's key, or an archive key.
    pub key: Key,
    /// `None` where no versions are kept.
    pub name: Option<VersionName>,
    pub record: Record,
    /// The payload, if it is stored with the record and was read with it.
    pub copy: Option<Bytes>,
    pub(super) location: DataLocation,
    /// The record's extension without its tier stub.
    extension: RecordExtension,
}

/// Where a version's data is read from, unless it has arrived inline with the record.
#[derive(Clone)]
pub(super) enum DataLocation {
    Drives,
    /// A tier, or a restored copy of the tier's data.
    Tier(Stub),
    /// MinIO's files, or a copy of them that is still in MinIO's encoding.
    Minio(Box<MinioData>),
}

impl Object {
    /// Decides where the data of `record` is. Attributes, parts and body all follow that decision.
    pub fn new(key: Key, name: Option<VersionName>, record: Record, copy: Option<Bytes>) -> Self {
        let mut extension = record.extension();
        let tier = Stub::remove_from(&mut extension);
        let location = match (MinioStub::of(&extension), tier) {
            (None, None) => DataLocation::Drives,
            (None, Some(stub)) => DataLocation::Tier(stub),
            (Some(stub), tier) => {
                DataLocation::Minio(Box::new(MinioData { stub, tier, unimported: None }))
            }
        };
        Self { key, name, record, copy, location, extension }
    }

    /// The stub of a version that Basalt has moved to a tier.
    pub(super) fn tier_stub(&self) -> Option<&Stub> {
        match &self.location {
            DataLocation::Drives => None,
            DataLocation::Tier(stub) => Some(stub),
            DataLocation::Minio(data) => data.tier.as_ref(),
        }
    }

    /// The key as clients name it.
    pub(super) fn name_bytes(&self) -> Bytes {
        archived_in(&self.key).map_or_else(|| self.key.name_bytes(), |(key, _)| key.name_bytes())
    }

    /// The object's attributes, as seen by a request with these encryption parameters.
    fn info(&self, asked: Option<&RequestedEncryption>) -> ObjectInfo {
        let record = &self.record;
        assert_eq!(record.kind(), Kind::Data);
        let (metadata, tags, is_hold_off) = decode_with_hold(record.metadata()).unwrap_or_default();
        let (extension, tier_stub) = (&self.extension, self.tier_stub());
        let (envelope, minio_tier) = match &self.location {
            DataLocation::Minio(data) => {
                (data.stub.envelope(&self.name_bytes()), data.stub.tier.as_ref())
            }
            DataLocation::Drives | DataLocation::Tier(_) => {
                (envelope_of(extension).unwrap_or_default(), None)
            }
        };
        let is_held = extension.protection.is_held;
        let checksums = read_checksums(record.checksums(), || match asked? {
            RequestedEncryption::Customer(key) => envelope.as_ref()?.open(&key.0),
            RequestedEncryption::Server
            | RequestedEncryption::Master { .. }
            | RequestedEncryption::BucketKey(_) => None,
        });
        let (mut checksums, mut checksum_parts) =
            (checksums.unwrap_or_default(), record.etag().parts);
        let mut only_part_checksums = Vec::new();
        if checksum_parts == 0 && !checksums.is_empty() {
            (checksum_parts, only_part_checksums) =
                source_parts_in(record.checksums()).unwrap_or_default();
            // Release 0.2.0 stored no count. Without one, clients would compare the value with the body.
            checksums.retain(|sum| !sum.composite || checksum_parts > 0);
        }
        ObjectInfo {
            operation: record.operation(),
            size: record.size(),
            etag: record.etag(),
            modified_ms: record.modified_ms(),
            class: StorageClass::from_stored(record.class()),
            version: self.name,
            metadata,
            tags,
            protection: extension.protection,
            stamps: VersionReplication::of(record.metadata()).stamps,
            tier: tier_stub.map(|stub| &stub.tier).or(minio_tier).cloned(),
            restore: tier_stub.and_then(|_| restore_of(&record.extension())),
            legal_hold: (is_held || is_hold_off).then_some(is_held),
            envelope,
            checksums,
            checksum_parts,
            only_part_checksums,
            is_unconverted: matches!(self.location, DataLocation::Minio(_)),
        }
    }
}
