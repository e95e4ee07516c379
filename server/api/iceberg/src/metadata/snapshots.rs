//! A table's snapshots, with their branches, tags, log and statistics.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::expired::ExpiredSnapshots;
use super::json::{Fields, Verbatim, Writer};
use super::references::{self, MAIN, Reference, References, Replacement};
use super::retention::Limits;
use crate::error::{ErrorKind, Result, invalid};
use crate::records::Properties;

/// Basalt's own field. It has a [`Replacement`] by the ID of each snapshot that a reference has left,
/// unless a child of the snapshot has that time.
pub(super) const REPLACED: &str = "replaced-snapshots";
/// A new snapshot that is no older than this dates the replacement of its parent.
const PROMPT_MS: i64 = 1000;
/// Times in the metadata never decrease, so one from a wrong clock would stay for good.
const AHEAD_MS_MAX: i64 = 24 * 60 * 60 * 1000;

#[derive(Default)]
pub(super) struct History {
    snapshots: Vec<Verbatim<Snapshot>>,
    refs: References,
    refs_before: References,
    replaced: BTreeMap<i64, Replacement>,
    log: Vec<Verbatim<LogEntry>>,
    last_sequence_number: i64,
    next_row_id: i64,
    statistics: Vec<Verbatim<Statistics>>,
    partition_statistics: Vec<Verbatim<Statistics>>,
    /// The snapshots that exist.
    ids: BTreeSet<i64>,
    /// Java sends one update for each snapshot that expires, so these removals are applied together.
    removed: BTreeSet<i64>,
    /// The same for statistics, and for partition statistics.
    removed_statistics: [BTreeSet<i64>; 2],
    pub(super) has_removed_snapshots: bool,
    /// See [`references::are_shortened`].
    pub(super) has_shortened_refs: bool,
    /// The time and the parent of each snapshot that this commit has added.
    added: BTreeMap<i64, (i64, Option<i64>)>,
    pub(super) new_snapshots: Vec<NewSnapshot>,
    /// The files that this commit has added.
    pub(super) new_paths: Vec<String>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Snapshot {
    snapshot_id: i64,
}

/// A snapshot that a commit adds or restores.
pub(crate) struct NewSnapshot {
    pub(crate) id: i64,
    pub(crate) list: String,
    /// Whether a snapshot of the table has the files that this one does not add.
    pub(crate) has_parent: bool,
    /// The number of data and delete files that it adds, if its summary says so.
    pub(crate) added_files: Option<u64>,
}

/// The fields of a snapshot that are checked once, when it is added.
#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct CheckedFields {
    parent_snapshot_id: Option<i64>,
    sequence_number: Option<i64>,
    timestamp_ms: i64,
    manifest_list: String,
    first_row_id: Option<i64>,
    added_rows: Option<i64>,
    summary: Option<Properties>,
    schema_id: Option<i32>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct LogEntry {
    pub(super) timestamp_ms: i64,
    pub(super) snapshot_id: i64,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Statistics {
    pub(super) snapshot_id: i64,
    statistics_path: String,
    #[serde(rename = "file-size-in-bytes")]
    _bytes: i64,
}

#[derive(Deserialize)]
struct TableStatistics {
    #[serde(rename = "file-footer-size-in-bytes")]
    _footer_bytes: i64,
    #[serde(rename = "blob-metadata")]
    _blobs: Vec<Blob>,
}

#[derive(Deserialize)]
struct Blob {
    #[serde(rename = "type")]
    _type: String,
    #[serde(rename = "snapshot-id")]
    _snapshot_id: i64,
    #[serde(rename = "sequence-number")]
    _sequence_number: i64,
    #[serde(rename = "fields")]
    _fields: Vec<i32>,
}

impl History {
    pub(super) fn take(fields: &mut Fields<'_>) -> Result<Self> {
        let mut refs: References = fields.or_default("refs")?;
        if let Some(id) = fields.take::<i64>("current-snapshot-id")?.filter(|id| *id != -1)
            && !refs.contains_key(MAIN)
        {
            refs.insert(
                MAIN.into(),
                Verbatim::of(&json!({"snapshot-id": id, "type": "branch"}), "A branch")?,
            );
        }
        let snapshots: Vec<Verbatim<Snapshot>> = fields.or_default("snapshots")?;
        Ok(Self {
            refs_before: refs.clone(),
            refs,
            replaced: fields.or_default(REPLACED)?,
            ids: snapshots.iter().map(|it| it.snapshot_id).collect(),
            snapshots,
            log: fields.or_default("snapshot-log")?,
            last_sequence_number: fields.or_default("last-sequence-number")?,
            next_row_id: fields.or_default("next-row-id")?,
            statistics: fields.or_default("statistics")?,
            partition_statistics: fields.or_default("partition-statistics")?,
            ..Self::default()
        })
    }

    pub(super) fn write(&self, json: &mut Writer, format: u8) {
        if format >= 2 {
            json.field("last-sequence-number", &self.last_sequence_number);
        }
        if format >= 3 {
            json.field("next-row-id", &self.next_row_id);
        }
        // Readers of formats 1 and 2 expect -1 where format 3 has null.
        json.field("current-snapshot-id", &self.snapshot_of(MAIN).or((format < 3).then_some(-1)));
        json.field("refs", &self.refs);
        json.field("snapshots", &self.snapshots);
        json.field("statistics", &self.statistics);
        json.field("partition-statistics", &self.partition_statistics);
        json.field("snapshot-log", &self.log);
        if !self.replaced.is_empty() {
            json.field(REPLACED, &self.replaced);
        }
    }

    /// Early snapshots of format 1 have none.
    pub(super) fn manifest_lists(&self) -> Result<Vec<String>> {
        let lists = self.snapshots.iter().map(|snapshot| snapshot.fields()?.take("manifest-list"));
        lists.filter_map(Result::transpose).collect()
    }

    /// The snapshots of branches and tags, as if they had no parents.
    pub(super) fn heads(&self) -> Result<Vec<NewSnapshot>> {
        let (ids, mut heads) =
            (BTreeSet::from_iter(self.refs.values().map(|it| it.snapshot_id)), vec![]);
        for snapshot in self.snapshots.iter().filter(|it| ids.contains(&it.snapshot_id)) {
            let (id, list) = (snapshot.snapshot_id, snapshot.fields()?.take("manifest-list")?);
            heads.extend(list.map(|list| NewSnapshot {
                id,
                list,
                has_parent: false,
                added_files: None,
            }));
        }
        Ok(heads)
    }

    /// Keeps only the snapshots of branches and tags. Clients that load the others later use this log.
    pub(super) fn keep_referenced(&mut self) {
        let referenced = BTreeSet::from_iter(self.refs.values().map(|it| it.snapshot_id));
        self.snapshots.retain(|it| referenced.contains(&it.snapshot_id));
    }

    /// The number of snapshots, references and statistics files.
    pub(super) fn count(&self) -> usize {
        self.ids.len() + self.refs.len() + self.statistics.len() + self.partition_statistics.len()
    }

    pub(super) fn snapshot_of(&self, reference: &str) -> Option<i64> {
        self.refs.get(reference).map(|it| it.snapshot_id)
    }

    /// Applies an update. Returns `false` if the action is not about snapshots.
    pub(super) fn apply(
        &mut self,
        action: &str,
        fields: &mut Fields<'_>,
        (format, now_ms): (u8, i64),
    ) -> Result<bool> {
        if !action.starts_with("remove-") {
            self.apply_removals();
        }
        let of_partitions = action.contains("-partition-");
        let statistics =
            if of_partitions { &mut self.partition_statistics } else { &mut self.statistics };
        match action {
            "add-snapshot" => self.add(
                fields.require::<Verbatim<Snapshot>>("snapshot")?.without_nulls()?,
                format,
                now_ms,
            )?,
            "set-snapshot-ref" => self.set_ref(fields.require("ref-name")?, fields)?,
            "remove-snapshot-ref" => drop(self.refs.remove(&fields.require::<String>("ref-name")?)),
            "remove-snapshots" => self.removed.extend(fields.require::<Vec<i64>>("snapshot-ids")?),
            "set-statistics" | "set-partition-statistics" => {
                let file: Verbatim<Statistics> = fields.require(&action["set-".len()..])?;
                if !of_partitions {
                    file.read::<TableStatistics>("The statistics file")?;
                }
                statistics.retain(|other| other.snapshot_id != file.snapshot_id);
                self.new_paths.push(file.statistics_path.clone());
                statistics.push(file);
            }
            "remove-statistics" | "remove-partition-statistics" => {
                let id = fields.require("snapshot-id")?;
                self.removed_statistics[usize::from(of_partitions)].insert(id);
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn has(&self, id: i64) -> bool {
        self.ids.contains(&id)
    }

    /// A stale sequence number or row ID means that another commit came first, perhaps on another
    /// branch. That is a conflict, which clients retry.
    fn add(&mut self, snapshot: Verbatim<Snapshot>, format: u8, now_ms: i64) -> Result<()> {
        let (id, new) = (snapshot.snapshot_id, snapshot.read::<CheckedFields>("The snapshot")?);
        let stale = |what: &str, given: i64, current: i64| {
            ErrorKind::CommitFailed.with(format!(
                "Cannot add snapshot {id} with {what} {given}: the table is at {current}"
            ))
        };
        if self.has(id) || id == -1 {
            return Err(invalid(format!("The snapshot ID {id} already exists or is not valid.")));
        }
        self.refuse_expired_origin(id, &new)?;
        if new.timestamp_ms > now_ms + AHEAD_MS_MAX {
            return Err(invalid(format!(
                "Snapshot {id} is dated more than a day ahead; check the client's clock."
            )));
        }
        match (format, new.sequence_number) {
            (1, None | Some(0)) => {}
            (1, Some(_)) => {
                return Err(invalid(format!(
                    "Snapshot {id} has a sequence number, which needs format 2."
                )));
            }
            // The table may have been upgraded since the client read it.
            (_, number) => {
                let (number, last) = (number.unwrap_or(0), self.last_sequence_number);
                if number <= last && new.parent_snapshot_id.is_some() {
                    return Err(stale("sequence number", number, last));
                }
                self.last_sequence_number = last.max(number);
            }
        }
        if format >= 3 {
            let rows = new.first_row_id.zip(new.added_rows.filter(|rows| *rows >= 0));
            let range = rows.and_then(|(first, rows)| Some(first..first.checked_add(rows)?));
            let range = range.ok_or_else(|| {
                invalid(format!("Snapshot {id} needs first-row-id and added-rows in format 3."))
            })?;
            if range.start < self.next_row_id {
                return Err(stale("first-row-id", range.start, self.next_row_id));
            }
            self.next_row_id = range.end;
        }
        self.added.insert(id, (new.timestamp_ms, new.parent_snapshot_id));
        let count = |name: &str| new.summary.as_ref()?.get(name)?.parse::<u64>().ok();
        let counts = ["added-data-files", "added-delete-files"].into_iter().filter_map(count);
        self.new_snapshots.push(NewSnapshot {
            id,
            list: new.manifest_list.clone(),
            has_parent: new.parent_snapshot_id.is_some_and(|parent| self.has(parent)),
            added_files: counts.reduce(u64::saturating_add),
        });
        self.new_paths.push(new.manifest_list);
        self.ids.insert(id);
        self.snapshots.push(snapshot);
        Ok(())
    }

    /// Adds expired snapshots again, unless the table has them. `has_schema` tells the table's schemas.
    pub(super) fn restore(
        &mut self,
        expired: &ExpiredSnapshots,
        has_schema: impl Fn(i32) -> bool,
    ) -> Result<()> {
        for snapshot in &expired.snapshots {
            let (id, fields) =
                (snapshot.snapshot_id, snapshot.read::<CheckedFields>("The snapshot")?);
            if !self.ids.insert(id) {
                continue;
            }
            if let Some(schema) = fields.schema_id.filter(|schema| !has_schema(*schema)) {
                return Err(invalid(format!(
                    "Snapshot {id} needs schema {schema}, which was removed."
                )));
            }
            // Expired snapshots are older than the others, and some engines expect that order.
            self.snapshots.insert(0, Verbatim::of(snapshot, "The snapshot")?);
            let list = fields.manifest_list;
            self.new_snapshots.push(NewSnapshot { id, list, has_parent: false, added_files: None });
            for (own, files) in [
                (&mut self.statistics, &expired.statistics),
                (&mut self.partition_statistics, &expired.partition_statistics),
            ] {
                own.extend(files.iter().filter(|it| it.snapshot_id == id).cloned());
            }
        }
        Ok(())
    }

    /// A snapshot uses the files of its parent, and a cherry-pick those of its source. If that has
    /// expired since the client read it, these may be deleted.
    fn refuse_expired_origin(&self, id: i64, new: &CheckedFields) -> Result<()> {
        let source = new.summary.as_ref().and_then(|it| it.get("source-snapshot-id")?.parse().ok());
        // Some writers give a first snapshot the parent 0 or -1.
        let origins = [new.parent_snapshot_id, source].into_iter().flatten();
        match origins.filter(|origin| *origin > 0).find(|origin| !self.has(*origin)) {
            Some(origin) if self.last_sequence_number > 0 || !self.ids.is_empty() => {
                Err(ErrorKind::CommitFailed.with(format!(
                    "Cannot add snapshot {id}: it is based on snapshot {origin}, which has expired"
                )))
            }
            _ => Ok(()),
        }
    }

    fn set_ref(&mut self, name: String, fields: &mut Fields<'_>) -> Result<()> {
        let reference = Verbatim::<Reference>::of(&fields.rest(), "The reference")?;
        let of_branch =
            [reference.max_snapshot_age_ms, reference.min_snapshots_to_keep.map(i64::from)];
        let is_valid = match &reference.r#type[..] {
            "branch" => true,
            "tag" => name != MAIN && of_branch == [None, None],
            _ => false,
        };
        if !is_valid
            || of_branch
                .into_iter()
                .chain([reference.max_ref_age_ms])
                .flatten()
                .any(|limit| limit <= 0)
        {
            return Err(invalid(format!(
                "The reference {name} is not valid: it must be a branch or a tag, with positive limits. Only a branch can be main or retain snapshots."
            )));
        }
        if !self.has(reference.snapshot_id) {
            return Err(invalid(format!(
                "Cannot set {name} to the unknown snapshot {}.",
                reference.snapshot_id
            )));
        }
        self.refs.insert(name, reference);
        Ok(())
    }

    fn apply_removals(&mut self) {
        let files = [&mut self.statistics, &mut self.partition_statistics];
        for (files, ids) in files.into_iter().zip(std::mem::take(&mut self.removed_statistics)) {
            files.retain(|it| !ids.contains(&it.snapshot_id));
        }
        let ids = std::mem::take(&mut self.removed);
        if ids.is_empty() {
            return;
        }
        ids.iter().for_each(|id| self.has_removed_snapshots |= self.ids.remove(id));
        self.snapshots.retain(|it| !ids.contains(&it.snapshot_id));
        self.refs.retain(|_, it| !ids.contains(&it.snapshot_id));
        self.statistics.retain(|it| !ids.contains(&it.snapshot_id));
        self.partition_statistics.retain(|it| !ids.contains(&it.snapshot_id));
        // With a gap, the log would give time travel the wrong snapshot.
        let last_removed = self.log.iter().rposition(|entry| ids.contains(&entry.snapshot_id));
        self.log.drain(..last_removed.map_or(0, |at| at + 1));
    }

    /// Logs the snapshot that the commit has made current. Returns the time of the log's last entry.
    pub(super) fn finish(&mut self, now_ms: i64, limits: Limits) -> Result<i64> {
        self.apply_removals();
        references::keep_limits(&self.refs_before, &mut self.refs, limits)?;
        self.has_shortened_refs = references::are_shortened(&self.refs_before, &self.refs, limits);
        for (old, new) in references::left(&self.refs_before, &self.refs) {
            let parent = |it: &&(i64, Option<i64>)| self.added.get(&it.1?);
            let added = std::iter::successors(new.and_then(|new| self.added.get(&new)), parent);
            let child = added.take(self.added.len()).find(|it| it.1 == Some(old.snapshot_id));
            if child.is_none_or(|(ms, _)| *ms < now_ms - PROMPT_MS) {
                let replacement = self.replaced.entry(old.snapshot_id).or_default();
                let age_ms = child.is_none().then_some(old.max_snapshot_age_ms.unwrap_or(0));
                replacement.timestamp_ms = now_ms;
                replacement.age_ms = replacement.age_ms.max(age_ms);
            }
        }
        self.replaced.retain(|id, _| self.ids.contains(id));
        let (last_id, last_ms) =
            self.log.last().map(|it| (it.snapshot_id, it.timestamp_ms)).unzip();
        let last_ms = last_ms.unwrap_or(0);
        let Some(snapshot_id) = self.snapshot_of(MAIN).filter(|id| Some(*id) != last_id) else {
            return Ok(last_ms);
        };
        // Readers refuse a log that is out of order, and the clocks of clients differ.
        let timestamp_ms = self.added.get(&snapshot_id).map_or(now_ms, |it| it.0).max(last_ms);
        self.log.push(Verbatim::of(&LogEntry { timestamp_ms, snapshot_id }, "A log entry")?);
        Ok(timestamp_ms)
    }
}
