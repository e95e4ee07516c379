//! Reports what the signed-in user may do, so that pages leave out actions that would be denied.

use basalt_iam::policy::{Action, Scope};
use basalt_s3::auth::{Administrator, AuthHead, Location};
use basalt_s3::error::S3Error;
use basalt_s3::protocol::target::Target;
use http::Request;
use serde_json::json;

use super::reply::{self, Reply};
use super::signing::ConsoleUser;
use super::{ConsoleRequest, unclear};
use crate::sts::pages::name_of;

/// S3's limit for a key. It bounds the time for matching policies.
const NAME_BYTES_MAX: usize = 1024;

/// The user's identity and permissions in the admin API.
pub(super) struct AdminPermissions {
    pub(super) name: String,
    /// The user is a stored one, and has signed in with its own secret.
    pub(super) owns_secret: bool,
    pub(super) actions: Vec<Action>,
}

impl ConsoleRequest {
    pub(super) async fn admin_permissions(
        &self,
        console_user: &ConsoleUser,
    ) -> Result<AdminPermissions, S3Error> {
        let (administrator, is_stored) = self.authenticate(console_user).await?;
        Ok(administrator.asking(|asking| AdminPermissions {
            name: asking.guest.map_or(asking.user, name_of).to_owned(),
            owns_secret: is_stored && asking.user == asking.access_key,
            actions: admin_actions(&administrator),
        }))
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
        let actions: Vec<String> = actions.iter().map(Action::to_string).collect();
        Ok(reply::json(&json!({ "actions": actions })))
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

fn admin_actions(administrator: &Administrator) -> Vec<Action> {
    let is_admin = |action: &Action| matches!(action.scope(), Scope::Administration | Scope::Keys);
    let all = Action::ALL.iter().copied().filter(is_admin);
    administrator.asking(|asking| all.filter(|action| asking.may(*action)).collect())
}
