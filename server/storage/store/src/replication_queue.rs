//! The stored state of bucket replication: the rules, and the pending replication that writes
//! record under them. This module never contacts a target. See `docs/operating/replication.md` for
//! the guarantees.
//!
//! Invariants: a version's pending replication is stored in its record and so committed with it. A
//! bucket with rules is versioned. A bucket without rules costs no extra read.

pub mod tasks;

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::handle::RuntimeHandle;
use basalt_engine::record::{Etag, ExternalVersionId, Fields, Kind, Record};
use basalt_engine::seam::{Clock, Moment, Random, Spawn};
use basalt_engine::units::{Key, SetIndex};
use basalt_sets::api::bucket_config::RulesRevision;
use basalt_sets::api::{Bucket, Tags, Versioning};
use basalt_sets::error::{Error, Result};
use basalt_sets::format::metadata::decode_metadata;
use basalt_sets::format::replication_status::VersionReplication;
use basalt_sets::lru::Lru;
use basalt_sets::register::head::KeyRead;
use basalt_sets::register::records::own_id;
use basalt_sets::register::{RegisterState, Registers};
use basalt_sets::rules::merge::{Attribute, Stamps};
use basalt_sets::rules::replication::{ReplicatedChange, Rules};
use basalt_sets::sets::{ErasureSets, Feature};
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

use crate::bucket::{Buckets, BucketsState};
use crate::layer::Layer;

pub use tasks::PendingRemoval;

/// How many revisions a core caches.
const REVISIONS_MAX: u64 = 1000;
/// Times that rules are looked for which others replace meanwhile.
const ATTEMPTS: u32 = 16;
/// What is written within this time is taken to be there when a listing for later rules begins.
pub const QUICK_WRITE: Duration = Duration::from_millis(500);

/// A core's cache of replication rules. Revisions are immutable.
#[derive(Default)]
pub(crate) struct ReplicationRulesCache(RefCell<Lru<RulesRevision, Rc<Rules>, REVISIONS_MAX>>);

fn setting_of(revision: RulesRevision) -> String {
    format!("replication/{:016x}", revision.0)
}

fn tags_of(record: &Record) -> Tags {
    decode_metadata(record.metadata()).unwrap_or_default().1
}

/// Marks a new version's pending targets. A delete marker is matched by the `tags` of the version
/// that it hides.
pub(crate) fn mark_new_pending(fields: &mut Fields, rules: &Rules, key: &[u8], tags: &Tags) {
    let news = if fields.kind == Kind::Marker {
        ReplicatedChange::Marker
    } else {
        ReplicatedChange::Version
    };
    let pending = rules.targets_for(news, key, Some(tags));
    if !pending.is_empty() {
        fields.extension.external_id.get_or_insert(own_id(fields.version));
        VersionReplication { pending, ..VersionReplication::default() }.write(fields);
    }
}

/// Marks a version's pending targets after its tags or protection have changed. A client's `change`
/// is stamped with its time.
pub(crate) fn mark_change_pending(
    fields: &mut Fields,
    mut replication_state: VersionReplication,
    change: Option<(Attribute, u64)>,
    rules: Option<&Rules>,
    key: &[u8],
) {
    if let Some(rules) = rules {
        let (_, tags) = decode_metadata(fields.metadata.clone()).unwrap_or_default();
        let news = if replication_state.is_replica {
            ReplicatedChange::ChangeOfReplica
        } else {
            ReplicatedChange::Version
        };
        replication_state.pending.extend(rules.targets_for(news, key, Some(&tags)));
        // Targets that have the version get the new tags even if these no longer match the rules.
        replication_state
            .pending
            .extend(replication_state.arrived.intersection(&rules.targets_for(news, key, None)));
    }
    if replication_state != VersionReplication::default() {
        if let Some((attribute, now_ms)) = change {
            replication_state.stamps.note(attribute, now_ms);
        }
        replication_state.write(fields);
    }
}

/// What an upload keeps of the object to be, which may be the replica of an `original`.
pub(crate) fn upload_attributes(
    attributes: Bytes,
    original: Option<(ExternalVersionId, Stamps)>,
) -> Bytes {
    match original {
        Some((id, stamps)) => {
            VersionReplication { id_to_be: Some(id), stamps, ..VersionReplication::replica() }
                .among(attributes)
        }
        None => attributes,
    }
}

/// Marks a completed upload as a replica if it began as one, and otherwise marks its pending
/// targets.
pub(crate) fn note_completed(
    fields: &mut Fields,
    original_time: Option<(u64, Option<u64>)>,
    rules: Option<&Rules>,
    key: &[u8],
) -> Result<()> {
    let VersionReplication { id_to_be, stamps, .. } =
        VersionReplication::of(fields.metadata.clone());
    match (id_to_be, original_time, rules) {
        (Some(id), Some((modified_ms, order_ns)), _) => {
            let stamps = Stamps { order_ns, ..stamps };
            ReplicaOrigin { id, modified_ms, stamps, etag: None }.stamp(fields)
        }
        (None, None, Some(rules)) => {
            let (_, tags) = decode_metadata(fields.metadata.clone()).unwrap_or_default();
            mark_new_pending(fields, rules, key, &tags);
        }
        (None, None, None) => {}
        _ => {
            return Err(Error::InvalidAnnex(
                "a multipart upload must be both created and completed as a replica, or neither",
            ));
        }
    }
    Ok(())
}

/// Stores replication rules and queues replication tasks.
pub type ReplicationQueue = Layer<QueueState>;

/// The layers that [`ReplicationQueue`] uses, and its state on one core.
pub struct QueueState {
    sets: ErasureSets,
    registers: Rc<RegisterState>,
    buckets: Rc<BucketsState>,

    rules_cache: ReplicationRulesCache,
}

impl QueueState {
    pub(crate) fn new(
        sets: &ErasureSets,
        registers: &Rc<RegisterState>,
        buckets: &Rc<BucketsState>,
    ) -> Rc<Self> {
        Rc::new(Self {
            sets: sets.clone(),
            registers: registers.clone(),
            buckets: buckets.clone(),
            rules_cache: ReplicationRulesCache::default(),
        })
    }
}

impl ReplicationQueue {
    fn runtime(&self) -> &RuntimeHandle {
        self.state.sets.runtime()
    }

    fn sets(&self) -> &ErasureSets {
        &self.state.sets
    }

    fn registers(&self) -> Registers {
        self.lower_layer(&self.state.registers)
    }

    fn buckets(&self) -> Buckets {
        self.layer(&self.state.buckets)
    }

    /// Sets the replication rules for every write that starts after this returns.
    pub fn set_rules<'a>(
        &'a self,
        bucket: &'a str,
        rules: Option<&'a Rules>,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let new = rules.map(|_| RulesRevision(self.runtime().random_u64()));
            if let Some((revision, rules)) = new.zip(rules) {
                self.sets().require(Feature::REPLICATION_RULES).await?;
                let stored = serde_json::to_vec(rules).expect("texts, numbers and lists");
                self.buckets()
                    .set_setting(bucket, &setting_of(revision), Some(stored.into()))
                    .await?;
            }
            let sending_existing = new.filter(|_| rules.is_some_and(Rules::send_existing));
            if let Some(revision) = sending_existing {
                self.begin_catching_up(
                    self.registers().read_bucket(bucket).await?.incarnation,
                    Some(revision),
                )
                .await?;
            }
            let before = self.buckets().name_replication(bucket, new).await?;
            // Other rules may have been set in between, and caught up with.
            if sending_existing.is_some() {
                self.begin_catching_up(before.incarnation, None).await?;
            }
            if let Some(former) = before.replication.filter(|former| Some(*former) != new)
                && let Err(error) =
                    self.buckets().set_setting(bucket, &setting_of(former), None).await
            {
                tracing::debug!(bucket, %error, "could not remove the previous replication rules; they have no effect");
            }
            Ok(())
        })
    }

    /// The replication rules of the bucket as read, or newer rules that have replaced them.
    pub async fn rules(&self, bucket: &Bucket) -> Result<Option<Rc<Rules>>> {
        let mut named = bucket.replication;
        for _ in 0..ATTEMPTS {
            let Some(revision) = named else { return Ok(None) };
            if let Some(rules) = self.state.rules_cache.0.borrow_mut().get(&revision) {
                return Ok(Some(Rc::clone(rules)));
            }
            let setting = setting_of(revision);
            let Some(stored) = self.buckets().setting(&bucket.name, &setting).await? else {
                named = Box::pin(self.registers().read_bucket(&bucket.name)).await?.replication;
                continue;
            };
            let Ok(rules) = serde_json::from_slice(&stored) else { break };
            let mut known = self.state.rules_cache.0.borrow_mut();
            return Ok(Some(Rc::clone(known.get_or_insert_with(&revision, || Rc::new(rules)))));
        }
        Err(Error::ReplicationUnreadable)
    }

    /// The rules for a write of this key. A key that keeps no versions is not replicated.
    pub async fn rules_for_key(&self, bucket: &Bucket, key: &[u8]) -> Result<Option<Rc<Rules>>> {
        match bucket.replication.is_some() && bucket.versioning_of(key) == Versioning::Enabled {
            true => self.rules(bucket).await,
            false => Ok(None),
        }
    }

    /// The `rules` of a write that has `begun` earlier. If its body was slow they are read again,
    /// because the scan for the existing versions of newer rules may be over.
    pub(crate) async fn rules_at_commit(
        &self,
        bucket: &Bucket,
        key: &[u8],
        rules: Option<Rc<Rules>>,
        begun: Moment,
    ) -> Result<Option<Rc<Rules>>> {
        if bucket.versioning_of(key) != Versioning::Enabled
            || self.runtime().now().since(begun) < QUICK_WRITE
        {
            return Ok(rules);
        }
        let read = async {
            let now = self.registers().bucket_for_key(&bucket.name, key).await?;
            self.rules_for_key(&now, key).await
        };
        Box::pin(read).await
    }

    /// To be called after versions may have been written to a bucket that was read, with that `revision`, after they had `begun`. The
    /// listing for existing versions waits for quick writes only; behind a slow one it begins again.
    pub(crate) fn catch_up_behind_write(
        &self,
        bucket: &str,
        revision: Option<RulesRevision>,
        begun: Moment,
    ) {
        if self.runtime().now().since(begun) < QUICK_WRITE {
            return;
        }
        let (this, name) = (self.clone(), bucket.to_owned());
        self.runtime().spawn(async move {
            let look = async {
                let now = this.registers().read_bucket(&name).await?;
                if now.replication != revision
                    && this.rules(&now).await?.is_some_and(|rules| rules.send_existing())
                {
                    this.begin_catching_up(now.incarnation, None).await?;
                }
                Ok::<(), Error>(())
            };
            if let Err(error) = Box::pin(look).await {
                tracing::debug!(bucket = name, %error, "a slow write may have missed new rules");
            }
        });
    }

    /// Marks the pending targets of a delete marker that follows the head that was `read`.
    pub(crate) async fn mark_marker_pending(
        &self,
        (set, key): (SetIndex, &Key),
        read: &KeyRead,
        rules: &Rules,
        marker: Record,
    ) -> Result<Record> {
        let covered = self.registers().current_version(set, key, read, false).await?;
        let tags = covered.map(|version| tags_of(&version.record)).unwrap_or_default();
        let mut fields = marker.fields();
        mark_new_pending(&mut fields, rules, key.name(), &tags);
        Ok(Record::encode(&fields))
    }
}

/// The attributes that a replica keeps from its source version.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReplicaOrigin {
    pub id: ExternalVersionId,
    pub modified_ms: u64,
    pub stamps: Stamps,
    /// It may not be the MD5 of the data. It is kept only if it has the replica's number of parts.
    pub etag: Option<Etag>,
}

impl ReplicaOrigin {
    pub(crate) fn stamp(self, fields: &mut Fields) {
        fields.modified_ms = self.modified_ms;
        fields.etag =
            self.etag.filter(|etag| etag.parts == fields.etag.parts).unwrap_or(fields.etag);
        fields.extension.external_id = Some(self.id);
        VersionReplication { stamps: self.stamps, ..VersionReplication::replica() }.write(fields);
    }
}
