//! Finds the routes by offering every name in the source to the server's own routers.

use basalt_admin::route::AdminRoute;
use basalt_s3::protocol::operation::Operation;
use basalt_s3::protocol::replication::{MODIFIED, REQUEST};
use basalt_s3::testing::TestRequest;

use super::source::words;

const METHODS: [&str; 5] = ["GET", "HEAD", "PUT", "POST", "DELETE"];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Api {
    S3,
    Admin,
    Sts,
    Public,
}

/// A request that is valid, as far as that is known here. [`super::server::Server::fill`] replaces the placeholders.
pub(super) struct Route {
    pub(super) api: Api,
    pub(super) method: &'static str,
    pub(super) path: String,
    /// The path ends in a name that the client chooses.
    pub(super) has_free_path: bool,
    pub(super) label: String,
    pub(super) parameters: Vec<(String, String)>,
    pub(super) headers: Vec<(&'static str, &'static str)>,
}

impl Route {
    fn new(api: Api, method: &'static str, path: &str, query: &str) -> Self {
        let pairs = query.split('&').filter(|pair| !pair.is_empty());
        let pairs = pairs.map(|pair| pair.split_once('=').unwrap_or((pair, "")));
        Self {
            api,
            method,
            path: path.to_owned(),
            has_free_path: false,
            label: String::new(),
            parameters: pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
            headers: Vec::new(),
        }
    }

    pub(super) fn name(&self) -> String {
        format!("{} {} {}", self.method, self.path, self.label)
    }
}

pub(super) fn of_s3() -> Vec<Route> {
    let mut queries = Vec::from_iter(words(&["s3/src/protocol/operation"]));
    queries.retain(|word| !word.contains('/') && word != "uploadId");
    let with_values = ["", "list-type=2", "uploadId=$upload", "uploadId=$upload&partNumber=1"];
    queries.splice(0..0, with_values.map(str::to_owned));
    let source = ("x-amz-copy-source", "/bucket/source");
    let replica = [(REQUEST, "true"), (MODIFIED, "2013-05-23T00:00:00Z")];
    let variants = [
        ("", vec![]),
        ("", vec![source]),
        ("", vec![("x-amz-meta-snowball-auto-extract", "true")]),
        ("replica", replica.to_vec()),
        ("replica", [&replica[..], &[source]].concat()),
    ];
    let mut routes: Vec<Route> = Vec::new();
    for (variant, headers) in variants {
        for (method, path) in METHODS
            .iter()
            .flat_map(|method| ["/", "/bucket", "/bucket/key"].map(|path| (*method, path)))
        {
            for query in &queries {
                let mut request = TestRequest::new(method, path, "");
                request = headers
                    .iter()
                    .fold(request, |request, (name, value)| request.with(name, value));
                request.query = query.clone();
                if !variant.is_empty() {
                    request.query += "&versionId=01234567-89ab-cdef-0123-456789abcdef";
                }
                let (Ok(target), Ok(verb)) = (request.target(), method.parse()) else { continue };
                let Ok(operation) = Operation::of(&verb, &target, &request.header_map()) else {
                    continue;
                };
                let route = Route {
                    has_free_path: path != "/",
                    label: format!("{operation:?} {variant}"),
                    headers: headers.clone(),
                    ..Route::new(Api::S3, method, path, &request.query)
                };
                let is_of_object = variant.is_empty() || target.key.is_some();
                if is_of_object && routes.iter().all(|known| known.name() != route.name()) {
                    routes.push(route);
                }
            }
        }
    }
    let metrics = Route::new(Api::S3, "GET", "/bucket", "replication-metrics=2");
    let mut preflight = Route::new(Api::S3, "OPTIONS", "/bucket/key", "");
    preflight.headers =
        vec![("origin", "https://a.example"), ("access-control-request-method", "GET")];
    routes.extend([metrics, preflight]);
    routes
}

/// Names of what exists on the server. A route ignores those that it does not read.
const ADMIN_PARAMETERS: &str = "bucket=bucket&accessKey=$key&user=bob&name=own&group=team&status=enabled\
    &policyName=own&userOrGroup=bob&isGroup=false&arn=$arn&key=api&action=restart&key-id=my-key\
    &userDN=uid=ann,dc=test&pool=0&operation=start";

pub(super) fn of_admin() -> Vec<Route> {
    let words = words(&["admin/src", "services/src/sites"]);
    let mut paths = Vec::new();
    for word in &words {
        let ends: &[&str] = match word.as_str() {
            "idp-config/" => &["openid", "openid/one", "ldap", "ldap/_"],
            "tier/" => &["COLD"],
            _ if word.ends_with('/') => &["bucket"],
            _ => &[""],
        };
        paths.extend(
            ends.iter().map(|end| (format!("/minio/admin/v3/{word}{end}"), !end.is_empty())),
        );
        paths.push((format!("/minio/kms/v1{word}"), false));
    }
    let takeover = self::words(&["admin/src/status/takeover"]);
    paths.extend(takeover.iter().map(|word| (format!("/minio/admin/v3/takeover/{word}"), false)));
    let mut routes = Vec::new();
    for (path, has_free_path) in paths {
        for method in METHODS {
            match AdminRoute::of(method, &path) {
                AdminRoute::Unknown | AdminRoute::OtherVersion(_) => {}
                // The probes use real threads, drives and sockets.
                AdminRoute::Bench(_) => {}
                AdminRoute::Takeover(_) if !matches!(method, "GET" | "POST") => {}
                _ => {
                    let route = Route::new(Api::Admin, method, &path, ADMIN_PARAMETERS);
                    routes.push(Route { has_free_path, ..route });
                }
            }
        }
    }
    routes
}

pub(super) fn of_sts_and_monitoring() -> Vec<Route> {
    let mut routes = Vec::new();
    let is_action = |word: &&String| {
        (word.starts_with("AssumeRole") || word.starts_with("Get"))
            && !["Response", "Result", "Id"].iter().any(|end| word.ends_with(end))
    };
    for action in words(&["http/src/sts"]).iter().filter(is_action) {
        let form = format!(
            "Action={action}&Version=2011-06-15&LDAPUsername=ann&LDAPPassword=word\
             &WebIdentityToken=e30.e30.e30&DurationSeconds=900"
        );
        routes.push(Route {
            label: action.clone(),
            headers: vec![("content-type", "application/x-www-form-urlencoded")],
            ..Route::new(Api::Sts, "POST", "/", &form)
        });
    }
    for word in words(&["http/src/sts", "admin/src/monitoring"]) {
        if word.trim_start_matches('/').contains('/') {
            let path = word.trim_start_matches('/').trim_start_matches("minio/");
            let route = Route::new(Api::Public, "GET", &format!("/minio/{path}"), "");
            routes.push(Route { has_free_path: true, ..route });
        }
    }
    routes
}
