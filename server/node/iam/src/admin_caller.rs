//! The caller of an admin request and its permission checks. This module decides which actions a
//! call needs, and when callers need none because they act on themselves. Policies are evaluated
//! elsewhere.

use basalt_encoding::admin::error::{AdminError, Reason};

use crate::policy::{Action, Verdict};
use crate::providers::FederatedUser;

pub struct AdminCaller<'a> {
    /// What signed the request.
    pub access_key: &'a str,
    /// The key's owner: a stored user, a federated user or root.
    pub user: &'a str,
    /// Where a provider knows the user, not the store.
    pub federated_user: Option<&'a FederatedUser>,
    pub is_root: bool,
    /// The access key has a policy of its own that has to allow things as well.
    pub is_bound: bool,
    /// What all policies say about an action, bounds included.
    pub verdict: &'a dyn Fn(Action, ActionDetails) -> Verdict,
}

/// Details of an action that policy conditions can test.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ActionDetails {
    Deployment,
    /// An access key that is to be good for so many seconds.
    Lasting(i64),
    /// The master key of this name.
    MasterKey(String),
}

impl AdminCaller<'_> {
    pub fn may(&self, action: Action) -> bool {
        (self.verdict)(action, ActionDetails::Deployment) == Verdict::Allowed
    }

    /// Fails unless one of the actions is allowed.
    pub fn check(&self, actions: &[Action]) -> Result<(), AdminError> {
        match actions.iter().any(|action| self.may(*action)) {
            true => Ok(()),
            false => Err(denied(actions)),
        }
    }

    /// As [`Self::check`], for a request about all users. The error has MinIO's exact text, on
    /// which `mc` retries for its own user only.
    pub fn check_for_all(&self, actions: &[Action]) -> Result<(), AdminError> {
        self.check(actions).map_err(|_| Reason::AccessDenied.into())
    }

    /// As [`Self::may`], for one master key.
    pub fn may_with(&self, action: Action, master_key: &str) -> bool {
        (self.verdict)(action, ActionDetails::MasterKey(master_key.to_owned())) == Verdict::Allowed
    }

    /// As [`Self::check`], for one master key.
    pub fn check_with(&self, action: Action, master_key: &str) -> Result<(), AdminError> {
        match self.may_with(action, master_key) {
            true => Ok(()),
            false => Err(denied(&[action])),
        }
    }

    /// As [`Self::check`], but callers may act on their own user unless a policy denies it.
    pub fn check_about(&self, user: &str, action: Action) -> Result<(), AdminError> {
        self.check_for(user, action, ActionDetails::Deployment)
    }

    /// As [`Self::check_about`], with additional condition values.
    pub fn check_for(
        &self,
        user: &str,
        action: Action,
        about: ActionDetails,
    ) -> Result<(), AdminError> {
        match (self.verdict)(action, about) {
            Verdict::Allowed => Ok(()),
            Verdict::Silent if user == self.user && !self.is_bound => Ok(()),
            Verdict::Silent | Verdict::Denied => Err(denied(&[action])),
        }
    }
}

fn denied(actions: &[Action]) -> AdminError {
    let names: Vec<String> = actions.iter().map(Action::to_string).collect();
    AdminError::because(Reason::AccessDenied, format!("{} is not allowed", names.join(" or ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_may_act_on_its_own_account_unless_denied() {
        let ask = |user: &str, verdict, is_bound| {
            let verdict = &move |_, _| verdict;
            let (access_key, name) = ("key-of-alice", "alice");
            let asking = AdminCaller {
                access_key,
                user: name,
                federated_user: None,
                is_root: false,
                is_bound,
                verdict,
            };
            asking.check_about(user, Action::CreateServiceAccount).is_ok()
        };
        for (verdict, own, others) in [
            (Verdict::Allowed, true, true),
            (Verdict::Silent, true, false),
            (Verdict::Denied, false, false),
        ] {
            assert_eq!(ask("alice", verdict, false), own, "{verdict:?}");
            assert_eq!(ask("bob", verdict, false), others, "{verdict:?}");
        }
        assert!(!ask("alice", Verdict::Silent, true), "whoever is bound needs a permission");
    }
}
