//! Merges another server's IAM export into this deployment. Each item succeeds or fails on its own,
//! and the response lists the failures with their reasons.
//!
//! Invariant: a failed item, which may have contained a denial, never widens a user's permissions.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::pin::pin;

use basalt_encoding::admin::error::{AdminError, Reason};
use basalt_encoding::secret::Secret;
use basalt_iam::identity::{AccessKey, DirectoryEntry, Group, User};
use basalt_iam::policy::Json;
use basalt_iam::providers::FederatedUser;
use basalt_iam::providers::ldap::Dn;
use futures_util::{StreamExt, stream};
use serde_json::{Value, json};

use super::{Documents, GroupEntry, KeyEntry, Mapping, UserEntry};
use crate::calls::iam::policies::{self, mapping, no_such_policy};
use crate::calls::iam::service_accounts::ldap::still_known;
use crate::calls::iam::service_accounts::{
    check_no_escalation, no_such_parent, parse_key_expiration, policy,
};
use crate::calls::iam::users::{self, check_access_key, check_secret, no_such_user};
use crate::calls::iam::{Context, Error, Result, check_name, groups, status};

/// Drives flush what comes at the same time together.
const ITEMS_AT_ONCE: usize = 64;

/// A policy that denies everything. It stands for policies and groups whose names cannot be here.
const NOT_IMPORTED: &str = "not-imported";

/// The outcome of each item, grouped by madmin's names for the item kinds.
#[derive(Debug, Default)]
struct IamImportReport {
    added: ItemLists,
    skipped: ItemLists,
    failed: ItemLists,
}

/// A JSON object of lists. The items are kept as text, because a [`Value`] takes ten times the memory.
#[derive(Debug, Default)]
struct ItemLists(BTreeMap<&'static str, String>);

impl ItemLists {
    fn push(&mut self, kind: &'static str, item: &Value) {
        let list = self.0.entry(kind).and_modify(|list| list.push(',')).or_default();
        list.push_str(&item.to_string());
    }
}

impl fmt::Display for ItemLists {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("{")?;
        for (index, (kind, list)) in self.0.iter().enumerate() {
            write!(f, r#"{}"{kind}":[{list}]"#, if index == 0 { "" } else { "," })?;
        }
        f.write_str("}")
    }
}

impl IamImportReport {
    /// A store error ends the import, which the caller can repeat.
    fn note(
        &mut self,
        kind: &'static str,
        name: &str,
        item: Value,
        done: Result<()>,
    ) -> Result<()> {
        match done {
            Ok(()) => self.added.push(kind, &item),
            // The reason stands with the name: clients show that alone.
            Err(Error::Refused(refusal)) => {
                let failed = json!({ "name": format!("{name}: {refusal}") });
                self.failed.push(kind, &failed);
            }
            Err(error @ (Error::Failed(_) | Error::Aside(_))) => return Err(error),
        }
        Ok(())
    }
}

/// Everything that the archive contains about one user.
#[derive(Default)]
struct ImportedUser<'a> {
    entry: Option<&'a UserEntry>,
    groups: Vec<&'a str>,
    policies: Option<Vec<String>>,
    lacks_group: bool,
}

/// Answers what was done.
pub(crate) async fn read(context: &Context<'_>, archive: Vec<u8>) -> Result<String> {
    let documents = context.spawn_blocking(move || Documents::read(&archive)).await??;
    let mut report = IamImportReport::default();
    for (kind, omitted) in
        [("users", &documents.omitted_users), ("serviceAccounts", &documents.omitted_keys)]
    {
        for (name, reason) in omitted {
            let text = format!("{name}: The export omitted it ({reason}). Create it again.");
            report.failed.push(kind, &json!({ "name": text }));
        }
    }
    for (name, document) in &documents.policies {
        let put = put_policy(context, name, document).await;
        report.note("policies", name, name.as_str().into(), put)?;
    }
    let known = policies::names(context).await?;
    let mut held = |kind, name: &str, mapping: &Mapping| {
        let (mut names, unknown): (Vec<String>, Vec<String>) =
            mapping.names().map(str::to_owned).partition(|name| known.contains(name));
        if unknown.is_empty() {
            return report.note(kind, name, json!({ name: &names }), Ok(())).map(|()| Some(names));
        }
        // Any other stood for nothing there either.
        if unknown.iter().any(|name| documents.policies.contains_key(name)) {
            names.push(NOT_IMPORTED.to_owned());
        }
        let message =
            format!("The policies {unknown:?} do not exist; attaching only {names:?}.").into();
        report.note(
            kind,
            name,
            Value::Null,
            Err(AdminError { message, ..no_such_policy() }.into()),
        )?;
        Ok(Some(names).filter(|names| !names.is_empty()))
    };
    let mut of_groups = BTreeMap::new();
    for (name, mapping) in &documents.of_groups {
        of_groups.insert(name.as_str(), held("groupPolicies", name, mapping)?);
    }
    let mut people: BTreeMap<&str, ImportedUser<'_>> = BTreeMap::new();
    for (name, mapping) in &documents.of_users {
        people.entry(name).or_default().policies = held("userPolicies", name, mapping)?;
    }
    let mut of_directory = Vec::new();
    for (name, mapping) in documents.of_others.iter().filter(|(name, _)| Dn::parse(name).is_some())
    {
        let policies = held("stsPolicies", name, mapping)?;
        of_directory.extend(policies.map(|policies| (name.as_str(), false, policies)));
    }
    for (name, entry) in &documents.users {
        people.entry(name).or_default().entry = Some(entry);
    }
    for (name, group) in &documents.groups {
        let put = put_group(context, name, group, of_groups.remove(name.as_str()).flatten()).await;
        if put.is_err() {
            policies::put_placeholder(context, NOT_IMPORTED, true).await?;
        }
        for member in group.members.iter().flatten() {
            let person = people.entry(member).or_default();
            person.groups.extend(put.is_ok().then_some(name.as_str()));
            person.lacks_group |= put.is_err();
        }
        report.note("groups", name, name.as_str().into(), put)?;
    }
    let put = people
        .iter()
        .map(|(name, person)| async { (*name, put_person(context, name, person).await) });
    let mut done = pin!(stream::iter(put).buffered(ITEMS_AT_ONCE));
    while let Some((name, put)) = done.next().await {
        report.note("users", name, name.into(), put)?;
    }
    // Of groups that are not in the archive themselves.
    let groups = of_groups.into_iter().filter_map(|(name, held)| Some((name, true, held?)));
    for (name, is_group, policies) in of_directory.into_iter().chain(groups) {
        put_entry(context, name, is_group, policies).await?;
    }
    let mut good = Vec::with_capacity(documents.keys.len());
    for (name, entry) in &documents.keys {
        match parse_key_expiration(entry.expiration.as_deref()) {
            Ok(Some(expires_ms)) if expires_ms <= context.now_ms => {
                report.skipped.push("serviceAccounts", &name.as_str().into());
            }
            // Root has its user's name here, and it would be root's.
            _ if context.identities.is_root(&entry.parent)
                && documents.users.contains_key(&entry.parent) =>
            {
                report.note(
                    "serviceAccounts",
                    name,
                    name.as_str().into(),
                    Err(Reason::Reserved.into()),
                )?;
            }
            expires => good.push((name, entry, expires)),
        }
    }
    let put = good.into_iter().map(|(name, entry, expires)| async move {
        (name.as_str(), put_key(context, name, entry, expires).await)
    });
    let mut done = pin!(stream::iter(put).buffered(ITEMS_AT_ONCE));
    while let Some((name, put)) = done.next().await {
        report.note("serviceAccounts", name, name.into(), put)?;
    }
    let others = documents.of_others.iter().filter(|(name, _)| Dn::parse(name).is_none());
    for (name, mapping) in others {
        report.skipped.push("stsPolicies", &json!({ name: [&mapping.policy] }));
    }
    forget_vanished(context, &documents, &known).await?;
    context.publish().await?;
    let IamImportReport { added, skipped, failed } = report;
    Ok(format!(r#"{{"added":{added},"failed":{failed},"removed":{{}},"skipped":{skipped}}}"#))
}

async fn put_policy(context: &Context<'_>, name: &str, document: &Json) -> Result<()> {
    let mut refusal = match policies::put(context, name, document.clone()).await {
        Err(Error::Refused(refusal)) => refusal,
        outcome => return outcome,
    };
    let may_deny = document.to_string().to_ascii_lowercase().contains("deny");
    let (place, may_deny) = check_name(name).map_or((NOT_IMPORTED, true), |()| (name, may_deny));
    policies::put_placeholder(context, place, may_deny).await?;
    let does = if may_deny { "denies everything" } else { "allows nothing" };
    refusal.message = format!(
        "{} Its users and groups get a placeholder policy {place} that {does}, unless a policy of \
         that name already exists.",
        refusal.message
    )
    .into();
    Err(refusal.into())
}

/// Imports the policy mapping of an LDAP entry.
async fn put_entry(
    context: &Context<'_>,
    name: &str,
    is_group: bool,
    policies: Vec<String>,
) -> Result<()> {
    let Some(dn) = Dn::parse(name) else { return Ok(()) };
    let entry = DirectoryEntry { is_group, policies, updated_ms: context.now_ms };
    context.change(&dn.to_string(), |_| Ok(Some(entry.clone()))).await
}

async fn put_group(
    context: &Context<'_>,
    name: &str,
    entry: &GroupEntry,
    policies: Option<Vec<String>>,
) -> Result<()> {
    check_name(name)?;
    let enabled = status(&entry.status)?;
    let put = |before: Option<Group>| {
        let before = before.unwrap_or_default();
        let policies = policies.clone().unwrap_or(before.policies);
        Ok(Some(Group { enabled, policies, updated_ms: context.now_ms }))
    };
    context.change(name, put).await
}

async fn put_person(context: &Context<'_>, name: &str, person: &ImportedUser<'_>) -> Result<()> {
    if (context.is_reserved)(name) {
        return Err(Reason::Reserved.into());
    }
    if person.entry.is_some() {
        check_access_key(name)?;
        crate::calls::iam::users::check_no_access_key(context, name).await?;
    }
    let put = |before: Option<User>| {
        let mut user = match person.entry {
            Some(entry) => users::put(
                before,
                &entry.secret_key,
                &entry.status,
                context.now_ms,
                context.identities.new_birth(),
            )?,
            None => before.ok_or_else(no_such_user)?,
        };
        for group in &person.groups {
            if !user.groups.iter().any(|there| there == group) {
                user.groups.push((*group).to_owned());
            }
        }
        if let Some(policies) = &person.policies {
            user.policies.clone_from(policies);
        }
        if person.lacks_group && !user.policies.iter().any(|there| there == NOT_IMPORTED) {
            user.policies.push(NOT_IMPORTED.to_owned());
        }
        Ok(Some(user))
    };
    context.change(name, put).await?;
    let message = format!(
        "One of the user's groups was not imported. The user exists, but is denied everything by \
         the policy {NOT_IMPORTED}."
    );
    match person.lacks_group {
        true => Err(AdminError { reason: Reason::NameInvalid, message: message.into() }.into()),
        false => Ok(()),
    }
}

/// Whose the key is, where a directory knows that one.
async fn federated_user_of(
    context: &Context<'_>,
    entry: &KeyEntry,
) -> Result<Option<FederatedUser>> {
    let Some(claims) = entry.claims.as_ref().filter(|claims| !claims.ldap_user.is_empty()) else {
        return Ok(None);
    };
    if context.identities.providers().await?.ldap.is_none() {
        let remedy = "configure the parent user's LDAP directory, then import again";
        return Err(AdminError::because(Reason::DirectoryMissing, remedy).into());
    }
    still_known(context, &entry.parent, &claims.ldap_username).await.map(Some)
}

async fn put_key(
    context: &Context<'_>,
    name: &str,
    entry: &KeyEntry,
    expires_ms: Result<Option<u64>, AdminError>,
) -> Result<()> {
    let identities = context.identities;
    let federated_user = federated_user_of(context, entry).await?;
    let parent = federated_user
        .as_ref()
        .map_or(&entry.parent, |federated_user| &federated_user.name)
        .clone();
    let is_roots = federated_user.is_none() && identities.is_root(&parent);
    check_no_escalation(context.asking, &parent, is_roots)?;
    check_access_key(name)?;
    check_secret(&entry.secret_key)?;
    if (context.is_reserved)(name) || identities.read_even_if_locked::<User>(name).await?.is_some()
    {
        return Err(Reason::AccessKeyTaken.into());
    }
    let has_parent = async || {
        Ok::<_, Error>(
            is_roots
                || federated_user.is_some()
                || identities.read_even_if_locked::<User>(&entry.parent).await?.is_some(),
        )
    };
    if !has_parent().await? {
        return Err(no_such_parent(&entry.parent).into());
    }
    let key = AccessKey {
        parent,
        of_root: is_roots,
        secret: Secret::new(entry.secret_key.as_str()),
        enabled: status(&entry.status)?,
        policy: entry.session_policy.clone().map_or(Ok(None), policy)?,
        expires_ms: expires_ms?,
        name: entry.name.clone(),
        description: entry.description.clone(),
        created_ms: context.now_ms,
        federated_user: federated_user.clone(),
    };
    let put = |before: Option<AccessKey>| match before {
        Some(before) if before.parent != key.parent => Err(Reason::AccessKeyTaken.into()),
        _ => Ok(Some(key.clone())),
    };
    context.change(name, put).await?;
    // It may have been removed meanwhile.
    if !has_parent().await? {
        context.change::<AccessKey>(name, |_| Ok(None)).await?;
        return Err(no_such_parent(&entry.parent).into());
    }
    Ok(())
}

/// Drops references to records that were removed concurrently: see [`crate::calls::iam`].
async fn forget_vanished(
    context: &Context<'_>,
    documents: &Documents,
    known: &BTreeSet<String>,
) -> Result<()> {
    let there = policies::names(context).await?;
    for policy in known.difference(&there) {
        mapping::forget(context, policy).await?;
    }
    for (name, group) in &documents.groups {
        if check_name(name).is_ok() && context.identities.read::<Group>(name).await?.is_none() {
            let members = group.members.as_deref().unwrap_or_default();
            groups::remove_members(context, name, members).await?;
        }
    }
    Ok(())
}
