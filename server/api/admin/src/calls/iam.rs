//! Dispatches and authorises the IAM admin calls for users, groups, policies and access keys.
//!
//! One table lists the calls and their body formats, and one function the permissions that they
//! need. A change is in force on all nodes before the call returns. If a change refers to a record
//! that may be removed concurrently, that record is checked again afterwards, so no dangling name
//! remains for a later owner to inherit from.

mod archive;
mod groups;
mod ldap;
pub(crate) mod policies;
pub(crate) mod service_accounts;
pub(crate) mod users;

use std::io;
use std::sync::Arc;

use basalt_encoding::admin::call::{BodyFormat, Parameters};
use basalt_encoding::admin::error::{AdminError, Reason};
use basalt_encoding::secret::Secret;
use basalt_engine::handle::RuntimeHandle;
use basalt_engine::seam::SpawnBlocking;
use basalt_iam::admin_caller::AdminCaller;
use basalt_iam::identity::{self, IamRecord, Identities, IdentityUpdateError, Records};
use basalt_iam::policy::{Action, Json, combined};
use serde::de::DeserializeOwned;

use super::listing::{self, ListingMemory};
use BodyFormat::{Archive, Nothing, Plain, Sealed};
use archive::{export, import};
use policies::{entities, mapping};
use service_accounts::{list, openid, temporary};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Call {
    AddUser,
    RemoveUser,
    SetUserStatus,
    UserInfo,
    ListUsers,
    UpdateGroupMembers,
    SetGroupStatus,
    GroupInfo,
    ListGroups,
    AddPolicy,
    RemovePolicy,
    PolicyInfo,
    ListPolicies,
    SetPolicies,
    AttachPolicies,
    DetachPolicies,
    PolicyEntities,
    AttachInDirectory,
    DetachInDirectory,
    DirectoryEntities,
    AddAccessKey,
    AddAccessKeyInDirectory,
    UpdateAccessKey,
    RemoveAccessKey,
    ServiceAccountInfo,
    AccessKeyInfo,
    ListAccessKeys,
    ListAccessKeysOfUsers,
    ListAccessKeysInDirectory,
    ListAccessKeysOfOneInDirectory,
    ListAccessKeysOfProviders,
    TemporaryKeyInfo,
    RevokeTemporaryKeys,
    Export,
    Import,
    /// Answers what it did.
    ImportAndTell,
}

/// Method and path, the call, what comes with it, what is answered.
const CALLS: [(&str, &str, Call, BodyFormat, BodyFormat); 36] = [
    ("PUT", "add-user", Call::AddUser, Sealed, Nothing),
    ("DELETE", "remove-user", Call::RemoveUser, Nothing, Nothing),
    ("PUT", "set-user-status", Call::SetUserStatus, Nothing, Nothing),
    ("GET", "user-info", Call::UserInfo, Nothing, Plain),
    ("GET", "list-users", Call::ListUsers, Nothing, Sealed),
    ("PUT", "update-group-members", Call::UpdateGroupMembers, Plain, Nothing),
    ("PUT", "set-group-status", Call::SetGroupStatus, Nothing, Nothing),
    ("GET", "group", Call::GroupInfo, Nothing, Plain),
    ("GET", "groups", Call::ListGroups, Nothing, Plain),
    ("PUT", "add-canned-policy", Call::AddPolicy, Plain, Plain),
    ("DELETE", "remove-canned-policy", Call::RemovePolicy, Nothing, Nothing),
    ("GET", "info-canned-policy", Call::PolicyInfo, Nothing, Plain),
    ("GET", "list-canned-policies", Call::ListPolicies, Nothing, Plain),
    ("PUT", "set-user-or-group-policy", Call::SetPolicies, Nothing, Nothing),
    ("POST", "idp/builtin/policy/attach", Call::AttachPolicies, Sealed, Sealed),
    ("POST", "idp/builtin/policy/detach", Call::DetachPolicies, Sealed, Sealed),
    ("GET", "idp/builtin/policy-entities", Call::PolicyEntities, Nothing, Sealed),
    ("POST", "idp/ldap/policy/attach", Call::AttachInDirectory, Sealed, Sealed),
    ("POST", "idp/ldap/policy/detach", Call::DetachInDirectory, Sealed, Sealed),
    ("GET", "idp/ldap/policy-entities", Call::DirectoryEntities, Nothing, Sealed),
    ("PUT", "add-service-account", Call::AddAccessKey, Sealed, Sealed),
    ("PUT", "idp/ldap/add-service-account", Call::AddAccessKeyInDirectory, Sealed, Sealed),
    ("POST", "update-service-account", Call::UpdateAccessKey, Sealed, Nothing),
    ("DELETE", "delete-service-account", Call::RemoveAccessKey, Nothing, Nothing),
    ("GET", "info-service-account", Call::ServiceAccountInfo, Nothing, Sealed),
    ("GET", "info-access-key", Call::AccessKeyInfo, Nothing, Sealed),
    ("GET", "list-service-accounts", Call::ListAccessKeys, Nothing, Sealed),
    ("GET", "list-access-keys-bulk", Call::ListAccessKeysOfUsers, Nothing, Sealed),
    ("GET", "idp/ldap/list-access-keys-bulk", Call::ListAccessKeysInDirectory, Nothing, Sealed),
    ("GET", "idp/ldap/list-access-keys", Call::ListAccessKeysOfOneInDirectory, Nothing, Sealed),
    ("GET", "idp/openid/list-access-keys-bulk", Call::ListAccessKeysOfProviders, Nothing, Sealed),
    ("GET", "temporary-account-info", Call::TemporaryKeyInfo, Nothing, Sealed),
    ("POST", "revoke-tokens/builtin", Call::RevokeTemporaryKeys, Nothing, Nothing),
    ("GET", "export-iam", Call::Export, Nothing, Archive),
    ("PUT", "import-iam", Call::Import, Archive, Nothing),
    ("PUT", "import-iam-v2", Call::ImportAndTell, Archive, Plain),
];

impl Call {
    pub fn of(method: &str, path: &str) -> Option<Self> {
        let mut calls = CALLS.iter();
        calls.find(|line| (line.0, line.1) == (method, path)).map(|line| line.2)
    }

    fn line(self) -> &'static (&'static str, &'static str, Self, BodyFormat, BodyFormat) {
        CALLS.iter().find(|line| line.2 == self).expect("every call has its line")
    }

    /// The format of the request body.
    pub fn carries(self) -> BodyFormat {
        self.line().3
    }

    pub fn answers(self) -> BodyFormat {
        self.line().4
    }

    /// The success status that clients expect.
    pub fn status(self) -> u16 {
        match self {
            Self::UpdateAccessKey | Self::RemoveAccessKey | Self::RevokeTemporaryKeys => 204,
            _ => 200,
        }
    }

    /// Whether the call may take access away without a write quorum. Only administrators
    /// may, because every pending revocation costs all cores memory and reads.
    pub(crate) fn may_revoke(self, asking: &AdminCaller<'_>) -> bool {
        match self {
            Self::RemoveAccessKey | Self::RevokeTemporaryKeys => {
                asking.may(Action::RemoveServiceAccount)
            }
            Self::RemoveUser
            | Self::SetUserStatus
            | Self::UpdateGroupMembers
            | Self::SetGroupStatus
            | Self::AddPolicy
            | Self::RemovePolicy
            | Self::SetPolicies
            | Self::DetachPolicies
            | Self::DetachInDirectory
            | Self::UpdateAccessKey => true,
            _ => false,
        }
    }

    /// Checks the caller's permissions before the body is read. Access key calls are checked later,
    /// once the key's owner is known.
    pub fn check(
        self,
        asking: &AdminCaller<'_>,
        parameters: &Parameters,
    ) -> Result<(), AdminError> {
        use Action as A;
        let needed: &[Action] = match self {
            Self::AddUser => {
                return asking.check_about(parameters.one("accessKey"), A::CreateUser);
            }
            Self::UserInfo => return asking.check_about(parameters.one("accessKey"), A::GetUser),
            Self::RemoveUser => &[A::DeleteUser],
            Self::SetUserStatus => match parameters.one("status") {
                "disabled" => &[A::DisableUser, A::EnableUser],
                _ => &[A::EnableUser],
            },
            Self::ListUsers => &[A::ListUsers],
            // The body says whether it adds or removes, so the handler checks again.
            Self::UpdateGroupMembers => &[A::AddUserToGroup, A::RemoveUserFromGroup],
            Self::SetGroupStatus => match parameters.one("status") {
                "disabled" => &[A::DisableGroup, A::EnableGroup],
                _ => &[A::EnableGroup],
            },
            Self::GroupInfo => &[A::GetGroup],
            Self::ListGroups => &[A::ListGroups],
            Self::AddPolicy => &[A::CreatePolicy],
            Self::RemovePolicy => &[A::DeletePolicy],
            Self::PolicyInfo => &[A::GetPolicy],
            Self::ListPolicies => &[A::ListUserPolicies],
            Self::SetPolicies => &[A::AttachUserOrGroupPolicy],
            Self::AttachPolicies
            | Self::DetachPolicies
            | Self::AttachInDirectory
            | Self::DetachInDirectory => &[A::UpdatePolicyAssociation, A::AttachUserOrGroupPolicy],
            Self::PolicyEntities | Self::DirectoryEntities => {
                &[A::ListGroups, A::ListUsers, A::ListUserPolicies]
            }
            Self::UpdateAccessKey => &[A::UpdateServiceAccount],
            Self::TemporaryKeyInfo => &[A::ListTemporaryAccounts],
            Self::Export => &[A::ExportIam],
            Self::Import | Self::ImportAndTell => &[A::ImportIam],
            Self::AddAccessKey
            | Self::AddAccessKeyInDirectory
            | Self::RemoveAccessKey
            | Self::ServiceAccountInfo
            | Self::AccessKeyInfo
            | Self::ListAccessKeys
            | Self::ListAccessKeysOfUsers
            | Self::ListAccessKeysInDirectory
            | Self::ListAccessKeysOfOneInDirectory
            | Self::ListAccessKeysOfProviders
            | Self::RevokeTemporaryKeys => return Ok(()),
        };
        asking.check(needed)
    }
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Refused(#[from] AdminError),
    #[error(transparent)]
    Failed(#[from] identity::Error),
    #[error("cannot start a thread for a long-running operation: {0}")]
    Aside(io::Error),
}

impl From<Reason> for Error {
    fn from(reason: Reason) -> Self {
        Self::Refused(reason.into())
    }
}

impl From<IdentityUpdateError<AdminError>> for Error {
    fn from(unchanged: IdentityUpdateError<AdminError>) -> Self {
        match unchanged {
            IdentityUpdateError::Refused(refusal) => refusal.into(),
            IdentityUpdateError::Failed(error) => error.into(),
        }
    }
}

type Result<T, E = Error> = std::result::Result<T, E>;

/// The caller, parameters and state that an IAM call uses.
pub struct Context<'a> {
    pub runtime: &'a RuntimeHandle,
    pub identities: &'a Identities,
    pub directories: &'a basalt_iam::providers::ldap::Client,
    pub asking: &'a AdminCaller<'a>,
    /// By which it has signed.
    pub secret: &'a Secret,
    pub parameters: &'a Parameters,
    /// Names that are root's, or of users whom a file declares.
    pub is_reserved: &'a dyn Fn(&str) -> bool,
    pub now_ms: u64,
    pub memory: &'a ListingMemory,
    /// Keeps the next large call waiting. Threads hold it too, because they outlive a cancelled request.
    pub turn: Option<Arc<dyn Send + Sync>>,
}

impl Context<'_> {
    /// Runs the call on the decrypted request body and returns the response body, which may be
    /// empty.
    pub async fn run(&self, call: Call, body: Vec<u8>) -> Result<Vec<u8>> {
        let outcome = self.perform(call, body).await;
        // Clients treat these errors as success, and an earlier attempt may have failed before
        // publishing its change.
        if let Err(Error::Refused(AdminError { reason, .. })) = &outcome
            && match (call, reason) {
                (_, Reason::PolicyUnchanged) | (Call::RemoveUser, Reason::NoSuchUser) => true,
                (Call::RemoveAccessKey, Reason::NoSuchServiceAccount) => {
                    self.asking.may(Action::RemoveServiceAccount)
                }
                _ => false,
            }
        {
            self.publish().await?;
        }
        outcome
    }

    async fn perform(&self, call: Call, body: Vec<u8>) -> Result<Vec<u8>> {
        let output = match call {
            Call::AddUser => users::add(self, &body).await.map(done)?,
            Call::RemoveUser => users::remove(self).await.map(done)?,
            Call::SetUserStatus => users::set_status(self).await.map(done)?,
            Call::UserInfo => users::info(self).await?,
            Call::ListUsers => users::list(self).await?,
            Call::UpdateGroupMembers => groups::update_members(self, &body).await.map(done)?,
            Call::SetGroupStatus => groups::set_status(self).await.map(done)?,
            Call::GroupInfo => groups::info(self).await?,
            Call::ListGroups => groups::list(self).await?,
            Call::AddPolicy => policies::add(self, &body).await?,
            Call::RemovePolicy => policies::remove(self).await.map(done)?,
            Call::PolicyInfo => policies::info(self).await?,
            Call::ListPolicies => policies::list(self).await?,
            Call::SetPolicies => mapping::set(self).await.map(done)?,
            Call::AttachPolicies => mapping::attach(self, &body).await?,
            Call::DetachPolicies => mapping::detach(self, &body).await?,
            Call::PolicyEntities => entities::report(self).await?,
            Call::AttachInDirectory => ldap::attach(self, &body).await?,
            Call::DetachInDirectory => ldap::detach(self, &body).await?,
            Call::DirectoryEntities => ldap::list_entities(self).await?,
            Call::AddAccessKey => service_accounts::add(self, &body).await?,
            Call::AddAccessKeyInDirectory => service_accounts::ldap::add(self, &body).await?,
            Call::UpdateAccessKey => service_accounts::update(self, &body).await.map(done)?,
            Call::RemoveAccessKey => service_accounts::remove(self).await.map(done)?,
            Call::ServiceAccountInfo => list::service_account(self).await?,
            Call::AccessKeyInfo => list::access_key(self).await?,
            Call::ListAccessKeys => list::list(self).await?,
            Call::ListAccessKeysOfUsers => list::of_users(self).await?,
            Call::ListAccessKeysInDirectory => service_accounts::ldap::list(self).await?,
            Call::ListAccessKeysOfOneInDirectory => service_accounts::ldap::of_one(self).await?,
            Call::ListAccessKeysOfProviders => openid::list(self).await?,
            Call::TemporaryKeyInfo => list::temporary_key(self).await?,
            Call::RevokeTemporaryKeys => temporary::revoke(self).await.map(done)?,
            Call::Export => return export::write(self).await,
            Call::Import => import::read(self, body).await.map(drop).map(done)?,
            Call::ImportAndTell => import::read(self, body).await?,
        };
        Ok(output.into_bytes())
    }

    /// The caller's policies combined into one. Policies from the users file are not reported.
    pub(crate) async fn own_policy(&self) -> Result<Json> {
        let user = self.asking.user;
        if let Some(federated_user) = self.asking.federated_user {
            return list::of_federated_user(self, federated_user).await;
        }
        match !self.identities.is_root(user) && (self.is_reserved)(user) {
            true => Ok(combined([])),
            false => list::of_parent(self, user).await,
        }
    }

    /// Loads all `records` within the call's memory.
    async fn load<T: IamRecord>(&self, mut records: Records<'_, T>) -> Result<Vec<(String, T)>> {
        let mut all = Vec::new();
        while let Some(record) = records.next().await? {
            self.memory.add_entry(listing::json(&record).len())?;
            all.push(record);
        }
        Ok(all)
    }

    /// Changes what is kept by that name; see [`Identities::change`].
    async fn change<T: IamRecord>(
        &self,
        name: &str,
        change: impl FnMut(Option<T>) -> Result<Option<T>, AdminError>,
    ) -> Result<()> {
        Ok(self.identities.change(name, change).await?)
    }

    /// Does what no core may wait for.
    async fn spawn_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T> {
        let turn = self.turn.clone();
        let done = self.runtime.spawn_blocking(move || (work(), turn)).await;
        done.map(|(result, _turn)| result).map_err(Error::Aside)
    }

    /// Returns when what was changed binds everywhere.
    async fn publish(&self) -> Result<()> {
        Ok(self.identities.publish().await?)
    }
}

/// Of a call that is answered by its status alone.
fn done((): ()) -> String {
    String::new()
}

/// Parses a JSON body. Unknown members are ignored, as in MinIO, because newer clients send more.
fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, AdminError> {
    serde_json::from_slice(body).map_err(|error| unreadable("", &error))
}

/// Says where it cannot be read, and not what stands there: that may be a secret, and refusals are logged.
fn unreadable(what: &str, error: &serde_json::Error) -> AdminError {
    let (line, column) = (error.line(), error.column());
    let place = format!("{what}at line {line}, column {column}");
    AdminError::because(Reason::BodyUnreadable, place)
}

/// Whether a policy or a group may have this name.
pub(crate) fn check_name(name: &str) -> Result<(), AdminError> {
    const BYTES_MAX: usize = 256;
    if !(1..=BYTES_MAX).contains(&name.len()) {
        let message = format!("Policy and group names must have 1 to {BYTES_MAX} bytes.");
        return Err(AdminError { reason: Reason::NameInvalid, message: message.into() });
    }
    let is_plain = |one: char| !one.is_control() && !matches!(one, ',' | '/');
    match name.trim() == name && name.chars().all(is_plain) {
        true => Ok(()),
        false => Err(Reason::NameInvalid.into()),
    }
}

/// `on` and `off` are as old as the API.
fn status(text: &str) -> Result<bool, AdminError> {
    match text {
        "enabled" | "on" => Ok(true),
        "disabled" | "off" => Ok(false),
        _ => Err(AdminError::because(
            Reason::InvalidArgument,
            "the status must be enabled or disabled",
        )),
    }
}

fn status_text(is_enabled: bool) -> &'static str {
    if is_enabled { "enabled" } else { "disabled" }
}

#[cfg(test)]
mod tests {
    use basalt_iam::policy::Verdict;

    use super::*;

    #[test]
    fn every_call_is_found_by_its_method_and_path() {
        for (method, path, call, carried, answered) in CALLS {
            assert_eq!(Call::of(method, path), Some(call));
            assert_eq!((call.carries(), call.answers()), (carried, answered), "{path}");
            assert_eq!(Call::of("PATCH", path), None, "{path}");
        }
    }

    /// Who may do nothing about others gets no further than the head, but for its own access keys.
    #[test]
    fn without_permissions_only_self_service_calls_pass_the_first_check() {
        let verdict = &|_, _| Verdict::Silent;
        let (access_key, user) = ("alice", "alice");
        let asking = AdminCaller {
            access_key,
            user,
            federated_user: None,
            is_root: false,
            is_bound: false,
            verdict,
        };
        let parameters = Parameters::new([("accessKey".to_owned(), "bob".to_owned())]);
        let open = CALLS.iter().map(|line| line.2);
        let open: Vec<Call> =
            open.filter(|call| call.check(&asking, &parameters).is_ok()).collect();
        let expected = [
            Call::AddAccessKey,
            Call::AddAccessKeyInDirectory,
            Call::RemoveAccessKey,
            Call::ServiceAccountInfo,
            Call::AccessKeyInfo,
            Call::ListAccessKeys,
            Call::ListAccessKeysOfUsers,
            Call::ListAccessKeysInDirectory,
            Call::ListAccessKeysOfOneInDirectory,
            Call::ListAccessKeysOfProviders,
            Call::RevokeTemporaryKeys,
        ];
        assert_eq!(open, expected);
        let own = Parameters::new([("accessKey".to_owned(), "alice".to_owned())]);
        assert!(Call::AddUser.check(&asking, &own).is_ok(), "its own secret");
        assert!(Call::RemoveUser.check(&asking, &own).is_err());
    }

    #[test]
    fn names_must_be_usable_in_comma_separated_lists_and_paths() {
        for name in ["admins", "Domain Users", "a=b", "éà"] {
            assert!(check_name(name).is_ok(), "{name}");
        }
        for name in ["", " a", "a ", "a,b", "a/b", "a\nb", &"a".repeat(257)] {
            assert!(check_name(name).is_err(), "{name}");
        }
        assert!(check_name(&"a".repeat(257)).unwrap_err().message.contains("1 to 256 bytes"));
    }
}
