//! The end of a decommission, once the pool has no objects: moves its queued tasks, takes it out of
//! the members of the cluster records, and records the removal on the remaining drives.
//!
//! Any node may repeat any step. A task is deleted only after its copy is durable.

use std::rc::Rc;

use basalt_engine::record::{Fields, Kind, Record};
use basalt_engine::removed_pools::RemovedPools;
use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::Random;
use basalt_engine::units::{Key, Keyspace, OperationId, SetIndex};
use basalt_sets::api::Condition;
use basalt_sets::error::{Error, Result};
use basalt_sets::format::set_keys::{CATCHING_UP, REPLICATION_STATISTICS, is_task};
use basalt_sets::placement::assignment::Assignment;
use basalt_sets::placement::assignment::control::Phase;
use basalt_sets::register::cluster::{ClusterRecords, PayloadWriter, StagedValue};
use basalt_sets::register::range::Range;
use basalt_sets::register::write::Write;
use basalt_sets::sets::query::STEP_DEADLINE;
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::{self, StreamExt};

use super::Rebalancer;

const JOB: &str = "decommission";
const TASKS_IN_FLIGHT: usize = 32;

impl Rebalancer {
    /// To be called after a pass that began under `seen` has found no forwarding record on `set`.
    pub async fn note_drained(&self, seen: &Assignment, set: SetIndex) -> Result<bool> {
        if !seen.is_leaving(set) || seen.is_moving(set) || seen.surplus(set) > 0 {
            return Ok(false);
        }
        if let Some(reason) = Box::pin(self.remaining_data(seen, set)).await? {
            tracing::info!(set = set.0, "the decommission is waiting for {reason}");
            return Ok(false);
        }
        self.store
            .registers()
            .change_assignment(|now| now.drained(set).filter(|_| now.plan() == seen.plan()))
            .await
    }

    /// What a set without keys and forwarding records still holds.
    pub async fn remaining_data(
        &self,
        seen: &Assignment,
        set: SetIndex,
    ) -> Result<Option<&'static str>> {
        const OVERFLOW: &str = "data that the pool took while another pool was full";
        let minio = self.store.minio();
        if minio.deployment().is_ok_and(|files| set.0 < files.set_count())
            && minio.has_files().await?
        {
            return Ok(Some(match minio.is_unconverted().await? {
                true => "the conversion of MinIO's files; see `basalt minio convert`",
                false => "skipped keys to be resolved; see `basalt minio convert status`",
            }));
        }
        if !seen.excludes_older_releases() {
            return Ok(None);
        }
        if self.has_overflow(set).await? {
            return Ok(Some(OVERFLOW));
        }
        // A writer whose overflow record the next scan misses learns of the decommission.
        self.announce_assignment([set].into_iter()).await?;
        Ok(self.has_overflow(set).await?.then_some(OVERFLOW))
    }

    /// Completes a decommission whose sets are all drained. Returns whether this call did.
    pub fn finish_decommission(&self) -> LocalBoxFuture<'_, Result<bool>> {
        Box::pin(async move {
            let seen = self.store.registers().current_assignment().await?;
            let Some(closing) = seen.decommission().filter(|one| one.phase == Phase::Closing)
            else {
                return Ok(false);
            };
            let removed = seen.removed_pools().expect("the start has checked the number");
            if self.store.sets().removed() < removed {
                // The members of the cluster records cannot shrink until the new pool has joined them.
                if self.store.sets().has_pending() {
                    return Ok(false);
                }
                self.announce_assignment(closing.sets.clone().map(SetIndex)).await?;
                for set in closing.sets.clone().map(SetIndex) {
                    self.move_tasks(set, seen.task_set(set)).await?;
                }
            }
            let records =
                ClusterRecords::new(&self.store.registers(), Some(Rc::new(self.store.stager())));
            if let Some(members) = records.begin_shrinking(removed).await? {
                self.announce_assignment(self.store.sets().indexes()).await?;
                if let Some((record, error)) = records.finish_shrinking(members).await?.last_failure
                {
                    self.store.registers().report_skipped(JOB, ("", record.as_bytes()), &error);
                    return Err(error);
                }
            }
            for set in self.store.sets().indexes() {
                self.record_removal(set, removed).await?;
            }
            self.store.registers().change_assignment(|now| now.completed(closing.id)).await
        })
    }

    /// A write quorum suffices, because a starting node hears from a read quorum.
    async fn record_removal(&self, set: SetIndex, removed: RemovedPools) -> Result<()> {
        let request = || Request::RecordRemovedPools(Box::new(removed));
        let replies = self
            .store
            .sets()
            .poll(set, self.store.sets().occupied(set), STEP_DEADLINE, request)
            .await;
        let done = replies.iter().filter(|(_, reply)| matches!(reply, Reply::Done)).count();
        match self.store.sets().quorums(set).accept.saturating_sub(done) as u32 {
            0 => Ok(()),
            short_by => {
                Err(Error::Unavailable { set, action: "record the removal of a pool", short_by })
            }
        }
    }

    async fn move_tasks(&self, from: SetIndex, to: SetIndex) -> Result<()> {
        let mut result = Ok(());
        for bucket in self.store.sets().incarnations(from, &[Keyspace::System]).await? {
            let mut range = Range::all(from, Key::new(Keyspace::System, bucket, b""));
            while range.has_more() {
                let page = range.next_page(&self.store.registers()).await?;
                let mut moves = stream::iter(&page)
                    .map(|entry| async move {
                        (entry.key(), self.move_task(entry.key(), from, to).await)
                    })
                    .buffer_unordered(TASKS_IN_FLIGHT);
                while let Some((key, moved)) = moves.next().await {
                    if let Some(error) = moved.err().filter(|error| *error != Error::NoSuchBucket) {
                        self.store.registers().report_skipped(JOB, ("", key.name()), &error);
                        result = Err(error);
                    }
                }
            }
        }
        result
    }

    /// Ignores keys that are neither tasks nor statistics.
    async fn move_task(&self, key: &Key, from: SetIndex, to: SetIndex) -> Result<()> {
        let is_statistics = key.name().starts_with(REPLICATION_STATISTICS.as_bytes());
        if !is_task(key) && !is_statistics {
            return Ok(());
        }
        let read = self.store.registers().read_key(from, key).await?;
        let Some(record) = read.live().filter(|record| record.kind() == Kind::Data) else {
            return Ok(());
        };
        if !is_task(key) {
            // Statistics are kept under the number of the set that counted them, so none count twice.
            let origin =
                if key.name().contains(&b'@') { String::new() } else { format!("@{}", from.0) };
            let inherited =
                Key::new(Keyspace::System, key.bucket(), &[key.name(), origin.as_bytes()].concat());
            return self.copy_task(&inherited, record, to).await;
        }
        self.copy_task(key, record, to).await?;
        let delete = Write::tombstone(
            key.clone(),
            self.store.registers().tombstone(),
            Condition::None,
            &read,
        );
        self.store.registers().write_key(from, delete).await
    }

    async fn copy_task(&self, key: &Key, record: &Record, to: SetIndex) -> Result<()> {
        let before = self.store.registers().read_key(to, key).await?;
        let operation = OperationId(self.store.runtime().random_u128());
        let (mut fields, mut staged) = (Fields { operation, ..record.fields() }, None);
        if key.name() == CATCHING_UP.as_bytes()
            && let Some(other) = before.live()
        {
            // Both sets have a scan task, and one must cover both: it restarts, or waits for the
            // rules that one awaits.
            let awaits_rules = |value: &Bytes| serde_json::from_slice::<u64>(value).is_ok();
            let awaiting = [other.metadata(), record.metadata()].into_iter().find(awaits_rules);
            let fresh = self
                .store
                .registers()
                .system_record(awaiting.unwrap_or(Bytes::from_static(b"null")));
            fields = Fields { operation, extension: fields.extension, ..fresh.fields() };
        }
        let mut value = Vec::new();
        for layout in self.store.payload_io().parts_payloads(key, record).await? {
            value.extend(self.store.payload_io().whole_payload(key, &layout).await?);
        }
        if !value.is_empty() {
            let stager = self.store.stager();
            staged = Some(stager.stage_value((to, key), operation, value.into(), &before).await?);
        }
        let write = StagedValue::write(staged, (key.clone(), fields), before.condition(), &before);
        self.store.registers().write_key(to, write).await
    }
}
