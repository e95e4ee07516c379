//! Divides a version's stored bytes into the pieces that become its payloads, and reads them.

use std::ops::Range;

use basalt_minio::{Deployment, StoredReader, Version};
use basalt_sets::api::{BodyDigests, Checksum, Source};
use basalt_sets::error::{Result, SourceError};
use basalt_sets::format::minio_stub::Descriptor;
use basalt_store::minio::records;
use bytes::Bytes;
use xxhash_rust::xxh3::Xxh3Default;

/// An interruption repeats at most this much of an object.
const PIECE_BYTES_MAX: u64 = 1 << 30;

pub(super) struct Piece {
    /// Precedes the stored bytes in the first piece of a version that is not plain.
    pub descriptor: Bytes,
    pub stored: Range<u64>,
}

#[derive(Clone, Copy)]
pub(super) struct PieceDigests {
    pub md5: [u8; 16],
    pub xxh3: u128,
}

/// No piece is empty or spans two parts, so the pieces' MD5s normally give the ETag.
pub(super) fn pieces_of(version: &Version) -> Vec<Piece> {
    let (mut pieces, mut start) = (Vec::new(), 0);
    for part in version.encoding.parts.iter().filter(|_| version.has_local_data) {
        let part_end = start + part.stored_size;
        while start < part_end {
            let end = part_end.min(start + PIECE_BYTES_MAX);
            pieces.push(Piece { descriptor: Bytes::new(), stored: start..end });
            start = end;
        }
    }
    if !records::is_plain(version) {
        let descriptor = Descriptor::of(version).encode();
        match pieces.first_mut() {
            Some(first) => first.descriptor = descriptor,
            None => pieces.push(Piece { descriptor, stored: 0..0 }),
        }
    }
    pieces
}

impl Piece {
    pub(super) fn bytes(&self) -> u64 {
        self.descriptor.len() as u64 + self.stored.end - self.stored.start
    }

    pub(super) fn open(&self, deployment: &Deployment, version: &Version) -> PieceBody {
        PieceBody {
            descriptor: Some(self.descriptor.clone()).filter(|bytes| !bytes.is_empty()),
            reader: (!self.stored.is_empty())
                .then(|| deployment.read(version, self.stored.clone())),
            hash: Xxh3Default::new(),
            failure: None,
        }
    }
}

pub(super) struct PieceBody {
    descriptor: Option<Bytes>,
    reader: Option<StoredReader>,
    hash: Xxh3Default,
    failure: Option<basalt_minio::Error>,
}

impl PieceBody {
    /// The hash of the bytes that were read, or the reason why they ended early.
    pub(super) fn into_hash(self) -> Result<u128> {
        self.failure.map_or(Ok(self.hash.digest128()), |failure| Err(failure.into()))
    }
}

impl Source for PieceBody {
    async fn next(&mut self) -> std::result::Result<Option<Bytes>, SourceError> {
        let next = match (self.descriptor.take(), &mut self.reader) {
            (None, Some(reader)) => reader.next().await.map_err(|failure| {
                self.failure = Some(failure);
                SourceError::Incomplete
            })?,
            (descriptor, _) => descriptor,
        };
        Ok(next.inspect(|bytes| self.hash.update(bytes)))
    }

    fn finish(&mut self, _: &BodyDigests) -> std::result::Result<Vec<Checksum>, SourceError> {
        Ok(Vec::new())
    }
}
