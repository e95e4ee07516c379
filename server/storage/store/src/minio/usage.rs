//! The usage of the keys that are only in MinIO's files, which the drives' counters do not include.
//! Each erasure set stores one record per bucket. The survey writes it, and conversion reduces it.

use basalt_engine::record::Record;
use basalt_engine::units::{Incarnation, Key, Keyspace, SetIndex};
use basalt_engine::usage::Usage;
use basalt_minio::Version;
use basalt_sets::api::Condition;
use basalt_sets::error::Result;
use basalt_sets::format::set_keys::MINIO_USAGE;
use basalt_sets::register::range::Range;
use basalt_sets::register::write::Write;

use super::{Minio, from_json, to_json};

/// The usage of one key's versions, newest first.
pub fn usage_of(versions: &[Version]) -> Usage {
    let data = || versions.iter().filter(|version| !version.is_marker);
    Usage {
        objects: versions.first().is_some_and(|current| !current.is_marker).into(),
        versions: data().count() as u64,
        markers: (versions.len() - data().count()) as u64,
        bytes: data().map(|version| version.size).sum(),
    }
}

pub fn to_array(usage: Usage) -> [u64; 4] {
    [usage.objects, usage.versions, usage.markers, usage.bytes]
}

pub fn from_array([objects, versions, markers, bytes]: [u64; 4]) -> Usage {
    Usage { objects, versions, markers, bytes }
}

fn key_of(bucket: Option<Incarnation>) -> Key {
    let suffix = bucket.map(|bucket| format!("{:016x}", bucket.0)).unwrap_or_default();
    Key::new(Keyspace::System, Incarnation::default(), [MINIO_USAGE, &suffix].concat().as_bytes())
}

fn decode(record: &Record) -> Result<(u64, [u64; 4])> {
    from_json(MINIO_USAGE, &record.metadata())
}

impl Minio {
    /// The usage on `set` of all buckets, or of `only` one.
    pub(crate) async fn usage(
        &self,
        set: SetIndex,
        only: Option<Incarnation>,
    ) -> Result<Vec<(Incarnation, Usage)>> {
        let mut usages = Vec::new();
        if self.may_have_keys() {
            let (mut range, registers) = (Range::all(set, key_of(only)), self.registers());
            while let Some((_, record)) = Box::pin(range.next(&registers)).await? {
                let (bucket, usage) = decode(&record)?;
                usages.push((Incarnation(bucket), from_array(usage)));
            }
        }
        Ok(usages)
    }

    /// Replaces each counter by `combine` of its stored value and its value in `usage`.
    pub async fn change_usage(
        &self,
        (set, bucket): (SetIndex, &str),
        usage: Usage,
        combine: fn(u64, u64) -> u64,
    ) -> Result<()> {
        let (registers, bucket) = (self.registers(), self.incarnation(bucket));
        let key = key_of(Some(bucket));
        let before = registers.read_key(set, &key).await?;
        let (_, stored) = before.live().map(decode).transpose()?.unwrap_or_default();
        let changed: [u64; 4] = std::array::from_fn(|at| combine(stored[at], to_array(usage)[at]));
        let write = if changed == stored {
            return Ok(());
        } else if changed == [0; 4] {
            Write::tombstone(key, registers.tombstone(), Condition::None, &before)
        } else {
            let record = registers.system_record(to_json(&(bucket.0, changed)));
            Write::staged(key, record, Condition::None, &before, None)
        };
        registers.write_key(set, write).await
    }
}
