//! The stub of a version that is read in MinIO's encoding: from MinIO's files or, after conversion,
//! from payloads that hold a [`Descriptor`] and the compressed or encrypted bytes. The stub takes
//! the place of an envelope in the record extension. See `docs/internals/object-format.md`, "MinIO stub".

use basalt_engine::record::{PayloadForm, Record, RecordExtension, Transform};
use basalt_minio::{Encoding, SealedKey};
use bytes::{Buf, BufMut, Bytes};

use super::tier_stub::Stub;
use crate::encryption::envelope::{Encryption, Envelope};

/// The first byte. Envelopes, tier stubs and restore statuses begin with lower ones.
const KIND: u8 = 7;

#[derive(Clone, PartialEq, Eq)]
pub struct MinioStub {
    pub bucket: String,
    /// The tier to which MinIO moved the version.
    pub tier: Option<String>,
    pub encryption: Option<Encryption>,
    /// Responses give the SSE-KMS key by its name instead of its ARN, as MinIO did in plain-file mode.
    /// It is stored only with SSE-KMS, and must otherwise be false.
    pub has_bare_key_id: bool,
    /// Only with SSE-C.
    pub sealed_key: Option<SealedKey>,
    /// `None` while the version needs MinIO's files.
    pub converted: Option<ConvertedData>,
}

#[derive(Clone, PartialEq, Eq)]
pub struct ConvertedData {
    pub descriptor_bytes: u64,
    /// The object key of SSE-S3 and SSE-KMS, wrapped with the key-encryption key.
    pub object_key: Option<Envelope>,
}

/// How the stored bytes are decoded. It can have megabytes, so it precedes them in the payloads.
#[derive(Clone)]
pub struct Descriptor {
    /// The name of the tier's object that holds the stored bytes; empty if only the payloads do.
    pub tier_object: String,
    pub encoding: Encoding,
}

impl MinioStub {
    pub fn of(extension: &RecordExtension) -> Option<Self> {
        if extension.transform != Transform::Encrypted {
            return None;
        }
        let mut bytes = Stub::of(extension).map_or(extension.wrapped_key.clone(), |(_, rest)| rest);
        bytes.try_get_u8().ok().filter(|kind| *kind == KIND)?;
        let (bucket, tier) = (take_text(&mut bytes)?, take_text(&mut bytes)?);
        let kind = bytes.try_get_u8().ok()?;
        let (encryption, sealed_key) = match kind {
            0 => (None, None),
            1 => (Some(Encryption::Server), None),
            2 | 4 => {
                let (name, context) = (take_text(&mut bytes)?, take_text(&mut bytes)?);
                (Some(Encryption::Master { name, context }), None)
            }
            3 => {
                let mut sealed = SealedKey([0; _]);
                bytes.try_copy_to_slice(&mut sealed.0).ok()?;
                (Some(Encryption::Customer), Some(sealed))
            }
            _ => return None,
        };
        let mut converted = None;
        if bytes.has_remaining() {
            let descriptor_bytes = bytes.try_get_u64_le().ok()?;
            let object_key = if bytes.is_empty() { None } else { Some(Envelope::decode(&bytes)?) };
            converted = Some(ConvertedData { descriptor_bytes, object_key });
        }
        let tier = Some(tier).filter(|tier| !tier.is_empty());
        Some(Self { bucket, tier, encryption, has_bare_key_id: kind == 4, sealed_key, converted })
    }

    /// Whether the version with this extension has its data only in MinIO's files.
    pub fn needs_files(extension: &RecordExtension) -> bool {
        Self::of(extension).is_some_and(|stub| stub.converted.is_none())
    }

    /// Without a stub, the version's payloads are its plain bytes.
    pub fn set(extension: &mut RecordExtension, stub: Option<&Self>) {
        extension.transform = if stub.is_some() { Transform::Encrypted } else { Transform::None };
        extension.wrapped_key = stub.map(Self::encode).unwrap_or_default();
    }

    /// Whether a converted version on MinIO's tier also has its stored bytes in its payloads.
    pub fn has_restored_copy(record: &Record) -> bool {
        let stub = Self::of(&record.extension()).filter(|stub| stub.tier.is_some());
        stub.and_then(|stub| stub.converted).is_some_and(|converted| {
            let bytes: u64 = record.payloads().map(|layout| layout.bytes).sum();
            record.form() == PayloadForm::Manifest || bytes > converted.descriptor_bytes
        })
    }

    /// The envelope against which requests for the object `key` are checked.
    pub fn envelope(&self, key: &[u8]) -> Option<Envelope> {
        let sealed = self.sealed_key.clone().map(|one| (one, self.bucket.clone(), key.to_vec()));
        Some(Envelope::of_minio(self.encryption.clone()?, sealed, self.has_bare_key_id))
    }

    fn encode(&self) -> Bytes {
        let mut out = vec![KIND];
        put_text(&self.bucket, &mut out);
        put_text(self.tier.as_deref().unwrap_or_default(), &mut out);
        match &self.encryption {
            None => out.put_u8(0),
            Some(Encryption::Server) => out.put_u8(1),
            Some(Encryption::Master { name, context }) => {
                out.put_u8(if self.has_bare_key_id { 4 } else { 2 });
                put_text(name, &mut out);
                put_text(context, &mut out);
            }
            Some(Encryption::Customer) => {
                out.put_u8(3);
                out.put_slice(&self.sealed_key.as_ref().expect("SSE-C has a sealed key").0);
            }
        }
        if let Some(ConvertedData { descriptor_bytes, object_key }) = &self.converted {
            out.put_u64_le(*descriptor_bytes);
            out.extend(object_key.iter().flat_map(Envelope::bytes));
        }
        out.into()
    }
}

impl Descriptor {
    pub fn of(version: &basalt_minio::Version) -> Self {
        let tier_object = version.tier.as_ref().map(|object| object.name.clone());
        Self { tier_object: tier_object.unwrap_or_default(), encoding: version.encoding.clone() }
    }

    pub fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        put_text(&self.tier_object, &mut out);
        out.put_slice(&self.encoding.to_bytes());
        out.into()
    }

    pub fn decode(mut bytes: Bytes) -> Result<Self, basalt_minio::Error> {
        let truncated = || basalt_minio::Error::Damaged("the descriptor is truncated".to_owned());
        let tier_object = take_text(&mut bytes).ok_or_else(truncated)?;
        Ok(Self { tier_object, encoding: Encoding::from_bytes(bytes)? })
    }
}

fn put_text(text: &str, out: &mut Vec<u8>) {
    out.put_u32_le(u32::try_from(text.len()).expect("it was read from a metadata file"));
    out.put_slice(text.as_bytes());
}

fn take_text(bytes: &mut Bytes) -> Option<String> {
    let length = bytes.try_get_u32_le().ok()? as usize;
    String::from_utf8((length <= bytes.len()).then(|| bytes.split_to(length))?.to_vec()).ok()
}
