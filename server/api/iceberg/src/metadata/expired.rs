//! The snapshots that an expiry removes from the metadata, and the commit that adds one again.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_json::json;
use serde_json::value::to_raw_value;

use super::CommitRequest;
use super::contents::Snapshot;
use super::json::{Fields, Verbatim};
use super::references::MAIN;
use super::snapshots::Statistics;
use crate::error::Result;

/// The fields are those of a table's metadata.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct ExpiredSnapshots {
    pub(super) snapshots: Vec<Verbatim<Snapshot>>,
    pub(super) statistics: Vec<Verbatim<Statistics>>,
    pub(super) partition_statistics: Vec<Verbatim<Statistics>>,
}

/// The tag that keeps a restored snapshot from expiring again.
pub(crate) fn restored_tag(id: i64) -> String {
    format!("restored-{id}")
}

impl ExpiredSnapshots {
    pub(crate) fn of(metadata: &[u8], ids: &BTreeSet<i64>) -> Result<Self> {
        let mut fields = Fields::parse(metadata, "The metadata")?;
        let all = Self {
            snapshots: fields.or_default("snapshots")?,
            statistics: fields.or_default("statistics")?,
            partition_statistics: fields.or_default("partition-statistics")?,
        };
        Ok(all.only(|id| ids.contains(&id)))
    }

    pub(crate) fn count(&self) -> usize {
        self.snapshots.len()
    }

    pub(crate) fn snapshots(&self) -> impl Iterator<Item = &Snapshot> {
        self.snapshots.iter().map(|snapshot| &**snapshot)
    }

    /// The commit that restores a snapshot; `None` if it is not one of these.
    pub(crate) fn into_request(self, id: i64, makes_current: bool) -> Option<CommitRequest> {
        let restored = Some(self.only(|other| other == id)).filter(|it| it.count() > 0)?;
        let action = "set-snapshot-ref";
        let tag = json!({"action": action, "ref-name": restored_tag(id), "type": "tag", "snapshot-id": id, "max-ref-age-ms": i64::MAX});
        let main = json!({"action": action, "ref-name": MAIN, "type": "branch", "snapshot-id": id});
        let updates = [tag].into_iter().chain(makes_current.then_some(main));
        let updates = updates.map(|it| to_raw_value(&it).expect("JSON values")).collect();
        Some(CommitRequest { updates, restored: Some(restored), ..CommitRequest::default() })
    }

    fn only(mut self, is_wanted: impl Fn(i64) -> bool) -> Self {
        self.snapshots.retain(|it| is_wanted(it.snapshot_id));
        self.statistics.retain(|it| is_wanted(it.snapshot_id));
        self.partition_statistics.retain(|it| is_wanted(it.snapshot_id));
        self
    }
}
