//! Keeps the files of Iceberg tables from expiring. Their age says nothing about whether a snapshot
//! needs them. Noncurrent versions and delete markers expire as usual.

use basalt_store::catalog::EXPORT_FOLDER;
use basalt_store::error::Result;
use basalt_store::rules::lifecycle::DueExpiry;

use super::LifecyclePass;

impl LifecyclePass {
    /// Leaves out the expiries that would remove a file of a table, or of the catalog's export.
    pub(super) async fn without_table_files(
        &mut self,
        dues: Vec<DueExpiry>,
    ) -> Result<Vec<DueExpiry>> {
        let Some(first) = dues.iter().find(|due| due.removes_object()) else { return Ok(dues) };
        let catalog = self.lifecycle.store.catalog_records();
        if !catalog.is_warehouse(self.incarnation).await? {
            return Ok(dues);
        }
        let bucket =
            self.lifecycle.store.registers().bucket_for_key(&self.bucket, &first.key).await?;
        let (mut remaining, mut last_folder) = (Vec::new(), (Vec::new(), false));
        for due in dues {
            if !due.removes_object() {
                remaining.push(due);
                continue;
            }
            let folder =
                &due.key[..due.key.iter().rposition(|&b| b == b'/').map_or(0, |at| at + 1)];
            if folder != last_folder.0 {
                let is_kept = match folder.starts_with(EXPORT_FOLDER.as_bytes()) {
                    true => Ok(true),
                    false => catalog.is_in_table(&bucket, folder).await,
                };
                let Some(is_kept) = self.noted(&due.key, is_kept) else { continue };
                last_folder = (folder.to_vec(), is_kept);
            }
            if !last_folder.1 {
                remaining.push(due);
            } else if !std::mem::replace(&mut self.has_kept_table_files, true) {
                tracing::warn!(
                    bucket = self.bucket,
                    key = %String::from_utf8_lossy(&due.key),
                    "a lifecycle rule matches files of Iceberg tables, which are kept; narrow the rule, and expire snapshots with a query engine"
                );
            }
        }
        Ok(remaining)
    }
}
