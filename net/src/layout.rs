//! The parameters of a deployment's layout that the configuration and the store share.

/// The number of partitions, the units in which keys move between erasure sets. It is a power of
/// two and never changes.
pub const PARTITIONS: u16 = 16_384;

/// The number of parity shards of each storage class on one erasure set.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClassParity {
    pub standard: u8,
    pub reduced_redundancy: u8,
}
