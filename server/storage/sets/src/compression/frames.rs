//! The format of a compressed payload (`docs/internals/object-format.md`, "Compression").
//!
//! Each 64 KiB of the body become one frame: its length less one (u16), then a zstd frame, or the
//! bytes themselves if that is no shorter. The offsets (u64) of all frames but the first follow, so
//! a range needs one more read and a whole payload none. Encryption applies to all of this.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::Cursor;
use std::mem::take;

use bytes::{Buf, BufMut, Bytes};
use zstd::bulk::{Compressor, Decompressor};
use zstd::zstd_safe::CParameter;

use super::looks_compressible;
use crate::error::{Error, Result};
use crate::span::Span;

pub(crate) const FRAME_BYTES: u64 = 64 << 10;
const HEADER_BYTES: usize = 2;
const OFFSET_BYTES: u64 = 8;
const LEVEL: i32 = 1;
/// One more than the level's own. CSV then decodes a quarter faster, and takes 2 % more space.
const MATCH_BYTES_MIN: u32 = 7;
/// Reading a shorter payload whole costs less than reading its index first.
const INDEXED_BYTES_MIN: u64 = 128 << 10;
/// What a reader decodes in one step.
const OUTPUT_BYTES_MAX: u64 = 4 * FRAME_BYTES;

thread_local! {
    // Frames are independent, so all bodies of a core share zstd's tables, and a buffer for its output.
    static COMPRESSOR: RefCell<(Compressor<'static>, Vec<u8>)> = RefCell::new((
        new_compressor().expect("zstd has these parameters"),
        Vec::with_capacity(zstd::zstd_safe::compress_bound(FRAME_BYTES as usize)),
    ));
    static DECOMPRESSOR: RefCell<Decompressor<'static>> = RefCell::default();
}

fn new_compressor() -> std::io::Result<Compressor<'static>> {
    let mut compressor = Compressor::new(LEVEL)?;
    compressor.set_parameter(CParameter::MinMatch(MATCH_BYTES_MIN)).map(|()| compressor)
}

/// The length of a payload in which no frame has become shorter.
pub(crate) fn bytes_max(original_bytes: u64) -> u64 {
    let frames = original_bytes.div_ceil(FRAME_BYTES);
    original_bytes + frames * HEADER_BYTES as u64 + (frames - 1) * OFFSET_BYTES
}

/// Compresses one body.
pub(crate) struct FrameWriter {
    remaining: u64,
    /// The start of a frame that has not arrived whole.
    partial: Vec<u8>,
    index: Vec<u8>,
    written: u64,
}

impl FrameWriter {
    pub(crate) fn new(original_bytes: u64) -> Self {
        Self { remaining: original_bytes, partial: Vec::new(), index: Vec::new(), written: 0 }
    }

    /// The length of the payload, once the last frame is written.
    pub(crate) fn length(&self) -> Option<u64> {
        (self.remaining == 0).then_some(self.written)
    }

    /// Takes from `input` what the next frame lacks, and returns the frame if it is complete. The
    /// last one comes with the index.
    pub(crate) fn next(&mut self, input: &mut Bytes) -> Option<Bytes> {
        let length = self.remaining.min(FRAME_BYTES) as usize;
        assert!(length > 0, "the body has ended");
        let taken = input.split_to(input.len().min(length - self.partial.len()));
        if taken.len() < length {
            self.partial.reserve_exact(length - self.partial.len());
            self.partial.extend_from_slice(&taken);
            if self.partial.len() < length {
                return None;
            }
        }
        let mut frame = encode(if taken.len() < length { &self.partial } else { &taken });
        self.partial.clear();
        self.remaining -= length as u64;
        match self.remaining {
            0 => frame.append(&mut self.index),
            _ => self.index.put_u64_le(self.written + frame.len() as u64),
        }
        self.written += frame.len() as u64;
        Some(frame.into())
    }
}

fn encode(original: &[u8]) -> Vec<u8> {
    COMPRESSOR.with_borrow_mut(|(compressor, buffer)| {
        let is_shorter = looks_compressible(original)
            && compressor.compress_to_buffer(original, buffer).is_ok_and(|it| it < original.len());
        let stored = if is_shorter { buffer } else { original };
        let header = u16::try_from(stored.len() - 1).expect("a frame has at most 64 KiB");
        [&header.to_le_bytes(), stored].concat()
    })
}

/// The lengths of one payload, without encryption.
#[derive(Clone, Copy)]
pub(crate) struct Lengths {
    pub stored: u64,
    /// 0 if the payload is not compressed.
    pub original: u64,
}

impl Lengths {
    /// The bytes of the object that the payload holds.
    pub(crate) fn of_object(self) -> u64 {
        if self.original == 0 { self.stored } else { self.original }
    }

    /// Finds the stored bytes that hold `wanted`. `read` returns a span of the payload.
    pub(crate) async fn locate(
        self,
        wanted: Span,
        read: impl AsyncFnOnce(Span) -> Result<Bytes>,
    ) -> Result<Section> {
        assert!(wanted.start < wanted.end && wanted.end <= self.of_object());
        let frames = self.original.div_ceil(FRAME_BYTES);
        let whole = Span { start: 0, end: self.stored };
        let section = |stored, at| Section { stored, original: self.original, at, wanted };
        let (first, end) = (wanted.start / FRAME_BYTES, wanted.end.div_ceil(FRAME_BYTES));
        if self.original == 0 {
            return Ok(section(wanted, wanted.start));
        }
        if self.stored < INDEXED_BYTES_MIN || (first, end) == (0, frames) {
            return Ok(section(whole, 0));
        }
        // The index has neither the start of the first frame nor the end of the last.
        let entry = |frame: u64| {
            self.stored.checked_sub((frames - frame) * OFFSET_BYTES).ok_or(Error::Decompression)
        };
        let (low, high) =
            (if first > 0 { first } else { end }, if end < frames { end } else { first });
        let entries = read(Span { start: entry(low)?, end: entry(high + 1)? }).await?;
        let offset =
            |frame: u64| (&entries[((frame - low) * OFFSET_BYTES) as usize..]).get_u64_le();
        let stored = Span {
            start: if first > 0 { offset(first) } else { 0 },
            end: if end < frames { offset(end) } else { self.stored },
        };
        match stored.start < stored.end && stored.end <= self.stored {
            true => Ok(section(stored, first * FRAME_BYTES)),
            false => Err(Error::Decompression),
        }
    }
}

/// What a reader has yet to do with one payload.
pub(crate) struct Section {
    /// The bytes of the payload that it takes.
    pub stored: Span,
    /// As in [`Lengths`].
    original: u64,
    /// Where the next frame begins in the original bytes.
    at: u64,
    wanted: Span,
}

impl Section {
    fn input_bytes(&self) -> u64 {
        self.stored.end - self.stored.start
    }
}

/// Decompresses the sections of an object's payloads as they are read.
#[derive(Default)]
pub(crate) struct FrameReader {
    sections: VecDeque<Section>,
    input: Bytes,
    /// The start of a frame that has not arrived whole.
    partial: Vec<u8>,
}

impl FrameReader {
    pub(crate) fn expect(&mut self, section: Section) {
        self.sections.push_back(section);
    }

    /// The next stored bytes, after [`Self::next`] has returned none.
    pub(crate) fn push(&mut self, stored: Bytes) {
        assert!(self.input.is_empty());
        self.input = stored;
    }

    /// Copies the input that is not decoded yet, which may be a slice of a much larger buffer.
    pub(crate) fn detach_input(&mut self) {
        self.input = Bytes::copy_from_slice(&self.input);
    }

    pub(crate) fn has_input(&self) -> bool {
        !self.input.is_empty()
    }

    /// Checks that the input was complete.
    pub(crate) fn end(&self) -> Result<()> {
        if self.sections.is_empty() { Ok(()) } else { Err(Error::Decompression) }
    }

    /// `None` if more has to be pushed, and at the end.
    pub(crate) fn next(&mut self) -> Result<Option<Bytes>> {
        while let Some(section) = self.sections.front_mut() {
            let is_decoded = section.at >= section.wanted.end;
            if section.input_bytes() == 0 {
                self.sections.pop_front().filter(|_| is_decoded).ok_or(Error::Decompression)?;
            } else if self.input.is_empty() {
                break;
            } else if section.original == 0 || is_decoded {
                let bytes = self
                    .input
                    .split_to(section.input_bytes().min(self.input.len() as u64) as usize);
                section.stored.start += bytes.len() as u64;
                if !is_decoded {
                    section.at += bytes.len() as u64;
                    return Ok(Some(bytes));
                }
            } else if let bytes = self.decode()?
                && !bytes.is_empty()
            {
                return Ok(Some(bytes));
            }
        }
        Ok(None)
    }

    /// Decodes the frames of the first section that have arrived, up to [`OUTPUT_BYTES_MAX`].
    fn decode(&mut self) -> Result<Bytes> {
        let Self { sections, input, partial } = self;
        let section = sections.front_mut().expect("the caller has looked");
        let (mut out, mut start, wanted) = (Vec::new(), section.at, section.wanted);
        while section.at < wanted.end.min(start + OUTPUT_BYTES_MAX) {
            let Some(frame) = take_frame(input, partial) else { break };
            section.stored.start += (HEADER_BYTES + frame.len()) as u64;
            if section.stored.start > section.stored.end {
                return Err(Error::Decompression);
            }
            let length = (section.original - section.at).min(FRAME_BYTES);
            section.at += length;
            if section.at <= wanted.start {
                start = section.at;
                continue;
            }
            let end = wanted.end.next_multiple_of(FRAME_BYTES).min(section.original);
            out.reserve_exact((end - start).min(OUTPUT_BYTES_MAX) as usize - out.len());
            decode_into(&mut out, &frame, length as usize)?;
        }
        let within = |at: u64| (at.clamp(start, section.at) - start) as usize;
        Ok(Bytes::from(out).slice(within(wanted.start)..within(wanted.end)))
    }
}

/// The next frame without its header. If `input` ends before it does, its start stays in `partial`.
fn take_frame(input: &mut Bytes, partial: &mut Vec<u8>) -> Option<Bytes> {
    let length_of = |frame: &[u8]| {
        let header = frame.first_chunk().map(|header| usize::from(u16::from_le_bytes(*header)));
        HEADER_BYTES + header.map_or(0, |length| length + 1)
    };
    if partial.is_empty() && length_of(input) <= input.len() {
        return Some(input.split_to(length_of(input)).slice(HEADER_BYTES..));
    }
    while let missing @ 1.. = length_of(partial) - partial.len() {
        if input.is_empty() {
            return None;
        }
        partial.reserve_exact(missing);
        partial.extend_from_slice(&input.split_to(missing.min(input.len())));
    }
    Some(Bytes::from(take(partial)).slice(HEADER_BYTES..))
}

fn decode_into(out: &mut Vec<u8>, frame: &[u8], length: usize) -> Result<()> {
    if frame.len() == length {
        out.extend_from_slice(frame);
        return Ok(());
    }
    let position = out.len() as u64;
    let mut cursor = Cursor::new(out);
    cursor.set_position(position);
    let decoded = DECOMPRESSOR.with_borrow_mut(|it| it.decompress_to_buffer(frame, &mut cursor));
    decoded.ok().filter(|decoded| *decoded == length).map(drop).ok_or(Error::Decompression)
}

#[cfg(test)]
mod tests {
    use basalt_engine::sim::Prng;
    use futures_util::FutureExt;

    use super::*;

    const FRAME: usize = FRAME_BYTES as usize;

    /// Frames of text, of random bytes and of zeros, in turn.
    fn mixed(length: usize) -> Vec<u8> {
        let mut prng = Prng::new(1);
        let mut byte =
            |at: usize| [b'a' + prng.index(16) as u8, prng.next_u64() as u8, 0][at / FRAME % 3];
        (0..length).map(&mut byte).collect()
    }

    fn compressed(original: &[u8]) -> Bytes {
        let (mut writer, mut stored) = (FrameWriter::new(original.len() as u64), Vec::new());
        for piece in original.chunks(100_001) {
            let mut input = Bytes::copy_from_slice(piece);
            while !input.is_empty() {
                stored.extend(writer.next(&mut input).unwrap_or_default());
            }
        }
        assert_eq!(writer.length(), Some(stored.len() as u64));
        assert!(stored.len() as u64 <= bytes_max(original.len() as u64));
        stored.into()
    }

    /// Also returns how many stored bytes were read.
    fn read(stored: &Bytes, original: usize, start: usize, end: usize) -> Result<(Vec<u8>, usize)> {
        let slice = |span: Span| stored.slice(span.start as usize..span.end as usize);
        let lengths = Lengths { stored: stored.len() as u64, original: original as u64 };
        let wanted = Span { start: start as u64, end: end as u64 };
        let section =
            lengths.locate(wanted, async |span| Ok(slice(span))).now_or_never().unwrap()?;
        let (input, mut reader, mut out) =
            (slice(section.stored), FrameReader::default(), Vec::new());
        reader.expect(section);
        let (head, rest) = input.split_at(1);
        for piece in [head].into_iter().chain(rest.chunks(90_001)) {
            reader.push(input.slice_ref(piece));
            while let Some(bytes) = reader.next()? {
                assert!((1..=OUTPUT_BYTES_MAX).contains(&(bytes.len() as u64)));
                out.extend_from_slice(&bytes);
            }
        }
        reader.end().map(|()| (out, input.len()))
    }

    #[test]
    fn every_range_at_the_edges_of_frames_is_read_back() {
        let edges =
            [0, 1, 9000, FRAME - 1, FRAME, FRAME + 1, 3 * FRAME, 8 * FRAME - 1, 9 * FRAME + 1];
        for length in edges.into_iter().skip(2) {
            for original in [mixed(length), vec![7; length]] {
                let stored = compressed(&original);
                for start in edges {
                    for end in edges.into_iter().filter(|end| start < *end && *end <= length) {
                        let (read, _) = read(&stored, length, start, end).unwrap();
                        assert!(read == original[start..end], "{start}..{end} of {length}");
                    }
                }
            }
        }
    }

    #[test]
    fn a_range_reads_only_its_frames() {
        let stored = compressed(&mixed(30 * FRAME));
        let read_bytes =
            |frame| read(&stored, 30 * FRAME, frame * FRAME + 5, frame * FRAME + 9).unwrap().1;
        assert!((FRAME / 2..FRAME * 6 / 10).contains(&read_bytes(15)), "text");
        assert_eq!(read_bytes(16), HEADER_BYTES + FRAME, "random bytes");
        assert!(read_bytes(17) < 30, "zeros");
    }

    #[test]
    fn a_damaged_payload_is_an_error_or_has_the_right_length() {
        let (length, mut prng) = (7 * FRAME + 9, Prng::new(2));
        let stored = compressed(&mixed(length));
        let cut = read(&stored.slice(..stored.len() - 100), length, 0, length);
        assert_eq!(cut, Err(Error::Decompression));
        let places = (0..12).chain(stored.len() - 80..stored.len());
        let errors = places.flat_map(|at| {
            let mut damaged = stored.to_vec();
            damaged[at] ^= 1 << prng.index(8);
            [(0, length), (FRAME, 3 * FRAME)].map(|(start, end)| {
                let read = read(&damaged.clone().into(), length, start, end);
                read.map(|(read, _)| assert_eq!(read.len(), end - start)).is_err()
            })
        });
        assert!(errors.filter(|is_error| *is_error).count() > 10);
    }
}
