//! How a version's stored bytes map to the client's bytes: parts, compression and encryption.
//! Its stored form is specified in `docs/internals/object-format.md`, "MinIO encoding descriptor".

pub(crate) mod checksum;
mod decoder;
pub(crate) mod s2;

use std::ops::Range;

use bytes::Bytes;

pub use self::checksum::{Checksum, ChecksumKind};
pub use self::decoder::Decoder;
use crate::binary::{Binary, binary, decode};
use crate::error::damaged;
use crate::keys::{Envelope, hmac};
use crate::metadata::{PartRecord, Record, SIZE_MAX};
use crate::{Error, Result, SealedKey, dare};

const DESCRIPTOR_VERSION: u8 = 1;
/// Some releases left wrong compression indexes on parts of up to this size.
const UNINDEXED_BYTES_MAX: u64 = 8 << 20;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Encoding {
    pub parts: Vec<Part>,
    pub is_compressed: bool,
    pub encryption: Option<Sse>,
    /// Each part is encrypted with its own key, derived from its number.
    pub(crate) has_part_keys: bool,
    pub(crate) checksums: Bytes,
    pub(crate) are_checksums_encrypted: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Part {
    pub number: u32,
    /// The client's bytes.
    pub size: u64,
    pub stored_size: u64,
    /// The compression index, which only speeds up range reads. It may be empty.
    pub index: Bytes,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Sse {
    S3,
    /// `context` is JSON in base64, or empty.
    Kms {
        key_id: String,
        context: String,
    },
    Customer(SealedKey),
}

binary!(struct Encoding {
    is_compressed, encryption, has_part_keys, are_checksums_encrypted, checksums, parts
});
binary!(struct Part { number, size, stored_size, index });
binary!(enum Sse { 1 => S3, 2 => Kms { key_id, context }, 3 => Customer(sealed) });
binary!(struct SealedKey { 0 });

impl Encoding {
    pub(crate) fn of(record: &Record) -> Result<Self> {
        if record.is_marker {
            return Ok(Self::default());
        }
        let attributes = &record.attributes;
        let encryption = Envelope::parse(attributes)?.map(|envelope| envelope.sse);
        let is_encrypted = encryption.is_some();
        let is_compressed = match attributes.internal_text("compression") {
            None => false,
            Some("klauspost/compress/s2" | "golang/snappy/LZ77") => true,
            Some(other) => return Err(Error::Unsupported(format!("compression with `{other}`"))),
        };
        let only = [PartRecord { number: 1, stored_size: record.stored_size, ..<_>::default() }];
        let parts = if record.parts.is_empty() { &only[..] } else { &record.parts };
        let total = attributes.internal_text("actual-size").and_then(|size| size.parse().ok());
        let part = |part: &PartRecord| {
            let size = match part.stored_size {
                0 => 0,
                _ if is_compressed => total.filter(|_| parts.len() == 1).or(part.size)?,
                stored if is_encrypted => dare::plain_size(stored)?,
                stored => stored,
            };
            let index = if size > UNINDEXED_BYTES_MAX { part.index.clone() } else { Bytes::new() };
            Some(Part { number: part.number, size, stored_size: part.stored_size, index })
        };
        let encoding = Self {
            parts: parts.iter().map(part).collect::<Option<_>>().unwrap_or_default(),
            is_compressed,
            encryption,
            has_part_keys: is_encrypted && attributes.internal.contains_key("encrypted-multipart"),
            checksums: attributes.internal.get("crc").cloned().unwrap_or_default().into(),
            are_checksums_encrypted: is_encrypted,
        };
        let is_consistent = !encoding.parts.is_empty()
            && encoding.has_valid_sizes()
            && encoding.stored_size() == record.stored_size;
        Ok(if is_consistent { encoding } else { encoding.unreadable(record.stored_size) })
    }

    /// One part of `size` bytes for which nothing is stored, so that [`Self::check_sizes`] fails.
    /// Clients can list and delete such a version, and read the other versions of its key.
    fn unreadable(self, size: u64) -> Self {
        let part = Part { number: 1, size: size.clamp(1, SIZE_MAX), ..Part::default() };
        Self { parts: vec![part], is_compressed: false, ..self }
    }

    /// Fails if the version's data cannot be read, because its sizes contradict each other.
    pub fn check_sizes(&self) -> Result<()> {
        let reason = "the sizes of the version and of its parts do not match";
        self.has_valid_sizes().then_some(()).ok_or_else(|| damaged(reason))
    }

    fn has_valid_sizes(&self) -> bool {
        let is_valid = |part: &Part| {
            let decrypted = match self.encryption {
                Some(_) => dare::plain_size(part.stored_size),
                None => Some(part.stored_size),
            };
            decrypted.is_some_and(|size| self.is_compressed || size == part.size)
        };
        let sizes = self.parts.iter().map(|part| part.size.max(part.stored_size));
        sizes.fold(0, u64::saturating_add) <= SIZE_MAX && self.parts.iter().all(is_valid)
    }

    /// The client's bytes.
    pub fn size(&self) -> u64 {
        self.parts.iter().map(|part| part.size).sum()
    }

    pub fn stored_size(&self) -> u64 {
        self.parts.iter().map(|part| part.stored_size).sum()
    }

    pub fn to_bytes(&self) -> Bytes {
        let mut out = vec![DESCRIPTOR_VERSION];
        self.put(&mut out);
        out.into()
    }

    pub fn from_bytes(bytes: Bytes) -> Result<Self> {
        let decoded = match bytes.first() {
            Some(&DESCRIPTOR_VERSION) => decode(bytes.slice(1..)).filter(Self::has_valid_sizes),
            Some(other) => {
                return Err(Error::Unsupported(format!("encoding descriptor of version {other}")));
            }
            None => None,
        };
        decoded.ok_or_else(|| damaged("the encoding descriptor is malformed"))
    }

    pub fn has_checksums(&self) -> bool {
        !self.checksums.is_empty()
    }

    /// Those of an encrypted object need its object key. A copy inherits the stored bytes of its
    /// source's checksums, whatever key they had, and MinIO returns none if they do not decode.
    pub fn checksums(&self, key: Option<&[u8; 32]>) -> Vec<Checksum> {
        if !self.are_checksums_encrypted || !self.has_checksums() {
            return checksum::parse(&self.checksums);
        }
        let plain =
            key.and_then(|key| dare::decrypt(&hmac(key, b"object-checksum"), &self.checksums));
        checksum::parse(&plain.unwrap_or_default())
    }

    /// A decoder for a range of the client's bytes, and the range of stored bytes to feed it. It
    /// may be done before it has consumed them all.
    pub fn decoder(
        &self,
        key: Option<&[u8; 32]>,
        plain: Range<u64>,
    ) -> Result<(Range<u64>, Decoder)> {
        self.check_sizes()?;
        if plain.end > self.size() {
            return Err(damaged(format!("the object has no bytes {plain:?}")));
        }
        let key = match self.encryption {
            Some(_) if !plain.is_empty() => Some(key.ok_or_else(missing_key)?),
            _ => None,
        };
        Ok(Decoder::new(self, key, plain))
    }
}

fn missing_key() -> Error {
    Error::Key("the object is encrypted, and its key was not provided".into())
}
