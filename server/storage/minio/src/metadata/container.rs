//! The container format of `xl.meta`, versions 1.0 to 1.3: its checksum, its list of versions and
//! its inline data.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use rmp::decode::{read_bin_len, read_int, read_map_len, read_str_len};
use xxhash_rust::xxh64::xxh64;

use super::{Record, body, json};
use crate::error::damaged;
use crate::msgpack::{self, Access, read_bin};
use crate::{Error, Result};

const CHECKSUM_BYTES: u64 = 5;
/// Enough for the name and the length that precede an inline shard.
pub(crate) const INLINE_HEADER_BYTES: u64 = 64;
/// The start of a body, which has the version id and the data directory.
const BODY_START_BYTES: usize = 64;

/// The minor version, and the bytes after it.
fn open(bytes: &[u8]) -> Result<(u8, &[u8])> {
    match bytes.strip_prefix(b"XL2 ").and_then(<[u8]>::split_first_chunk) {
        Some((b"1   ", rest)) => Ok((0, rest)),
        Some(([1, 0, minor @ 0..=3, 0], rest)) => Ok((*minor, rest)),
        Some((&[a, b, c, d], _)) => {
            let (major, minor) = (u16::from_le_bytes([a, b]), u16::from_le_bytes([c, d]));
            Err(Error::Unsupported(format!("xl.meta has version {major}.{minor}")))
        }
        None => Err(malformed()),
    }
}

fn malformed() -> Error {
    damaged("xl.meta is truncated or malformed")
}

/// How many of a file's `size` bytes precede its inline data, judging by its first bytes.
pub(crate) fn metadata_length(start: &[u8], size: u64) -> u64 {
    let Ok((minor @ 1.., mut rest)) = open(start) else { return size };
    let Ok(length) = read_bin_len(&mut rest) else { return size };
    let checksum = if minor >= 2 { CHECKSUM_BYTES } else { 0 };
    size.min((start.len() - rest.len()) as u64 + u64::from(length) + checksum)
}

/// Locates a version's inline shard. `read` gets ascending offsets of at most `size`, and returns
/// at least [`INLINE_HEADER_BYTES`] from there, or the rest of the file.
pub(crate) fn find_inline(
    name: &str,
    size: u64,
    mut read: impl FnMut(u64) -> Option<Bytes>,
) -> Option<Range<u64>> {
    let mut at = metadata_length(&read(0)?, size);
    let bytes = read(at)?;
    let mut rest = bytes.strip_prefix(&[1])?;
    let count = read_map_len(&mut rest).ok()?;
    at += (bytes.len() - rest.len()) as u64;
    for _ in 0..count {
        let bytes = read(at)?;
        let mut rest = &bytes[..];
        let length = read_str_len(&mut rest).ok()?;
        let found = rest.split_off(..length as usize)?;
        let length = read_bin_len(&mut rest).ok()?;
        let start = at + (bytes.len() - rest.len()) as u64;
        at = Some(start + u64::from(length)).filter(|end| *end <= size)?;
        if found == name.as_bytes() {
            return Some(start..at);
        }
    }
    None
}

fn signature_in(header: &[u8]) -> Option<[u8; 4]> {
    msgpack::parse(header)?.items()?.get(2)?.bytes()?.try_into().ok()
}

/// Decodes the copies of one key's metadata. A version is decoded only once for all drives that
/// agree on its header, which includes a hash of the body.
#[derive(Default)]
pub(crate) struct Parser {
    known: BTreeMap<(Bytes, Bytes, usize), Arc<Record>>,
}

impl Parser {
    pub(crate) fn parse(&mut self, file: &Bytes) -> Result<Vec<Arc<Record>>> {
        if file.starts_with(b"{") {
            return Ok(vec![Arc::new(json::xl_json(file)?)]);
        }
        let (minor, mut rest) = open(file)?;
        let content = if minor == 0 { rest } else { read_bin(&mut rest).ok_or_else(malformed)? };
        if minor >= 2 && read_int(&mut rest).ok() != Some(xxh64(content, 0) as u32) {
            return Err(damaged("xl.meta has a wrong checksum"));
        }
        if minor == 3 {
            return self.parse_index(file, content);
        }
        let map = msgpack::parse(content).ok_or_else(malformed)?;
        // These files may lack a checksum, so a damaged name must not read as "no versions".
        let mut members = map.members().unwrap_or_default().iter();
        let bodies = members.find(|(name, _)| name.text() == Some("Versions"));
        let bodies = bodies.and_then(|(_, bodies)| bodies.items()).ok_or_else(malformed)?;
        // These formats append each new version.
        bodies.iter().rev().map(|value| body::parse(value).map(Arc::new)).collect()
    }

    fn parse_index(&mut self, file: &Bytes, mut index: &[u8]) -> Result<Vec<Arc<Record>>> {
        let mut number = || read_int::<u64, _>(&mut index).map_err(|_| malformed());
        let (header_version, meta_version, count) = (number()?, number()?, number()?);
        if header_version > 3 || meta_version > 3 {
            return Err(Error::Unsupported(format!(
                "xl.meta has header version {header_version} and metadata version {meta_version}"
            )));
        }
        let next = |_| {
            let header = read_bin(&mut index).ok_or_else(malformed)?;
            let body = read_bin(&mut index).ok_or_else(malformed)?;
            let start = body.get(..BODY_START_BYTES).filter(|_| header_version >= 2);
            let key = (file.slice_ref(header), file.slice_ref(start.unwrap_or(body)), body.len());
            if let Some(record) = self.known.get(&key) {
                return Ok(record.clone());
            }
            let record = body::parse(&msgpack::parse(body).ok_or_else(malformed)?)?;
            let signature = signature_in(header).unwrap_or_default();
            let record = Arc::new(Record { signature, ..record });
            self.known.insert(key, record.clone());
            Ok(record)
        };
        (0..count).map(next).collect()
    }
}
