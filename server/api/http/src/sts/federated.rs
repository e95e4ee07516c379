//! Issues temporary credentials to federated users, who have no access key and authenticate through
//! an identity provider.

use std::time::Duration;

use basalt_iam::identity::{Holder, SESSION_TOKEN_BYTES_MAX, TemporaryCredentials};
use basalt_iam::providers::openid::{Grants, PresentedToken, Provider};
use basalt_iam::providers::{self, FederatedUser, Providers, Source};
use basalt_s3::auth::{Arrival, check_federated_user};
use basalt_s3::error::{Code, S3Error};
use basalt_s3::protocol::response::{self, S3Response};
use basalt_s3::protocol::target::Query;

use super::{
    CredentialOptions, SECONDS, SECONDS_MAX, TokenService, action, assumed_user, document, invalid,
    unsupported,
};

impl TokenService {
    /// Issues credentials to a user authenticated by an identity provider.
    pub(super) async fn let_in(
        &self,
        form: &Query,
        arrival: Arrival,
    ) -> Result<S3Response, S3Error> {
        let now_ms = arrival.now_ms;
        let (root, result, of_subject) = match action(form)? {
            "AssumeRoleWithLDAPIdentity" => return self.let_in_by_name(form, arrival).await,
            "AssumeRoleWithWebIdentity" => (
                "AssumeRoleWithWebIdentityResponse",
                "AssumeRoleWithWebIdentityResult",
                "SubjectFromWebIdentityToken",
            ),
            "AssumeRoleWithClientGrants" => (
                "AssumeRoleWithClientGrantsResponse",
                "AssumeRoleWithClientGrantsResult",
                "SubjectFromToken",
            ),
            "AssumeRole" => {
                let text = "AssumeRole needs a signature with a user's own access key.";
                return Err(S3Error::new(Code::AccessDenied, text));
            }
            "GetCallerIdentity" => {
                return Err(S3Error::new(
                    Code::AccessDenied,
                    "GetCallerIdentity needs a signature.",
                ));
            }
            other => return Err(unsupported(other)),
        };
        let wanted = CredentialOptions::read(form)?;
        let providers = self.identities.providers().await?;
        let provider = asked(&providers, form.filled("RoleArn"))?;
        // SDKs send a token file as it is, with its final newline.
        let trimmed = |name| form.get(name).map(str::trim_ascii).filter(|text| !text.is_empty());
        let token = trimmed("WebIdentityToken").or_else(|| trimmed("Token"));
        let shown = PresentedToken {
            token: token.ok_or_else(|| invalid("The WebIdentityToken is missing."))?,
            access_token: trimmed("WebIdentityAccessToken"),
            nonce: None,
        };
        let (federated_user, ends_ms) = self.verifier.authenticate(provider, shown, now_ms).await?;
        // The credentials do not outlast the provider's token.
        let seconds = ends_ms.saturating_sub(now_ms) / 1000;
        let seconds = seconds.min(wanted.seconds.unwrap_or(SECONDS_MAX));
        let made = self.make_for(&federated_user, seconds, &wanted, arrival).await?;
        let more = |xml: &mut basalt_encoding::xml::Writer| {
            assumed_user(xml);
            xml.text(of_subject, federated_user.source.subject());
        };
        Ok(response::xml(document(root, result, &made, more)))
    }

    /// As [`Self::let_in`], by a name and a password that a directory knows.
    async fn let_in_by_name(&self, form: &Query, arrival: Arrival) -> Result<S3Response, S3Error> {
        let filled = |name| {
            let text = "LDAPUsername and LDAPPassword cannot be empty.";
            form.filled(name).ok_or_else(|| S3Error::new(Code::MissingParameter, text))
        };
        let shown = (filled("LDAPUsername")?, filled("LDAPPassword")?);
        let wanted = CredentialOptions::read(form)?;
        let providers = self.identities.providers().await?;
        let directory = providers.checked_ldap()?;
        let directory = directory.ok_or_else(|| invalid("No LDAP directory is set up here."))?;
        let federated_user = self.directories.authenticate(directory, shown, arrival.peer).await?;
        let seconds = wanted.seconds.unwrap_or(SECONDS);
        let made = self.make_for(&federated_user, seconds, &wanted, arrival).await?;
        let (root, result) =
            ("AssumeRoleWithLDAPIdentityResponse", "AssumeRoleWithLDAPIdentityResult");
        Ok(response::xml(document(root, result, &made, |_| {})))
    }

    /// Signs an LDAP user in to the console. Returns `None` if no directory is configured or it
    /// rejects the credentials.
    pub(crate) async fn ldap_console_sign_in(
        &self,
        shown: (&str, &str),
        seconds: u64,
        arrival: Arrival,
    ) -> Result<Option<TemporaryCredentials>, S3Error> {
        let providers = self.identities.providers().await?;
        let is_filled = !shown.0.is_empty() && !shown.1.is_empty();
        let Some(directory) = providers.ldap.as_ref().filter(|_| is_filled) else {
            return Ok(None);
        };
        let found = self.directories.authenticate(directory, shown, arrival.peer).await;
        let federated_user = match found {
            Err(providers::Error::Refused(_)) => return Ok(None),
            found => found?,
        };
        let wanted = CredentialOptions { seconds: None, policy: None };
        self.make_for(&federated_user, seconds, &wanted, arrival).await.map(Some)
    }

    /// Creates the credentials. A user without any policy is rejected here, rather than on each
    /// later request.
    pub(super) async fn make_for(
        &self,
        federated_user: &FederatedUser,
        seconds: u64,
        wanted: &CredentialOptions,
        arrival: Arrival,
    ) -> Result<TemporaryCredentials, S3Error> {
        let identities = &self.identities;
        let policies = identities.federated_policies(federated_user).await?;
        if policies.is_empty() {
            return Err(invalid(match &federated_user.source {
                Source::OpenId { .. } => {
                    let names = identities
                        .federated_policy_names(federated_user)
                        .await?
                        .unwrap_or_default();
                    let names = names.join(",");
                    format!(
                        "None of the given policies (`{names}`) are defined, credentials will not be generated"
                    )
                }
                Source::Ldap { groups, .. } => format!(
                    "expecting a policy to be set for user `{}` or one of their groups: `{}` - rejecting this \
                     request",
                    federated_user.name,
                    groups.join("`,`")
                ),
            }));
        }
        if let Source::OpenId { .. } = &federated_user.source {
            // A request without a duration is authorized for the maximum, which it receives.
            check_federated_user(
                federated_user,
                &policies,
                wanted.seconds.unwrap_or(seconds),
                arrival,
            )?;
        }
        let (lasting, holder) = (Duration::from_secs(seconds), Holder::Federated(federated_user));
        let made = identities.make_temporary(holder, lasting, wanted.policy.as_deref()).await?;
        if made.token.len() > SESSION_TOKEN_BYTES_MAX {
            return Err(too_long(&made));
        }
        Ok(made)
    }
}

fn too_long(made: &TemporaryCredentials) -> S3Error {
    if made.has_groups_in_token {
        let text = format!(
            "The groups and claims of this user do not fit into a session token of {SESSION_TOKEN_BYTES_MAX} bytes, \
             and could not be written to the drives. Try again when the server accepts writes."
        );
        return S3Error::new(Code::ServiceUnavailable, text);
    }
    invalid(format!(
        "The session token would have more than {SESSION_TOKEN_BYTES_MAX} bytes. Use a shorter Policy."
    ))
}

/// The provider that has the requested role. Some clients must send a role, so if no provider has it, this is the
/// provider whose tokens name policies in a claim.
fn asked<'a>(providers: &'a Providers, role: Option<&str>) -> Result<&'a Provider, S3Error> {
    let all = || providers.openid.iter();
    let by_role = role.and_then(|role| all().find(|one| one.role_arn() == Some(role)));
    let by_claim = || all().find(|one| matches!(one.grants, Grants::Claim(_)));
    by_role.or_else(by_claim).ok_or_else(|| match role {
        Some(role) => invalid(format!("No identity provider has the role {role}.")),
        None => invalid("No configured identity provider can be used without a RoleArn."),
    })
}
