//! Bucket usage: objects, versions and bytes, derived from key states. A drive updates the counts
//! with each change ([`crate::index`]), so no scan is needed.
//!
//! Only records known to be decided count. A version that is becoming noncurrent may briefly count
//! twice: as the head of its key and as a noncurrent version.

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
    pub fn plus(self, other: Self) -> Self {
        Self {
            objects: self.objects + other.objects,
            versions: self.versions + other.versions,
            markers: self.markers + other.markers,
            bytes: self.bytes + other.bytes,
        }
    }
}
