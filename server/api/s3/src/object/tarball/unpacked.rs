//! Decompresses a tarball in the format that its first bytes indicate. Each step uses bounded
//! memory and time, whatever the compression ratio.

use std::io::Write;
use std::time::Duration;

use basalt_engine::handle::RuntimeHandle;
use basalt_engine::seam::Clock;
use basalt_sets::error::SourceError;
use basalt_store::{Algorithm, BodyDigests, Checksum, Hasher, Source};
use bytes::{Buf, Bytes, BytesMut};
use flate2::write::MultiGzDecoder;
use zstd::stream::{raw, zio};
use zstd::zstd_safe::DParameter;

use super::s2;

/// The length of the longest magic number.
const MAGIC_BYTES: usize = 4;
const GZIP: &[u8] = &[0x1f, 0x8b, 8];
const ZSTD: &[u8] = &[0x28, 0xb5, 0x2f, 0xfd];
const LZ4: &[u8] = &[0x04, 0x22, 0x4d, 0x18];
const BZIP2: &[u8] = b"BZh";
/// How far back a zstd stream may refer, as a power of two: what every decoder has to keep for it.
const ZSTD_WINDOW_LOG_MAX: u32 = 23;
/// So much is unpacked before others get their turn.
const TURN_BYTES: usize = 1 << 20;

/// A tarball's decompressed byte stream.
pub(super) struct TarStream<S> {
    body: S,
    clock: RuntimeHandle,
    /// Over the body as it came.
    md5: Hasher,
    crc64: Hasher,
    packed: Bytes,
    format: Option<Format>,
    /// Unpacked since others had their turn.
    turn_bytes: usize,
    ended: bool,
}

enum Format {
    Plain,
    Gzip(Box<MultiGzDecoder<Vec<u8>>>),
    Zstd(Box<zio::Writer<Vec<u8>, raw::Decoder<'static>>>),
    S2(s2::S2Decoder),
}

impl<S: Source> TarStream<S> {
    pub(super) fn new(body: S, clock: RuntimeHandle) -> Self {
        Self {
            body,
            clock,
            md5: Hasher::new(Algorithm::Md5),
            crc64: Hasher::new(Algorithm::Crc64Nvme),
            packed: Bytes::new(),
            format: None,
            turn_bytes: 0,
            ended: false,
        }
    }

    /// Waits for the first bytes and returns the maximum memory needed to decompress their format.
    /// Call it before [`Self::next`].
    pub(super) async fn decoder_bytes(&mut self) -> Result<u64, SourceError> {
        let format = self.begin().await?;
        Ok(match self.format.insert(format) {
            Format::Plain => 0,
            Format::Gzip(_) => 256 << 10,
            Format::Zstd(_) => (1 << ZSTD_WINDOW_LOG_MAX) + (1 << 20),
            // A packed block, the block that it unpacks to, and the one before.
            Format::S2(_) => 3 * s2::BLOCK_BYTES_MAX as u64,
        })
    }

    /// The next bytes, never empty; `None` at the end.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, SourceError> {
        let mut format = match self.format.take() {
            Some(format) => format,
            None => self.begin().await?,
        };
        let bytes = self.unpack(&mut format).await;
        self.format = Some(format);
        let bytes = bytes?;
        self.turn_bytes += bytes.as_ref().map_or(0, Bytes::len);
        if self.turn_bytes >= TURN_BYTES {
            self.turn_bytes = 0;
            self.clock.sleep(Duration::ZERO).await;
        }
        Ok(bytes)
    }

    /// Verifies the fully decompressed body and returns its MD5 and checksums.
    pub(super) fn finish(mut self) -> Result<([u8; 16], Vec<Checksum>), SourceError> {
        let md5 = self.md5.finish().try_into().expect("an MD5");
        let crc64 = u64::from_be_bytes(self.crc64.finish().try_into().expect("a CRC64"));
        Ok((md5, self.body.finish(&BodyDigests { md5, crc64, sha256: None })?))
    }

    async fn begin(&mut self) -> Result<Format, SourceError> {
        let mut beginning = BytesMut::new();
        while beginning.len() < MAGIC_BYTES && self.receive().await? {
            beginning.extend_from_slice(&self.packed);
        }
        self.packed = beginning.freeze();
        Format::of(&self.packed)
    }

    async fn unpack(&mut self, format: &mut Format) -> Result<Option<Bytes>, SourceError> {
        loop {
            if self.packed.is_empty() && (self.ended || !self.receive().await?) {
                let last = if self.ended { Bytes::new() } else { format.finish()? };
                self.ended = true;
                return Ok((!last.is_empty()).then_some(last));
            }
            let bytes = format.unpack(&mut self.packed)?;
            if !bytes.is_empty() {
                return Ok(Some(bytes));
            }
        }
    }

    /// Whether there was more of the body.
    async fn receive(&mut self) -> Result<bool, SourceError> {
        let Some(bytes) = self.body.next().await? else { return Ok(false) };
        self.md5.update(&bytes);
        self.crc64.update(&bytes);
        self.packed = bytes;
        Ok(true)
    }
}

impl Format {
    fn of(beginning: &[u8]) -> Result<Self, SourceError> {
        let is = |magic| beginning.starts_with(magic);
        if is(LZ4) || is(BZIP2) {
            let text = "LZ4 and bzip2 compression are not supported; use gzip, zstd or S2";
            return Err(SourceError::Tarball(text));
        }
        if is(GZIP) {
            return Ok(Self::Gzip(Box::new(MultiGzDecoder::new(Vec::new()))));
        }
        if is(s2::MAGIC) {
            return Ok(Self::S2(s2::S2Decoder::default()));
        }
        if !is(ZSTD) {
            return Ok(Self::Plain);
        }
        let mut decoder = raw::Decoder::new().map_err(|_| not_whole())?;
        let window = DParameter::WindowLogMax(ZSTD_WINDOW_LOG_MAX);
        decoder.set_parameter(window).map_err(|_| not_whole())?;
        Ok(Self::Zstd(Box::new(zio::Writer::new(Vec::new(), decoder))))
    }

    /// Takes some of `packed`, at least a byte, and gives out what came of what was taken so far.
    fn unpack(&mut self, packed: &mut Bytes) -> Result<Bytes, SourceError> {
        let (taken, unpacked) = match self {
            Self::Plain => return Ok(std::mem::take(packed)),
            Self::S2(chunks) => return chunks.unpack(packed),
            Self::Gzip(decoder) => (decoder.write(packed), decoder.get_mut()),
            Self::Zstd(decoder) => (decoder.write(packed), decoder.writer_mut()),
        };
        let unpacked = std::mem::take(unpacked);
        match taken {
            Ok(taken) if taken > 0 => packed.advance(taken),
            Ok(_) | Err(_) => return Err(not_whole()),
        }
        Ok(Bytes::from(unpacked))
    }

    /// What was held back, where the packed bytes may end here.
    fn finish(&mut self) -> Result<Bytes, SourceError> {
        let (ended, unpacked) = match self {
            Self::Plain => return Ok(Bytes::new()),
            Self::S2(chunks) => return chunks.finish().map(|()| Bytes::new()),
            Self::Gzip(decoder) => (decoder.try_finish(), decoder.get_mut()),
            Self::Zstd(decoder) => (decoder.finish(), decoder.writer_mut()),
        };
        ended.map(|()| Bytes::from(std::mem::take(unpacked))).map_err(|_| not_whole())
    }
}

fn not_whole() -> SourceError {
    SourceError::Tarball("the compressed stream is corrupt, is truncated, or needs too much memory")
}
