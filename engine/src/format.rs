//! What stands on a drive, byte by byte (see `docs/internals/format.md`), apart from the superblock
//! (`superblock`), the index (`tree`), records (`record`) and checksum blocks of payload (`checksum`).
//!
//! Everything is little-endian. There are two forms:
//!
//! **Frame**: a header of [`FRAME_HEADER_BYTES`] and a body, padded with zeros to whole blocks. A
//! journal batch and a manifest are frames. A frame names its drive and
//! its own position, so that one that is whole but stands elsewhere is not taken for the right one.
//! Its checksums are XORed with the drive's salt, which never leaves the drive: no client can write
//! bytes that pass for a frame.
//!
//! **Entry**: what a body holds. Entries say what is, not what changes, so that applying one twice,
//! or an old one before a newer one, does no harm.

mod compact;
mod entry;
mod frame;

pub use compact::{put_counted, put_id, put_number};
pub use entry::{
    ENTRY_FIXED_BYTES_MAX, Entry, Extent, Fields, MalformedEntry, Origin, Span, Stored,
    byte_position, map_bytes, put_map,
};
pub use frame::{
    FRAME_BLOCKS_MAX, FRAME_HEADER_BYTES, FrameHeader, FrameKind, FrameOwner, body_crc,
    decode_frame_header, encode_frame, frame_blocks, frame_body,
};

/// The format in which drives are made.
pub const FORMAT: u16 = 3;
/// That of a drive with several data files, and the newest that is understood. It differs in nothing else.
pub const SEVERAL_FILES_FORMAT: u16 = 4;
/// It differs only in that it has no [`crate::veil`].
pub const UNVEILED_FORMAT: u16 = 2;
/// That of the first release.
pub const FORMER_FORMAT: u16 = 1;
