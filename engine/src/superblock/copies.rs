//! Reads, chooses, writes and repairs the copies of the superblock, and decides whether a storage is
//! blank.
//!
//! Four copies are spread over the first MiB, and a content is valid if two of them agree. An update
//! writes copies 0 and 1, flushes, writes the others, and flushes again, so one pair is always
//! intact. The valid content with the highest sequence wins. Opening repairs copies damaged by an
//! interrupted update or bit rot.
//!
//! A fifth, the *far copy*, follows the journal. It counts only if the first MiB has no valid pair.
//! Nothing that a superblock refers to is freed before its successor is in all five blocks.

use futures_util::future::join_all;

use super::{COPIES, CRC_AT, FAR_COPY, MAGIC, REGION_END, Superblock};
use crate::buffer::Buffer;
use crate::checksum::crc64;
use crate::encoding::{read_u16, read_u64};
use crate::error::{Error, Result};
use crate::format::Extent;
use crate::journal::window::Window;
use crate::level::NEWEST_FORMAT;
use crate::seam::{Storage, WriteSync};
use crate::units::{BLOCK_BYTES, BlockCount, BlockIndex, DriveId};

/// No release starts the segments later, or makes a data file longer while it formats it.
pub const SEGMENTS_START_MAX: BlockIndex = BlockIndex(REGION_END.0 + (32 << 20 >> 12));
/// The search for the far copy gives up on a storage with more unreadable blocks.
const UNREADABLE_MAX: usize = 512;

/// The contents of a drive's superblock copies.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Copies {
    /// Each copy in the first MiB, where it is whole.
    pub copies: [Option<Superblock>; 4],
    /// Whether a block holds anything at all.
    written: [bool; 4],
    read_error: Option<Error>,
    /// Empty unless the first MiB has no valid pair.
    far: FarSearch,
}

/// A search of the blocks from [`REGION_END`] to [`SEGMENTS_START_MAX`]. Without a superblock, the
/// journal's length is unknown, and so is the block of the far copy.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct FarSearch {
    found: Vec<Superblock>,
    has_data: bool,
}

impl FarSearch {
    /// Examines the block at `at`. `None` stands for an unreadable one.
    pub fn visit(&mut self, at: BlockIndex, block: Option<&[u8]>) -> Result<()> {
        self.has_data = self.has_data || block.is_none_or(|block| !is_zero(block));
        if let Some(block) = block.filter(|block| read_u64(block, 56) == at.0) {
            refuse_later_format(block)?;
            self.found.extend(Superblock::decode(block, FAR_COPY));
        }
        Ok(())
    }

    /// The far copy. The searched blocks also hold clients' bytes, so two candidates count as none.
    pub fn copy(&self) -> Option<&Superblock> {
        self.found.first().filter(|_| self.found.len() == 1)
    }
}

impl Copies {
    /// Reads the copies, treating an unreadable one as invalid. Fails if any has a later format,
    /// because this release cannot then judge the others.
    pub async fn read<S: Storage>(storage: &S) -> Result<Self> {
        let mut copies = Self::read_first_four(storage).await?;
        if copies.pair().is_none() {
            copies.far = Box::pin(search(storage)).await?;
        }
        Ok(copies)
    }

    /// As [`Self::read`], for an open drive, which must notice that its first MiB was overwritten.
    pub(crate) async fn read_first_four<S: Storage>(storage: &S) -> Result<Self> {
        let mut copies = [None, None, None, None];
        let (mut written, mut read_error) = ([false; 4], None);
        let end = BlockIndex(storage.geometry().length.0);
        // Concurrently, because the liveness check would take four delays in a row for one long silence.
        let reads =
            COPIES.into_iter().enumerate().filter(|(_, at)| *at < end).map(
                |(copy, at)| async move {
                    (copy, storage.read(at, Buffer::zeroed(BlockCount(1))).await)
                },
            );
        for (copy, (buffer, result)) in join_all(reads).await {
            refuse_later_format(&buffer)?;
            written[copy] = result.is_err() || !is_zero(&buffer);
            match result {
                Ok(()) => copies[copy] = Superblock::decode(&buffer, copy),
                Err(error) => read_error = read_error.or(Some(error)),
            }
        }
        Ok(Self { copies, written, read_error, far: FarSearch::default() })
    }

    /// The copies in the blocks before [`REGION_END`], for a caller that only wants to know which drive this is.
    pub fn in_region(region: &[u8]) -> Self {
        let block = |copy: usize| {
            region.chunks(BLOCK_BYTES).nth(COPIES[copy].0 as usize).unwrap_or_default()
        };
        Self {
            copies: std::array::from_fn(|copy| Superblock::decode(block(copy), copy)),
            written: std::array::from_fn(|copy| !is_zero(block(copy))),
            read_error: None,
            far: FarSearch::default(),
        }
    }

    /// The content that counts: the newest that two copies in the first MiB share, or else the far
    /// copy, unless one of the others shows that it is outdated or belongs to another drive.
    pub fn chosen(&self) -> Option<&Superblock> {
        let is_current = |far: &&Superblock| {
            let mut others = self.copies.iter().flatten();
            others.all(|other| other.salt == far.salt && other.sequence <= far.sequence + 1)
        };
        self.pair().or_else(|| self.far.copy().filter(is_current))
    }

    /// The first error of reading a copy in the first MiB.
    pub fn read_error(&self) -> Option<&Error> {
        self.read_error.as_ref()
    }

    /// The error for copies that cannot be used. A copy that could not be read may be intact.
    pub(crate) fn fault(&self) -> Error {
        self.read_error.clone().unwrap_or(Error::Corrupt { what: "superblock", at: COPIES[0] })
    }

    fn pair(&self) -> Option<&Superblock> {
        let whole = self.copies.iter().flatten();
        whole
            .clone()
            .filter(|one| whole.clone().filter(|other| one == other).count() >= 2)
            .max_by_key(|one| one.sequence)
    }

    /// Whether all copies in the first MiB but at most one are valid and belong to `drive`. One may
    /// be corrupt or being written; more indicate a foreign writer.
    pub fn are_of(&self, drive: DriveId) -> bool {
        let own = self.copies.iter().flatten().filter(|copy| copy.drive == drive);
        self.pair().is_some_and(|chosen| chosen.drive == drive) && own.count() >= COPIES.len() - 1
    }

    /// Whether the blocks before [`SEGMENTS_START_MAX`] hold no more than an interrupted format
    /// leaves: zeros, and part of the first pair. The caller must check the rest of the storage.
    pub fn is_blank(&self) -> bool {
        let unfinished = self.copies[..2].iter().flatten().all(|copy| copy.forming);
        let has_data = self.written[2] || self.written[3] || self.far.has_data;
        self.chosen().is_none() && unfinished && !has_data
    }

    /// Whether a data file of this `length` is blank as a whole.
    pub fn is_blank_file(&self, length: BlockCount) -> bool {
        self.is_blank() && length.0 <= SEGMENTS_START_MAX.0
    }
}

async fn search<S: Storage>(storage: &S) -> Result<FarSearch> {
    let end = storage.geometry().length.0.clamp(REGION_END.0, SEGMENTS_START_MAX.0);
    let region = Extent { start: REGION_END, length: BlockCount(end - REGION_END.0) };
    let (mut window, mut search, mut unreadable) =
        (Window::new(storage, region), FarSearch::default(), 0);
    for at in (REGION_END.0..end).map(BlockIndex) {
        let block = window.try_blocks(at, BlockCount(1)).await;
        unreadable += usize::from(block.is_none());
        search.visit(at, block)?;
        if unreadable > UNREADABLE_MAX || window.gone.is_some() {
            return Ok(FarSearch { found: Vec::new(), has_data: true });
        }
    }
    Ok(search)
}

fn is_zero(block: &[u8]) -> bool {
    static ZEROS: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];
    block == &ZEROS[..block.len()]
}

/// Magic, format version and checksum stand where they do in every format to come.
fn refuse_later_format(block: &[u8]) -> Result<()> {
    let format = read_u16(block, 8);
    let is_later = format > NEWEST_FORMAT
        && &block[..8] == MAGIC
        && read_u64(block, CRC_AT) == crc64(&block[..CRC_AT]);
    if is_later { Err(Error::LaterFormat { format }) } else { Ok(()) }
}

/// Writes all copies, so that at every instant two equal ones are stored.
pub async fn write<S: Storage>(storage: &S, superblock: &Superblock) -> Result<()> {
    for copies in [0..2, 2..FAR_COPY + 1] {
        for copy in copies {
            write_copy(storage, superblock, copy).await?;
        }
        storage.flush().await?;
    }
    Ok(())
}

/// Does nothing if the drive has no such copy, or was truncated before it.
async fn write_copy<S: Storage>(storage: &S, superblock: &Superblock, copy: usize) -> Result<()> {
    let Some(at) = existing_block(storage, superblock, copy) else { return Ok(()) };
    let buffer = superblock.encode(copy);
    let reads_as = Superblock::decode(&buffer, copy);
    assert_eq!(reads_as.as_ref(), Some(superblock), "a drive could not be opened by this");
    storage.write(at, buffer, WriteSync::Cached).await
}

fn existing_block(storage: &impl Storage, of: &Superblock, copy: usize) -> Option<BlockIndex> {
    of.block_of(copy).filter(|at| copy != FAR_COPY || at.0 < storage.geometry().length.0)
}

/// Rewrites the copies that differ, one at a time: which two stand is not known beforehand.
async fn repair<S: Storage>(storage: &S, copies: &Copies, chosen: &Superblock) -> Result<()> {
    let mut far = Some(chosen.clone());
    if let Some(at) = existing_block(storage, chosen, FAR_COPY) {
        let (block, read) = storage.read(at, Buffer::zeroed(BlockCount(1))).await;
        far = read.ok().and_then(|()| Superblock::decode(&block, FAR_COPY));
    }
    for (copy, content) in copies.copies.iter().chain([&far]).enumerate() {
        if content.as_ref() != Some(chosen) {
            write_copy(storage, chosen, copy).await?;
            storage.flush().await?;
        }
    }
    Ok(())
}

/// Erases the copies in the first MiB.
pub async fn erase<S: Storage>(storage: &S) -> Result<()> {
    for at in COPIES {
        storage.write(at, Buffer::zeroed(BlockCount(1)), WriteSync::Cached).await?;
    }
    storage.flush().await
}

/// Reads the superblock, and repairs its copies if they differ. `None`: never formatted.
pub async fn open<S: Storage>(storage: &S) -> Result<Option<Superblock>> {
    storage.flush().await?;
    let copies = Copies::read(storage).await?;
    match copies.chosen() {
        Some(_) if storage.geometry().length.0 < REGION_END.0 => {
            let at = BlockIndex(storage.geometry().length.0);
            Err(Error::Corrupt { what: "truncated superblock", at })
        }
        Some(chosen) => {
            repair(storage, &copies, chosen).await?;
            if copies.pair().is_none() {
                tracing::error!(
                    set = chosen.set.0,
                    position = chosen.position,
                    "the drive's first MiB was overwritten or unreadable, and its superblock was restored from \
                     the far copy. Check its file system and device"
                );
            }
            Ok(Some(chosen.clone()))
        }
        None if copies.is_blank() => Ok(None),
        None => Err(copies.fault()),
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::sample;
    use super::*;

    fn copies(contents: [Option<u64>; 4]) -> Copies {
        let written = contents.map(|sequence| sequence.is_some());
        let copies = contents.map(|sequence| sequence.map(sample));
        Copies { copies, written, read_error: None, far: FarSearch::default() }
    }

    fn with_far(contents: [Option<u64>; 4], candidates: &[Superblock]) -> Copies {
        let mut far = FarSearch::default();
        for candidate in candidates {
            let at = candidate.regions.far_copy().expect("it has one");
            far.visit(at, Some(&candidate.encode(FAR_COPY))).expect("its format is known");
        }
        Copies { far, ..copies(contents) }
    }

    #[test]
    fn the_far_copy_is_used_only_if_no_other_copy_contradicts_it() {
        let chosen = |contents, far: &[Superblock]| with_far(contents, far).chosen().cloned();
        assert_eq!(chosen([None; 4], &[sample(5)]), Some(sample(5)));
        assert_eq!(chosen([Some(6), None, None, None], &[sample(5)]), Some(sample(5)));
        assert_eq!(chosen([Some(7), None, None, None], &[sample(5)]), None);
        let foreign = Superblock { salt: 99, ..sample(5) };
        assert_eq!(chosen([Some(5), None, None, None], std::slice::from_ref(&foreign)), None);
        assert_eq!(chosen([None; 4], &[sample(5), foreign]), None);
    }

    #[test]
    fn a_far_copy_in_another_block_is_only_data() {
        let mut far = FarSearch::default();
        far.visit(BlockIndex(700), Some(&sample(5).encode(FAR_COPY))).expect("its format is known");
        let copies = Copies { far, ..copies([None; 4]) };
        assert!(copies.chosen().is_none() && !copies.is_blank());
    }

    #[test]
    fn the_newest_superblock_with_two_copies_is_chosen() {
        let chosen = |contents| copies(contents).chosen().map(|chosen| chosen.sequence);
        assert_eq!(chosen([Some(2), Some(2), Some(1), Some(1)]), Some(2));
        assert_eq!(chosen([Some(2), None, Some(1), Some(1)]), Some(1));
        assert_eq!(chosen([Some(2), Some(2), Some(3), None]), Some(2));
        assert_eq!(chosen([None, Some(2), None, Some(2)]), Some(2));
        assert_eq!(chosen([Some(3), Some(2), Some(1), None]), None);
    }

    #[test]
    fn a_drive_in_use_may_lack_one_superblock_copy() {
        assert!(copies([Some(2), Some(2), Some(1), Some(1)]).are_of(DriveId(1)));
        assert!(copies([Some(2), None, Some(1), Some(1)]).are_of(DriveId(1)));
        assert!(!copies([None, None, Some(1), Some(1)]).are_of(DriveId(1)));
        assert!(!copies([Some(3), Some(2), Some(1), None]).are_of(DriveId(1)), "no two are equal");
        assert!(!copies([Some(1); 4]).are_of(DriveId(2)));
    }

    #[test]
    fn an_unfinished_format_is_blank_and_a_lost_superblock_is_not() {
        assert!(copies([None; 4]).is_blank());
        assert!(copies([Some(1), None, None, None]).is_blank());
        assert!(!copies([Some(1), None, None, Some(2)]).is_blank());
        assert!(!copies([Some(1), Some(1), None, None]).is_blank());
    }
}
