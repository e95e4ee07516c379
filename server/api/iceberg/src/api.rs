//! Serves the REST API on one core: authenticates a request, checks its permission and calls its operation.
//!
//! Permissions are checked before anything is read, so a refusal does not reveal what exists.

mod load;
mod maintenance;
mod oauth;
pub(crate) mod route;
mod tables;

use std::collections::BTreeSet;
use std::rc::Rc;

use basalt_iam::policy::Action;
use basalt_s3::auth::{Arrival, AuthHead, Authorizer, CatalogCaller, ProviderSignIn};
use basalt_s3::error::{Code, S3Error};
use basalt_s3::limits::throttle::RequestLimit;
use basalt_s3::limits::timeouts::ConnectionWatchdog;
use basalt_s3::protocol::endpoint::Endpoint;
use basalt_s3::protocol::incoming::Incoming;
use basalt_s3::protocol::response::{self, S3Response};
use basalt_s3::protocol::target::{Query, Target};
use basalt_s3::stats::InFlightRequest;
use basalt_store::catalog::EXPORT_FOLDER;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use http::{HeaderMap, Method, StatusCode, Uri};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::access::{self, require};
use crate::error::{Error, ErrorKind, Result, invalid};
use crate::metadata::parse;
use crate::names::{Namespace, TableName};
use crate::namespaces::Page;
use crate::records::{Kind, PAGE_RECORDS, Properties, Read};
use crate::warehouse::{Catalog, Warehouse};
use route::{Operation, Route};

const REQUEST_BYTES_MAX: usize = 8 << 20;

pub struct IcebergApi {
    pub catalog: Rc<Catalog>,
    pub auth: Rc<Authorizer>,
    pub providers: Rc<dyn ProviderSignIn>,
    pub limit: Rc<RequestLimit>,
    pub endpoint: Rc<Endpoint>,
}

/// An authenticated request.
struct Call<'a> {
    api: &'a IcebergApi,
    caller: CatalogCaller,
    route: Route,
    query: &'a Query,
    headers: &'a HeaderMap,
    body: Bytes,
    flight: &'a InFlightRequest,
    watch: &'a ConnectionWatchdog,
}

#[derive(Serialize, Deserialize)]
struct NamespaceDocument {
    namespace: Namespace,
    properties: Option<Properties>,
}

#[derive(Deserialize)]
struct PropertiesRequest {
    updates: Option<Properties>,
    removals: Option<BTreeSet<String>>,
}

/// The response to a request that failed before it reached the catalog.
pub fn error_response(error: S3Error) -> S3Response {
    failure(&error.into())
}

fn failure(error: &Error) -> S3Response {
    let (status, name) = error.kind.status_and_type();
    let mut response = document(
        &json!({"error": {"message": error.message, "type": name, "code": status.as_u16()}}),
    );
    *response.status_mut() = status;
    response
}

fn document(value: &impl Serialize) -> S3Response {
    response::json(serde_json::to_vec(value).expect("JSON values"))
}

fn no_content() -> S3Response {
    response::empty(StatusCode::NO_CONTENT)
}

impl IcebergApi {
    pub fn serve<'a>(
        &'a self,
        head: (&'a Method, &'a Uri, &'a HeaderMap),
        arrival: Arrival,
        body: &'a mut Incoming<'_>,
        watch: &'a ConnectionWatchdog,
    ) -> LocalBoxFuture<'a, S3Response> {
        Box::pin(async move {
            self.try_serve(head, arrival, body, watch).await.unwrap_or_else(|error| {
                let is_unauthorized = error.kind == ErrorKind::NotAuthorized;
                body.flight.fails(if is_unauthorized {
                    Code::AccessDenied
                } else {
                    Code::InvalidRequest
                });
                if let Some(traced) = body.flight.traced() {
                    traced.fails_with(format!("{}: {error}", error.kind.status_and_type().1));
                }
                failure(&error)
            })
        })
    }

    async fn try_serve(
        &self,
        (method, uri, headers): (&Method, &Uri, &HeaderMap),
        arrival: Arrival,
        body: &mut Incoming<'_>,
        watch: &ConnectionWatchdog,
    ) -> Result<S3Response> {
        let target = Target::parse(uri.path(), uri.query())?;
        let route = Route::of(method, uri.path(), &target.query)?;
        if route.operation == Operation::Token {
            body.flight.set_operation(route.name, None);
            return self.issue_token(headers, body, watch).await;
        }
        let head = AuthHead {
            method: method.as_str(),
            target: &target,
            headers,
            body_sha256: None,
            claimant: None,
        };
        let sign_in = (arrival, &*self.providers);
        let (caller, text) = self
            .auth
            .catalog_caller((head, &route.warehouse), sign_in, (body, REQUEST_BYTES_MAX), watch)
            .await?;
        if let Some(traced) = body.flight.traced() {
            traced.is_signed_by(Some(caller.signer()));
        }
        body.flight.set_operation(route.name, Some(&route.warehouse));
        body.flight.hold_throttle_permit(self.limit.admit(false)?);
        let (query, flight) = (&target.query, body.flight);
        Call { api: self, caller, route, query, headers, body: text, flight, watch }.perform().await
    }
}

impl Call<'_> {
    async fn perform(&self) -> Result<S3Response> {
        let namespace = &self.route.namespace;
        match self.route.operation {
            Operation::Token => unreachable!("it needs no caller"),
            Operation::Config => self.config().await,
            Operation::ListNamespaces => {
                let parent = Namespace::parse(self.query.get("parent").unwrap_or_default())?;
                let (page, prefix) = (self.page()?, parent.namespaces_prefix());
                let warehouse = self.open_namespace(Action::ListNamespaces, &parent).await?;
                let select = |read: &Read| {
                    Namespace::from_key(&read.key)
                        .filter(|it| access::shows_namespace(&self.caller, it))
                };
                let found = warehouse.list_in((&parent, prefix), page, select).await?;
                Ok(listing("namespaces", found))
            }
            Operation::CreateNamespace => {
                let NamespaceDocument { namespace, properties } = self.request().await?;
                let (warehouse, properties) = (
                    self.open_namespace(Action::CreateNamespace, &namespace).await?,
                    properties.unwrap_or_default(),
                );
                self.trace(&namespace.path());
                warehouse.create_namespace(&self.caller, &namespace, &properties).await?;
                let properties = Some(warehouse.with_location(&namespace, properties));
                Ok(document(&NamespaceDocument { namespace, properties }))
            }
            Operation::LoadNamespace | Operation::NamespaceExists => {
                let warehouse = self.open_namespace(Action::GetNamespace, namespace).await?;
                let properties = warehouse.namespace_properties(namespace).await?;
                let properties = Some(warehouse.with_location(namespace, properties));
                Ok(match self.route.operation {
                    Operation::NamespaceExists => no_content(),
                    _ => document(&NamespaceDocument { namespace: namespace.clone(), properties }),
                })
            }
            Operation::UpdateNamespace => {
                let PropertiesRequest { updates, removals } = self.request().await?;
                let (updates, removals) =
                    (updates.unwrap_or_default(), removals.unwrap_or_default());
                let warehouse =
                    self.open_namespace(Action::UpdateNamespaceProperties, namespace).await?;
                Ok(document(&warehouse.update_namespace(namespace, &updates, &removals).await?))
            }
            Operation::DropNamespace => {
                self.open_namespace(Action::DeleteNamespace, namespace)
                    .await?
                    .drop_namespace(namespace)
                    .await?;
                Ok(no_content())
            }
            Operation::List(kind) => self.list(kind).await,
            Operation::Create(kind) => self.create(kind).await,
            Operation::Register(kind) => self.register(kind).await,
            Operation::Load(kind) => self.load(kind).await,
            Operation::Exists(kind) => {
                let warehouse = self.open_to_read().await?;
                warehouse.entry_for(&self.caller, (kind, self.table())).await.map(|_| no_content())
            }
            Operation::Commit(kind) => self.commit(kind).await,
            Operation::Drop(kind) => self.drop_entry(kind).await,
            Operation::Rename(kind) => self.rename(kind).await,
            Operation::Transaction => self.transaction().await,
            Operation::Credentials => self.credentials().await,
            // Clients send these unasked. The catalog has no use for them.
            Operation::Metrics => Ok(no_content()),
            Operation::GetMaintenance => self.maintenance().await,
            Operation::SetMaintenance => self.set_maintenance().await,
            Operation::GetTableMaintenance => self.table_maintenance().await,
            Operation::MaintainTable => self.maintain_table().await,
            Operation::ListExpiredSnapshots => self.expired_snapshots().await,
            Operation::RestoreSnapshot => self.restore_snapshot().await,
            Operation::Export => self.export().await,
            Operation::Import => {
                let warehouse = self.open_for_export().await?;
                Ok(document(&warehouse.import(&self.caller, self.query.get("source")).await?))
            }
        }
    }

    async fn config(&self) -> Result<S3Response> {
        if self.caller.may(Action::ListNamespaces, "") {
            self.open("").await?;
        }
        Ok(document(&json!({
            // Java would otherwise try to exchange an expiring token for the next.
            "defaults": {"token-exchange-enabled": "false"},
            "overrides": {"prefix": self.route.warehouse},
            "endpoints": route::advertised(),
        })))
    }

    async fn list(&self, kind: Kind) -> Result<S3Response> {
        let (namespace, page) = (&self.route.namespace, self.page()?);
        let select = |read: &Read| {
            let entry = read.entry().filter(|it| it.kind == kind)?;
            TableName::from_key(&read.key).filter(|it| access::shows_entry(&self.caller, it, entry))
        };
        let warehouse = self.open_namespace(Action::ListTables, namespace).await?;
        Ok(listing(
            "identifiers",
            warehouse.list_in((namespace, namespace.tables_prefix()), page, select).await?,
        ))
    }

    async fn export(&self) -> Result<S3Response> {
        let warehouse = self.open_for_export().await?;
        let mut pass = warehouse.maintain().await?;
        if pass.unfinished_purges > 0 {
            warehouse.purge_briefly(&warehouse.unfinished_purges().await?).await;
            pass = warehouse.maintain().await?;
        }
        pass.error.map_or_else(|| Ok(document(&json!({"source": warehouse.export_id()}))), Err)
    }

    async fn open_for_export(&self) -> Result<Warehouse<'_>> {
        let warehouse = self.open_namespace(Action::ListTables, &Namespace::default()).await?;
        access::require_objects(&self.caller, EXPORT_FOLDER).map(|()| warehouse)
    }

    async fn open(&self, key: &str) -> Result<Warehouse<'_>> {
        self.api.catalog.open(&self.route.warehouse, key, Some(self.watch)).await
    }

    async fn open_namespace(&self, action: Action, namespace: &Namespace) -> Result<Warehouse<'_>> {
        require(&self.caller, action, &namespace.path())?;
        self.open(&namespace.key()).await
    }

    async fn request<T: DeserializeOwned + Send + 'static>(&self) -> Result<T> {
        let body = self.body.clone();
        self.api.catalog.compute(body.len(), move || parse(&body, "The request")).await
    }

    /// Adds a namespace or table that the body names to the trace and the audit entry.
    fn trace(&self, path: &str) {
        if let Some(traced) = self.flight.traced() {
            traced.names(path, None);
        }
    }

    /// A client that asks for no page gets everything.
    fn page(&self) -> Result<Page> {
        let token = self.query.get("pageToken");
        let size = match self.query.get("pageSize") {
            Some(text) => text
                .parse()
                .ok()
                .filter(|size| *size > 0)
                .ok_or_else(|| invalid("The pageSize must be a positive integer."))?,
            None if token.is_some() => PAGE_RECORDS as usize,
            None => usize::MAX,
        };
        let decode = |token| {
            let name = String::from_utf8(BASE64.decode(token).ok()?).ok()?;
            crate::names::Name::try_from(name.clone()).ok().map(|_| name)
        };
        let after = token.filter(|token| !token.is_empty());
        let after = after.map(|token| {
            decode(token).ok_or_else(|| invalid("The pageToken is not one from this catalog."))
        });
        Ok(Page { after: after.transpose()?, size })
    }
}

fn listing(field: &str, (items, next): (Vec<impl Serialize>, Option<String>)) -> S3Response {
    document(&json!({field: items, "next-page-token": next.map(|name| BASE64.encode(name))}))
}
