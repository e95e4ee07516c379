//! The object layer: bucket and object operations on erasure sets, independent of HTTP.
//!
//! The code runs on one core and is generic over the runtime and the mailbox, so the simulator runs
//! the production code.

pub mod api;
pub mod bucket;
mod clear;
mod delete;
mod encryption;
pub mod error;
mod expiry;
mod get;
mod home;
mod key;
mod list;
mod metadata;
mod payload;
pub mod placement;
mod pools;
mod purge;
mod put;
pub mod redundancy;
pub mod repair;
mod replication;
pub mod rules;
mod set_aside;
pub mod store;
mod tagging;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
mod tier;
mod upgrade;
mod upload;
mod value;
pub mod version;
pub mod wrapping;

pub use api::*;
pub use bucket::encryption::DefaultEncryption;
pub use bucket::exempt::VersioningExclusions;
pub use bucket::lock::{Lock, Period};
pub use bucket::rules::RulesRevision;
pub use encryption::envelope::{Encryption, Envelope};
pub use encryption::{CustomerKey, EncryptionError, RequestedEncryption};
pub use error::{Error, Result};
pub use expiry::{ExpiryCounts, LifecyclePass, LifecycleStep};
pub use get::ObjectBody;
pub use metadata::HOLD_OFF;
pub use payload::read::WindowCounts;
#[cfg(any(test, feature = "testing"))]
pub use payload::stage::BytesSource;
pub use payload::unnamed::MapRenewal;
pub use pools::growth::LogMoveProgress;
pub use pools::payload_home::PayloadMoveProgress;
pub use purge::{Purge, Purged};
pub use repair::lost::LOST_AFTER;
pub use replication::{
    BacklogScan, PendingItem, PendingRemoval, PendingSubject, PendingVersion, ReplicaOrigin,
    ReplicaUpdate,
};
pub use store::{ClassParity, Deployment, KeyLocation, Store};
pub use tier::sweep::{Sweep as TierSweep, TierUsage};
pub use tier::{TierRequest, TierTransport};
pub use upload::checksums::Hasher;
pub use upload::multipart::{PART_BYTES_MIN, PART_NUMBER_MAX};
pub use upload::pieces::PIECE_BYTES;
pub use upload::upload_sweep::UploadSweepCounts;
pub use value::{Value, Values};
pub use version::VersionName;
