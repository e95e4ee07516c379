//! Finds the parts of a policy that decide differently than in MinIO even under
//! [`super::Dialect::Minio`], so that a takeover can name them.

use std::collections::BTreeSet;

use super::condition::Condition;
use super::document::{Effect, Statement};
use super::{Action, Json, Key, Name, Policy, PolicyError, PolicyOwner, Scope};

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum MinioDifference {
    /// MinIO takes `aws:SourceIp` from the headers of any sender.
    SourceAddress,
    /// MinIO lets `*` or NotAction on all S3 resources allow admin actions.
    Administration,
    /// MinIO ignores an object's stored tags for most requests, copies among them.
    StoredTags,
    /// Says what MinIO does with an element of the policy.
    Element(String),
}

pub fn minio_differences(
    text: &[u8],
    owner: PolicyOwner<'_>,
) -> Result<BTreeSet<MinioDifference>, PolicyError> {
    let text = &super::without_empty_lists(text)[..];
    let policy = Policy::examine(text, owner)?;
    let mut found = BTreeSet::new();
    found.extend(policy.uses_source_address().then_some(MinioDifference::SourceAddress));
    for statement in &policy.statements {
        found.extend(loses_administration(statement).then_some(MinioDifference::Administration));
        found.extend(may_refuse_by_tags(statement).then_some(MinioDifference::StoredTags));
        found.extend(
            by_release(statement).map(|remark| MinioDifference::Element(remark.to_owned())),
        );
    }
    let document = Json::parse(text)?;
    let statements = members(&document).iter().filter(|(name, _)| name == "Statement");
    for (name, value) in statements.flat_map(|(_, list)| list.items()).flat_map(members) {
        let remarks = match name.as_str() {
            "Resource" | "NotResource" => {
                texts(value).flat_map(|one| of_pattern(one, true)).collect()
            }
            "Condition" => of_conditions(value),
            _ => Vec::new(),
        };
        found.extend(remarks.into_iter().map(MinioDifference::Element));
    }
    Ok(found)
}

fn loses_administration(statement: &Statement) -> bool {
    let mut lost = statement.minio_actions.difference(&statement.actions);
    statement.effect == Effect::Allow && lost.any(|action| action.scope() == Scope::Administration)
}

/// What older releases made of a bucket policy's statement. The drives do not record the release.
fn by_release(statement: &Statement) -> Option<&'static str> {
    let implies_get = statement.minio_actions.contains(&Action::GetObject)
        && !statement.actions.contains(&Action::GetObject)
        && !statement.not_actions;
    match statement.principals {
        Some(_) if statement.not_resources => {
            Some("a statement with NotResource has no effect in MinIO 2024.12")
        }
        Some(_) if implies_get => {
            Some("s3:GetObjectVersion does not stand for s3:GetObject in MinIO 2023.08")
        }
        _ => None,
    }
}

/// Whether the stored tags can refuse a request for which MinIO does not read them. An Allow that
/// requires a tag cannot, unless the request brings tags that MinIO takes for the stored ones.
fn may_refuse_by_tags(statement: &Statement) -> bool {
    let takes_tags = [Action::PutObject, Action::PutObjectTagging];
    let only_grants = statement.effect == Effect::Allow
        && statement.conditions.iter().any(Condition::requires_existing_tag)
        && !takes_tags.iter().any(|action| statement.minio_actions.contains(action));
    statement.uses(Key::is_existing_tag) && !only_grants
}

fn of_conditions(conditions: &Json) -> Vec<String> {
    let mut remarks = Vec::new();
    for (operator, keys) in members(conditions) {
        for (key, values) in members(keys) {
            let remark = match Key::parse(key) {
                Some(Key::Named(Name::CopySource)) => {
                    Some("MinIO compares s3:x-amz-copy-source as the client spelled it")
                }
                Some(Key::Named(Name::LocationConstraint)) => {
                    Some("MinIO never sets s3:LocationConstraint for a user")
                }
                Some(Key::Named(Name::EpochTime)) if operator.contains("Date") => {
                    Some("a date operator on aws:EpochTime never holds in MinIO")
                }
                _ if operator == "Bool"
                    && texts(values).any(|one| one != "true" && one != "false") =>
                {
                    Some("a Bool value that is not in lower case never holds in MinIO")
                }
                _ => None,
            };
            remarks.extend(remark.map(str::to_owned));
            remarks
                .extend(texts(values).flat_map(|one| of_pattern(one, operator.contains("Like"))));
        }
    }
    remarks
}

fn of_pattern(text: &str, has_wildcards: bool) -> Vec<String> {
    let variables = text.split("${").skip(1).filter_map(|rest| rest.split_once('}'));
    let mut remarks: Vec<String> = variables
        .filter(|(name, _)| !is_expanded_alike(name))
        .map(|(name, _)| format!("MinIO does not expand ${{{name}}} in the same way"))
        .collect();
    if has_wildcards && text.contains('?') {
        remarks.push("? matches one character, but one byte in later releases of MinIO".to_owned());
    }
    remarks
}

fn is_expanded_alike(name: &str) -> bool {
    let is_of_caller = |key: Key| key.is_written(name) && key != Key::Named(Name::PrincipalType);
    !name.starts_with("s3:")
        && name != "aws:PrincipalArn"
        && Key::parse(name).is_some_and(is_of_caller)
}

fn members(value: &Json) -> &[(String, Json)] {
    match value {
        Json::Object(members) => members,
        _ => &[],
    }
}

fn texts(value: &Json) -> impl Iterator<Item = &str> {
    value.items().iter().filter_map(|item| match item {
        Json::Text(text) => Some(text.as_str()),
        _ => None,
    })
}
