//! The responses that carry a table's or view's metadata, and the credentials that come with a table.

use basalt_encoding::hex::hex_into;
use basalt_engine::seam::Clock;
use basalt_iam::policy::Action;
use basalt_s3::protocol::response::{self, S3Response};
use http::StatusCode;
use http::header::{ETAG, IF_NONE_MATCH};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::route::credentials_path;
use super::{Call, document};
use crate::error::{ErrorKind, Result, invalid};
use crate::file_cache::Form;
use crate::names::TableName;
use crate::plan::Loaded;
use crate::records::{Entry, Kind};

const DELEGATION: &str = "x-iceberg-access-delegation";
/// A request may hold less than this without a reservation.
const SHARED_BYTES_MIN: usize = 8 << 10;
/// A small part of the credentials' lifetime.
const CREDENTIALS_REUSE_MS: u64 = 10 * 60 * 1000;

impl Call<'_> {
    pub(super) async fn load(&self, kind: Kind) -> Result<S3Response> {
        let form = match self.query.get("snapshots").map(str::to_ascii_lowercase).as_deref() {
            Some("refs") if kind == Kind::Table => Form::Refs,
            None | Some("" | "all" | "refs") => Form::Whole,
            Some(_) => return Err(invalid("The parameter snapshots must be all or refs.")),
        };
        let (warehouse, name) = (self.open_to_read().await?, self.table());
        let attempt = async || {
            let entry = warehouse.entry_for(&self.caller, (kind, name)).await?;
            // Also for a 304, so that a deleted file is noticed.
            let loaded = warehouse.load(name, entry, form).await?;
            if self.headers.contains_key(IF_NONE_MATCH) {
                let etag = self.etag(&loaded.entry, form);
                if self.has_etag(&etag) {
                    let mut response = response::empty(StatusCode::NOT_MODIFIED);
                    response::set(&mut response, ETAG, &etag);
                    return Ok(response);
                }
            }
            let response = self.respond(name, &loaded, false).await?;
            warehouse.reserve(response.body().document_bytes()).await.map(|()| response)
        };
        warehouse.retry(attempt).await
    }

    /// Java accepts only one credential here. It is valid in all folders of the table.
    pub(super) async fn credentials(&self) -> Result<S3Response> {
        let entry = self
            .open_table(Action::GetTableData, self.table())
            .await?
            .entry_for(&self.caller, (Kind::Table, self.table()))
            .await?;
        let config = self.vend(self.table(), &entry).await?;
        let config = config
            .ok_or_else(|| ErrorKind::NotAuthorized.with("The caller's credentials have ended."))?;
        let current = entry.folders.last().map(|folder| self.prefix_of(folder));
        Ok(document(&json!({"storage-credentials": storage_credentials(current, &config)})))
    }

    pub(super) async fn respond(
        &self,
        table: &TableName,
        loaded: &Loaded,
        is_staged: bool,
    ) -> Result<S3Response> {
        let vended = match self.wants_credentials() && loaded.entry.kind == Kind::Table {
            true if is_staged || self.route.table.is_some() => {
                self.vend(table, &loaded.entry).await?
            }
            // The table was just created, so the request must not fail any more.
            true => self.vend(table, &loaded.entry).await.unwrap_or_default(),
            false => None,
        };
        let Some(mut config) = vended else {
            return Ok(self.with_metadata(loaded, is_staged, json!({"config": {}})));
        };
        if !is_staged {
            config["client.refresh-credentials-endpoint"] =
                credentials_path(&self.route.warehouse, table).into();
        }
        let folders = loaded.entry.folders.iter().map(|folder| self.prefix_of(folder));
        let adopted = loaded.entry.adopted.as_slice().iter().map(|prefix| format!("s3://{prefix}"));
        let credentials = storage_credentials(folders.chain(adopted), &config);
        Ok(self.with_metadata(
            loaded,
            is_staged,
            json!({"config": config, "storage-credentials": credentials}),
        ))
    }

    /// The response with these fields, and the metadata.
    pub(super) fn with_metadata(
        &self,
        Loaded { entry, document }: &Loaded,
        is_staged: bool,
        mut fields: Value,
    ) -> S3Response {
        fields["metadata-location"] = (!is_staged).then_some(&entry.metadata_location[..]).into();
        let mut start = fields.to_string();
        start.pop();
        start.push_str(",\"metadata\":");
        let files = &self.api.catalog.files;
        let shared =
            (document.text.len() >= SHARED_BYTES_MIN).then(|| files.share(entry, document));
        let (shared_bytes, text) = match shared.flatten() {
            Some(text) => (text.len(), text),
            None => (0, document.text.clone()),
        };
        let mut response = response::json_in_parts([start.into(), text, "}".into()], shared_bytes);
        if !is_staged && entry.kind == Kind::Table {
            response::set(&mut response, ETAG, &self.etag(entry, document.form));
        }
        response
    }

    /// A client keeps the credentials of a response that is not modified, so they count too.
    fn etag(&self, entry: &Entry, form: Form) -> String {
        let credentials = self.wants_credentials().then(|| {
            let period = self.api.catalog.store.runtime().wall().0 / CREDENTIALS_REUSE_MS;
            (self.caller.signer().access_key, period, self.route.table.as_ref(), &entry.adopted)
        });
        let state = (&entry.metadata_location, entry.checksum, form == Form::Refs, credentials);
        let mut etag = "W/\"".to_owned();
        hex_into(&Sha256::digest(json!(state).to_string())[..16], &mut etag);
        etag + "\""
    }

    fn has_etag(&self, etag: &str) -> bool {
        let opaque =
            |tag: &'_ str| tag.trim().trim_start_matches("W/").trim_matches('"').to_owned();
        let lists = self.headers.get_all(IF_NONE_MATCH).iter().filter_map(|it| it.to_str().ok());
        lists.flat_map(|list| list.split(',')).any(|tag| opaque(tag) == opaque(etag))
    }

    fn wants_credentials(&self) -> bool {
        let mut values = self.headers.get_all(DELEGATION).iter().filter_map(|it| it.to_str().ok());
        values.any(|value| value.replace('_', "-").contains("vended-credentials"))
    }

    fn prefix_of(&self, folder: &str) -> String {
        format!("s3://{}/{}", self.route.warehouse, folder.trim_end_matches('/'))
    }

    /// All that a client needs to reach the table's files; `None` if the caller may not.
    async fn vend(&self, table: &TableName, entry: &Entry) -> Result<Option<Value>> {
        let (auth, endpoint) = (&self.api.auth, &self.api.endpoint);
        let files = (entry.folders.clone(), entry.adopted.as_slice().to_vec());
        let Some(vended) = auth.vend(&self.caller, table.path(), files).await? else {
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

fn storage_credentials(prefixes: impl IntoIterator<Item = String>, config: &Value) -> Value {
    prefixes.into_iter().map(|prefix| json!({"prefix": prefix, "config": config})).collect()
}
