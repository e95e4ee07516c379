//! Authenticates STS callers and decides who gets temporary credentials: users who sign with their
//! own access key, and federated users unless a policy denies it.

use std::rc::Rc;

use basalt_iam::policy::{
    AccessRequest, Action, Caller, ConditionValue, Key, Name, Policy, Resource, Verdict, decide,
};
use basalt_iam::providers::FederatedUser;

use super::conditions::Arrival;
use super::{AuthHead, Authenticator, Kind, Purpose, denied};
use crate::error::S3Error;
use crate::protocol::context::Identity;
use crate::protocol::payload::Payload;

/// The signer of an STS request.
pub struct TokenCaller {
    /// The user or root that the credentials belong to.
    pub name: String,
    pub is_root: bool,
    /// It has signed with its own secret, not with a further access key or temporary credentials.
    is_own: bool,
}

impl TokenCaller {
    /// Rejects temporary credentials and service accounts, because the new credentials could
    /// outlive them.
    pub fn check_may_assume_role(&self) -> Result<(), S3Error> {
        match self.is_own {
            true => Ok(()),
            false => Err(denied("Only a user's own access key can ask for temporary credentials.")),
        }
    }
}

impl Authenticator {
    pub fn owner_of_token(
        &self,
        head: &AuthHead<'_>,
        now_ms: u64,
    ) -> Result<(TokenCaller, Payload), S3Error> {
        let unsigned =
            || denied("The token service needs a version 4 signature in the Authorization header.");
        let Kind::HeaderV4(fields) = Kind::of(head) else { return Err(unsigned()) };
        let authenticated = self.header(head, fields, now_ms, Purpose::Tokens)?;
        let name = match &authenticated.identity {
            Identity::Root => self.users.root_name(),
            Identity::User(subject) => &subject.name,
            Identity::Anonymous => return Err(unsigned()),
        };
        let is_own = head.claimant.is_none_or(|one| one.access_key == one.subject.name);
        let is_federated = head.claimant.is_some_and(|one| one.subject.federated_user.is_some());
        let is_root = !is_federated && name == self.users.root_name();
        Ok((TokenCaller { name: name.to_owned(), is_root, is_own }, authenticated.payload))
    }
}

/// Fails if a federated user's policy denies credentials of this duration. No explicit allow is
/// required.
pub fn check_federated_user(
    federated_user: &FederatedUser,
    policies: &[Rc<Policy>],
    seconds: u64,
    arrival: Arrival,
) -> Result<(), S3Error> {
    let caller = Caller::User(federated_user.name.clone());
    let mut facts = arrival.facts(&caller);
    facts.extend(&federated_user.facts());
    let lasting = i64::try_from(seconds).unwrap_or(i64::MAX);
    facts.set(Key::Named(Name::SessionSeconds), ConditionValue::Number(lasting));
    let (action, resource) = (Action::AssumeRoleWithWebIdentity, Resource::Service);
    let question = AccessRequest { caller: &caller, action, resource, facts: &facts };
    match decide(policies.iter().map(Rc::as_ref), &question) {
        Verdict::Allowed | Verdict::Silent => Ok(()),
        Verdict::Denied => Err(denied(format!(
            "A policy of this user denies {action} for {seconds} seconds; a shorter DurationSeconds may be allowed."
        ))),
    }
}
