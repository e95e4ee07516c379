//! Admin API errors, with MinIO's codes, statuses and texts. Set-up scripts match the status, and
//! the Terraform provider matches code and text.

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
    DecommissionRefused = 400 "XMinioDecommissionNotAllowed" "The decommission request is refused",
    DirectoryMissing = 501 "XMinioLDAPNotEnabled" "LDAP is not enabled. LDAP must be enabled to make LDAP requests.",
    DirectoryUnanswered = 503 "ServiceUnavailable" "The LDAP server is unreachable or returned an unexpected response.",
    GroupDisabled = 400 "XMinioAdminGroupDisabled" "The specified group is disabled.",
    GroupNotEmpty = 400 "XMinioAdminGroupNotEmpty" "The specified group is not empty - cannot remove it.",
    InvalidArgument = 400 "XMinioAdminInvalidArgument" "Invalid arguments specified.",
    InvalidRequest = 400 "InvalidRequest" "Invalid Request",
    KeyServiceRefused = 400 "kms:NotAuthorized" "The key service has refused the request.",
    KeyServiceUnanswered = 503 "ServiceUnavailable" "The key service cannot be used now.",
    LoginNameExpected = 400 "XMinioLDAPExpectedLoginName" "Expected LDAP short username but was given full DN.",
    ListingTooLarge = 503 "ServiceUnavailable" "The node has too little memory for this listing or export.",
    MasterKeyExists = 409 "kms:KeyAlreadyExists" "A key with this ID already exists.",
    MasterKeyMissing = 501 "NotImplemented" "Server side encryption specified but KMS is not configured",
    MasterKeyOnly = 501 "kms:NotSupported" "This operation is not supported: the server has only its master key.",
    NameInvalid = 400 "XMinioInvalidResource" "Policy, user and group names must not contain control characters, commas or slashes, or begin or end with a space.",
    NoSuchAccessKey = 404 "XMinioAdminNoSuchAccessKey" "The specified access key does not exist.",
    NoSuchGroup = 404 "XMinioAdminNoSuchGroup" "The specified group does not exist.",
    NoSuchPast = 404 "XMinioConfigNotFoundError" "The configuration history has no such entry.",
    NoSuchPolicy = 404 "XMinioAdminNoSuchPolicy" "The canned policy does not exist.",
    NoSuchServiceAccount = 404 "XMinioInvalidIAMCredentials" "The specified service account is not found",
    NoSuchTarget = 400 "XMinioAdminNoSuchConfigTarget" "No such named configuration target exists",
    NoSuchUser = 404 "XMinioAdminNoSuchUser" "The specified user does not exist.",
    NothingToReset = 404 "XMinioConfigNotFoundError" "The specified target is not configured.",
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
    RebalanceNeedless = 501 "NotImplemented" "No pool was added. Rebalancing starts automatically when a pool is added.",
    RebalanceRefused = 400 "XMinioRebalanceNotAllowed" "The rebalance request is refused",
    RebalanceNotStarted = 404 "XMinioAdminRebalanceNotStarted" "Pool rebalance is not started",
    RemoteTargetInUse = 400 "XMinioAdminRemoteRemoveDisallowed" "A replication rule uses this target; remove the rule first.",
    RemoteTargetMissing = 404 "XMinioAdminRemoteTargetNotFoundError" "The remote target does not exist",
    RemoteTargetNotDone = 501 "NotImplemented" "This remote target option is not supported; omit it",
    RemoteTargetUnanswered = 400 "XMinioAdminReplicationRemoteConnectionError" "The remote target cannot be used; check its address and credentials",
    RemoteTargetUnsuitable = 400 "InvalidRequest" "The remote target cannot hold this rule's replicas",
    RemoteTargetUnversioned = 400 "RemoteTargetNotVersionedError" "The remote target's bucket is not versioned; enable versioning on it.",
    RemoteTargetWithoutLock = 400 "ReplicationDestinationMissingLockError" "The source bucket has object lock, but the remote target's bucket does not; enable object lock on it.",
    Reserved = 403 "XMinioInvalidIAMCredentials" "Credential is not allowed to be same as admin access key",
    SecretInvalid = 400 "XMinioAdminInvalidSecretKey" "The secret key is invalid.",
    SettingRefused = 400 "XMinioConfigError" "The setting is not supported.",
    SecretMissing = 400 "XMinioAdminNoSecretKey" "No secret key was provided.",
    SitesRefused = 400 "XMinioSiteReplicationInvalidRequest" "Invalid site replication request",
    SitesNotNotified = 400 "XMinioSiteReplicationPeerResp" "Site replication was removed from this deployment, but not all sites could be notified",
    TargetUnusable = 400 "XMinioAdminConfigBadJSON" "The target cannot be used",
    TierBucketMissing = 400 "XMinioAdminTierBucketNotFound" "The tier's bucket does not exist; create it first",
    TierCredentialsInvalid = 400 "XMinioAdminTierInvalidCredentials" "The tier's credentials must allow putting, getting and deleting objects",
    TierCredentialsMissing = 403 "XMinioAdminTierMissingCredentials" "A tier needs an access key and a secret key; roles are not supported.",
    TierExists = 409 "XMinioAdminTierAlreadyExists" "Specified remote tier already exists",
    TierInvalid = 400 "XMinioAdminTierInvalidConfig" "The tier cannot be used",
    TierMissing = 404 "XMinioAdminTierNotFound" "Specified remote tier was not found",
    TierNameInvalid = 400 "XMinioAdminTierNameNotUpperCase" "A tier name must have at most 64 characters: upper-case letters, digits and, after the first character, any of -_.",
    TierNameReserved = 400 "XMinioAdminTierReserved" "The tier name is reserved for a storage class; choose another.",
    TierNeeded = 400 "XMinioAdminTierBackendNotEmpty" "The tier holds object versions, or transitions to it are in progress; remove its lifecycle rules, then delete the versions or copy them onto themselves.",
    TierTypeUnsupported = 400 "XMinioAdminTierTypeUnsupported" "The tier type must be minio or s3.",
}

/// An admin API error: its code and message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct AdminError {
    pub reason: Reason,
    pub message: Cow<'static, str>,
}

impl AdminError {
    /// Appends a detail to the code's standard text.
    pub fn because(reason: Reason, what: impl std::fmt::Display) -> Self {
        Self { reason, message: format!("{} ({what})", reason.text()).into() }
    }
}

impl From<Reason> for AdminError {
    fn from(reason: Reason) -> Self {
        Self { reason, message: reason.text().into() }
    }
}
