//! Admin calls that list and revoke temporary credentials.

use basalt_encoding::admin::error::{AdminError, Reason};
use basalt_iam::identity::{AccessKey, IdentityUpdateError, Session, SessionFilter};
use basalt_iam::policy::Action;

use crate::calls::iam::users::no_such_user;
use crate::calls::iam::{Context, Error, Result};

/// The temporary keys that `filter` selects, by name, in the same form as service accounts.
pub(super) async fn keys(
    context: &Context<'_>,
    filter: &SessionFilter,
) -> Result<Vec<(String, AccessKey)>> {
    let as_key = |(parent, session): (String, Session)| {
        let (policy, expires_ms) = (session.policy, Some(session.expires_ms));
        (
            session.access_key,
            AccessKey { parent, enabled: true, policy, expires_ms, ..AccessKey::default() },
        )
    };
    let sessions = context.identities.sessions(filter).await?;
    for (_, session) in &sessions {
        context.memory.add_entry(session.policy.as_ref().map_or(0, String::len))?;
    }
    Ok(sessions.into_iter().map(as_key).collect())
}

pub(super) async fn find(context: &Context<'_>, name: &str) -> Result<Option<AccessKey>> {
    let filter = SessionFilter { holder: None, access_key: Some(name.to_owned()) };
    Ok(keys(context, &filter).await?.pop().map(|(_, key)| key))
}

/// Ends all of a user's at once. They are of one kind here.
pub(crate) async fn revoke(context: &Context<'_>) -> Result<()> {
    let user = match context.parameters.one("user") {
        "" => context.asking.user,
        user => user,
    };
    context.asking.check_about(user, Action::RemoveServiceAccount)?;
    let is_whole = context.parameters.one("fullRevoke") == "true";
    if !is_whole || !context.parameters.one("tokenRevokeType").is_empty() {
        let what = "token types are not supported; revoke all temporary credentials of the user";
        return Err(AdminError::because(Reason::InvalidArgument, what).into());
    }
    match context.identities.revoke_temporary(user).await {
        Ok(()) => context.publish().await,
        Err(IdentityUpdateError::Refused(())) => Err(no_such_user().into()),
        Err(IdentityUpdateError::Failed(error)) => Err(Error::Failed(error)),
    }
}
