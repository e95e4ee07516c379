//! Buckets, objects, versions and multipart uploads on erasure sets, independent of HTTP.
//! The code runs on one core, over a runtime and a mailbox that the simulator can replace.
//!
//! [`Store`] builds the layers of `basalt-sets` and those below, and returns their handles, as in
//! `store.objects().put(..)`.
//! Each layer owns its state and uses only layers that are listed before it.
//!
//! | Layer | Owns |
//! |---|---|
//! | [`SystemValues`], [`Keyring`] | deployment-wide values; encryption keys |
//! | [`minio::Minio`] | the files and the phase of a takeover from MinIO |
//! | [`EventQueue`] | undelivered events |
//! | [`Lister`], [`Buckets`] | listings; buckets and their settings |
//! | [`SetMembership`], [`Repair`] | changes of a set's drives; healing |
//! | [`ReplicationQueue`] | replication rules and queued tasks |
//! | [`Objects`], [`Uploads`] | PUT, GET, DELETE and metadata updates; multipart uploads |
//! | [`catalog::CatalogRecords`] | the records of the buckets' table catalogs |
//!
//! This crate re-exports the types of `basalt-sets` that are part of its interface. Above it is
//! `basalt-jobs`. Most items that are public only inside a layer's module exist for that crate.
//!
//! Large entry points return boxed futures, because the body of an `async fn` is compiled again in
//! every crate that polls it.

mod bucket;
pub mod catalog;
mod event_queue;
mod keyring;
mod layer;
mod list;
pub mod membership;
pub mod minio;
pub mod object;
pub mod repair;
pub mod replication_queue;
mod store;
mod stored_pass;
pub mod testing;
#[cfg(test)]
mod tests;
pub mod upload;
mod value;

pub use basalt_sets::api::bucket_config::Training;
pub use basalt_sets::{
    Algorithm, Body, BodyDigests, Bucket, BytesSource, ChangeFeed, ChangeFeeds, Changed, Checksum,
    ClassParity, CompletionClaims, Condition, Content, CustomerKey, DAY_MS, DefaultEncryption,
    Deleted, DeletedState, Deletion, Deployment, Edit, Encryption, EncryptionError, Envelope,
    ErasureSets, Error, Feature, HOLD_OFF, LastError, List, ListFrom, ListUploads, ListVersions,
    Listed, ListedObject, ListedPart, ListedUpload, ListedVersion, Listing, Lock, Metadata,
    NewUpload, ObjectBody, ObjectInfo, ObjectPart, OpenUpload, PartListing, PartName, PayloadIo,
    Period, Put, ReplicaUpdate, RequestedEncryption, RestoreStatus, Restriction, Restrictions,
    Result, Revision, RulesRevision, Source, Span, Stamps, StorageClass, SyncCounts, SyncState,
    Tags, TierRequest, TierStats, TierTransport, UploadChecksum, UploadListing, UploadsFrom,
    VersionListing, VersionName, Versioning, VersioningExclusions, VersionsFrom, WindowCounts,
    Written, bucket_key, proposer_of_map,
};
pub use bucket::parts::PartUsage;
pub use bucket::setting_table::BucketSetting;
pub use bucket::watch::BucketWatch;
pub use bucket::{Buckets, incarnation_of};
pub use event_queue::{EventBatch, EventQueue, EventScan, OpenBatch, set_aside_queue};
pub use keyring::{KeyTest, Keyring, ROTATION_INTERVAL, Rewrapper};
pub use layer::Layer;
pub use list::Lister;
pub use membership::SetMembership;
pub use membership::fence::MapRenewal;
pub use object::Objects;
pub use object::copy_in_place::InPlaceCopy;
pub use object::replica::Authority;
pub use repair::Repair;
pub use repair::lost::LOST_AFTER;
pub use replication_queue::{PendingRemoval, ReplicaOrigin, ReplicationQueue};
pub use store::Store;
pub use stored_pass::StoredPass;
pub use upload::Uploads;
pub use upload::checksums::Hasher;
pub use upload::large_put::PUT_BYTES_MAX;
pub use upload::multipart::{PART_BYTES_MIN, PART_NUMBER_MAX};
pub use upload::streaming::PIECE_BYTES;
pub use upload::sweep::UploadSweepCounts;
pub use value::{SystemValues, Value, Values};
