//! Admin calls for the named policies that users and groups refer to. [`mapping`] attaches them,
//! and [`entities`] lists the attachments.

pub(crate) mod entities;
pub(crate) mod mapping;

use std::collections::{BTreeMap, BTreeSet};

use basalt_encoding::admin::error::{AdminError, Reason};
use basalt_encoding::date::iso;
use basalt_iam::identity::NamedPolicy;
use basalt_iam::policy::normalize_policy;
use basalt_iam::policy::{
    BUILTIN, DENIAL, Json, POLICY_BYTES_MAX, Policy, PolicyOwner, check_cost,
};
use serde::Serialize;

use super::{Context, Result, check_name};
use crate::calls::listing::JsonItems;

/// Validates an identity policy and returns it in the form that is stored and reported.
pub(crate) fn validate_identity_policy(document: Json) -> Result<Json, AdminError> {
    let invalid = |reason: String| AdminError {
        reason: Reason::PolicyMalformed,
        message: format!("The policy is not valid: {reason}.").into(),
    };
    // The length comes first: it bounds the work of the other checks.
    let stored = normalize_policy(document.clone());
    let length = stored.to_string().len();
    if length > POLICY_BYTES_MAX {
        return Err(invalid(format!("it has {length} bytes; {POLICY_BYTES_MAX} are allowed")));
    }
    Policy::of_json(&document, PolicyOwner::User).map_err(|flaw| invalid(flaw.reason))?;
    check_cost(&document).map_err(invalid)?;
    Ok(stored)
}

/// The response is empty, unless it has a warning.
pub(super) async fn add(context: &Context<'_>, body: &[u8]) -> Result<String> {
    let name = context.parameters.one("name");
    if name.contains(',') {
        return Err(Reason::PolicyNameInvalid.into());
    }
    let invalid = |reason| AdminError { reason: Reason::PolicyMalformed, message: reason };
    let document = Json::parse_saved(body).map_err(|reason| invalid(reason.into()))?;
    let has_version = |(name, value): &(String, Json)| {
        name == "Version" && !matches!(value, Json::Text(version) if version.is_empty())
    };
    if !matches!(&document, Json::Object(members) if members.iter().any(has_version)) {
        return Err(invalid("The policy must contain a valid version string".into()).into());
    }
    let policy = Policy::of_json(&document, PolicyOwner::User).map_err(|flaw| {
        let reason = flaw.with_line(&document, body).reason;
        invalid(format!("The policy is not valid: {reason}.").into())
    })?;
    put(context, name, document).await?;
    context.publish().await?;
    let response = |warning| serde_json::json!({ "warning": warning }).to_string();
    Ok(policy.bucket_pattern_warning().map(response).unwrap_or_default())
}

/// Stores a named policy. A document equal to the built-in policy of that name is treated as the
/// built-in.
pub(super) async fn put(context: &Context<'_>, name: &str, document: Json) -> Result<()> {
    check_name(name)?;
    let document = validate_identity_policy(document)?.to_string();
    let parse = |text: &str| Policy::parse(text.as_bytes(), PolicyOwner::User);
    if BUILTIN.iter().any(|(there, text)| *there == name && parse(text) == parse(&document)) {
        return context.change::<NamedPolicy>(name, |_| Ok(None)).await;
    }
    let put = |before: Option<NamedPolicy>| {
        let (document, updated_ms) = (document.clone(), context.now_ms);
        let created_ms = before.map_or(updated_ms, |policy| policy.created_ms);
        Ok(Some(NamedPolicy { document, created_ms, updated_ms }))
    };
    context.change(name, put).await?;
    if let Some(warning) = parse(&document).ok().and_then(|it| it.bucket_pattern_warning()) {
        tracing::warn!(policy = name, "a stored policy allows more than it would in S3: {warning}");
    }
    Ok(())
}

/// Stores a placeholder for a policy that cannot be imported, unless a real policy has that name.
/// The placeholder allows nothing, and denies everything if the original `may_deny` something.
pub(super) async fn put_placeholder(
    context: &Context<'_>,
    name: &str,
    may_deny: bool,
) -> Result<()> {
    const NOTHING: &str = r#"{"Version":"2012-10-17","Statement":[]}"#;
    let document = if may_deny { DENIAL } else { NOTHING }.to_owned();
    let kept = NamedPolicy { document, created_ms: context.now_ms, updated_ms: context.now_ms };
    let put = |before: Option<NamedPolicy>| {
        Ok(before.filter(|before| before.document != NOTHING).or_else(|| Some(kept.clone())))
    };
    context.change(name, put).await
}

/// Removes a policy. A built-in policy reverts to its default.
pub(super) async fn remove(context: &Context<'_>) -> Result<()> {
    let name = context.parameters.one("name");
    if check_name(name).is_err() {
        return Err(no_such_policy().into());
    }
    if !mapping::holders(context, name).await?.is_empty() {
        return Err(Reason::PolicyInUse.into());
    }
    context.change::<NamedPolicy>(name, |_| Ok(None)).await?;
    // A concurrent attachment would apply to the next policy of this name.
    if find(context, name).await?.is_none() {
        mapping::forget(context, name).await?;
    }
    context.publish().await
}

/// Returns a policy; with `v=2`, together with its name and dates.
pub(super) async fn info(context: &Context<'_>) -> Result<String> {
    #[derive(Serialize)]
    #[serde(rename_all = "PascalCase")]
    struct PolicyInfo<'a> {
        policy_name: &'a str,
        policy: Json,
        #[serde(skip_serializing_if = "Option::is_none")]
        create_date: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        update_date: Option<String>,
    }
    let name = context.parameters.one("name");
    if name.contains(',') {
        return Err(Reason::OnePolicy.into());
    }
    let kept = find(context, name).await?.ok_or_else(no_such_policy)?;
    let policy = read(&kept.document);
    let date = |ms: u64| (ms > 0).then(|| iso(ms));
    let (create_date, update_date) = (date(kept.created_ms), date(kept.updated_ms));
    Ok(match context.parameters.one("v") {
        "" => indented(&policy),
        "2" => indented(&PolicyInfo { policy_name: name, policy, create_date, update_date }),
        _ => {
            return Err(AdminError::because(
                Reason::InvalidArgument,
                "the parameter v must be 2 or absent",
            )
            .into());
        }
    })
}

/// All policy documents, as a JSON object in name order.
pub(super) async fn list(context: &Context<'_>) -> Result<String> {
    let mut builtin: BTreeMap<&str, &str> = BUILTIN.iter().copied().collect();
    let mut stored = context.identities.records::<NamedPolicy>().await?;
    let mut all = JsonItems::default();
    while let Some((name, policy)) = stored.next().await? {
        builtin.remove(name.as_str());
        while let Some(earlier) = builtin.first_entry().filter(|first| *first.key() < name.as_str())
        {
            let (name, document) = earlier.remove_entry();
            all.insert(name, &read(document), context.memory)?;
        }
        all.insert(&name, &read(&policy.document), context.memory)?;
    }
    for (name, document) in builtin {
        all.insert(name, &read(document), context.memory)?;
    }
    Ok(all.into_object())
}

/// The names of all stored and built-in policies.
pub(super) async fn names(context: &Context<'_>) -> Result<BTreeSet<String>> {
    let stored = context.identities.records::<NamedPolicy>().await?.names(|_| true).await?;
    Ok(BUILTIN.iter().map(|(name, _)| (*name).to_owned()).chain(stored).collect())
}

/// The stored or built-in policy of that name.
pub(super) async fn find(context: &Context<'_>, name: &str) -> Result<Option<NamedPolicy>> {
    if check_name(name).is_err() {
        return Ok(None);
    }
    let kept = context.identities.read::<NamedPolicy>(name).await?;
    let builtin = || {
        let (_, document) = BUILTIN.iter().find(|(there, _)| *there == name)?;
        Some(NamedPolicy { document: (*document).to_owned(), ..NamedPolicy::default() })
    };
    Ok(kept.or_else(builtin))
}

pub(super) fn no_such_policy() -> AdminError {
    AdminError::because(Reason::NoSuchPolicy, "Specified canned policy does not exist")
}

/// Parses a stored document, which was validated when it was written.
pub(super) fn read(document: &str) -> Json {
    Json::parse(document.as_bytes()).unwrap_or(Json::Null)
}

/// Pretty-printed JSON, because `mc` shows it as it is.
pub(super) fn indented(value: &impl Serialize) -> String {
    serde_json::to_string_pretty(value).expect("names are texts")
}
