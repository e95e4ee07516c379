//! The stored position and counters of one erasure set's conversion.

use basalt_engine::seam::Clock;
use basalt_engine::units::{Incarnation, Key, Keyspace, OperationId, SetIndex};
use basalt_minio::Object;
use basalt_sets::api::Condition;
use basalt_sets::error::{Error, Result};
use basalt_sets::format::set_keys::MINIO_PROGRESS;
use basalt_sets::register::write::Write;
use basalt_store::minio::space::Demand;
use basalt_store::minio::{from_json, to_json};
use serde::{Deserialize, Serialize};

use super::Converter;
use super::removal::hash;

/// The rate is averaged over about this long.
const RATE_WINDOW_MS: u64 = 60_000;
/// How often a count is repeated because the set's worker has saved its progress meanwhile.
const RACES_MAX: usize = 16;

#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) enum Pass {
    /// Counts the keys, and imports those that lifecycle or replication need.
    #[default]
    Survey,
    /// Waits for the operator, or for the next survey.
    Surveyed,
    /// Converts the keys that some drive lacks.
    Degraded,
    All,
    Done,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Amount {
    pub keys: u64,
    /// As stored, before erasure coding.
    pub bytes: u64,
}

impl Amount {
    pub(super) fn of(found: &Object) -> Self {
        let local = found.versions.iter().filter(|version| version.tier.is_none());
        Self { keys: 1, bytes: local.map(|version| version.encoding.stored_size()).sum() }
    }

    pub(super) fn add(&mut self, other: Self) {
        self.keys += other.keys;
        self.bytes += other.bytes;
    }
}

#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub(super) struct Progress {
    pub pass: Pass,
    pub bucket: String,
    /// The last key that the pass has handled in the bucket.
    pub after: Option<Vec<u8>>,
    pub removing: Option<Removing>,
    /// The keys that the survey has counted so far, and the usage of those in this bucket.
    pub surveyed: Amount,
    pub bucket_usage: [u64; 4],
    pub degraded: u64,
    /// The degraded keys that an earlier pass has left: during a survey, those of the last one, and
    /// later those whose conversion was deferred.
    #[serde(default)]
    pub degraded_before: u64,
    /// The result of the last whole survey.
    pub total: Option<Amount>,
    /// The space for the keys that the survey has counted so far, and for those of the last whole
    /// survey. Both are absent once conversion has started, and after a step of release 0.2.0.
    #[serde(default)]
    pub surveyed_demand: Option<Box<Demand>>,
    #[serde(default)]
    pub demand: Option<Box<Demand>>,
    pub converted: Amount,
    /// The keys that this pass has left for the next, and the last reason.
    pub deferred: u64,
    pub obstacle: Option<String>,
    /// The recently converted amount, and the milliseconds that it took.
    pub recent: (Amount, u64),
    pub pass_started_ms: u64,
    pub saved_ms: u64,
    #[serde(skip)]
    pub record: Option<OperationId>,
}

/// The keys whose files are being removed. Without this, their remains would look like damage.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Removing {
    /// The keys lie between this one and [`Progress::after`].
    pub after: Option<Vec<u8>>,
    pub hashes: Vec<u64>,
}

impl Progress {
    pub(super) fn begin(&mut self, pass: Pass, now_ms: u64) {
        self.degraded_before = match (self.pass, pass) {
            (_, Pass::Surveyed | Pass::Done) => 0,
            (Pass::Degraded, Pass::All) => self.deferred,
            _ => self.degraded_keys(),
        };
        (self.pass, self.pass_started_ms) = (pass, now_ms);
        (self.bucket, self.after, self.deferred) = Default::default();
        let counted = self.surveyed_demand.take();
        match pass {
            Pass::Survey => {
                (self.surveyed, self.bucket_usage, self.degraded) = Default::default();
                self.surveyed_demand = Some(Box::default());
            }
            Pass::Surveyed => self.demand = counted,
            Pass::Degraded | Pass::All | Pass::Done => self.demand = None,
        }
    }

    /// The keys that are known to lack a drive's files, and are not converted yet.
    pub(super) fn degraded_keys(&self) -> u64 {
        match self.pass {
            Pass::Survey | Pass::Surveyed | Pass::Degraded => {
                self.degraded.max(self.degraded_before)
            }
            Pass::All | Pass::Done => self.degraded_before,
        }
    }

    pub(super) fn note_rate(&mut self, converted: Amount, took_ms: u64) {
        let (amount, ms) = &mut self.recent;
        if *ms > RATE_WINDOW_MS {
            (amount.keys, amount.bytes, *ms) = (amount.keys / 2, amount.bytes / 2, *ms / 2);
        }
        amount.add(converted);
        *ms += took_ms;
    }

    pub(super) fn defer(&mut self, reason: String) {
        self.deferred += 1;
        self.obstacle = Some(shortened(&reason));
    }
}

fn shortened(reason: &str) -> String {
    reason[..reason.floor_char_boundary(400)].to_owned()
}

fn key() -> Key {
    Key::new(Keyspace::System, Incarnation::default(), MINIO_PROGRESS.as_bytes())
}

impl Converter {
    pub(super) async fn progress(&self, set: SetIndex) -> Result<Progress> {
        let read = self.store.registers().read_key(set, &key()).await?;
        let Some(record) = read.live() else {
            return Ok(Progress {
                pass_started_ms: self.store.runtime().wall().0,
                surveyed_demand: Some(Box::default()),
                ..Progress::default()
            });
        };
        let progress = from_json(MINIO_PROGRESS, &record.metadata())?;
        Ok(Progress { record: Some(record.operation()), ..progress })
    }

    /// Lets the status say why the set makes no progress.
    pub(super) async fn note_stall(&self, set: SetIndex, error: &Error) -> Result<()> {
        let (stored, obstacle) = (self.progress(set).await?, Some(shortened(&error.to_string())));
        if stored.obstacle == obstacle {
            return Ok(());
        }
        self.save(set, &mut Progress { obstacle, recent: Default::default(), ..stored }).await
    }

    /// Counts a kept key that a retry has converted, on the first set with its files.
    pub(super) async fn count_retried(
        &self,
        (bucket, key): (&str, &[u8]),
        found: &Object,
    ) -> Result<()> {
        let Some(set) = found.files.iter().map(|(drive, _)| SetIndex(drive.set)).min() else {
            return Ok(());
        };
        for _ in 0..RACES_MAX {
            let mut progress = self.progress(set).await?;
            // A pass has counted the keys whose files it is removing.
            if progress.bucket == bucket
                && progress.removing.as_ref().is_some_and(|it| it.hashes.contains(&hash(key)))
            {
                return Ok(());
            }
            progress.converted.add(Amount::of(found));
            match self.save(set, &mut progress).await {
                Err(Error::PreconditionFailed) => {}
                saved => return saved,
            }
        }
        Err(Error::Busy)
    }

    /// Fails if another node has saved its progress since this was read.
    pub(super) async fn save(&self, set: SetIndex, progress: &mut Progress) -> Result<()> {
        let registers = self.store.registers();
        progress.saved_ms = self.store.runtime().wall().0;
        let record = registers.system_record(to_json(progress));
        let unchanged = progress.record.map_or(Condition::Absent, Condition::Record);
        let (operation, before) = (record.operation(), registers.read_key(set, &key()).await?);
        registers.write_key(set, Write::staged(key(), record, unchanged, &before, None)).await?;
        progress.record = Some(operation);
        Ok(())
    }
}
