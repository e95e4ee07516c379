//! Admin calls for groups. Membership is stored in the user records.

use basalt_admin_types::identities::GroupInfo;
use basalt_encoding::admin::error::{AdminError, Reason};
use basalt_encoding::date::iso;
use basalt_iam::identity::{Group, IdentityUpdateError, User};
use basalt_iam::policy::Action;
use serde::Deserialize;

use super::users::{self, no_such_user};
use super::{Context, Result, check_name, parse, status, status_text};
use crate::calls::listing::{JsonItems, json};

#[derive(Deserialize)]
struct UpdateMembersRequest {
    #[serde(default)]
    group: String,
    /// `null` too.
    members: Option<Vec<String>>,
    #[serde(default, rename = "isRemove")]
    removes: bool,
}

/// Adds or removes members. A removal without members deletes the group, which must be empty.
pub(super) async fn update_members(context: &Context<'_>, body: &[u8]) -> Result<()> {
    let UpdateMembersRequest { group, members, removes } = parse(body)?;
    let members = members.unwrap_or_default();
    // MinIO has one permission for both. Here the permission to remove allows only removing.
    let needed = match removes {
        false => &[Action::AddUserToGroup][..],
        true => &[Action::RemoveUserFromGroup, Action::AddUserToGroup],
    };
    context.asking.check(needed)?;
    for member in &members {
        if (context.is_reserved)(member) {
            return Err(Reason::NotAllowed.into());
        }
        users::find(context, member).await?;
    }
    match (removes, members.is_empty()) {
        (false, _) => add_members(context, &group, &members).await?,
        (true, false) => {
            find(context, &group).await?;
            remove_members(context, &group, &members).await?;
        }
        (true, true) => remove(context, &group).await?,
    }
    context.publish().await
}

async fn add_members(context: &Context<'_>, group: &str, members: &[String]) -> Result<()> {
    check_name(group)?;
    create_or_touch(context, group).await?;
    for member in members {
        let join = |before: Option<User>| {
            let mut user = before.ok_or_else(no_such_user)?;
            if !user.groups.iter().any(|there| there == group) {
                user.groups.push(group.to_owned());
            }
            Ok(Some(user))
        };
        context.change(member, join).await?;
    }
    // A concurrent call may have found the group empty and removed it.
    if context.identities.read::<Group>(group).await?.is_none() {
        remove_members(context, group, members).await?;
        return Err(no_such_group().into());
    }
    Ok(())
}

/// Creates the group, or updates its time. If a concurrent call does so first, that suffices, so
/// calls that add different members do not retry against each other.
async fn create_or_touch(context: &Context<'_>, group: &str) -> Result<()> {
    let mut is_retry = false;
    let touch = |before: Option<Group>| {
        if std::mem::replace(&mut is_retry, true) && before.is_some() {
            return Err(());
        }
        let new = || Group { enabled: true, ..Group::default() };
        Ok(Some(Group { updated_ms: context.now_ms, ..before.unwrap_or_else(new) }))
    };
    match context.identities.change(group, touch).await {
        Ok(()) | Err(IdentityUpdateError::Refused(())) => Ok(()),
        Err(IdentityUpdateError::Failed(error)) => Err(error.into()),
    }
}

pub(super) async fn remove_members(
    context: &Context<'_>,
    group: &str,
    members: &[String],
) -> Result<()> {
    for member in members {
        let leave = |before: Option<User>| {
            Ok(before.map(|mut user| {
                user.groups.retain(|there| there != group);
                user
            }))
        };
        context.change(member, leave).await?;
    }
    Ok(())
}

async fn remove(context: &Context<'_>, group: &str) -> Result<()> {
    find(context, group).await?;
    if !members_of(context, group).await?.is_empty() {
        let what = "Specified group is not empty - cannot remove it";
        return Err(AdminError::because(Reason::GroupNotEmpty, what).into());
    }
    context.change::<Group>(group, |_| Ok(None)).await?;
    // A user who joined concurrently would be a member of the next group of this name.
    let late = members_of(context, group).await?;
    remove_members(context, group, &late).await
}

pub(super) async fn set_status(context: &Context<'_>) -> Result<()> {
    let enabled = status(context.parameters.one("status"))?;
    let set = |before: Option<Group>| {
        let group = before.ok_or_else(no_such_group)?;
        Ok(Some(Group { enabled, updated_ms: context.now_ms, ..group }))
    };
    context.change(context.parameters.one("group"), set).await?;
    context.publish().await
}

pub(super) async fn info(context: &Context<'_>) -> Result<String> {
    let name = context.parameters.one("group");
    let group = find(context, name).await?;
    let members = members_of(context, name).await?;
    members.iter().try_for_each(|member| context.memory.add_entry(member.len()))?;
    Ok(json(&GroupInfo {
        name: name.to_owned(),
        status: status_text(group.enabled).to_owned(),
        members,
        policy: group.policies.join(","),
        updated_at: iso(group.updated_ms),
    }))
}

pub(super) async fn list(context: &Context<'_>) -> Result<String> {
    let (mut groups, mut all) =
        (context.identities.records::<Group>().await?, JsonItems::default());
    while let Some((name, _)) = groups.next().await? {
        all.push(&name, context.memory)?;
    }
    Ok(all.into_list())
}

pub(super) async fn find(context: &Context<'_>, name: &str) -> Result<Group> {
    let group = match check_name(name) {
        Ok(()) => context.identities.read::<Group>(name).await?,
        Err(_) => None,
    };
    group.ok_or_else(|| no_such_group().into())
}

async fn members_of(context: &Context<'_>, group: &str) -> Result<Vec<String>> {
    let users = context.identities.records().await?.containing(&[group]);
    let is_in = |user: &User| user.groups.iter().any(|there| there == group);
    Ok(users.names(is_in).await?)
}

pub(super) fn no_such_group() -> AdminError {
    AdminError::because(Reason::NoSuchGroup, "Specified group does not exist")
}
