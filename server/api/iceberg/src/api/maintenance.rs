//! The requests that turn table maintenance on, run it and report on it. They are Basalt's own.

use basalt_iam::policy::Action;
use basalt_s3::protocol::response::S3Response;
use serde::Deserialize;
use serde_json::json;

use super::{Call, document};
use crate::access::{self, Use};
use crate::error::Result;
use crate::metadata::{Mode, restored_tag};
use crate::names::Namespace;
use crate::records::{Freed, Kind};
use crate::table_maintenance::Request;
use crate::warehouse::Warehouse;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ModeRequest {
    mode: Mode,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
struct RunRequest {
    dry_run: bool,
    #[serde(default)]
    take_over: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
struct RestoreRequest {
    snapshot_id: i64,
    #[serde(default)]
    make_current: bool,
}

impl Call<'_> {
    pub(super) async fn maintenance(&self) -> Result<S3Response> {
        let warehouse = self.open_namespace(Action::ListTables, &Namespace::default()).await?;
        let (mode, mut total, mut in_need) = (warehouse.mode().await?, Freed::default(), vec![]);
        let mut pending = Freed::default();
        let listed = warehouse.for_each_table(|name, entry| {
            if access::shows_entry(&self.caller, &name, entry) {
                let status = entry.status(mode);
                total += status.total;
                pending += status.pending;
                in_need.extend(status.warning.map(|it| json!({"identifier": name, "warning": it})));
            }
        });
        listed.await?;
        Ok(document(
            &json!({"mode": mode, "total": total, "pending": pending, "warnings": in_need}),
        ))
    }

    /// It lets the catalog delete files anywhere in the bucket.
    pub(super) async fn set_maintenance(&self) -> Result<S3Response> {
        let ModeRequest { mode } = self.request().await?;
        let root = Namespace::default();
        let warehouse = self.open_namespace(Action::UpdateNamespaceProperties, &root).await?;
        access::require_objects(&self.caller, "")?;
        warehouse.set_mode(mode).await.map(|()| document(&json!({"mode": mode})))
    }

    pub(super) async fn table_maintenance(&self) -> Result<S3Response> {
        self.status(&self.open_table(Action::GetTable, self.table()).await?).await
    }

    pub(super) async fn maintain_table(&self) -> Result<S3Response> {
        let (RunRequest { dry_run, take_over }, name) = (self.request().await?, self.table());
        let warehouse = self.open_table(Action::UpdateTable, name).await?;
        let entry = warehouse.entry(Kind::Table, name).await?;
        access::check(&self.caller, Use::DeleteFiles, name, &entry)?;
        let request = Request {
            is_dry_run: dry_run,
            always_sweeps: true,
            is_scheduled: false,
            takes_over: take_over,
        };
        warehouse.maintain_table(name, request).await?;
        self.status(&warehouse).await
    }

    pub(super) async fn expired_snapshots(&self) -> Result<S3Response> {
        let (warehouse, name) =
            (self.open_table(Action::GetTable, self.table()).await?, self.table());
        let list = async || {
            let entry = warehouse.entry_for(&self.caller, (Kind::Table, name)).await?;
            warehouse.restorable(name, &entry).await
        };
        Ok(document(&json!({"snapshots": Box::pin(warehouse.retry(list)).await?})))
    }

    pub(super) async fn restore_snapshot(&self) -> Result<S3Response> {
        let (RestoreRequest { snapshot_id, make_current }, name) =
            (self.request().await?, self.table());
        let warehouse = self.open_table(Action::UpdateTable, name).await?;
        let entry = warehouse.entry_for(&self.caller, (Kind::Table, name)).await?;
        let restore =
            warehouse.restore_snapshot(&self.caller, (name, &entry), (snapshot_id, make_current));
        let file = Box::pin(restore).await?.entry.metadata_location;
        Ok(document(&json!({"tag": restored_tag(snapshot_id), "metadata-location": file})))
    }

    async fn status(&self, warehouse: &Warehouse<'_>) -> Result<S3Response> {
        let entry = warehouse.entry_for(&self.caller, (Kind::Table, self.table())).await?;
        Ok(document(&entry.status(warehouse.mode().await?)))
    }
}
