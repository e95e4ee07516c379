//! The table of endpoints, and the names that a request's path carries.

use basalt_encoding::percent::{decode, encoded};
use basalt_s3::protocol::target::{Query, Target};
use http::{Method, Uri};

use crate::error::{ErrorKind, Result, invalid};
use crate::names::{Namespace, TableName};
use crate::records::Kind::{self, Table, View};

const ROOT: &str = "/_iceberg";
/// S3's limit. A longer name cannot be a bucket's.
const WAREHOUSE_BYTES_MAX: usize = 63;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Operation {
    Config,
    Token,
    ListNamespaces,
    CreateNamespace,
    LoadNamespace,
    NamespaceExists,
    UpdateNamespace,
    DropNamespace,
    List(Kind),
    Create(Kind),
    Register(Kind),
    Load(Kind),
    Exists(Kind),
    Commit(Kind),
    Drop(Kind),
    Rename(Kind),
    Transaction,
    Credentials,
    Metrics,
    Export,
    Import,
    GetMaintenance,
    SetMaintenance,
    GetTableMaintenance,
    MaintainTable,
    ListExpiredSnapshots,
    RestoreSnapshot,
}

/// The method and path as the specification writes them, the operation, and its name in traces and metrics.
#[rustfmt::skip]
const ENDPOINTS: [(&str, &str, Operation, &str); 35] = [
    ("GET", "/v1/{prefix}/namespaces/{namespace}/tables/{table}", Operation::Load(Table), "LoadTable"),
    ("POST", "/v1/{prefix}/namespaces/{namespace}/tables/{table}", Operation::Commit(Table), "UpdateTable"),
    ("HEAD", "/v1/{prefix}/namespaces/{namespace}/tables/{table}", Operation::Exists(Table), "TableExists"),
    ("DELETE", "/v1/{prefix}/namespaces/{namespace}/tables/{table}", Operation::Drop(Table), "DropTable"),
    ("GET", "/v1/{prefix}/namespaces/{namespace}/tables/{table}/credentials", Operation::Credentials, "LoadCredentials"),
    ("POST", "/v1/{prefix}/namespaces/{namespace}/tables/{table}/metrics", Operation::Metrics, "ReportMetrics"),
    ("GET", "/v1/{prefix}/namespaces/{namespace}/tables", Operation::List(Table), "ListTables"),
    ("POST", "/v1/{prefix}/namespaces/{namespace}/tables", Operation::Create(Table), "CreateTable"),
    ("POST", "/v1/{prefix}/namespaces/{namespace}/register", Operation::Register(Table), "RegisterTable"),
    ("POST", "/v1/{prefix}/tables/rename", Operation::Rename(Table), "RenameTable"),
    ("POST", "/v1/{prefix}/transactions/commit", Operation::Transaction, "CommitTransaction"),
    ("GET", "/v1/{prefix}/namespaces/{namespace}/views/{view}", Operation::Load(View), "LoadView"),
    ("POST", "/v1/{prefix}/namespaces/{namespace}/views/{view}", Operation::Commit(View), "ReplaceView"),
    ("HEAD", "/v1/{prefix}/namespaces/{namespace}/views/{view}", Operation::Exists(View), "ViewExists"),
    ("DELETE", "/v1/{prefix}/namespaces/{namespace}/views/{view}", Operation::Drop(View), "DropView"),
    ("GET", "/v1/{prefix}/namespaces/{namespace}/views", Operation::List(View), "ListViews"),
    ("POST", "/v1/{prefix}/namespaces/{namespace}/views", Operation::Create(View), "CreateView"),
    ("POST", "/v1/{prefix}/namespaces/{namespace}/register-view", Operation::Register(View), "RegisterView"),
    ("POST", "/v1/{prefix}/views/rename", Operation::Rename(View), "RenameView"),
    ("GET", "/v1/{prefix}/namespaces", Operation::ListNamespaces, "ListNamespaces"),
    ("POST", "/v1/{prefix}/namespaces", Operation::CreateNamespace, "CreateNamespace"),
    ("GET", "/v1/{prefix}/namespaces/{namespace}", Operation::LoadNamespace, "LoadNamespace"),
    ("HEAD", "/v1/{prefix}/namespaces/{namespace}", Operation::NamespaceExists, "NamespaceExists"),
    ("DELETE", "/v1/{prefix}/namespaces/{namespace}", Operation::DropNamespace, "DropNamespace"),
    ("POST", "/v1/{prefix}/namespaces/{namespace}/properties", Operation::UpdateNamespace, "UpdateNamespace"),
    ("GET", "/v1/config", Operation::Config, "GetCatalogConfig"),
    ("POST", "/v1/oauth/tokens", Operation::Token, "GetCatalogToken"),
    ("POST", "/v1/{prefix}/export", Operation::Export, "ExportCatalog"),
    ("POST", "/v1/{prefix}/import", Operation::Import, "ImportCatalog"),
    ("GET", "/v1/{prefix}/maintenance", Operation::GetMaintenance, "GetMaintenance"),
    ("POST", "/v1/{prefix}/maintenance", Operation::SetMaintenance, "SetMaintenance"),
    ("GET", "/v1/{prefix}/namespaces/{namespace}/tables/{table}/maintenance", Operation::GetTableMaintenance, "GetTableMaintenance"),
    ("POST", "/v1/{prefix}/namespaces/{namespace}/tables/{table}/maintenance", Operation::MaintainTable, "MaintainTable"),
    ("GET", "/v1/{prefix}/namespaces/{namespace}/tables/{table}/maintenance/expired", Operation::ListExpiredSnapshots, "ListExpiredSnapshots"),
    ("POST", "/v1/{prefix}/namespaces/{namespace}/tables/{table}/maintenance/restore", Operation::RestoreSnapshot, "RestoreSnapshot"),
];

pub(crate) struct Route {
    pub(crate) operation: Operation,
    pub(crate) name: &'static str,
    pub(crate) warehouse: String,
    pub(crate) namespace: Namespace,
    pub(crate) table: Option<TableName>,
}

/// No bucket's name begins with an underscore.
pub fn is_catalog_path(path: &str) -> bool {
    path.strip_prefix(ROOT).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// For a trace: the operation, the warehouse and the path of a namespace or table. `None` if the
/// request is not for the catalog.
pub fn describe(
    method: &Method,
    uri: &Uri,
) -> Option<(&'static str, Option<String>, Option<String>)> {
    is_catalog_path(uri.path()).then(|| {
        let query = Target::parse("/", uri.query()).map(|target| target.query).unwrap_or_default();
        let Ok(route) = Route::of(method, uri.path(), &query) else {
            return ("Unknown", None, None);
        };
        let path = route.table.map_or_else(|| route.namespace.path(), |table| table.path());
        let [warehouse, path] =
            [route.warehouse, path].map(|text| Some(text).filter(|text| !text.is_empty()));
        (route.name, warehouse, path)
    })
}

/// The endpoints that clients may use. Without this list they assume that there are no views.
pub(super) fn advertised() -> Vec<String> {
    use Operation::{Config, Export, Import, Metrics, Token};
    let listed = ENDPOINTS
        .iter()
        .filter(|(_, _, it, _)| !matches!(it, Config | Export | Import | Metrics | Token))
        .filter(|(_, path, ..)| !path.contains("/maintenance"));
    listed.map(|(method, path, ..)| format!("{method} {path}")).collect()
}

/// Where a client renews the vended credentials of a table, relative to the catalog's URI.
pub(super) fn credentials_path(warehouse: &str, table: &TableName) -> String {
    let (namespace, name) = (encoded(&table.namespace.joined()), encoded(table.name.as_str()));
    format!("v1/{warehouse}/namespaces/{namespace}/tables/{name}/credentials")
}

impl Route {
    pub(super) fn of(method: &Method, path: &str, query: &Query) -> Result<Self> {
        let segments =
            Vec::from_iter(path[ROOT.len()..].split('/').filter(|segment| !segment.is_empty()));
        let fits = |pattern: &str| {
            let parts = || pattern.split('/').skip(1);
            parts().count() == segments.len()
                && parts()
                    .zip(&segments)
                    .all(|(part, segment)| part.starts_with('{') || part == *segment)
        };
        let Some(&(_, pattern, operation, name)) =
            ENDPOINTS.iter().find(|it| it.0 == method && fits(it.1))
        else {
            return Err(match ENDPOINTS.iter().any(|it| fits(it.1)) {
                true => ErrorKind::MethodNotAllowed.with(format!("The method {method} is not allowed on {path}.")),
                false => ErrorKind::NotFound.with(format!(
                    "The catalog has no endpoint {path}. Its URI ends in {ROOT}, and the warehouse is a bucket's name."
                )),
            });
        };
        let mut route = Self {
            operation,
            name,
            warehouse: String::new(),
            namespace: Namespace::default(),
            table: None,
        };
        for (part, segment) in
            pattern.split('/').skip(1).zip(segments).filter(|(part, _)| part.starts_with('{'))
        {
            // Java before 1.12 sends a space as a plus. All clients percent-encode a real plus.
            let text =
                decode(segment, true).ok_or_else(|| invalid("The path is not valid UTF-8."))?;
            match part {
                "{prefix}" => route.warehouse = text,
                "{namespace}" => route.namespace = Namespace::parse(&text)?,
                _ => {
                    route.table = Some(TableName {
                        namespace: route.namespace.clone(),
                        name: text.try_into()?,
                    })
                }
            }
        }
        if operation == Operation::Config {
            let name = query.get("warehouse").unwrap_or_default();
            route.warehouse =
                name.split_once("://").map_or(name, |(_, name)| name).trim_end_matches('/').into();
        }
        let is_plain = |one: char| one.is_ascii_alphanumeric() || "-._".contains(one);
        let is_bucket = (1..=WAREHOUSE_BYTES_MAX).contains(&route.warehouse.len())
            && route.warehouse.chars().all(is_plain);
        if !is_bucket && operation != Operation::Token {
            return Err(invalid(
                "The warehouse is missing or not valid; set it to the name of a bucket.",
            ));
        }
        Ok(route)
    }
}
