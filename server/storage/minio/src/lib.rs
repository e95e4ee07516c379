//! Reads the drives that MinIO wrote, and never changes them.
//!
//! A [`Drive`] serves blocking requests from the files of one drive. A [`Deployment`] sends such
//! requests through [`Drives`], decides by quorum which versions exist, and reads their stored
//! bytes. An [`Encoding`] turns stored bytes into the client's. Nothing here reads a clock.

mod binary;
mod dare;
mod deployment;
mod drive;
mod encoding;
mod erasure;
mod error;
mod files;
pub mod format;
mod keys;
mod layout;
pub mod message;
mod metadata;
mod msgpack;
mod object;
mod order;
mod path;
mod quorum;
pub mod system;
pub mod testing;
#[cfg(test)]
mod tests;
mod text;
mod version;

pub use deployment::kes::{KesDecrypt, KesRequest};
pub use deployment::{Deployment, Entry, ListQuery, Page, StoredReader, Upload};
pub use drive::Drive;
pub use encoding::{Checksum, ChecksumKind, Decoder, Encoding, Part, Sse};
pub use error::{DriveError, Error, Result};
pub use files::{FileKind, FileSystem, LocalFiles, Stat};
pub use keys::{Keys, SealedKey};
pub use layout::{Distribution, DriveId, Kind, Layout, Pool};
pub use message::{After, Drives, Reply, Request};
pub use object::{KeyFiles, Object};
pub use path::SYSTEM_BUCKET;
pub use text::{parse_uuid, uuid_text};
pub use version::{RESTORE_HEADER, Replication, Restore, RetentionMode, TierObject, Version};
