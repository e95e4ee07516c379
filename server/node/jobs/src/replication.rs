//! The store operations of the replication sender: finding pending work and recording its
//! completion.

use basalt_store::Store;

pub(crate) mod backlog;
pub(crate) mod resync;
pub(crate) mod scan;
pub(crate) mod sender_state;
mod tasks;

/// Finds pending replication and records its completion.
#[derive(Clone)]
pub struct Replication {
    pub(crate) store: Store,
}
