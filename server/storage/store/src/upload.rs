//! Multipart uploads, and PUTs of unknown length, which are stored as uploads. This file locates an
//! upload and reads and writes its register; [`basalt_sets::format::upload`] has the encoding.

mod assembly;
mod attributes;
pub(crate) mod checksums;
mod completion;
pub(crate) mod internal;
pub(crate) mod large_put;
mod list;
mod minio;
pub(crate) mod multipart;
pub(crate) mod streaming;
pub(crate) mod sweep;

use std::cell::Cell;
use std::rc::Rc;

use basalt_engine::handle::RuntimeHandle;
use basalt_engine::record::{Fields, PayloadForm, Record, RecordExtension};
use basalt_engine::request::Certificate;
use basalt_engine::units::{Incarnation, Key, Keyspace, OperationId, Slot};
use basalt_sets::api::bucket_config::{DefaultEncryption, Lock, Quota, RulesRevision};
use basalt_sets::api::{Bucket, Condition, Versioning};
use basalt_sets::encryption::envelope::Envelope;
use basalt_sets::error::{Error, Result};
use basalt_sets::format::upload::{State, Upload};
use basalt_sets::payload::{PayloadIo, PayloadState};
use basalt_sets::placement::KeyLocation;
use basalt_sets::register::head::KeyRead;
use basalt_sets::register::write::Write;
use basalt_sets::register::{RegisterState, Registers};
use basalt_sets::rules::replication::Rules;
use basalt_sets::sets::ErasureSets;
use basalt_sets::staging::{Stager, StagerState};
use bytes::Bytes;

use crate::bucket::{Buckets, BucketsState};
use crate::keyring::{Keyring, KeyringState};
use crate::layer::Layer;
use crate::minio::Minio;
use crate::object::routed::{RoutedKey, WritableKey, retry_moved};
use crate::object::{Objects, ObjectsState};
use crate::replication_queue::{QueueState, ReplicationQueue};

/// The random bits of an upload id; the higher bits are milliseconds since 1970.
const ID_CHANCE_BITS: u32 = 80;

/// The certificate that binds a completion to the next slot in the log of `object`, as it was `read`.
/// The first slot of a later generation follows slot 0 of that generation instead of a particular head.
pub(crate) fn binding(object: &Key, read: &KeyRead) -> Option<Certificate> {
    match read.next_slot(object) {
        Slot { generation: generation @ 2.., sequence: 1 } => {
            Some(Certificate { slot: Slot { generation, sequence: 0 }, operation: OperationId(0) })
        }
        _ => read.certificate(),
    }
}

/// The slot of a [`binding`], and the certificate that is sent to drives for it.
pub(crate) fn bound_to(base: Option<Certificate>) -> (Slot, Option<Certificate>) {
    (
        base.map_or(Slot::first(1), |base| base.slot.next()),
        base.filter(|base| base.slot.sequence > 0),
    )
}

/// The keys of one upload, and the settings of its bucket.
#[derive(Clone)]
pub struct UploadLocation {
    pub place: KeyLocation,
    pub incarnation: Incarnation,
    /// The bucket's versioning, if a request named the bucket. Cleanup creates no versions.
    pub versioning: Versioning,
    pub quota: Quota,
    pub lock: Lock,
    pub replication: Option<Rc<Rules>>,
    /// The revision of its bucket's replication rules.
    pub revision: Option<RulesRevision>,
    pub encryption: Option<DefaultEncryption>,
    pub object: Key,
    pub upload: Key,
    /// Parts' keys begin with this.
    pub parts: Key,
}

impl UploadLocation {
    pub fn new(place: KeyLocation, incarnation: Incarnation, key: &[u8], id: u128) -> Self {
        let name = [key, &[0], &id.to_be_bytes()[..]].concat();
        Self {
            place,
            incarnation,
            versioning: Versioning::Unset,
            quota: Quota { bucket: incarnation, bytes_max: None },
            lock: Lock::default(),
            replication: None,
            revision: None,
            encryption: None,
            object: Key::new(Keyspace::Objects, incarnation, key),
            upload: Key::new(Keyspace::Uploads, incarnation, &name),
            parts: Key::new(Keyspace::Parts, incarnation, &name),
        }
    }

    /// The name of a part's key: that of the upload's, then the part number (2 bytes, big-endian).
    pub fn part(&self, number: u32) -> Key {
        let number = u16::try_from(number).expect("part numbers are checked").to_be_bytes();
        Key::new(Keyspace::Parts, self.incarnation, &[self.parts.name(), &number].concat())
    }

    pub(crate) fn part_number(&self, key: &Key) -> u32 {
        let number = &key.name()[self.parts.name().len()..];
        u32::from(u16::from_be_bytes(number.try_into().expect("two bytes follow the prefix")))
    }
}

/// When the upload began, in milliseconds since 1970.
pub fn begun_ms(id: u128) -> u64 {
    (id >> ID_CHANCE_BITS) as u64
}

pub fn new_id(wall_ms: u64, chance: u128) -> u128 {
    u128::from(wall_ms) << ID_CHANCE_BITS | chance & ((1 << ID_CHANCE_BITS) - 1)
}

/// The time in the id of an upload that codes a version again on its own set. That of a move is 0.
pub const RECODING_MS: u64 = 1;

/// Whether the upload is the store's own: its id says that it began in 1970 (`basalt_jobs::rebalance::rewrite`).
pub fn is_of_store(id: u128) -> bool {
    begun_ms(id) <= RECODING_MS
}

pub(crate) fn id_text(id: u128) -> String {
    format!("{id:032x}")
}

pub(crate) fn parse_id(id: &str) -> Result<u128> {
    let valid = id.len() == 32 && id.bytes().all(|digit| digit.is_ascii_hexdigit());
    let parsed = if valid { u128::from_str_radix(id, 16).ok() } else { None };
    parsed.ok_or(Error::NoSuchUpload)
}

/// Runs multipart uploads.
pub type Uploads = Layer<UploadsState>;

/// The layers that [`Uploads`] uses, and its state on one core.
pub struct UploadsState {
    pub(crate) sets: ErasureSets,
    pub(crate) payload_io: Rc<PayloadState>,
    pub(crate) registers: Rc<RegisterState>,
    pub(crate) stager: Rc<StagerState>,
    pub(crate) keyring: Rc<KeyringState>,
    pub(crate) buckets: Rc<BucketsState>,
    pub(crate) replication_queue: Rc<QueueState>,
    pub(crate) objects: Rc<ObjectsState>,
    pub(crate) part_bytes_min: u64,
    /// A larger PUT is written in parts. Only tests change it.
    pub(crate) one_payload_bytes_max: Cell<u64>,
}

impl Uploads {
    fn runtime(&self) -> &RuntimeHandle {
        self.state.sets.runtime()
    }

    fn sets(&self) -> &ErasureSets {
        &self.state.sets
    }

    fn payload_io(&self) -> PayloadIo {
        self.lower_layer(&self.state.payload_io)
    }

    fn registers(&self) -> Registers {
        self.lower_layer(&self.state.registers)
    }

    fn stager(&self) -> Stager {
        self.lower_layer(&self.state.stager)
    }

    fn keyring(&self) -> Keyring {
        self.layer(&self.state.keyring)
    }

    fn buckets(&self) -> Buckets {
        self.layer(&self.state.buckets)
    }

    fn replication_queue(&self) -> ReplicationQueue {
        self.layer(&self.state.replication_queue)
    }

    pub(crate) fn minio(&self) -> Minio {
        self.objects().minio()
    }

    fn objects(&self) -> Objects {
        self.layer(&self.state.objects)
    }

    /// The location of the upload that a client names.
    pub(crate) async fn upload_named(
        &self,
        bucket: &str,
        key: &Bytes,
        id: &str,
    ) -> Result<(Self, UploadLocation)> {
        let id = self.upload_id(bucket, key, id).await?;
        self.upload_place(bucket, key, id).await
    }

    async fn upload_id(&self, bucket: &str, key: &Bytes, id: &str) -> Result<u128> {
        match parse_id(id) {
            Ok(id) => Ok(id),
            Err(_) => self.import_minio_upload(bucket, key, id).await,
        }
    }

    /// The upload's location, and a handle that is routed to the set of its object.
    pub(crate) async fn upload_place(
        &self,
        bucket: &str,
        key: &Bytes,
        id: u128,
    ) -> Result<(Self, UploadLocation)> {
        let found = self.registers().bucket_for_key(bucket, key).await?;
        let home = self.objects().route_when_open(bucket, key).await?;
        let names = self.upload_at(&found, &home, key, id).await?;
        Ok((self.with_scope(home.objects().scope()), names))
    }

    /// As [`Self::upload_named`], with the object's key ready for the new version.
    async fn upload_to_complete(
        &self,
        bucket: &str,
        key: &Bytes,
        id: &str,
    ) -> Result<(WritableKey, UploadLocation)> {
        let id = self.upload_id(bucket, key, id).await?;
        let found = self.registers().bucket_for_key(bucket, key).await?;
        let home = self.objects().writable_key(&found, key).await?;
        let names = self.upload_at(&found, &home, key, id).await?;
        Ok((home, names))
    }

    async fn upload_at(
        &self,
        found: &Bucket,
        home: &RoutedKey,
        key: &Bytes,
        id: u128,
    ) -> Result<UploadLocation> {
        let names = UploadLocation::new(home.place, found.incarnation, key, id);
        let (versioning, quota) = (found.versioning_of(key), found.quota());
        let replication = self.replication_queue().rules_for_key(found, key).await?;
        let (lock, encryption) = (found.lock.unwrap_or_default(), found.encryption.clone());
        let names = UploadLocation { revision: found.replication, ..names };
        Ok(UploadLocation { versioning, quota, lock, replication, encryption, ..names })
    }

    /// Runs a later step of a request, on the upload's new set if it has moved since it was routed.
    async fn following_moves<T>(
        &self,
        bucket: &str,
        names: &UploadLocation,
        step: impl AsyncFn(&Self, &UploadLocation) -> Result<T>,
    ) -> Result<T> {
        retry_moved(async || {
            let home = self.objects().route_when_open(bucket, names.object.name()).await?;
            let names = UploadLocation { place: home.place, ..names.clone() };
            step(&self.with_scope(home.objects().scope()), &names).await
        })
        .await
    }

    pub(crate) async fn upload_value(&self, names: &UploadLocation) -> Result<(KeyRead, Upload)> {
        let read = self.registers().read_key(names.place.set, &names.upload).await?;
        let upload = read.live().and_then(Upload::of).ok_or(Error::NoSuchUpload)?;
        Ok((read, upload))
    }

    /// The upload, if it still accepts parts.
    pub(crate) async fn open_upload(&self, names: &UploadLocation) -> Result<(KeyRead, Upload)> {
        let (read, upload) = self.upload_value(names).await?;
        if upload.state == State::Open { Ok((read, upload)) } else { Err(Error::NoSuchUpload) }
    }

    /// The upload, if clients see it.
    pub(crate) async fn visible_upload(&self, names: &UploadLocation) -> Result<Upload> {
        let (_, upload) = self.upload_value(names).await?;
        if upload.is_visible() { Ok(upload) } else { Err(Error::NoSuchUpload) }
    }

    pub fn upload_record(&self, upload: &Upload) -> Record {
        let wrapped_key =
            upload.envelope.as_ref().map(Envelope::bytes).cloned().unwrap_or_default();
        let extension = RecordExtension {
            protection: upload.protection,
            wrapped_key,
            ..RecordExtension::default()
        };
        Record::encode(&Fields {
            extension,
            ..self.registers().system_record(upload.encode()).fields()
        })
    }

    pub(crate) async fn write_upload(
        &self,
        names: &UploadLocation,
        before: &KeyRead,
        upload: &Upload,
    ) -> Result<()> {
        let record = self.upload_record(upload);
        let condition = before.condition();
        let write = Write::staged(names.upload.clone(), record, condition, before, None);
        let manifest = match &upload.state {
            State::Completing(record, _) if record.form() == PayloadForm::Manifest => {
                record.payloads().collect()
            }
            _ => Vec::new(),
        };
        let write = write.referring_to(manifest);
        self.registers().write_key(names.place.set, write).await.map_err(lost_race)
    }

    /// Deletes the upload's register, unless another request has changed it since `before`.
    pub async fn end_upload(&self, names: &UploadLocation, before: &KeyRead) -> Result<()> {
        let (key, condition): (Key, Condition) = (names.upload.clone(), before.condition());
        let write = Write::tombstone(key, self.registers().tombstone(), condition, before);
        self.registers().write_key(names.place.set, write).await.map_err(lost_race)
    }
}

/// Reports a conflict if another request has completed or aborted the upload meanwhile.
pub(crate) fn lost_race(error: Error) -> Error {
    match error {
        Error::PreconditionFailed | Error::NoSuchKey => Error::Conflict,
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use basalt_sets::format::upload::{names_in, uploads_of};

    #[test]
    fn ids_are_ordered_by_time_and_read_back() {
        let (one, two) = (new_id(1_000, u128::MAX), new_id(1_001, 0));
        assert!(one < two);
        assert_eq!((begun_ms(one), begun_ms(two)), (1_000, 1_001));
        assert_eq!(parse_id(&id_text(one)), Ok(one));
        for text in ["", "x", &"0".repeat(31), &"g".repeat(32), &"0".repeat(33)] {
            assert_eq!(parse_id(text), Err(Error::NoSuchUpload), "{text}");
        }
    }

    #[test]
    fn the_object_name_and_upload_id_are_parsed_from_upload_and_part_keys() {
        let place = KeyLocation {
            set: basalt_engine::units::SetIndex(0),
            first_drive: basalt_engine::units::DriveIndex(0),
        };
        let names = UploadLocation::new(place, Incarnation(3), b"a/b", 0x0102 << 64);
        assert_eq!(names_in(names.upload.name()), Some((&b"a/b"[..], 0x0102 << 64)));
        assert_eq!(names_in(names.part(258).name()), Some((&b"a/b"[..], 0x0102 << 64)));
        assert_eq!(names.part_number(&names.part(258)), 258);
        assert!(names.upload.as_bytes().starts_with(uploads_of(Incarnation(3), b"a/b").as_bytes()));
        assert_eq!(names_in(b"a/b"), None);
    }
}
