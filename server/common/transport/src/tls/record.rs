//! Encrypts and decrypts single TLS records (RFC 8446 section 5; for TLS 1.2, RFC 5288 and RFC 7905).
//!
//! Invariant: every use of a key advances its sequence number, so no nonce is used twice.

use aws_lc_rs::aead as aws_lc;
use rustls::{ConnectionTrafficSecrets, ContentType, Error, InvalidMessage, PeerMisbehaved};
use smallvec::SmallVec;

const HEADER_BYTES: usize = 5;
const TAG_BYTES: usize = 16;
const NONCE_BYTES: usize = 12;
/// With AES-GCM, a record of TLS 1.2 carries the end of its nonce.
const EXPLICIT_NONCE_BYTES: usize = 8;
/// Records of both versions name TLS 1.2.
const VERSION: [u8; 2] = [3, 3];
pub(super) const PLAINTEXT_BYTES_MAX: usize = 16 << 10;
/// The longest record of any supported cipher, with its header.
pub(super) const RECORD_BYTES_MAX: usize = HEADER_BYTES + PLAINTEXT_BYTES_MAX + 256;

/// The length of the record at the start of `bytes`, once its header is there.
pub(super) fn first_record_bytes(bytes: &[u8]) -> Option<usize> {
    let [_, _, _, high, low] = *bytes.first_chunk::<HEADER_BYTES>()?;
    Some(HEADER_BYTES + usize::from(u16::from_be_bytes([high, low])))
}

/// The implementation of the ciphers.
#[derive(Clone, Copy, Debug)]
pub(super) enum Library {
    AwsLc,
    /// It works only in place, which costs a copy.
    Ring,
}

impl Library {
    /// Without AVX-512, AWS-LC's AES takes one block at a time. Zen 3 and Alder Lake can take two.
    pub(super) fn fastest() -> Self {
        #[cfg(target_arch = "x86_64")]
        let has_vaes_only =
            is_x86_feature_detected!("vaes") && !is_x86_feature_detected!("avx512f");
        #[cfg(not(target_arch = "x86_64"))]
        let has_vaes_only = false;
        if has_vaes_only { Self::Ring } else { Self::AwsLc }
    }
}

enum Cipher {
    AwsLc(aws_lc::LessSafeKey),
    Ring(Box<ring::aead::LessSafeKey>),
}

/// The key of one direction.
pub(super) struct TrafficKey {
    cipher: Cipher,
    iv: [u8; NONCE_BYTES],
    sequence: u64,
    is_tls13: bool,
    explicit_nonce_bytes: usize,
}

/// Where a record's content was decrypted to.
pub(super) enum Plaintext<'a> {
    InRecord(&'a [u8]),
    /// So many bytes at the start of the target.
    InTarget(usize),
}

impl Plaintext<'_> {
    pub(super) fn bytes<'a>(&'a self, target: &'a [u8]) -> &'a [u8] {
        match self {
            Self::InRecord(bytes) => bytes,
            Self::InTarget(length) => &target[..*length],
        }
    }

    fn truncated(self, length: usize) -> Self {
        match self {
            Self::InRecord(bytes) => Self::InRecord(&bytes[..length]),
            Self::InTarget(_) => Self::InTarget(length),
        }
    }
}

impl TrafficKey {
    pub(super) fn new(
        (sequence, secrets): (u64, ConnectionTrafficSecrets),
        is_tls13: bool,
        library: Library,
    ) -> Result<Self, Error> {
        use ConnectionTrafficSecrets::{Aes128Gcm, Aes256Gcm, Chacha20Poly1305};
        let is_gcm = !matches!(secrets, Chacha20Poly1305 { .. });
        let (key, iv, of_aws_lc, of_ring) = match secrets {
            Aes128Gcm { key, iv } => (key, iv, &aws_lc::AES_128_GCM, &ring::aead::AES_128_GCM),
            Aes256Gcm { key, iv } => (key, iv, &aws_lc::AES_256_GCM, &ring::aead::AES_256_GCM),
            Chacha20Poly1305 { key, iv } => {
                (key, iv, &aws_lc::CHACHA20_POLY1305, &ring::aead::CHACHA20_POLY1305)
            }
            _ => return Err(Error::General("unsupported cipher".to_owned())),
        };
        let cipher = match library {
            Library::AwsLc => aws_lc::UnboundKey::new(of_aws_lc, key.as_ref())
                .map(|key| Cipher::AwsLc(aws_lc::LessSafeKey::new(key)))
                .ok(),
            Library::Ring => ring::aead::UnboundKey::new(of_ring, key.as_ref())
                .map(|key| Cipher::Ring(Box::new(ring::aead::LessSafeKey::new(key))))
                .ok(),
        };
        Ok(Self {
            cipher: cipher.ok_or(Error::EncryptError)?,
            iv: iv.as_ref().try_into().map_err(|_| Error::EncryptError)?,
            sequence,
            is_tls13,
            explicit_nonce_bytes: if is_gcm && !is_tls13 { EXPLICIT_NONCE_BYTES } else { 0 },
        })
    }

    /// The number of records that this key has protected.
    pub(super) fn records(&self) -> u64 {
        self.sequence
    }

    /// The nonce and the associated data of the next record, which has `text_bytes` before its tag.
    fn next_record(
        &mut self,
        header: &[u8],
        text_bytes: usize,
    ) -> ([u8; NONCE_BYTES], SmallVec<u8, 16>) {
        let (sequence, mut nonce) = (self.sequence.to_be_bytes(), self.iv);
        self.sequence += 1;
        nonce[NONCE_BYTES - 8..].iter_mut().zip(sequence).for_each(|(byte, mask)| *byte ^= mask);
        let length = (text_bytes as u16).to_be_bytes();
        let parts: &[&[u8]] =
            if self.is_tls13 { &[header] } else { &[&sequence, &header[..3], &length] };
        (nonce, parts.iter().copied().flatten().copied().collect())
    }

    /// Writes the record that holds `pieces` to the start of `out`, and returns its length.
    pub(super) fn seal(&mut self, kind: ContentType, pieces: &[&[u8]], out: &mut [u8]) -> usize {
        let length: usize = pieces.iter().map(|piece| piece.len()).sum();
        assert!(length <= PLAINTEXT_BYTES_MAX, "a record of {length} bytes");
        // TLS 1.3 encrypts the content type, behind the content.
        let (outer_kind, suffix) = match self.is_tls13 {
            true => (ContentType::ApplicationData, &[u8::from(kind)][..]),
            false => (kind, &[][..]),
        };
        let text_bytes = length + suffix.len();
        let body_bytes = self.explicit_nonce_bytes + text_bytes + TAG_BYTES;
        let (header, body) = out[..HEADER_BYTES + body_bytes].split_at_mut(HEADER_BYTES);
        let [high, low] = (body_bytes as u16).to_be_bytes();
        header.copy_from_slice(&[outer_kind.into(), VERSION[0], VERSION[1], high, low]);
        let (nonce, associated) = self.next_record(header, text_bytes);
        let (explicit, sealed) = body.split_at_mut(self.explicit_nonce_bytes);
        explicit.copy_from_slice(&nonce[NONCE_BYTES - explicit.len()..]);
        self.cipher.seal(nonce, &associated, (pieces, suffix), sealed).expect("the lengths match");
        HEADER_BYTES + body_bytes
    }

    /// Decrypts a whole record: into `target` if that saves a copy, and otherwise in place. After an
    /// error, the content of `target` is arbitrary.
    pub(super) fn open<'a>(
        &mut self,
        record: &'a mut [u8],
        target: &mut [u8],
    ) -> Result<(ContentType, Plaintext<'a>), Error> {
        let (header, body) = record.split_at_mut(HEADER_BYTES);
        let overhead = self.explicit_nonce_bytes + TAG_BYTES;
        let text_bytes = body.len().checked_sub(overhead).ok_or(Error::DecryptError)?;
        if text_bytes > PLAINTEXT_BYTES_MAX + usize::from(self.is_tls13) {
            return Err(Error::PeerSentOversizedRecord);
        }
        // The header is authenticated, so its version needs no other check.
        let (mut nonce, associated) = self.next_record(header, text_bytes);
        let (explicit, sealed) = body.split_at_mut(self.explicit_nonce_bytes);
        nonce[NONCE_BYTES - explicit.len()..].copy_from_slice(explicit);
        let plain =
            self.cipher.open(nonce, &associated, sealed, target).ok_or(Error::DecryptError)?;
        if !self.is_tls13 {
            return Ok((header[0].into(), plain));
        }
        if ContentType::from(header[0]) != ContentType::ApplicationData {
            return Err(InvalidMessage::InvalidContentType.into());
        }
        // Zeros after the content type are padding.
        let bytes = plain.bytes(target);
        let end = bytes.iter().rposition(|byte| *byte != 0);
        let end = end.ok_or(PeerMisbehaved::IllegalTlsInnerPlaintext)?;
        Ok((bytes[end].into(), plain.truncated(end)))
    }
}

impl Cipher {
    /// Fills `out` with the ciphertext of `pieces` and `suffix`, and the tag.
    fn seal(
        &self,
        nonce: [u8; NONCE_BYTES],
        associated: &[u8],
        (pieces, suffix): (&[&[u8]], &[u8]),
        out: &mut [u8],
    ) -> Option<()> {
        if let (Self::AwsLc(key), [only]) = (self, pieces) {
            let (text, rest) = out.split_at_mut(only.len());
            let (nonce, associated) = ((&nonce).into(), aws_lc::Aad::from(associated));
            return key.seal_out_of_place_scatter(nonce, associated, only, text, suffix, rest).ok();
        }
        let (text, tag) = out.split_at_mut(out.len() - TAG_BYTES);
        pieces.iter().chain([&suffix]).fold(0, |at, piece| {
            text[at..at + piece.len()].copy_from_slice(piece);
            at + piece.len()
        });
        match self {
            Self::AwsLc(key) => {
                let (nonce, associated) = ((&nonce).into(), aws_lc::Aad::from(associated));
                let made = key.seal_in_place_separate_tag(nonce, associated, text).ok()?;
                tag.copy_from_slice(made.as_ref());
            }
            Self::Ring(key) => {
                let nonce = ring::aead::Nonce::assume_unique_for_key(nonce);
                let associated = ring::aead::Aad::from(associated);
                let made = key.seal_in_place_separate_tag(nonce, associated, text).ok()?;
                tag.copy_from_slice(made.as_ref());
            }
        }
        Some(())
    }

    /// `sealed` ends with its tag.
    fn open<'a>(
        &self,
        nonce: [u8; NONCE_BYTES],
        associated: &[u8],
        sealed: &'a mut [u8],
        target: &mut [u8],
    ) -> Option<Plaintext<'a>> {
        let key = match self {
            Self::AwsLc(key) => key,
            Self::Ring(key) => {
                let nonce = ring::aead::Nonce::assume_unique_for_key(nonce);
                let associated = ring::aead::Aad::from(associated);
                return Some(Plaintext::InRecord(
                    key.open_in_place(nonce, associated, sealed).ok()?,
                ));
            }
        };
        let (nonce, associated) = ((&nonce).into(), aws_lc::Aad::from(associated));
        let Some(target) = target.get_mut(..sealed.len() - TAG_BYTES) else {
            return Some(Plaintext::InRecord(key.open_in_place(nonce, associated, sealed).ok()?));
        };
        let (text, tag) = sealed.split_at(target.len());
        key.open_separate_gather(nonce, associated, text, tag, target).ok()?;
        Some(Plaintext::InTarget(target.len()))
    }
}
