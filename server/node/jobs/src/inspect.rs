//! Reports the redundancy of versions on demand, for health checks and `mc admin heal`.

use basalt_store::Store;

pub mod examine;
mod last_shards;
mod other_sets;
pub mod readability;
pub mod redundancy;

/// Reports the redundancy of versions.
#[derive(Clone)]
pub struct Inspector {
    pub(crate) store: Store,
}
