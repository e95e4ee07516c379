//! The differences from MinIO that cannot be carried over, and that the operator has to accept.

use std::fmt::{self, Display};

use basalt_config::error::CommandError;
use serde::Serialize;

use super::findings::write_escaped;

/// Each kind of difference, and how to avoid it.
pub(super) const KINDS: &[(&str, &str)] = &[
    // Settings
    ("setting", "reset it in MinIO, and check that your clients do not need it"),
    ("variable", "remove it, and check that your clients do not need it"),
    ("log-target", "send the entries to a webhook with supported settings"),
    ("event-target", "send the events to a webhook or broker with supported settings"),
    ("event-rule", "give Basalt the target's variables, or change the rule in MinIO"),
    ("queue", "let MinIO deliver them first"),
    ("lifecycle", "change or disable the rule in MinIO"),
    ("access-key", "give Basalt the provider's variables, or remove the key in MinIO"),
    ("temporary-credentials", "wait until they expire, or let their clients sign in again"),
    // Identities and policies
    ("source-address", "set BASALT_TRUSTED_PROXIES, or accept it if there is no proxy"),
    ("policy-admin", "name the admin actions that its users need in a statement of their own"),
    ("policy-tags", "check that your clients do not depend on such requests"),
    (
        "policy-element",
        "rewrite the policy without it, or check that Basalt's reading is the intended one",
    ),
];

/// Something that clients, auditors or the receivers of events would notice after the takeover.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Difference {
    pub kind: &'static str,
    pub subject: String,
    /// The consequence. It never quotes a secret.
    pub reason: String,
    pub remedy: &'static str,
    pub accepted: bool,
}

impl Difference {
    /// The argument of `--accept` for this difference.
    pub fn name(&self) -> String {
        format!("{}/{}", self.kind, self.subject)
    }
}

impl Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_escaped(f, &format!("{}: {}", self.name(), self.reason))?;
        if self.accepted { Ok(()) } else { write!(f, "; {}", self.remedy) }
    }
}

/// The differences that the operator accepts, each as `kind` or `kind/subject`.
#[derive(Clone, Default, Debug)]
pub struct Accepted(Vec<String>);

impl Accepted {
    /// Each list has names that are separated by commas.
    pub fn parse<'a>(lists: impl IntoIterator<Item = &'a str>) -> Result<Self, CommandError> {
        let names = lists.into_iter().flat_map(|list| list.split(',')).map(str::trim);
        let checked = names.filter(|name| !name.is_empty()).map(|name| {
            let kind = name.split_once('/').map_or(name, |(kind, _)| kind);
            let kinds: Vec<&str> = KINDS.iter().map(|(kind, _)| *kind).collect();
            match kinds.contains(&kind) {
                true => Ok(name.to_owned()),
                false => Err(CommandError::usage(
                    format!("`{name}` is not a difference that can be accepted"),
                    format!("the kinds of differences are {}", kinds.join(", ")),
                    "give --accept or BASALT_ACCEPT a kind, or a name from `basalt minio check`",
                )),
            }
        });
        checked.collect::<Result<_, _>>().map(Self)
    }

    pub(super) fn covers(&self, kind: &str, subject: &str) -> bool {
        self.0.iter().any(|name| name == kind || name.split_once('/') == Some((kind, subject)))
    }
}
