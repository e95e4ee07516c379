//! Generates MinIO drives for tests, in memory or in directories.

mod content;
mod drives;
mod generator;
mod memory;
mod xl_meta;

pub use content::{Encryption, Put, restored_until};
pub use drives::{Health, TestDrives};
pub use generator::{Generator, Written};
pub use memory::MemoryFiles;

use crate::{Distribution, Keys, Kind, Layout, Pool};

/// A layout from each pool's number of sets and of drives per set.
pub fn layout(pools: &[(u16, u8)]) -> Layout {
    let pool =
        |&(sets, drives_per_set)| Pool { sets, drives_per_set, distribution: Distribution::SipMod };
    Layout {
        deployment: std::array::from_fn(|index| index as u8),
        kind: Kind::Erasure,
        pools: pools.iter().map(pool).collect(),
    }
}

pub fn plain_layout() -> Layout {
    let pool = Pool { sets: 1, drives_per_set: 1, distribution: Distribution::CrcMod };
    Layout { kind: Kind::Plain, pools: vec![pool], ..layout(&[]) }
}

pub fn keys() -> Keys {
    Keys::new("minioadmin", "minioadmin", vec![("test-key".to_owned(), [7; 32])])
}
