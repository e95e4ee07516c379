//! Tiering: versions whose data is in a bucket of another store. The record stays local, with a
//! stub in place of its payloads. A transition uploads the data as tier chunks, and reads fetch
//! them. The sweep finds the chunks of deleted versions through tier references and removes them.
//!
//! Invariants: only the record with the stub releases the payloads, and it is proposed only after
//! the tier has acknowledged every chunk by its MD5 and returned one. No chunk is sent before its
//! tier reference is durable. A tier never sees plaintext, and data that it has altered is never
//! returned.

use basalt_store::Store;

pub(crate) mod events;
mod evidence;
mod minio;
mod reference;
pub(crate) mod restore;
mod scan;
mod set_reference;
pub(crate) mod share;
pub(crate) mod sweep;
#[cfg(test)]
mod tests;
mod transition;
mod upload;
pub(crate) mod usage;

/// Transitions versions to tiers and accounts for them there.
#[derive(Clone)]
pub struct Tiering {
    pub(crate) store: Store,
}
