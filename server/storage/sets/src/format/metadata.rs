//! The encoding of headers, tags and checksums in `Record::metadata` and `Record::checksums`. See
//! `docs/internals/object-format.md`, "Object metadata".
//!
//! Metadata is a list of pairs: name length (u16), value length (u16), name, value; little-endian.
//! A pair is a header, a tag (its name starts with `tag:`, which no header name can), or the
//! replication status. The status is decoded into its response header, but no header is ever stored
//! as a status. A legal hold that is explicitly off is stored as its header.
//!
//! Each checksum is: algorithm (u8), composite (u8, 0 or 1), then the value, whose length depends
//! on the algorithm. The byte 255 ends the list and is followed by the part table or, if the ETag has
//! no parts, by the number of parts (u32) of a composite checksum. A leading 254 means that the
//! checksums are encrypted with the object's key.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::api::{Algorithm, Checksum, ListedObject, Metadata, Tags};
use crate::encryption::envelope::ObjectKey;
use crate::error::{Error, Result};

const TAG_PREFIX: &str = "tag:";
/// The status follows.
const TARGETS_PREFIX: &str = "replication:";
pub(super) const STATUS: &str = "x-amz-replication-status";
/// In the place of an algorithm: the part table follows.
const PARTS_FOLLOW: u8 = 255;
/// In the place of the first algorithm. Earlier releases read it as no checksums.
const ENCRYPTED: u8 = 254;
/// Marks a legal hold that was set to off. Earlier releases refuse a record with an unknown flag, and send this pair
/// as the header that it is.
pub const HOLD_OFF: (&str, &str) = ("x-amz-object-lock-legal-hold", "OFF");
/// The pairs of headers and tags together: the rest of a record is for parts, checksums and the replication status.
pub const PAIRS_BYTES_MAX: usize = 13_648;
/// What a tag takes beside its key and value. A header takes less.
pub const PAIR_OVERHEAD_BYTES: usize = 4 + TAG_PREFIX.len();

/// Fails unless the headers and tags in encoded `metadata` fit into a record.
pub fn check_length(metadata: &Bytes) -> Result<()> {
    if metadata.len() <= PAIRS_BYTES_MAX {
        return Ok(());
    }
    match with_replication(metadata.clone(), None).len() {
        ..=PAIRS_BYTES_MAX => Ok(()),
        bytes => Err(Error::TagsTooLarge { bytes, bytes_max: PAIRS_BYTES_MAX }),
    }
}

pub fn encode_metadata(metadata: &Metadata, tags: &Tags) -> Bytes {
    let mut out = BytesMut::new();
    for (name, value) in metadata.iter().filter(|(name, _)| name != STATUS) {
        assert!(!name.contains(':'), "a header's name has no colon");
        put_pair("", name, value, &mut out);
    }
    for (key, value) in tags {
        put_pair(TAG_PREFIX, key, value, &mut out);
    }
    out.freeze()
}

fn put_pair(prefix: &str, name: &str, value: &str, out: &mut BytesMut) {
    out.put_u16_le(u16::try_from(prefix.len() + name.len()).expect("names are short"));
    out.put_u16_le(u16::try_from(value.len()).expect("values are limited"));
    out.put_slice(prefix.as_bytes());
    out.put_slice(name.as_bytes());
    out.put_slice(value.as_bytes());
}

/// What [`encode_metadata`] wrote, without [`HOLD_OFF`]; `None` if the bytes are anything else.
pub fn decode_metadata(bytes: Bytes) -> Option<(Metadata, Tags)> {
    decode_with_hold(bytes).map(|(metadata, tags, _)| (metadata, tags))
}

/// As [`decode_metadata`], and whether the legal hold was set to off.
pub fn decode_with_hold(bytes: Bytes) -> Option<(Metadata, Tags, bool)> {
    let (mut metadata, mut tags, mut is_hold_off) = (Metadata::new(), Tags::new(), false);
    for (name, value) in decode_pairs(bytes)? {
        match name.strip_prefix(TAG_PREFIX) {
            Some(key) => tags.push((key.to_owned(), value)),
            None if name == HOLD_OFF.0 => is_hold_off = true,
            None if name == TARGETS_PREFIX => {}
            None => metadata.push(match name.strip_prefix(TARGETS_PREFIX) {
                Some(status) => (STATUS.to_owned(), status.to_owned()),
                None => (name, value),
            }),
        }
    }
    Some((metadata, tags, is_hold_off))
}

/// A version's replication status, and its per-target entries.
pub(crate) fn replication_in(metadata: Bytes) -> Option<(String, String)> {
    let mut rest = &metadata[..];
    loop {
        let (name, value) = take_pair(&mut rest)?;
        if let Some(status) = name.strip_prefix(TARGETS_PREFIX) {
            return Some((status.to_owned(), value.to_owned()));
        }
    }
}

/// The same metadata with that replication status, or with none.
pub(crate) fn with_replication(metadata: Bytes, replication_state: Option<(&str, &str)>) -> Bytes {
    let replication_state =
        replication_state.map(|(status, words)| (TARGETS_PREFIX, status, words));
    replaced(metadata, TARGETS_PREFIX, replication_state)
}

/// The same metadata with these tags in place of its own.
pub fn with_tags(metadata: Bytes, tags: &Tags) -> Result<Bytes> {
    let tags = tags.iter().map(|(key, value)| (TAG_PREFIX, key.as_str(), value.as_str()));
    let metadata = replaced(metadata, TAG_PREFIX, tags);
    check_length(&metadata).map(|()| metadata)
}

/// The same metadata after the legal hold was set. A hold can be lifted even if the mark does not fit.
pub fn with_hold(metadata: Bytes, is_held: bool) -> Bytes {
    let mark = (!is_held).then_some(("", HOLD_OFF.0, HOLD_OFF.1));
    let marked = replaced(metadata.clone(), HOLD_OFF.0, mark);
    if is_held || check_length(&marked).is_ok() { marked } else { metadata }
}

/// Adds each of the `headers` that the metadata lacks and has room for.
pub fn with_missing_headers<'a>(
    mut metadata: Bytes,
    headers: impl Iterator<Item = &'a (String, String)>,
) -> Bytes {
    let Some(pairs) = decode_pairs(metadata.clone()) else { return metadata };
    for (name, value) in headers.filter(|(name, _)| pairs.iter().all(|pair| pair.0 != *name)) {
        let mut out = BytesMut::from(&metadata[..]);
        put_pair("", name, value, &mut out);
        metadata = Some(out.freeze()).filter(|it| check_length(it).is_ok()).unwrap_or(metadata);
    }
    metadata
}

/// Replaces the pairs whose names begin with `beginning` by `new`: prefix, name and value.
fn replaced<'a>(
    metadata: Bytes,
    beginning: &str,
    new: impl IntoIterator<Item = (&'a str, &'a str, &'a str)>,
) -> Bytes {
    let Some(pairs) = decode_pairs(metadata.clone()) else { return metadata };
    let mut out = BytesMut::new();
    for (name, value) in pairs.iter().filter(|(name, _)| !name.starts_with(beginning)) {
        put_pair("", name, value, &mut out);
    }
    for (prefix, name, value) in new {
        put_pair(prefix, name, value, &mut out);
    }
    out.freeze()
}

/// `None` if the bytes are not pairs.
fn decode_pairs(bytes: Bytes) -> Option<Vec<(String, String)>> {
    let (mut pairs, mut rest) = (Vec::new(), &bytes[..]);
    while !rest.is_empty() {
        let (name, value) = take_pair(&mut rest)?;
        pairs.push((name.to_owned(), value.to_owned()));
    }
    Some(pairs)
}

fn take_pair<'a>(bytes: &mut &'a [u8]) -> Option<(&'a str, &'a str)> {
    let (name, value) = (bytes.try_get_u16_le().ok()?, bytes.try_get_u16_le().ok()?);
    let mut take = |length| str::from_utf8(bytes.split_off(..usize::from(length))?).ok();
    Some((take(name)?, take(value)?))
}

/// The checksums of a whole object as its record holds them. Under a customer's key they are encrypted: the checksum
/// of a few bytes is as good as the bytes.
pub fn stored_checksums(checksums: &[Checksum], key: Option<&ObjectKey>) -> Bytes {
    let encoded = encode_checksums(checksums);
    match key.filter(|key| key.envelope.is_of_customer()) {
        Some(key) => [&[ENCRYPTED][..], &key.encrypt_checksums(&encoded)].concat().into(),
        None => encoded,
    }
}

/// What [`stored_checksums`] wrote. `key` is called only for encrypted checksums.
pub fn read_checksums(
    stored: Bytes,
    key: impl FnOnce() -> Option<ObjectKey>,
) -> Option<Vec<Checksum>> {
    match stored.split_first() {
        Some((&ENCRYPTED, encrypted)) => decode_checksums(key()?.decrypt_checksums(encrypted)?),
        _ => decode_checksums(stored),
    }
}

/// Encoded checksums, then the part table of an object in parts.
pub fn encode_checksums_and_parts(checksums: Bytes, parts: &Bytes) -> Bytes {
    let mut out = BytesMut::from(checksums);
    out.put_u8(PARTS_FOLLOW);
    out.put_slice(parts);
    out.freeze()
}

/// Encoded checksums of MinIO's copy of a multipart object, then the number of parts that a
/// composite one covers, and the checksums of the source's part if it had only one.
pub fn with_source_parts(checksums: Bytes, count: u32, only_part: &[Checksum]) -> Bytes {
    let rest = [&count.to_le_bytes()[..], &encode_checksums(only_part)].concat();
    encode_checksums_and_parts(checksums, &rest.into())
}

/// The inverse of [`with_source_parts`].
pub fn source_parts_in(checksums: Bytes) -> Option<(u32, Vec<Checksum>)> {
    let mut rest = parts_in(checksums)?;
    Some((rest.try_get_u32_le().ok()?, decode_checksums(rest)?))
}

/// The part table behind the checksums; `None` if there is none.
pub fn parts_in(mut checksums: Bytes) -> Option<Bytes> {
    loop {
        match take_checksum(&mut checksums)? {
            Some(_) => {}
            None => return Some(checksums),
        }
    }
}

pub fn encode_checksums(checksums: &[Checksum]) -> Bytes {
    let mut out = BytesMut::new();
    for checksum in checksums {
        assert_eq!(checksum.value.len(), checksum.algorithm.length_bytes());
        out.put_u8(checksum.algorithm as u8);
        out.put_u8(u8::from(checksum.composite));
        out.put_slice(&checksum.value);
    }
    out.freeze()
}

/// What [`encode_checksums`] wrote; `None` if the bytes are anything else.
pub fn decode_checksums(mut bytes: Bytes) -> Option<Vec<Checksum>> {
    let mut checksums = Vec::new();
    while bytes.has_remaining() {
        match take_checksum(&mut bytes)? {
            Some(checksum) => checksums.push(checksum),
            None => break,
        }
    }
    Some(checksums)
}

/// The next checksum; `Some(None)` where the part table begins, `None` if neither is there.
fn take_checksum(bytes: &mut Bytes) -> Option<Option<Checksum>> {
    let number = bytes.try_get_u8().ok()?;
    if number == PARTS_FOLLOW {
        return Some(None);
    }
    let algorithm = Algorithm::ALL.into_iter().find(|known| *known as u8 == number)?;
    let composite = match bytes.try_get_u8().ok()? {
        0 => false,
        1 => true,
        _ => return None,
    };
    if bytes.remaining() < algorithm.length_bytes() {
        return None;
    }
    let value = bytes.split_to(algorithm.length_bytes()).to_vec();
    Some(Some(Checksum { algorithm, value, composite }))
}

impl ListedObject {
    /// `None` if no legal hold was ever set.
    pub fn legal_hold(&self) -> Option<bool> {
        let is_off = decode_with_hold(self.kept.clone()).is_some_and(|(.., is_off)| is_off);
        (self.protection.is_held || is_off).then_some(self.protection.is_held)
    }

    pub fn attributes(&self) -> (Metadata, Tags) {
        decode_metadata(self.kept.clone()).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_and_checksums_survive_encoding_and_decoding() {
        let metadata = vec![
            ("content-type".to_owned(), "text/plain".to_owned()),
            ("x-amz-meta-empty".to_owned(), String::new()),
        ];
        let tags = vec![("a:b".to_owned(), "c".to_owned()), ("".to_owned(), "é".to_owned())];
        let decoded = decode_metadata(encode_metadata(&metadata, &tags));
        assert_eq!(decoded, Some((metadata, tags)));
        let checksums: Vec<_> = Algorithm::ALL
            .into_iter()
            .map(|algorithm| Checksum {
                algorithm,
                value: vec![7; algorithm.length_bytes()],
                composite: algorithm == Algorithm::Sha1,
            })
            .collect();
        assert_eq!(decode_checksums(encode_checksums(&checksums)), Some(checksums.clone()));
        assert_eq!(parts_in(encode_checksums(&checksums)), None);
        let parts = Bytes::from_static(b"table");
        let both = encode_checksums_and_parts(encode_checksums(&checksums), &parts);
        assert_eq!(decode_checksums(both.clone()), Some(checksums));
        assert_eq!(parts_in(both), Some(parts));
    }

    #[test]
    fn checksums_under_a_customer_key_are_encrypted() {
        let new_key =
            || ObjectKey::new(&crate::encryption::envelope::Encryption::Customer, &[1; 32]);
        let key = new_key();
        let checksums =
            [Checksum { algorithm: Algorithm::Sha1, value: vec![7; 20], composite: false }];
        let stored = stored_checksums(&checksums, Some(&key));
        assert!(!stored.windows(20).any(|there| there == [7; 20]));
        // As earlier releases read them.
        assert_eq!((decode_checksums(stored.clone()), parts_in(stored.clone())), (None, None));
        assert_eq!(read_checksums(stored.clone(), || Some(new_key())), None);
        assert_eq!(read_checksums(stored, || Some(key)).unwrap(), checksums);
    }

    #[test]
    fn truncated_metadata_and_checksums_are_refused() {
        let bytes = encode_metadata(&vec![("a".to_owned(), "bc".to_owned())], &Vec::new());
        for length in 1..bytes.len() {
            assert_eq!(decode_metadata(bytes.slice(..length)), None);
        }
        let sums = encode_checksums(&[Checksum {
            algorithm: Algorithm::Crc32,
            value: vec![1; 4],
            composite: false,
        }]);
        for length in 1..sums.len() {
            assert_eq!(decode_checksums(sums.slice(..length)), None);
        }
    }
}
