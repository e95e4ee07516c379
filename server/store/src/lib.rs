//! Buckets, objects, versions and multipart uploads on erasure sets, independent of HTTP.
//! The code runs on one core, over a runtime and a mailbox that the simulator can replace.
//!
//! [`Store`] builds the layers below and returns their [`Handle`]s, as in `store.objects().put(..)`.
//! Each layer owns its state and uses only layers that are listed before it.
//!
//! | Layer | Owns |
//! |---|---|
//! | [`ErasureSets`] | set maps, quorums, requests to drives |
//! | [`PayloadIo`] | reading and rebuilding payloads |
//! | [`Registers`] | consensus on keys, routing, range scans; [`ClusterRecords`] across sets |
//! | `Stager` | hashing, compressing, encrypting and writing payloads |
//! | [`SystemValues`], [`Keyring`] | deployment-wide values; encryption keys |
//! | [`minio::Minio`] | the files and the phase of a takeover from MinIO |
//! | [`EventQueue`] | undelivered events |
//! | [`Lister`], [`Buckets`] | listings; buckets and their settings |
//! | [`SetMembership`], [`Repair`] | changes of a set's drives; healing |
//! | [`ReplicationQueue`] | replication rules and queued tasks |
//! | [`Objects`], [`Uploads`] | PUT, GET, DELETE and metadata updates; multipart uploads |
//! | [`catalog::CatalogRecords`] | the records of the buckets' table catalogs |
//!
//! Below the layers are plain values, lowest first: [`rules`], [`api`] and [`mod@format`]. Above them is
//! the crate `basalt-jobs`. Most items that are public only inside a layer's module exist for that crate.
//!
//! Large entry points return boxed futures, because the body of an `async fn` is compiled again in
//! every crate that polls it.

pub mod api;
mod bucket;
pub mod catalog;
pub mod compression;
pub mod encryption;
pub mod error;
mod event_queue;
pub mod format;
pub mod handle;
mod keyring;
mod last_error;
mod list;
pub mod membership;
pub mod minio;
pub mod object;
pub mod payload;
pub mod placement;
pub mod preview;
pub mod register;
pub mod renewal;
pub mod repair;
pub mod replication_queue;
pub mod rules;
pub mod set_name;
pub mod sets;
pub mod shared_memory;
mod shared_read;
mod span;
pub mod staging;
mod store;
pub mod testing;
pub mod upload;
mod value;
pub mod version;
pub mod wrapping;

pub use api::bucket_config::{DefaultEncryption, Lock, Period, RulesRevision};
pub use api::versioning_exclusions::VersioningExclusions;
pub use api::*;
pub use bucket::watch::BucketWatch;
pub use bucket::{Buckets, incarnation_of};
pub use encryption::envelope::{Encryption, Envelope};
pub use encryption::{CustomerKey, RequestedEncryption};
pub use error::{EncryptionError, Error, Result};
pub use event_queue::{EventBatch, EventQueue, EventScan};
pub use format::metadata::HOLD_OFF;
pub use format::restriction::{Edit, Restriction};
pub use handle::Handle;
pub use keyring::{KeyTest, Keyring, service as key_service};
pub use last_error::LastError;
pub use list::Lister;
pub use membership::SetMembership;
pub use membership::fence::MapRenewal;
pub use object::Objects;
pub use object::copy_in_place::InPlaceCopy;
pub use object::replica::Authority;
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
pub use repair::Repair;
pub use repair::lost::LOST_AFTER;
pub use replication_queue::{PendingRemoval, ReplicaOrigin, ReplicationQueue};
pub use rules::merge::{DeletedState, ReplicaUpdate, Stamps};
pub use sets::changes::{ChangeFeed, ChangeFeeds, Changed};
pub use sets::maps::proposer_of_map;
pub use sets::{ClassParity, Deployment, ErasureSets, Feature, watermark};
pub use span::Span;
pub use staging::stage::BytesSource;
pub use store::Store;
pub use upload::Uploads;
pub use upload::checksums::Hasher;
pub use upload::large_put::PUT_BYTES_MAX;
pub use upload::multipart::{PART_BYTES_MIN, PART_NUMBER_MAX};
pub use upload::streaming::PIECE_BYTES;
pub use upload::sweep::UploadSweepCounts;
pub use value::{SystemValues, Value, Values};
pub use version::VersionName;
