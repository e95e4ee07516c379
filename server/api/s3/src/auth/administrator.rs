//! Authenticates admin API callers by an ordinary header signature. Each action is then authorized
//! against the caller's policies.

use basalt_encoding::secret::Secret;
use basalt_iam::admin_caller::{ActionDetails, AdminCaller};
use basalt_iam::policy::{Action, ConditionValue, Name, Resource, Verdict};
use basalt_notify::trace::Signer;

use super::conditions::Arrival;
use super::decision::{Requester, new_requester};
use super::signature_fields::header_fields;
use super::{AuthHead, Authenticator, Kind, Purpose, denied};
use crate::error::S3Error;
use crate::protocol::context::Identity;
use crate::protocol::payload::Payload;

pub struct Administrator {
    pub requester: Requester,
    access_key: String,
    /// Whose the access key is.
    user: String,
    /// Seals bodies on their way to it and from it.
    pub secret: Secret,
    pub payload: Payload,
}

impl Administrator {
    /// The combined result of all applicable policies.
    pub fn verdict(&self, action: Action, about: &ActionDetails) -> Verdict {
        let ask = |resource, more: &[_]| self.requester.about_deployment(action, resource, more);
        match about {
            ActionDetails::Deployment => ask(Resource::Service, &[]),
            ActionDetails::Lasting(seconds) => {
                let lifetime = (Name::AccessKeySeconds, ConditionValue::Number(*seconds));
                ask(Resource::Service, &[lifetime])
            }
            ActionDetails::MasterKey(name) => ask(Resource::MasterKey(name), &[]),
        }
    }

    pub fn signer(&self) -> Signer {
        Signer { access_key: self.access_key.clone(), user: self.user.clone() }
    }

    pub fn asking_by<'a>(
        &'a self,
        verdict: &'a dyn Fn(Action, ActionDetails) -> Verdict,
    ) -> AdminCaller<'a> {
        AdminCaller {
            access_key: &self.access_key,
            user: &self.user,
            federated_user: self.requester.federated_user(),
            is_root: self.requester.has_all_rights(),
            is_bound: self.requester.bounds().is_some(),
            verdict,
        }
    }

    pub fn asking<T>(&self, check: impl FnOnce(&AdminCaller<'_>) -> T) -> T {
        check(&self.asking_by(&|action, about| self.verdict(action, &about)))
    }
}

impl Authenticator {
    /// Requires a valid header signature. Any region is accepted, because `mc admin` signs without
    /// one. Policies are evaluated at `now_ms`.
    pub fn administrator(
        &self,
        head: &AuthHead<'_>,
        arrival: Arrival,
        now_ms: u64,
    ) -> Result<Administrator, S3Error> {
        let Kind::HeaderV4(fields) = Kind::of(head) else {
            self.authenticate(head, arrival.now_ms)?;
            return Err(denied("The admin API requires a signature in the Authorization header."));
        };
        let authenticated = self.header(head, fields, arrival.now_ms, Purpose::Administration)?;
        let [credential, ..] = header_fields(fields)?;
        let access_key = credential.rsplitn(5, '/').nth(4).expect("it was verified");
        let has_token = head.claimant.is_some_and(|claimant| claimant.has_token);
        let (_, secret) = self.users.find(access_key, head.claimant, has_token)?;
        let user = match &authenticated.identity {
            Identity::Root => self.users.root_name(),
            Identity::User(subject) => &subject.name,
            Identity::Anonymous => {
                return Err(denied("The admin API does not accept anonymous requests."));
            }
        };
        Ok(Administrator {
            requester: new_requester(&authenticated, Arrival { now_ms, ..arrival }),
            access_key: access_key.to_owned(),
            user: user.to_owned(),
            secret: Secret::new(secret),
            payload: authenticated.payload,
        })
    }

    pub(super) fn is_file_user(&self, name: &str) -> bool {
        self.users.declared.contains_key(name)
    }

    /// Whether this access key is unavailable to stored identities.
    pub fn is_reserved(&self, access_key: &str) -> bool {
        self.users.have(access_key)
    }
}
