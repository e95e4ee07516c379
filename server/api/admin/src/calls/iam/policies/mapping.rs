//! Attaches and detaches the policies of local and LDAP users and groups.

use basalt_encoding::admin::error::{AdminError, Reason};
use basalt_encoding::date::iso;
use basalt_iam::identity::{DirectoryEntry, Group, User};
use serde::{Deserialize, Serialize};

use super::{find, no_such_policy};
use crate::calls::iam::groups::{self, no_such_group};
use crate::calls::iam::users::{self, no_such_user};
use crate::calls::iam::{Context, Result, parse};

/// An entity that policies are attached to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Holder {
    User(String),
    Group(String),
    /// An LDAP entry, by its distinguished name.
    Entry {
        dn: String,
        is_group: bool,
    },
}

#[derive(Deserialize)]
pub(crate) struct Wanted {
    policies: Option<Vec<String>>,
    #[serde(default)]
    user: String,
    #[serde(default)]
    group: String,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct AttachmentResponse {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    policies_attached: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    policies_detached: Vec<String>,
    updated_at: String,
}

impl Wanted {
    pub(crate) fn read(self) -> Result<(Holder, Vec<String>), AdminError> {
        let holder = match (self.user, self.group) {
            (user, group) if group.is_empty() && !user.is_empty() => Holder::User(user),
            (user, group) if user.is_empty() && !group.is_empty() => Holder::Group(group),
            _ => {
                let what = "specify exactly one of user and group";
                return Err(AdminError::because(Reason::InvalidArgument, what));
            }
        };
        match self.policies.filter(|policies| !policies.is_empty()) {
            Some(policies) => Ok((holder, policies)),
            None => Err(AdminError::because(Reason::InvalidArgument, "no policies were specified")),
        }
    }
}

/// Adds to `held` what it lacks; gives out what that is.
fn attached(held: &mut Vec<String>, wanted: &[String]) -> Result<Vec<String>, AdminError> {
    let mut new = Vec::new();
    for name in wanted {
        if !held.contains(name) {
            held.push(name.clone());
            new.push(name.clone());
        }
    }
    changed(new)
}

/// Takes from `held` what is there of it; gives out what that is.
fn detached(held: &mut Vec<String>, wanted: &[String]) -> Result<Vec<String>, AdminError> {
    let gone = held.iter().filter(|name| wanted.contains(name)).cloned().collect();
    held.retain(|name| !wanted.contains(name));
    changed(gone)
}

fn changed(names: Vec<String>) -> Result<Vec<String>, AdminError> {
    match names.is_empty() {
        false => Ok(names),
        true => {
            let what = "Specified policy update has no net effect";
            Err(AdminError::because(Reason::PolicyUnchanged, what))
        }
    }
}

pub(crate) async fn attach(context: &Context<'_>, body: &[u8]) -> Result<String> {
    let (holder, policies) = parse::<Wanted>(body)?.read()?;
    check(context, &holder).await?;
    attach_to(context, &holder, &policies).await
}

pub(crate) async fn attach_to(
    context: &Context<'_>,
    holder: &Holder,
    policies: &[String],
) -> Result<String> {
    check_all(context, policies).await?;
    let mut new = Vec::new();
    change(context, holder, |held| {
        new = attached(held, policies)?;
        Ok(())
    })
    .await?;
    undo_vanished(context, holder, &new).await?;
    context.publish().await?;
    Ok(changes_document(new, Vec::new(), context.now_ms))
}

pub(crate) async fn detach(context: &Context<'_>, body: &[u8]) -> Result<String> {
    let (holder, policies) = parse::<Wanted>(body)?.read()?;
    check(context, &holder).await?;
    detach_from(context, &holder, &policies).await
}

pub(crate) async fn detach_from(
    context: &Context<'_>,
    holder: &Holder,
    policies: &[String],
) -> Result<String> {
    let mut gone = Vec::new();
    change(context, holder, |held| {
        gone = detached(held, policies)?;
        Ok(())
    })
    .await?;
    context.publish().await?;
    Ok(changes_document(Vec::new(), gone, context.now_ms))
}

/// Puts a list of names, separated by commas, in the place of the policies that are there.
pub(crate) async fn set(context: &Context<'_>) -> Result<()> {
    let name = context.parameters.one("userOrGroup").to_owned();
    let holder = match context.parameters.one("isGroup") {
        "true" => Holder::Group(name),
        _ => Holder::User(name),
    };
    check(context, &holder).await?;
    let listed = context.parameters.one("policyName").split(',').map(str::trim);
    let mut policies: Vec<String> =
        listed.filter(|name| !name.is_empty()).map(str::to_owned).collect();
    policies.sort_unstable();
    policies.dedup();
    check_all(context, &policies).await?;
    change(context, &holder, |held| {
        held.clone_from(&policies);
        Ok(())
    })
    .await?;
    undo_vanished(context, &holder, &policies).await?;
    context.publish().await
}

/// The entities that a policy is attached to.
pub(crate) async fn holders(context: &Context<'_>, policy: &str) -> Result<Vec<Holder>> {
    let (identities, named) = (context.identities, &[policy]);
    let has = |policies: &[String]| policies.iter().any(|there| there == policy);
    let users = identities.records::<User>().await?.containing(named);
    let users = users.names(|user| has(&user.policies)).await?;
    let groups = identities.records::<Group>().await?.containing(named);
    let groups = groups.names(|group| has(&group.policies)).await?;
    let entries = identities.list_with::<DirectoryEntry>(named).await?;
    let entries = entries.into_iter().filter(|(_, entry)| has(&entry.policies));
    let holders = users.into_iter().map(Holder::User);
    let holders = holders.chain(groups.into_iter().map(Holder::Group));
    let of_directory = |(dn, entry): (String, DirectoryEntry)| {
        let is_group = entry.is_group;
        Holder::Entry { dn, is_group }
    };
    Ok(holders.chain(entries.map(of_directory)).collect())
}

/// Detaches a removed policy from all entities.
pub(crate) async fn forget(context: &Context<'_>, policy: &str) -> Result<()> {
    for holder in holders(context, policy).await? {
        take(context, &holder, &[policy.to_owned()]).await?;
    }
    Ok(())
}

async fn check(context: &Context<'_>, holder: &Holder) -> Result<()> {
    match holder {
        Holder::User(name) if (context.is_reserved)(name) => Err(Reason::NotAllowed.into()),
        Holder::User(name) => users::find(context, name).await.map(drop),
        Holder::Group(name) => match groups::find(context, name).await?.enabled {
            true => Ok(()),
            false => Err(AdminError::because(Reason::GroupDisabled, "enable it first").into()),
        },
        // The directory was asked.
        Holder::Entry { .. } => Ok(()),
    }
}

async fn check_all(context: &Context<'_>, policies: &[String]) -> Result<()> {
    for name in policies {
        find(context, name).await?.ok_or_else(no_such_policy)?;
    }
    Ok(())
}

/// Detaches policies that were removed while they were being attached.
async fn undo_vanished(context: &Context<'_>, holder: &Holder, policies: &[String]) -> Result<()> {
    match check_all(context, policies).await {
        Ok(()) => Ok(()),
        Err(error) => {
            take(context, holder, policies).await?;
            Err(error)
        }
    }
}

async fn take(context: &Context<'_>, holder: &Holder, policies: &[String]) -> Result<()> {
    let taken = change(context, holder, |held| {
        held.retain(|name| !policies.contains(name));
        Ok(())
    });
    taken.await
}

async fn change(
    context: &Context<'_>,
    holder: &Holder,
    mut change: impl FnMut(&mut Vec<String>) -> Result<(), AdminError>,
) -> Result<()> {
    let updated_ms = context.now_ms;
    match holder {
        Holder::User(name) => {
            let of_user = |before: Option<User>| {
                let mut user = before.ok_or_else(no_such_user)?;
                change(&mut user.policies)?;
                Ok(Some(User { updated_ms, ..user }))
            };
            context.change(name, of_user).await
        }
        Holder::Group(name) => {
            let of_group = |before: Option<Group>| {
                let mut group = before.ok_or_else(no_such_group)?;
                change(&mut group.policies)?;
                Ok(Some(Group { updated_ms, ..group }))
            };
            context.change(name, of_group).await
        }
        Holder::Entry { dn, is_group } => {
            let of_entry = |before: Option<DirectoryEntry>| {
                let mut policies = before.unwrap_or_default().policies;
                change(&mut policies)?;
                let entry = DirectoryEntry { is_group: *is_group, policies, updated_ms };
                Ok(Some(entry).filter(|entry| !entry.policies.is_empty()))
            };
            context.change(dn, of_entry).await
        }
    }
}

fn changes_document(
    policies_attached: Vec<String>,
    policies_detached: Vec<String>,
    now_ms: u64,
) -> String {
    let response =
        AttachmentResponse { policies_attached, policies_detached, updated_at: iso(now_ms) };
    serde_json::to_string(&response).expect("texts")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn only_changes_are_reported() {
        let mut held = names("a b");
        assert_eq!(attached(&mut held, &names("b c c")), Ok(names("c")));
        assert_eq!(held, names("a b c"));
        assert_eq!(detached(&mut held, &names("a x")), Ok(names("a")));
        assert_eq!(held, names("b c"));
        for outcome in [attached(&mut held, &names("b")), detached(&mut held, &names("x"))] {
            assert_eq!(outcome.expect_err("nothing changes").reason, Reason::PolicyUnchanged);
        }
        assert_eq!(held, names("b c"));
    }

    #[test]
    fn a_request_must_name_policies_and_exactly_one_user_or_group() {
        let read = |body: &str| parse::<Wanted>(body.as_bytes()).and_then(Wanted::read);
        let expected = (Holder::User("u".to_owned()), names("p"));
        assert_eq!(read(r#"{"policies": ["p"], "user": "u"}"#), Ok(expected));
        for body in [
            r#"{"policies": ["p"]}"#,
            r#"{"policies": ["p"], "user": "u", "group": "g"}"#,
            r#"{"policies": [], "user": "u"}"#,
            r#"{"user": "u"}"#,
            r#"{"policies": "p", "user": "u"}"#,
        ] {
            assert!(read(body).is_err(), "{body}");
        }
    }
}
