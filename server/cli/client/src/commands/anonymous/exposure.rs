//! Determines the anonymous access below a prefix.
//!
//! Basalt's policy evaluator reports it. For other stores, the client reads the policy and errs towards
//! "open": it ignores denials, and never reports a bucket as private if it has a policy or answers an
//! unsigned read.

use serde::Deserialize;
use serde_json::Value;
use wildmatch::WildMatch;

use super::policy::{ARN_PREFIX, Access, LIST_UPLOADS, LOCATE, Policy, READ, WRITE, WRITE_ACTIONS};
use crate::error::{Context, Error, Result};
use crate::location::RemotePath;
use crate::output::Field;
use crate::remote::call::Call;

/// Other stores ignore this parameter, or refuse it.
const QUESTION: &str = "x-basalt-anonymous-access";

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Exposure {
    /// `private`, `download`, `upload`, `public` or `custom`.
    pub(super) permission: String,
    /// Whether the bucket's public access block suspends the policy.
    pub(super) is_blocked: bool,
    /// Whether the object whose key is the prefix is public. `None` unless the server has answered.
    pub(super) is_key_readable: Option<bool>,
    pub(super) grants: Vec<Grant>,
    /// Something other than the bucket policy lets anonymous clients read or list.
    #[serde(skip)]
    pub(super) is_open_otherwise: bool,
}

/// The access that one statement may allow on one resource.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Grant {
    /// `BUCKET` or `BUCKET/PATTERN`
    pub(super) resource: String,
    pub(super) actions: Vec<String>,
    /// Whether it allows more than `upload` does.
    reads: bool,
    /// Whether it allows more than `download` does.
    writes: bool,
    pub(super) is_conditional: bool,
    pub(super) covers_prefix: bool,
}

impl Grant {
    pub(super) fn exceeds(&self, access: Access) -> bool {
        access == Access::default() || self.reads && !access.reads || self.writes && !access.writes
    }

    /// The unconditional anonymous access to the objects.
    pub(super) fn access(&self) -> Access {
        let allows = |action| {
            let mut patterns = self.actions.iter().map(|it| WildMatch::new_case_insensitive(it));
            self.names_objects() && !self.is_conditional && patterns.any(|it| it.matches(action))
        };
        Access { reads: allows(READ), writes: allows(WRITE) }
    }

    pub(super) fn names_objects(&self) -> bool {
        self.resource.contains(['/', '*'])
    }
}

impl Exposure {
    pub(super) fn of(path: &RemotePath) -> Result<Self> {
        Self::at(path, path.key().strip_suffix('*').unwrap_or(path.key()))
    }

    /// As [`Self::of`], for another prefix in the bucket of `path`.
    pub(super) fn at(path: &RemotePath, prefix: &str) -> Result<Self> {
        let answer =
            match path.remote.json(&path.bucket_call("GET", "policy").query(QUESTION, prefix)) {
                Ok(mut answer) => answer.get_mut("anonymousAccess").map(Value::take),
                Err(error) if error.is_transient() => {
                    return Err(error).context(|| format!("cannot read the policy of `{path}`"));
                }
                Err(_) => None,
            };
        match answer {
            Some(answer) => serde_json::from_value(answer).map_err(Error::unexpected),
            None => {
                let exposure = Self::at_most(&super::read(path)?, path.bucket(), prefix);
                Ok(match exposure.permission == "private" && admits_readers(path, prefix)? {
                    true => {
                        Self { permission: "custom".into(), is_open_otherwise: true, ..exposure }
                    }
                    false => exposure,
                })
            }
        }
    }

    pub(super) fn at_most(policy: &Policy, bucket: &str, prefix: &str) -> Self {
        let statements = policy.statements().iter().filter(|it| may_allow_anonymous(it));
        let grants = Vec::from_iter(statements.flat_map(|it| possible_grants(it, bucket, prefix)));
        let covering = grants.iter().filter(|grant| grant.covers_prefix).map(Grant::access);
        let access = covering.fold(Access::default(), Access::with);
        let is_exact = access != Access::default() && !grants.iter().any(|it| it.exceeds(access));
        let permission = match is_exact || policy.statements().is_empty() {
            true => access.name(),
            false => "custom",
        };
        Self {
            permission: permission.to_owned(),
            is_blocked: false,
            is_key_readable: None,
            grants,
            is_open_otherwise: false,
        }
    }
}

/// Probes without a signature, because a store may have an anonymous identity or ACLs. Only a client with
/// read access gets `NoSuchKey`.
fn admits_readers(path: &RemotePath, prefix: &str) -> Result<bool> {
    let read = Call::new("GET", path.bucket(), &format!("{prefix}{:016x}", fastrand::u64(..)));
    let list = Call::new("GET", path.bucket(), "").query("list-type", 2).query("max-keys", 1);
    Ok(path.remote.ask_anonymously(&read)?.1 == "NoSuchKey"
        || path.remote.ask_anonymously(&list.query("prefix", prefix))?.0 == 200)
}

fn may_allow_anonymous(statement: &Value) -> bool {
    let principal = &statement["Principal"];
    statement["Effect"] != "Deny" && (principal.is_null() || principal.to_string().contains('*'))
}

/// The text before the first wildcard or variable.
pub(super) fn fixed_head(pattern: &str) -> &str {
    let head = pattern.split(['*', '?']).next().unwrap_or_default();
    head.split("${").next().unwrap_or_default()
}

fn possible_grants(statement: &Value, bucket: &str, prefix: &str) -> Vec<Grant> {
    // With a `NotAction` or `NotResource`, the statement may allow anything.
    let or_all =
        |name: &str| Some(statement[name].texts()).filter(|it| !it.is_empty()).unwrap_or(vec!["*"]);
    let is_conditional = statement["Condition"].as_object().is_some_and(|it| !it.is_empty())
        || ["NotAction", "NotResource", "NotPrincipal"]
            .iter()
            .any(|it| !statement[it].items().is_empty());
    let listed = statement["Condition"]["StringEquals"]["s3:prefix"].texts();
    let lists_prefix = listed.is_empty()
        || listed
            .iter()
            .map(|it| fixed_head(it))
            .any(|it| it.starts_with(prefix) || prefix.starts_with(it));
    let mut actions = or_all("Action");
    actions.retain(|action| prefix.is_empty() || *action != LOCATE);
    let (reads, writes) =
        actions.iter().fold((false, false), |(reads, writes), action| match *action {
            LOCATE | LIST_UPLOADS | "s3:ListMultipartUploadParts" => (reads, writes),
            _ if WRITE_ACTIONS.contains(action) => (reads, true),
            _ if action.starts_with("s3:Get") || action.starts_with("s3:List") => (true, writes),
            _ => (true, true),
        });
    let path = format!("{bucket}/{prefix}");
    let grant = |resource: &str| {
        let resource = resource.strip_prefix(ARN_PREFIX).unwrap_or(resource);
        let head = fixed_head(resource);
        let (overlaps, covers_prefix) = match resource == bucket {
            true => (lists_prefix, !is_conditional && (reads || writes)),
            false => (
                head.starts_with(&path) || head != resource && path.starts_with(head),
                resource.ends_with('*') && WildMatch::new(resource).matches(&path),
            ),
        };
        (overlaps && !actions.is_empty()).then(|| Grant {
            resource: resource.to_owned(),
            actions: actions.iter().map(|it| (*it).to_owned()).collect(),
            reads,
            writes,
            is_conditional,
            covers_prefix,
        })
    };
    or_all("Resource").into_iter().filter_map(grant).collect()
}
