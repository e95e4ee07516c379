//! Who administers: whoever signs a header, which is verified as every other. What it may do is decided with the
//! policies that it has, action by action.

use super::decision::{Asker, asker};
use super::{Arrival, Gate, Head, Identity, Kind, Payload, Purpose, denied, header_fields};
use crate::admin::asking::{About, Asking};
use crate::identity::Secret;
use crate::policy::{Action, Fact, Name, Resource, Verdict};
use crate::s3::error::Failure;
use crate::trace::Signer;

pub(in crate::s3) struct Administrator {
    pub(in crate::s3) asker: Asker,
    access_key: String,
    /// Whose the access key is.
    user: String,
    /// Seals bodies on their way to it and from it.
    pub(in crate::s3) secret: Secret,
    pub(in crate::s3) payload: Payload,
}

impl Administrator {
    /// What all policies say.
    pub(in crate::s3) fn verdict(&self, action: Action, about: &About) -> Verdict {
        let ask = |resource, more: &[_]| self.asker.about_deployment(action, resource, more);
        match about {
            About::Deployment => ask(Resource::Service, &[]),
            About::Lasting(seconds) => {
                let lifetime = (Name::AccessKeySeconds, Fact::Number(*seconds));
                ask(Resource::Service, &[lifetime])
            }
            About::MasterKey(name) => ask(Resource::MasterKey(name), &[]),
        }
    }

    pub(in crate::s3) fn signer(&self) -> Signer {
        Signer { access_key: self.access_key.clone(), user: self.user.clone() }
    }

    pub(in crate::s3) fn asking_by<'a>(
        &'a self,
        verdict: &'a dyn Fn(Action, About) -> Verdict,
    ) -> Asking<'a> {
        Asking {
            access_key: &self.access_key,
            user: &self.user,
            guest: self.asker.guest(),
            is_root: self.asker.has_all_rights(),
            is_bound: self.asker.bounds().is_some(),
            verdict,
        }
    }

    pub(in crate::s3) fn asking<T>(&self, check: impl FnOnce(&Asking<'_>) -> T) -> T {
        check(&self.asking_by(&|action, about| self.verdict(action, &about)))
    }
}

impl Gate {
    /// Fails unless somebody signed the header. The region is anybody's choice: `mc admin` signs for none. Policies
    /// are asked about `now_ms`.
    pub(in crate::s3) fn administrator(
        &self,
        head: &Head<'_>,
        arrival: Arrival,
        now_ms: u64,
    ) -> Result<Administrator, Failure> {
        let Kind::HeaderV4(fields) = Kind::of(head) else {
            self.authenticate(head, arrival.now_ms)?;
            return Err(denied("Administration needs a signature in the header."));
        };
        let authenticated = self.header(head, fields, arrival.now_ms, Purpose::Administration)?;
        let [credential, ..] = header_fields(fields)?;
        let access_key = credential.rsplitn(5, '/').nth(4).expect("it was verified");
        let has_token = head.claimant.is_some_and(|claimant| claimant.has_token);
        let (_, secret) = self.users.find(access_key, head.claimant, has_token)?;
        let user = match &authenticated.identity {
            Identity::Root => self.users.root_name(),
            Identity::User(subject) => &subject.name,
            Identity::Anonymous => return Err(denied("Nobody administers without a signature.")),
        };
        Ok(Administrator {
            asker: asker(&authenticated, Arrival { now_ms, ..arrival }),
            access_key: access_key.to_owned(),
            user: user.to_owned(),
            secret: Secret::new(secret),
            payload: authenticated.payload,
        })
    }

    /// Whether nobody whom the store keeps can have this access key.
    pub(in crate::s3) fn is_reserved(&self, access_key: &str) -> bool {
        self.users.have(access_key)
    }
}
