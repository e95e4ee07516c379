//! Payloads and registers on erasure sets: the layers below the buckets, objects and uploads of
//! `basalt-store`, which also builds them. A layer is used through its [`Handle`], owns its state
//! and uses only layers that are listed before it.
//!
//! | Layer | Owns |
//! |---|---|
//! | [`ErasureSets`] | set maps, quorums, requests to drives |
//! | [`PayloadIo`] | reading and rebuilding payloads |
//! | [`Registers`] | consensus on keys, routing, range scans; [`ClusterRecords`] across sets |
//! | [`staging::Stager`] | hashing, compressing, encrypting and writing payloads |
//!
//! Below the layers are plain values, lowest first: [`rules`], [`api`] and [`mod@format`].

pub mod api;
pub mod compression;
pub mod encryption;
pub mod error;
pub mod format;
pub mod handle;
pub mod key_service;
mod last_error;
pub mod lru;
pub mod payload;
pub mod placement;
pub mod preview;
pub mod register;
pub mod renewal;
pub mod rules;
pub mod set_name;
pub mod sets;
pub mod shared_memory;
pub mod shared_read;
mod span;
pub mod staging;
pub mod version;
pub mod warnings;
pub mod wrapping;

pub use api::bucket_config::{DefaultEncryption, Lock, Period, RulesRevision};
pub use api::versioning_exclusions::VersioningExclusions;
pub use api::*;
pub use encryption::envelope::{Encryption, Envelope};
pub use encryption::{CustomerKey, RequestedEncryption};
pub use error::{EncryptionError, Error, Result};
pub use format::metadata::HOLD_OFF;
pub use format::restriction::{Edit, Restriction};
pub use handle::Handle;
pub use last_error::LastError;
pub use payload::PayloadIo;
pub use payload::body::ObjectBody;
pub use payload::layout::Content;
pub use payload::read::WindowCounts;
pub use payload::tier::stats::TierStats;
pub use payload::tier::{TierRequest, TierTransport};
pub use placement::KeyLocation;
pub use register::Registers;
pub use register::bucket_record::bucket_key;
pub use register::cluster::{ClusterRecords, Restrictions, Revision, SyncCounts, SyncState};
pub use rules::merge::{DeletedState, ReplicaUpdate, Stamps};
pub use sets::changes::{ChangeFeed, ChangeFeeds, Changed};
pub use sets::maps::proposer_of_map;
pub use sets::{ClassParity, Deployment, ErasureSets, Feature, watermark};
pub use span::Span;
pub use staging::stage::BytesSource;
pub use version::VersionName;
