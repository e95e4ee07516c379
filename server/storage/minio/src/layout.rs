//! The pools and erasure sets of a deployment, and the sets that a key belongs to.

use serde::{Deserialize, Serialize};
use siphasher::sip::SipHasher24;

use crate::path;

/// MinIO allows 16 today. Its first releases allowed more.
pub(crate) const DRIVES_PER_SET_MAX: usize = 32;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layout {
    pub deployment: [u8; 16],
    pub kind: Kind,
    pub pools: Vec<Pool>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// `xl` and `xl-single`
    Erasure,
    /// `fs`: one drive on which each object is a plain file.
    Plain,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pool {
    pub sets: u16,
    pub drives_per_set: u8,
    pub distribution: Distribution,
}

/// The hash that assigns keys to the erasure sets of a pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Distribution {
    CrcMod,
    /// `SIPMOD` and `SIPMOD+PARITY`, which differ only in the default parity.
    SipMod,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DriveId {
    /// Counted through all pools.
    pub set: u16,
    pub position: u8,
}

impl Layout {
    pub fn set_count(&self) -> u16 {
        self.pools.iter().map(|pool| pool.sets).sum()
    }

    pub fn pool_of(&self, set: u16) -> Option<&Pool> {
        let mut end = 0;
        self.pools.iter().find(|pool| {
            end += pool.sets;
            set < end
        })
    }

    pub fn drives_of(&self, set: u16) -> Vec<DriveId> {
        let width = self.pool_of(set).map_or(0, |pool| pool.drives_per_set);
        (0..width).map(|position| DriveId { set, position }).collect()
    }

    /// All drives, in the order of the command line.
    pub fn drives(&self) -> Vec<DriveId> {
        (0..self.set_count()).flat_map(|set| self.drives_of(set)).collect()
    }

    /// The key's erasure set in each pool.
    pub fn sets_of(&self, key: &[u8]) -> Vec<u16> {
        let name = path::stored_name(key);
        let mut first = 0;
        let set_in = |pool: &Pool| {
            let hash = match pool.distribution {
                Distribution::CrcMod => crc_fast::crc32_iso_hdlc(&name).into(),
                Distribution::SipMod => SipHasher24::new_with_key(&self.deployment).hash(&name),
            };
            let set = first + hash.checked_rem(pool.sets.into())? as u16;
            first += pool.sets;
            Some(set)
        };
        self.pools.iter().filter_map(set_in).collect()
    }
}
