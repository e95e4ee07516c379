//! The admin routes of `basalt minio convert` and `basalt minio revert`. All are idempotent.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_cluster::takeover::calls::{Answer, Call, Failure};
use basalt_cluster::takeover::description::Slot;
use basalt_cluster::takeover::marker::Stage;
use basalt_cluster::takeover::router::Router;
use basalt_cluster::takeover::space::DriveSpace;
use basalt_encoding::admin::call::Parameters;
use basalt_encoding::admin::error::{AdminError, Reason};
use basalt_engine::seam::Clock;
use basalt_engine::units::{BlockCount, DriveIndex, SetIndex};
use basalt_iam::policy::Action;
use basalt_jobs::Jobs;
use basalt_store::minio::Phase;
use basalt_store::minio::space::{Room, SetForecast};
use basalt_store::{Error, Result};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::ClusterStatus;

const KEPT_PAGE_KEYS: usize = 1000;
/// How long one request to start the conversion waits for the survey.
const SURVEY_WAIT: Duration = Duration::from_secs(10);
const SURVEY_POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TakeoverCall {
    Status,
    Kept {
        after: Option<String>,
    },
    Convert {
        bytes_per_second: Option<u64>,
    },
    Pause,
    /// Rules out conversion, and stops writes on all nodes.
    Revert,
    Buckets,
    Changes {
        bucket: String,
        after: Option<Bytes>,
    },
    /// After `Revert`: unfences the drives and stops the nodes.
    Release,
}

#[derive(Serialize, Deserialize)]
pub struct Page<T> {
    pub items: Vec<T>,
    /// The parameter `after` of the next request.
    pub next: Option<String>,
}

/// A bucket that was deleted and created again has two entries.
#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TakeoverBucket {
    pub name: String,
    pub state: BucketState,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum BucketState {
    Imported,
    Deleted,
    Created,
}

#[derive(Serialize, Deserialize)]
pub struct Released {
    /// The nodes and drives that are still fenced.
    pub failures: Vec<String>,
}

impl TakeoverCall {
    pub(crate) fn parse(
        method: &str,
        operation: &str,
        parameters: &Parameters,
    ) -> std::result::Result<Self, AdminError> {
        let given = |name| Some(parameters.one(name)).filter(|value| !value.is_empty());
        let invalid = |what| AdminError::because(Reason::InvalidArgument, what);
        Ok(match (method, operation) {
            ("GET", "status") => Self::Status,
            ("GET", "kept") => Self::Kept { after: given("after").map(str::to_owned) },
            ("POST", "convert") => {
                let rate = given("bytes-per-second").map(str::parse).transpose().ok();
                let rate = rate.filter(|rate| *rate != Some(0));
                let wrong = || invalid("bytes-per-second must be a positive whole number");
                Self::Convert { bytes_per_second: rate.ok_or_else(wrong)? }
            }
            ("POST", "pause") => Self::Pause,
            ("POST", "revert") => Self::Revert,
            ("GET", "buckets") => Self::Buckets,
            ("GET", "changes") => {
                let after = given("after").map(|after| URL_SAFE_NO_PAD.decode(after)).transpose();
                let fits = |key: &Vec<u8>| key.len() <= basalt_engine::units::OBJECT_KEY_BYTES_MAX;
                let after = after.ok().filter(|after| after.as_ref().is_none_or(fits));
                let after =
                    after.ok_or_else(|| invalid("after must be the previous page's next"))?;
                let bucket = given("bucket").ok_or_else(|| invalid("bucket is missing"))?;
                Self::Changes { bucket: bucket.to_owned(), after: after.map(Bytes::from) }
            }
            ("POST", "release") => Self::Release,
            _ => return Err(invalid("there is no such takeover operation")),
        })
    }

    pub(super) fn actions(&self) -> &'static [Action] {
        match self {
            Self::Status => &[Action::ServerInfo, Action::Decommission],
            _ => &[Action::Decommission],
        }
    }

    /// A revert discards every write since the takeover, even those under object lock, and
    /// restores old credentials. No policy can grant that.
    pub(crate) fn is_only_for_root(&self) -> bool {
        matches!(self, Self::Revert | Self::Buckets | Self::Changes { .. } | Self::Release)
    }
}

impl ClusterStatus {
    pub(super) async fn take_over(&self, call: TakeoverCall) -> Result<Value> {
        let Some(router) = &self.takeover else {
            return Err(Error::Takeover(
                "this deployment was not taken over from MinIO".to_owned(),
            ));
        };
        let converter = self.store.converter();
        Ok(match call {
            TakeoverCall::Status => json!(converter.status().await?),
            TakeoverCall::Kept { after } => {
                let (items, next) = converter.kept(after, KEPT_PAGE_KEYS).await?;
                json!(Page { items, next })
            }
            TakeoverCall::Convert { bytes_per_second } => {
                json!(self.convert(router, bytes_per_second).await?)
            }
            TakeoverCall::Pause => json!(self.store.minio().pause_conversion().await?),
            TakeoverCall::Revert => json!(self.revert(router).await?),
            TakeoverCall::Buckets => json!(self.takeover_buckets().await?),
            TakeoverCall::Changes { bucket, after } => {
                let (items, next) = converter.changes(&bucket, after).await?;
                json!(Page { items, next: next.map(|next| URL_SAFE_NO_PAD.encode(next)) })
            }
            TakeoverCall::Release => json!(self.release(router).await?),
        })
    }

    async fn phase(&self) -> Result<Phase> {
        Ok(self.store.minio().state().await?.map_or(Phase::Importing, |state| state.phase))
    }

    /// Every drive is marked first, so that an offline revert is refused on every node.
    async fn convert(&self, router: &Router, bytes_per_second: Option<u64>) -> Result<()> {
        match self.phase().await? {
            Phase::Importing => {
                return Err(Error::TakeoverDelayed("the import has not finished".to_owned()));
            }
            Phase::Serving => {
                // This finds missing drives while it changes nothing.
                mark_all(router, Stage::Fenced).await?;
                self.require_space(router).await?;
                mark_all(router, Stage::Converting).await?;
            }
            // The phase that was read may be undecided.
            Phase::Reverted => self.store.minio().revert().await?,
            Phase::Converting | Phase::Converted => {}
        }
        self.store.minio().start_conversion(bytes_per_second).await
    }

    async fn require_space(&self, router: &Router) -> Result<()> {
        let (sets, mut drives) = (self.await_survey().await?, BTreeMap::<Slot, DriveSpace>::new());
        for (node, answer) in router.call_all(Call::Space).await {
            match answer {
                Ok(Answer::Space(measured)) => drives.extend(measured),
                // Release 0.2.0 chose the segments by the capacity, which the drive's status has.
                Ok(_) | Err(Failure::Unsupported) => {}
                Err(failure) => return Err(needs_every_drive(&format!("{node}: {failure}"))),
            }
        }
        let complete = |set: SetIndex, drive: DriveIndex, room: &mut Room| {
            if let Some(space) = drives.get(&Slot { set: set.0, position: drive.0 }) {
                room.segment = BlockCount(space.segment_blocks);
                room.other_bytes = space.other_bytes;
            }
        };
        self.store.converter().require_space(&sets, &complete).await
    }

    async fn await_survey(&self) -> Result<Vec<SetForecast>> {
        let runtime = self.store.runtime();
        let deadline = runtime.now().plus(SURVEY_WAIT);
        while runtime.now() < deadline {
            if let Some(sets) = self.store.converter().forecast().await? {
                return Ok(sets);
            }
            runtime.sleep(SURVEY_POLL_INTERVAL).await;
        }
        Err(Error::TakeoverDelayed(
            "the keys are still being counted, so it is not known yet whether the space suffices; \
             `basalt minio convert status` shows the count"
                .to_owned(),
        ))
    }

    async fn revert(&self, router: &Router) -> Result<()> {
        if self.phase().await? == Phase::Importing {
            self.store.minio().begin_import().await?;
        }
        self.store.minio().revert().await?;
        stop_writes(router).await
    }

    async fn takeover_buckets(&self) -> Result<Vec<TakeoverBucket>> {
        let minio = self.store.minio();
        let mut deleted = std::collections::BTreeSet::from_iter(minio.buckets().await?);
        let mut buckets = Vec::new();
        for bucket in self.store.buckets().list().await? {
            let is_imported = bucket.incarnation == minio.incarnation(&bucket.name);
            if is_imported {
                deleted.remove(&bucket.name);
            }
            let state = if is_imported { BucketState::Imported } else { BucketState::Created };
            buckets.push(TakeoverBucket { name: bucket.name, state });
        }
        buckets.extend(
            deleted.into_iter().map(|name| TakeoverBucket { name, state: BucketState::Deleted }),
        );
        buckets.sort();
        Ok(buckets)
    }

    async fn release(&self, router: &Router) -> Result<Released> {
        if self.phase().await? != Phase::Reverted {
            return Err(Error::Takeover("the drives are released only after a revert".to_owned()));
        }
        // The phase that was read may be undecided.
        self.revert(router).await?;
        let failures = router.failures(Call::Mark(Stage::Reverted)).await;
        self.end(false, false).await;
        Ok(Released { failures })
    }
}

async fn mark_all(router: &Router, stage: Stage) -> Result<()> {
    let failures = router.failures(Call::Mark(stage)).await.join("; ");
    if failures.is_empty() { Ok(()) } else { Err(needs_every_drive(&failures)) }
}

fn needs_every_drive(failures: &str) -> Error {
    Error::TakeoverDelayed(format!("conversion needs every drive: {failures}"))
}

/// A node that is unreachable stops writing when it reads the phase.
async fn stop_writes(router: &Router) -> Result<()> {
    for (node, answer) in router.call_all(Call::StopWrites).await {
        if let Err(Failure::Failed(reason)) = answer {
            return Err(Error::TakeoverDelayed(format!("{node}: {reason}")));
        }
    }
    Ok(())
}
