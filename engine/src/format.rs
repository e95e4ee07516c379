//! The on-disk format of frames and entries (`docs/internals/format.md`). The superblock, index,
//! records and checksum blocks have their own modules. All integers are little-endian.
//!
//! **Frame**: a header of [`FRAME_HEADER_BYTES`] and a body, zero-padded to whole blocks. Journal
//! batches and manifests are frames. A frame records its drive and position, so an intact but
//! misplaced frame is rejected. Its checksums are XORed with the drive's salt, which never leaves
//! the drive, so a client cannot write bytes that pass for a frame.
//!
//! **Entry**: an element of a body. Entries hold state rather than deltas, so applying one twice,
//! or an old one before a newer one, is harmless.

mod entry;
mod frame;

pub use entry::{
    ENTRY_FIXED_BYTES_MAX, Entry, Extent, Origin, Span, StoredLocation, byte_position, map_bytes,
    packed_bytes, put_map,
};
pub use frame::{
    FRAME_BLOCKS_MAX, FRAME_HEADER_BYTES, FrameHeader, FrameKind, FrameOwner, add_block, body_crc,
    claimed_owner, decode_frame_header, encode_batch, encode_frame, frame_blocks, frame_body,
};

/// The format of the journal and the index. Formats from 5 on add a [level](crate::level) to it.
pub const FORMAT: u16 = 3;
/// The format that differs only in having several data files.
pub const SEVERAL_FILES_FORMAT: u16 = 4;
/// The oldest format in which a drive without peers may have redundant metadata, whatever its level.
pub const REDUNDANT_METADATA_FORMAT: u16 = 8;
/// The format that differs only in having no drive key.
pub const FORMAT_WITHOUT_DRIVE_KEY: u16 = 2;
/// The format of the earliest pre-release builds.
pub const LEGACY_FORMAT: u16 = 1;
