//! Resolves access keys to root, to users declared in the users file, or to the stored identity
//! that was looked up for the request.

use std::cell::Cell;
use std::rc::Rc;

use basalt_encoding::secret::Secret;
use basalt_iam::identity::{FileUsers, Rights, Subject};
use basalt_iam::policy::ConditionValues;
use basalt_iam::users_file::User;

use super::mismatch::unknown_key;
use crate::error::{Code, S3Error};
use crate::protocol::context::Identity;

/// The root user's access key and secret.
#[derive(Clone)]
pub struct Credentials {
    access_key: String,
    secret_key: String,
}

impl Credentials {
    pub fn new(access_key: impl Into<String>, secret_key: impl Into<String>) -> Self {
        Self { access_key: access_key.into(), secret_key: secret_key.into() }
    }

    pub fn access_key(&self) -> &str {
        &self.access_key
    }
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Credentials({})", self.access_key)
    }
}

/// The stored identity that a request claims. Its signature is not verified yet.
pub struct ClaimedIdentity {
    pub(crate) access_key: String,
    pub(crate) subject: Rc<Subject>,
    /// By a session token, which goes with the access key.
    pub(crate) has_token: bool,
}

pub(super) struct Users {
    root: Credentials,
    pub(super) declared: Rc<FileUsers>,
    /// The setting `api root_access`.
    pub(super) permits_root: Cell<bool>,
}

impl Users {
    pub(super) fn new(root: Credentials, users: Vec<User>) -> Self {
        let declared = users.into_iter().map(|user| {
            let subject = Subject {
                name: user.name.clone(),
                secret: Secret::new(user.secret),
                rights: Rights::Of(user.policy.map(Rc::new).into_iter().collect()),
                bounds: None,
                expires_ms: None,
                federated_user: None,
                facts: ConditionValues::default(),
                vended: None,
            };
            (user.name, Rc::new(subject))
        });
        Self { root, declared: Rc::new(declared.collect()), permits_root: Cell::new(true) }
    }

    /// Whether this access key belongs to root or a declared user.
    pub(super) fn have(&self, access_key: &str) -> bool {
        access_key == self.root.access_key || self.declared.contains_key(access_key)
    }

    /// Returns the owner and secret of an access key. Root takes precedence over the users file and
    /// the store.
    pub(super) fn find<'a>(
        &'a self,
        access_key: &str,
        claimant: Option<&'a ClaimedIdentity>,
        has_token: bool,
    ) -> Result<(Identity, &'a str), S3Error> {
        let claimant = claimant.filter(|claimant| claimant.access_key == access_key);
        if has_token != claimant.is_some_and(|claimant| claimant.has_token) {
            return Err(S3Error::new(Code::InvalidToken, "The session token is not valid."));
        }
        if access_key == self.root.access_key {
            self.check_root_access(access_key)?;
            return Ok((Identity::Root, &self.root.secret_key));
        }
        let claimed = claimant.map(|claimant| &claimant.subject);
        let subject =
            self.declared.get(access_key).or(claimed).ok_or_else(|| unknown_key(access_key))?;
        let holder = subject.vended.as_ref().map_or(subject, |vended| &vended.caller);
        if matches!(holder.rights, Rights::All) {
            self.check_root_access(access_key)?;
        }
        let identity = match (&subject.rights, &subject.bounds) {
            (Rights::All, None) => Identity::Root,
            _ => Identity::User(Rc::clone(subject)),
        };
        Ok((identity, subject.secret.reveal()))
    }

    fn check_root_access(&self, access_key: &str) -> Result<(), S3Error> {
        if self.permits_root.get() {
            return Ok(());
        }
        let text = "Root and its access keys are disabled by the setting api root_access.";
        Err(S3Error::new(Code::InvalidAccessKeyId, text).with("AWSAccessKeyId", access_key))
    }

    pub(super) fn root_name(&self) -> &str {
        &self.root.access_key
    }
}
