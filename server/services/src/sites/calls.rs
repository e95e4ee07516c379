//! Defines the site replication calls: those of operators and those between sites.

use basalt_iam::admin_caller::Asking;
use basalt_iam::identity::{Address, Kept, Site};
use basalt_iam::policy::Action;
use basalt_wire::admin::call::Form;
use basalt_wire::admin::error::{Reason, Refusal};
use basalt_wire::secret::Secret;
use http::Uri;
use serde::Deserialize;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Call {
    Add,
    Info,
    Status,
    Remove,
    /// By the deployment that is asked to add, with an administrator's credentials.
    Introduce,
    /// Likewise.
    Invite,
    /// By another site.
    Exchange,
}

const CALLS: [(&str, &str, Call, Form); 7] = [
    ("PUT", "site-replication/add", Call::Add, Form::Sealed),
    ("GET", "site-replication/info", Call::Info, Form::Nothing),
    ("GET", "site-replication/status", Call::Status, Form::Nothing),
    ("PUT", "site-replication/remove", Call::Remove, Form::Plain),
    ("GET", "site-replication/basalt-1/introduce", Call::Introduce, Form::Nothing),
    ("PUT", "site-replication/basalt-1/invite", Call::Invite, Form::Sealed),
    ("POST", "site-replication/basalt-1/exchange", Call::Exchange, Form::Plain),
];

impl Call {
    pub fn of(method: &str, path: &str) -> Option<Self> {
        CALLS.iter().find(|line| (line.0, line.1) == (method, path)).map(|line| line.2)
    }

    /// The call's method, path and body format.
    pub fn line(self) -> (&'static str, &'static str, Form) {
        let line = CALLS.iter().find(|line| line.2 == self).expect("every call has its line");
        (line.0, line.1, line.3)
    }

    pub fn check(self, asking: &Asking<'_>) -> Result<(), Refusal> {
        match self {
            Self::Add | Self::Introduce | Self::Invite => {
                asking.check(&[Action::SiteReplicationAdd])
            }
            Self::Info | Self::Status => asking.check(&[Action::SiteReplicationInfo]),
            Self::Remove => asking.check(&[Action::SiteReplicationRemove]),
            Self::Exchange => ticket(asking).map(drop),
        }
    }
}

/// The ID of the calling site. No policy can make a user count as a site.
pub fn ticket<'a>(asking: &Asking<'a>) -> Result<&'a str, Refusal> {
    let ticket = asking.user.strip_prefix(Site::FOLDER);
    ticket.filter(|_| asking.guest.is_none() && !asking.is_root).ok_or(Reason::AccessDenied.into())
}

/// A deployment that is to be joined, with the credentials of its administrator.
pub struct Named {
    /// Without what only the deployment can tell.
    pub address: Address,
    pub access_key: String,
    pub secret: Secret,
}

pub fn parse_named(document: &[u8]) -> Result<Vec<Named>, Refusal> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Told {
        name: String,
        endpoints: String,
        access_key: String,
        secret_key: String,
    }
    // What the parser says may quote the document.
    let told: Vec<Told> = serde_json::from_slice(document).map_err(|_| Reason::BodyUnreadable)?;
    let named = |told: Told| {
        let is_plain = |url: &Uri| {
            matches!(url.scheme_str(), Some("http" | "https"))
                && url.path_and_query().is_none_or(|rest| rest == "/")
                && !told.endpoints.contains('@')
        };
        let url = told.endpoints.parse().ok().filter(is_plain).filter(|_| !told.name.is_empty());
        let why = "each site needs a name and an address of the form http://HOST[:PORT] or \
         https://HOST[:PORT]";
        let url = url.ok_or(Refusal::because(Reason::SitesRefused, why))?;
        let address = Address {
            name: told.name,
            endpoint: url.authority().map(ToString::to_string).unwrap_or_default(),
            is_secure: url.scheme_str() == Some("https"),
            ..Address::default()
        };
        Ok(Named { address, access_key: told.access_key, secret: Secret::new(told.secret_key) })
    };
    told.into_iter().map(named).collect()
}

/// The sites that are to be removed.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Unwanted {
    pub sites: Option<Vec<String>>,
    pub all: bool,
}
