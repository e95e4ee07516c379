//! One drive's record of one version, in a form that is the same for all of MinIO's formats.

pub(crate) mod body;
pub(crate) mod container;
pub(crate) mod json;

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::error::damaged;
use crate::layout::DRIVES_PER_SET_MAX;
use crate::{Error, Result, path, uuid_text};

/// No sum or product of sizes below this limit overflows.
pub(crate) const SIZE_MAX: u64 = 1 << 56;
const BLOCK_BYTES_MAX: u64 = 64 << 20;
pub(crate) const INTERNAL: &str = "x-minio-internal-";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Record {
    pub id: Option<[u8; 16]>,
    pub time_ns: u64,
    pub is_marker: bool,
    pub stored_size: u64,
    pub coding: Coding,
    /// For each position in the erasure set its shard, counted from 1.
    pub distribution: Vec<u8>,
    /// `None` for a version that was written as `xl.json`.
    pub data_directory: Option<[u8; 16]>,
    pub parts: Vec<PartRecord>,
    pub attributes: Attributes,
    /// The hash of the version in its header, or zeros if the file has no headers.
    pub signature: [u8; 4],
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Coding {
    pub data: usize,
    pub parity: usize,
    pub block_size: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PartRecord {
    pub number: u32,
    pub stored_size: u64,
    pub size: Option<u64>,
    pub etag: String,
    pub index: Bytes,
}

/// User and system metadata, by names in lower case.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Attributes {
    pub public: BTreeMap<String, Vec<u8>>,
    /// Without the prefix [`INTERNAL`].
    pub internal: BTreeMap<String, Vec<u8>>,
}

impl Attributes {
    /// Of two spellings of a name, the one in lower case wins.
    pub(crate) fn insert(&mut self, name: &str, value: &[u8]) {
        let mut lower = name.to_ascii_lowercase();
        let is_lower = lower == name;
        let mut map = &mut self.public;
        if lower.starts_with(INTERNAL) {
            lower.drain(..INTERNAL.len());
            map = &mut self.internal;
        }
        if is_lower || !map.contains_key(&lower) {
            map.insert(lower, value.to_vec());
        }
    }

    /// An empty value is none.
    pub(crate) fn text(&self, name: &str) -> Option<&str> {
        str::from_utf8(self.public.get(name)?).ok().filter(|text| !text.is_empty())
    }

    pub(crate) fn internal_text(&self, name: &str) -> Option<&str> {
        str::from_utf8(self.internal.get(name)?).ok().filter(|text| !text.is_empty())
    }
}

impl Record {
    fn validated(self) -> Result<Self> {
        let Coding { data, parity, block_size } = self.coding;
        let width = self.distribution.len();
        let is_valid = data > 0
            && width <= DRIVES_PER_SET_MAX
            && data.checked_add(parity) == Some(width)
            && (1..=width as u8).all(|shard| self.distribution.contains(&shard))
            && (1..=BLOCK_BYTES_MAX).contains(&block_size);
        if self.is_marker || is_valid {
            Ok(self)
        } else {
            Err(damaged("a version has invalid erasure coding parameters"))
        }
    }

    /// Whether both describe the same write, so that their shards belong together.
    pub(crate) fn is_same_write(&self, other: &Self) -> bool {
        let summary = |it: &Self| (it.id, it.time_ns, it.is_marker, it.stored_size, it.coding);
        let part = |part: &PartRecord| (part.number, part.stored_size);
        // Two writes of the null version can have the same time and size.
        summary(self) == summary(other)
            && (self.data_directory == other.data_directory || self.etag() == other.etag())
            && self.parts.iter().map(part).eq(other.parts.iter().map(part))
    }

    pub(crate) fn etag(&self) -> Option<&str> {
        let text = |name| self.attributes.text(name);
        Some(text("etag").or_else(|| text("md5sum"))?.trim_matches('"'))
    }

    /// The version id, as clients and the map of inline data spell it.
    pub(crate) fn name(&self) -> String {
        self.id.as_ref().map_or_else(|| "null".to_owned(), uuid_text)
    }

    pub(crate) fn is_free_version(&self) -> bool {
        self.attributes.internal.contains_key("free-version")
    }

    pub(crate) fn is_hidden(&self) -> bool {
        self.is_free_version() || self.attributes.internal_text("purgestatus").is_some()
    }

    pub(crate) fn is_tiered(&self) -> bool {
        self.attributes.internal_text("transition-status") == Some("complete")
    }

    /// Only a hint: a copy inherits the mark of its source, and may have part files all the same.
    pub(crate) fn is_inline(&self) -> bool {
        self.attributes.internal.contains_key("inline-data") && self.has_local_data()
    }

    pub(crate) fn has_local_data(&self) -> bool {
        let is_restored = |state: &str| state.replace('"', "").contains("ongoing-request=false");
        !self.is_marker
            && (!self.is_tiered() || self.attributes.text("x-amz-restore").is_some_and(is_restored))
    }

    /// The paths at which a part's shard may be, given the directory of the key.
    pub(crate) fn part_paths(&self, directory: &[u8], number: u32) -> Vec<Bytes> {
        let below = |folder: &str| path::join(directory, format!("{folder}part.{number}"));
        match &self.data_directory {
            Some(id) => vec![below(&(uuid_text(id) + "/"))],
            None => vec![below(""), below("legacy/")],
        }
    }
}

fn whole_file_hashes() -> Error {
    Error::Unsupported(
        "the object has the bit rot hashes of releases before 2019; upload it to MinIO again"
            .into(),
    )
}
