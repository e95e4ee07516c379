//! The value of a slot: one version of an object, a tombstone, or a system value. A record is
//! encoded once and then is sent and stored as the same bytes, so that "re-proposed byte-identical"
//! is a comparison of bytes. The layout is in `docs/internals/object-format.md`.
//!
//! Invariants: a [`Record`] has passed [`Record::decode`] or came from [`Record::encode`]; its
//! accessors therefore never fail. It uses version 2 only if version 1 cannot represent it.

mod compact;
mod extension;
mod layout;

use std::hash::{Hash, Hasher};
use std::ops::Range;
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};

use crate::encoding::{read_u16, read_u32, read_u64, read_u128};
pub use crate::units::SMALL_SHARD_BYTES_MAX;
use crate::units::{Incarnation, OperationId, PayloadId, SetIndex, Slot, VersionId};

pub use self::layout::Layout;
pub use extension::{
    ExternalVersionId, ObjectLockState, PendingFlags, RecordExtension, Retention, RetentionMode,
    Transform, WRAPPED_KEY_BYTES_MAX,
};

const HEADER_BYTES: usize = 96;
const PAYLOAD_BYTES: usize = 56;
/// Payloads that are stored in a record itself; more are stored in a manifest.
pub const PAYLOADS_INLINE_MAX: usize = 16;
/// The longest encoded record: header, payloads, checksums and S3 metadata, with a margin. The
/// extension is not counted, so one can be added to any record.
pub const RECORD_BYTES_MAX: usize = 16 * 1024;
/// Extra bytes allowed for a [`Kind::Moved`] record, which describes another record.
pub const FORWARDING_BYTES_MAX: usize = 64;

/// Objects up to this size are stored as whole copies that travel with the record ("co-staged").
pub const COPY_BYTES_MAX: u64 = 8 * 1024;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Kind {
    /// An object version, or a system value that is stored in the metadata.
    Data = 1,
    /// The key is deleted.
    Tombstone = 2,
    /// The payload of this key now belongs to another key's record (a part that was completed).
    Relocated = 3,
    /// The previous version's payload is lost, and this record holds its other attributes. The
    /// remaining shards stay referenced in case the others reappear.
    Lost = 4,
    /// A delete marker: a version that says that the key is deleted.
    Marker = 5,
    /// The version before is removed; the metadata names the one that is current now.
    Removed = 6,
    /// A forwarding record, which ends a log that continues in another set. It lists the previous
    /// record's payloads, which stay here until they are moved too.
    Moved = 7,
}

impl Kind {
    /// The kind of that number.
    pub fn from_stored(number: u8) -> Option<Self> {
        Some(match number {
            1 => Self::Data,
            2 => Self::Tombstone,
            3 => Self::Relocated,
            4 => Self::Lost,
            5 => Self::Marker,
            6 => Self::Removed,
            7 => Self::Moved,
            _ => return None,
        })
    }

    /// Whether the key has a value, for listings and for conditions.
    pub fn is_live(self) -> bool {
        matches!(self, Self::Data | Self::Lost)
    }
    /// Whether the record is a version of an object.
    pub fn is_version(self) -> bool {
        matches!(self, Self::Data | Self::Lost | Self::Marker)
    }
}

/// A record's versioning information.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Lineage {
    /// Whether this is the null version: it was written while versions got no ids.
    pub is_null: bool,
    /// Whether the previous slot's record is kept as a noncurrent version, under its own version key.
    pub keeps_predecessor: bool,
    /// The slot in which the version was first decided, if this record revises it.
    pub origin: Option<Slot>,
    /// Whether this version or an earlier one has an [`ExternalVersionId`], which does not encode its slot.
    pub has_external_ids: bool,
}

const LINEAGE: u8 = 1;
const LINEAGE_NULL: u8 = 2;
const LINEAGE_KEEPS: u8 = 4;
const LINEAGE_ORIGIN: u8 = 8;
const LINEAGE_EXTERNAL_IDS: u8 = 16;
const ORIGIN_BYTES: usize = 8;

/// What a record's payload section holds. The numbers are stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum PayloadForm {
    None = 0,
    /// The payloads of the object, in order: one, or the parts of a multipart upload.
    Inline = 1,
    /// One payload that holds the list of payloads.
    Manifest = 2,
}

/// Encoded length of a [`Layout`].
pub const LAYOUT_BYTES: usize = PAYLOAD_BYTES;

/// The MD5 of an object, or of its parts' ETags with their count, as S3 shows it. Encryption and
/// `--no-compat` can put other bytes in the place of the MD5.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Etag {
    pub md5: [u8; 16],
    /// 0: a single PUT.
    pub parts: u32,
}

impl Etag {
    /// The bits that give the version and variant of a UUID, and their values in a random one.
    const UUID_MASK: u128 = 0xf << 76 | 3 << 62;
    const UUID_V4: u128 = 4 << 76 | 2 << 62;

    /// The ETag of a body whose MD5 is skipped. As in MinIO, it is a random UUID.
    pub fn random(bits: u128) -> Self {
        Self { md5: (bits & !Self::UUID_MASK | Self::UUID_V4).to_be_bytes(), parts: 0 }
    }

    /// Whether it has the form of [`Self::random`], as one MD5 in 64 has too.
    pub fn may_be_random(self) -> bool {
        self.parts == 0 && u128::from_be_bytes(self.md5) & Self::UUID_MASK == Self::UUID_V4
    }
}

impl std::fmt::Display for Etag {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let digit = |half: u8| b"0123456789abcdef"[usize::from(half)];
        let digits = self.md5.map(|byte| [digit(byte >> 4), digit(byte & 15)]);
        f.write_str(str::from_utf8(digits.as_flattened()).expect("they are ASCII"))?;
        if self.parts > 0 {
            write!(f, "-{}", self.parts)?;
        }
        Ok(())
    }
}

/// Everything a record says, decoded.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fields {
    pub operation: OperationId,
    pub version: VersionId,
    pub kind: Kind,
    /// Storage class: 0 STANDARD, 1 REDUCED_REDUNDANCY.
    pub class: u8,
    pub incarnation: Incarnation,
    /// `None` in a key that never had versions.
    pub lineage: Option<Lineage>,
    pub modified_ms: u64,
    pub size: u64,
    pub etag: Etag,
    pub form: PayloadForm,
    pub payloads: Vec<Layout>,
    /// S3 checksums as the object layer writes them; opaque here.
    pub checksums: Bytes,
    /// User metadata and content headers, or a system value; opaque here.
    pub metadata: Bytes,
    pub extension: RecordExtension,
}

/// An encoded record.
#[derive(Clone, Eq)]
pub struct Record(Arc<[u8]>);

impl PartialEq for Record {
    /// Most comparisons are between clones of one record, which share their bytes.
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0) || self.bytes() == other.bytes()
    }
}

impl Hash for Record {
    fn hash<H: Hasher>(&self, into: &mut H) {
        self.bytes().hash(into);
    }
}

/// The reason why bytes are not a valid record.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("malformed record: {0}")]
pub struct Malformed(pub &'static str);

impl Fields {
    /// Whether the fields fit in a record.
    pub fn fit(&self) -> bool {
        self.bytes_before_extension() <= bytes_max(self.kind as u8)
    }

    fn bytes_before_extension(&self) -> usize {
        HEADER_BYTES
            + self.lineage.and_then(|lineage| lineage.origin).map_or(0, |_| ORIGIN_BYTES)
            + self.payloads.len() * PAYLOAD_BYTES
            + self.checksums.len()
            + self.metadata.len()
    }
}

impl Record {
    pub fn encode(fields: &Fields) -> Self {
        assert!(fields.payloads.len() <= PAYLOADS_INLINE_MAX);
        let origin = fields.lineage.and_then(|lineage| lineage.origin);
        let lineage = fields.lineage.map_or(0, Lineage::flags);
        let (extension, tail) = (fields.extension.header(), fields.extension.tail());
        let total = fields.bytes_before_extension() + tail.len();
        assert!(fields.fit(), "a record of {total} bytes");
        let mut out = BytesMut::with_capacity(total);
        out.put_u8(format_of(lineage, extension));
        out.put_u8(fields.kind as u8);
        out.put_u8(fields.class);
        out.put_u8(fields.form as u8);
        out.put_u32_le(u32::try_from(total).expect("below the limit"));
        out.put_u128_le(fields.operation.0);
        out.put_u128_le(fields.version.0);
        out.put_u64_le(fields.modified_ms);
        out.put_u64_le(fields.size);
        out.put_slice(&fields.etag.md5);
        out.put_u32_le(fields.etag.parts);
        out.put_u16_le(u16::try_from(fields.payloads.len()).expect("below the limit"));
        out.put_u16_le(u16::try_from(fields.checksums.len()).expect("below the limit"));
        out.put_u64_le(fields.incarnation.0);
        out.put_u32_le(u32::try_from(fields.metadata.len()).expect("below the limit"));
        out.put_u8(lineage);
        out.put_slice(&extension);
        assert_eq!(out.len(), HEADER_BYTES);
        if let Some(origin) = origin {
            out.put_u32_le(origin.generation);
            out.put_u32_le(origin.sequence);
        }
        for layout in &fields.payloads {
            layout.encode_into(&mut out);
        }
        out.put_slice(&fields.checksums);
        out.put_slice(&fields.metadata);
        out.put_slice(&tail);
        assert_eq!(out.len(), total);
        Self(out[..].into())
    }

    /// Takes bytes that came from a drive or a peer; checks everything the accessors rely on.
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        if bytes.len() < HEADER_BYTES {
            return Err(Malformed("length"));
        }
        let extension = [bytes[93], bytes[94], bytes[95]];
        if bytes[0] != format_of(bytes[92], extension) {
            return Err(Malformed("format version"));
        }
        if Kind::from_stored(bytes[1]).is_none() {
            return Err(Malformed("kind"));
        }
        if bytes[3] > 2 {
            return Err(Malformed("payload form"));
        }
        let lineage = bytes[92];
        if lineage > 31 || (lineage != 0 && lineage & LINEAGE == 0) {
            return Err(Malformed("lineage"));
        }
        let payloads = usize::from(read_u16(bytes, 76));
        let end = metadata_range(bytes).end;
        if end > bytes.len().min(bytes_max(bytes[1])) || read_u32(bytes, 4) as usize != bytes.len()
        {
            return Err(Malformed("length"));
        }
        if extension != [0; 3] || end < bytes.len() {
            RecordExtension::decode(extension, Bytes::copy_from_slice(&bytes[end..]))?;
        }
        let form_fits = match bytes[3] {
            0 => payloads == 0,
            1 => (1..=PAYLOADS_INLINE_MAX).contains(&payloads),
            _ => payloads == 1,
        };
        if !form_fits {
            return Err(Malformed("payload count"));
        }
        let record = Self(bytes.into());
        for index in 0..payloads {
            Layout::decode(record.payload_slice(index))?;
        }
        Ok(record)
    }

    #[inline]
    pub fn bytes(&self) -> &[u8] {
        &self.0
    }
    /// The encoding, shared with this record.
    pub fn shared(&self) -> Arc<[u8]> {
        Arc::clone(&self.0)
    }
    #[inline]
    pub fn operation(&self) -> OperationId {
        OperationId(read_u128(&self.0, 8))
    }
    pub fn version(&self) -> VersionId {
        VersionId(read_u128(&self.0, 24))
    }
    #[inline]
    pub fn kind(&self) -> Kind {
        Kind::from_stored(self.0[1]).expect("checked when the record was made")
    }
    pub fn lineage(&self) -> Option<Lineage> {
        let flags = self.0[92];
        let has = |flag: u8| flags & flag != 0;
        has(LINEAGE).then(|| Lineage {
            is_null: has(LINEAGE_NULL),
            keeps_predecessor: has(LINEAGE_KEEPS),
            has_external_ids: has(LINEAGE_EXTERNAL_IDS),
            origin: has(LINEAGE_ORIGIN).then(|| Slot {
                generation: read_u32(&self.0, HEADER_BYTES),
                sequence: read_u32(&self.0, HEADER_BYTES + 4),
            }),
        })
    }
    /// The same record with other metadata.
    #[must_use]
    pub fn with_metadata(&self, metadata: Bytes) -> Self {
        Self::encode(&Fields { metadata, ..self.fields() })
    }
    /// The same record with another lineage.
    #[must_use]
    pub fn with_lineage(&self, lineage: Option<Lineage>) -> Self {
        if self.lineage() == lineage {
            return self.clone();
        }
        Self::encode(&Fields { lineage, ..self.fields() })
    }
    pub fn class(&self) -> u8 {
        self.0[2]
    }
    pub fn form(&self) -> PayloadForm {
        match self.0[3] {
            0 => PayloadForm::None,
            1 => PayloadForm::Inline,
            _ => PayloadForm::Manifest,
        }
    }
    pub fn modified_ms(&self) -> u64 {
        read_u64(&self.0, 40)
    }
    pub fn size(&self) -> u64 {
        read_u64(&self.0, 48)
    }
    pub fn etag(&self) -> Etag {
        Etag {
            md5: self.0[56..72].try_into().expect("sixteen bytes"),
            parts: read_u32(&self.0, 72),
        }
    }
    pub fn incarnation(&self) -> Incarnation {
        Incarnation(read_u64(&self.0, 80))
    }
    #[inline]
    pub fn payload_count(&self) -> usize {
        usize::from(read_u16(&self.0, 76))
    }
    /// Whether the record is unusable without its payloads. False if it marks them as lost or as
    /// belonging to another key.
    #[inline]
    pub fn needs_payload(&self) -> bool {
        self.payload_count() > 0 && !matches!(self.kind(), Kind::Lost | Kind::Relocated)
    }
    /// Whether the version is lost, but still lists the payloads that a returning drive could complete.
    pub fn may_be_found_again(&self) -> bool {
        self.kind() == Kind::Lost && self.payload_count() > 0
    }
    #[inline]
    pub fn payload(&self, index: usize) -> Layout {
        Layout::read(self.payload_slice(index))
    }
    /// The layout of an object that consists of one payload with small shards, not of copies that
    /// are sent with the record.
    pub fn small_shard_layout(&self) -> Option<Layout> {
        let is_single = self.form() == PayloadForm::Inline && self.payload_count() == 1;
        is_single.then(|| self.payload(0)).filter(|it| it.is_small() && !it.is_co_staged())
    }
    /// The operation under which healing stages this record's shards. Only that links the parts of a
    /// manifest to it on a drive, so it must stay the same when the metadata is updated. Stage only
    /// payloads that a decided record lists under it: relocated payloads are released without a fence.
    pub fn healing_operation(&self) -> OperationId {
        match self.form() {
            PayloadForm::Manifest => OperationId(self.version().0),
            _ => self.operation(),
        }
    }
    pub fn payloads(&self) -> impl Iterator<Item = Layout> + '_ {
        (0..self.payload_count()).map(|index| self.payload(index))
    }
    /// The payloads of which the drive at `position` of `set` holds a shard for this record.
    #[inline]
    pub fn payloads_on(&self, set: SetIndex, position: u8) -> impl Iterator<Item = PayloadId> {
        let count = if self.kind() == Kind::Relocated { 0 } else { self.payload_count() };
        let layouts = self.0[payloads_start(&self.0)..].as_chunks().0;
        layouts[..count].iter().filter_map(move |layout| Layout::payload_on(layout, set, position))
    }
    pub fn checksums(&self) -> Bytes {
        let start = payloads_start(&self.0) + self.payload_count() * PAYLOAD_BYTES;
        self.slice(start..start + usize::from(read_u16(&self.0, 78)))
    }
    pub fn metadata(&self) -> Bytes {
        self.slice(metadata_range(&self.0))
    }
    /// The version of its encoding.
    pub fn format(&self) -> u8 {
        self.0[0]
    }
    pub fn extension(&self) -> RecordExtension {
        if self.format() == 1 {
            return RecordExtension::default();
        }
        let tail = self.slice(metadata_range(&self.0).end..self.0.len());
        RecordExtension::decode([self.0[93], self.0[94], self.0[95]], tail)
            .expect("checked when the record was made")
    }
    /// Whether the record has pending work. For a forwarding record, that work is done where the
    /// log continues.
    #[inline]
    pub fn is_pending(&self) -> bool {
        self.0[94] != 0 && self.kind() != Kind::Moved
    }

    pub fn fields(&self) -> Fields {
        Fields {
            operation: self.operation(),
            version: self.version(),
            kind: self.kind(),
            class: self.class(),
            incarnation: self.incarnation(),
            lineage: self.lineage(),
            modified_ms: self.modified_ms(),
            size: self.size(),
            etag: self.etag(),
            form: self.form(),
            payloads: self.payloads().collect(),
            checksums: self.checksums(),
            metadata: self.metadata(),
            extension: self.extension(),
        }
    }

    fn slice(&self, range: Range<usize>) -> Bytes {
        if range.is_empty() { Bytes::new() } else { Bytes::from_owner(self.shared()).slice(range) }
    }

    #[inline]
    fn payload_slice(&self, index: usize) -> &[u8] {
        let start = payloads_start(&self.0) + index * PAYLOAD_BYTES;
        &self.0[start..start + PAYLOAD_BYTES]
    }
}

impl Lineage {
    fn flags(self) -> u8 {
        let flag = |set: bool, flag: u8| if set { flag } else { 0 };
        LINEAGE
            | flag(self.is_null, LINEAGE_NULL)
            | flag(self.keeps_predecessor, LINEAGE_KEEPS)
            | flag(self.origin.is_some(), LINEAGE_ORIGIN)
            | flag(self.has_external_ids, LINEAGE_EXTERNAL_IDS)
    }
}

/// Longest encoded record of a kind.
fn bytes_max(kind: u8) -> usize {
    match kind == Kind::Moved as u8 {
        true => RECORD_BYTES_MAX + FORWARDING_BYTES_MAX,
        false => RECORD_BYTES_MAX,
    }
}

/// The lowest encoding version that can represent these header bytes.
fn format_of(lineage: u8, extension: [u8; 3]) -> u8 {
    if lineage & LINEAGE_EXTERNAL_IDS == 0 && extension == [0; 3] { 1 } else { 2 }
}

/// The byte range of the metadata in an encoded record, according to its header.
fn metadata_range(record: &[u8]) -> Range<usize> {
    let start = payloads_start(record)
        + usize::from(read_u16(record, 76)) * PAYLOAD_BYTES
        + usize::from(read_u16(record, 78));
    start..start + read_u32(record, 88) as usize
}

/// Where the payloads begin in an encoded record.
#[inline]
fn payloads_start(record: &[u8]) -> usize {
    HEADER_BYTES + if record[92] & LINEAGE_ORIGIN != 0 { ORIGIN_BYTES } else { 0 }
}

impl std::fmt::Debug for Record {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?}({}, {} bytes)", self.kind(), self.operation(), self.size())
    }
}

#[cfg(test)]
mod tests;
