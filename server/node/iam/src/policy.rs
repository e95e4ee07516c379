//! Parses and evaluates IAM and bucket policies.
//!
//! [`Policy::parse`] rejects anything that it does not understand. [`decide`] evaluates the
//! applicable policies: any denial wins, and otherwise one policy must allow the request. The code
//! is synchronous and uses no HTTP, storage or clock.

pub mod action;
mod anonymous;
mod bucket_patterns;
mod builtin;
mod condition;
mod cost;
mod dialect;
#[cfg(test)]
mod dialect_tests;
mod document;
mod error;
mod json;
mod key;
mod minio_differences;
mod normalize;
mod pattern;
mod possible;
mod principal;
mod tables;

pub use action::{Action, Scope};
pub use anonymous::{AnonymousAccess, Grant};
pub use builtin::{BUILTIN, DENIAL};
pub use cost::check_cost;
pub use dialect::{Dialect, Rules};
pub use document::{Effect, POLICY_BYTES_MAX, PolicyOwner};
pub use error::PolicyError;
pub use json::{Json, compact};
pub use key::{ConditionValue, ConditionValues, Key, Kind, Name};
pub use minio_differences::{MinioDifference, minio_differences};
pub use normalize::{combined, normalize_policy, without_empty_lists};
pub use possible::{Candidates, PlannedRequest};
pub use principal::{ACCOUNT, Caller, USER_NAMES, is_user_name};
pub use tables::{FolderRequest, TableRequest};

use document::Statement;

/// A parsed and validated policy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Policy {
    statements: Vec<Statement>,
}

/// The resource that an action applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resource<'a> {
    Service,
    Bucket(&'a str),
    Object(&'a str, &'a str),
    /// A master key, by its name.
    MasterKey(&'a str),
    /// A warehouse, and the path of a namespace or table in it.
    Table(&'a str, &'a str),
}

impl Resource<'_> {
    /// The resource as a policy writes it, without the prefix of the ARN.
    fn path(self) -> String {
        match self {
            Self::Service => String::new(),
            Self::Bucket(bucket) => bucket.to_owned(),
            Self::Object(bucket, key) | Self::Table(bucket, key) => [bucket, "/", key].concat(),
            Self::MasterKey(name) => name.to_owned(),
        }
    }

    /// In MinIO's dialect, a pattern also names a bucket if it matches the name with a slash.
    fn is_named_by(self, path: &str, is_minios: bool, matches: impl Fn(&str) -> bool) -> bool {
        let may_end_in_slash = is_minios && matches!(self, Self::Bucket(_));
        matches(path) || (may_end_in_slash && matches(&format!("{path}/")))
    }
}

/// The request that policies are evaluated against.
#[derive(Debug, Clone, Copy)]
pub struct AccessRequest<'a> {
    pub caller: &'a Caller,
    pub action: Action,
    pub resource: Resource<'a>,
    pub facts: &'a ConditionValues,
}

/// The result of policy evaluation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Denied,
    Allowed,
    /// No statement applies, so the request is implicitly denied.
    Silent,
}

impl Policy {
    /// The reason is a phrase that says what is wrong.
    pub fn parse(text: &[u8], home: PolicyOwner<'_>) -> Result<Self, String> {
        Self::examine(text, home).map_err(|flaw| flaw.reason)
    }

    /// As [`Self::parse`], with an error that also carries S3's message.
    pub fn examine(text: &[u8], home: PolicyOwner<'_>) -> Result<Self, PolicyError> {
        Ok(Self { statements: document::parse(text, home)? })
    }

    /// As [`Self::examine`], of a policy that is submitted now and so has to pass [`check_cost`].
    pub fn accept(text: &[u8], home: PolicyOwner<'_>) -> Result<Self, PolicyError> {
        let policy = Self::examine(text, home)?;
        check_cost(&Json::parse(text)?)?;
        Ok(policy)
    }

    /// As [`Self::parse`], where the policy is part of a larger document.
    pub fn of_json(document: &Json, home: PolicyOwner<'_>) -> Result<Self, PolicyError> {
        Ok(Self { statements: document::read(document, home).map_err(|flaw| flaw.at(document))? })
    }

    /// An estimate for caches. A parsed policy takes up to some twenty times the length of its text.
    pub fn memory_bytes(&self) -> u64 {
        let of_statement = |statement: &Statement| {
            let patterns =
                statement.resources.iter().chain(&statement.master_keys).chain(&statement.tables);
            2 * size_of::<Statement>()
                + 8 * (statement.actions.len() + statement.minio_actions.len())
                + statement.principals.as_ref().map_or(0, principal::Principals::memory_bytes)
                + patterns.map(pattern::Pattern::memory_bytes).sum::<usize>()
                + statement.conditions.iter().map(condition::Condition::memory_bytes).sum::<usize>()
        };
        self.statements.iter().map(of_statement).sum::<usize>() as u64
    }

    fn verdict(&self, question: &AccessRequest<'_>, rules: Rules) -> Verdict {
        let path = question.resource.path();
        let applies = |effect: Effect| {
            let mut statements = self.statements.iter();
            statements.any(|one| one.effect == effect && rules.applies(one, question, &path))
        };
        if applies(Effect::Deny) {
            Verdict::Denied
        } else if applies(Effect::Allow) {
            Verdict::Allowed
        } else {
            Verdict::Silent
        }
    }

    /// Whether this policy allows the request, and all its statements follow MinIO's rules for implied actions.
    fn allows_as_minio(&self, question: &AccessRequest<'_>, rules: Rules) -> bool {
        self.statements.iter().all(|one| one.is_read_as_by_minio)
            && self.verdict(question, Rules { dialect: Dialect::S3, ..rules }) == Verdict::Allowed
    }

    /// Whether an answer may depend on the tags that an object has.
    pub fn uses_existing_tags(&self) -> bool {
        self.uses(Key::is_existing_tag)
    }

    /// Whether an answer may depend on the client's address.
    pub fn uses_source_address(&self) -> bool {
        self.uses(|key| *key == Key::Named(Name::SourceIp))
    }

    /// Whether a condition or a variable names such a key.
    pub fn uses(&self, is_wanted: fn(&Key) -> bool) -> bool {
        self.statements.iter().any(|statement| statement.uses(is_wanted))
    }

    /// Whether any statement allows `caller` anything, under whichever conditions.
    pub fn allows_anything_to(&self, caller: &Caller) -> bool {
        self.statements.iter().any(|statement| {
            statement.effect == Effect::Allow
                && statement.principals.as_ref().is_none_or(|principals| principals.include(caller))
        })
    }

    pub(crate) fn allows_nothing(&self) -> bool {
        self.statements.iter().all(|statement| statement.effect != Effect::Allow)
    }

    /// Whether this allows something to everybody, from everywhere.
    pub fn is_public(&self) -> bool {
        self.statements.iter().any(|statement| {
            let narrow = statement.conditions.iter().any(condition::Condition::narrows);
            let principals = statement.principals.as_ref();
            statement.effect == Effect::Allow
                && principals.is_some_and(principal::Principals::are_public)
                && !narrow
        })
    }
}

impl Statement {
    fn uses(&self, is_wanted: fn(&Key) -> bool) -> bool {
        self.resources.iter().any(|pattern| pattern.uses(is_wanted))
            || self.conditions.iter().any(|condition| condition.uses(is_wanted))
    }

    fn includes(&self, caller: &Caller) -> bool {
        self.principals.as_ref().is_none_or(|principals| principals.include(caller))
    }

    fn covers(&self, caller: &Caller, action: Action) -> bool {
        self.includes(caller) && self.actions.contains(&action)
    }

    /// Whether its resources and conditions match the request.
    fn matches(&self, question: &AccessRequest<'_>, path: &str) -> bool {
        let is_among = |patterns: &[pattern::Pattern]| {
            let has = |path: &str| patterns.iter().any(|one| one.matches(path, question.facts));
            question.resource.is_named_by(path, self.is_read_as_by_minio, has) != self.not_resources
        };
        let is_there = match (question.action.scope(), question.resource) {
            (Scope::Administration | Scope::Tokens, _) => true,
            // Without a key name, the request asks whether the action is allowed on any key.
            (Scope::Keys, Resource::Service) => true,
            (Scope::Keys, _) => is_among(&self.master_keys),
            (Scope::Tables, _) => is_among(&self.tables),
            (Scope::Service | Scope::Bucket | Scope::Object, _) => is_among(&self.resources),
        };
        is_there && self.conditions.iter().all(|condition| condition.holds(question.facts))
    }
}

/// Evaluates all applicable policies together.
pub fn decide<'a>(
    policies: impl IntoIterator<Item = &'a Policy>,
    question: &AccessRequest<'_>,
) -> Verdict {
    decide_part(policies, question, None, Dialect::S3)
}

/// As [`decide`], for an action that MinIO checks only as part of a `whole`, such as tagging during
/// an upload. An identity policy that allows the whole also allows the part. A denial of the part
/// still applies.
pub fn decide_part<'a>(
    policies: impl IntoIterator<Item = &'a Policy>,
    question: &AccessRequest<'_>,
    whole: Option<Action>,
    rules: impl Into<Rules>,
) -> Verdict {
    let rules = rules.into();
    let whole = whole.map(|action| AccessRequest { action, ..*question });
    let mut verdict = Verdict::Silent;
    for policy in policies {
        match policy.verdict(question, rules) {
            Verdict::Denied => return Verdict::Denied,
            Verdict::Allowed => verdict = Verdict::Allowed,
            Verdict::Silent if whole.is_some_and(|whole| policy.allows_as_minio(&whole, rules)) => {
                verdict = Verdict::Allowed
            }
            Verdict::Silent => {}
        }
    }
    verdict
}

#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod tests;
