//! The format of an encrypted payload: chunks of 64 KiB of plaintext (the last may be shorter),
//! each stored as nonce, AES-256-GCM ciphertext and tag. A range read needs only the chunks that it
//! overlaps.
//!
//! Invariants: a nonce is a random per-payload number plus the chunk index, so no nonce is reused
//! even if a part is uploaded twice. The tag covers the part number, the chunk index and whether
//! the chunk is the last.

use std::collections::VecDeque;
use std::rc::Rc;

use aws_lc_rs::aead::{Aad, LessSafeKey, NONCE_LEN, Nonce};
use bytes::{BufMut, Bytes, BytesMut};

use crate::error::EncryptionError;
use crate::span::Span;
use crate::wrapping::random;

pub(crate) const TAG_BYTES: usize = 16;
pub(crate) const PLAIN_BYTES: u64 = 64 << 10;
const FRAME_BYTES: u64 = (NONCE_LEN + TAG_BYTES) as u64;

/// How long the payload of so many bytes is.
pub(crate) fn stored_bytes(plain: u64) -> u64 {
    plain + plain.div_ceil(PLAIN_BYTES) * FRAME_BYTES
}

/// One encrypted payload.
#[derive(Clone, Copy)]
pub struct EncryptedChunks {
    part: u16,
    pub plain_bytes: u64,
}

impl EncryptedChunks {
    /// Those of a payload of so many bytes; `None` where nothing that is encrypted has that length.
    pub(crate) fn of(part: u16, bytes: u64) -> Option<Self> {
        let plain_bytes =
            bytes.checked_sub(bytes.div_ceil(PLAIN_BYTES + FRAME_BYTES) * FRAME_BYTES)?;
        (stored_bytes(plain_bytes) == bytes).then_some(Self { part, plain_bytes })
    }

    /// Of something that is no part.
    pub(crate) fn holding(plain_bytes: u64) -> Self {
        Self { part: 0, plain_bytes }
    }

    /// Where the chunks stand that hold these bytes.
    fn stored(self, span: Span) -> Span {
        let start = span.start / PLAIN_BYTES * PLAIN_BYTES;
        let end = span.end.next_multiple_of(PLAIN_BYTES).min(self.plain_bytes);
        Span { start: stored_bytes(start), end: stored_bytes(end) }
    }

    /// What the chunk of that number holds.
    fn span(self, number: u64) -> Span {
        let start = number * PLAIN_BYTES;
        Span { start, end: (start + PLAIN_BYTES).min(self.plain_bytes) }
    }

    /// Before a chunk is opened it is this long.
    fn chunk_bytes(self, number: u64) -> usize {
        let Span { start, end } = self.span(number);
        (end - start + FRAME_BYTES) as usize
    }

    fn covered(self, number: u64) -> Aad<[u8; 11]> {
        let mut covered = [0; 11];
        let mut out = &mut covered[..];
        out.put_u16_le(self.part);
        out.put_u64_le(number);
        out.put_u8(u8::from(self.span(number).end == self.plain_bytes));
        Aad::from(covered)
    }
}

/// The nonce of a chunk from that of the first, and the other way round.
fn with_number(mut nonce: [u8; NONCE_LEN], number: u64) -> [u8; NONCE_LEN] {
    nonce.iter_mut().zip(number.to_le_bytes()).for_each(|(byte, added)| *byte ^= added);
    nonce
}

/// Moves bytes from `pending` to `chunk` until that has `length`. Returns whether it has.
fn gather(chunk: &mut BytesMut, pending: &mut Bytes, length: usize) -> bool {
    let taken = pending.split_to(pending.len().min(length - chunk.len()));
    chunk.extend_from_slice(&taken);
    chunk.len() == length
}

/// Encrypts one payload into chunks.
pub struct ChunkEncryptor {
    chunks: EncryptedChunks,
    first_nonce: [u8; NONCE_LEN],
    number: u64,
    chunk: BytesMut,
}

impl ChunkEncryptor {
    pub(crate) fn new(chunks: EncryptedChunks) -> Self {
        Self { chunks, first_nonce: random(), number: 0, chunk: BytesMut::new() }
    }

    /// For a key that encrypts only these bytes: encrypting them again yields the same chunks.
    pub fn repeatable(chunks: EncryptedChunks) -> Self {
        Self { first_nonce: [0; NONCE_LEN], ..Self::new(chunks) }
    }

    /// Sets the true length of the plaintext, before its last bytes are given.
    pub(crate) fn shorten(&mut self, plain_bytes: u64) {
        let given = self.number * PLAIN_BYTES + self.chunk.len().saturating_sub(NONCE_LEN) as u64;
        assert!(given < plain_bytes && plain_bytes <= self.chunks.plain_bytes);
        self.chunks.plain_bytes = plain_bytes;
    }

    pub(crate) fn is_done(&self) -> bool {
        self.number * PLAIN_BYTES >= self.chunks.plain_bytes
    }

    /// Takes of `pending` what the next chunk lacks, and answers that if it is whole.
    pub fn next(&mut self, cipher: &LessSafeKey, pending: &mut Bytes) -> Option<Bytes> {
        let length = self.chunks.chunk_bytes(self.number);
        let nonce = with_number(self.first_nonce, self.number);
        if self.chunk.is_empty() {
            self.chunk = BytesMut::with_capacity(length);
            self.chunk.put_slice(&nonce);
        }
        if !gather(&mut self.chunk, pending, length - TAG_BYTES) {
            return None;
        }
        let mut chunk = std::mem::take(&mut self.chunk);
        let (nonce, covered) =
            (Nonce::assume_unique_for_key(nonce), self.chunks.covered(self.number));
        let tag = cipher.seal_in_place_separate_tag(nonce, covered, &mut chunk[NONCE_LEN..]);
        chunk.put_slice(tag.expect("it is short").as_ref());
        self.number += 1;
        Some(chunk.freeze())
    }
}

/// Decrypts the chunks of an object's payloads as they are read.
pub(crate) struct ChunkDecryptor {
    cipher: Rc<LessSafeKey>,
    /// What is still to be given out of each payload.
    ahead: VecDeque<(EncryptedChunks, Span)>,
    /// Of the first of these, once a chunk of it was seen.
    first_nonce: Option<[u8; NONCE_LEN]>,
    pending: Bytes,
    chunk: BytesMut,
}

impl ChunkDecryptor {
    /// Keeps a copy of at most `bytes` of the input. Returns how many bytes must be pushed again.
    pub(crate) fn truncate_input(&mut self, bytes: usize) -> usize {
        let dropped = self.pending.len().saturating_sub(bytes);
        self.pending.truncate(bytes);
        self.detach_input();
        dropped
    }

    /// Copies the input that is not decrypted yet, which may be a slice of a much larger buffer.
    pub(crate) fn detach_input(&mut self) {
        self.pending = Bytes::copy_from_slice(&self.pending);
    }

    pub(crate) fn new(cipher: impl Into<Rc<LessSafeKey>>) -> Self {
        let (ahead, pending, chunk) = Default::default();
        Self { cipher: cipher.into(), ahead, first_nonce: None, pending, chunk }
    }

    /// For another read of the same object.
    pub(crate) fn with_same_key(&self) -> Self {
        Self::new(Rc::clone(&self.cipher))
    }

    /// These bytes of a payload are to follow. Returns which of those that are stored it takes for that.
    pub(crate) fn expect(&mut self, chunks: EncryptedChunks, span: Span) -> Span {
        assert!(span.start < span.end && span.end <= chunks.plain_bytes);
        self.ahead.push_back((chunks, span));
        chunks.stored(span)
    }

    /// The next stored bytes, when [`Self::next`] has answered none.
    pub(crate) fn push(&mut self, stored: Bytes) {
        assert!(self.pending.is_empty());
        self.pending = stored;
    }

    /// `None` where more has to be pushed, and at the end.
    pub(crate) fn next(&mut self) -> Result<Option<Bytes>, EncryptionError> {
        let Some((chunks, span)) = self.ahead.front_mut() else { return Ok(None) };
        let number = span.start / PLAIN_BYTES;
        let length = chunks.chunk_bytes(number);
        self.chunk.reserve(length - self.chunk.len());
        if !gather(&mut self.chunk, &mut self.pending, length) {
            return Ok(None);
        }
        let mut chunk = std::mem::take(&mut self.chunk);
        let (nonce, closed) = chunk.split_first_chunk_mut::<NONCE_LEN>().expect("it is whole");
        // Another attempt at the same part has left chunks whose tags are as good.
        let first_nonce = with_number(*nonce, number);
        if *self.first_nonce.get_or_insert(first_nonce) != first_nonce {
            return Err(EncryptionError::Altered);
        }
        let nonce = Nonce::assume_unique_for_key(*nonce);
        self.cipher
            .open_in_place(nonce, chunks.covered(number), closed)
            .map_err(|_| EncryptionError::Altered)?;
        let held = chunks.span(number);
        let within = |at: u64| NONCE_LEN + (at - held.start) as usize;
        let end = span.end.min(held.end);
        let bytes = chunk.freeze().slice(within(span.start)..within(end));
        span.start = end;
        if span.start == span.end {
            self.ahead.pop_front();
            self.first_nonce = None;
        }
        Ok(Some(bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wrapping::cipher;

    const PLAIN: usize = PLAIN_BYTES as usize;
    const STORED: usize = PLAIN + FRAME_BYTES as usize;

    fn plain(length: usize) -> Vec<u8> {
        (0..length).map(|at| (at * 7 / 5) as u8).collect()
    }

    fn of(part: u16, length: usize) -> EncryptedChunks {
        EncryptedChunks { part, plain_bytes: length as u64 }
    }

    fn packed(chunks: EncryptedChunks) -> Vec<u8> {
        let (mut encryptor, mut stored) = (ChunkEncryptor::new(chunks), Vec::new());
        for piece in plain(chunks.plain_bytes as usize).chunks(40_001) {
            let mut pending = Bytes::copy_from_slice(piece);
            while !pending.is_empty() {
                stored.extend(encryptor.next(&cipher(&[7; 32]), &mut pending).unwrap_or_default());
            }
        }
        assert!(encryptor.is_done());
        stored
    }

    fn read(
        chunks: EncryptedChunks,
        stored: &[u8],
        start: usize,
        end: usize,
    ) -> Result<Vec<u8>, EncryptionError> {
        let mut decryptor = ChunkDecryptor::new(cipher(&[7; 32]));
        let span = decryptor.expect(chunks, Span { start: start as u64, end: end as u64 });
        let mut read = Vec::new();
        for piece in stored[span.start as usize..span.end as usize].chunks(100_003) {
            decryptor.push(Bytes::copy_from_slice(piece));
            while let Some(bytes) = decryptor.next()? {
                read.extend_from_slice(&bytes);
            }
        }
        Ok(read)
    }

    #[test]
    fn every_range_at_chunk_boundaries_is_decrypted() {
        let edges = [0, 1, PLAIN - 1, PLAIN, PLAIN + 1, 2 * PLAIN, 3 * PLAIN - 1, 3 * PLAIN + 5];
        for length in edges.into_iter().skip(1) {
            let (chunks, plain) = (of(3, length), plain(length));
            let stored = packed(chunks);
            assert_eq!(stored.len() as u64, stored_bytes(length as u64));
            for start in edges {
                for end in edges.into_iter().filter(|end| start < *end && *end <= length) {
                    let read = read(chunks, &stored, start, end).expect("nobody altered it");
                    assert!(read == plain[start..end], "{start}..{end} of {length}");
                }
            }
        }
    }

    #[test]
    fn altered_moved_truncated_or_mixed_chunks_are_rejected() {
        let chunks = of(1, 3 * PLAIN);
        let stored = packed(chunks);
        let whole = |stored: &[u8]| read(chunks, stored, 0, 3 * PLAIN);
        for at in [0, NONCE_LEN, STORED - 1, 3 * STORED - 1] {
            let mut altered = stored.clone();
            altered[at] ^= 1;
            assert_eq!(whole(&altered), Err(EncryptionError::Altered), "byte {at}");
        }
        let moved = [&stored[STORED..2 * STORED], &stored[STORED..]].concat();
        assert_eq!(read(chunks, &moved, 0, 1), Err(EncryptionError::Altered));
        assert_eq!(
            read(of(2, 3 * PLAIN), &stored, 0, 1),
            Err(EncryptionError::Altered),
            "another part"
        );
        assert_eq!(
            read(of(1, 2 * PLAIN), &stored, 0, 2 * PLAIN),
            Err(EncryptionError::Altered),
            "cut"
        );
        let mixed = [&stored[..STORED], &packed(chunks)[STORED..]].concat();
        assert_eq!(whole(&mixed), Err(EncryptionError::Altered));
    }
}
