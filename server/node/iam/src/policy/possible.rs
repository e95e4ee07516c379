//! Decides whether policies could allow a request whose details are not known yet.
//!
//! A user interface asks this to leave out actions that are certain to be denied. The result never
//! authorizes a request.

use super::condition::Condition;
use super::document::Statement;
use super::pattern::Pattern;
use super::{Action, Caller, ConditionValues, Effect, Policy, Resource};

/// The resources that a request may turn out to name.
#[derive(Debug, Clone, Copy)]
pub enum Candidates<'a> {
    Exactly(Resource<'a>),
    AnyBucket,
    AnyObject,
    InBucket(&'a str),
    /// The objects directly in a folder of a bucket. The folder is empty or ends with a slash.
    InFolder(&'a str, &'a str),
}

/// An S3 request of which only the caller and the action are certain.
#[derive(Debug, Clone, Copy)]
pub struct PlannedRequest<'a> {
    pub caller: &'a Caller,
    pub action: Action,
    pub candidates: Candidates<'a>,
    pub facts: &'a ConditionValues,
}

/// How many of the possible requests something applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Applies {
    Never,
    Sometimes,
    Always,
}

impl Applies {
    pub(super) fn always_if(holds: bool) -> Self {
        if holds { Self::Always } else { Self::Never }
    }

    pub(super) fn negated(self) -> Self {
        match self {
            Self::Never => Self::Always,
            Self::Sometimes => Self::Sometimes,
            Self::Always => Self::Never,
        }
    }
}

impl PlannedRequest<'_> {
    /// Whether a statement may allow the request, and none is certain to deny it.
    pub fn is_possible<'a>(&self, policies: impl IntoIterator<Item = &'a Policy>) -> bool {
        let mut is_possible = false;
        for statement in policies.into_iter().flat_map(|policy| &policy.statements) {
            match (statement.effect, self.statement(statement)) {
                (Effect::Deny, Applies::Always) => return false,
                (Effect::Allow, Applies::Always | Applies::Sometimes) => is_possible = true,
                _ => {}
            }
        }
        is_possible
    }

    fn statement(&self, statement: &Statement) -> Applies {
        if !statement.covers(self.caller, self.action) {
            return Applies::Never;
        }
        let patterns = statement.resources.iter();
        let listed = patterns.map(|pattern| self.resource(pattern, statement.is_read_as_by_minio));
        let listed = listed.max().unwrap_or(Applies::Never);
        let resources = if statement.not_resources { listed.negated() } else { listed };
        statement.conditions.iter().map(|one| self.condition(one)).fold(resources, Applies::min)
    }

    fn condition(&self, condition: &Condition) -> Applies {
        match condition.depends_on_request(self.facts) {
            true => Applies::Sometimes,
            false => Applies::always_if(condition.holds(self.facts)),
        }
    }

    fn resource(&self, pattern: &Pattern, is_minios: bool) -> Applies {
        let facts = self.facts;
        if pattern.uses_existing_tags() {
            return Applies::Sometimes;
        }
        let (prefix, matches_some) = match self.candidates {
            Candidates::Exactly(resource) => {
                let matches = |path: &str| pattern.matches(path, facts);
                return Applies::always_if(resource.is_named_by(
                    &resource.path(),
                    is_minios,
                    matches,
                ));
            }
            Candidates::AnyBucket => {
                let names_bucket = pattern.matches_some_in_folder("", facts)
                    || (is_minios && pattern.has_only_stars_after_slash());
                (String::new(), names_bucket)
            }
            Candidates::AnyObject => (String::new(), pattern.may_hold_slash()),
            Candidates::InBucket(bucket) => {
                (format!("{bucket}/"), pattern.matches_some_in_bucket(bucket, facts))
            }
            Candidates::InFolder(bucket, folder) => {
                let path = Resource::Object(bucket, folder).path();
                let matches_some = pattern.matches_some_in_folder(&path, facts);
                (path, matches_some)
            }
        };
        match matches_some {
            false => Applies::Never,
            true if pattern.matches_all_with_prefix(&prefix, facts) => Applies::Always,
            true => Applies::Sometimes,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::Candidates::{AnyBucket, Exactly, InBucket, InFolder};
    use super::*;
    use crate::policy::{AccessRequest, Name, PolicyOwner, Verdict, decide};

    fn statement(effect: &str, resource: &str) -> Value {
        json!({ "Effect": effect, "Action": "s3:*", "Resource": format!("arn:aws:s3:::{resource}") })
    }

    fn policy(statements: &[Value]) -> Policy {
        let document = json!({ "Version": "2012-10-17", "Statement": statements });
        Policy::parse(document.to_string().as_bytes(), PolicyOwner::User).expect("is valid")
    }

    fn user() -> (Caller, ConditionValues) {
        let mut facts = ConditionValues::default();
        facts.set_text(Name::UserName, "u");
        (Caller::User("u".to_owned()), facts)
    }

    fn is_possible(policy: &Policy, action: Action, candidates: Candidates<'_>) -> bool {
        let (caller, facts) = &user();
        PlannedRequest { caller, action, candidates, facts }.is_possible([policy])
    }

    #[test]
    fn a_home_folder_policy_allows_uploads_only_there() {
        let home = policy(&[statement("Allow", "b/home/${aws:username}/*")]);
        let folders = ["", "home/", "home/u/", "home/u/x/", "home/v/"];
        let possible = folders.map(|it| is_possible(&home, Action::PutObject, InFolder("b", it)));
        assert_eq!(possible, [false, false, true, true, false]);
        assert!(is_possible(&home, Action::PutObject, InBucket("b")));
        assert!(!is_possible(&home, Action::PutObject, InBucket("c")));
        assert!(!is_possible(&home, Action::CreateBucket, AnyBucket));
        assert!(is_possible(
            &policy(&[statement("Allow", "u-*")]),
            Action::CreateBucket,
            AnyBucket
        ));
    }

    #[test]
    fn only_a_certain_denial_rules_an_action_out() {
        let is_possible_with = |denial| {
            let policy = policy(&[statement("Allow", "*"), denial]);
            is_possible(&policy, Action::PutObject, InFolder("b", "x/"))
        };
        let unless = |key: &str| {
            let mut denial = statement("Deny", "b/*");
            denial["Condition"] = json!({ "StringNotEquals": { key: "other" } });
            denial
        };
        assert!(!is_possible_with(statement("Deny", "b/x/*")));
        assert!(is_possible_with(statement("Deny", "b/*.exe")));
        assert!(!is_possible_with(unless("aws:username")));
        assert!(is_possible_with(unless("s3:x-amz-storage-class")));
    }

    #[test]
    fn no_allowed_request_is_ruled_out() {
        let patterns = ["*", "b*", "b/*", "*/x/*", "b/x*", "b/x/k", "b/*/k", "b/?/*", "*k", "c/*"];
        let ((caller, facts), action) = (&user(), Action::PutObject);
        for (allowed, denied) in patterns.iter().flat_map(|one| patterns.map(|other| (one, other)))
        {
            let outside = format!("arn:aws:s3:::{denied}");
            let outside = json!({ "Effect": "Deny", "Action": "s3:*", "NotResource": outside });
            for denial in [statement("Deny", denied), outside] {
                let policy = policy(&[statement("Allow", allowed), denial]);
                for key in ["k", "x", "x/k", "x/l", "xy/k", "x/y/k", "y/x/l"] {
                    let resource = Resource::Object("b", key);
                    let request = AccessRequest { caller, action, resource, facts };
                    let is_allowed = decide([&policy], &request) == Verdict::Allowed;
                    assert_eq!(is_possible(&policy, action, Exactly(resource)), is_allowed);
                    for candidates in [InFolder("b", &key[..key.len() - 1]), InBucket("b")] {
                        let is_possible = is_possible(&policy, action, candidates);
                        assert!(is_possible || !is_allowed, "{allowed} {denied} {candidates:?}");
                    }
                }
            }
        }
    }
}
