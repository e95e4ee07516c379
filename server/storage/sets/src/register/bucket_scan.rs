//! Reads the records of all buckets, and decides from them whether a bucket was deleted.
//!
//! A record that cannot be decoded may be that of any incarnation. While one exists, nothing counts
//! as left over from a deleted bucket.

use basalt_engine::units::{Incarnation, OperationId};

use super::Registers;
use super::bucket_record::{NAME_PREFIX, bucket_key, writer_of};
use super::cluster::{Consistency, RecordScan};
use crate::api::Bucket;
use crate::error::{Error, Result};
use crate::format::bucket::Value;
use crate::warnings::Warning;

#[derive(Default)]
pub struct BucketScan {
    /// Those whose records can be decoded, ordered by name.
    pub buckets: Vec<Bucket>,
    /// The operation that last wrote the record of each of them.
    pub writers: Vec<OperationId>,
    /// The names of the others, and the incarnations that their records seem to begin with.
    undecodable: Vec<(String, Option<Incarnation>)>,
}

impl BucketScan {
    /// The incarnations that are known to have a record, with their names.
    pub fn names(&self) -> impl Iterator<Item = (Incarnation, &str)> {
        let others = self.undecodable.iter().filter_map(|(name, it)| Some(((*it)?, name.as_str())));
        self.buckets.iter().map(|bucket| (bucket.incarnation, bucket.name.as_str())).chain(others)
    }

    /// Whether an incarnation that is not among [`Self::buckets`] was deleted.
    pub fn is_complete(&self) -> bool {
        self.undecodable.is_empty()
    }

    /// `None` if the bucket was deleted. Fails if that is not certain.
    pub fn name_of(&self, incarnation: Incarnation) -> Result<Option<&str>> {
        match self.names().find(|(known, _)| *known == incarnation) {
            None if !self.is_complete() => Err(Error::BucketUnreadable),
            found => Ok(found.map(|(_, name)| name)),
        }
    }
}

impl Registers {
    pub async fn scan_buckets(&self, consistency: Consistency) -> Result<BucketScan> {
        let (mut found, records) = (BucketScan::default(), self.cluster_records());
        let mut scan = RecordScan::new(bucket_key(""), consistency);
        let warnings = self.sets().warnings();
        let has_warnings = warnings.count(Warning::KeptData) > 0;
        while let Some((key, read)) = scan.next(&records).await? {
            let Some(record) = read.live() else { continue };
            let name = String::from_utf8_lossy(&key.name()[NAME_PREFIX.len()..]).into_owned();
            let Some(value) = Value::of(record) else {
                self.report_undecodable_bucket(&name);
                found.undecodable.push((name, Value::incarnation_in(record)));
                continue;
            };
            if has_warnings {
                warnings.clear(Warning::KeptData, &subject(&name));
            }
            found.buckets.push(value.bucket(&name));
            found.writers.push(writer_of(record));
        }
        Ok(found)
    }

    pub(super) fn report_undecodable_bucket(&self, bucket: &str) {
        let text = "The record of a bucket cannot be decoded, so the bucket is unavailable and its \
                    data is kept. The log names it.";
        if self.sets().warnings().raise(Warning::KeptData, &subject(bucket), text.to_owned()) {
            tracing::error!(
                bucket,
                "the bucket's record cannot be decoded: the bucket is unavailable, and its data \
                 is kept. Run the newest release that has run on these drives"
            );
        }
    }
}

fn subject(bucket: &str) -> String {
    format!("record of bucket {bucket}")
}
