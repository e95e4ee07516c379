//! Works out what a bucket policy leaves open to requests without credentials, below one prefix.
//!
//! Invariant: every anonymous request that the policy allows there is covered by a [`Grant`],
//! whatever its address, time and headers are. In doubt, a grant is reported. The result never
//! authorizes a request.

use std::collections::BTreeSet;

use super::document::Statement;
use super::pattern::Pattern;
use super::possible::Applies;
use super::{Action, Caller, ConditionValues, Dialect, Effect, Key, Name, Policy, Scope};

/// The anonymous access to the keys that begin with a prefix. The default is none.
#[derive(Debug, Default)]
pub struct AnonymousAccess {
    pub grants: Vec<Grant>,
    /// Whether an unconditional grant opens the object whose key is the prefix, and no denial is
    /// certain to close it.
    pub is_key_readable: bool,
    reads_all: bool,
    writes_all: bool,
}

/// What one resource of one statement may allow.
#[derive(Debug)]
pub struct Grant {
    /// Without the prefix of an ARN. It is `*` for a `NotResource`.
    pub resource: String,
    /// The actions, except those that are certain to be denied. Never empty.
    pub actions: BTreeSet<Action>,
    /// Whether it depends on the request, or leaves out a `NotResource`.
    pub is_conditional: bool,
    /// Whether it concerns all keys with the prefix.
    pub covers_prefix: bool,
}

impl Grant {
    /// Whether it allows more than `upload` does.
    pub fn reads(&self) -> bool {
        self.actions.iter().any(|action| reads_and_writes(*action).0)
    }

    /// Whether it allows more than `download` does.
    pub fn writes(&self) -> bool {
        self.actions.iter().any(|action| reads_and_writes(*action).1)
    }
}

fn reads_and_writes(action: Action) -> (bool, bool) {
    use Action as A;
    let name = action.to_string();
    match action {
        A::GetBucketLocation
        | A::HeadBucket
        | A::ListBucketMultipartUploads
        | A::ListMultipartUploadParts => (false, false),
        _ if name.starts_with("s3:Get") || name.starts_with("s3:List") => (true, false),
        // A caller who can change a bucket's settings can make it public, or have it replicated.
        _ => (action.scope() == Scope::Bucket, true),
    }
}

impl AnonymousAccess {
    /// The name that `mc anonymous` has for it, or `custom` if none is exact.
    pub fn permission(&self) -> &'static str {
        match (self.reads_all, self.writes_all) {
            _ if self.grants.is_empty() => "private",
            (true, true) => "public",
            (true, false) if !self.grants.iter().any(Grant::writes) => "download",
            (false, true) if !self.grants.iter().any(Grant::reads) => "upload",
            _ => "custom",
        }
    }
}

impl Policy {
    /// For the policy of `bucket`.
    pub fn anonymous_access(
        &self,
        bucket: &str,
        prefix: &str,
        dialect: Dialect,
    ) -> AnonymousAccess {
        let mut facts = ConditionValues::default();
        facts.set_constant(Name::PrincipalType, "Anonymous");
        let path = format!("{bucket}/{prefix}");
        let survey = Survey { policy: self, bucket, prefix, path: &path, dialect, facts };
        let (keys, key) = (Place::Below(&path), Place::Exactly(&path));
        let extents = |place, action| {
            [Effect::Allow, Effect::Deny].map(|it| survey.extent(&survey.at(it, place), action))
        };
        let is_open = |action| extents(keys, action) == [Applies::Always, Applies::Never];
        let [allowed, denied] = extents(key, Action::GetObject);
        AnonymousAccess {
            grants: survey.grants(),
            is_key_readable: allowed == Applies::Always && denied != Applies::Always,
            reads_all: is_open(Action::GetObject),
            writes_all: is_open(Action::PutObject),
        }
    }
}

/// Resources, by their path in a policy.
#[derive(Clone, Copy)]
enum Place<'a> {
    Exactly(&'a str),
    Below(&'a str),
}

struct Survey<'a> {
    policy: &'a Policy,
    bucket: &'a str,
    prefix: &'a str,
    /// `BUCKET/PREFIX`
    path: &'a str,
    dialect: Dialect,
    /// The values of the keys that do not vary.
    facts: ConditionValues,
}

/// Whether two anonymous requests can differ in the value of this key.
fn varies(key: &Key) -> bool {
    use Name::{CurrentTime, EpochTime, SecureTransport, SourceIp};
    key.is_from_request()
        || matches!(key, Key::Named(CurrentTime | EpochTime | SecureTransport | SourceIp))
}

impl Survey<'_> {
    fn grants(&self) -> Vec<Grant> {
        let (bucket, keys) = (Place::Exactly(self.bucket), Place::Below(self.path));
        let [bucket_denials, key_denials] = [bucket, keys].map(|it| self.at(Effect::Deny, it));
        let mut grants = Vec::new();
        for statement in self.statements(Effect::Allow) {
            let conditions = self.conditions(statement);
            if conditions == Applies::Never {
                continue;
            }
            let is_conditional = conditions != Applies::Always || statement.not_resources;
            let reaches_prefix = statement.conditions.iter().all(|it| it.may_list(self.prefix));
            let patterns = match statement.not_resources {
                true => vec![None],
                false => statement.resources.iter().map(Some).collect(),
            };
            for pattern in patterns {
                let extent = |place| match pattern {
                    Some(pattern) => self.pattern(pattern, place),
                    None => self.resources(statement, place),
                };
                let (mut actions, mut covers_prefix) = (BTreeSet::new(), false);
                if extent(bucket) != Applies::Never && reaches_prefix {
                    actions = self.actions(statement, Scope::Bucket, &bucket_denials);
                    // These tell nothing about keys, and every public prefix comes with them.
                    let is_of_keys =
                        |it: &Action| !matches!(it, Action::GetBucketLocation | Action::HeadBucket);
                    actions.retain(|it| self.prefix.is_empty() || is_of_keys(it));
                    covers_prefix = !is_conditional
                        && actions.iter().any(|it| reads_and_writes(*it) != (false, false));
                }
                if extent(keys) != Applies::Never {
                    // A denial of all that the pattern names is enough.
                    let head = pattern.map(Pattern::fixed_head).unwrap_or_default();
                    let narrower = (head.len() > self.path.len())
                        .then(|| self.at(Effect::Deny, Place::Below(&head)));
                    let denials = narrower.as_ref().unwrap_or(&key_denials);
                    let on_keys = self.actions(statement, Scope::Object, denials);
                    covers_prefix |= !on_keys.is_empty() && extent(keys) == Applies::Always;
                    actions.extend(on_keys);
                }
                if !actions.is_empty() {
                    let resource = pattern.map_or_else(|| "*".to_owned(), Pattern::written);
                    grants.push(Grant { resource, actions, is_conditional, covers_prefix });
                }
            }
        }
        grants
    }

    /// Those of the statement's actions in `scope` that `denials` may let pass.
    fn actions(
        &self,
        statement: &Statement,
        scope: Scope,
        denials: &[(&Statement, Applies)],
    ) -> BTreeSet<Action> {
        let all = Action::ALL.iter().copied().filter(|action| action.scope() == scope);
        all.filter(|action| self.dialect.covers(statement, *action))
            .filter(|action| self.extent(denials, *action) != Applies::Always)
            .collect()
    }

    fn statements(&self, effect: Effect) -> impl Iterator<Item = &Statement> {
        let all = self.policy.statements.iter();
        all.filter(move |it| it.effect == effect && it.includes(&Caller::Anonymous))
    }

    /// The statements with this effect that may apply to `place`, and to how much of it.
    fn at(&self, effect: Effect, place: Place<'_>) -> Vec<(&Statement, Applies)> {
        let extents = self
            .statements(effect)
            .map(|it| (it, self.resources(it, place).min(self.conditions(it))));
        extents.filter(|(_, extent)| *extent != Applies::Never).collect()
    }

    fn extent(&self, statements: &[(&Statement, Applies)], action: Action) -> Applies {
        let covering = statements.iter().filter(|(it, _)| self.dialect.covers(it, action));
        covering.map(|(_, extent)| *extent).max().unwrap_or(Applies::Never)
    }

    fn conditions(&self, statement: &Statement) -> Applies {
        let extents = statement.conditions.iter().map(|condition| match self.dialect {
            _ if condition.uses(varies) => Applies::Sometimes,
            Dialect::Minio => Applies::always_if(condition.holds_in_minio(&self.facts)),
            Dialect::S3 | Dialect::TakenOver => Applies::always_if(condition.holds(&self.facts)),
        });
        extents.min().unwrap_or(Applies::Always)
    }

    fn resources(&self, statement: &Statement, place: Place<'_>) -> Applies {
        let listed = statement.resources.iter().map(|pattern| self.pattern(pattern, place));
        let listed = listed.max().unwrap_or(Applies::Never);
        if statement.not_resources { listed.negated() } else { listed }
    }

    fn pattern(&self, pattern: &Pattern, place: Place<'_>) -> Applies {
        let (Place::Exactly(path) | Place::Below(path)) = place;
        let facts = &self.facts;
        // In MinIO, a pattern without wildcards also names its key with a slash after it.
        let names_folder = self.dialect == Dialect::Minio
            && !pattern.has_wildcard()
            && path
                .strip_suffix('/')
                .is_some_and(|it| it != self.bucket && pattern.matches(it, facts));
        let (names_all, names_some) = match place {
            _ if pattern.uses(varies) => {
                let is_folder =
                    path.strip_suffix('/').is_some_and(|it| pattern.may_match_with_prefix(it));
                (false, pattern.may_match_with_prefix(path) || is_folder)
            }
            Place::Exactly(_) => (names_folder || pattern.matches(path, facts), false),
            Place::Below(_) => (
                pattern.matches_all_with_prefix(path, facts),
                names_folder || pattern.matches_some_with_prefix(path, facts),
            ),
        };
        match (names_all, names_some) {
            (true, _) => Applies::Always,
            (false, true) => Applies::Sometimes,
            (false, false) => Applies::Never,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::policy::{AccessRequest, PolicyOwner, Resource, Verdict, decide_part};

    fn statement(effect: &str, element: &str, resource: &str) -> Value {
        let resource = format!("arn:aws:s3:::{resource}");
        json!({ "Effect": effect, "Principal": "*", "Action": "s3:GetObject", element: resource })
    }

    #[test]
    fn reported_anonymous_access_agrees_with_policy_evaluation() {
        let patterns = [
            "b*",
            "b/*",
            "b/x",
            "b/x*",
            "b/x/*",
            "b/x/k",
            "b/*/k",
            "b/?/*",
            "b/*k",
            "b/${aws:username}/*",
            "b/${aws:username,'x'}/*",
            "b/${aws:Referer}/*",
        ];
        let all = |effect| {
            let elements = ["Resource", "NotResource"].into_iter();
            elements.flat_map(move |element| patterns.map(|it| statement(effect, element, it)))
        };
        for (allow, deny) in
            all("Allow").flat_map(|it| all("Deny").map(move |deny| (it.clone(), deny)))
        {
            let text = json!({ "Version": "2012-10-17", "Statement": [allow, deny] }).to_string();
            let policy =
                Policy::parse(text.as_bytes(), PolicyOwner::Bucket("b")).expect("is valid");
            for dialect in [Dialect::S3, Dialect::TakenOver, Dialect::Minio] {
                for key in ["k", "x", "x/", "x/k", "x/l", "xy/k", "y/x/l"] {
                    let allowed = ["x", "y"].map(|referer| {
                        let mut facts = ConditionValues::default();
                        facts.set_text(Name::Referer, referer);
                        let request = AccessRequest {
                            caller: &Caller::Anonymous,
                            action: Action::GetObject,
                            resource: Resource::Object("b", key),
                            facts: &facts,
                        };
                        decide_part([&policy], &request, None, dialect) == Verdict::Allowed
                    });
                    for prefix in (0..=key.len()).map(|length| &key[..length]) {
                        let permission = policy.anonymous_access("b", prefix, dialect).permission();
                        let is_right = match permission {
                            "private" => allowed == [false; 2],
                            "download" => allowed == [true; 2],
                            other => other == "custom",
                        };
                        assert!(
                            is_right,
                            "{permission} for {prefix:?}, {key}, {dialect:?}: {text}"
                        );
                    }
                }
            }
        }
    }
}
