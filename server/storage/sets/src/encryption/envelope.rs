//! Per-object keys and the envelopes that store them. The encoding (`docs/internals/object-format.md`,
//! "Encryption") is: kind (u8), key name and context (each with a u16 length), a 32-byte
//! salt, and the key encrypted with AES-256-GCM.
//!
//! Invariant: each envelope is encrypted with its own key, whose derivation covers the salt and all
//! of the envelope's other fields.

use aws_lc_rs::aead::{Aad, LessSafeKey, NONCE_LEN, Nonce};
use aws_lc_rs::hmac;
use basalt_minio::SealedKey;
use bytes::{Buf, BufMut, Bytes};

use super::chunks::TAG_BYTES;
use crate::wrapping::{KEY_BYTES, cipher, random};

const SALT_BYTES: usize = 32;
const CLOSED_BYTES: usize = KEY_BYTES + TAG_BYTES;
/// Derives the key of the checksums. It is shorter than an MD5, so no ETag is a part of that key.
const CHECKSUMS: &[u8] = b"checksums";
/// The kind of an SSE-KMS envelope that is wrapped with a named key, and not with the deployment's.
/// Kinds 4 to 7 are the stubs that share the record's field with the envelope.
const NAMED_KEY: u8 = 8;

/// An object's encryption type: SSE-S3, SSE-KMS or SSE-C.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Encryption {
    Server,
    /// With the name that the master key or the service's key had then, and the writer's context.
    Master {
        name: String,
        context: String,
    },
    Customer,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Envelope {
    encryption: Encryption,
    bytes: Bytes,
    /// MinIO's SSE-C key, with the bucket and the object key to which it is bound.
    sealed_by_minio: Option<Box<(SealedKey, String, Vec<u8>)>>,
    has_bare_key_id: bool,
}

/// An object's unwrapped key.
pub struct ObjectKey {
    pub cipher: LessSafeKey,
    pub envelope: Envelope,
    key: [u8; KEY_BYTES],
}

impl ObjectKey {
    pub fn new(encryption: &Encryption, wrapping: &[u8; KEY_BYTES]) -> Self {
        Self::wrap(random(), encryption, wrapping)
    }

    pub fn bytes(&self) -> &[u8; KEY_BYTES] {
        &self.key
    }

    pub fn wrap(key: [u8; KEY_BYTES], encryption: &Encryption, wrapping: &[u8; KEY_BYTES]) -> Self {
        let kind = match encryption {
            Encryption::Server => 1,
            Encryption::Master { .. } => 2,
            Encryption::Customer => 3,
        };
        Self::wrap_as(kind, key, encryption, wrapping)
    }

    pub fn wrap_under_named_key(
        key: [u8; KEY_BYTES],
        encryption: &Encryption,
        wrapping: &[u8; KEY_BYTES],
    ) -> Self {
        assert!(matches!(encryption, Encryption::Master { .. }), "only SSE-KMS names a key");
        Self::wrap_as(NAMED_KEY, key, encryption, wrapping)
    }

    fn wrap_as(
        kind: u8,
        key: [u8; KEY_BYTES],
        encryption: &Encryption,
        wrapping: &[u8; KEY_BYTES],
    ) -> Self {
        let (name, context) = match encryption {
            Encryption::Master { name, context } => (name.as_str(), context.as_str()),
            Encryption::Server | Encryption::Customer => ("", ""),
        };
        let mut bytes = vec![kind];
        for text in [name, context] {
            bytes.put_u16_le(u16::try_from(text.len()).expect("it came in a header"));
            bytes.put_slice(text.as_bytes());
        }
        bytes.put_slice(&random::<SALT_BYTES>());
        let mut closed = key.to_vec();
        closing(wrapping, &bytes)
            .seal_in_place_append_tag(only_nonce(), Aad::empty(), &mut closed)
            .expect("it is short");
        bytes.put_slice(&closed);
        let envelope = Envelope {
            encryption: encryption.clone(),
            bytes: bytes.into(),
            sealed_by_minio: None,
            has_bare_key_id: false,
        };
        Self { cipher: cipher(&key), envelope, key }
    }

    /// The ETag of a body with that MD5. With SSE-C it reveals nothing about the body, and is still
    /// the same for a part that is sent twice.
    pub(crate) fn etag(&self, md5: [u8; 16]) -> [u8; 16] {
        if !self.envelope.is_of_customer() {
            return md5;
        }
        let signed = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &self.key), &md5);
        *signed.as_ref().first_chunk().expect("SHA-256 has 32 bytes")
    }

    /// Encrypts the checksums of the whole object, of which a key only ever has one set.
    pub(crate) fn encrypt_checksums(&self, encoded: &[u8]) -> Vec<u8> {
        let mut bytes = encoded.to_vec();
        closing(&self.key, CHECKSUMS)
            .seal_in_place_append_tag(only_nonce(), Aad::empty(), &mut bytes)
            .expect("they are short");
        bytes
    }

    /// `None` if they were altered.
    pub(crate) fn decrypt_checksums(&self, encrypted: &[u8]) -> Option<Bytes> {
        let (key, mut bytes) = (closing(&self.key, CHECKSUMS), encrypted.to_vec());
        Some(Bytes::copy_from_slice(
            key.open_in_place(only_nonce(), Aad::empty(), &mut bytes).ok()?,
        ))
    }
}

impl Envelope {
    /// Describes the encryption of a version in MinIO's encoding. It is never stored.
    pub(crate) fn of_minio(
        encryption: Encryption,
        sealed: Option<(SealedKey, String, Vec<u8>)>,
        has_bare_key_id: bool,
    ) -> Self {
        Self {
            encryption,
            bytes: Bytes::new(),
            sealed_by_minio: sealed.map(Box::new),
            has_bare_key_id,
        }
    }

    pub fn encryption(&self) -> &Encryption {
        &self.encryption
    }

    /// Whether responses give the SSE-KMS key by its name instead of its ARN.
    pub fn has_bare_key_id(&self) -> bool {
        self.has_bare_key_id
    }

    pub fn has_named_key(&self) -> bool {
        self.bytes.first() == Some(&NAMED_KEY)
    }

    pub fn is_of_customer(&self) -> bool {
        self.encryption == Encryption::Customer
    }

    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// `None` if the bytes are anything else.
    pub(crate) fn decode(bytes: &Bytes) -> Option<Self> {
        let (kind, mut rest) = bytes.split_first()?;
        let mut text = || {
            let length = rest.try_get_u16_le().ok()?;
            let (text, behind) = rest.split_at_checked(length.into())?;
            rest = behind;
            String::from_utf8(text.to_vec()).ok()
        };
        let encryption = match (*kind, text()?, text()?) {
            (1, ..) => Encryption::Server,
            (2 | NAMED_KEY, name, context) => Encryption::Master { name, context },
            (3, ..) => Encryption::Customer,
            _ => return None,
        };
        (rest.len() == SALT_BYTES + CLOSED_BYTES).then(|| Self {
            encryption,
            bytes: bytes.clone(),
            sealed_by_minio: None,
            has_bare_key_id: false,
        })
    }

    /// `None` where it was closed with another key, or altered.
    pub fn open(&self, wrapping: &[u8; KEY_BYTES]) -> Option<ObjectKey> {
        if let Some((sealed, bucket, name)) = self.sealed_by_minio.as_deref() {
            let key = sealed.open(wrapping, bucket, name)?;
            return Some(ObjectKey { cipher: cipher(&key), envelope: self.clone(), key });
        }
        let (said, closed) = self.bytes.split_at(self.bytes.len().checked_sub(CLOSED_BYTES)?);
        let mut closed = closed.to_vec();
        let key =
            closing(wrapping, said).open_in_place(only_nonce(), Aad::empty(), &mut closed).ok()?;
        let key: &[u8; KEY_BYTES] = (&*key).try_into().expect("the tag is gone");
        Some(ObjectKey { cipher: cipher(key), envelope: self.clone(), key: *key })
    }
}

/// The key that closes the envelope which begins with `said`.
fn closing(wrapping: &[u8; KEY_BYTES], said: &[u8]) -> LessSafeKey {
    let derived = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, wrapping), said);
    cipher(derived.as_ref().try_into().expect("SHA-256 has 32 bytes"))
}

/// Of a key that is used once.
fn only_nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_envelope_opens_only_with_its_key_and_if_unaltered() {
        let named = Encryption::Master { name: "key".to_owned(), context: "e30=".to_owned() };
        let under_named_key = ObjectKey::wrap_under_named_key([1; 32], &named, &[7; 32]);
        let keys = [Encryption::Server, named, Encryption::Customer]
            .map(|encryption| ObjectKey::new(&encryption, &[7; 32]));
        assert!(under_named_key.envelope.has_named_key() && !keys[1].envelope.has_named_key());
        for ObjectKey { envelope, .. } in keys.into_iter().chain([under_named_key]) {
            assert_eq!(Envelope::decode(envelope.bytes()).as_ref(), Some(&envelope));
            assert!(envelope.open(&[7; 32]).is_some() && envelope.open(&[8; 32]).is_none());
            for at in 0..envelope.bytes.len() {
                let mut altered = envelope.bytes.to_vec();
                altered[at] ^= 2;
                let opened = Envelope::decode(&altered.into()).and_then(|one| one.open(&[7; 32]));
                assert!(opened.is_none(), "byte {at}");
                assert_eq!(Envelope::decode(&envelope.bytes.slice(..at)), None);
            }
        }
    }
}
