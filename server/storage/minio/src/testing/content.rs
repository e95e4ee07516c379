//! Turns what a client puts into MinIO's stored bytes and metadata.

use aws_lc_rs::aead::{AES_256_GCM, Aad, Nonce};
use basalt_encoding::{date, percent};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use md5::{Digest, Md5};

use crate::encoding::s2::masked_checksum;
use crate::keys::{Context, SEAL_ALGORITHM, context_json, hmac};
use crate::metadata::{Attributes, PartRecord, Record};
use crate::text::hex;
use crate::{Checksum, Keys, RetentionMode, TierObject, dare, path};

/// One version to generate.
#[derive(Clone, Debug, Default)]
pub struct Put {
    /// Numbers and contents.
    pub parts: Vec<(u32, Bytes)>,
    pub is_multipart: bool,
    pub is_marker: bool,
    /// Gets a version id. Otherwise it replaces the null version.
    pub is_versioned: bool,
    /// A chosen version id.
    pub id: Option<[u8; 16]>,
    /// By default one second after the previous version.
    pub time_ns: Option<u64>,
    /// By default a new one.
    pub data_directory: Option<[u8; 16]>,
    /// Any metadata, including `x-minio-internal-*`.
    pub headers: Vec<(String, String)>,
    pub tags: Vec<(String, String)>,
    pub retention: Option<(RetentionMode, u64)>,
    pub legal_hold: Option<bool>,
    pub checksum: Option<Checksum>,
    /// Takes the place of each part's MD5, as with `--no-compat`.
    pub etag: Option<[u8; 16]>,
    pub is_compressed: bool,
    pub encryption: Option<Encryption>,
    /// The data is stored unencrypted in spite of `encryption`, as after some copies by MinIO 2024-02.
    pub stores_plaintext: bool,
    /// No shards are written. The test puts the stored bytes on its tier.
    pub tier: Option<TierObject>,
    pub pool: usize,
    /// By default as MinIO chooses it.
    pub parity: Option<usize>,
    /// Writes only to these positions of the erasure set.
    pub positions: Option<Vec<u8>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encryption {
    S3,
    Kms,
    Customer([u8; 32]),
}

impl Put {
    pub fn new(content: impl Into<Bytes>) -> Self {
        Self { parts: vec![(1, content.into())], ..Self::default() }
    }

    pub fn multipart(parts: Vec<(u32, Bytes)>) -> Self {
        Self { parts, is_multipart: true, ..Self::default() }
    }

    pub fn marker() -> Self {
        Self { is_marker: true, is_versioned: true, ..Self::default() }
    }

    pub fn versioned(self) -> Self {
        Self { is_versioned: true, ..self }
    }

    pub fn header(mut self, name: &str, value: &str) -> Self {
        self.headers.push((name.to_owned(), value.to_owned()));
        self
    }

    fn attributes(&self) -> Attributes {
        let mut attributes = Attributes::default();
        let mut set = |name: &str, value: &str| attributes.insert(name, value.as_bytes());
        self.headers.iter().for_each(|(name, value)| set(name, value));
        if !self.tags.is_empty() {
            let tags =
                self.tags.iter().map(|(a, b)| percent::encoded(a) + "=" + &percent::encoded(b));
            set("x-amz-tagging", &tags.collect::<Vec<_>>().join("&"));
        }
        if let Some((mode, until)) = self.retention {
            set("x-amz-object-lock-mode", &format!("{mode:?}").to_uppercase());
            set("x-amz-object-lock-retain-until-date", &date::precise(until));
        }
        if let Some(is_on) = self.legal_hold {
            set("x-amz-object-lock-legal-hold", if is_on { "ON" } else { "OFF" });
        }
        if let Some(tier) = &self.tier {
            set("x-minio-internal-transition-status", "complete");
            set("x-minio-internal-transition-tier", &tier.tier);
            set("x-minio-internal-transitioned-object", &tier.name);
            set("x-minio-internal-transitioned-versionID", &tier.version);
        }
        if self.is_compressed {
            set("x-minio-internal-compression", "klauspost/compress/s2");
        }
        if self.is_compressed || self.is_multipart {
            let size: usize = self.parts.iter().map(|(_, content)| content.len()).sum();
            set("x-minio-internal-actual-size", &size.to_string());
        }
        if self.is_multipart && self.encryption.is_some() {
            set("x-minio-internal-encrypted-multipart", "");
        }
        attributes
    }
}

/// The value of `x-amz-restore` for a restored copy.
pub fn restored_until(expiry_ms: u64) -> String {
    format!(r#"ongoing-request="false", expiry-date="{}""#, date::http(expiry_ms))
}

pub(super) struct Content {
    /// Without id, time and coding.
    pub record: Record,
    /// The stored bytes of each part.
    pub parts: Vec<Bytes>,
    pub etag: ([u8; 16], u32),
}

impl Content {
    pub(super) fn new(
        put: &Put,
        bucket: &str,
        key: &[u8],
        keys: &Keys,
        object_key: [u8; 32],
    ) -> Self {
        let mut record =
            Record { is_marker: put.is_marker, attributes: put.attributes(), ..Record::default() };
        if let Some(encryption) = put.encryption {
            for (name, value) in envelope(encryption, bucket, key, keys, &object_key) {
                let name = format!("server-side-encryption-{name}");
                record.attributes.internal.insert(name, value.into());
            }
        }
        let protect = |purpose: Option<&[u8]>, plain: &[u8]| match put.encryption {
            Some(_) => encrypt(&purpose.map_or(object_key, |it| hmac(&object_key, it)), plain),
            None => plain.to_vec(),
        };
        let (mut parts, mut digests) = (Vec::new(), Vec::<[u8; 16]>::new());
        for (number, content) in &put.parts {
            let packed = if put.is_compressed { &compress(content)[..] } else { content };
            let stored = match put.stores_plaintext {
                true => packed.to_vec(),
                false => protect(put.is_multipart.then_some(&number.to_le_bytes()), packed),
            };
            let digest: [u8; 16] = put.etag.unwrap_or_else(|| Md5::digest(content).into());
            let etag = protect(Some(b"SSE-etag"), &digest);
            let shown = etag.last_chunk().filter(|_| put.encryption != Some(Encryption::S3));
            digests.push(*shown.unwrap_or(&digest));
            record.stored_size += stored.len() as u64;
            record.parts.push(PartRecord {
                number: *number,
                stored_size: stored.len() as u64,
                size: Some(content.len() as u64),
                etag: hex(&etag),
                index: Bytes::new(),
            });
            parts.push(stored.into());
        }
        let mut etag = (digests.first().copied().unwrap_or_default(), 0);
        if put.is_multipart {
            etag = (Md5::digest(digests.as_flattened()).into(), digests.len() as u32);
            record.attributes.insert("etag", format!("{}-{}", hex(&etag.0), etag.1).as_bytes());
        } else if let Some(part) = record.parts.first() {
            record.attributes.insert("etag", part.etag.as_bytes());
        }
        if let Some(checksum) = &put.checksum {
            let mut plain = Vec::new();
            checksum.write(&mut plain);
            let stored = protect(Some(b"object-checksum"), &plain);
            record.attributes.internal.insert("crc".into(), stored);
        }
        Self { record, parts, etag }
    }
}

fn compress(plain: &[u8]) -> Vec<u8> {
    let mut out = b"\xff\x06\0\0S2sTwO".to_vec();
    for block in plain.chunks(100_000) {
        let packed = minlz::encode(block);
        let (kind, content) =
            if packed.len() < block.len() { (0, &packed[..]) } else { (1, block) };
        out.extend(((content.len() as u32 + 4) << 8 | kind).to_le_bytes());
        out.extend(masked_checksum(block).to_le_bytes());
        out.extend_from_slice(content);
    }
    out.extend(b"\xfe\x03\0\0pad");
    out
}

fn seal(key: &[u8; 32], nonce: [u8; 12], associated: &[u8], plain: &[u8]) -> Vec<u8> {
    let (mut bytes, nonce) = (plain.to_vec(), Nonce::assume_unique_for_key(nonce));
    let cipher = dare::cipher(&AES_256_GCM, key);
    cipher.seal_in_place_append_tag(nonce, Aad::from(associated), &mut bytes).expect("it is short");
    bytes
}

/// A DARE stream. Test data needs no secrecy, so the random value is a constant.
fn encrypt(key: &[u8; 32], plain: &[u8]) -> Vec<u8> {
    let (mut out, packages) = (Vec::new(), plain.chunks(dare::PLAIN_BYTES as usize));
    let count = packages.len();
    for (index, package) in packages.enumerate() {
        let header = ((package.len() as u32 - 1) << 16 | 0x20).to_le_bytes();
        let mut nonce = [0x35; 12];
        nonce[0] |= u8::from(index + 1 == count) << 7;
        out.extend(header);
        out.extend(nonce);
        nonce[8..].iter_mut().zip(index.to_le_bytes()).for_each(|(byte, count)| *byte ^= count);
        out.extend(seal(key, nonce, &header, package));
    }
    out
}

fn envelope(
    encryption: Encryption,
    bucket: &str,
    key: &[u8],
    keys: &Keys,
    object_key: &[u8; 32],
) -> Vec<(&'static str, String)> {
    let path = path::join(bucket, path::without_slash(key));
    let (iv, data_key) = (hmac(object_key, b"iv"), hmac(object_key, b"data key"));
    let (name, domain, outer) = match encryption {
        Encryption::S3 => ("s3-sealed-key", "SSE-S3", data_key),
        Encryption::Kms => ("kms-sealed-key", "SSE-KMS", data_key),
        Encryption::Customer(key) => ("sealed-key", "SSE-C", key),
    };
    let message = [&iv, domain.as_bytes(), SEAL_ALGORITHM.as_bytes(), &path].concat();
    let mut members = vec![
        ("seal-algorithm", SEAL_ALGORITHM.to_owned()),
        ("iv", BASE64_STANDARD.encode(iv)),
        (name, BASE64_STANDARD.encode(encrypt(&hmac(&outer, &message), object_key))),
    ];
    if !matches!(encryption, Encryption::Customer(_)) {
        let (key_id, master) = keys.master_keys.first().expect("the generator has a master key");
        let context = Context::from([(bucket.to_owned(), String::from_utf8_lossy(&path).into())]);
        let (iv, nonce) = (&iv[..16], [1; 12]);
        let sealed = seal(&hmac(master, iv), nonce, context_json(&context).as_bytes(), &data_key);
        members.push(("s3-kms-key-id", key_id.clone()));
        members.push(("s3-kms-sealed-key", BASE64_STANDARD.encode([&sealed, iv, &nonce].concat())));
    }
    members
}
