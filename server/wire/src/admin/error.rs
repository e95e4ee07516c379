//! Why an administrator does not get what it asked for, by the codes, statuses and texts of MinIO's admin API:
//! set-up scripts decide by the status, Terraform's provider by code and text.

use std::borrow::Cow;

macro_rules! reasons {
    ($($reason:ident = $status:literal $code:literal $text:literal,)*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Reason { $($reason,)* }

        impl Reason {
            pub fn code(self) -> &'static str {
                match self { $(Self::$reason => $code,)* }
            }
            pub fn status(self) -> u16 {
                match self { $(Self::$reason => $status,)* }
            }
            fn text(self) -> &'static str {
                match self { $(Self::$reason => $text,)* }
            }
        }
    };
}

reasons! {
    AccessDenied = 403 "AccessDenied" "Access Denied.",
    AccessKeyInvalid = 400 "XMinioAdminInvalidAccessKey" "The access key is invalid.",
    AccessKeyMissing = 400 "XMinioAdminNoAccessKey" "No access key was provided.",
    AccessKeyTaken = 400 "XMinioIAMServiceAccountNotAllowed" "Specified service account action is not allowed: the service account access key already taken",
    BodyTooLong = 400 "XMinioAdminConfigTooLarge" "The body of the request is too long.",
    BodyUnreadable = 400 "XMinioAdminConfigBadJSON" "JSON configuration provided is of incorrect format",
    DirectoryMissing = 501 "XMinioLDAPNotEnabled" "LDAP is not enabled. LDAP must be enabled to make LDAP requests.",
    DirectoryUnanswered = 503 "ServiceUnavailable" "The directory does not answer as it should.",
    GroupDisabled = 400 "XMinioAdminGroupDisabled" "The specified group is disabled.",
    GroupNotEmpty = 400 "XMinioAdminGroupNotEmpty" "The specified group is not empty - cannot remove it.",
    InvalidArgument = 400 "XMinioAdminInvalidArgument" "Invalid arguments specified.",
    InvalidRequest = 400 "InvalidRequest" "Invalid Request",
    LoginNameExpected = 400 "XMinioLDAPExpectedLoginName" "Expected LDAP short username but was given full DN.",
    MasterKeyExists = 500 "InternalError" "We encountered an internal error, please try again. (key with given key ID already exits)",
    MasterKeyMissing = 501 "NotImplemented" "Server side encryption specified but KMS is not configured",
    MasterKeyOnly = 500 "InternalError" "We encountered an internal error, please try again. (requested functionality is not supported)",
    NameInvalid = 400 "XMinioInvalidResource" "Names of policies, users and groups have no control characters, commas or slashes, and no blanks at their ends.",
    NoSuchAccessKey = 404 "XMinioAdminNoSuchAccessKey" "The specified access key does not exist.",
    NoSuchGroup = 404 "XMinioAdminNoSuchGroup" "The specified group does not exist.",
    NoSuchPast = 404 "XMinioConfigNotFoundError" "There is no such change to go back to.",
    NoSuchPolicy = 404 "XMinioAdminNoSuchPolicy" "The canned policy does not exist.",
    NoSuchServiceAccount = 404 "XMinioInvalidIAMCredentials" "The specified service account is not found",
    NoSuchTarget = 400 "XMinioAdminNoSuchConfigTarget" "No such named configuration target exists",
    NoSuchUser = 404 "XMinioAdminNoSuchUser" "The specified user does not exist.",
    NothingToReset = 404 "XMinioConfigNotFoundError" "Nothing is set of that target.",
    NotAllowed = 403 "XMinioIAMActionNotAllowed" "Specified IAM action is not allowed",
    OnePolicy = 400 "XMinioAdminInvalidRequest" "Only a single policy may be specified here.",
    ProviderExists = 400 "XMinioAdminConfigIDPCfgNameAlreadyExists" "An IDP configuration with the given name already exists",
    ProviderKindInvalid = 400 "XMinioAdminConfigInvalidIDPType" "Invalid IDP configuration type - must be one of [ldap openid]",
    ProviderMissing = 400 "XMinioAdminConfigIDPCfgNameDoesNotExist" "No such IDP configuration exists",
    ProviderOfEnvironment = 400 "XMinioAdminConfigEnvOverridden" "Unable to update config via Admin API due to environment variable override",
    PolicyInUse = 400 "XMinioIAMPolicyInUse" "The policy cannot be removed, as it is in use",
    PolicyMalformed = 400 "XMinioMalformedIAMPolicy" "The policy is not valid.",
    PolicyNameInvalid = 400 "PolicyInvalidName" "Policy name may not contain comma",
    PolicyUnchanged = 400 "XMinioAdminPolicyChangeAlreadyApplied" "The specified policy change is already in effect.",
    RebalanceNeedless = 501 "NotImplemented" "No pool was added. When one is, keys move to it by themselves.",
    RebalanceNotStarted = 404 "XMinioAdminRebalanceNotStarted" "Pool rebalance is not started",
    RemoteTargetInUse = 400 "XMinioAdminRemoteRemoveDisallowed" "A replication rule names this target; remove the rule first.",
    RemoteTargetMissing = 404 "XMinioAdminRemoteTargetNotFoundError" "The remote target does not exist",
    RemoteTargetNotDone = 501 "NotImplemented" "This is not implemented of a remote target; leave it out",
    RemoteTargetUnanswered = 400 "XMinioAdminReplicationRemoteConnectionError" "The remote target cannot be used; check its address and credentials",
    RemoteTargetUnversioned = 400 "RemoteTargetNotVersionedError" "The bucket of the remote target keeps no versions; enable its versioning.",
    RemoteTargetWithoutLock = 400 "ReplicationDestinationMissingLockError" "The bucket has object lock, and that of the remote target has none; give it one.",
    Reserved = 403 "XMinioInvalidIAMCredentials" "Credential is not allowed to be same as admin access key",
    SecretInvalid = 400 "XMinioAdminInvalidSecretKey" "The secret key is invalid.",
    SettingRefused = 400 "XMinioConfigError" "The setting is not possible here.",
    SecretMissing = 400 "XMinioAdminNoSecretKey" "No secret key was provided.",
    SitesRefused = 400 "XMinioSiteReplicationInvalidRequest" "The sites cannot be changed so",
    SitesUntold = 400 "XMinioSiteReplicationPeerResp" "This deployment has no sites any more, but not all of them know it",
    TargetUnusable = 400 "XMinioAdminConfigBadJSON" "The target cannot be used",
    TierBucketMissing = 400 "XMinioAdminTierBucketNotFound" "The bucket of the tier does not exist; make it first",
    TierCredentialsInvalid = 400 "XMinioAdminTierInvalidCredentials" "The tier does not let these credentials put, get and delete",
    TierCredentialsMissing = 403 "XMinioAdminTierMissingCredentials" "A tier needs an access key and its secret; roles are not taken.",
    TierExists = 409 "XMinioAdminTierAlreadyExists" "Specified remote tier already exists",
    TierInvalid = 400 "XMinioAdminTierInvalidConfig" "The tier cannot be used",
    TierMissing = 404 "XMinioAdminTierNotFound" "Specified remote tier was not found",
    TierNameInvalid = 400 "XMinioAdminTierNameNotUpperCase" "The name of a tier has capitals, digits and -_. behind the first, 64 at most.",
    TierNameReserved = 400 "XMinioAdminTierReserved" "That is the name of a storage class; choose another.",
    TierNeeded = 400 "XMinioAdminTierBackendNotEmpty" "Versions are on the tier, or on their way there; remove its rules, and delete them or copy them onto themselves.",
    TierTypeUnsupported = 400 "XMinioAdminTierTypeUnsupported" "A tier is of type minio or s3.",
}

/// A reason, and what exactly is wrong.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Refusal {
    pub reason: Reason,
    pub message: Cow<'static, str>,
}

impl Refusal {
    /// Says so behind the reason's own text.
    pub fn because(reason: Reason, what: impl std::fmt::Display) -> Self {
        Self { reason, message: format!("{} ({what})", reason.text()).into() }
    }
}

impl From<Reason> for Refusal {
    fn from(reason: Reason) -> Self {
        Self { reason, message: reason.text().into() }
    }
}
