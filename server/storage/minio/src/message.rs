//! Requests to one drive and their replies, and how both travel between nodes.

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

use crate::binary::{binary, decode, encode};
use crate::error::damaged;
use crate::{DriveError, DriveId, Error, Result};

/// The most bytes of one file in a reply.
pub(crate) const READ_BYTES_MAX: usize = 2560 << 10;
/// A reply of this size gets no further entry. With its last entry it stays below 4 MiB.
pub(crate) const PAGE_BYTES: usize = 1 << 20;

/// Delivers requests to local and remote drives. It fails a request that takes too long.
pub trait Drives {
    fn request(
        &self,
        drive: DriveId,
        request: Request,
    ) -> LocalBoxFuture<'static, Result<Reply, DriveError>>;
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    Key {
        style: Style,
        bucket: String,
        key: Bytes,
    },
    Walk(Walk),
    /// Part of a file or, with `inline`, of that version's inline shard in an `xl.meta`.
    Read {
        path: Bytes,
        inline: Option<String>,
        offset: u64,
        length: u32,
    },
    /// The entries of a directory that sort after a name. The empty path is the drive's directory.
    Directory {
        path: Bytes,
        after: Bytes,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    Key {
        found: Found,
        is_healing: bool,
    },
    Walk(Walked),
    /// `None` if there is no such file. The bytes are short if the file ends.
    Read(Option<Bytes>),
    Directory {
        entries: Vec<DirectoryEntry>,
        is_truncated: bool,
        is_healing: bool,
    },
}

/// Which files make an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Style {
    XlMeta,
    XlMetaOrJson,
    Plain,
}

/// Where a listing continues.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum After {
    Key(Bytes),
    /// After all keys with this prefix.
    Prefix(Bytes),
}

/// Asks for a drive's keys in byte order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Walk {
    pub style: Style,
    pub bucket: String,
    pub prefix: Bytes,
    pub after: Option<After>,
    pub folders: bool,
    pub with_inline: bool,
    pub limit: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Walked {
    pub entries: Vec<(Bytes, Found)>,
    /// Prefixes whose directories could not be read, each with the cause.
    pub unreadable: Vec<(Bytes, String)>,
    pub next: Option<After>,
    pub is_healing: bool,
}

/// What one drive has for a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Found {
    Nothing,
    /// The start of `xl.meta` or `xl.json`, and the size of the whole file.
    Metadata {
        bytes: Bytes,
        size: u64,
        is_xl_json: bool,
    },
    /// A plain file or an empty directory. `fs_json` is empty if there is none.
    Plain {
        size: u64,
        time_ns: u64,
        fs_json: Bytes,
    },
    /// A common prefix in a walk.
    Folder,
    Failed(Error),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirectoryEntry {
    pub name: Bytes,
    pub is_file: bool,
    pub size: u64,
    pub time_ns: u64,
    /// Only for the metadata files of uploads.
    pub content: Bytes,
}

binary!(enum Request {
    0 => Key { style, bucket, key },
    1 => Walk(walk),
    2 => Read { path, inline, offset, length },
    3 => Directory { path, after },
});
binary!(enum Reply {
    0 => Key { found, is_healing },
    1 => Walk(walked),
    2 => Read(bytes),
    3 => Directory { entries, is_truncated, is_healing },
});
binary!(enum Style { 0 => XlMeta, 1 => XlMetaOrJson, 2 => Plain });
binary!(enum After { 0 => Key(key), 1 => Prefix(prefix) });
binary!(struct Walk { style, bucket, prefix, after, folders, with_inline, limit });
binary!(struct Walked { entries, unreadable, next, is_healing });
binary!(enum Found {
    0 => Nothing,
    1 => Metadata { bytes, size, is_xl_json },
    2 => Plain { size, time_ns, fs_json },
    3 => Folder,
    4 => Failed(error),
});
binary!(enum Error {
    0 => Unavailable(cause),
    1 => Damaged(cause),
    2 => Unsupported(cause),
    3 => Key(cause),
    4 => KeyService(cause),
});
binary!(struct DirectoryEntry { name, is_file, size, time_ns, content });

impl Request {
    pub fn encode(&self) -> Bytes {
        encode(self)
    }

    pub fn decode(bytes: Bytes) -> Result<Self> {
        decode(bytes).ok_or_else(|| damaged("a peer sent a malformed drive request"))
    }
}

impl Reply {
    pub fn encode(&self) -> Bytes {
        encode(self)
    }

    pub fn decode(bytes: Bytes) -> Result<Self> {
        decode(bytes).ok_or_else(|| damaged("a peer sent a malformed drive reply"))
    }
}

impl After {
    /// The least byte string that the listing may still return, if there is one.
    pub fn lower_bound(&self) -> Option<Vec<u8>> {
        match self {
            Self::Key(key) => Some([key, &[0][..]].concat()),
            Self::Prefix(prefix) => {
                let last = prefix.iter().rposition(|byte| *byte != 0xff)?;
                Some([&prefix[..last], &[prefix[last] + 1]].concat())
            }
        }
    }

    /// Whether the listing has already passed the key.
    pub(crate) fn covers(&self, key: &[u8]) -> bool {
        match self {
            Self::Key(last) => key <= &last[..],
            Self::Prefix(prefix) => key < &prefix[..] || key.starts_with(prefix),
        }
    }
}

pub(crate) fn unexpected_reply() -> DriveError {
    DriveError::Offline("the reply does not match the request".into())
}
