//! Replication tasks that no version's record can hold: replicating a version's deletion, and
//! scanning versions that predate the rules. Each task is a system key that includes the bucket's
//! incarnation and is marked as pending replication, so drives list it like a pending version.
//! A deletion's task is stored on the erasure set of its object.
//!
//! Invariant: a deletion's task is durable before the version is deleted. It records that the
//! deletion was requested, not that it happened. A site that may have sent a version to another
//! site also sends it the deletion, whatever its origin.

use std::time::Duration;

use basalt_engine::record::{Fields, Kind, PendingFlags, Record, RecordExtension};
use basalt_engine::seam::{Clock, Random};
use basalt_engine::units::{Incarnation, Key, Keyspace, SetIndex};
use basalt_sets::api::bucket_config::RulesRevision;
use basalt_sets::api::{Bucket, Condition};
use basalt_sets::error::Result;
use basalt_sets::format::replication_status::VersionReplication;
use basalt_sets::format::set_keys::{CATCHING_UP, REMOVALS, REPEATED_REMOVALS, RESYNCS};
use basalt_sets::placement::LEGACY_RECORD_SET;
use basalt_sets::register::head::KeyRead;
use basalt_sets::register::range::Range;
use basalt_sets::register::records::own_id;
use basalt_sets::register::write::Write;
use basalt_sets::rules::lifecycle::succession::VersionPosition;
use basalt_sets::rules::merge::{DeletedState, weakens};
use basalt_sets::rules::replication::{ReplicatedChange, Rules, TargetId, Targets};
use basalt_sets::sets::Feature;
use basalt_sets::version::VersionName;
use serde::{Deserialize, Serialize};

use super::{ReplicationQueue, tags_of};

pub const PAGE: u32 = 500;
pub const KEYS_IN_FLIGHT: usize = 16;
/// Rules that their bucket does not name after this have failed to be set.
pub const NAMING_TAKES_MS: u64 = 10 * 60 * 1000;
/// Between a walk that has skipped versions and the next one.
pub const REPEAT_AFTER_MS: u64 = 60 * 1000;

/// A version deletion that is pending replication.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PendingRemoval {
    pub key: String,
    pub name: String,
    /// What the version is called at a target that does not take its name. Each arrival here has another.
    pub alias: String,
    #[serde(rename = "owed")]
    pub pending: Targets,
    pub asked_ms: u64,
    #[serde(default)]
    pub state: DeletedState,
    /// The targets have had this delete once, and a delayed request or another site may have undone it.
    #[serde(default)]
    pub is_repeated: bool,
}

impl PendingRemoval {
    /// What the targets must be sent if the version is deleted while it has this `record`.
    pub(crate) fn of(
        (key, name): (&[u8], VersionName),
        record: &Record,
        rules: &Rules,
        deleter: DeleteOrigin,
        now_ms: u64,
    ) -> Self {
        let replication_state = VersionReplication::of(record.metadata());
        let mut stamps = replication_state.stamps;
        // Such a replica may have been sent back to sites that had deleted it.
        let was_protected = stamps.has_protection_changed();
        let bypassed =
            record.extension().protection.retention.filter(|one| weakens(Some(*one), None, now_ms));
        if bypassed.is_some() {
            // Only the retention that this site has seen was bypassed.
            stamps.bypass_ms = stamps.retention_ms + 1;
        }
        let pending = match deleter {
            _ if replication_state.expiry_of.is_some() => Targets::new(),
            DeleteOrigin::Client | DeleteOrigin::Again(_) => {
                let is_filtered =
                    record.kind() != Kind::Marker && replication_state.arrived.is_empty();
                let tags = is_filtered.then(|| tags_of(record));
                rules.targets_for(ReplicatedChange::Removal, key, tags.as_ref())
            }
            // What was sent from here may have reached a site after the removal did.
            DeleteOrigin::OtherStore(_) => {
                let is_sent = |site: &TargetId| {
                    replication_state.may_have_sent(*site)
                        || was_protected && rules.sites().contains(site)
                        || rules.hand_on(*site, record.modified_ms())
                };
                rules
                    .targets_for(ReplicatedChange::Removal, key, None)
                    .into_iter()
                    .filter(is_sent)
                    .collect()
            }
            DeleteOrigin::Lifecycle(_) => Targets::new(),
        };
        let mut removal = Self {
            key: String::from_utf8_lossy(key).into_owned(),
            name: name.to_string(),
            alias: own_id(record.version()).as_str().to_owned(),
            pending,
            asked_ms: now_ms,
            state: DeletedState {
                stamps,
                bypassed_until_ms: bypassed.map_or(0, |one| one.until_ms),
                was_original: !replication_state.is_replica,
            },
            is_repeated: false,
        };
        removal.state.extend(deleter.earlier().unwrap_or_default());
        removal
    }
}

/// The task that one delete request has stored, if any.
#[derive(Clone, Default)]
pub(crate) struct QueuedRemoval(Option<(SetIndex, Key, PendingRemoval)>);

impl QueuedRemoval {
    /// Whether the task has all targets of the `needed` one, and has seen the same protection.
    pub(crate) fn suffices_for(&self, needed: &PendingRemoval) -> bool {
        needed.pending.is_empty()
            || self.0.as_ref().is_some_and(|(.., queued)| {
                needed.pending.is_subset(&queued.pending)
                    && needed.state.stamps.protection() == queued.state.stamps.protection()
            })
    }
}

/// The key and version after which the scan of existing versions resumes.
pub type Bookmark = Option<(String, String)>;

pub fn task_key(bucket: Incarnation, name: &str) -> Key {
    Key::new(Keyspace::System, bucket, name.as_bytes())
}

/// Whether the resync of this task has yet to mark all its versions as pending.
pub fn is_marking(task: &Record) -> bool {
    serde_json::from_slice(&task.metadata()).unwrap_or(true)
}

/// The prefix of the deletes that are to be repeated at `due_ms`. Later ones sort after it.
pub fn repeated_removals_at(due_ms: u64) -> String {
    format!("{REPEATED_REMOVALS}{due_ms:016x}")
}

impl ReplicationQueue {
    /// `None` ends it.
    pub async fn write_task(
        &self,
        set: SetIndex,
        key: Key,
        (before, condition): (&KeyRead, Condition),
        task: Option<&impl Serialize>,
    ) -> Result<()> {
        let Some(task) = task else {
            let write = Write::tombstone(key, self.registers().tombstone(), condition, before);
            return self.registers().write_key(set, write).await;
        };
        let value = serde_json::to_vec(task).expect("texts and numbers");
        let extension =
            RecordExtension { pending: PendingFlags::REPLICATION, ..RecordExtension::default() };
        let record = Record::encode(&Fields {
            extension,
            ..self.registers().system_record(value.into()).fields()
        });
        self.registers().write_key(set, Write::staged(key, record, condition, before, None)).await
    }

    pub async fn set_task(
        &self,
        set: SetIndex,
        key: Key,
        task: Option<&impl Serialize>,
    ) -> Result<()> {
        let write = async |set| Box::pin(self.set_task_on(set, key.clone(), task)).await;
        if task.is_some() {
            self.registers().store_task(set, write).await
        } else {
            write(set).await
        }
    }

    /// As [`Self::set_task`], even if a decommission has closed the set.
    pub async fn set_task_on(
        &self,
        set: SetIndex,
        key: Key,
        task: Option<&impl Serialize>,
    ) -> Result<()> {
        let this = self.for_records();
        let before = this.registers().read_key(set, &key).await?;
        this.write_task(set, key, (&before, Condition::None), task).await
    }

    /// To be called before a version of `object` is removed. Replaces the `queued` task.
    pub(crate) async fn queue_removal(
        &self,
        (set, object): (SetIndex, &Key),
        removal: PendingRemoval,
        queued: &mut QueuedRemoval,
    ) -> Result<()> {
        self.withdraw_removal(queued).await?;
        let name = format!("{REMOVALS}{:032x}", self.runtime().random_u128());
        let (set, task) = (self.task_set(set), task_key(object.bucket(), &name));
        self.set_task(set, task.clone(), Some(&removal)).await?;
        queued.0 = Some((set, task, removal));
        Ok(())
    }

    pub(crate) async fn withdraw_removal(&self, queued: &mut QueuedRemoval) -> Result<()> {
        let Some((set, task, _)) = queued.0.take() else { return Ok(()) };
        self.set_task(set, task, None::<&()>).await
    }

    /// Queues the same delete for `targets` again. It joins the backlog after `delay`.
    pub async fn repeat_removal(
        &self,
        (set, bucket): (SetIndex, &Bucket),
        removal: &PendingRemoval,
        targets: Targets,
        delay: Duration,
    ) -> Result<()> {
        // A node of release 0.1.0 does not know this task.
        if targets.is_empty() || !self.sets().supports(Feature::REPEATED_TASKS) {
            return Ok(());
        }
        let due_ms = self.runtime().wall().0 + delay.as_millis() as u64;
        let name = format!("{}{:032x}", repeated_removals_at(due_ms), self.runtime().random_u128());
        let repeated = PendingRemoval { pending: targets, is_repeated: true, ..removal.clone() };
        self.set_task(set, task_key(bucket.incarnation, &name), Some(&repeated)).await
    }

    pub async fn pending_removal(
        &self,
        bucket: &Bucket,
        (set, task): (SetIndex, &str),
    ) -> Result<Option<PendingRemoval>> {
        let read = self.registers().read_key(set, &task_key(bucket.incarnation, task)).await?;
        Ok(read.live().and_then(|record| serde_json::from_slice(&record.metadata()).ok()))
    }

    pub async fn has_pending_removals(&self, bucket: &Bucket) -> Result<bool> {
        self.has_task(task_key(bucket.incarnation, REMOVALS), |_| true).await
    }

    async fn has_task(&self, prefix: Key, is_wanted: fn(&Record) -> bool) -> Result<bool> {
        // Tasks move out of a pool that is being decommissioned, so it is read first.
        let (assignment, mut sets) =
            (self.registers().assignment().await?, Vec::from_iter(self.sets().indexes()));
        sets.sort_by_key(|set| !assignment.is_leaving(*set));
        for set in sets {
            let mut tasks = Range::all(set, prefix.clone());
            while let Some((_, task)) = tasks.next(&self.registers()).await? {
                if is_wanted(&task) {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// The task waits for the `awaited` rules, since their writer may be cut off right after
    /// storing them. It is stored on the first set that takes it.
    pub async fn begin_catching_up(
        &self,
        bucket: Incarnation,
        awaited: Option<RulesRevision>,
    ) -> Result<()> {
        let awaited = awaited.map(|revision| revision.0);
        let mut result = Ok(());
        for set in self.sets().indexes().filter(|set| self.task_set(*set) == *set) {
            result = self.set_task(set, task_key(bucket, CATCHING_UP), Some(&awaited)).await;
            if result.is_ok() {
                break;
            }
        }
        result
    }

    /// Whether some existing versions may not be marked as pending yet.
    pub async fn is_catching_up(&self, bucket: &Bucket) -> Result<bool> {
        Ok(bucket.replication.is_some()
            && (self.has_task(task_key(bucket.incarnation, CATCHING_UP), |_| true).await?
                || self.has_task(task_key(bucket.incarnation, RESYNCS), is_marking).await?))
    }

    /// The `preferred` set, unless a node of release 0.1.0 may have to run the task.
    fn task_set(&self, preferred: SetIndex) -> SetIndex {
        if self.sets().supports(Feature::TASKS_PER_SET) { preferred } else { LEGACY_RECORD_SET }
    }
}

/// The origin of a deletion.
#[derive(Clone, Copy)]
pub enum DeleteOrigin {
    Client,
    /// A rule, which has judged the version in that standing. In another it fails as a condition does.
    Lifecycle(VersionPosition),
    /// Where a client has removed the version.
    OtherStore(DeletedState),
    /// A copy has arrived after the version was deleted here.
    Again(DeletedState),
}

impl DeleteOrigin {
    pub(crate) fn standing(self) -> Option<VersionPosition> {
        match self {
            Self::Lifecycle(standing) => Some(standing),
            Self::Client | Self::OtherStore(_) | Self::Again(_) => None,
        }
    }

    /// The delete that this one follows.
    pub(crate) fn earlier(self) -> Option<DeletedState> {
        match self {
            Self::OtherStore(state) | Self::Again(state) => Some(state),
            Self::Client | Self::Lifecycle(_) => None,
        }
    }
}
