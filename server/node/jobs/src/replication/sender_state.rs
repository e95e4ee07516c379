//! The sender's own state: stored statistics, and checkpoints of multipart transfers.

use std::collections::BTreeMap;

use basalt_engine::units::{Key, SetIndex};
use basalt_sets::api::{Bucket, Condition};
use basalt_sets::error::Result;
use basalt_sets::format::set_keys::{REPLICA_UPLOADS, REPLICATION_STATISTICS};
use basalt_sets::register::head::KeyRead;
use basalt_sets::register::range::Range;
use basalt_sets::register::write::Write;
use basalt_sets::rules::replication::TargetId;
use basalt_sets::version::VersionName;
use basalt_store::replication_queue::tasks::task_key;
use bytes::Bytes;
use futures_util::future::{LocalBoxFuture, join_all};
use serde::{Deserialize, Serialize};

use super::Replication;
use super::backlog::PendingVersion;

/// The progress of a multipart replica.
#[derive(Debug, Serialize, Deserialize)]
pub struct UploadCheckpoint {
    /// The upload's ID at the target.
    pub upload_id: String,
    /// Whether the upload was created with the original's checksum algorithm.
    pub has_checksums: bool,
    /// Whether the target's ETags are the MD5 of the parts.
    pub has_md5_etags: bool,
    /// The target's ETag for each part that has arrived.
    pub etags: BTreeMap<u32, String>,
}

/// The task that removes a checkpoint once its version is no longer pending.
#[derive(Serialize, Deserialize)]
struct CheckpointTask {
    key: String,
    name: String,
    alias: String,
    target: TargetId,
}

fn received_key(bucket: &Bucket) -> Key {
    task_key(bucket.incarnation, &format!("{REPLICATION_STATISTICS}received"))
}

fn received_in(read: &KeyRead) -> (u64, u64) {
    read.live()
        .and_then(|record| serde_json::from_slice(&record.metadata()).ok())
        .unwrap_or_default()
}

fn checkpoint_setting(target: TargetId, alias: &str) -> String {
    format!("replica-checkpoint/{target}/{alias}")
}

impl Replication {
    /// The statistics that the sender of `set` has stored for a target.
    pub async fn statistics(
        &self,
        set: SetIndex,
        bucket: &Bucket,
        target: TargetId,
    ) -> Result<Option<Bytes>> {
        let key = task_key(bucket.incarnation, &format!("{REPLICATION_STATISTICS}{target}"));
        Ok(self.store.registers().read_key(set, &key).await?.live().map(|record| record.metadata()))
    }

    /// The statistics of this `name` that removed sets have left. Unreadable sets are left out.
    pub async fn inherited_statistics(&self, bucket: &Bucket, name: &str) -> Vec<Bytes> {
        let prefix = task_key(bucket.incarnation, &format!("{REPLICATION_STATISTICS}{name}@"));
        let (removed, mut found) = (self.store.sets().removed(), BTreeMap::new());
        for set in self.store.sets().indexes().filter(|_| !removed.is_empty()) {
            let mut range = Range::all(set, prefix.clone());
            while let Ok(Some((key, record))) = range.next(&self.store.registers()).await {
                let origin = String::from_utf8_lossy(&key.name()[prefix.name().len()..])
                    .parse()
                    .map(SetIndex);
                if let Some(origin) = origin.ok().filter(|origin| removed.contains(*origin)) {
                    found.insert(origin, record.metadata());
                }
            }
        }
        found.into_values().collect()
    }

    pub async fn set_statistics(
        &self,
        set: SetIndex,
        bucket: &Bucket,
        target: TargetId,
        value: Bytes,
    ) -> Result<()> {
        let key = task_key(bucket.incarnation, &format!("{REPLICATION_STATISTICS}{target}"));
        let before = self.store.registers().read_key(set, &key).await?;
        let record = self.store.registers().system_record(value);
        self.store
            .registers()
            .write_key(set, Write::staged(key, record, Condition::None, &before, None))
            .await
    }

    /// The number and bytes of the replicas that the bucket has received. Unreadable sets are left out.
    pub async fn received(&self, bucket: &Bucket) -> (u64, u64) {
        let (registers, key) = (self.store.registers(), received_key(bucket));
        let reads =
            join_all(self.store.sets().indexes().map(|set| registers.read_key(set, &key))).await;
        let inherited = self.inherited_statistics(bucket, "received").await;
        reads
            .iter()
            .flatten()
            .map(received_in)
            .chain(inherited.iter().flat_map(|stored| serde_json::from_slice(stored)))
            .fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1))
    }

    /// Adds to the totals on the set of `object`. Fails as a precondition does if another core was first.
    pub fn add_received<'a>(
        &'a self,
        bucket: &'a str,
        object: &'a [u8],
        (count, bytes): (u64, u64),
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let registers = self.store.registers();
            let key = received_key(&*registers.bucket_for_key(bucket, object).await?);
            let set = registers.place(bucket, object).set;
            let before = registers.read_key(set, &key).await?;
            let sum = received_in(&before);
            let value = serde_json::to_vec(&(sum.0 + count, sum.1 + bytes)).expect("numbers");
            let record = registers.system_record(value.into());
            registers
                .write_key(set, Write::staged(key, record, before.condition(), &before, None))
                .await
        })
    }

    pub async fn checkpoint(
        &self,
        bucket: &Bucket,
        target: TargetId,
        version: &PendingVersion,
    ) -> Result<Option<UploadCheckpoint>> {
        let setting = checkpoint_setting(target, &version.alias);
        let stored = self.store.buckets().setting(&bucket.name, &setting).await?;
        Ok(stored.and_then(|stored| serde_json::from_slice(&stored).ok()))
    }

    /// Stores a checkpoint; `None` removes it.
    pub async fn set_checkpoint(
        &self,
        (bucket, key): (&Bucket, &Bytes),
        target: TargetId,
        version: &PendingVersion,
        checkpoint: Option<&UploadCheckpoint>,
    ) -> Result<()> {
        let alias = &version.alias;
        if checkpoint.is_some() {
            let set = self.store.registers().place(&bucket.name, key).set;
            let (key, name) = (String::from_utf8_lossy(key).into_owned(), version.name.to_string());
            let task = CheckpointTask { key, name, alias: alias.clone(), target };
            let key = task_key(bucket.incarnation, &format!("{REPLICA_UPLOADS}{target}/{alias}"));
            self.store.replication_queue().set_task(set, key, Some(&task)).await?;
        }
        let value = checkpoint.map(|one| serde_json::to_vec(one).expect("texts and flags").into());
        self.store
            .buckets()
            .set_setting(&bucket.name, &checkpoint_setting(target, alias), value)
            .await
    }

    /// Removes a checkpoint and its `task`, unless the version is still pending. Returns whether it did.
    pub async fn sweep_checkpoint(
        &self,
        bucket: &Bucket,
        (set, task): (SetIndex, &str),
    ) -> Result<bool> {
        let task = task_key(bucket.incarnation, task);
        let read = self.store.registers().read_key(set, &task).await?;
        let stored = read.live().and_then(|record| serde_json::from_slice(&record.metadata()).ok());
        let Some(CheckpointTask { key, name, alias, target }) = stored else { return Ok(false) };
        if let Some(name) = VersionName::parse(&name)
            && let Some(version) = self.pending_version(bucket, key.as_bytes(), name).await?
            && version.pending.contains(&target)
        {
            return Ok(false);
        }
        self.store
            .buckets()
            .set_setting(&bucket.name, &checkpoint_setting(target, &alias), None)
            .await?;
        self.store
            .replication_queue()
            .set_task(set, task, None::<&CheckpointTask>)
            .await
            .map(|()| true)
    }
}
