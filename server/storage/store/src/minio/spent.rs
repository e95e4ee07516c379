//! The ranges of a bucket's keys in which MinIO's files no longer define anything. Listings record
//! them, and later listings skip them, so that deleted keys are read once instead of each time.
//!
//! Invariant: a key never returns from its log to the files, so a range stays true for good. Losing
//! one only costs time.

use std::cmp::Reverse;

use basalt_minio::After;
use basalt_sets::error::Result;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Minio, from_json};

const FOLDER: &str = "minio/spent/";
/// A range with fewer keys is not stored.
pub(crate) const KEYS_MIN: u64 = 64;
/// A bucket's record has its longest ranges.
const RANGES_MAX: usize = 64;
/// Follows every key. No UTF-8 text has this byte.
const END: &[u8] = &[0xff];

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Range {
    from: Vec<u8>,
    /// Exclusive.
    to: Vec<u8>,
    /// About how many keys a listing saves.
    keys: u64,
}

/// Ascending, with a gap between any two.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct SpentRanges(Vec<Range>);

/// The least key that a listing may return after this position.
pub(crate) fn bound_of(after: &After) -> Vec<u8> {
    after.lower_bound().unwrap_or_else(|| END.to_vec())
}

/// The inverse of [`bound_of`]. `None` if no key follows.
pub(crate) fn position_of(bound: &[u8]) -> Option<After> {
    Some(match bound.split_last().filter(|_| bound != END)? {
        (0, key) => After::Key(Bytes::copy_from_slice(key)),
        (last, start) => After::Prefix([start, &[last - 1]].concat().into()),
    })
}

impl SpentRanges {
    /// The end of the range that contains `key`.
    pub(crate) fn end_of(&self, key: &[u8]) -> Option<&[u8]> {
        let range = self.0.get(self.0.partition_point(|range| &range.to[..] <= key))?;
        (&range.from[..] <= key).then_some(&range.to[..])
    }

    pub(crate) fn add(&mut self, from: Vec<u8>, to: Vec<u8>, keys: u64) {
        self.join(Range { from, to, keys }, u64::saturating_add);
    }

    fn join(&mut self, mut new: Range, count: fn(u64, u64) -> u64) {
        if new.from >= new.to {
            return;
        }
        let first = self.0.partition_point(|range| range.to < new.from);
        let end = self.0.partition_point(|range| range.from <= new.to);
        for old in self.0.drain(first..end) {
            let keys = count(new.keys, old.keys);
            new = Range { from: new.from.min(old.from), to: new.to.max(old.to), keys };
        }
        self.0.insert(first, new);
    }

    /// The ranges that are worth storing.
    pub(crate) fn longest(&self) -> Self {
        let mut ranges: Vec<Range> =
            self.0.iter().filter(|it| it.keys >= KEYS_MIN).cloned().collect();
        ranges.sort_by_key(|range| Reverse(range.keys));
        ranges.truncate(RANGES_MAX);
        ranges.sort_by(|one, other| one.from.cmp(&other.from));
        Self(ranges)
    }
}

impl Minio {
    pub(crate) async fn spent_ranges(&self, bucket: &str) -> Result<SpentRanges> {
        let name = format!("{FOLDER}{bucket}");
        let stored = self.values().get(&name).await?;
        stored.map_or_else(|| Ok(SpentRanges::default()), |bytes| from_json(&name, &bytes))
    }

    pub(crate) async fn add_spent_ranges(&self, bucket: &str, new: &SpentRanges) -> Result<()> {
        let join = |stored: Option<SpentRanges>| {
            let mut all = stored.unwrap_or_default();
            new.0.iter().for_each(|range| all.join(range.clone(), u64::max));
            Ok(all.longest())
        };
        self.update(&format!("{FOLDER}{bucket}"), join).await
    }

    /// Deletes the ranges of all buckets. They are of no use after the conversion.
    pub async fn forget_spent_ranges(&self) -> Result<()> {
        let values = self.values();
        let mut scan = values.scan(FOLDER);
        while let Some((name, _)) = scan.next(&values).await? {
            values.update(values.get_for_update(&name).await?, None).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_that_touch_are_joined() {
        let mut ranges = SpentRanges::default();
        for (from, to) in [("m", "p"), ("b", "d"), ("x", "y"), ("d", "f"), ("e", "n")] {
            ranges.add(from.into(), to.into(), KEYS_MIN / 2);
        }
        let ends = ["a", "b", "o", "p", "x"].map(|key| ranges.end_of(key.as_bytes()));
        assert_eq!(ends, [None, Some(&b"p"[..]), Some(&b"p"[..]), None, Some(&b"y"[..])]);
        assert_eq!(ranges.longest().end_of(b"x"), None);
    }

    #[test]
    fn a_listing_position_round_trips_through_its_range_bound() {
        for after in [After::Key("a/".into()), After::Prefix("a/".into())] {
            assert_eq!(position_of(&bound_of(&after)), Some(after));
        }
        assert_eq!(position_of(&bound_of(&After::Prefix(Bytes::new()))), None);
    }
}
