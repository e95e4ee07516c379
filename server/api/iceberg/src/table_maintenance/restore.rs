//! Lists the snapshots that have expired within the grace period, and brings one back.

use std::collections::BTreeMap;
use std::sync::Arc;

use basalt_s3::auth::CatalogCaller;
use serde::Serialize;

use crate::error::{Result, invalid};
use crate::names::TableName;
use crate::plan::Loaded;
use crate::records::{Entry, Kind};
use crate::warehouse::Warehouse;

#[derive(Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Restorable {
    snapshot_id: i64,
    timestamp_ms: i64,
    restorable_until_ms: u64,
}

impl Warehouse<'_> {
    /// Newest first.
    pub(crate) async fn restorable(
        &self,
        name: &TableName,
        entry: &Entry,
    ) -> Result<Vec<Restorable>> {
        let contents = self.current_contents(name, entry).await?;
        let (grace_ms, mut found) = (contents.grace_period_ms()?, BTreeMap::new());
        let pending = self.pending(&entry.id).await?;
        for batch in pending.batches.iter().filter(|it| Some(it.marked_ms) > entry.deleting_ms()) {
            let Some(expired) = self.expired_snapshots(batch).await? else { continue };
            let restorable_until_ms = batch.marked_ms.saturating_add(grace_ms);
            for snapshot in expired.snapshots() {
                let (snapshot_id, timestamp_ms) = (snapshot.snapshot_id, snapshot.timestamp_ms);
                found.insert(
                    snapshot_id,
                    Restorable { snapshot_id, timestamp_ms, restorable_until_ms },
                );
            }
        }
        contents.snapshots.iter().for_each(|it| _ = found.remove(&it.snapshot_id));
        let mut found = Vec::from_iter(found.into_values());
        found.sort_by_key(|it| std::cmp::Reverse(it.timestamp_ms));
        Ok(found)
    }

    /// Adds an expired snapshot again, with a tag that keeps it.
    pub(crate) async fn restore_snapshot(
        &self,
        caller: &CatalogCaller,
        (name, entry): (&TableName, &Entry),
        (id, makes_current): (i64, bool),
    ) -> Result<Loaded> {
        for batch in self.pending(&entry.id).await?.batches.iter().rev() {
            let expired = self.expired_snapshots(batch).await?;
            if let Some(request) = expired.and_then(|it| it.into_request(id, makes_current)) {
                let changes = [(name.clone(), Arc::new(request))];
                return Ok(self.update(caller, Kind::Table, &changes).await?.remove(0));
            }
        }
        Err(invalid(format!(
            "Snapshot {id} is not among those that table maintenance has expired within the grace period. The table's endpoint maintenance/expired lists them."
        )))
    }
}
