//! Defines the admin calls for bucket replication targets and the JSON format of a target.

use std::net::Ipv4Addr;
use std::time::Duration;

use basalt_encoding::admin::call::BodyFormat;
use basalt_encoding::admin::error::{AdminError, Reason};
use basalt_encoding::secret::Secret;
use basalt_iam::identity::RemoteTarget;
use basalt_iam::policy::Action;
use serde::Deserialize;

const USUAL_PAUSE_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Call {
    Set,
    List,
    Remove,
    Backlog,
}

impl Call {
    pub(crate) fn of(method: &str, path: &str) -> Option<Self> {
        match (method, path) {
            ("PUT", "set-remote-target") => Some(Self::Set),
            ("GET", "list-remote-targets") => Some(Self::List),
            ("DELETE", "remove-remote-target") => Some(Self::Remove),
            ("POST", "replication/diff") | ("GET", "replication/mrf") => Some(Self::Backlog),
            _ => None,
        }
    }

    pub fn action(self) -> Action {
        match self {
            Self::List => Action::GetBucketTarget,
            Self::Set | Self::Remove => Action::SetBucketTarget,
            Self::Backlog => Action::ReplicationDiff,
        }
    }

    pub fn carries(self) -> BodyFormat {
        if self == Self::Set { BodyFormat::Sealed } else { BodyFormat::Nothing }
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct TargetDocument {
    endpoint: String,
    credentials: Option<Credentials>,
    targetbucket: String,
    secure: bool,
    path: String,
    api: String,
    arn: String,
    r#type: String,
    region: String,
    bandwidthlimit: u64,
    replication_sync: bool,
    storageclass: String,
    /// In nanoseconds.
    health_check_duration: u64,
    edge: bool,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Credentials {
    access_key: String,
    secret_key: String,
    session_token: String,
}

/// Parses a client's target definition. It has no source bucket yet, and its secret key may be
/// omitted.
pub fn parse(document: &[u8]) -> Result<RemoteTarget, AdminError> {
    // What the parser says may quote the document.
    let parsed: TargetDocument =
        serde_json::from_slice(document).map_err(|_| Reason::BodyUnreadable)?;
    let credentials = parsed.credentials.unwrap_or_default();
    let not_done = [
        (parsed.r#type != "replication", "a type other than replication"),
        (
            !parsed.api.is_empty() && !parsed.api.eq_ignore_ascii_case("s3v4"),
            "a signature other than S3v4",
        ),
        (
            !parsed.storageclass.is_empty(),
            "a storage class; set it in the replication rule instead",
        ),
        (!credentials.session_token.is_empty(), "temporary credentials"),
        (parsed.edge, "an edge target"),
    ];
    if let Some((_, what)) = not_done.into_iter().find(|(is_asked, _)| *is_asked) {
        return Err(AdminError::because(Reason::RemoteTargetNotDone, what));
    }
    if parsed.endpoint.contains('@') || parsed.endpoint.parse::<http::uri::Authority>().is_err() {
        return Err(AdminError::because(
            Reason::InvalidArgument,
            "the endpoint must be HOST or HOST:PORT",
        ));
    }
    if !parsed.region.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte)) {
        return Err(AdminError::because(
            Reason::InvalidArgument,
            "the region may contain only letters, digits and dashes",
        ));
    }
    let path_style = match parsed.path.as_str() {
        "" | "auto" => None,
        "on" => Some(true),
        "off" => Some(false),
        _ => {
            return Err(AdminError::because(
                Reason::InvalidArgument,
                "path must be on, off or auto",
            ));
        }
    };
    let host = parsed.endpoint.split(':').next().unwrap_or_default();
    if path_style == Some(false) && (host.starts_with('[') || host.parse::<Ipv4Addr>().is_ok()) {
        let why =
            "path off puts the bucket into the host name, so the endpoint cannot be an IP address";
        return Err(AdminError::because(Reason::InvalidArgument, why));
    }
    let pause_max = match parsed.health_check_duration {
        0 => USUAL_PAUSE_MAX,
        nanoseconds => Duration::from_nanos(nanoseconds),
    };
    Ok(RemoteTarget {
        secret: Secret::new(credentials.secret_key),
        access_key: credentials.access_key,
        arn: parsed.arn,
        recreations: None,
        endpoint: parsed.endpoint,
        is_secure: parsed.secure,
        bucket: parsed.targetbucket,
        region: parsed.region,
        path_style,
        pause_max_s: pause_max.as_secs().max(1),
        bandwidth: Some(parsed.bandwidthlimit).filter(|limit| *limit > 0),
        is_synchronous: parsed.replication_sync,
        source: 0,
    })
}
