//! The stub that replaces a record's payloads after a transition. It is stored in the record
//! extension, which every update of a version preserves. See `docs/internals/object-format.md`, "Tiers".
//!
//! The stored payloads, followed by their manifest if there are several, form one encrypted stream
//! with its own key. That stream is split into tier chunks.
//!
//! After a RestoreObject the restore status precedes the stub, and the record has payloads again:
//! consecutive segments of that stream's plaintext.

use aws_lc_rs::aead::LessSafeKey;
use basalt_engine::record::{Fields, PayloadForm, RecordExtension, Transform};
use basalt_engine::units::{DeploymentId, OperationId};
use bytes::{Buf, BufMut, Bytes};

use crate::api::RestoreStatus;
use crate::encryption::chunks::{EncryptedChunks, PLAIN_BYTES, stored_bytes};
use crate::wrapping::{KEY_BYTES, cipher};

/// The first byte, which that of no envelope is.
const KIND: u8 = 4;
/// In its place, if a payload is compressed.
const COMPRESSED: u8 = 9;
/// The first byte of each restore status.
const ONGOING: u8 = 5;
const RESTORED: u8 = 6;

#[derive(Clone, PartialEq, Eq)]
pub struct Stub {
    pub tier: String,
    /// Names the tier chunks. It is random, or that of the record whose payloads these were.
    pub id: OperationId,
    pub key: [u8; KEY_BYTES],
    pub payload_bytes: u64,
    /// 0 where there was one payload.
    pub manifest_bytes: u32,
    /// Of that one.
    pub part: u16,
    /// Whether that payload, or any in the manifest, is compressed.
    pub is_compressed: bool,
    pub chunks_per_tier_chunk: u16,
}

impl Stub {
    /// The stub of a version, and the wrapped key that it had before.
    pub fn of(extension: &RecordExtension) -> Option<(Self, Bytes)> {
        let mut rest =
            (extension.transform == Transform::Encrypted).then(|| extension.wrapped_key.clone())?;
        take_restore(&mut rest);
        Some((Self::take(&mut rest)?, rest))
    }

    pub fn is_in(&self, extension: &RecordExtension) -> bool {
        Self::of(extension).is_some_and(|(stub, _)| stub == *self)
    }

    /// `extension`, of the version once it has this stub.
    pub fn in_extension(&self, extension: RecordExtension) -> RecordExtension {
        let mut wrapped_key = Vec::new();
        self.encode_into(&mut wrapped_key);
        wrapped_key.put_slice(&extension.wrapped_key);
        RecordExtension {
            transform: Transform::Encrypted,
            wrapped_key: wrapped_key.into(),
            ..extension
        }
    }

    /// The inverse of [`Self::in_extension`]. It also removes the restore status.
    pub fn remove_from(extension: &mut RecordExtension) -> Option<Self> {
        let (stub, wrapped_key) = Self::of(extension)?;
        if wrapped_key.is_empty() {
            extension.transform = Transform::None;
        }
        extension.wrapped_key = wrapped_key;
        Some(stub)
    }

    pub fn encode_into(&self, out: &mut Vec<u8>) {
        out.put_u8(if self.is_compressed { COMPRESSED } else { KIND });
        put_text(&self.tier, out);
        out.put_u128_le(self.id.0);
        out.put_slice(&self.key);
        out.put_u64_le(self.payload_bytes);
        out.put_u32_le(self.manifest_bytes);
        out.put_u16_le(self.part);
        out.put_u16_le(self.chunks_per_tier_chunk);
    }

    pub fn take(bytes: &mut Bytes) -> Option<Self> {
        let kind = bytes.try_get_u8().ok().filter(|kind| [KIND, COMPRESSED].contains(kind))?;
        let (tier, id) = (take_text(bytes)?, OperationId(bytes.try_get_u128_le().ok()?));
        let mut key = [0; KEY_BYTES];
        bytes.try_copy_to_slice(&mut key).ok()?;
        Some(Self {
            tier,
            id,
            key,
            payload_bytes: bytes.try_get_u64_le().ok()?,
            manifest_bytes: bytes.try_get_u32_le().ok()?,
            part: bytes.try_get_u16_le().ok()?,
            is_compressed: kind == COMPRESSED,
            chunks_per_tier_chunk: bytes.try_get_u16_le().ok().filter(|count| *count > 0)?,
        })
    }

    pub fn cipher(&self) -> LessSafeKey {
        cipher(&self.key)
    }

    pub fn chunks(&self) -> EncryptedChunks {
        EncryptedChunks::holding(self.payload_bytes + u64::from(self.manifest_bytes))
    }

    /// Of all but the last.
    pub fn tier_chunk_bytes(&self) -> u64 {
        stored_bytes(u64::from(self.chunks_per_tier_chunk) * PLAIN_BYTES)
    }

    /// Of all tier chunks together.
    pub fn stored_bytes(&self) -> u64 {
        stored_bytes(self.chunks().plain_bytes)
    }

    pub fn tier_chunks(&self) -> u64 {
        self.stored_bytes().div_ceil(self.tier_chunk_bytes())
    }

    /// Deployments and tiers may share a bucket and its prefix.
    pub fn tier_chunk_name(&self, deployment: DeploymentId, number: u64) -> String {
        let (tier, id) = (&self.tier, format!("{:032x}", self.id.0));
        format!("{:032x}/{tier}/{}/{}/{id}.{number}", deployment.0, &id[28..30], &id[30..])
    }
}

/// The tier that a version is on.
pub(crate) fn tier_of(extension: &RecordExtension) -> Option<String> {
    Stub::of(extension).map(|(stub, _)| stub.tier)
}

pub fn restore_of(extension: &RecordExtension) -> Option<RestoreStatus> {
    (extension.transform == Transform::Encrypted)
        .then(|| take_restore(&mut extension.wrapped_key.clone()))?
}

/// Sets the restore status of a version that has a stub. `None` also removes the restored copy.
pub fn set_restore(fields: &mut Fields, status: Option<RestoreStatus>) {
    assert!(Stub::of(&fields.extension).is_some(), "the tier has the version's data");
    let mut out = Vec::new();
    match status {
        Some(RestoreStatus::Ongoing { days }) => {
            out.put_u8(ONGOING);
            out.put_u32_le(days);
        }
        Some(RestoreStatus::Restored { expiry_ms }) => {
            out.put_u8(RESTORED);
            out.put_u64_le(expiry_ms);
        }
        None => (fields.form, fields.payloads) = (PayloadForm::None, Vec::new()),
    }
    take_restore(&mut fields.extension.wrapped_key);
    out.put_slice(&fields.extension.wrapped_key);
    fields.extension.wrapped_key = out.into();
}

/// Consumes a restore status, if `bytes` begin with one.
fn take_restore(bytes: &mut Bytes) -> Option<RestoreStatus> {
    let mut rest = &bytes[..];
    let status = match rest.try_get_u8().ok()? {
        ONGOING => RestoreStatus::Ongoing { days: rest.try_get_u32_le().ok()? },
        RESTORED => RestoreStatus::Restored { expiry_ms: rest.try_get_u64_le().ok()? },
        _ => return None,
    };
    *bytes = bytes.slice_ref(rest);
    Some(status)
}

pub fn put_text(text: &str, out: &mut Vec<u8>) {
    out.put_u8(u8::try_from(text.len()).expect("names of tiers, buckets and versions are short"));
    out.put_slice(text.as_bytes());
}

pub fn take_text(bytes: &mut Bytes) -> Option<String> {
    let mut text = vec![0; bytes.try_get_u8().ok()?.into()];
    bytes.try_copy_to_slice(&mut text).ok()?;
    String::from_utf8(text).ok()
}
