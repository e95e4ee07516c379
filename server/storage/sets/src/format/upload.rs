//! The stored form of a multipart upload: its keys and its register's value.
//!
//! The register is on the same set as the object's key, and each part has its own key. Their names
//! start with the object name, a zero byte (which no name contains) and the upload id. The id
//! starts with the creation time, so upload keys sort by name, then by time.

use basalt_engine::record::{Fields, Kind, ObjectLockState, Record, RecordExtension, Transform};
use basalt_engine::request::Certificate;
use basalt_engine::units::{Incarnation, Key, Keyspace, OperationId, Slot};
use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::api::{Algorithm, StorageClass, UploadChecksum, UploadInfo};
use crate::encryption::envelope::Envelope;
use crate::format::metadata::decode_metadata;

const ID_BYTES: usize = 16;

/// What an upload's record holds.
#[derive(Clone, Debug)]
pub struct Upload {
    pub state: State,
    pub class: StorageClass,
    pub checksum: Option<UploadChecksum>,
    /// The metadata and tags of the object to be, as its record will hold them.
    pub attributes: Bytes,
    /// What was asked for the object to be. It stands in the extension of the upload's record, and protects nothing there.
    pub protection: ObjectLockState,
    /// Of the object to be, where that is encrypted. It stands in the extension too, and only there: beside the object's record
    /// there is no room for it.
    pub envelope: Option<Envelope>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum State {
    Open,
    /// The object's record, decided or about to be, and the head that it follows. The record is
    /// valid only in the slot after that head, so a repeated completion proposes the same record
    /// there or learns the winner. If another record won, a new one is stored here first.
    Completing(Record, Option<Certificate>),
    /// The object's record, and the slot in which it was decided.
    Completed(Record, Slot),
}

impl Upload {
    pub fn info(self, key: &Bytes) -> UploadInfo {
        let Self { class, checksum, attributes, protection, envelope, .. } = self;
        let (_, tags) = decode_metadata(attributes).unwrap_or_default();
        UploadInfo { key: key.clone(), checksum, class, tags, protection, envelope }
    }

    /// Whether clients see the upload. They do until its object exists, so they always find one of
    /// the two.
    pub fn is_visible(&self) -> bool {
        matches!(self.state, State::Open | State::Completing(..))
    }

    /// That of all its parts.
    pub fn transform(&self) -> Transform {
        if self.envelope.is_some() { Transform::Encrypted } else { Transform::None }
    }

    /// State (u8), class (u8), algorithm (u8, 0: none), composite (u8), record length (u32), base
    /// (slot: generation u32, sequence u32, 0.0: the key was absent; operation u128), then the
    /// record, or the attributes while there is none. What is completed has its slot in the place of the
    /// base's.
    pub fn encode(&self) -> Bytes {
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

    pub fn of(record: &Record) -> Option<Self> {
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
                let object = with_wrapped_key(&Record::decode(&object).ok()?, wrapped_key);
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

/// What every key of any upload to the object `key` begins with, in the keyspace of uploads.
pub fn uploads_of(incarnation: Incarnation, key: &[u8]) -> Key {
    Key::new(Keyspace::Uploads, incarnation, &[key, &[0]].concat())
}

/// The object's name and the upload id in the name of an upload's key, or at the beginning of a
/// part's.
pub fn names_in(name: &[u8]) -> Option<(&[u8], u128)> {
    let end = name.iter().position(|byte| *byte == 0)?;
    let id = name.get(end + 1..end + 1 + ID_BYTES)?;
    Some((&name[..end], u128::from_be_bytes(id.try_into().expect("sixteen bytes"))))
}

/// The key of the object that an upload's key, or a part's, belongs to.
pub fn object_key(key: &Key) -> Option<Key> {
    let (name, _) = names_in(key.name())?;
    Some(Key::new(Keyspace::Objects, key.bucket(), name))
}

/// The key of the upload that an upload's key, or a part's, belongs to.
pub fn upload_key(key: &Key) -> Option<Key> {
    let (name, _) = names_in(key.name())?;
    let name = &key.name()[..name.len() + 1 + ID_BYTES];
    Some(Key::new(Keyspace::Uploads, key.bucket(), name))
}
