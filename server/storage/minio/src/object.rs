//! Everything that a deployment has for one key, joined over its pools. No I/O.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use crate::message::Found;
use crate::metadata::{Record, json};
use crate::order::{self, Counted};
use crate::path::{self, SYSTEM_BUCKET, XL_JSON, XL_META};
use crate::quorum::{Remains, SetVotes, Vote, precedence};
use crate::version::{Location, Name};
use crate::{Distribution, DriveId, Error, Layout, Result, Version};

/// The only drive of a plain-file deployment.
pub(crate) const PLAIN_DRIVE: DriveId = DriveId { set: 0, position: 0 };
const EMPTY_MD5: &[u8] = b"d41d8cd98f00b204e9800998ecf8427e";
const FILE_BLOCK_BYTES: u64 = 4 << 10;
/// By default, MinIO keeps no larger shard inside `xl.meta`.
const INLINE_BYTES_MAX: u64 = 128 << 10;
/// A version's entry in `xl.meta` is at least this long.
const ENTRY_BYTES_MIN: u64 = 128;

#[derive(Clone, Debug, Default)]
pub struct Object {
    /// The visible versions, newest first. Several may have the same time.
    pub versions: Vec<Version>,
    /// Free versions, and deleted versions whose deletion is still to be replicated.
    pub hidden: Vec<Version>,
    /// Describes remains that may be all that is left of a version.
    pub doubt: Option<String>,
    /// The drives with those remains. Empty if the doubt concerns all files of the key.
    pub doubted_drives: Vec<DriveId>,
    /// A drive has a version that was deleted without it, replaced in another pool, or never acknowledged.
    pub has_stale_files: bool,
    /// A drive is offline or lacks the metadata of a counted version.
    pub is_degraded: bool,
    /// A drive that is online lacks it.
    pub is_unhealed: bool,
    /// Every drive replied or is blank.
    pub is_complete: bool,
    /// Half the drives of a set are offline, so a version that only they have is left out.
    pub may_lack_versions: bool,
    /// Empty if no drive has anything.
    pub files: Vec<(DriveId, KeyFiles)>,
}

/// The relative paths of the regular files that belong to one key alone. A path may be absent, or
/// be the directory of another key. A path that ends in `/` is an empty directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyFiles {
    pub data: Vec<Bytes>,
    pub metadata: Vec<Bytes>,
}

impl Object {
    /// Joins the decisions of the key's erasure sets, one in each pool.
    pub(crate) fn decide(layout: &Layout, sets: &[Arc<SetVotes>]) -> Result<Self> {
        let mut object = Self { is_complete: true, ..Self::default() };
        let (mut counted, mut remains) = (Vec::new(), Vec::new());
        for set in sets {
            let decision = set.decide()?;
            object.is_degraded |= decision.is_degraded;
            object.is_unhealed |= decision.is_unhealed;
            object.is_complete &= !set.votes.iter().any(Vote::is_open);
            object.may_lack_versions |= set.may_hide_versions();
            object.add_files(layout, set, &decision.counted);
            if let Some(error) = set.unreadable()
                && (decision.counted.is_empty() || matches!(error, Error::Unsupported(_)))
            {
                object.doubt = Some(error.to_string());
            }
            counted.extend(decision.counted.into_iter().map(|record| (record, set)));
            remains.extend(decision.remains.into_iter().map(|remains| (remains, set)));
        }
        keep_one_per_id(&mut counted);
        let doubts_all_files = object.doubt.is_some();
        for (remains, set) in remains {
            let Remains { record, .. } = &remains;
            let same_id = counted.binary_search_by_key(&record.id, |(other, _)| other.id);
            let is_superseded = same_id.is_ok_and(|at| counted[at].0.time_ns >= record.time_ns);
            if is_superseded || is_obsolete(set, &remains) {
                object.has_stale_files = true;
            } else {
                object.add_doubt(set, &remains);
            }
        }
        if doubts_all_files {
            object.doubted_drives.clear();
        }
        order::newest_first(&mut counted)?;
        for (record, set) in counted {
            let list = if record.is_hidden() { &mut object.hidden } else { &mut object.versions };
            list.push(Version::new(set.name.clone(), record, Location::Shards(set.clone()))?);
        }
        Ok(object)
    }

    fn add_doubt(&mut self, set: &SetVotes, Remains { record, positions, .. }: &Remains) {
        let (id, drives) = (record.name(), positions.len());
        self.doubt = Some(format!("version {id} is on {drives} of the drives, below its quorum"));
        let may_have_it = set.votes.iter().enumerate().filter(|(position, vote)| {
            positions.contains(position) || matches!(vote, Vote::Unreadable(_))
        });
        let drive = |(position, _)| DriveId { set: set.set, position: position as u8 };
        self.doubted_drives.extend(may_have_it.map(drive));
    }

    /// The least space that the files of the visible versions take on each drive.
    pub fn file_bytes(&self) -> u64 {
        let (mut metadata, mut data, mut directories) = (0_u64, 0_u64, BTreeSet::new());
        for version in &self.versions {
            metadata += if version.is_plain_file() { 0 } else { ENTRY_BYTES_MIN };
            let parts = version.encoding.parts.iter().filter(|_| version.has_local_data);
            let shards =
                parts.map(|part| part.stored_size.div_ceil(version.shard_counts().0 as u64));
            let bytes = shards.clone().fold(0, u64::saturating_add);
            if bytes <= INLINE_BYTES_MAX && !version.is_plain_file() {
                metadata += bytes;
            } else if version.record.data_directory.is_none_or(|id| directories.insert(id)) {
                // Versions may share a data directory.
                let files = shards.map(|bytes| bytes.next_multiple_of(FILE_BLOCK_BYTES));
                data = files.fold(data, u64::saturating_add);
            }
        }
        data.saturating_add(metadata.next_multiple_of(FILE_BLOCK_BYTES))
    }

    /// A drive with unreadable metadata is assumed to have the files of the `counted` versions.
    pub(crate) fn add_files(&mut self, layout: &Layout, set: &SetVotes, counted: &[Arc<Record>]) {
        let pool = layout.pool_of(set.set);
        let is_old = pool.is_some_and(|pool| pool.distribution == Distribution::CrcMod);
        // An `xl.json` must go first, because an `xl.meta` beside it hides it.
        let names = if is_old { &[XL_JSON, XL_META][..] } else { &[XL_META] };
        let mut previous = None;
        for (position, vote) in set.votes.iter().enumerate() {
            let records = match vote {
                Vote::Present(metadata) => &metadata.records,
                Vote::Unreadable(_) => counted,
                _ => continue,
            };
            let files = match self.files.last() {
                Some((_, files)) if previous == Some(records) => files.clone(),
                _ => key_files(&set.name.directory(), records, names),
            };
            previous = Some(records);
            self.files.push((DriveId { set: set.set, position: position as u8 }, files));
        }
    }

    /// The object on a plain-file drive.
    pub(crate) fn plain(name: Arc<Name>, found: &Found) -> Result<Self> {
        let mut object = Self { is_complete: true, ..Self::default() };
        let (stored_size, time_ns, fs_json) = match found {
            Found::Plain { size, time_ns, fs_json } => (*size, *time_ns, fs_json),
            Found::Failed(error) => return Err(error.clone()),
            _ => return Ok(object),
        };
        let parsed = json::fs_json(fs_json);
        if parsed.is_none() && !fs_json.is_empty() {
            object.doubt = Some("fs.json is malformed, so the file is served as it is".into());
        }
        let mut record = Record { stored_size, time_ns, ..parsed.unwrap_or_default() };
        // A file that was edited by hand no longer has the parts that fs.json lists.
        let sizes = record.parts.iter().map(|part| part.stored_size);
        if sizes.fold(0, u64::saturating_add) != stored_size {
            record.parts.clear();
        }
        let path = path::join(&name.bucket, &name.key);
        let mut files = KeyFiles { data: vec![path.clone()], metadata: Vec::new() };
        if name.key.ends_with(b"/") {
            record.attributes.insert("etag", EMPTY_MD5);
        } else {
            files.metadata.push(path::fs_json(&name.bucket, &name.key));
        }
        if record.attributes.text("content-type").is_none() {
            let key = String::from_utf8_lossy(&name.key);
            let extension = key.rsplit_once('.').map_or("", |(_, extension)| extension);
            let guess = mime_guess::from_ext(extension).first_raw();
            let content_type = guess.unwrap_or("application/octet-stream");
            record.attributes.insert("content-type", content_type.as_bytes());
        }
        object.files.push((PLAIN_DRIVE, files));
        object.versions.push(Version::new(name, Arc::new(record), Location::File(path))?);
        Ok(object)
    }
}

/// Sorts by id. Of an id in several pools, the latest write stays, and then that of the lowest pool.
/// If pools have copies of one write, its latest state stays.
fn keep_one_per_id(counted: &mut Vec<Counted>) {
    counted.sort_by_key(|(record, set)| (record.id, !record.time_ns, set.set));
    counted.dedup_by(|other, kept| {
        let is_copy = other.0.id == kept.0.id
            && (other.0.time_ns, other.0.etag()) == (kept.0.time_ns, kept.0.etag());
        if is_copy && precedence(&other.0) > precedence(&kept.0) {
            std::mem::swap(other, kept);
        }
        other.0.id == kept.0.id
    });
}

/// Whether nothing is lost with these remains. One drive's record is enough to read a version that is
/// on a tier, and a missing system document can widen access.
fn is_obsolete(set: &SetVotes, Remains { record, is_outvoted, .. }: &Remains) -> bool {
    *is_outvoted && (!record.is_tiered() || record.is_hidden()) && set.name.bucket != SYSTEM_BUCKET
}

fn key_files(directory: &[u8], records: &[Arc<Record>], names: &[&str]) -> KeyFiles {
    let mut data = Vec::new();
    for record in records {
        data.extend(record.parts.iter().flat_map(|part| record.part_paths(directory, part.number)));
    }
    if records.len() > 1 {
        // Versions may share a data directory.
        data.sort_unstable();
        data.dedup();
    }
    KeyFiles { data, metadata: names.iter().map(|name| path::join(directory, name)).collect() }
}
