//! The checkpoint manifest, which lists the runs of the index ([`crate::tree::run`]).
//!
//! A manifest is a chain of frames, each starting with the location and checksum of the next. The
//! superblock points to two chains with the same content. Format 1 has a different manifest,
//! defined in a submodule.

pub(crate) mod format1;

use crate::buffer::Buffer;
use crate::encoding::{Fields, MalformedEntry};
use crate::error::{Class, Error, Result};
use crate::format::{
    Extent, FRAME_BLOCKS_MAX, FrameHeader, FrameKind, FrameOwner, decode_frame_header, frame_body,
};
use crate::seam::Storage;
use crate::superblock::ManifestLocation;
use crate::tree::run::Runs;

/// Read attempts for corrupt or unreadable data. A single failure may be a transport fault.
pub(crate) const TRIES: usize = 3;
const LINK_BYTES: usize = 24;

/// The body of a frame that holds `part` of a manifest, and is followed by `next`.
pub(crate) fn encode_manifest_link(part: &[u8], next: Option<ManifestLocation>) -> Vec<u8> {
    let link = next.map(|next| [next.extent.start.0, next.extent.length.0, next.body_crc]);
    [link.unwrap_or_default().map(u64::to_le_bytes).as_flattened(), part].concat()
}

/// The opposite of [`encode_manifest_link`].
pub(crate) fn decode_manifest_link(
    body: &[u8],
    checkpoint: u64,
) -> std::result::Result<(&[u8], Option<ManifestLocation>), MalformedEntry> {
    let (link, part) = body.split_at_checked(LINK_BYTES).ok_or(MalformedEntry("length"))?;
    if link == [0; LINK_BYTES] {
        return Ok((part, None));
    }
    let mut link = Fields::of(link);
    Ok((part, Some(ManifestLocation { checkpoint, extent: link.extent()?, body_crc: link.u64()? })))
}

/// A manifest as its two copies give it.
pub(crate) struct LoadedManifest {
    pub runs: Runs,
    /// The frames of the copies that could be read. The blocks of another one are free.
    pub frames: Vec<Extent>,
    /// Why one of the copies could not be read.
    pub fault: Option<Error>,
}

/// Reads both copies of a manifest. Fails where neither can be read, or the storage cannot be reached.
///
/// A release that knows no second copy may have used its blocks for something else. It then fails its checksum.
pub(crate) async fn read_copies<S: Storage>(
    storage: &S,
    owner: FrameOwner,
    first: ManifestLocation,
    copy: Option<ManifestLocation>,
) -> Result<LoadedManifest> {
    let first = read_runs(storage, owner, first).await;
    let Some(copy) = copy else {
        return first.map(|(runs, frames)| LoadedManifest { runs, frames, fault: None });
    };
    match (first, read_runs(storage, owner, copy).await) {
        (Err(error), _) | (_, Err(error)) if error.class() != Class::Drive => Err(error),
        (Ok((runs, frames)), Ok((_, more))) => {
            Ok(LoadedManifest { runs, frames: [frames, more].concat(), fault: None })
        }
        (Ok((runs, frames)), Err(fault)) | (Err(fault), Ok((runs, frames))) => {
            Ok(LoadedManifest { runs, frames, fault: Some(fault) })
        }
        (Err(error), Err(_)) => Err(error),
    }
}

/// The runs that the manifest at `first` lists, and where its frames are stored.
pub(crate) async fn read_runs<S: Storage>(
    storage: &S,
    owner: FrameOwner,
    first: ManifestLocation,
) -> Result<(Runs, Vec<Extent>)> {
    let corrupt = |_| Error::Corrupt { what: "manifest", at: first.extent.start };
    let (mut bytes, mut frames, mut next) = (Vec::new(), Vec::new(), Some(first));
    while let Some(place) = next {
        let is_meant = |header: &FrameHeader| header.body_crc == place.body_crc;
        let body = read_frame(storage, owner, FrameKind::Runs, place.extent, is_meant).await?;
        let (part, following) = decode_manifest_link(&body, first.checkpoint).map_err(corrupt)?;
        bytes.extend_from_slice(part);
        frames.push(place.extent);
        next = following;
    }
    Ok((Runs::decode(&bytes).map_err(corrupt)?, frames))
}

/// The body of the frame in `extent`, if it is whole and the one that is meant.
async fn read_frame<S: Storage>(
    storage: &S,
    owner: FrameOwner,
    kind: FrameKind,
    extent: Extent,
    is_meant: impl Fn(&FrameHeader) -> bool,
) -> Result<Vec<u8>> {
    let what = if kind == FrameKind::RunPage { "page of the index" } else { "manifest" };
    let mut error = Error::Corrupt { what, at: extent.start };
    if extent.length > FRAME_BLOCKS_MAX || extent.end().0 > storage.geometry().length.0 {
        return Err(error);
    }
    for _ in 0..TRIES {
        let (buffer, result) = storage.read(extent.start, Buffer::unwritten(extent.length)).await;
        if let Err(failure) = result {
            error = failure;
        } else if let Some(header) = decode_frame_header(owner, kind, extent.start, &buffer)
            && header.length_blocks() == extent.length
            && is_meant(&header)
            && let Some(body) = frame_body(owner, &header, &buffer)
        {
            return Ok(body.to_vec());
        }
    }
    Err(error)
}
