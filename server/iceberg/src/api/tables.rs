//! The requests for tables and views, and the credentials that come with a table.

use basalt_iam::policy::Action;
use basalt_s3::protocol::response::{self, S3Response};
use serde::Deserialize;
use serde_json::{Value, json};

use super::route::credentials_path;
use super::{Call, document, no_content};
use crate::error::{ErrorKind, Result, invalid};
use crate::metadata::{CommitRequest, CreateRequest};
use crate::names::{Name, TableName};
use crate::records::{Entry, Kind};
use crate::tables::{Loaded, Registration};
use crate::warehouse::{Warehouse, require};

const DELEGATION: &str = "x-iceberg-access-delegation";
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

    async fn open_table(&self, action: Action, table: &TableName) -> Result<Warehouse<'_>> {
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

    pub(super) async fn load(&self, kind: Kind) -> Result<S3Response> {
        let warehouse = self.open_to_read().await?;
        let loaded = warehouse.load(kind, self.table()).await?;
        warehouse.refuse_denied(
            &self.caller,
            Action::GetObject,
            &loaded.entry.metadata_location,
        )?;
        self.respond(self.table(), &loaded, false).await
    }

    pub(super) async fn create(&self, kind: Kind) -> Result<S3Response> {
        let request: CreateRequest = self.request()?;
        let table =
            TableName { namespace: self.route.namespace.clone(), name: request.name.clone() };
        let warehouse = self.open_table(Action::CreateTable, &table).await?;
        let created = warehouse.create(&self.caller, (kind, &table), &request).await?;
        self.respond(&table, &created, request.is_staged()).await
    }

    pub(super) async fn register(&self, kind: Kind) -> Result<S3Response> {
        let RegisterRequest { name, metadata_location, overwrite } = self.request()?;
        let (table, overwrites) =
            (TableName { namespace: self.route.namespace.clone(), name }, overwrite == Some(true));
        if overwrites {
            require(&self.caller, Action::UpdateTable, &table.path())?;
        }
        let registration =
            Registration { metadata_location: &metadata_location, overwrites, former_folders: &[] };
        let warehouse = self.open_table(Action::CreateTable, &table).await?;
        let registered = warehouse.register(&self.caller, (kind, &table), registration).await?;
        self.respond(&table, &registered, false).await
    }

    pub(super) async fn commit(&self, kind: Kind) -> Result<S3Response> {
        let request: CommitRequest = self.request()?;
        if let Some(other) = request.identifier.as_ref().filter(|named| *named != self.table()) {
            return Err(invalid(format!(
                "The path names {}, but the request names {other}.",
                self.table()
            )));
        }
        let warehouse = self.open_table(action_of(&request), self.table()).await?;
        let changes = [(self.table().clone(), request)];
        Ok(with_metadata(
            &warehouse.update(&self.caller, kind, &changes).await?[0],
            false,
            json!({}),
        ))
    }

    pub(super) async fn transaction(&self) -> Result<S3Response> {
        let TransactionRequest { table_changes } = self.request()?;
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
            changes.push((table, request));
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
        let RenameRequest { source, destination } = self.request()?;
        let warehouse = self.open_table(Action::RenameTable, &source).await?;
        self.trace(&destination.path());
        require(&self.caller, Action::CreateTable, &destination.path())?;
        warehouse.rename(kind, &source, &destination).await.map(|()| no_content())
    }

    /// Java accepts only one credential here. It is valid in all folders of the table.
    pub(super) async fn credentials(&self) -> Result<S3Response> {
        let entry = self
            .open_table(Action::GetTableData, self.table())
            .await?
            .entry(Kind::Table, self.table())
            .await?;
        let config = self.vend(self.table(), &entry).await?;
        let config = config
            .ok_or_else(|| ErrorKind::NotAuthorized.with("The caller's credentials have ended."))?;
        let current = entry.folders.last().into_iter();
        Ok(document(&json!({"storage-credentials": self.storage_credentials(current, &config)})))
    }

    async fn respond(
        &self,
        table: &TableName,
        loaded: &Loaded,
        is_staged: bool,
    ) -> Result<S3Response> {
        let mut delegations =
            self.headers.get_all(DELEGATION).iter().filter_map(|value| value.to_str().ok());
        let is_wanted =
            delegations.any(|value| value.replace('_', "-").contains("vended-credentials"));
        let vended = match is_wanted && loaded.entry.kind == Kind::Table {
            true if is_staged || self.route.table.is_some() => {
                self.vend(table, &loaded.entry).await?
            }
            // The table was just created, so the request must not fail any more.
            true => self.vend(table, &loaded.entry).await.unwrap_or_default(),
            false => None,
        };
        let Some(mut config) = vended else {
            return Ok(with_metadata(loaded, is_staged, json!({"config": {}})));
        };
        if !is_staged {
            config["client.refresh-credentials-endpoint"] =
                credentials_path(&self.route.warehouse, table).into();
        }
        let credentials = self.storage_credentials(loaded.entry.folders.iter(), &config);
        Ok(with_metadata(
            loaded,
            is_staged,
            json!({"config": config, "storage-credentials": credentials}),
        ))
    }

    fn storage_credentials<'a>(
        &self,
        folders: impl Iterator<Item = &'a String>,
        config: &Value,
    ) -> Value {
        let prefix = |folder: &str| {
            format!("s3://{}/{}", self.route.warehouse, folder.trim_end_matches('/'))
        };
        folders.map(|folder| json!({"prefix": prefix(folder), "config": config})).collect()
    }

    /// All that a client needs to reach the table's files; `None` if the caller may not.
    async fn vend(&self, table: &TableName, entry: &Entry) -> Result<Option<Value>> {
        let (auth, endpoint) = (&self.api.auth, &self.api.endpoint);
        let Some(vended) = auth.vend(&self.caller, table.path(), entry.folders.clone()).await?
        else {
            return Ok(None);
        };
        let region = auth.region();
        let region = region.as_deref().unwrap_or("us-east-1");
        Ok(Some(json!({
            "s3.access-key-id": vended.access_key,
            "s3.secret-access-key": vended.secret.reveal(),
            "s3.session-token": vended.token,
            "s3.session-token-expires-at-ms": vended.expires_ms.to_string(),
            // The client has just reached this address, which may not hold for the public URL.
            "s3.endpoint": endpoint.origin_asked(self.headers),
            "s3.path-style-access": "true",
            "s3.region": region,
            "client.region": region,
        })))
    }
}

fn action_of(request: &CommitRequest) -> Action {
    if request.creates() { Action::CreateTable } else { Action::UpdateTable }
}

/// The response with these fields, and the metadata file as it is stored.
fn with_metadata(loaded: &Loaded, is_staged: bool, mut fields: Value) -> S3Response {
    fields["metadata-location"] =
        (!is_staged).then_some(&loaded.entry.metadata_location[..]).into();
    let fields = fields.to_string();
    let open = fields.strip_suffix('}').expect("an object").as_bytes();
    response::json([open, b",\"metadata\":", &loaded.text, b"}"].concat())
}
