//! Decides whether this site may delete a table's files, given the exports of other catalogs.
//!
//! The newer files of another site look like orphans here, and replication carries a deletion to that
//! site. So only the site that has all commits deletes files, and it asks its replication targets first.
//! The checks return the exports, so that the files which other sites have are kept.

use std::rc::Rc;

use basalt_iam::identity::RemoteTarget;
use basalt_store::catalog::EXPORT_FOLDER;

use crate::error::{ErrorKind, Result, invalid};
use crate::export::{ExportedTable, TABLE_FILES, newest};
use crate::in_use::ForeignTables;
use crate::metadata::{Contents, parse};
use crate::prefixes::overlap;
use crate::records::{Entry, digest};
use crate::warehouse::Warehouse;

impl Warehouse<'_> {
    /// Checks the exports that have come into this bucket.
    pub(crate) async fn check_other_sites(
        &self,
        entry: &Entry,
        contents: &Contents,
    ) -> Result<Vec<Rc<ExportedTable>>> {
        check_exports(&*self.foreign_tables().await?, entry, contents, "")
    }

    /// Checks the exports at each target that would get the table's delete markers. A target that was
    /// promoted while this site was out of contact may have sent nothing back. One that cannot be asked
    /// causes an error of the kind `if_silent`.
    pub(crate) async fn check_replication_targets(
        &self,
        entry: &Entry,
        contents: &Contents,
        if_silent: ErrorKind,
    ) -> Result<Vec<Rc<ExportedTable>>> {
        let rules = self.store().replication_queue().rules(&self.bucket).await?.unwrap_or_default();
        let mut exports = Vec::new();
        for id in rules.targets() {
            let gets_markers = rules.0.iter().any(|rule| {
                let covers = entry.folders.iter().any(|folder| overlap(folder, &rule.prefix));
                rule.target == id && rule.is_enabled && rule.sends_markers && covers
            });
            if !gets_markers {
                continue;
            }
            let target = self.catalog.replication.target(&self.bucket, id).await?;
            // Iceberg's files contain the bucket's name, so no other bucket can serve the table.
            if target.bucket == self.name() {
                let tables = self.tables_at(&target).await.map_err(|cause| {
                    if_silent.clone().with(format!("The replication target {} may have taken over the table, and cannot be asked: {cause}. Bring it back, let its user list and get {EXPORT_FOLDER}, or disable the rule.",
                        target.endpoint
                    ))
                })?;
                exports.extend(check_exports(
                    &tables,
                    entry,
                    contents,
                    &format!(" at {}", target.endpoint),
                )?);
            }
        }
        Ok(exports)
    }

    async fn tables_at(
        &self,
        target: &RemoteTarget,
    ) -> std::result::Result<Rc<ForeignTables>, String> {
        let (reader, cache) =
            (&self.catalog.replication.target_reader, &self.catalog.in_use.at_targets);
        let known = cache.borrow().get(&target.arn).cloned().unwrap_or_default();
        let (own, mut tables) =
            (format!("{EXPORT_FOLDER}{}/", self.export_id()), ForeignTables::new());
        for folder in reader.list(target, EXPORT_FOLDER).await? {
            if !folder.ends_with('/') || folder == own {
                continue;
            }
            let keys = reader.list(target, &format!("{folder}{TABLE_FILES}")).await?;
            for key in newest(&keys) {
                let table = match known.get(key) {
                    Some(table) => Some(Rc::clone(table)),
                    // An object that is not a valid export is skipped, since it cannot be imported either.
                    None => parse(&reader.get(target, key).await?, "").ok().map(Rc::new),
                };
                tables.extend(table.map(|table| (key.clone(), table)));
            }
        }
        let tables = Rc::new(tables);
        cache.borrow_mut().insert(target.arn.clone(), Rc::clone(&tables));
        Ok(tables)
    }
}

fn check_exports(
    tables: &ForeignTables,
    entry: &Entry,
    contents: &Contents,
    place: &str,
) -> Result<Vec<Rc<ExportedTable>>> {
    let shares = |theirs: &String| entry.folders.iter().any(|ours| overlap(ours, theirs));
    for (key, table) in tables.iter().filter(|(_, table)| table.folders.iter().any(shares)) {
        if entry.is_standby() || !has_commits(entry, contents, table) {
            let export = key.split_inclusive('/').take(2).collect::<String>();
            return Err(invalid(format!(
                "The table belongs to the catalog that writes {export}{place}. Commit to it on one site only, and import on the other. If that catalog is gone, delete the folder."
            )));
        }
    }
    Ok(tables.values().cloned().collect())
}

/// Whether the entry has all that clients have committed to the exported table.
fn has_commits(entry: &Entry, contents: &Contents, table: &ExportedTable) -> bool {
    let theirs = [digest(&table.metadata_location), table.base()];
    let ours = contents
        .log
        .iter()
        .map(|file| digest(file))
        .chain(entry.imported)
        .chain(entry.imported_base);
    table.is_standby() || ours.into_iter().any(|file| theirs.contains(&file))
}
