//! Exports all identities in the format that MinIO imports.
//!
//! A user or service account that cannot be read is omitted, and named in the log and in the
//! archive. An unreadable policy or group fails the export, because it may contain a denial.

use std::collections::BTreeMap;

use basalt_encoding::date::iso;
use basalt_iam::identity::{self, AccessKey, DirectoryEntry, Group, User};
use basalt_iam::providers::{FederatedUser, Source};

use super::{Claims, GroupEntry, KeyEntry, Mapping, UserEntry, path};
use crate::calls::archive;
use crate::calls::iam::policies::{self, read};
use crate::calls::iam::{Context, Result, status_text};
use crate::calls::listing::{self, JsonItems};

/// The documents while they are built.
#[derive(Default)]
struct Export {
    users: JsonItems,
    keys: JsonItems,
    of_users: JsonItems,
    of_others: JsonItems,
    omitted_users: JsonItems,
    omitted_keys: JsonItems,
    groups: BTreeMap<String, GroupEntry>,
    of_groups: BTreeMap<String, Mapping>,
    /// Whether root has taken the name of a stored user.
    has_user_named_as_root: bool,
}

/// Builds the zip file. Only root receives root's access keys, because their secrets grant root's
/// rights.
pub(crate) async fn write(context: &Context<'_>) -> Result<Vec<u8>> {
    let (policies, mut export) = (policies::list(context).await?, Export::default());
    export.add_groups(context).await?;
    export.add_users(context).await?;
    export.add_directory_entries(context).await?;
    export.add_keys(context).await?;
    context.spawn_blocking(move || export.zip(policies)).await
}

fn mapping(policies: &[String], updated_ms: u64) -> Option<Mapping> {
    let (policy, updated_at) = (policies.join(","), iso(updated_ms));
    (!policies.is_empty()).then_some(Mapping { version: 1, policy, updated_at })
}

fn omit(
    context: &Context<'_>,
    omitted: &mut JsonItems,
    name: &str,
    error: &identity::Error,
) -> Result<()> {
    tracing::warn!(
        name,
        %error,
        "IAM export omits a user or access key that cannot be read; give it a new secret and export again"
    );
    Ok(omitted.insert(name, &error.to_string(), context.memory)?)
}

impl Export {
    async fn add_groups(&mut self, context: &Context<'_>) -> Result<()> {
        let mut groups = context.identities.records::<Group>().await?;
        while let Some((name, group)) = groups.next().await? {
            let (status, updated_at) =
                (status_text(group.enabled).to_owned(), iso(group.updated_ms));
            let entry = GroupEntry { version: 1, status, members: Some(Vec::new()), updated_at };
            self.add_group_mapping(context, &name, mapping(&group.policies, group.updated_ms))?;
            context.memory.add_entry(name.len() + size_of::<GroupEntry>())?;
            self.groups.insert(name, entry);
        }
        Ok(())
    }

    fn add_group_mapping(
        &mut self,
        context: &Context<'_>,
        name: &str,
        mapping: Option<Mapping>,
    ) -> Result<()> {
        if let Some(mapping) = mapping {
            context.memory.add_entry(name.len() + size_of::<Mapping>() + mapping.policy.len())?;
            self.of_groups.insert(name.to_owned(), mapping);
        }
        Ok(())
    }

    /// An omitted user has no policies or memberships either: MinIO rejects those of unknown users.
    async fn add_users(&mut self, context: &Context<'_>) -> Result<()> {
        let (mut users, memory) = (context.identities.records::<User>().await?, context.memory);
        while let Some((name, user)) = users.next_decrypted().await? {
            self.has_user_named_as_root |= context.identities.is_root(&name);
            let user = match user {
                Ok(user) => user,
                Err(error) => {
                    omit(context, &mut self.omitted_users, &name, &error)?;
                    continue;
                }
            };
            for group in &user.groups {
                if let Some(GroupEntry { members: Some(members), .. }) = self.groups.get_mut(group)
                {
                    memory.add_entry(name.len())?;
                    members.push(name.clone());
                }
            }
            if let Some(mapping) = mapping(&user.policies, user.updated_ms) {
                self.of_users.insert(&name, &mapping, memory)?;
            }
            let (secret_key, status) = (user.secret.reveal().to_owned(), status_text(user.enabled));
            self.users.insert(
                &name,
                &UserEntry { secret_key, status: status.to_owned() },
                memory,
            )?;
        }
        Ok(())
    }

    async fn add_directory_entries(&mut self, context: &Context<'_>) -> Result<()> {
        let mut entries = context.identities.records::<DirectoryEntry>().await?;
        while let Some((dn, entry)) = entries.next().await? {
            let mapping = mapping(&entry.policies, entry.updated_ms);
            if entry.is_group {
                self.add_group_mapping(context, &dn, mapping)?;
            } else if let Some(mapping) = mapping {
                self.of_others.insert(&dn, &mapping, context.memory)?;
            }
        }
        Ok(())
    }

    async fn add_keys(&mut self, context: &Context<'_>) -> Result<()> {
        let (identities, asking) = (context.identities, context.asking);
        let (providers, mut without_directory) = (identities.providers().await?, 0);
        let hides_root = !asking.is_root || asking.is_bound;
        let mut keys = identities.records::<AccessKey>().await?;
        let of_root = identities.records::<AccessKey>().await?.containing(&[identities.root()]);
        let hidden = match hides_root {
            true => of_root.names(|key| identities.is_root(&key.parent)).await?,
            false => Vec::new(),
        };
        while let Some((access_key, key)) = keys.next_decrypted().await? {
            let key = match key {
                Ok(key) => key,
                Err(_) if hidden.contains(&access_key) => continue,
                Err(error) => {
                    omit(context, &mut self.omitted_keys, &access_key, &error)?;
                    continue;
                }
            };
            let is_roots = identities.is_root(&key.parent);
            if is_roots && hides_root {
                continue;
            }
            let (groups, claims) = match key.federated_user {
                None => (None, None),
                // The archive has no place for the provider, with which such a key ends.
                Some(FederatedUser { source: Source::OpenId { .. }, .. }) => continue,
                Some(federated_user) if providers.checked_standing(&federated_user)?.is_none() => {
                    without_directory += 1;
                    continue;
                }
                Some(FederatedUser { name, source: Source::Ldap { user, groups, .. }, .. }) => {
                    let (ldap_user, ldap_actual_user) = (name.clone(), name);
                    (
                        Some(groups),
                        Some(Claims { ldap_user, ldap_actual_user, ldap_username: user }),
                    )
                }
            };
            // Those of a user whose name root has taken would come back as root's.
            if is_roots && !key.of_root && self.has_user_named_as_root {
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
            self.keys.insert(&access_key, &entry, context.memory)?;
        }
        if without_directory > 0 {
            tracing::warn!(
                keys = without_directory,
                "IAM export omits access keys whose LDAP directory is disabled, removed or at another \
                 address; to include them, enable LDAP with the previous server_addr and export again"
            );
        }
        Ok(())
    }

    fn zip(self, policies: String) -> Vec<u8> {
        let documents = [
            ("policies", policies),
            ("users", self.users.into_object()),
            ("groups", listing::json(&self.groups)),
            ("svcaccts", self.keys.into_object()),
            ("user_mappings", self.of_users.into_object()),
            ("group_mappings", listing::json(&self.of_groups)),
            ("stsuser_mappings", self.of_others.into_object()),
        ];
        let omitted =
            [("omitted_users", self.omitted_users), ("omitted_svcaccts", self.omitted_keys)]
                .into_iter()
                .filter(|(_, names)| !names.is_empty())
                .map(|(document, names)| (document, names.into_object()));
        let all = documents.into_iter().chain(omitted);
        archive::write(all.map(|(document, text)| (path(document), text.into_bytes())))
    }
}
