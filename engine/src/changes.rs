//! Tracks which key ranges have changed on a drive, so that background work can skip the others.
//!
//! The log is kept only in memory, and only from the first request for it on. It may report that
//! it does not know, but it never omits a change.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::units::{KEY_PREFIX_BYTES, Key, Keyspace};

/// A log with this many ranges forgets them all.
const RANGES_MAX: usize = 8192;
const BYTES_PER_RANGE: u64 = 80;

/// A point in one drive's log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ChangeCursor {
    /// Random, so that a cursor from before a restart or from another drive is recognised.
    pub log: u64,
    pub position: u64,
}

/// What has changed since a cursor.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Changes {
    /// The cursor for the next request.
    pub cursor: ChangeCursor,
    /// `None` if they are unknown or too many. A bucket's prefix in [`Keyspace::Objects`] also
    /// stands for its versions, uploads and parts. A system key's range is its name up to the first `/`.
    pub ranges: Option<Vec<Key>>,
}

pub struct ChangeLog {
    end: ChangeCursor,
    /// The changes up to this position are forgotten.
    start: u64,
    /// The position of each range's last change.
    ranges: BTreeMap<Bytes, u64>,
}

impl ChangeLog {
    pub fn new(id: u64) -> Self {
        Self { end: ChangeCursor { log: id, position: 0 }, start: 0, ranges: BTreeMap::new() }
    }

    pub fn note(&mut self, key: &Key) {
        let mut objects = [Keyspace::Objects as u8; KEY_PREFIX_BYTES];
        let range = if key.space() == Keyspace::System {
            let folder = key.name().split_inclusive(|byte| *byte == b'/').next();
            &key.as_bytes()[..KEY_PREFIX_BYTES + folder.map_or(0, <[u8]>::len)]
        } else {
            objects[1..].copy_from_slice(&key.as_bytes()[1..KEY_PREFIX_BYTES]);
            &objects[..]
        };
        self.end.position += 1;
        if let Some(position) = self.ranges.get_mut(range) {
            *position = self.end.position;
            return;
        }
        if self.ranges.len() == RANGES_MAX {
            self.ranges.clear();
            self.start = self.end.position - 1;
        }
        self.ranges.insert(Bytes::copy_from_slice(range), self.end.position);
    }

    pub fn since(&self, cursor: Option<ChangeCursor>, limit: usize) -> Changes {
        let is_known = |cursor: &ChangeCursor| {
            cursor.log == self.end.log
                && (self.start..=self.end.position).contains(&cursor.position)
        };
        let ranges = cursor.filter(is_known).map(|cursor| {
            let changed = self.ranges.iter().filter(|(_, position)| **position > cursor.position);
            let keys = changed.map(|(range, _)| Key::from_stored(range));
            Vec::from_iter(keys.take(limit + 1).map(|key| key.expect("a range is a key's prefix")))
        });
        Changes { cursor: self.end, ranges: ranges.filter(|ranges| ranges.len() <= limit) }
    }

    pub fn memory_bytes(&self) -> u64 {
        self.ranges.len() as u64 * BYTES_PER_RANGE
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::units::Incarnation;

    fn key(space: Keyspace, bucket: u64, name: &str) -> Key {
        Key::new(space, Incarnation(bucket), name.as_bytes())
    }

    #[test]
    fn a_log_reports_each_range_that_has_changed_since_the_cursor() {
        let mut log = ChangeLog::new(1);
        log.note(&key(Keyspace::Objects, 7, "earlier"));
        let cursor = Some(log.since(None, 10).cursor);
        log.note(&key(Keyspace::Versions, 8, "a/b"));
        log.note(&key(Keyspace::Uploads, 8, "c"));
        log.note(&key(Keyspace::System, 0, "folder/a/b"));
        log.note(&key(Keyspace::System, 8, "name"));
        let expected = vec![
            key(Keyspace::System, 0, "folder/"),
            key(Keyspace::System, 8, "name"),
            key(Keyspace::Objects, 8, ""),
        ];
        let changes = log.since(cursor, 3);
        assert_eq!(changes.ranges, Some(expected));
        assert_eq!(log.since(Some(changes.cursor), 3).ranges, Some(Vec::new()));
        assert_eq!(log.since(cursor, 2).ranges, None);
    }

    #[test]
    fn a_log_does_not_answer_for_changes_that_it_may_have_missed() {
        let mut log = ChangeLog::new(1);
        let first = log.since(None, 10);
        assert_eq!(first.ranges, None);
        for cursor in [ChangeCursor { log: 2, position: 0 }, ChangeCursor { log: 1, position: 1 }] {
            assert_eq!(log.since(Some(cursor), 10).ranges, None);
        }
        (0..RANGES_MAX as u64).for_each(|bucket| log.note(&key(Keyspace::Objects, bucket, "")));
        let full = log.since(Some(first.cursor), RANGES_MAX);
        assert_eq!(full.ranges.map(|ranges| ranges.len()), Some(RANGES_MAX));
        let another = key(Keyspace::Objects, u64::MAX, "");
        log.note(&another);
        assert_eq!(log.since(Some(first.cursor), 2 * RANGES_MAX).ranges, None);
        assert_eq!(log.since(Some(full.cursor), 1).ranges, Some(vec![another]));
    }
}
