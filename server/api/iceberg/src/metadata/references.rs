//! Branches and tags, and what a commit's change of them means for the retention of snapshots.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::json::Verbatim;
use super::retention::Limits;
use crate::error::Result;

pub(super) const MAIN: &str = "main";
const LIMIT_FIELDS: [&str; 3] = ["max-snapshot-age-ms", "min-snapshots-to-keep", "max-ref-age-ms"];

pub(super) type References = BTreeMap<String, Verbatim<Reference>>;

#[derive(Clone, Default, Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Reference {
    pub(super) snapshot_id: i64,
    pub(super) r#type: String,
    pub(super) max_ref_age_ms: Option<i64>,
    pub(super) max_snapshot_age_ms: Option<i64>,
    pub(super) min_snapshots_to_keep: Option<i32>,
}

/// When a reference last left a snapshot.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Replacement {
    pub(super) timestamp_ms: i64,
    /// Set if the reference no longer leads to the snapshot: its limit of age, or 0 for the table's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) age_ms: Option<i64>,
}

impl Reference {
    pub(super) fn branch(snapshot_id: i64) -> Self {
        Self { snapshot_id, r#type: "branch".into(), ..Self::default() }
    }

    pub(super) fn is_tag(&self) -> bool {
        self.r#type == "tag"
    }

    /// In the order of [`Limits`].
    fn own_limits(&self) -> [Option<i64>; 3] {
        [self.max_snapshot_age_ms, self.min_snapshots_to_keep.map(i64::from), self.max_ref_age_ms]
    }

    /// Its own limits, or else the table's.
    pub(super) fn limits(&self, of_table: Limits) -> Limits {
        std::array::from_fn(|at| self.own_limits()[at].unwrap_or(of_table[at]))
    }
}

/// Gives references back the limits that a commit has left out, where the table's would be shorter.
/// Several clients leave out all limits when they write to a branch.
pub(super) fn keep_limits(
    before: &References,
    after: &mut References,
    of_table: Limits,
) -> Result<()> {
    for (name, new) in after {
        let Some(old) = before.get(name).filter(|old| old.r#type == new.r#type) else { continue };
        for (at, field) in LIMIT_FIELDS.into_iter().enumerate() {
            let longer = old.own_limits()[at].filter(|limit| *limit > of_table[at]);
            if let (Some(limit), None) = (longer, new.own_limits()[at]) {
                let mut fields: Value = new.read("The reference")?;
                fields[field] = limit.into();
                *new = Verbatim::of(&fields, "The reference")?;
            }
        }
    }
    Ok(())
}

/// Whether a commit removes a reference, moves a tag, or lowers a limit.
pub(super) fn are_shortened(before: &References, after: &References, of_table: Limits) -> bool {
    before.iter().any(|(name, old)| {
        after.get(name).is_none_or(|new| {
            let mut limits = new.limits(of_table).into_iter().zip(old.limits(of_table));
            old.r#type != new.r#type
                || (old.is_tag() && old.snapshot_id != new.snapshot_id)
                || limits.any(|(new, old)| new < old)
        })
    })
}

/// The references that a commit has moved or removed, each with its new snapshot.
pub(super) fn left<'a>(
    before: &'a References,
    after: &'a References,
) -> impl Iterator<Item = (&'a Reference, Option<i64>)> {
    let heads = before.iter().map(|(name, old)| (&**old, after.get(name).map(|it| it.snapshot_id)));
    heads.filter(|(old, new)| *new != Some(old.snapshot_id))
}
