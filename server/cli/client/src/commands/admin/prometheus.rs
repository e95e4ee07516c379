//! `admin prometheus generate`: a scrape job and its token. It sends no request.

use basalt_encoding::percent;
use clap::{Args, Subcommand};
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use serde_json::json;

use crate::error::{Error, Result};
use crate::output::without_empty;
use crate::session::Session;
use crate::units::now_ms;

const TOKEN_SECONDS: u64 = 100 * 365 * 24 * 3600;
const V2_GROUPS: &str = "cluster node bucket resource";
const V3_GROUPS: &str =
    "api audit cluster debug ilm logger notification replication scanner system";

#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Print a scrape job, with a token that works as long as the alias's secret key
    Generate(Generate),
}

#[derive(Args, Debug)]
pub(crate) struct Generate {
    alias: String,
    #[arg(help = format!("For v2, one of: {V2_GROUPS} [default: cluster]. For v3, one of: {V3_GROUPS} [default: all]"))]
    group: Option<String>,
    /// The version of the metrics' names and paths
    #[arg(long, value_name = "VERSION", default_value = "v2", value_parser = ["v2", "v3"])]
    api_version: String,
    /// This bucket's metrics of the v3 group `api` or `replication`
    #[arg(long)]
    bucket: Option<String>,
    /// Leave out the token, for a server whose metrics are public
    #[arg(long)]
    public: bool,
}

impl Command {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        let Self::Generate(job) = self;
        let (name, path) = job.name_and_path()?;
        let remote = session.remote(&job.alias)?;
        let token = (!job.public).then(|| token(session, &remote.alias)).transpose()?;
        let url = remote.url();
        let (scheme, host) = url.split_once("://").unwrap_or_default();
        let token_line = token.as_ref().map(|it| format!("  bearer_token: {it}\n"));
        let text = format!(
            "scrape_configs:\n- job_name: {name}\n{}  metrics_path: {path}\n  scheme: {scheme}\n  \
             static_configs:\n  - targets: ['{host}']",
            token_line.unwrap_or_default()
        );
        let fields = json!({
            "jobName": name, "bearerToken": token, "metricsPath": path, "scheme": scheme,
            "staticConfigs": [{ "targets": [host] }],
        });
        session.output.print(&without_empty(fields), text);
        Ok(())
    }
}

impl Generate {
    /// The names are those of `mc`, which dashboards select by.
    fn name_and_path(&self) -> Result<(String, String)> {
        let (version, group) = (self.api_version.as_str(), self.group.as_deref());
        let groups = if version == "v2" { V2_GROUPS } else { V3_GROUPS };
        if let Some(group) = group.filter(|group| !groups.split(' ').any(|it| it == *group)) {
            let cause =
                format!("the groups of {version} are: {groups}; `{group}` is not among them");
            return Err(Error::usage(cause, "name one of them, or change --api-version"));
        }
        let path = match (version, group, &self.bucket) {
            ("v2", _, None) => format!("/minio/v2/metrics/{}", group.unwrap_or("cluster")),
            (_, None, None) => "/minio/metrics/v3".to_owned(),
            (_, Some(group), None) => format!("/minio/metrics/v3/{group}"),
            (_, Some(group @ ("api" | "replication")), Some(bucket)) => {
                format!("/minio/metrics/v3/bucket/{group}/{}", percent::encoded(bucket))
            }
            (.., Some(_)) => {
                let remedy = "add --api-version v3, and name the group `api` or `replication`";
                return Err(Error::usage("these metrics are not kept by --bucket", remedy));
            }
        };
        let named = group.filter(|group| (version, *group) != ("v2", "cluster"));
        Ok((named.map_or_else(|| "minio-job".to_owned(), |it| format!("minio-job-{it}")), path))
    }
}

fn token(session: &Session, name: &str) -> Result<String> {
    let alias = session.aliases.get(name)?.filter(|alias| !alias.access_key.is_empty());
    let alias = alias.ok_or_else(|| {
        let remedy = "set it again with an access key and a secret key, or add --public";
        Error::usage(format!("the alias `{name}` has no credentials"), remedy)
    })?;
    let expiry = now_ms() / 1000 + TOKEN_SECONDS;
    let claims = json!({ "iss": "prometheus", "sub": alias.access_key, "exp": expiry });
    EncodingKey::from_secret(alias.secret_key.as_bytes())
        .and_then(|key| jsonwebtoken::encode(&Header::new(Algorithm::HS512), &claims, &key))
        .map_err(|error| {
            Error::new(format!("cannot sign a token: {error}"), "check the secret key")
        })
}
