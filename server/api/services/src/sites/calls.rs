//! Defines the site replication calls: those of operators and those between sites.

use basalt_encoding::admin::call::BodyFormat;
use basalt_encoding::admin::error::{AdminError, Reason};
use basalt_encoding::secret::Secret;
use basalt_iam::admin_caller::AdminCaller;
use basalt_iam::identity::{Address, IamRecord, Site};
use basalt_iam::policy::Action;
use http::Uri;
use serde::Deserialize;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Call {
    Add,
    Info,
    Status,
    Remove,
    Update,
    Resync,
    /// By the deployment that is asked to add, with an administrator's credentials.
    Introduce,
    /// Likewise.
    Invite,
    /// By another site.
    Exchange,
}

const CALLS: [(&str, &str, Call, BodyFormat); 9] = [
    ("PUT", "site-replication/add", Call::Add, BodyFormat::Sealed),
    ("GET", "site-replication/info", Call::Info, BodyFormat::Nothing),
    ("GET", "site-replication/status", Call::Status, BodyFormat::Nothing),
    ("PUT", "site-replication/remove", Call::Remove, BodyFormat::Plain),
    ("PUT", "site-replication/edit", Call::Update, BodyFormat::Sealed),
    ("PUT", "site-replication/resync/op", Call::Resync, BodyFormat::Plain),
    ("GET", "site-replication/basalt-1/introduce", Call::Introduce, BodyFormat::Nothing),
    ("PUT", "site-replication/basalt-1/invite", Call::Invite, BodyFormat::Sealed),
    ("POST", "site-replication/basalt-1/exchange", Call::Exchange, BodyFormat::Plain),
];

impl Call {
    pub fn of(method: &str, path: &str) -> Option<Self> {
        CALLS.iter().find(|line| (line.0, line.1) == (method, path)).map(|line| line.2)
    }

    /// The call's method, path and body format.
    pub fn line(self) -> (&'static str, &'static str, BodyFormat) {
        let line = CALLS.iter().find(|line| line.2 == self).expect("every call has its line");
        (line.0, line.1, line.3)
    }

    pub fn check(self, asking: &AdminCaller<'_>) -> Result<(), AdminError> {
        match self {
            Self::Add | Self::Update | Self::Introduce | Self::Invite => {
                asking.check(&[Action::SiteReplicationAdd])
            }
            Self::Info | Self::Status => asking.check(&[Action::SiteReplicationInfo]),
            Self::Remove => asking.check(&[Action::SiteReplicationRemove]),
            Self::Resync => asking.check(&[Action::SiteReplicationResync]),
            Self::Exchange => caller_site_id(asking).map(drop),
        }
    }
}

/// The ID of the calling site. No policy can make a user count as a site.
pub fn caller_site_id<'a>(asking: &AdminCaller<'a>) -> Result<&'a str, AdminError> {
    let ticket = asking.user.strip_prefix(Site::FOLDER);
    ticket
        .filter(|_| asking.federated_user.is_none() && !asking.is_root)
        .ok_or(Reason::AccessDenied.into())
}

/// A deployment that is to be joined, with the credentials of its administrator.
pub struct SiteToAdd {
    /// Without what only the deployment can tell.
    pub address: Address,
    pub access_key: String,
    pub secret: Secret,
}

/// The host and port of a site's URL, and whether it uses HTTPS.
pub(super) fn parse_endpoint(text: &str) -> Option<(String, bool)> {
    let url: Uri = text.parse().ok()?;
    let is_plain = matches!(url.scheme_str(), Some("http" | "https"))
        && url.path_and_query().is_none_or(|rest| rest == "/")
        && !text.contains('@');
    let endpoint = url.authority().filter(|_| is_plain)?.to_string();
    Some((endpoint, url.scheme_str() == Some("https")))
}

pub fn parse_sites_to_add(document: &[u8]) -> Result<Vec<SiteToAdd>, AdminError> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct RequestedSite {
        name: String,
        endpoints: String,
        access_key: String,
        secret_key: String,
    }
    // What the parser says may quote the document.
    let requested: Vec<RequestedSite> =
        serde_json::from_slice(document).map_err(|_| Reason::BodyUnreadable)?;
    let named = |requested: RequestedSite| {
        let url = parse_endpoint(&requested.endpoints).filter(|_| !requested.name.is_empty());
        let why = "each site needs a name and an address of the form http://HOST[:PORT] or \
         https://HOST[:PORT]";
        let (endpoint, is_secure) = url.ok_or(AdminError::because(Reason::SitesRefused, why))?;
        let address = Address { name: requested.name, endpoint, is_secure, ..Address::default() };
        Ok(SiteToAdd {
            address,
            access_key: requested.access_key,
            secret: Secret::new(requested.secret_key),
        })
    };
    requested.into_iter().map(named).collect()
}

/// The sites that are to be removed.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct SitesToRemove {
    pub sites: Option<Vec<String>>,
    pub all: bool,
}

/// The site that `update` or `resync` names. Empty members stay unchanged.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct NamedSite {
    #[serde(rename = "deploymentID")]
    pub(super) deployment: String,
    pub(super) endpoint: String,
    pub(super) sync: String,
    #[serde(rename = "defaultbandwidth")]
    pub(super) bandwidth: Bandwidth,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Bandwidth {
    #[serde(rename = "bandwidthLimitPerBucket")]
    pub(super) bytes_per_second: u64,
    #[serde(rename = "set")]
    pub(super) is_set: bool,
}

impl NamedSite {
    pub(super) fn parse(document: &[u8]) -> Result<Self, AdminError> {
        Ok(serde_json::from_slice(document).map_err(|_| Reason::BodyUnreadable)?)
    }
}
