//! RestoreObject: a temporary local copy of a transitioned version. The copy is an ordinary payload
//! of the version's record, so healing, orphan collection and rebalancing treat it like any other.
//! This file accepts requests; [`worker`] downloads the copies and removes them when they expire.
//!
//! Invariants: the record keeps its stub throughout, so the tier sweep keeps the tier chunks. A
//! record gets a restore status only after a [`task`] for it is durable.

mod download;
pub(super) mod task;
pub(crate) mod worker;

use basalt_engine::record::Fields;
use basalt_engine::seam::Clock;
use basalt_engine::units::{Key, Keyspace, OperationId};
use basalt_sets::api::RestoreStatus;
use basalt_sets::error::{Error, Result};
use basalt_sets::format::minio_stub::MinioStub;
use basalt_sets::format::tier_stub::{Stub, restore_of, set_restore};
use basalt_sets::rules::lifecycle::after_days;
use basalt_sets::version::VersionName;
use basalt_store::Feature;
use basalt_store::object::update::ATTEMPTS;
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

use super::Tiering;
use super::reference::TierReference;
use task::RestoreTask;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RestoreOutcome {
    Started,
    /// The version had a restored copy, whose expiry now counts from this request.
    Extended,
    InProgress,
    NotTransitioned,
}

impl Tiering {
    /// Requests a local copy for `days`. Also returns the version's name, if the key keeps versions.
    pub fn restore<'a>(
        &'a self,
        bucket: &'a str,
        key: &'a Bytes,
        version: Option<VersionName>,
        days: u32,
    ) -> LocalBoxFuture<'a, Result<(RestoreOutcome, Option<VersionName>)>> {
        Box::pin(async move {
            for _ in 0..ATTEMPTS {
                match self.try_restore(bucket, key, version, days).await {
                    Err(Error::PreconditionFailed) => {}
                    outcome => return outcome,
                }
            }
            Err(Error::Busy)
        })
    }

    async fn try_restore(
        &self,
        bucket: &str,
        key: &Bytes,
        version: Option<VersionName>,
        days: u32,
    ) -> Result<(RestoreOutcome, Option<VersionName>)> {
        let object = self.store.objects().object(bucket, key, version, false).await?;
        let (extension, now_ms) = (object.record.extension(), self.store.sets().runtime().wall().0);
        if let Some(tier) = MinioStub::of(&extension).and_then(|stub| stub.tier) {
            return Err(Error::Takeover(format!(
                "MinIO moved this version to tier {tier}. GET reads it without a restore; for a local copy, use CopyObject"
            )));
        }
        let Some((stub, _)) = Stub::of(&extension) else {
            return Ok((RestoreOutcome::NotTransitioned, object.name));
        };
        let (outcome, status) = match restore_of(&extension) {
            None => (RestoreOutcome::Started, RestoreStatus::Ongoing { days }),
            Some(RestoreStatus::Ongoing { .. }) => {
                return Ok((RestoreOutcome::InProgress, object.name));
            }
            Some(RestoreStatus::Restored { .. }) => (
                RestoreOutcome::Extended,
                RestoreStatus::Restored { expiry_ms: after_days(now_ms, days) },
            ),
        };
        if !self.store.sets().supports(Feature::RESTORE) {
            // A core learns that the upgrade has ended when it reads a cluster record.
            self.store.buckets().get(bucket).await?;
        }
        self.store.sets().require(Feature::RESTORE).await?;
        let reference = TierReference {
            stub,
            incarnation: object.key.bucket(),
            bucket: bucket.to_owned(),
            version: object.name.unwrap_or(VersionName::Null),
            key: key.clone(),
        };
        let task =
            RestoreTask { reference, follows: object.record.operation(), requested_ms: now_ms };
        let set = self.store.registers().place(bucket, key).set;
        task.store(&self.store.registers(), set, task.download_key(0)).await?;
        self.set_restore_status(&task.reference, task.follows, Some(status)).await?;
        Ok((outcome, object.name))
    }

    /// Fails with [`Error::PreconditionFailed`] unless the version's record is that of `operation`.
    fn set_restore_status<'a>(
        &'a self,
        reference: &'a TierReference,
        operation: OperationId,
        status: Option<RestoreStatus>,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let TierReference { incarnation, bucket, version, key, .. } = reference;
            let stored = Key::new(Keyspace::Objects, *incarnation, key);
            let change = |fields: &mut Fields| {
                // This runs before the condition is checked, so it may see a newer null version.
                if reference.stub.is_in(&fields.extension) {
                    set_restore(fields, status);
                }
            };
            let objects = self.store.objects();
            match objects
                .update_stored_version((bucket, &stored), *version, operation, change)
                .await
            {
                Err(Error::NoSuchVersion | Error::IsMarker { .. }) => {
                    Err(Error::PreconditionFailed)
                }
                updated => updated,
            }
        })
    }
}
