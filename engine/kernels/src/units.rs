//! Newtypes for the numbers and identifiers that must not be mixed up. Names end with their unit.
//!
//! Every integer that is stored is little-endian, except inside [`Key`], whose bytes are ordered as
//! the index orders keys.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use bytes::Bytes;

/// The unit of drive I/O and of checksums, in bytes.
pub const BLOCK_BYTES: usize = 4096;
/// No set has more drives than this.
pub const SET_DRIVES_MAX: usize = 16;
/// Shards up to this size are packed into segments, most of them by way of the journal; larger ones
/// get an extent of their own.
pub const SMALL_SHARD_BYTES_MAX: u64 = 64 * 1024;
/// Longest object key S3 allows, in bytes of UTF-8.
pub const OBJECT_KEY_BYTES_MAX: usize = 1024;

/// Position of a block on a drive, counted from the start of its data file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct BlockIndex(pub u64);

/// A number of blocks.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct BlockCount(pub u64);

impl BlockIndex {
    #[inline]
    pub const fn offset_bytes(self) -> u64 {
        self.0 * BLOCK_BYTES as u64
    }
    #[must_use]
    #[inline]
    pub const fn plus(self, count: BlockCount) -> Self {
        Self(self.0 + count.0)
    }
}

impl BlockCount {
    #[inline]
    pub const fn bytes(self) -> u64 {
        self.0 * BLOCK_BYTES as u64
    }
    /// The blocks that hold `bytes` bytes.
    #[inline]
    pub const fn covering(bytes: u64) -> Self {
        Self(bytes.div_ceil(BLOCK_BYTES as u64))
    }
}

impl fmt::Debug for BlockIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "block {}", self.0)
    }
}

impl fmt::Debug for BlockCount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} blocks", self.0)
    }
}

macro_rules! id128 {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
        pub struct $name(pub u128);

        impl fmt::Display for $name {
            /// The form of a UUID: 8-4-4-4-12 hexadecimal digits.
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                let hex = format!("{:032x}", self.0);
                write!(
                    f,
                    "{}-{}-{}-{}-{}",
                    &hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]
                )
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }
    };
}

id128!(
    /// Names one formatted drive for as long as its contents live.
    DriveId
);
id128!(
    /// Names the deployment; keys the placement hash.
    DeploymentId
);
id128!(
    /// Names one client operation. Decided in at most one slot.
    OperationId
);
id128!(
    /// Names one version of an object towards clients.
    VersionId
);
id128!(
    /// Names one payload: the coded bytes that a record points to.
    PayloadId
);

/// One life of a bucket name: a bucket that is deleted and recreated has another incarnation.
/// Incarnation 0 is the reserved system keyspace.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Incarnation(pub u64);

impl Incarnation {
    /// In the prefix of a listing, stands for every bucket. Buckets have lower incarnations.
    pub const ANY: Self = Self(u64::MAX - 1);
    /// The system keys of undelivered events.
    pub const EVENTS: Self = Self(u64::MAX);
}

/// Position of a drive within its set, from 0.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct DriveIndex(pub u8);

/// Position of a set within the deployment, from 0.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct SetIndex(pub u16);

/// Version of a set's map of drives, and nothing else.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Epoch(pub u64);

/// One consensus instance of a key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Slot {
    pub generation: u32,
    pub sequence: u32,
}

impl Slot {
    /// Where the slots of a key that is absent at `generation` begin.
    #[inline]
    pub const fn first(generation: u32) -> Self {
        Self { generation, sequence: 1 }
    }
    #[must_use]
    #[inline]
    pub fn next(self) -> Self {
        let sequence = self.sequence.checked_add(1).expect("a key has fewer than 2^32 slots");
        Self { generation: self.generation, sequence }
    }
}

impl fmt::Debug for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.generation, self.sequence)
    }
}

/// Order of proposals within a slot. Ballot 0 is the one-round ballot that every node may use;
/// a classic ballot belongs to one proposer: `proposer` is drawn at random when a core starts, so
/// that a restarted proposer never repeats a ballot of its former life.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Ballot {
    pub round: u32,
    pub proposer: u64,
}

impl Ballot {
    pub const FAST: Self = Self { round: 0, proposer: 0 };
    #[inline]
    pub const fn is_fast(self) -> bool {
        self.round == 0
    }
}

impl fmt::Debug for Ballot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "b{}/{:x}", self.round, self.proposer)
    }
}

/// Which family of keys a key belongs to. The numbers are stored.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[repr(u8)]
pub enum Keyspace {
    /// Buckets, the maps of sets, settings.
    System = 0,
    /// Objects.
    Objects = 1,
    /// One register for each multipart upload.
    Uploads = 2,
    /// Parts of multipart uploads.
    Parts = 3,
    /// Versions of objects that are not the head of their key any more.
    Versions = 4,
}

/// A key as the index orders it: keyspace (1 byte), bucket incarnation (8 bytes, big-endian),
/// then the name's bytes as they are. Names are bytes, never paths.
#[derive(Clone, Eq, PartialOrd, Ord)]
pub struct Key(Arc<[u8]>);

impl PartialEq for Key {
    /// Most comparisons are between clones of one key, which share their bytes.
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0) || self.as_bytes() == other.as_bytes()
    }
}

impl Hash for Key {
    fn hash<H: Hasher>(&self, into: &mut H) {
        self.as_bytes().hash(into);
    }
}

/// Bytes of a [`Key`] before its name.
pub const KEY_PREFIX_BYTES: usize = 9;
/// Longest [`Key`]: the longest name is a part's, which adds 22 bytes to the object's.
pub const KEY_BYTES_MAX: usize = KEY_PREFIX_BYTES + OBJECT_KEY_BYTES_MAX + 32;

/// The first byte of the names of catalog records, which are in the keyspace of objects. No object
/// key begins with it, because it is not valid UTF-8.
pub const CATALOG_PREFIX: u8 = 0xff;

impl Key {
    pub fn new(space: Keyspace, bucket: Incarnation, name: &[u8]) -> Self {
        let length = KEY_PREFIX_BYTES + name.len();
        assert!(length <= KEY_BYTES_MAX, "the name of a key has {} bytes", name.len());
        let mut shared: Arc<[u8]> = std::iter::repeat_n(space as u8, length).collect();
        let bytes = Arc::get_mut(&mut shared).expect("it is new");
        bytes[1..KEY_PREFIX_BYTES].copy_from_slice(&bucket.0.to_be_bytes());
        bytes[KEY_PREFIX_BYTES..].copy_from_slice(name);
        Self(shared)
    }

    /// A key after all others of this keyspace and bucket. Their names are UTF-8, perhaps after
    /// [`CATALOG_PREFIX`].
    #[must_use]
    #[inline]
    pub fn end_of_bucket(&self) -> Self {
        Self::new(self.space(), self.bucket(), &[CATALOG_PREFIX, u8::MAX])
    }

    /// The key whose stored form is `bytes`, if they can be one.
    #[inline]
    pub fn from_stored(bytes: &[u8]) -> Option<Self> {
        Self::is_stored(bytes).then(|| Self(bytes.into()))
    }

    /// Whether `bytes` can be the stored form of a key.
    #[inline]
    pub fn is_stored(bytes: &[u8]) -> bool {
        (KEY_PREFIX_BYTES..=KEY_BYTES_MAX).contains(&bytes.len()) && bytes[0] <= 4
    }

    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
    /// The stored form, shared with this key.
    #[inline]
    pub fn shared(&self) -> Arc<[u8]> {
        Arc::clone(&self.0)
    }
    #[inline]
    pub fn name(&self) -> &[u8] {
        &self.0[KEY_PREFIX_BYTES..]
    }
    /// Whether this is a record of a bucket's table catalog. These sort after all objects.
    #[inline]
    pub fn is_catalog_record(&self) -> bool {
        self.space() == Keyspace::Objects && self.name().first() == Some(&CATALOG_PREFIX)
    }
    /// A copy of the name.
    #[inline]
    pub fn name_bytes(&self) -> Bytes {
        Bytes::copy_from_slice(self.name())
    }
    #[inline]
    pub fn space(&self) -> Keyspace {
        match self.0[0] {
            0 => Keyspace::System,
            1 => Keyspace::Objects,
            2 => Keyspace::Uploads,
            3 => Keyspace::Parts,
            _ => Keyspace::Versions,
        }
    }
    #[inline]
    pub fn bucket(&self) -> Incarnation {
        let bytes: [u8; 8] = self.0[1..KEY_PREFIX_BYTES].try_into().expect("eight bytes");
        Incarnation(u64::from_be_bytes(bytes))
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}/{:x}/{}", self.space(), self.bucket().0, self.name().escape_ascii())
    }
}
