//! Computes checksums, and finds the one that a response offers for its whole object.

use std::io::{self, Read};

use basalt_s3_client::Answer;
use base64::prelude::{BASE64_STANDARD, Engine};
use crc_fast::CrcAlgorithm;
use md5::{Digest, Md5};

use crate::error::{Error, Result};
use crate::location::Location;

pub(super) const CRC64_HEADER: &str = "x-amz-checksum-crc64nvme";
const CRC_HEADERS: [(&str, CrcAlgorithm); 3] = [
    (CRC64_HEADER, CrcAlgorithm::Crc64Nvme),
    ("x-amz-checksum-crc32c", CrcAlgorithm::Crc32Iscsi),
    ("x-amz-checksum-crc32", CrcAlgorithm::Crc32IsoHdlc),
];

/// The CRC of some bytes, which can be combined with that of the next ones.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Crc {
    pub(super) value: u64,
    pub(super) bytes: u64,
}

impl Crc {
    pub(super) fn of(digest: &crc_fast::Digest) -> Self {
        Self { value: digest.finalize(), bytes: digest.get_amount() }
    }

    pub(super) fn combine(algorithm: CrcAlgorithm, parts: impl Iterator<Item = Self>) -> u64 {
        parts
            .fold(0, |all, part| crc_fast::checksum_combine(algorithm, all, part.value, part.bytes))
    }
}

pub(super) fn crc64_base64(value: u64) -> String {
    BASE64_STANDARD.encode(value.to_be_bytes())
}

/// The expected checksum of a whole object.
#[derive(Clone)]
pub(crate) enum Expected {
    Crc(CrcAlgorithm, u64),
    Md5(String),
}

impl Expected {
    /// `None` for a multipart or encrypted object without a CRC of all its bytes.
    pub(super) fn of(answer: &Answer) -> Option<Self> {
        Self::all_of(answer).into_iter().next()
    }

    /// The fastest to compute comes first.
    pub(crate) fn all_of(answer: &Answer) -> Vec<Self> {
        let crc = CRC_HEADERS.into_iter().find_map(|(header, algorithm)| {
            // A checksum of the parts' checksums ends with their number, and is not valid Base64.
            let bytes = BASE64_STANDARD.decode(answer.header(header)?).ok()?;
            Some(Self::Crc(
                algorithm,
                bytes.iter().fold(0, |all, byte| all << 8 | u64::from(*byte)),
            ))
        });
        let etag = answer.etag.trim_matches('"');
        let has_md5 = is_md5(etag) && !is_encrypted(answer);
        let is_composite = answer.header("x-amz-checksum-type") == Some("COMPOSITE");
        let md5 = has_md5.then(|| Self::Md5(etag.to_owned()));
        crc.filter(|_| !is_composite).into_iter().chain(md5).collect()
    }

    pub(crate) fn of_file(file: impl Read) -> io::Result<Self> {
        let mut digest = crc_fast::Digest::new(CrcAlgorithm::Crc64Nvme);
        for_each_piece(buffered(file), |piece| digest.update(piece))?;
        Ok(Self::Crc(CrcAlgorithm::Crc64Nvme, digest.finalize()))
    }

    /// `None` if the algorithms differ.
    pub(crate) fn equals(&self, other: &Self) -> Option<bool> {
        match (self, other) {
            (Self::Crc(kind, one), Self::Crc(other_kind, other)) => {
                (kind == other_kind).then_some(one == other)
            }
            (Self::Md5(one), Self::Md5(other)) => Some(one == other),
            _ => None,
        }
    }

    pub(crate) fn matches(self, file: impl Read) -> io::Result<bool> {
        let mut verifier = self.verifier();
        for_each_piece(buffered(file), |piece| verifier.update(piece))?;
        Ok(verifier.finish().is_ok())
    }

    /// Reads all of `object`.
    pub(crate) fn matches_object(self, object: &Location) -> Result<bool> {
        let mut verifier = self.verifier();
        super::read(object, None, super::Range::All, &mut |piece| {
            verifier.update(piece);
            Ok(())
        })?;
        Ok(verifier.finish().is_ok())
    }

    pub(super) fn verifier(self) -> Verifier {
        match self {
            Self::Crc(algorithm, value) => {
                Verifier::Crc(Box::new(crc_fast::Digest::new(algorithm)), value)
            }
            Self::Md5(hex) => Verifier::Md5(Md5::new(), hex),
        }
    }
}

pub(super) enum Verifier {
    Crc(Box<crc_fast::Digest>, u64),
    Md5(Md5, String),
}

impl Verifier {
    pub(super) fn update(&mut self, bytes: &[u8]) {
        match self {
            Self::Crc(digest, _) => digest.update(bytes),
            Self::Md5(digest, _) => digest.update(bytes),
        }
    }

    pub(super) fn finish(self) -> Result<()> {
        check(match self {
            Self::Crc(digest, value) => digest.finalize() == value,
            Self::Md5(digest, expected) => hex(&digest.finalize()) == expected,
        })
    }
}

pub(super) fn check(is_match: bool) -> Result<()> {
    let remedy = "run the command again. If it fails again, the stored object is damaged";
    let mismatch = || Error::new("the received bytes do not match the object's checksum", remedy);
    is_match.then_some(()).ok_or_else(mismatch)
}

pub(crate) fn is_encrypted(answer: &Answer) -> bool {
    answer.headers().any(|(name, _)| name.to_ascii_lowercase().contains("server-side-encryption"))
}

/// Whether `etag` has the form of an MD5.
pub(crate) fn is_md5(etag: &str) -> bool {
    etag.len() == 32 && etag.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

/// Most files that are compared are small, and so is the buffer.
fn buffered(file: impl Read) -> impl io::BufRead {
    io::BufReader::with_capacity(64 << 10, file)
}

pub(super) fn for_each_piece(
    mut reader: impl io::BufRead,
    mut take: impl FnMut(&[u8]),
) -> io::Result<()> {
    loop {
        let piece = reader.fill_buf()?;
        if piece.is_empty() {
            return Ok(());
        }
        let length = piece.len();
        take(piece);
        reader.consume(length);
    }
}

pub(super) fn hex(bytes: &[u8]) -> String {
    let mut text = String::new();
    basalt_encoding::hex::hex_into(bytes, &mut text);
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_crcs_of_parts_combine_to_that_of_the_whole() {
        for (_, algorithm) in CRC_HEADERS {
            let crc = |part: &[u8]| Crc {
                value: crc_fast::checksum(algorithm, part),
                bytes: part.len() as u64,
            };
            let parts = b"123456789".chunks(4).map(crc);
            assert_eq!(Crc::combine(algorithm, parts), crc(b"123456789").value);
        }
    }

    #[test]
    fn only_a_checksum_of_the_whole_plaintext_is_expected() {
        let verdict = |etag: &str, headers: &str| {
            let (head, etag) = (format!("HTTP/1.1 200 OK\r\n{headers}"), etag.to_owned());
            let mut verifier =
                Expected::of(&Answer { head, etag, ..Answer::default() })?.verifier();
            verifier.update(b"123456789");
            Some(verifier.finish().is_ok())
        };
        let (md5, other) = ("25f9e794323b453885f5181f1b624d0b", &"0".repeat(32));
        assert_eq!([md5, other].map(|etag| verdict(etag, "")), [Some(true), Some(false)]);
        assert_eq!(verdict(other, "X-Amz-Checksum-Crc32: y/Q5Jg=="), Some(true));
        assert_eq!(verdict(other, "X-Amz-Server-Side-Encryption: aws:kms"), None);
        assert_eq!(verdict("ab-2", "x-amz-checksum-crc32: AAAAAA==-2"), None);
    }
}
