//! Decides which snapshots, branches and tags have expired, by the "Snapshot Retention Policy" of
//! Iceberg's specification. Unlike in Iceberg's own library, a snapshot's age counts from the time when
//! it was replaced, so the retention covers every state that a query could see.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;
use serde_json::value::to_raw_value;

use super::CommitRequest;
use super::contents::{Contents, Snapshot};
use super::references::MAIN;
use crate::error::{Result, invalid};
use crate::records::Properties;

const SNAPSHOT_AGE: (&str, i64) = ("history.expire.max-snapshot-age-ms", 5 * 24 * 60 * 60 * 1000);
const SNAPSHOTS_KEPT: (&str, i64) = ("history.expire.min-snapshots-to-keep", 1);
const REF_AGE: (&str, i64) = ("history.expire.max-ref-age-ms", i64::MAX);

/// The age of snapshots, their number, and the age of a reference.
pub(super) type Limits = [i64; 3];

#[derive(Default, PartialEq, Eq, Debug)]
pub(crate) struct Expiry {
    pub(crate) snapshots: BTreeSet<i64>,
    refs: BTreeSet<String>,
}

impl Expiry {
    pub(crate) fn is_empty(&self) -> bool {
        self.snapshots.is_empty() && self.refs.is_empty()
    }

    /// It has no requirements, so it must be applied to the metadata that it was decided for.
    pub(crate) fn into_request(self) -> CommitRequest {
        let refs =
            self.refs.iter().map(|name| json!({"action": "remove-snapshot-ref", "ref-name": name}));
        let snapshots = json!({"action": "remove-snapshots", "snapshot-ids": self.snapshots});
        let updates = refs.chain([snapshots]).map(|it| to_raw_value(&it).expect("JSON values"));
        CommitRequest { updates: updates.collect(), ..CommitRequest::default() }
    }
}

/// Whether a change of properties lets more snapshots expire.
pub(super) fn is_shortened(before: &Properties, after: &Properties) -> bool {
    [SNAPSHOT_AGE, SNAPSHOTS_KEPT, REF_AGE].into_iter().any(|property| {
        matches!((limit(before, property), limit(after, property)), (Ok(old), Ok(new)) if new < old)
    })
}

/// A property that is no number stops table maintenance, and has its default here.
pub(super) fn limits_or_defaults(properties: &Properties) -> Limits {
    [SNAPSHOT_AGE, SNAPSHOTS_KEPT, REF_AGE].map(|it| limit(properties, it).unwrap_or(it.1))
}

fn limit(properties: &Properties, (name, default): (&str, i64)) -> Result<i64> {
    let Some(text) = properties.get(name) else { return Ok(default) };
    text.parse().ok().filter(|limit| *limit >= 0).ok_or_else(|| {
        invalid(format!("The property {name} must be a whole number, not {text:?}."))
    })
}

impl Contents {
    pub(crate) fn expiry(&self, now_ms: i64) -> Result<Expiry> {
        let [snapshot_age, kept, ref_age] =
            [SNAPSHOT_AGE, SNAPSHOTS_KEPT, REF_AGE].map(|it| limit(&self.properties, it));
        let of_table = [snapshot_age?, kept?, ref_age?];
        let by_id = BTreeMap::from_iter(self.snapshots.iter().map(|it| (it.snapshot_id, it)));
        let replaced = self.replacement_times();
        let is_older =
            |it: &Snapshot, age_ms: i64| now_ms.saturating_sub(replaced[&it.snapshot_id]) > age_ms;
        // The limit ends a cycle of parents.
        let parent = |it: &&Snapshot| by_id.get(&it.parent_snapshot_id?).copied();
        let ancestors =
            |id| std::iter::successors(by_id.get(&id).copied(), parent).take(by_id.len());
        let (mut expiry, mut retained, mut referenced) =
            (Expiry::default(), BTreeSet::new(), BTreeSet::new());
        for (name, reference) in &self.refs {
            let head = *by_id.get(&reference.snapshot_id).ok_or_else(|| {
                invalid(format!("The branch or tag {name} names a snapshot that does not exist."))
            })?;
            let [age, kept, ref_age] = reference.limits(of_table);
            // The removal of a reference replaces its snapshot, which thus expires in a later run.
            if name != MAIN && now_ms.saturating_sub(head.timestamp_ms) > ref_age {
                expiry.refs.insert(name.clone());
            }
            retained.insert(head.snapshot_id);
            if reference.is_tag() {
                continue;
            }
            for (position, ancestor) in (0..).zip(ancestors(head.snapshot_id)) {
                let is_retained = position < kept || !is_older(ancestor, age);
                retained.extend(is_retained.then_some(ancestor.snapshot_id));
                referenced.insert(ancestor.snapshot_id);
            }
        }
        // A history that a reference has left stays by that reference's limit, whichever has it now.
        let mut longest = BTreeMap::new();
        for (id, age) in self.replaced.iter().filter_map(|(id, it)| Some((*id, it.age_ms?))) {
            let age = if age == 0 { of_table[0] } else { age };
            for ancestor in ancestors(id) {
                if longest.get(&ancestor.snapshot_id) >= Some(&age) {
                    break;
                }
                longest.insert(ancestor.snapshot_id, age);
                retained.extend((!is_older(ancestor, age)).then_some(ancestor.snapshot_id));
            }
        }
        let expired = self.snapshots.iter().filter(|it| {
            !retained.contains(&it.snapshot_id)
                && (referenced.contains(&it.snapshot_id) || is_older(it, of_table[0]))
        });
        expiry.snapshots.extend(expired.map(|it| it.snapshot_id));
        Ok(expiry)
    }

    /// For each snapshot, the latest time at which it was made, got a child, stopped being current, or
    /// was left by a reference.
    fn replacement_times(&self) -> BTreeMap<i64, i64> {
        let mut times =
            BTreeMap::from_iter(self.snapshots.iter().map(|it| (it.snapshot_id, it.timestamp_ms)));
        let by_children =
            self.snapshots.iter().filter_map(|it| Some((it.parent_snapshot_id?, it.timestamp_ms)));
        let in_log = self.snapshot_log.windows(2).map(|it| (it[0].snapshot_id, it[1].timestamp_ms));
        let recorded = self.replaced.iter().map(|(id, it)| (*id, it.timestamp_ms));
        for (id, ms) in by_children.chain(in_log).chain(recorded) {
            times.entry(id).and_modify(|latest| *latest = ms.max(*latest));
        }
        times
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    /// Snapshot N is taken at the time N, and the time is now 10. 1 to 6 form one line. 7 and 8
    /// follow 2, and 9 follows 6. So 2 was last replaced at the time 7.
    fn expired(refs: &Value, properties: &Value) -> Result<(Vec<i64>, Vec<String>)> {
        let parents = [0, 1, 2, 3, 4, 5, 2, 7, 6];
        let snapshots = Vec::from_iter((1..).zip(parents).map(
            |(id, parent)| json!({"snapshot-id": id, "parent-snapshot-id": parent, "timestamp-ms": id}),
        ));
        let table = json!({
            "format-version": 2, "table-uuid": "", "location": "", "current-snapshot-id": 6,
            "snapshots": snapshots, "refs": refs, "properties": properties,
        });
        let expiry = Contents::parse(table.to_string().as_bytes())?.expiry(10)?;
        Ok((Vec::from_iter(expiry.snapshots), Vec::from_iter(expiry.refs)))
    }

    #[test]
    fn branches_tags_and_properties_retain_what_the_specification_says() {
        let (none, age) = (json!({}), |ms: &str| json!({SNAPSHOT_AGE.0: ms}));
        let branch = |more: &str, value: i64| json!({"b": {"type": "branch", "snapshot-id": 8, more: value}});
        let tag = json!({"t": {"type": "tag", "snapshot-id": 3}});
        let short_main =
            json!({"main": {"type": "branch", "snapshot-id": 6, "max-snapshot-age-ms": 5}});
        for (refs, properties, snapshots, names) in [
            (&none, &none, &[][..], &[][..]),
            (&none, &age("6"), &[1], &[]),
            (&none, &age("2"), &[1, 2, 3, 4, 5], &[]),
            (&none, &age("1"), &[1, 2, 3, 4, 5, 7, 8], &[]),
            (&none, &json!({SNAPSHOT_AGE.0: "0", SNAPSHOTS_KEPT.0: "3"}), &[1, 2, 3, 7, 8, 9], &[]),
            (&none, &json!({SNAPSHOT_AGE.0: "0", REF_AGE.0: "1"}), &[1, 2, 3, 4, 5, 7, 8, 9], &[]),
            (&short_main, &none, &[1, 3], &[]),
            (&tag, &age("1"), &[1, 2, 4, 5, 7, 8], &[]),
            (&tag, &json!({SNAPSHOT_AGE.0: "5", REF_AGE.0: "6"}), &[1], &["t"]),
            (&branch("min-snapshots-to-keep", 3), &age("1"), &[1, 3, 4, 5], &[]),
            (&branch("max-snapshot-age-ms", 9), &age("1"), &[3, 4, 5], &[]),
            (&branch("max-ref-age-ms", 1), &age("2"), &[1, 2, 3, 4, 5], &["b"]),
        ] {
            let found = expired(refs, properties).expect("valid");
            assert!(found.0 == snapshots && found.1 == names, "{refs} {properties}: {found:?}");
        }
        assert!(expired(&none, &age("1d")).is_err());
    }
}
