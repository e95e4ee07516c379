//! Policy attachments of LDAP users and groups (`mc idp ldap policy`). They are stored by
//! distinguished name, spelled as the directory spells it.

use basalt_encoding::admin::call::Parameters;
use basalt_encoding::admin::error::{AdminError, Reason};
use basalt_iam::identity::{DirectoryEntry, Group, User};
use basalt_iam::providers::ldap::{Dn, Entry};

use super::groups::no_such_group;
use super::policies::entities::report_on;
use super::policies::mapping::{Holder, Wanted, attach_to, detach_from};
use super::users::no_such_user;
use super::{Context, Result, parse};

/// Names of records are not longer than those of objects.
const DN_BYTES_MAX: usize = 900;

pub(super) async fn attach(context: &Context<'_>, body: &[u8]) -> Result<String> {
    let (holder, policies) = parse::<Wanted>(body)?.read()?;
    let found = find(context, &holder).await?;
    let found = found.ok_or_else(|| missing(&holder))?;
    attach_to(context, &found, &policies).await
}

/// Detaches policies. An entry that has left the directory can still be specified by its
/// distinguished name.
pub(super) async fn detach(context: &Context<'_>, body: &[u8]) -> Result<String> {
    let (holder, policies) = parse::<Wanted>(body)?.read()?;
    let found = match find(context, &holder).await? {
        Some(found) => found,
        None => as_written(&holder).ok_or_else(|| missing(&holder))?,
    };
    detach_from(context, &found, &policies).await
}

fn as_written(holder: &Holder) -> Option<Holder> {
    let (name, is_group) = named(holder);
    Some(Holder::Entry { dn: Dn::parse(name)?.to_string(), is_group })
}

/// The entry that is meant, as the directory knows it.
async fn find(context: &Context<'_>, holder: &Holder) -> Result<Option<Holder>> {
    let providers = context.identities.providers().await?;
    let directory = providers.ldap.as_ref().ok_or(Reason::DirectoryMissing)?;
    let (name, is_group) = named(holder);
    let entry = if is_group { Entry::Group } else { Entry::User };
    let found = context.directories.find(directory, entry, name).await;
    let unanswered = |error| AdminError::because(Reason::DirectoryUnanswered, error);
    match found.map_err(unanswered)? {
        Some(dn) if dn.len() > DN_BYTES_MAX => {
            let what = format!("a distinguished name must have at most {DN_BYTES_MAX} bytes");
            Err(AdminError::because(Reason::InvalidArgument, what).into())
        }
        found => Ok(found.map(|dn| Holder::Entry { dn, is_group })),
    }
}

fn named(holder: &Holder) -> (&str, bool) {
    match holder {
        Holder::User(name) => (name, false),
        Holder::Group(name) => (name, true),
        Holder::Entry { dn, is_group } => (dn, *is_group),
    }
}

fn missing(holder: &Holder) -> AdminError {
    if named(holder).1 { no_such_group() } else { no_such_user() }
}

/// Lists policy attachments. Names match as given or as the directory would spell them.
pub(super) async fn list_entities(context: &Context<'_>) -> Result<String> {
    let (mut users, mut groups) = (Vec::new(), Vec::new());
    for (dn, entry) in context.load(context.identities.records().await?).await? {
        let DirectoryEntry { is_group, policies, updated_ms } = entry;
        match is_group {
            true => groups.push((dn, Group { enabled: true, policies, updated_ms })),
            false => users.push((dn, User { policies, updated_ms, ..User::default() })),
        }
    }
    let asked = ["user", "group", "policy"].into_iter().flat_map(|name| {
        context.parameters.all(name).map(move |value| {
            let written = Dn::parse(value).map(|dn| dn.to_string());
            let value = written.filter(|_| name != "policy").unwrap_or_else(|| value.to_owned());
            (name.to_owned(), value)
        })
    });
    let asked = Parameters::new(asked.collect::<Vec<_>>());
    Ok(report_on(context, &asked, &users, &groups))
}
