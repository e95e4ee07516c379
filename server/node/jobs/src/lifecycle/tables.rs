//! Keeps the files of Iceberg tables from expiring. Their age says nothing about whether a snapshot
//! needs them. Noncurrent versions and delete markers expire as usual.

use std::rc::{Rc, Weak};

use basalt_sets::error::Result;
use basalt_sets::rules::lifecycle::DueExpiry;
use basalt_store::catalog::EXPORT_FOLDER;
use futures_util::future::{LocalBoxFuture, OptionFuture};

use super::{Lifecycle, LifecyclePass};
use crate::core_state;

/// Whether a table needs an object.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TableUse {
    Unused,
    Used,
    /// It cannot be decided now.
    Unknown,
}

/// Decides that for a key.
pub type TableUses = Box<dyn Fn(&[u8]) -> TableUse>;

/// Knows the files that are in no folder which this deployment has reserved for a table: those that
/// tables have adopted, and those of the tables of another site.
pub trait TableFiles {
    fn uses_in(self: Rc<Self>, bucket: String) -> LocalBoxFuture<'static, TableUses>;
}

impl Lifecycle {
    pub fn set_table_files(&self, tables: Weak<dyn TableFiles>) {
        core_state(&self.store).table_files.replace(Some(tables));
    }
}

impl LifecyclePass {
    /// Leaves out the expiries that would remove a file of a table, or of a catalog's export.
    pub(super) async fn without_table_files(
        &mut self,
        dues: Vec<DueExpiry>,
    ) -> Result<Vec<DueExpiry>> {
        let Some(first) = dues.iter().find(|due| due.removes_object()) else { return Ok(dues) };
        let store = self.lifecycle.store.clone();
        let catalog = store.catalog_records();
        let warehouse = match catalog.is_warehouse(self.incarnation).await? {
            true => Some(store.registers().bucket_for_key(&self.bucket, &first.key).await?),
            false => None,
        };
        let tables = core_state(&store).table_files.borrow().as_ref().and_then(Weak::upgrade);
        let uses = OptionFuture::from(tables.map(|it| it.uses_in(self.bucket.clone()))).await;
        let (mut remaining, mut last_folder) = (Vec::new(), (Vec::new(), false));
        for due in dues {
            if !due.removes_object() {
                remaining.push(due);
                continue;
            }
            let folder =
                &due.key[..due.key.iter().rposition(|&b| b == b'/').map_or(0, |at| at + 1)];
            if folder != last_folder.0 {
                let is_kept = match &warehouse {
                    _ if folder.starts_with(EXPORT_FOLDER.as_bytes()) => Ok(true),
                    Some(bucket) => catalog.is_in_table(bucket, folder).await,
                    None => Ok(false),
                };
                let Some(is_kept) = self.noted(&due.key, is_kept) else { continue };
                last_folder = (folder.to_vec(), is_kept);
            }
            let table_use = match &uses {
                _ if last_folder.1 => TableUse::Used,
                Some(uses) => uses(&due.key),
                None => TableUse::Unused,
            };
            match table_use {
                TableUse::Unused => remaining.push(due),
                TableUse::Unknown => self.has_left_work.set(true),
                TableUse::Used => self.report_table_file(&due.key),
            }
        }
        Ok(remaining)
    }

    fn report_table_file(&mut self, key: &[u8]) {
        if !std::mem::replace(&mut self.has_kept_table_files, true) {
            tracing::warn!(
                bucket = self.bucket,
                key = %String::from_utf8_lossy(key),
                "a lifecycle rule matches files of Iceberg tables, which are kept; narrow the rule, and turn on table maintenance"
            );
        }
    }
}
