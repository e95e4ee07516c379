//! Converts one key, and decides whether its files may be removed.
//!
//! Invariant: files are removed only if every drive has the key's head, and each of their versions was
//! either deleted by a client, or is on every drive and was read back as by a GET. A copy is committed only in
//! place of the record that was read, so a client's change always wins.

use basalt_engine::record::{Etag, Fields, Kind};
use basalt_engine::units::{Key, Keyspace};
use basalt_minio::{Deployment, Object, Version};
use basalt_sets::api::{Bucket, Condition};
use basalt_sets::error::{Error, Result};
use basalt_sets::format::minio_stub::MinioStub;
use basalt_sets::register::head::KeyRead;
use basalt_sets::register::write::Write;
use basalt_store::minio::is_too_long;
use basalt_store::minio::kept::Finding;
use basalt_store::minio::{awaits_import, records};
use basalt_store::object::get;
use basalt_store::object::routed::RoutedKey;
use basalt_store::repair::settle::SettleOutcome;
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

use super::Converter;
use super::copy::{Copied, VersionCopy};
use super::limits::Throttle;
use super::pieces::PieceDigests;
use super::verify::doubt;
use crate::Jobs;

/// How often a version is copied before a read-back that differs is reported.
const COPIES_MAX: u32 = 2;

/// The bucket whose files are converted.
pub(super) struct SourceBucket {
    pub name: String,
    /// `None` if clients have emptied and deleted it.
    pub now: Option<Bucket>,
}

pub(super) enum Outcome {
    /// The files are no longer needed.
    Removable(Object),
    /// The files stay, and are reported. If the key `is_unreadable`, conversion cannot end.
    Kept { is_unreadable: bool },
}

pub(super) struct KeyConversion<'a> {
    pub converter: &'a Converter,
    pub deployment: &'a Deployment,
    pub throttle: &'a Throttle,
    /// The free space of the key's set before this batch.
    pub free_bytes: u64,
    pub home: RoutedKey,
    pub bucket: &'a Bucket,
    pub key: Key,
}

impl Converter {
    /// Fails if the bucket is absent without a record of its deletion.
    pub(super) async fn source_bucket(&self, name: &str) -> Result<SourceBucket> {
        let now = match self.store.buckets().get(name).await {
            Ok(bucket) if bucket.incarnation == self.store.minio().incarnation(name) => {
                Some(bucket)
            }
            Ok(_) | Err(Error::NoSuchBucket) if self.store.minio().was_emptied(name).await? => None,
            Ok(_) | Err(Error::NoSuchBucket) => {
                return Err(Error::Takeover(format!(
                    "the record of bucket {name} is missing; bring all drives online"
                )));
            }
            Err(error) => return Err(error),
        };
        Ok(SourceBucket { name: name.to_owned(), now })
    }

    /// `found` is what all drives have of the key. After an error, a later attempt may succeed.
    pub(super) fn convert_key<'a>(
        &'a self,
        (bucket, key): (&'a SourceBucket, &'a Bytes),
        found: basalt_minio::Result<Object>,
        limits: (&'a Throttle, u64),
    ) -> LocalBoxFuture<'a, Result<Outcome>> {
        Box::pin(async move {
            let finding = match &found {
                Ok(Object { doubt: None, .. }) => Finding::DoubtfulData,
                _ => Finding::DoubtfulVersions,
            };
            let converted = async {
                let found = found?;
                self.convert_found((bucket, key), &found, limits).await?;
                Ok::<_, Error>(found)
            };
            match converted.await {
                Err(error) if error.is_of_minio_data() => {
                    self.store.minio().keep((&bucket.name, key), &error, finding).await?;
                    let is_unreadable = bucket.now.is_some()
                        && !is_too_long(key)
                        && self.is_unreadable(&bucket.name, key).await?;
                    Ok(Outcome::Kept { is_unreadable })
                }
                converted => converted.map(Outcome::Removable),
            }
        })
    }

    /// Whether the end of the conversion would make a key look absent that may exist.
    async fn is_unreadable(&self, bucket: &str, key: &[u8]) -> Result<bool> {
        let found = self.store.minio().deployment()?.lookup(bucket, key).await;
        let may_exist =
            found.map_or(true, |found| found.may_lack_versions || !found.versions.is_empty());
        Ok(may_exist && awaits_import(&self.store.minio().read_log(bucket, key).await?))
    }

    async fn convert_found(
        &self,
        (source, key): (&SourceBucket, &Bytes),
        found: &Object,
        (throttle, free_bytes): (&Throttle, u64),
    ) -> Result<()> {
        if !found.is_complete {
            // This names the drive and the cause.
            self.store.minio().deployment()?.files_of(&source.name, key).await?;
            let reason = "a drive with MinIO's files is offline".to_owned();
            return Err(basalt_minio::Error::Unavailable(reason).into());
        }
        let (at, minio) = ((source.name.as_str(), &key[..]), self.store.minio());
        let deployment = minio.deployment()?;
        deployment.unlock(&found.versions).await?;

        let has_deleted_versions = match &source.now {
            Some(bucket) => {
                self.queue_pending_deletes(bucket, key, found).await?;
                let home = self.store.objects().route_when_open(&bucket.name, key).await?;
                let converter = &Self { store: self.store.with_scope(home.objects().scope()) };
                let key = Key::new(Keyspace::Objects, bucket.incarnation, key);
                let conversion = KeyConversion {
                    converter,
                    deployment,
                    throttle,
                    free_bytes,
                    home,
                    bucket,
                    key,
                };
                let converted = conversion.run(&found.versions).await;
                // With a doubt, only a minority of the drives may be left to vote on the order.
                if found.doubt.is_none() {
                    let (objects, name) = (self.store.objects(), conversion.key.name_bytes());
                    objects.correct_minio_order(bucket, &name, &found.versions).await?;
                }
                converted?
            }
            None => {
                // Clients could not list, and so did not delete, a version that has no record.
                for version in &found.versions {
                    records::fields_of(at, version, deployment.keys())?;
                }
                !found.versions.is_empty()
            }
        };
        if let Some(reason) = found.doubt.as_ref().filter(|_| found.doubted_drives.is_empty()) {
            return Err(doubt(reason));
        }
        if has_deleted_versions && minio.finding(at).await? == Some(Finding::DoubtfulVersions) {
            return Err(doubt(
                "the files have a version that may have been unreadable at the import",
            ));
        }
        for version in found.versions.iter().chain(&found.hidden).filter(|one| one.tier.is_some()) {
            Box::pin(self.store.tiering().refer_to_minio_object(at, version)).await?;
        }
        let Some(reason) = &found.doubt else { return Ok(()) };
        minio.keep(at, &doubt(reason), Finding::DoubtfulVersions).await?;
        Box::pin(self.remove_undoubted(found)).await?;
        Err(doubt(reason))
    }
}

impl KeyConversion<'_> {
    /// Returns whether the key's log lacks any of the `versions`.
    async fn run(&self, versions: &[Version]) -> Result<bool> {
        if versions.is_empty() {
            return Ok(false);
        }
        let read = self.home.registers().read_key(self.home.place.set, &self.key).await?;
        if awaits_import(&read) {
            if let ([only @ Version { is_marker: false, .. }], None) = (versions, read.head()) {
                let copy = VersionCopy::new(self, only);
                match self.import_with_data(&copy, &read).await {
                    Ok(digests) => {
                        self.throttle.note_import(versions);
                        return Ok(!self.convert_version(&copy, digests).await?);
                    }
                    // A version whose data is unreadable is still imported.
                    Err(error) if error.is_of_minio_data() => {}
                    Err(error) => return Err(error),
                }
            }
            self.home.import_versions(self.bucket, &self.key, read, versions).await?;
            self.throttle.note_import(versions);
        } else if read.head().is_none()
            && self
                .converter
                .store
                .minio()
                .finding((&self.bucket.name, self.key.name()))
                .await?
                .is_some()
        {
            // The purge spares the tombstone of a kept key, so the log may have been lost.
            return Err(self.converter.keep_without_copy());
        }
        let (mut lacks_any, mut damage) = (false, None);
        for version in versions {
            match self.convert_version(&VersionCopy::new(self, version), None).await {
                Ok(exists) => lacks_any |= !exists,
                Err(error) if error.is_of_minio_data() => damage = Some(error),
                Err(error) => return Err(error),
            }
        }
        if lacks_any && self.converter.has_replaced_lost_set(self.home.place.set) {
            return Err(self.converter.keep_without_copy());
        }
        damage.map_or(Ok(lacks_any), Err)
    }

    /// Imports and copies a key's only version with one commit.
    async fn import_with_data(
        &self,
        copy: &VersionCopy<'_>,
        read: &KeyRead,
    ) -> Result<Option<Vec<PieceDigests>>> {
        let versions = std::slice::from_ref(copy.version);
        let fields = self.home.imported_fields(self.bucket, &self.key, versions).await?;
        let Copied { record, copy, digests } =
            copy.copy(&self.key, read, self.home.following(read, &fields[0])).await?;
        let write = Write::staged(self.key.clone(), record, Condition::None, read, copy);
        self.home.registers().write_key(self.home.place.set, write.in_next_slot_only()).await?;
        Ok(digests)
    }

    /// Returns whether the version exists. `digests` are those of a copy that was just committed.
    fn convert_version<'a>(
        &'a self,
        copy: &'a VersionCopy<'a>,
        mut digests: Option<Vec<PieceDigests>>,
    ) -> LocalBoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            let (registers, set) = (self.home.registers(), self.home.place.set);
            let name = records::name_of(copy.version);
            for copies in 0.. {
                // Before the head is read, so that a version which has become noncurrent is settled too.
                self.require_on_all_drives(&self.key).await?;
                let head =
                    registers.read_head(set, &self.key, self.home.place.first_drive, true).await?;
                let found = registers.version_named(set, &self.key, &head, name, true).await?;
                let Some(found) = found.filter(|found| found.record.version() == copy.id) else {
                    Box::pin(copy.end_upload(None)).await?;
                    return Ok(false);
                };
                let (at, record) = (found.key(self.key.clone()), found.record.clone());
                // Without digests, another node may have committed the copy since.
                if found.archived.is_some() || digests.is_none() {
                    self.require_on_all_drives(&at).await?;
                }
                if record.kind() == Kind::Marker {
                    return Ok(true);
                }
                let Etag { md5, parts } = record.etag();
                if (record.size(), (md5, parts))
                    != (copy.version.size, copy.version.etag(self.deployment.keys())?)
                {
                    return Err(doubt(
                        "the size or ETag in the files has changed since the import",
                    ));
                }
                if record.kind() == Kind::Data && !MinioStub::needs_files(&record.extension()) {
                    let digests = match digests {
                        Some(digests) => digests,
                        None => Box::pin(copy.digest_files()).await?,
                    };
                    let object = get::Object::new(at.clone(), None, record.clone(), found.copy);
                    if let Some(evidence) = Box::pin(copy.read_back(&object, &digests)).await? {
                        Box::pin(copy.end_upload(Some((&at, &object.record)))).await?;
                        return copy.confirm_files(&digests, evidence).await.map(|()| true);
                    }
                }
                if copies == COPIES_MAX {
                    break;
                }
                let before = registers.read_key(set, &at).await?;
                let lineage = record.lineage().map(|lineage| found.which.after_update(lineage));
                let copied = copy.copy(&at, &before, Fields { lineage, ..record.fields() }).await?;
                let unchanged = Condition::Record(record.operation());
                let write = Write::staged(at, copied.record, unchanged, &before, copied.copy);
                registers.write_key(set, write).await?;
                digests = copied.digests;
            }
            Err(doubt("the copy reads back differently; test the memory of the nodes"))
        })
    }

    async fn require_on_all_drives(&self, key: &Key) -> Result<()> {
        let set = self.home.place.set;
        match self.converter.store.repair().settle_key(set, key).await? {
            SettleOutcome::Fully => Ok(()),
            SettleOutcome::Absent => {
                Err(doubt("the files appeared after the conversion had ended"))
            }
            SettleOutcome::OnLiveDrives => Err(super::limits::needs_all_drives(set)),
        }
    }
}
