//! Turns MinIO's IAM documents into records, with the checks of the admin calls that create them.

use std::collections::BTreeMap;

use basalt_encoding::secret::Secret;
use basalt_iam::identity::{AccessKey, DirectoryEntry, Group, NamedPolicy, User};
use basalt_iam::policy::{BUILTIN, Json, PolicyOwner};
use basalt_iam::providers::ldap::Dn;
use basalt_iam::providers::{FederatedUser, Providers};
use basalt_minio::system::iam::{Credentials, Documents, ServiceAccount};

use super::Setup;
use super::findings::Findings;
use super::policies::report_differences;
use crate::calls::iam::policies::validate_identity_policy;
use crate::calls::iam::users::{check_access_key, check_secret};
use crate::calls::iam::{check_name, service_accounts};

#[derive(Default)]
pub(super) struct PlannedIdentities {
    pub policies: BTreeMap<String, NamedPolicy>,
    pub groups: BTreeMap<String, Group>,
    pub users: BTreeMap<String, User>,
    pub ldap_mappings: BTreeMap<String, DirectoryEntry>,
    pub access_keys: BTreeMap<String, AccessKey>,
    pub sessions: Vec<PlannedSession>,
}

/// Temporary credentials, described as an access key.
pub(super) struct PlannedSession {
    pub name: String,
    pub key: AccessKey,
    pub token: Secret,
}

impl PlannedIdentities {
    pub(super) fn new(
        documents: &Documents,
        (setup, providers): (&Setup, &Providers),
        now_ms: u64,
        findings: &mut Findings,
    ) -> Self {
        let mut planner =
            Planner { documents, setup, providers, now_ms, findings, planned: Self::default() };
        planner.add_policies();
        planner.add_users();
        planner.add_groups();
        planner.add_ldap_mappings();
        planner.add_access_keys();
        planner.add_sessions();
        planner.compare_policies();
        planner.planned
    }
}

struct Planner<'a> {
    documents: &'a Documents,
    setup: &'a Setup,
    providers: &'a Providers,
    now_ms: u64,
    findings: &'a mut Findings,
    planned: PlannedIdentities,
}

/// Why an item is not valid.
type Invalid = Box<dyn std::error::Error>;

impl Planner<'_> {
    fn add_policies(&mut self) {
        for (name, policy) in &self.documents.policies {
            let validate = || -> Result<Json, Invalid> {
                check_name(name)?;
                Ok(validate_identity_policy(Json::parse(policy.document.as_bytes())?)?)
            };
            let item = format!("policy {name}");
            match validate() {
                Ok(document) => {
                    let updated_ms = policy.updated_ms.unwrap_or(self.now_ms);
                    let created_ms = policy.created_ms.unwrap_or(updated_ms);
                    let record =
                        NamedPolicy { document: document.to_string(), created_ms, updated_ms };
                    self.planned.policies.insert(name.clone(), record);
                }
                Err(reason) if self.may_be_in_use(name) => self.findings.unsupported(item, reason),
                Err(reason) => self.findings.leave(format!("unused {item}"), reason),
            }
        }
    }

    fn compare_policies(&mut self) {
        let named = self.planned.policies.iter().filter(|(name, _)| self.may_be_in_use(name));
        let named = named.map(|(name, policy)| (name, &policy.document));
        let sessions = self.planned.sessions.iter().map(|session| (&session.name, &session.key));
        let of_keys = self.planned.access_keys.iter().chain(sessions);
        let of_keys = of_keys.filter_map(|(name, key)| Some((name, key.policy.as_ref()?)));
        for (name, document) in named.chain(of_keys).collect::<Vec<_>>() {
            report_differences(
                (name, document.as_bytes()),
                PolicyOwner::User,
                self.setup,
                self.findings,
            );
        }
    }

    /// An OpenID token can name any policy.
    fn may_be_in_use(&self, policy: &String) -> bool {
        let Documents { user_policies, group_policies, federated_policies, .. } = self.documents;
        let mut mappings =
            [user_policies, group_policies, federated_policies].into_iter().flatten();
        !self.providers.openid.is_empty() || mappings.any(|(_, names)| names.contains(policy))
    }

    /// Drops the names of missing policies, which a later policy of that name would inherit.
    fn existing_policies(&mut self, holder: &str, names: Option<&Vec<String>>) -> Vec<String> {
        let exists = |name: &String| {
            self.documents.policies.contains_key(name)
                || BUILTIN.iter().any(|(builtin, _)| builtin == name)
        };
        let (existing, missing): (Vec<_>, Vec<_>) =
            names.into_iter().flatten().cloned().partition(exists);
        for name in missing {
            self.findings.leave(format!("policy {name} of {holder}"), "the policy does not exist");
        }
        existing
    }

    fn check_credentials(&self, name: &String, credentials: &Credentials) -> Result<(), Invalid> {
        if *name == self.setup.root_user || self.setup.file_users.contains(name) {
            return Err("the root user or a user in the users file has this name".into());
        }
        check_access_key(name)?;
        Ok(check_secret(credentials.secret.reveal())?)
    }

    fn add_users(&mut self) {
        for (name, credentials) in &self.documents.users {
            let item = format!("user {name}");
            if let Err(reason) = self.check_credentials(name, credentials) {
                self.findings.unsupported(&item, reason);
            }
            let user = User {
                secret: credentials.secret.clone(),
                enabled: credentials.is_enabled,
                policies: self.existing_policies(&item, self.documents.user_policies.get(name)),
                updated_ms: credentials.updated_ms.unwrap_or(self.now_ms),
                ..User::default()
            };
            self.planned.users.insert(name.clone(), user);
        }
    }

    fn add_groups(&mut self) {
        for (name, group) in &self.documents.groups {
            let item = format!("group {name}");
            if let Err(reason) = check_name(name) {
                self.findings.unsupported(&item, reason);
            }
            for member in &group.members {
                match self.planned.users.get_mut(member) {
                    Some(user) => user.groups.push(name.clone()),
                    None => self
                        .findings
                        .leave(format!("member {member} of {item}"), "the user does not exist"),
                }
            }
            let record = Group {
                enabled: group.is_enabled,
                policies: self.existing_policies(&item, self.documents.group_policies.get(name)),
                updated_ms: group.updated_ms.unwrap_or(self.now_ms),
            };
            self.planned.groups.insert(name.clone(), record);
        }
    }

    /// Handles the mappings that belong to no local user or group.
    fn add_ldap_mappings(&mut self) {
        let Documents { users, groups, user_policies, group_policies, federated_policies, .. } =
            self.documents;
        // MinIO records the other federated users' policies at each sign-in, from their tokens.
        for (name, policies) in
            federated_policies.iter().filter(|(name, _)| Dn::parse(name).is_some())
        {
            self.add_ldap_mapping(name, false, policies);
        }
        for (name, policies) in user_policies {
            if !users.contains_key(name) && !federated_policies.contains_key(name) {
                self.add_ldap_mapping(name, false, policies);
            }
        }
        for (name, policies) in
            group_policies.iter().filter(|(name, _)| !groups.contains_key(*name))
        {
            self.add_ldap_mapping(name, true, policies);
        }
    }

    fn add_ldap_mapping(&mut self, name: &str, is_group: bool, policies: &Vec<String>) {
        let item = format!("policy mapping of {name}");
        let Some(dn) = Dn::parse(name) else {
            return self.findings.leave(item, "no user or group has this name");
        };
        let policies = self.existing_policies(name, Some(policies));
        if policies.is_empty() {
            return;
        }
        let entry = DirectoryEntry { is_group, policies, updated_ms: self.now_ms };
        if self
            .planned
            .ldap_mappings
            .insert(dn.to_string(), entry.clone())
            .is_some_and(|other| other != entry)
        {
            self.findings.unsupported(item, "another spelling of this name has other policies");
        }
    }

    fn add_access_keys(&mut self) {
        for (name, account) in &self.documents.service_accounts {
            let item = format!("access key {name} of {}", account.parent);
            if account.expires_ms.is_some_and(|expires_ms| expires_ms <= self.now_ms) {
                self.findings.leave(item, "it has expired");
                continue;
            }
            match self
                .federated_parent(account)
                .map(|federated_user| self.access_key(name, account, federated_user))
            {
                Ok(Ok(key)) => drop(self.planned.access_keys.insert(name.clone(), key)),
                Ok(Err(reason)) => self.findings.unsupported(item, reason),
                Err(reason) if self.worked_in_minio(account) => {
                    let reason = format!("requests with it are refused, because {reason}");
                    self.findings.differs("access-key", name, reason);
                }
                Err(reason) => self.findings.leave(item, reason),
            }
        }
    }

    fn add_sessions(&mut self) {
        for (name, (account, token)) in &self.documents.sessions {
            let has_expired = account.expires_ms.is_none_or(|expires_ms| expires_ms <= self.now_ms);
            if has_expired || !account.credentials.is_enabled {
                continue;
            }
            let federated_user = self.federated_parent(account).map_err(Invalid::from);
            match federated_user
                .and_then(|federated_user| self.access_key(name, account, federated_user))
            {
                Ok(key) => {
                    let (name, token) = (name.clone(), token.clone());
                    self.planned.sessions.push(PlannedSession { name, key, token });
                }
                Err(reason) if self.worked_in_minio(account) => {
                    let reason = format!("requests with them are refused: {reason}");
                    self.findings.differs("temporary-credentials", name, reason);
                }
                Err(_) => {}
            }
        }
    }

    /// False for the key of a local user who was removed.
    fn worked_in_minio(&self, account: &ServiceAccount) -> bool {
        let ServiceAccount { parent, claims, credentials, .. } = account;
        let has_parent = ["ldapUser", "sub", "roleArn"].iter().any(|it| claims.contains_key(*it))
            || self.documents.federated_policies.contains_key(parent)
            || self.documents.users.contains_key(parent)
            || *parent == self.setup.root_user;
        credentials.is_enabled && has_parent
    }

    /// `None` for root and local users. Fails if the parent does not exist.
    fn federated_parent(
        &self,
        account: &ServiceAccount,
    ) -> Result<Option<FederatedUser>, &'static str> {
        let ServiceAccount { parent, claims, groups, .. } = account;
        if claims.contains_key("ldapUser") {
            let directory = self.providers.ldap.as_ref().ok_or("LDAP is not configured")?;
            let login = claims.get("ldapUsername").and_then(|login| login.as_str());
            let login = login.ok_or("MinIO did not record its user's LDAP login name")?;
            let user = directory.federated_user(parent, login.to_owned(), groups);
            return user.map(Some).ok_or("its user has no valid distinguished name");
        }
        if claims.contains_key("sub") {
            let mapped = self.documents.federated_policies.get(parent).map(Vec::as_slice);
            let user = self
                .providers
                .openid
                .iter()
                .find_map(|provider| provider.user_from_minio(parent, claims, mapped));
            return user.map(Some).ok_or("its user's identity provider is not configured");
        }
        match *parent == self.setup.root_user || self.documents.users.contains_key(parent) {
            true => Ok(None),
            false => Err("its user does not exist, and is not the root user"),
        }
    }

    fn access_key(
        &self,
        name: &String,
        account: &ServiceAccount,
        federated_user: Option<FederatedUser>,
    ) -> Result<AccessKey, Invalid> {
        let credentials = &account.credentials;
        self.check_credentials(name, credentials)?;
        if self.documents.users.contains_key(name) {
            return Err("a user has the same name".into());
        }
        let policy = match &account.policy {
            Some(document) => service_accounts::policy(Json::parse(document)?)?,
            None => None,
        };
        Ok(AccessKey {
            parent: federated_user
                .as_ref()
                .map_or(&account.parent, |federated_user| &federated_user.name)
                .clone(),
            of_root: federated_user.is_none() && account.parent == self.setup.root_user,
            secret: credentials.secret.clone(),
            enabled: credentials.is_enabled,
            policy,
            expires_ms: account.expires_ms,
            name: account.name.clone(),
            description: account.description.clone(),
            created_ms: credentials.updated_ms.unwrap_or(self.now_ms),
            federated_user,
        })
    }
}
