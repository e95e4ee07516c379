//! The requests that create, change, rename and drop tables and views.

use std::sync::Arc;

use basalt_iam::policy::Action;
use basalt_s3::protocol::response::S3Response;
use serde::Deserialize;
use serde_json::json;

use super::{Call, no_content};
use crate::access::require;
use crate::error::{ErrorKind, Result, invalid};
use crate::metadata::{CommitRequest, CreateRequest};
use crate::names::{Name, TableName};
use crate::plan::Origin;
use crate::records::Kind;
use crate::tables::{Overwrite, Registration};
use crate::warehouse::Warehouse;

const TABLES_PER_TRANSACTION_MAX: usize = 100;

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct RegisterRequest {
    name: Name,
    metadata_location: String,
    overwrite: Option<bool>,
}

#[derive(Deserialize)]
struct RenameRequest {
    source: TableName,
    destination: TableName,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct TransactionRequest {
    table_changes: Vec<CommitRequest>,
}

impl Call<'_> {
    pub(super) fn table(&self) -> &TableName {
        self.route.table.as_ref().expect("the endpoint names a table")
    }

    pub(super) async fn open_table(
        &self,
        action: Action,
        table: &TableName,
    ) -> Result<Warehouse<'_>> {
        if self.route.table.is_none() {
            self.trace(&table.path());
        }
        require(&self.caller, action, &table.path())?;
        self.open(&table.key()).await
    }

    /// Java first looks for the metadata table `a.t.snapshots` in the catalog, and continues only
    /// after a 404. A caller who may read `a.t` therefore gets that in place of a 403.
    pub(super) async fn open_to_read(&self) -> Result<Warehouse<'_>> {
        let table = self.table();
        let may_read_parent = || {
            table.namespace.split().is_some_and(|it| self.caller.may(Action::GetTable, &it.path()))
        };
        self.open_table(Action::GetTable, table).await.map_err(|error| match error.kind {
            ErrorKind::Forbidden if may_read_parent() => {
                ErrorKind::NoSuchTable.with(format!("Table does not exist: {table}"))
            }
            _ => error,
        })
    }

    pub(super) async fn create(&self, kind: Kind) -> Result<S3Response> {
        let request: Arc<CreateRequest> = Arc::new(self.request().await?);
        let table =
            TableName { namespace: self.route.namespace.clone(), name: request.name.clone() };
        let warehouse = self.open_table(Action::CreateTable, &table).await?;
        let created =
            warehouse.create(&self.caller, (kind, &table), (&request, self.body.len())).await?;
        self.respond(&table, &created, request.is_staged()).await
    }

    pub(super) async fn register(&self, kind: Kind) -> Result<S3Response> {
        let RegisterRequest { name, metadata_location, overwrite } = self.request().await?;
        let (table, overwrites) =
            (TableName { namespace: self.route.namespace.clone(), name }, overwrite == Some(true));
        if overwrites {
            require(&self.caller, Action::UpdateTable, &table.path())?;
        }
        let registration = Registration {
            metadata_location: &metadata_location,
            overwrites: if overwrites { Overwrite::Always } else { Overwrite::Never },
            origin: Origin::Registered,
        };
        let warehouse = self.open_table(Action::CreateTable, &table).await?;
        let registered = warehouse.register(&self.caller, (kind, &table), registration).await?;
        self.respond(&table, &registered, false).await
    }

    pub(super) async fn commit(&self, kind: Kind) -> Result<S3Response> {
        let request: CommitRequest = self.request().await?;
        if let Some(other) = request.identifier.as_ref().filter(|named| *named != self.table()) {
            return Err(invalid(format!(
                "The path names {}, but the request names {other}.",
                self.table()
            )));
        }
        let warehouse = self.open_table(action_of(&request), self.table()).await?;
        let changes = [(self.table().clone(), Arc::new(request))];
        let committed = &warehouse.update(&self.caller, kind, &changes).await?[0];
        Ok(self.with_metadata(committed, false, json!({})))
    }

    pub(super) async fn transaction(&self) -> Result<S3Response> {
        let TransactionRequest { table_changes } = self.request().await?;
        if table_changes.len() > TABLES_PER_TRANSACTION_MAX {
            return Err(invalid(format!(
                "A transaction may change {TABLES_PER_TRANSACTION_MAX} tables."
            )));
        }
        let mut changes = Vec::new();
        for request in table_changes {
            let table = request
                .identifier
                .clone()
                .ok_or_else(|| invalid("Each change of a transaction needs an identifier."))?;
            self.trace(&table.path());
            require(&self.caller, action_of(&request), &table.path())?;
            changes.push((table, Arc::new(request)));
        }
        if let Some((first, _)) = changes.first() {
            self.open(&first.key()).await?.update(&self.caller, Kind::Table, &changes).await?;
        }
        Ok(no_content())
    }

    pub(super) async fn drop_entry(&self, kind: Kind) -> Result<S3Response> {
        let purges = match self.query.get("purgeRequested").map(str::to_ascii_lowercase).as_deref()
        {
            None | Some("false") => false,
            Some("true") => true,
            Some(_) => return Err(invalid("The parameter purgeRequested must be true or false.")),
        };
        if purges {
            require(&self.caller, Action::PutTableData, &self.table().path())?;
        }
        let warehouse = self.open_table(Action::DeleteTable, self.table()).await?;
        warehouse
            .drop_entry(&self.caller, (kind, self.table()), purges)
            .await
            .map(|()| no_content())
    }

    pub(super) async fn rename(&self, kind: Kind) -> Result<S3Response> {
        let RenameRequest { source, destination } = self.request().await?;
        let warehouse = self.open_table(Action::RenameTable, &source).await?;
        self.trace(&destination.path());
        require(&self.caller, Action::CreateTable, &destination.path())?;
        warehouse.rename(&self.caller, kind, (&source, &destination)).await.map(|()| no_content())
    }
}

fn action_of(request: &CommitRequest) -> Action {
    if request.creates() { Action::CreateTable } else { Action::UpdateTable }
}
