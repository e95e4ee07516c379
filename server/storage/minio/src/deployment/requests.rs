//! Typed requests to one drive. What does not fit into one reply is fetched in several.

use std::ops::Range;

use bytes::Bytes;
use futures_util::future::try_join_all;

use crate::error::damaged;
use crate::message::{
    DirectoryEntry, Found, READ_BYTES_MAX, Style, Walk, Walked, unexpected_reply,
};
use crate::metadata::container::metadata_length;
use crate::path::{self, XL_JSON, XL_META};
use crate::version::Name;
use crate::{Deployment, Distribution, DriveError, DriveId, Kind, Reply, Request};

/// Enough for about half a million versions of one key.
const METADATA_BYTES_MAX: u64 = 256 << 20;

type Answer<T> = Result<T, DriveError>;

impl Deployment {
    pub(super) fn style(&self, set: u16) -> Style {
        match (self.layout().kind, self.layout().pool_of(set).map(|pool| pool.distribution)) {
            (Kind::Plain, _) => Style::Plain,
            (_, Some(Distribution::CrcMod)) => Style::XlMetaOrJson,
            _ => Style::XlMeta,
        }
    }

    /// Also returns whether the drive is healing.
    pub(super) async fn ask_key(&self, drive: DriveId, name: &Name) -> Answer<(Found, bool)> {
        let (bucket, key) = (name.bucket.clone(), name.key.clone());
        let request = Request::Key { style: self.style(drive.set), bucket, key };
        let Reply::Key { mut found, is_healing } = self.0.drives.request(drive, request).await?
        else {
            return Err(unexpected_reply());
        };
        self.complete(drive, &name.bucket, &name.key, &mut found).await?;
        Ok((found, is_healing))
    }

    pub(super) async fn ask_walk(&self, drive: DriveId, walk: Walk) -> Answer<Walked> {
        let bucket = walk.bucket.clone();
        let Reply::Walk(mut walked) = self.0.drives.request(drive, Request::Walk(walk)).await?
        else {
            return Err(unexpected_reply());
        };
        for (key, found) in &mut walked.entries {
            self.complete(drive, &bucket, key, found).await?;
        }
        Ok(walked)
    }

    /// Fetches the rest of metadata that is larger than a reply.
    async fn complete(
        &self,
        drive: DriveId,
        bucket: &str,
        key: &[u8],
        found: &mut Found,
    ) -> Answer<()> {
        let Found::Metadata { bytes, size, is_xl_json } = found else { return Ok(()) };
        let rest = bytes.len() as u64..metadata_length(bytes, *size);
        if rest.end > METADATA_BYTES_MAX {
            *found = Found::Failed(damaged(format!("the metadata has {} bytes", rest.end)));
        } else if !rest.is_empty() {
            let file = if *is_xl_json { XL_JSON } else { XL_META };
            let path = path::join(path::key_directory(bucket, key), file);
            match self.ask_range(drive, path, None, rest).await? {
                Some(rest) => *bytes = [&bytes[..], &rest].concat().into(),
                None => *found = Found::Nothing,
            }
        }
        Ok(())
    }

    /// `None` if the file does not exist. The bytes are short if it ends early.
    pub(super) async fn ask_range(
        &self,
        drive: DriveId,
        path: Bytes,
        inline: Option<String>,
        range: Range<u64>,
    ) -> Answer<Option<Bytes>> {
        let requests = range.clone().step_by(READ_BYTES_MAX).map(|offset| {
            let length = (range.end - offset).min(READ_BYTES_MAX as u64) as u32;
            let (path, inline) = (path.clone(), inline.clone());
            self.0.drives.request(drive, Request::Read { path, inline, offset, length })
        });
        let mut pieces = Vec::new();
        for reply in try_join_all(requests).await? {
            match reply {
                Reply::Read(Some(bytes)) => pieces.push(bytes),
                Reply::Read(None) => return Ok(None),
                _ => return Err(unexpected_reply()),
            }
        }
        Ok(if pieces.len() == 1 { pieces.pop() } else { Some(pieces.concat().into()) })
    }

    /// All entries in the order of their names, and whether the drive is healing.
    pub(super) async fn ask_directory(
        &self,
        drive: DriveId,
        path: Bytes,
    ) -> Answer<(Vec<DirectoryEntry>, bool)> {
        let mut all = Vec::<DirectoryEntry>::new();
        loop {
            let after = all.last().map(|entry| entry.name.clone()).unwrap_or_default();
            let request = Request::Directory { path: path.clone(), after };
            let reply = self.0.drives.request(drive, request).await?;
            let Reply::Directory { entries, is_truncated, is_healing } = reply else {
                return Err(unexpected_reply());
            };
            all.extend(entries);
            if !is_truncated {
                return Ok((all, is_healing));
            }
        }
    }
}
