//! An open file or object that is being copied, and the checks that it has stayed the same.

use std::fs::{File, Metadata};
use std::io::Write;
use std::ops;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use basalt_encoding::percent;
use basalt_s3_client::Answer;
use crc_fast::CrcAlgorithm;

use super::attributes::{Headers, Stored};
use super::checksum::{self, Crc, Expected};
use super::chunk::{Chunk, read_range};
use super::download::{Range, confirm_size, download};
use super::parts::{PART_BYTES, Parts};
use super::protection::tags_of;
use crate::error::{Error, Result};
use crate::listing::Entry;
use crate::location::{Location, RemotePath};

/// How the data reaches the target.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Route {
    /// This process reads it, and the response shows an object's attributes.
    Read,
    /// The store copies it.
    Copy,
    /// The store copies it, unless it has an attribute that needs care.
    CopyIfPlain,
}

pub(super) enum Source {
    File { file: Arc<File>, name: String, metadata: Metadata },
    Object(Object),
}

pub(super) struct Object {
    path: RemotePath,
    version: Option<String>,
    listed_bytes: u64,
    /// Set only for an object that is read in parts, or that its store copies.
    head: Option<Answer>,
}

impl Object {
    /// The headers that name it as the source of a copy.
    pub(super) fn copy_headers(&self) -> Headers {
        let mut source = b"/".to_vec();
        percent::encode_into(self.path.path().as_bytes(), true, &mut source);
        let mut source = String::from_utf8(source).expect("it is percent-encoded");
        source.extend(self.version.iter().map(|id| format!("?versionId={}", percent::encoded(id))));
        vec![("x-amz-copy-source".to_owned(), source)]
    }

    pub(super) fn has_known_attributes(&self) -> bool {
        self.head.is_some()
    }

    /// Called after a copy in parts, because not every store accepts a precondition for copied parts.
    pub(super) fn check_unchanged(&self) -> Result<()> {
        let identity =
            |it: &Answer| (it.etag.clone(), it.header("last-modified").map(str::to_owned));
        let now = self.path.head(self.version.as_deref())?;
        let is_same = now.as_ref().map(identity) == self.head.as_ref().map(identity);
        if is_same { Ok(()) } else { Err(changed()) }
    }

    fn read(&self, range: Range, sink: &mut dyn FnMut(&[u8]) -> Result<()>) -> Result<Answer> {
        let etag = self.head.as_ref().map(|head| head.etag.as_str());
        download(&self.path, self.version.as_deref(), etag, range, sink)
    }
}

impl Source {
    pub(super) fn open(location: &Location, entry: &Entry, route: Route) -> Result<Self> {
        let path = match location {
            Location::Remote(path) => path.clone(),
            Location::Local(path) => {
                let file = Arc::new(File::open(path)?);
                return Ok(Self::File { metadata: file.metadata()?, name: path.clone(), file });
            }
        };
        let version = entry.version.clone();
        let head = || path.head(version.as_deref())?.ok_or_else(Error::not_found);
        let head = (entry.size > PART_BYTES || route == Route::Copy).then(head).transpose()?;
        let head = head.filter(|head| head.length > Some(PART_BYTES) || route != Route::Read);
        Ok(Self::Object(Object { path, version, listed_bytes: entry.size.min(PART_BYTES), head }))
    }

    /// `None` if it is copied in one piece.
    pub(super) fn parts(&self) -> Result<Option<Parts>> {
        let bytes = match self {
            Self::File { metadata, .. } => Some(metadata.len()),
            Self::Object(object) => object.head.as_ref().and_then(|head| head.length),
        };
        bytes.filter(|bytes| *bytes > PART_BYTES).map(Parts::of).transpose()
    }

    /// The metadata of a file, or of an object whose head was read.
    pub(super) fn headers(&self) -> Stored {
        match self {
            Self::File { name, metadata, .. } => Stored::of_file(name, metadata),
            Self::Object(object) => object.head.as_ref().map(Stored::of_object).unwrap_or_default(),
        }
    }

    /// Text that changes with the content.
    pub(super) fn identity(&self) -> String {
        match self {
            Self::File { metadata, .. } => format!("{} {:?}", metadata.len(), metadata.modified()),
            Self::Object(Object { head, .. }) => {
                format!("{:?}", head.as_ref().map(|it| (&it.etag, it.length)))
            }
        }
    }

    /// The tags as a query.
    pub(super) fn tags(&self) -> Result<String> {
        let Self::Object(object) = self else { return Ok(String::new()) };
        tags_of(&object.path, object.version.as_deref())
    }

    /// The files in /proc have content and the size zero.
    fn has_unstated_content(&self) -> bool {
        matches!(self, Self::File { file, metadata, .. }
            if metadata.len() == 0 && file.read_at(&mut [0], 0).is_ok_and(|bytes| bytes > 0))
    }

    /// Reads a source without parts, and verifies it.
    pub(super) fn read_whole(&self, sink: &mut dyn FnMut(&[u8]) -> Result<()>) -> Result<Stored> {
        match self {
            Self::Object(object) => {
                let answer = object.read(Range::All, sink)?;
                // The object may also have changed since it was listed.
                if let Some(length) = answer.length.filter(|it| *it != object.listed_bytes) {
                    confirm_size(&object.path, object.version.as_deref(), length)?;
                }
                Ok(Stored::of_object(&answer))
            }
            Self::File { metadata, .. } => {
                let end = if self.has_unstated_content() { u64::MAX } else { metadata.len() };
                self.read(0..end, sink)?;
                self.check_unchanged().map(|()| self.headers())
            }
        }
    }

    pub(super) fn read(
        &self,
        range: ops::Range<u64>,
        sink: &mut dyn FnMut(&[u8]) -> Result<()>,
    ) -> Result<()> {
        match self {
            Self::Object(object) => object.read(Range::Of(range), sink).map(drop),
            Self::File { file, .. } => {
                let mut outcome = Ok(());
                checksum::for_each_piece(read_range(file, range), |piece| {
                    outcome = outcome.clone().and_then(|()| sink(piece));
                })?;
                outcome
            }
        }
    }

    /// Reads all of a source that has no parts.
    pub(super) fn whole(&self) -> Result<(Chunk, Stored)> {
        let bytes = match self {
            Self::Object(object) => object.listed_bytes,
            Self::File { .. } if self.has_unstated_content() => PART_BYTES,
            Self::File { metadata, .. } => {
                return Ok((self.chunk(0..metadata.len())?, self.headers()));
            }
        };
        let (mut chunk, mut room) = (Chunk::buffer(bytes)?, PART_BYTES);
        let stored = self.read_whole(&mut |piece| {
            room = room.checked_sub(piece.len() as u64).ok_or_else(changed)?;
            Ok(chunk.write_all(piece)?)
        })?;
        Ok((chunk, stored))
    }

    pub(super) fn chunk(&self, range: ops::Range<u64>) -> Result<Chunk> {
        if let Self::File { file, .. } = self {
            return Chunk::of_file(file, range);
        }
        let mut chunk = Chunk::buffer(range.end - range.start)?;
        self.read(range, &mut |piece| Ok(chunk.write_all(piece)?))?;
        Ok(chunk)
    }

    /// The checksum that the parts must add up to.
    pub(super) fn expected(&self) -> Option<Expected> {
        match self {
            Self::Object(object) => object.head.as_ref().and_then(Expected::of),
            Self::File { .. } => None,
        }
    }

    /// Checks the CRC-64s of the uploaded parts, if they passed through this process.
    pub(super) fn verify(&self, parts: impl Iterator<Item = Option<Crc>>) -> Result<()> {
        if let (Some(Expected::Crc(algorithm @ CrcAlgorithm::Crc64Nvme, value)), Some(parts)) =
            (self.expected(), parts.collect::<Option<Vec<Crc>>>())
        {
            checksum::check(Crc::combine(algorithm, parts.into_iter()) == value)?;
        }
        self.check_unchanged()
    }

    /// The requests for an object have a precondition instead.
    pub(super) fn check_unchanged(&self) -> Result<()> {
        let Self::File { file, metadata, .. } = self else { return Ok(()) };
        let now = file.metadata()?;
        let is_same = now.len() == metadata.len() && now.modified()? == metadata.modified()?;
        if is_same { Ok(()) } else { Err(changed()) }
    }
}

fn changed() -> Error {
    Error::new("it changed while it was copied", "run the command again once it is complete")
}
