//! A small set of prefixes that covers any number of paths of the form `BUCKET/KEY`.
//!
//! While there are few paths, each is its own prefix. Beyond that, the two most similar ones are
//! replaced by what they have in common. The set may thus cover too much, but only in their buckets.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

const COUNT_MAX: usize = 16;
/// The set must fit into an entry's record.
const BYTES_MAX: usize = 900;
const ONE_BYTES_MAX: usize = 300;
pub(crate) const BUCKETS_MAX: usize = 8;
const BUCKET_BYTES_MAX: usize = 63;

/// Sorted, and none begins with another.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Prefixes(Vec<String>);

impl Prefixes {
    pub(crate) fn as_slice(&self) -> &[String] {
        &self.0
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// For a set that a client may have written.
    pub(crate) fn checked(&self) -> Self {
        let mut checked = Self::default();
        self.0.iter().for_each(|prefix| _ = checked.insert(prefix));
        checked
    }

    /// Returns `false` if the path is left out because the set has too many buckets.
    pub(crate) fn insert(&mut self, path: &str) -> bool {
        if covers(&self.0, path.as_bytes()) {
            return true;
        }
        // JSON would make these characters longer.
        let end = path.find(|one: char| one.is_control() || "\"\\".contains(one));
        let path = &path[..path.floor_char_boundary(end.unwrap_or(path.len()).min(ONE_BYTES_MAX))];
        let mut buckets = BTreeSet::from_iter(self.0.iter().map(|prefix| bucket_of(prefix)));
        buckets.insert(bucket_of(path));
        if buckets.len() > BUCKETS_MAX || buckets.contains(&None) {
            return buckets.contains(&None);
        }
        self.add(path.to_owned());
        while self.0.len() > COUNT_MAX || self.0.iter().map(String::len).sum::<usize>() > BYTES_MAX
        {
            let common = self.0.windows(2).map(|pair| common_prefix(&pair[0], &pair[1]));
            let shorter = common.filter(|it| it.contains('/')).max_by_key(|it| it.len());
            let shorter = shorter.unwrap_or_else(|| {
                let longest = self.0.iter().max_by_key(|it| it.len()).expect("it is not empty");
                &longest[..longest.floor_char_boundary(longest.len() - 1)]
            });
            self.add(shorter.to_owned());
        }
        true
    }

    fn add(&mut self, prefix: String) {
        self.0.retain(|other| !other.starts_with(&prefix));
        self.0.insert(self.0.partition_point(|other| *other < prefix), prefix);
    }
}

/// Sorts prefixes, and leaves out those that another covers.
pub(crate) fn outermost(prefixes: impl IntoIterator<Item = String>) -> Vec<String> {
    let mut prefixes = Vec::from_iter(prefixes);
    prefixes.sort_unstable();
    prefixes.dedup_by(|inner, outer| inner.starts_with(&**outer));
    prefixes
}

/// Whether `path` begins with one of the [`outermost`] prefixes.
pub(crate) fn covers(prefixes: &[String], path: &[u8]) -> bool {
    let after = prefixes.partition_point(|prefix| prefix.as_bytes() <= path);
    prefixes[..after].last().is_some_and(|prefix| path.starts_with(prefix.as_bytes()))
}

pub(crate) fn overlap(one: &str, other: &str) -> bool {
    one.starts_with(other) || other.starts_with(one)
}

fn bucket_of(path: &str) -> Option<&str> {
    let (bucket, _) = path.split_once('/')?;
    (1..=BUCKET_BYTES_MAX).contains(&bucket.len()).then_some(bucket)
}

fn common_prefix<'a>(one: &'a str, other: &str) -> &'a str {
    let equal = one.bytes().zip(other.bytes()).take_while(|(a, b)| a == b).count();
    &one[..one.floor_char_boundary(equal)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_set_stays_small_and_covers_every_path_but_not_its_neighbours() {
        let mut paths = Vec::from_iter((0..3000).map(|n| format!("lake/raw/é{}/{n}.orc", n % 70)));
        paths.extend(["lake/one.parquet".into(), format!("other/\"{}", "é".repeat(500))]);
        paths.extend((0..9).map(|n| format!("lake/long/{n}{}", "é".repeat(500))));
        let mut prefixes = Prefixes::default();
        paths.iter().for_each(|path| _ = prefixes.insert(path));
        assert!(paths.iter().all(|path| covers(prefixes.as_slice(), path.as_bytes())));
        for other in ["lake/logs/a", "lake/one.log", "lake/raw2/a", "lake2/raw/é1/1.orc"] {
            assert!(!covers(prefixes.as_slice(), other.as_bytes()), "{other}");
        }
        assert!(serde_json::to_string(&prefixes).expect("texts").len() < 1000);
    }

    #[test]
    fn the_set_never_covers_a_bucket_that_no_path_names() {
        let mut prefixes = Prefixes::default();
        ["", "l", "/", "l\"ogs/a"].iter().for_each(|path| _ = prefixes.insert(path));
        (0..40).for_each(|n| _ = prefixes.insert(&format!("logs{n}/{}", "x".repeat(400))));
        assert!(
            !covers(prefixes.as_slice(), b"logs/a")
                && covers(prefixes.as_slice(), &[b"logs7/", &[b'x'; 400][..]].concat())
        );
    }
}
