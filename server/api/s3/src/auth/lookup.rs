//! Looks up the stored identity for a request's access key. The lookup precedes signature
//! verification, which needs the secret.

use basalt_encoding::secret::Secret;
use basalt_engine::seam::Clock;
use basalt_iam::policy::is_user_name;

use super::authorizer::Authorizer;
use super::users::ClaimedIdentity;
use super::{AuthHead, Kind};
use crate::error::S3Error;
use crate::protocol::form::Form;
use crate::protocol::headers::HeaderLookup;

pub(super) const TOKEN: &str = "x-amz-security-token";

/// The secret of an access key, and whose key it is.
pub struct Credential {
    pub user: String,
    pub secret: Secret,
    pub expires_ms: Option<u64>,
}

/// The access key and session token in a request. Authentication reports malformed values later.
#[derive(Debug, PartialEq, Eq)]
struct ClaimedKey<'a> {
    access_key: &'a str,
    token: Option<&'a str>,
}

impl Authorizer {
    pub async fn claimant(&self, head: &AuthHead<'_>) -> Result<Option<ClaimedIdentity>, S3Error> {
        self.look_up(named(head)).await
    }

    pub(crate) async fn claimant_of_form(
        &self,
        form: &Form,
    ) -> Result<Option<ClaimedIdentity>, S3Error> {
        let token = form.get("x-amz-security-token");
        let named = access_key_of_form(form).map(|access_key| ClaimedKey { access_key, token });
        self.look_up(named).await
    }

    pub(super) async fn claimant_named(
        &self,
        access_key: &str,
        token: Option<&str>,
    ) -> Result<Option<ClaimedIdentity>, S3Error> {
        self.look_up(Some(ClaimedKey { access_key, token })).await
    }

    /// Returns the secret that verifies signatures for this access key and session token. Vended
    /// credentials count as unknown, because nobody signs in with them.
    pub async fn secret_of(
        &self,
        (access_key, token): (&str, Option<&str>),
    ) -> Result<Option<Credential>, S3Error> {
        let claimant = self.look_up(Some(ClaimedKey { access_key, token })).await?;
        let claimant = claimant.filter(|one| one.subject.vended.is_none());
        let expires_ms = claimant.as_ref().and_then(|one| one.subject.expires_ms);
        let found = self.authenticator.users.find(access_key, claimant.as_ref(), token.is_some());
        let user = claimant.as_ref().map_or(access_key, |one| &one.subject.name).to_owned();
        Ok(found.ok().map(|(_, secret)| Credential {
            user,
            secret: Secret::new(secret),
            expires_ms,
        }))
    }

    async fn look_up(
        &self,
        named: Option<ClaimedKey<'_>>,
    ) -> Result<Option<ClaimedIdentity>, S3Error> {
        let Some(ClaimedKey { access_key, token }) = named else { return Ok(None) };
        if self.authenticator.users.have(access_key) || !is_user_name(access_key) {
            return Ok(None);
        }
        let identities = &self.identities;
        let subject = match token {
            None => identities.subject(access_key).await?,
            Some(token) => identities.temporary(access_key, token).await?,
        };
        let now_ms = self.store.runtime().wall().0;
        let subject = subject.filter(|one| one.expires_ms.is_none_or(|expires| now_ms < expires));
        let (access_key, has_token) = (access_key.to_owned(), token.is_some());
        Ok(subject.map(|subject| ClaimedIdentity { access_key, subject, has_token }))
    }
}

impl<'a> AuthHead<'a> {
    /// The access key that the request claims to be signed with.
    pub fn access_key(&self) -> Option<&'a str> {
        Some(named(self)?.access_key)
    }
}

pub(crate) fn access_key_of_form(form: &Form) -> Option<&str> {
    let credential = form.get("x-amz-credential").and_then(access_key);
    credential.or_else(|| form.get("awsaccesskeyid"))
}

fn named<'a>(head: &AuthHead<'a>) -> Option<ClaimedKey<'a>> {
    let parameter = |name| head.target.query.get(name);
    let access_key = match Kind::of(head) {
        Kind::HeaderV4(fields) => {
            let fields = fields.split(',').map(str::trim);
            access_key(fields.filter_map(|field| field.strip_prefix("Credential=")).next()?)?
        }
        Kind::QueryV4 => access_key(parameter("X-Amz-Credential")?)?,
        Kind::HeaderV2(fields) => fields.rsplit_once(':')?.0,
        Kind::QueryV2 => parameter("AWSAccessKeyId")?,
        Kind::Anonymous | Kind::PostForm | Kind::Unknown(_) | Kind::Conflicting => return None,
    };
    Some(ClaimedKey { access_key, token: session_token(head) })
}

/// The session token of temporary credentials. Presigned URLs spell its parameter in two ways.
pub(super) fn session_token<'a>(head: &AuthHead<'a>) -> Option<&'a str> {
    let header = head.headers.value_of(TOKEN).and_then(|value| value.to_str().ok());
    let mut parameters = head.target.query.iter();
    let mut parameter = || parameters.find(|one| one.name.eq_ignore_ascii_case(TOKEN));
    header.or_else(|| parameter().map(|one| one.value.as_str()))
}

/// The part of a credential before its scope.
fn access_key(credential: &str) -> Option<&str> {
    credential.rsplitn(5, '/').nth(4)
}
