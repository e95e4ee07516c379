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
    /// Of a composite checksum; otherwise 0. A copy keeps it, although the copy has only one part.
    pub part_count: u32,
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

/// The checksums up to the first that is malformed, which are those that MinIO returns.
pub(crate) fn parse(mut input: &[u8]) -> Vec<Checksum> {
    std::iter::from_fn(|| take(&mut input)).collect()
}

fn take(input: &mut &[u8]) -> Option<Checksum> {
    let flags = read_varint(input)?;
    let algorithm = flags & !(TRAILING | MULTIPART | WITH_PARTS | FULL_OBJECT);
    let kind = ChecksumKind::ALL.into_iter().find(|kind| kind.properties().1 == algorithm)?;
    let length = kind.properties().2;
    let value = input.split_off(..length)?.to_vec();
    let count = if flags & MULTIPART == 0 { 0 } else { u32::try_from(read_varint(input)?).ok()? };
    let listed = if flags & WITH_PARTS == 0 { 0 } else { count };
    let parts = (0..listed).map(|_| Some(input.split_off(..length)?.to_vec()));
    // S3 has no composite CRC64NVME.
    let is_composite =
        flags & (MULTIPART | FULL_OBJECT) == MULTIPART && kind != ChecksumKind::Crc64Nvme;
    let part_count = if is_composite { count } else { 0 };
    Some(Checksum { kind, value, is_composite, part_count, parts: parts.collect::<Option<_>>()? })
}

impl Checksum {
    /// The checksum of all bytes of a single PUT or part.
    pub fn whole(kind: ChecksumKind, value: Vec<u8>) -> Self {
        Self { kind, value, is_composite: false, part_count: 0, parts: Vec::new() }
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        let (multipart, count) = match (self.is_composite, self.parts.len() as u64) {
            (true, 0) => (MULTIPART, self.part_count.into()),
            (true, count) => (MULTIPART | WITH_PARTS, count),
            (false, 0) => (0, 0),
            (false, count) => (MULTIPART | WITH_PARTS | FULL_OBJECT, count),
        };
        write_varint(self.kind.properties().1 | multipart, out);
        out.extend(&self.value);
        if multipart != 0 {
            write_varint(count, out);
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
