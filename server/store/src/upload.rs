//! The stored form of a multipart upload: its keys and its register's value.
//!
//! The register is on the same set as the object's key, and each part has its own key. Their names
//! start with the object name, a zero byte (which no name contains) and the upload id. The id
//! starts with the creation time, so upload keys sort by name, then by time.

mod assembly;
pub(crate) mod checksums;
mod completion;
pub(crate) mod family;
pub(crate) mod multipart;
pub(crate) mod parts;
pub(crate) mod pieces;
pub(crate) mod relocated;
mod shown;
pub(crate) mod upload_list;
pub(crate) mod upload_sweep;

use std::rc::Rc;

use basalt_engine::record::{
    Fields, Kind, ObjectLockState, PayloadForm, Record, RecordExtension, Transform,
};
use basalt_engine::request::Certificate;
use basalt_engine::units::{Incarnation, Key, Keyspace, OperationId, Slot};
use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::api::{Algorithm, Condition, StorageClass, UploadChecksum, Versioning};
use crate::bucket::encryption::DefaultEncryption;
use crate::bucket::lock::Lock;
use crate::bucket::quota::Quota;
use crate::bucket::rules::RulesRevision;
use crate::encryption::envelope::Envelope;
use crate::error::{Error, Result};
use crate::home::RoutedKey;
use crate::key::head::KeyRead;
use crate::key::register::Write;
use crate::rules::replication::Rules;
use crate::store::{KeyLocation, Store};

const ID_BYTES: usize = 16;
/// Bits of an upload id that are chance; those above are milliseconds since 1970.
const ID_CHANCE_BITS: u32 = 80;

/// What an upload's record holds.
#[derive(Clone, Debug)]
pub(crate) struct Upload {
    pub state: State,
    pub class: StorageClass,
    pub checksum: Option<UploadChecksum>,
    /// The metadata and tags of the object to be, as its record will hold them.
    pub attributes: Bytes,
    /// What was asked for the object to be. It stands in the annex of the upload's record, and protects nothing there.
    pub protection: ObjectLockState,
    /// Of the object to be, where that is encrypted. It stands in the annex too, and only there: beside the object's record
    /// there is no room for it.
    pub envelope: Option<Envelope>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum State {
    Open,
    /// The object's record, decided or about to be, and the head that it follows. It may stand in the
    /// slot after that and in no other, so whoever completes again proposes the very same there, or
    /// learns who won it. If that is another, a new record takes its place here first.
    Completing(Record, Option<Certificate>),
    /// The object's record, and the slot in which it was decided.
    Completed(Record, Slot),
}

/// What binds a completion to the slot in which the log of `object` goes on, as it was `read`. The first slot of a
/// later generation follows no head in particular, but slot 0 of that generation.
pub(crate) fn binding(object: &Key, read: &KeyRead) -> Option<Certificate> {
    match read.next_slot(object) {
        Slot { generation: generation @ 2.., sequence: 1 } => {
            Some(Certificate { slot: Slot { generation, sequence: 0 }, operation: OperationId(0) })
        }
        _ => read.certificate(),
    }
}

/// The slot of a [`binding`], and the proof that drives are shown for it.
pub(crate) fn bound_to(base: Option<Certificate>) -> (Slot, Option<Certificate>) {
    (
        base.map_or(Slot::first(1), |base| base.slot.next()),
        base.filter(|base| base.slot.sequence > 0),
    )
}

impl Upload {
    /// Whether clients see it: until its object is there, so that whoever looks finds one or the other.
    pub(crate) fn is_visible(&self) -> bool {
        matches!(self.state, State::Open | State::Completing(..))
    }

    /// That of all its parts.
    pub(crate) fn transform(&self) -> Transform {
        if self.envelope.is_some() { Transform::Encrypted } else { Transform::None }
    }

    /// State (u8), class (u8), algorithm (u8, 0: none), composite (u8), record length (u32), base
    /// (slot: generation u32, sequence u32, 0.0: the key was absent; operation u128), then the
    /// record, or the attributes while there is none. What is completed has its slot in the place of the
    /// base's.
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        let (state, record, base) = match &self.state {
            State::Open => (1, None, None),
            State::Completing(record, base) => (2, Some(record), *base),
            State::Completed(record, slot) => {
                (3, Some(record), Some(Certificate { slot: *slot, operation: OperationId(0) }))
            }
        };
        let none = Certificate { slot: Slot::default(), operation: OperationId(0) };
        let base = base.unwrap_or(none);
        let record = record.map(|record| with_wrapped_key(record, Bytes::new()));
        let record: &[u8] = record.as_ref().map_or(&[], |record| record.bytes());
        out.put_u8(state);
        out.put_u8(self.class as u8);
        out.put_u8(self.checksum.map_or(0, |checksum| checksum.algorithm as u8));
        out.put_u8(u8::from(self.checksum.is_some_and(|checksum| checksum.composite)));
        out.put_u32_le(u32::try_from(record.len()).expect("records are short"));
        out.put_u32_le(base.slot.generation);
        out.put_u32_le(base.slot.sequence);
        out.put_u128_le(base.operation.0);
        out.put_slice(record);
        if self.state == State::Open {
            out.put_slice(&self.attributes);
        }
        out.freeze()
    }

    pub(crate) fn of(record: &Record) -> Option<Self> {
        let mut bytes = record.metadata();
        if record.kind() != Kind::Data || bytes.remaining() < 32 {
            return None;
        }
        let state = bytes.get_u8();
        let class = StorageClass::from_stored(bytes.get_u8());
        let number = bytes.get_u8();
        let composite = bytes.get_u8() == 1;
        let checksum = Algorithm::ALL
            .into_iter()
            .find(|algorithm| *algorithm as u8 == number)
            .map(|algorithm| UploadChecksum { algorithm, composite });
        let length = bytes.get_u32_le() as usize;
        let slot = Slot { generation: bytes.get_u32_le(), sequence: bytes.get_u32_le() };
        let base = Certificate { slot, operation: OperationId(bytes.get_u128_le()) };
        let base = Some(base).filter(|base| base.slot != Slot::default());
        if bytes.remaining() < length {
            return None;
        }
        let object = bytes.split_to(length);
        let RecordExtension { protection, wrapped_key, .. } = record.extension();
        let envelope = match wrapped_key.is_empty() {
            true => None,
            false => Some(Envelope::decode(&wrapped_key)?),
        };
        let (state, attributes) = match state {
            1 => (State::Open, bytes),
            2 | 3 => {
                let object = with_wrapped_key(&Record::decode(object).ok()?, wrapped_key);
                let attributes = object.metadata();
                let is_completed = state == 3;
                let state = match is_completed {
                    true => State::Completed(object, slot),
                    false => State::Completing(object, base),
                };
                (state, attributes)
            }
            _ => return None,
        };
        Some(Self { state, class, checksum, attributes, protection, envelope })
    }
}

fn with_wrapped_key(record: &Record, wrapped_key: Bytes) -> Record {
    match record.extension() {
        extension if extension.wrapped_key == wrapped_key => record.clone(),
        extension => Record::encode(&Fields {
            extension: RecordExtension { wrapped_key, ..extension },
            ..record.fields()
        }),
    }
}

/// Everything that names one upload.
#[derive(Clone)]
pub(crate) struct UploadLocation {
    pub place: KeyLocation,
    pub incarnation: Incarnation,
    /// Of the bucket, where a request named it; who only ends uploads makes no versions.
    pub versioning: Versioning,
    pub quota: Quota,
    pub lock: Lock,
    pub replication: Option<Rc<Rules>>,
    /// Of its bucket's replication rules.
    pub edition: Option<RulesRevision>,
    pub encryption: Option<DefaultEncryption>,
    pub object: Key,
    pub upload: Key,
    /// Parts' keys begin with this.
    pub parts: Key,
}

impl UploadLocation {
    pub(crate) fn new(place: KeyLocation, incarnation: Incarnation, key: &[u8], id: u128) -> Self {
        let name = [key, &[0], &id.to_be_bytes()[..]].concat();
        Self {
            place,
            incarnation,
            versioning: Versioning::Unset,
            quota: Quota { bucket: incarnation, bytes_max: None },
            lock: Lock::default(),
            replication: None,
            edition: None,
            encryption: None,
            object: Key::new(Keyspace::Objects, incarnation, key),
            upload: Key::new(Keyspace::Uploads, incarnation, &name),
            parts: Key::new(Keyspace::Parts, incarnation, &name),
        }
    }

    /// The name of a part's key: that of the upload's, then the part number (2 bytes, big-endian).
    pub(crate) fn part(&self, number: u32) -> Key {
        let number = u16::try_from(number).expect("part numbers are checked").to_be_bytes();
        Key::new(Keyspace::Parts, self.incarnation, &[self.parts.name(), &number].concat())
    }

    pub(crate) fn part_number(&self, key: &Key) -> u32 {
        let number = &key.name()[self.parts.name().len()..];
        u32::from(u16::from_be_bytes(number.try_into().expect("two bytes follow the prefix")))
    }
}

/// What every key of any upload to the object `key` begins with, in the keyspace of uploads.
pub(crate) fn uploads_of(incarnation: Incarnation, key: &[u8]) -> Key {
    Key::new(Keyspace::Uploads, incarnation, &[key, &[0]].concat())
}

/// When the upload began, in milliseconds since 1970.
pub(crate) fn begun_ms(id: u128) -> u64 {
    (id >> ID_CHANCE_BITS) as u64
}

/// The object's name and the upload id in the name of an upload's key, or at the beginning of a
/// part's.
pub(crate) fn names_in(name: &[u8]) -> Option<(&[u8], u128)> {
    let end = name.iter().position(|byte| *byte == 0)?;
    let id = name.get(end + 1..end + 1 + ID_BYTES)?;
    Some((&name[..end], u128::from_be_bytes(id.try_into().expect("sixteen bytes"))))
}

/// The key of the object that an upload's key, or a part's, belongs to.
pub(crate) fn object_key(key: &Key) -> Option<Key> {
    let (name, _) = names_in(key.name())?;
    Some(Key::new(Keyspace::Objects, key.bucket(), name))
}

/// The key of the upload that an upload's key, or a part's, belongs to.
pub(crate) fn upload_key(key: &Key) -> Option<Key> {
    let (name, _) = names_in(key.name())?;
    let name = &key.name()[..name.len() + 1 + ID_BYTES];
    Some(Key::new(Keyspace::Uploads, key.bucket(), name))
}

pub(crate) fn new_id(wall_ms: u64, chance: u128) -> u128 {
    u128::from(wall_ms) << ID_CHANCE_BITS | chance & ((1 << ID_CHANCE_BITS) - 1)
}

/// Whether the upload is the store's own: its id says that it began in 1970 ([`crate::pools::rewriting`]).
pub(crate) fn is_of_store(id: u128) -> bool {
    begun_ms(id) == 0
}

pub(crate) fn id_text(id: u128) -> String {
    format!("{id:032x}")
}

pub(crate) fn parse_id(id: &str) -> Result<u128> {
    let valid = id.len() == 32 && id.bytes().all(|digit| digit.is_ascii_hexdigit());
    let parsed = if valid { u128::from_str_radix(id, 16).ok() } else { None };
    parsed.ok_or(Error::NoSuchUpload)
}

impl Store {
    /// The place of the upload that a client names.
    pub(crate) async fn upload_named(
        &self,
        bucket: &str,
        key: &Bytes,
        id: &str,
    ) -> Result<(RoutedKey, UploadLocation)> {
        match parse_id(id) {
            Ok(id) => self.upload_place(bucket, key, id).await,
            // Where the bucket is missing, that is what is wrong.
            Err(unknown) => self.bucket(bucket).await.and(Err(unknown)),
        }
    }

    /// Where the upload's object lives, and what names the upload.
    pub(crate) async fn upload_place(
        &self,
        bucket: &str,
        key: &Bytes,
        id: u128,
    ) -> Result<(RoutedKey, UploadLocation)> {
        let found = self.bucket(bucket).await?;
        let home = self.home_to_write(bucket, key).await?;
        let names = UploadLocation::new(home.place, found.incarnation, key, id);
        let (versioning, quota) = (found.versioning_of(key), found.quota());
        let replication = self.replication_of(&found, key).await?;
        let (lock, encryption) = (found.lock.unwrap_or_default(), found.encryption);
        let names = UploadLocation { edition: found.replication, ..names };
        Ok((home, UploadLocation { versioning, quota, lock, replication, encryption, ..names }))
    }

    pub(crate) async fn upload_value(&self, names: &UploadLocation) -> Result<(KeyRead, Upload)> {
        let read = self.read_key(names.place.set, &names.upload).await?;
        let upload = read.live().and_then(Upload::of).ok_or(Error::NoSuchUpload)?;
        Ok((read, upload))
    }

    /// The upload, if parts may still come.
    pub(crate) async fn open_upload(&self, names: &UploadLocation) -> Result<(KeyRead, Upload)> {
        let (read, upload) = self.upload_value(names).await?;
        if upload.state == State::Open { Ok((read, upload)) } else { Err(Error::NoSuchUpload) }
    }

    /// The upload, if clients see it.
    pub(crate) async fn visible_upload(&self, names: &UploadLocation) -> Result<Upload> {
        let (_, upload) = self.upload_value(names).await?;
        if upload.is_visible() { Ok(upload) } else { Err(Error::NoSuchUpload) }
    }

    pub(crate) fn upload_record(&self, upload: &Upload) -> Record {
        let wrapped_key =
            upload.envelope.as_ref().map(Envelope::bytes).cloned().unwrap_or_default();
        let extension = RecordExtension {
            protection: upload.protection,
            wrapped_key,
            ..RecordExtension::default()
        };
        Record::encode(&Fields { extension, ..self.system_record(upload.encode()).fields() })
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
        let write = write.telling_of(manifest);
        self.write_key(names.place.set, write).await.map_err(lost_race)
    }

    /// Ends the upload's register, unless somebody else changed it since `before`.
    pub(crate) async fn end_upload(&self, names: &UploadLocation, before: &KeyRead) -> Result<()> {
        let (key, condition): (Key, Condition) = (names.upload.clone(), before.condition());
        let write = Write::tombstone(key, self.tombstone(), condition, before);
        self.write_key(names.place.set, write).await.map_err(lost_race)
    }
}

/// Somebody else completed or aborted the upload in between.
pub(crate) fn lost_race(error: Error) -> Error {
    match error {
        Error::PreconditionFailed | Error::NoSuchKey => Error::Conflict,
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
    fn names_are_found_in_keys() {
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
