//! Bucket usage: objects, versions and bytes, derived from key states. A drive updates the counts
//! with each change ([`crate::index`]), so no scan is needed.
//!
//! Only records known to be decided count. A version that is becoming noncurrent may briefly count
//! twice: as the head of its key and as a noncurrent version.

use crate::acceptor::KeyState;
use crate::record::Kind;
use crate::units::{Key, Keyspace};

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Usage {
    /// Keys that have a current version. One whose current version was removed counts as well, as long as it has
    /// others.
    pub objects: u64,
    /// All versions, but for delete markers.
    pub versions: u64,
    /// Delete markers.
    pub markers: u64,
    /// Of all versions, as they were written.
    pub bytes: u64,
}

impl Usage {
    /// What one key adds to its bucket.
    pub(crate) fn of(key: &Key, state: &KeyState) -> Self {
        let is_object = match key.space() {
            Keyspace::Objects => true,
            Keyspace::Versions => false,
            Keyspace::System | Keyspace::Uploads | Keyspace::Parts => return Self::default(),
        };
        let Some((_, record)) = state.head() else { return Self::default() };
        let is_live = record.kind().is_live();
        Self {
            objects: u64::from(is_object && (is_live || record.kind() == Kind::Removed)),
            versions: u64::from(is_live),
            markers: u64::from(record.kind() == Kind::Marker),
            bytes: if is_live { record.size() } else { 0 },
        }
    }

    pub fn plus(self, other: Self) -> Self {
        Self {
            objects: self.objects + other.objects,
            versions: self.versions + other.versions,
            markers: self.markers + other.markers,
            bytes: self.bytes + other.bytes,
        }
    }
}
