//! Exports all identities in the format that MinIO imports.

use basalt_iam::identity::{AccessKey, DirectoryEntry, Group, User};
use basalt_iam::providers::{FederatedUser, Source};
use basalt_wire::date::iso;

use super::{Claims, Documents, GroupEntry, KeyEntry, Mapping, UserEntry};
use crate::calls::iam::policies::{all_policy_documents, read};
use crate::calls::iam::{Context, Result, status_text};

/// Builds the zip file. Only root receives root's access keys, because their secrets grant root's
/// rights.
pub(crate) async fn write(context: &Context<'_>) -> Result<Vec<u8>> {
    let (identities, asking) = (context.identities, context.asking);
    let mut documents =
        Documents { policies: all_policy_documents(context).await?, ..Documents::default() };
    let mapping = |policies: &[String], updated_ms| {
        let (policy, updated_at) = (policies.join(","), iso(updated_ms));
        (!policies.is_empty()).then_some(Mapping { version: 1, policy, updated_at })
    };
    for (name, group) in identities.list::<Group>().await? {
        let (status, updated_at) = (status_text(group.enabled).to_owned(), iso(group.updated_ms));
        let entry = GroupEntry { version: 1, status, members: Some(Vec::new()), updated_at };
        let its = mapping(&group.policies, group.updated_ms);
        documents.of_groups.extend(its.map(|mapping| (name.clone(), mapping)));
        documents.groups.insert(name, entry);
    }
    for (name, user) in identities.list_decrypted::<User>().await? {
        for group in &user.groups {
            let members = documents.groups.get_mut(group).and_then(|group| group.members.as_mut());
            members.into_iter().for_each(|members| members.push(name.clone()));
        }
        let its = mapping(&user.policies, user.updated_ms);
        documents.of_users.extend(its.map(|mapping| (name.clone(), mapping)));
        let (secret_key, status) = (user.secret.reveal().to_owned(), status_text(user.enabled));
        documents.users.insert(name, UserEntry { secret_key, status: status.to_owned() });
    }
    for (dn, entry) in identities.list::<DirectoryEntry>().await? {
        let its = mapping(&entry.policies, entry.updated_ms);
        let of_its_kind =
            if entry.is_group { &mut documents.of_groups } else { &mut documents.of_others };
        of_its_kind.extend(its.map(|mapping| (dn, mapping)));
    }
    let (providers, mut without_directory) = (identities.providers().await?, 0);
    for (access_key, key) in identities.list_decrypted::<AccessKey>().await? {
        let is_roots = identities.is_root(&key.parent);
        if is_roots && (!asking.is_root || asking.is_bound) {
            continue;
        }
        let (groups, claims) = match key.guest {
            None => (None, None),
            // The archive has no place for the provider, with which such a key ends.
            Some(FederatedUser { source: Source::OpenId { .. }, .. }) => continue,
            Some(guest) if providers.checked_standing(&guest)?.is_none() => {
                without_directory += 1;
                continue;
            }
            Some(FederatedUser { name, source: Source::Ldap { user, groups, .. }, .. }) => {
                let (ldap_user, ldap_actual_user) = (name.clone(), name);
                (Some(groups), Some(Claims { ldap_user, ldap_actual_user, ldap_username: user }))
            }
        };
        // Those of a user whose name root has taken would come back as root's.
        if is_roots && !key.of_root && documents.users.contains_key(&key.parent) {
            continue;
        }
        let entry = KeyEntry {
            parent: key.parent,
            access_key: access_key.clone(),
            secret_key: key.secret.reveal().to_owned(),
            session_policy: key.policy.as_deref().map(read),
            status: if key.enabled { "on" } else { "off" }.to_owned(),
            name: key.name,
            description: key.description,
            expiration: key.expires_ms.map(iso),
            groups,
            claims,
        };
        documents.keys.insert(access_key, entry);
    }
    if without_directory > 0 {
        tracing::warn!(
            keys = without_directory,
            "IAM export omits access keys whose LDAP directory is disabled, removed or at another \
             address; to include them, enable LDAP with the previous server_addr and export again"
        );
    }
    context.spawn_blocking(move || documents.write()).await
}
