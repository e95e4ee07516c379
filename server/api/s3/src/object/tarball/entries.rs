//! Reads a tarball's entries and their content in sequence. Extension headers, such as long names,
//! are merged into the entry that follows them.

use basalt_sets::error::SourceError;
use basalt_store::{Algorithm, BodyDigests, Checksum, Source};
use bytes::{Bytes, BytesMut};

use super::header::{BLOCK_BYTES, ExtendedHeader, Header, Kind};
use super::unpacked::TarStream;

/// Of all long names and pax records of one entry together.
const RECORDS_BYTES_MAX: u64 = 64 << 10;

/// One file or folder.
pub(super) struct Entry {
    /// As the tarball has it.
    pub(super) name: Vec<u8>,
    pub(super) is_folder: bool,
    pub(super) size: u64,
    /// What is said of it beside.
    pub(super) records: ExtendedHeader,
}

pub(super) struct Entries<S> {
    tarball: TarStream<S>,
    /// Unpacked, and not given out yet.
    at_hand: Bytes,
    /// Of the entry's content, in bytes, what was not given out yet.
    content: u64,
    /// What fills its last block.
    padding: u64,
}

impl<S: Source> Entries<S> {
    pub(super) fn new(tarball: TarStream<S>) -> Self {
        Self { tarball, at_hand: Bytes::new(), content: 0, padding: 0 }
    }

    /// Returns the next file or folder, or `None` once the whole tarball has arrived. Skips links
    /// and devices.
    pub(super) async fn next(&mut self) -> Result<Option<Entry>, SourceError> {
        let (mut records, mut records_bytes) = (ExtendedHeader::default(), 0u64);
        loop {
            self.pass_over().await?;
            // Some programs write no blocks of zeros behind the last entry.
            let Some(block) = self.block().await? else { return Ok(None) };
            if block == [0; BLOCK_BYTES] {
                while self.tarball.next().await?.is_some() {}
                self.at_hand.clear();
                return Ok(None);
            }
            let header = Header::parse(&block)?;
            match header.kind {
                Kind::Records | Kind::LongName => {
                    self.begin(header.size);
                    records_bytes = records_bytes.saturating_add(header.size);
                    if records_bytes > RECORDS_BYTES_MAX {
                        let text = "the long names and pax records of an entry exceed 64 KiB";
                        return Err(SourceError::Tarball(text));
                    }
                    records.read(header.kind, &self.whole().await?)?;
                }
                Kind::OfOthers => self.begin(header.size),
                Kind::File | Kind::Folder => {
                    let is_folder = header.kind == Kind::Folder;
                    let size = records.size.take().unwrap_or(header.size);
                    let size = if is_folder { 0 } else { size };
                    self.begin(size);
                    let name = records.name.take().unwrap_or(header.name);
                    return Ok(Some(Entry { name, is_folder, size, records }));
                }
                Kind::Nothing => {
                    self.begin(0);
                    (records, records_bytes) = (ExtendedHeader::default(), 0);
                }
            }
        }
    }

    /// All that is left of the content of an entry that is small.
    pub(super) async fn whole(&mut self) -> Result<Bytes, SourceError> {
        let mut whole = BytesMut::new();
        while let Some(bytes) = self.content().await? {
            whole.extend_from_slice(&bytes);
        }
        Ok(whole.freeze())
    }

    /// Verifies the request body and returns its MD5 and checksums.
    pub(super) fn finish(self) -> Result<([u8; 16], Vec<Checksum>), SourceError> {
        self.tarball.finish()
    }

    fn begin(&mut self, size: u64) {
        self.content = size;
        self.padding = size.wrapping_neg() % BLOCK_BYTES as u64;
    }

    /// The next bytes of the entry's content; `None` at its end.
    async fn content(&mut self) -> Result<Option<Bytes>, SourceError> {
        if self.content == 0 {
            return Ok(None);
        }
        let bytes = self.some(self.content).await?.ok_or_else(cut_off)?;
        self.content -= bytes.len() as u64;
        Ok(Some(bytes))
    }

    /// Skips the unread rest of an entry and its padding.
    async fn pass_over(&mut self) -> Result<(), SourceError> {
        while self.content().await?.is_some() {}
        while self.padding > 0 {
            let bytes = self.some(self.padding).await?.ok_or_else(cut_off)?;
            self.padding -= bytes.len() as u64;
        }
        Ok(())
    }

    /// The next block; `None` where the tarball ends before it.
    async fn block(&mut self) -> Result<Option<[u8; BLOCK_BYTES]>, SourceError> {
        let mut block = [0; BLOCK_BYTES];
        let mut filled = 0;
        while filled < BLOCK_BYTES {
            match self.some((BLOCK_BYTES - filled) as u64).await? {
                Some(bytes) => {
                    block[filled..filled + bytes.len()].copy_from_slice(&bytes);
                    filled += bytes.len();
                }
                None if filled == 0 => return Ok(None),
                None => return Err(cut_off()),
            }
        }
        Ok(Some(block))
    }

    /// Some of the next bytes, no more than `bytes_max`; `None` at the end.
    async fn some(&mut self, bytes_max: u64) -> Result<Option<Bytes>, SourceError> {
        if self.at_hand.is_empty() {
            let Some(bytes) = self.tarball.next().await? else { return Ok(None) };
            self.at_hand = bytes;
        }
        let length = usize::try_from(bytes_max).unwrap_or(usize::MAX).min(self.at_hand.len());
        Ok(Some(self.at_hand.split_to(length)))
    }
}

fn cut_off() -> SourceError {
    SourceError::Tarball("it ends within an entry")
}

/// The content of an entry that is written as it arrives.
pub(super) struct StreamedEntry<'a, S>(pub(super) &'a mut Entries<S>);

impl<S: Source> Source for StreamedEntry<'_, S> {
    async fn next(&mut self) -> Result<Option<Bytes>, SourceError> {
        self.0.content().await
    }

    fn finish(&mut self, sums: &BodyDigests) -> Result<Vec<Checksum>, SourceError> {
        Ok(kept(sums))
    }
}

/// The content of an entry that has arrived.
pub(super) struct BufferedEntry(pub(super) Bytes);

impl Source for BufferedEntry {
    async fn next(&mut self) -> Result<Option<Bytes>, SourceError> {
        let content = std::mem::take(&mut self.0);
        Ok((!content.is_empty()).then_some(content))
    }

    fn finish(&mut self, sums: &BodyDigests) -> Result<Vec<Checksum>, SourceError> {
        Ok(kept(sums))
    }
}

/// The checksum of an object whose writer states none.
fn kept(sums: &BodyDigests) -> Vec<Checksum> {
    let value = sums.value(Algorithm::DEFAULT).expect("it is computed of every body");
    vec![Checksum { algorithm: Algorithm::DEFAULT, value, composite: false }]
}
