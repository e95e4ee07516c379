//! Finds identity policies that allow actions on a bucket only because `bucket/*` also covers it, as in MinIO.

use super::document::{Effect, Statement};
use super::pattern::Pattern;
use super::{Action, ConditionValues, Policy, Scope};

/// The actions that a warning names first.
const MOST_DANGEROUS: [Action; 2] = [Action::DeleteBucket, Action::PutBucketPolicy];
const ACTIONS_NAMED: usize = 2;

impl Policy {
    /// A sentence for the author of a policy that would allow less under S3's rule.
    pub fn bucket_pattern_warning(&self) -> Option<String> {
        let allowing = || self.statements.iter().filter(|it| it.effect == Effect::Allow);
        let mut found = Vec::new();
        for statement in allowing().filter(|it| it.is_read_as_by_minio && !it.not_resources) {
            for pattern in statement.resources.iter().filter(|it| it.is_all_objects_of_bucket()) {
                let bucket = pattern.before_slash();
                // A statement with a further condition does not allow the same requests.
                let is_as_wide = |it: &Statement| {
                    it.conditions.iter().all(|condition| statement.conditions.contains(condition))
                };
                let naming = allowing().filter(|it| is_as_wide(it) && names(it, &bucket));
                let naming = Vec::from_iter(naming);
                let is_affected = |action: &Action| {
                    action.scope() == Scope::Bucket
                        && !naming.iter().any(|it| it.actions.contains(action))
                };
                let mut actions =
                    Vec::from_iter(statement.actions.iter().copied().filter(is_affected));
                actions.sort_by_key(|action| !MOST_DANGEROUS.contains(action));
                found.extend((!actions.is_empty()).then_some((pattern, actions)));
            }
        }
        let (pattern, actions) =
            found.iter().min_by_key(|(_, actions)| !MOST_DANGEROUS.contains(&actions[0]))?;
        let named = Vec::from_iter(actions.iter().take(ACTIONS_NAMED).map(Action::to_string));
        let more = if actions.len() > ACTIONS_NAMED { " and more" } else { "" };
        Some(format!(
            "{} also covers the bucket itself, so this policy allows {}{more} on it, unless `compat \
             s3_bucket_resources` is on. Allow only actions on objects there, and name the bucket for the others.",
            pattern.written(),
            named.join(", "),
        ))
    }
}

/// Whether S3 would apply the statement to the buckets that `bucket` matches.
fn names(statement: &Statement, bucket: &Pattern) -> bool {
    let (name, facts) = (bucket.written(), ConditionValues::default());
    statement.resources.iter().any(|it| it == bucket || it.matches(&name, &facts))
        != statement.not_resources
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::policy::{
        AccessRequest, Caller, Dialect, PolicyOwner, Resource, Rules, Verdict, decide_part,
    };

    fn policy(statements: &[(&str, &str, &[&str])]) -> Policy {
        let statements = statements.iter().map(|(effect, action, resources)| {
            let resources = Vec::from_iter(resources.iter().map(|it| format!("arn:aws:s3:::{it}")));
            json!({ "Effect": effect, "Action": action, "Resource": resources })
        });
        let document = json!({ "Version": "2012-10-17", "Statement": Vec::from_iter(statements) });
        Policy::parse(document.to_string().as_bytes(), PolicyOwner::User).unwrap()
    }

    #[test]
    fn a_warning_names_the_pattern_and_the_most_dangerous_actions() {
        let both =
            policy(&[("Allow", "s3:ListBucket", &["a/*"]), ("Allow", "s3:*", &["b", "c/*"])]);
        let warning = both.bucket_pattern_warning().unwrap();
        assert!(warning.starts_with("c/* also covers"), "{warning}");
        assert!(warning.contains("s3:DeleteBucket, s3:PutBucketPolicy and more"), "{warning}");
    }

    #[test]
    fn a_policy_that_means_the_same_in_s3_gets_no_warning() {
        for (effect, action, resources) in [
            ("Allow", "s3:*", &["b", "b/*"][..]),
            ("Allow", "s3:*", &["${aws:username}", "${aws:username}/*"]),
            ("Allow", "s3:*", &["*", "b/*"]),
            ("Allow", "s3:*", &["b*"]),
            ("Allow", "s3:*", &["b/home/*"]),
            ("Allow", "s3:GetObject", &["b/*"]),
            ("Deny", "s3:*", &["b/*"]),
        ] {
            let policy = policy(&[(effect, action, resources)]);
            assert_eq!(policy.bucket_pattern_warning(), None, "{action} {resources:?}");
        }
    }

    #[test]
    fn a_condition_on_the_bucket_alone_gets_a_warning() {
        let warns = |on_objects| {
            let from = json!({ "IpAddress": { "aws:SourceIp": "10.0.0.0/8" } });
            let statement = |resource, is_conditional| {
                let mut statement =
                    json!({ "Effect": "Allow", "Action": "s3:*", "Resource": resource });
                if is_conditional {
                    statement["Condition"] = from.clone();
                }
                statement
            };
            let statements =
                [statement("arn:aws:s3:::b", true), statement("arn:aws:s3:::b/*", on_objects)];
            let document = json!({ "Version": "2012-10-17", "Statement": statements }).to_string();
            Policy::parse(document.as_bytes(), PolicyOwner::User).unwrap().bucket_pattern_warning()
        };
        assert!(warns(false).is_some() && warns(true).is_none());
    }

    #[test]
    fn the_setting_narrows_what_is_allowed_and_keeps_denials() {
        let (caller, facts) = (&Caller::User("u".to_owned()), &ConditionValues::default());
        let (action, resource) = (Action::DeleteBucket, Resource::Bucket("b"));
        for dialect in [Dialect::S3, Dialect::TakenOver, Dialect::Minio] {
            let verdicts = |policy: Policy| {
                [false, true].map(|has_s3_bucket_resources| {
                    let request = AccessRequest { caller, action, resource, facts };
                    decide_part(
                        [&policy],
                        &request,
                        None,
                        Rules { dialect, has_s3_bucket_resources },
                    )
                })
            };
            let objects = verdicts(policy(&[("Allow", "s3:*", &["b/*"])]));
            assert_eq!(objects, [Verdict::Allowed, Verdict::Silent]);
            assert_eq!(
                verdicts(policy(&[("Allow", "s3:*", &["b", "b/*"])])),
                [Verdict::Allowed; 2]
            );
            let denied = policy(&[("Allow", "s3:*", &["*"]), ("Deny", "s3:*", &["b/*"])]);
            assert_eq!(verdicts(denied), [Verdict::Denied; 2]);
        }
    }
}
