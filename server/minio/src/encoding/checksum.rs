//! The S3 checksums that MinIO stores with a version.

use super::s2::read_varint;

const TRAILING: u64 = 1;
const MULTIPART: u64 = 64;
const WITH_PARTS: u64 = 128;
const FULL_OBJECT: u64 = 512;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChecksumKind {
    Crc32,
    Crc32c,
    Crc64Nvme,
    Sha1,
    Sha256,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checksum {
    pub kind: ChecksumKind,
    pub value: Vec<u8>,
    /// The value is the checksum of the parts' checksums.
    pub is_composite: bool,
    /// Empty if they were not stored.
    pub parts: Vec<Vec<u8>>,
}

impl ChecksumKind {
    const ALL: [Self; 5] = [Self::Crc32, Self::Crc32c, Self::Crc64Nvme, Self::Sha1, Self::Sha256];

    /// The name in S3, the flag in MinIO's metadata, and the length of a value.
    fn properties(self) -> (&'static str, u64, usize) {
        match self {
            Self::Sha256 => ("SHA256", 2, 32),
            Self::Sha1 => ("SHA1", 4, 20),
            Self::Crc32 => ("CRC32", 8, 4),
            Self::Crc32c => ("CRC32C", 16, 4),
            Self::Crc64Nvme => ("CRC64NVME", 256, 8),
        }
    }

    pub fn name(self) -> &'static str {
        self.properties().0
    }

    pub(crate) fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.name().eq_ignore_ascii_case(name))
    }
}

pub(crate) fn parse(mut input: &[u8]) -> Option<Vec<Checksum>> {
    let mut all = Vec::new();
    while !input.is_empty() {
        let flags = read_varint(&mut input)?;
        let algorithm = flags & !(TRAILING | MULTIPART | WITH_PARTS | FULL_OBJECT);
        let kind = ChecksumKind::ALL.into_iter().find(|kind| kind.properties().1 == algorithm)?;
        let length = kind.properties().2;
        let value = input.split_off(..length)?.to_vec();
        let count = if flags & MULTIPART == 0 { 0 } else { read_varint(&mut input)? };
        let listed = if flags & WITH_PARTS == 0 { 0 } else { count };
        let parts = (0..listed).map(|_| Some(input.split_off(..length)?.to_vec()));
        // S3 has no composite CRC64NVME.
        let is_composite =
            flags & (MULTIPART | FULL_OBJECT) == MULTIPART && kind != ChecksumKind::Crc64Nvme;
        all.push(Checksum { kind, value, is_composite, parts: parts.collect::<Option<_>>()? });
    }
    Some(all)
}

impl Checksum {
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        let multipart = match (self.is_composite, self.parts.is_empty()) {
            (true, _) => MULTIPART | WITH_PARTS,
            (false, false) => MULTIPART | WITH_PARTS | FULL_OBJECT,
            (false, true) => 0,
        };
        write_varint(self.kind.properties().1 | multipart, out);
        out.extend(&self.value);
        if multipart != 0 {
            write_varint(self.parts.len() as u64, out);
            out.extend(self.parts.iter().flatten());
        }
    }
}

pub(crate) fn write_varint(mut value: u64, out: &mut Vec<u8>) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}
