//! Turns a range of stored bytes into the client's bytes: decrypts, then decompresses. No I/O.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::{Buf, Bytes};

use super::{Encoding, Part, s2};
use crate::dare::{self, PACKAGE_BYTES, PLAIN_BYTES};
use crate::error::damaged;
use crate::keys::hmac;
use crate::{Error, Result};

pub struct Decoder {
    is_compressed: bool,
    segments: VecDeque<Segment>,
    stored: Queue,
    compressed: Queue,
    /// The type and length of the S2 chunk whose header has been consumed.
    chunk: Option<(u8, usize)>,
    /// The client's bytes that are still to be returned.
    left: u64,
    failure: Option<Error>,
}

/// The remaining work on one part.
struct Segment {
    stored: u64,
    cipher: Option<dare::Stream>,
    skip_decrypted: u64,
    skip_plain: u64,
    plain: u64,
}

impl Segment {
    /// Both `plain` and the returned stored range are relative to the part.
    fn new(
        encoding: &Encoding,
        part: &Part,
        key: Option<&[u8; 32]>,
        plain: Range<u64>,
    ) -> (Range<u64>, Self) {
        let (mut decrypted, mut skip_plain) = (plain.clone(), 0);
        if encoding.is_compressed {
            let size = key.and(dare::plain_size(part.stored_size)).unwrap_or(part.stored_size);
            (decrypted, skip_plain) = (0..size, plain.start);
            let index = match key {
                _ if plain == (0..part.size) => None,
                Some(key) => dare::decrypt(&hmac(key, b"compression-index"), &part.index),
                None => Some(part.index.to_vec()),
            };
            let index = index.and_then(|index| s2::parse_index(&index, part.size, size));
            for (offset, compressed) in index.unwrap_or_default() {
                if (1..=plain.start).contains(&offset) {
                    (decrypted.start, skip_plain) = (compressed, plain.start - offset);
                } else if (plain.end..part.size).contains(&offset) {
                    decrypted.end = decrypted.end.min(compressed);
                }
            }
        }
        let (mut stored, mut cipher, mut skip_decrypted) = (decrypted.clone(), None, 0);
        if let Some(key) = key {
            let number = part.number.to_le_bytes();
            let key = if encoding.has_part_keys { hmac(key, &number) } else { *key };
            let (first, end) = (decrypted.start / PLAIN_BYTES, decrypted.end.div_ceil(PLAIN_BYTES));
            stored = first * PACKAGE_BYTES..part.stored_size.min(end * PACKAGE_BYTES);
            cipher = Some(dare::Stream::new(key, first, part.stored_size));
            skip_decrypted = decrypted.start % PLAIN_BYTES;
        }
        let (length, plain) = (stored.end - stored.start, plain.end - plain.start);
        (stored, Self { stored: length, cipher, skip_decrypted, skip_plain, plain })
    }

    /// The next decrypted bytes, or `None` if more input is needed.
    fn decrypt(&mut self, input: &mut Queue) -> Result<Option<Bytes>> {
        let bytes = match self.cipher {
            Some(_) => input.take_exactly(self.stored.min(PACKAGE_BYTES) as usize),
            None => input.take_up_to(self.stored),
        };
        let Some(mut bytes) = bytes else { return Ok(None) };
        self.stored -= bytes.len() as u64;
        if let Some(cipher) = &mut self.cipher {
            let plain = cipher.open(&bytes);
            bytes = plain.ok_or_else(|| damaged("encrypted data failed authentication"))?.into();
        }
        skip(&mut bytes, &mut self.skip_decrypted);
        Ok(Some(bytes))
    }
}

impl Decoder {
    pub(super) fn new(
        encoding: &Encoding,
        key: Option<&[u8; 32]>,
        plain: Range<u64>,
    ) -> (Range<u64>, Self) {
        let (mut segments, mut stored) = (VecDeque::new(), 0..0);
        let (mut plain_at, mut stored_at) = (0, 0);
        for part in &encoding.parts {
            if plain.is_empty() || plain_at >= plain.end {
                break;
            }
            if plain_at + part.size > plain.start {
                let end = part.size.min(plain.end - plain_at);
                let within = plain.start.saturating_sub(plain_at)..end;
                let (range, segment) = Segment::new(encoding, part, key, within);
                if segments.is_empty() {
                    stored.start = stored_at + range.start;
                }
                stored.end = stored_at + range.end;
                segments.push_back(segment);
            }
            plain_at += part.size;
            stored_at += part.stored_size;
        }
        let decoder = Self {
            is_compressed: encoding.is_compressed,
            segments,
            stored: Queue::default(),
            compressed: Queue::default(),
            chunk: None,
            left: plain.end.saturating_sub(plain.start),
            failure: None,
        };
        (stored, decoder)
    }

    pub fn push(&mut self, stored: Bytes) {
        if !self.is_done() {
            self.stored.push(stored);
        }
    }

    /// The next bytes, never empty. `None` if the decoder needs input or is done.
    pub fn pull(&mut self) -> Result<Option<Bytes>> {
        if let Some(error) = &self.failure {
            return Err(error.clone());
        }
        self.advance().inspect_err(|error| self.failure = Some(error.clone()))
    }

    pub fn is_done(&self) -> bool {
        self.left == 0
    }

    fn advance(&mut self) -> Result<Option<Bytes>> {
        let wrong_size = || damaged("a compressed part does not have its recorded size");
        while !self.is_done() {
            let block = self.decompress()?;
            let is_last = self.segments.len() == 1;
            let segment = self.segments.front_mut().ok_or_else(wrong_size)?;
            let mut bytes = match block {
                Some(block) => block,
                None if segment.stored == 0 => {
                    if segment.plain > 0 || self.chunk.is_some() || self.compressed.length > 0 {
                        return Err(wrong_size());
                    }
                    self.segments.pop_front();
                    continue;
                }
                None => match segment.decrypt(&mut self.stored)? {
                    None => break,
                    Some(bytes) if self.is_compressed => {
                        self.compressed.push(bytes);
                        continue;
                    }
                    Some(bytes) => bytes,
                },
            };
            skip(&mut bytes, &mut segment.skip_plain);
            if !is_last && bytes.len() as u64 > segment.plain {
                return Err(wrong_size());
            }
            bytes.truncate(segment.plain as usize);
            segment.plain -= bytes.len() as u64;
            self.left -= bytes.len() as u64;
            if !bytes.is_empty() {
                return Ok(Some(bytes));
            }
        }
        Ok(None)
    }

    /// The next S2 block, if all of its chunk has arrived.
    fn decompress(&mut self) -> Result<Option<Bytes>> {
        if self.chunk.is_none()
            && let Some(mut header) = self.compressed.take_exactly(4)
        {
            self.chunk = Some((header.get_u8(), header.get_uint_le(3) as usize));
        }
        let Some((kind, length)) = self.chunk else { return Ok(None) };
        let Some(content) = self.compressed.take_exactly(length) else { return Ok(None) };
        self.chunk = None;
        let block = s2::decode_chunk(kind, content);
        block.map(Some).ok_or_else(|| damaged("compressed data is corrupt"))
    }
}

fn skip(bytes: &mut Bytes, count: &mut u64) {
    let skipped = (*count).min(bytes.len() as u64);
    bytes.advance(skipped as usize);
    *count -= skipped;
}

/// Buffered input, which is copied only where a unit spans several buffers.
#[derive(Default)]
struct Queue {
    buffers: VecDeque<Bytes>,
    length: usize,
}

impl Queue {
    fn push(&mut self, bytes: Bytes) {
        self.length += bytes.len();
        self.buffers.push_back(bytes);
    }

    fn take_up_to(&mut self, limit: u64) -> Option<Bytes> {
        let first = self.buffers.front_mut()?;
        let is_longer = first.len() as u64 > limit;
        let bytes =
            if is_longer { first.split_to(limit as usize) } else { self.buffers.pop_front()? };
        self.length -= bytes.len();
        Some(bytes)
    }

    fn take_exactly(&mut self, length: usize) -> Option<Bytes> {
        if self.length < length {
            return None;
        }
        if self.buffers.front().is_some_and(|first| first.len() >= length) {
            return self.take_up_to(length as u64);
        }
        let mut joined = Vec::with_capacity(length);
        while joined.len() < length {
            joined.extend_from_slice(&self.take_up_to((length - joined.len()) as u64)?);
        }
        Some(joined.into())
    }
}
