//! Reports what the signed-in user may do, so that pages leave out actions that would be denied.

use basalt_iam::admin_caller::{ActionDetails, AdminCaller};
use basalt_iam::policy::{Action, Scope};
use basalt_s3::auth::{Administrator, AuthHead, Location};
use basalt_s3::error::S3Error;
use basalt_s3::protocol::target::Target;
use http::Request;
use serde_json::{Value, json};

use super::reply::{self, Reply};
use super::signing::ConsoleUser;
use super::{ConsoleRequest, unclear};
use crate::sts::pages::name_of;

/// S3's limit for a key. It bounds the time for matching policies.
const NAME_BYTES_MAX: usize = 1024;

/// Users need no policy to do these to themselves, but a policy may deny them.
const OWN_ACTIONS: [Action; 4] = [
    Action::CreateServiceAccount,
    Action::ListServiceAccounts,
    Action::RemoveServiceAccount,
    Action::CreateUser,
];
/// The shortest lifetime of an access key, which passes any upper limit in a policy.
const KEY_SECONDS_MIN: i64 = 900;

impl ConsoleRequest {
    /// The user's identity and permissions in the admin API.
    pub(super) async fn describe_user(&self, console_user: &ConsoleUser) -> Result<Value, S3Error> {
        let (administrator, is_stored) = self.authenticate(console_user).await?;
        Ok(administrator.asking(|asking| {
            let may_for_self = |action: &Action| {
                let details = match action {
                    Action::CreateServiceAccount => ActionDetails::Lasting(KEY_SECONDS_MIN),
                    _ => ActionDetails::Deployment,
                };
                asking.check_for(asking.user, *action, details).is_ok()
            };
            let has_own_key = is_stored && asking.user == asking.access_key;
            json!({
                "name": display_name(asking),
                "user": asking.user,
                "isRoot": asking.is_root,
                "isRestricted": asking.is_bound,
                "ownsSecret": has_own_key && may_for_self(&Action::CreateUser),
                "actions": names(admin_actions(&administrator)),
                "ownActions": names(OWN_ACTIONS.into_iter().filter(may_for_self)),
            })
        }))
    }

    pub(super) async fn user_name(&self, console_user: &ConsoleUser) -> Result<String, S3Error> {
        let (administrator, _) = self.authenticate(console_user).await?;
        Ok(administrator.asking(display_name))
    }

    pub(super) async fn may(
        &self,
        console_user: &ConsoleUser,
        action: Action,
    ) -> Result<bool, S3Error> {
        let (administrator, _) = self.authenticate(console_user).await?;
        Ok(administrator.asking(|asking| asking.may(action)))
    }

    /// The admin actions, and the S3 actions that may be allowed at the query's location.
    pub(super) async fn permissions(&self, console_user: &ConsoleUser) -> Result<Reply, S3Error> {
        let parameter = |name| match self.query.get(name) {
            Some(value) if value.len() > NAME_BYTES_MAX => Err(unclear(name)),
            value => Ok(value),
        };
        let location = Location {
            bucket: parameter("bucket")?,
            prefix: parameter("prefix")?,
            key: parameter("key")?,
        };
        let (administrator, _) = self.authenticate(console_user).await?;
        let mut actions = admin_actions(&administrator);
        let authorizer = self.server.authorizer();
        actions.extend(authorizer.possible_actions(administrator.requester, location).await?);
        Ok(reply::json(&json!({ "actions": names(actions) })))
    }

    /// Authenticates the user as a relayed request would. Also returns whether its key is stored.
    async fn authenticate(
        &self,
        console_user: &ConsoleUser,
    ) -> Result<(Administrator, bool), S3Error> {
        let mut request = Request::new(());
        console_user.sign(&mut request, &self.server)?;
        let (target, headers) = (&Target::parse("/", None)?, request.headers());
        let mut head =
            AuthHead { method: "GET", target, headers, body_sha256: None, claimant: None };
        let authorizer = self.server.authorizer();
        let claimant = authorizer.claimant(&head).await?;
        head.claimant = claimant.as_ref();
        let administrator =
            authorizer.authenticator.administrator(&head, self.arrival, self.arrival.now_ms)?;
        Ok((administrator, claimant.is_some()))
    }
}

fn display_name(caller: &AdminCaller<'_>) -> String {
    caller.federated_user.map_or(caller.user, name_of).to_owned()
}

fn names(actions: impl IntoIterator<Item = Action>) -> Vec<String> {
    actions.into_iter().map(|action| action.to_string()).collect()
}

fn admin_actions(administrator: &Administrator) -> Vec<Action> {
    let is_admin = |action: &Action| matches!(action.scope(), Scope::Administration | Scope::Keys);
    let all = Action::ALL.iter().copied().filter(is_admin);
    administrator.asking(|asking| all.filter(|action| asking.may(*action)).collect())
}
