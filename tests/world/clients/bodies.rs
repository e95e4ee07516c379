//! Object bodies generated from a number, so that every byte of a response can be checked.

use std::time::Duration;

use basalt_engine::record::COPY_BYTES_MAX;
use basalt_engine::seam::Clock;
use basalt_engine::sim::{Prng, SimRuntime};
use basalt_sets::error::SourceError;
use basalt_store::{BodyDigests, Checksum, Source, Span};
use bytes::{Bytes, BytesMut};
use md5::{Digest, Md5};

use super::Client;

/// The flag in a body's number that makes the body compressible.
const COMPRESSIBLE: u64 = 1 << 63;
/// Masks that are ANDed with a compressible body's random words, one mask per `STRETCH_BYTES`. The
/// fewer bits a mask keeps, the better that stretch compresses.
const MASKS: [u64; 4] = [0, 0xf, 0x3f3f_3f3f_3f3f_3f3f, u64::MAX];
const STRETCH_BYTES: usize = 150_000;

/// The bytes of body `number`.
pub(super) fn body(number: u64, size: u64) -> Bytes {
    let mut prng = Prng::new(number);
    let mut bytes = BytesMut::with_capacity(size as usize + 8);
    while bytes.len() < size as usize {
        // Some bodies have one mask throughout. The first word tells all bodies apart.
        let stretch = if number & 4 == 0 { 0 } else { bytes.len() / STRETCH_BYTES };
        let mask = match number & COMPRESSIBLE == 0 || bytes.is_empty() {
            true => u64::MAX,
            false => MASKS[(number as usize).wrapping_add(stretch) % MASKS.len()],
        };
        bytes.extend_from_slice(&(prng.next_u64() & mask).to_le_bytes());
    }
    bytes.truncate(size as usize);
    bytes.freeze()
}

pub(super) fn md5(bytes: &[u8]) -> [u8; 16] {
    Md5::digest(bytes).into()
}

/// The pause between two pieces of a body, for a fast client.
pub(super) const QUICK: Duration = Duration::from_micros(5);

/// A body as a client sends it, in pieces.
pub(super) struct Sent {
    pub bytes: Bytes,
    pub piece: usize,
    pub runtime: SimRuntime,
    /// Whether the connection breaks before the end of the body.
    pub breaks: bool,
    /// The pause before each piece.
    pub rest: Duration,
}

/// A slow body is sent in at most this many pieces.
pub(super) const SLOW_PIECES: u32 = 8;

impl Source for Sent {
    async fn next(&mut self) -> Result<Option<Bytes>, SourceError> {
        self.runtime.sleep(self.rest).await;
        if self.bytes.is_empty() {
            return Ok(None);
        }
        let length = self.piece.min(self.bytes.len());
        if self.breaks && length == self.bytes.len() {
            return Err(SourceError::Incomplete);
        }
        Ok(Some(self.bytes.split_to(length)))
    }
    fn finish(&mut self, _sums: &BodyDigests) -> Result<Vec<Checksum>, SourceError> {
        Ok(Vec::new())
    }
}

/// The value of `kind` for which [`span`] returns the whole object.
pub(super) const WHOLE: u64 = 0;

/// A span of an object: all of it, or a random range.
pub(super) fn span(size: u64, (one, other, kind): (u64, u64, u64)) -> Span {
    if kind == WHOLE || size == 0 {
        return Span { start: 0, end: size };
    }
    let (a, b) = (one % (size + 1), other % (size + 1));
    Span { start: a.min(b), end: a.max(b) }
}

impl Client {
    pub(super) fn size(&mut self) -> u64 {
        if self.shared.options.rereads_samples && self.prng.below(8) > 0 {
            return COPY_BYTES_MAX
                + self.prng.below(self.shared.options.bytes_max - COPY_BYTES_MAX);
        }
        if (self.shared.options.is_compressible && self.prng.coin())
            || self.shared.options.reads_in_groups
        {
            return self.prng.below(self.shared.options.bytes_max);
        }
        let unit = 128 * 1024;
        let run = 1 << 20;
        let edges = [
            0,
            1,
            63,
            4095,
            4096,
            4097,
            COPY_BYTES_MAX - 1,
            COPY_BYTES_MAX,
            COPY_BYTES_MAX + 1,
            64 * 1024,
            64 * 1024 + 1,
            unit - 1,
            unit,
            unit + 1,
            2 * unit,
            2 * unit + 65,
            run,
            run + 1,
            2 * run + 4097,
            // Sizes just below and above one stripe of 12 data and 4 parity shards.
            3 * run - 1,
            3 * run + 4095,
        ];
        let drawn = match self.prng.below(10) {
            0..5 => self.prng.below(COPY_BYTES_MAX),
            5..8 => edges[self.prng.index(edges.len())],
            _ => self.prng.below(600 * 1024),
        };
        drawn.min(self.shared.options.bytes_max)
    }

    pub(super) fn draw_body(&mut self, size: u64) -> (u64, Bytes) {
        let number = {
            let history = &mut *self.shared.history.borrow_mut();
            history.drawn += 1;
            history.drawn | if self.shared.options.is_compressible { COMPRESSIBLE } else { 0 }
        };
        (number, body(number, size))
    }

    pub(super) fn sent(&mut self, bytes: Bytes) -> Sent {
        let piece = [1000, 4096, 65_536, 1 << 20][self.prng.index(4)];
        let breaks = !bytes.is_empty() && self.prng.below(40) == 0;
        let slowest = self.shared.options.rest_max;
        let (piece, rest) = match slowest > Duration::ZERO && self.prng.coin() {
            true => {
                let pieces = SLOW_PIECES as usize - 1;
                (bytes.len().div_ceil(pieces).max(1), self.prng.duration(Duration::ZERO..slowest))
            }
            false => (piece, QUICK),
        };
        Sent { bytes, piece, runtime: self.runtime.clone(), breaks, rest }
    }
}
