//! The parts of a metadata file that say which files a table or view has.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::json::Fields;
use super::references::{MAIN, Reference, Replacement};
use super::settings::{self, Mode};
use super::snapshots::{LogEntry, REPLACED};
use super::table::{EarlierFile, check_format};
use super::{PATH_PROPERTIES, flag};
use crate::error::Result;
use crate::records::Properties;

#[derive(Default)]
pub(crate) struct Contents {
    pub(crate) uuid: String,
    /// The locations that the table has had. Others in its snapshots may belong to another table.
    pub(crate) locations: Vec<String>,
    pub(crate) snapshots: Vec<Snapshot>,
    pub(crate) statistics: Vec<Statistics>,
    /// The earlier metadata files, oldest first.
    pub(crate) log: Vec<String>,
    /// The names of the fields of all partition specs.
    pub(crate) partition_fields: Vec<String>,
    pub(super) properties: Properties,
    pub(super) refs: BTreeMap<String, Reference>,
    last_updated_ms: i64,
    last_column_id: i64,
    /// The time of the oldest metadata file in the log.
    log_start_ms: i64,
    pub(super) snapshot_log: Vec<LogEntry>,
    /// See [`REPLACED`].
    pub(super) replaced: BTreeMap<i64, Replacement>,
}

#[derive(Deserialize)]
struct Spec {
    fields: Vec<PartitionField>,
}

#[derive(Deserialize)]
struct PartitionField {
    name: String,
}

#[derive(Clone, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Snapshot {
    pub(crate) snapshot_id: i64,
    pub(crate) parent_snapshot_id: Option<i64>,
    pub(crate) timestamp_ms: i64,
    /// Early snapshots of format 1 have none.
    pub(crate) manifest_list: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Statistics {
    pub(crate) snapshot_id: i64,
    pub(crate) statistics_path: String,
}

impl Contents {
    pub(crate) fn parse(text: &[u8]) -> Result<Self> {
        let mut fields = Fields::parse(text, "The metadata")?;
        check_format(fields.require("format-version")?)?;
        let uuid = fields.take("view-uuid")?.map_or_else(|| fields.require("table-uuid"), Ok)?;
        let mut locations: Vec<String> = fields.or_default("former-locations")?;
        locations.push(fields.require("location")?);
        let mut statistics: Vec<Statistics> = fields.or_default("statistics")?;
        statistics.append(&mut fields.or_default("partition-statistics")?);
        let mut refs: BTreeMap<String, Reference> = fields.or_default("refs")?;
        if let Some(id) = fields.take("current-snapshot-id")?.filter(|id| *id != -1) {
            refs.entry(MAIN.into()).or_insert_with(|| Reference::branch(id));
        }
        let log: Vec<EarlierFile> = fields.or_default("metadata-log")?;
        let specs: Vec<Spec> = fields.or_default("partition-specs")?;
        Ok(Self {
            last_updated_ms: fields.or_default("last-updated-ms")?,
            last_column_id: fields.or_default("last-column-id")?,
            log_start_ms: log.first().map_or(0, |earlier| earlier.timestamp_ms),
            partition_fields: specs
                .into_iter()
                .flat_map(|it| it.fields)
                .map(|it| it.name)
                .collect(),
            snapshot_log: fields.or_default("snapshot-log")?,
            replaced: fields.or_default(REPLACED)?,
            snapshots: fields.or_default("snapshots")?,
            log: log.into_iter().map(|earlier| earlier.metadata_file).collect(),
            properties: fields.or_default("properties")?,
            uuid,
            locations,
            statistics,
            refs,
        })
    }

    /// A table that shares its data files with another has `gc.enabled` set to `false`.
    pub(crate) fn allows_deletes(&self) -> bool {
        flag(&self.properties, "gc.enabled").unwrap_or(true)
    }

    /// Whether this can be an earlier state of `later`: it was written before all files in that one's log,
    /// and `later` has its columns and the snapshots of its branches and tags.
    pub(crate) fn may_precede(&self, later: &Self) -> bool {
        let has = |id| later.snapshots.iter().any(|it| it.snapshot_id == id);
        self.last_updated_ms <= later.log_start_ms
            && self.last_column_id <= later.last_column_id
            && self.refs.values().all(|reference| has(reference.snapshot_id))
    }

    pub(crate) fn mode(&self) -> Option<Mode> {
        settings::mode(&self.properties)
    }

    /// How long the table retains a replaced snapshot.
    pub(crate) fn retention_ms(&self) -> u64 {
        super::retention::limits_or_defaults(&self.properties)[0].cast_unsigned()
    }

    pub(crate) fn orphan_age_ms(&self) -> Result<u64> {
        settings::orphan_age_ms(&self.properties)
    }

    pub(crate) fn grace_period_ms(&self) -> Result<u64> {
        settings::grace_period_ms(&self.properties)
    }

    pub(crate) fn skips_unreadable(&self) -> bool {
        settings::skips_unreadable(&self.properties)
    }

    /// Where the metadata files of a table with this location are.
    pub(crate) fn metadata_directories(&self, location: &str) -> Vec<String> {
        let configured = self.properties.get(PATH_PROPERTIES[0]).cloned();
        configured.into_iter().chain([format!("{location}/metadata")]).collect()
    }

    /// Where engines write the files of a table with this location.
    pub(crate) fn directories(&self, location: &str) -> Vec<String> {
        let configured = PATH_PROPERTIES.iter().filter_map(|name| self.properties.get(*name));
        let usual = ["data", "metadata"].map(|name| format!("{location}/{name}"));
        configured.cloned().chain(usual).collect()
    }
}
