//! The S3, table, admin and KMS actions and their resource types. Policies may also name actions that this
//! server never checks, because existing policies contain them.

use std::collections::BTreeSet;
use std::fmt;

use super::document::PolicyOwner;
use super::key::ConditionValues;
use super::pattern::{Pattern, Syntax};

/// The type of resource that an action applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// S3, of no bucket.
    Service,
    Bucket,
    Object,
    /// The deployment, its settings and its identities.
    Administration,
    /// Keys that encrypt.
    Keys,
    /// Temporary credentials.
    Tokens,
    /// The warehouses, namespaces, tables and views of the Iceberg catalog.
    Tables,
}

impl Scope {
    /// What names of its actions begin with.
    fn prefix(self) -> &'static str {
        match self {
            Self::Service | Self::Bucket | Self::Object => "s3",
            Self::Administration => "admin",
            Self::Keys => "kms",
            Self::Tokens => "sts",
            Self::Tables => "s3tables",
        }
    }

    pub fn is_of_s3(self) -> bool {
        matches!(self, Self::Service | Self::Bucket | Self::Object)
    }
}

macro_rules! actions {
    ($($scope:ident { $($action:ident $(= $name:literal)?,)* })*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Action { $($($action,)*)* }

        impl Action {
            pub const ALL: &[Self] = &[$($(Self::$action,)*)*];

            /// Without what it is an action of.
            fn name(self) -> &'static str {
                match self { $($(Self::$action => name_of!($action $($name)?),)*)* }
            }

            pub fn scope(self) -> Scope {
                match self { $($(Self::$action => Scope::$scope,)*)* }
            }
        }
    };
}

macro_rules! name_of {
    ($action:ident) => {
        stringify!($action)
    };
    ($action:ident $name:literal) => {
        $name
    };
}

actions! {
    Service {
        ListAllMyBuckets,
        ListenNotification,
    }
    Bucket {
        CreateBucket,
        DeleteBucket,
        DeleteBucketCors,
        DeleteBucketPolicy,
        DeleteBucketWebsite,
        ForceDeleteBucket,
        GetAccelerateConfiguration,
        GetAnalyticsConfiguration,
        GetBucketAcl,
        GetBucketCORS,
        GetBucketLocation,
        GetBucketLogging,
        GetBucketNotification,
        GetBucketObjectLockConfiguration,
        GetBucketOwnershipControls,
        GetBucketPolicy,
        GetBucketPolicyStatus,
        GetBucketPublicAccessBlock,
        GetBucketRequestPayment,
        GetBucketTagging,
        GetBucketVersioning,
        GetBucketWebsite,
        GetEncryptionConfiguration,
        GetIntelligentTieringConfiguration,
        GetInventoryConfiguration,
        GetLifecycleConfiguration,
        GetMetricsConfiguration,
        GetReplicationConfiguration,
        HeadBucket,
        ListBucket,
        ListBucketMultipartUploads,
        ListBucketVersions,
        ListenBucketNotification,
        PutAccelerateConfiguration,
        PutAnalyticsConfiguration,
        PutBucketAcl,
        PutBucketCORS,
        PutBucketLogging,
        PutBucketNotification,
        PutBucketObjectLockConfiguration,
        PutBucketOwnershipControls,
        PutBucketPolicy,
        PutBucketPublicAccessBlock,
        PutBucketRequestPayment,
        PutBucketTagging,
        PutBucketVersioning,
        PutBucketWebsite,
        PutEncryptionConfiguration,
        PutIntelligentTieringConfiguration,
        PutInventoryConfiguration,
        PutLifecycleConfiguration,
        PutMetricsConfiguration,
        PutReplicationConfiguration,
        ResetBucketReplicationState,
    }
    Object {
        AbortMultipartUpload,
        BypassGovernanceRetention,
        DeleteObject,
        DeleteObjectTagging,
        DeleteObjectVersion,
        DeleteObjectVersionTagging,
        GetObject,
        GetObjectAcl,
        GetObjectAttributes,
        GetObjectLegalHold,
        GetObjectRetention,
        GetObjectTagging,
        GetObjectTorrent,
        GetObjectVersion,
        GetObjectVersionAcl,
        GetObjectVersionAttributes,
        GetObjectVersionForReplication,
        GetObjectVersionTagging,
        GetObjectVersionTorrent,
        InitiateReplication,
        ListMultipartUploadParts,
        ObjectOwnerOverrideToBucketOwner,
        PutObject,
        PutObjectAcl,
        PutObjectFanOut,
        PutObjectLegalHold,
        PutObjectRetention,
        PutObjectTagging,
        PutObjectVersionAcl,
        PutObjectVersionTagging,
        ReplicateDelete,
        ReplicateObject,
        ReplicateTags,
        RestoreObject,
    }
    Administration {
        AddUserToGroup,
        AttachUserOrGroupPolicy,
        BandwidthMonitor,
        CancelBatchJob,
        ConfigUpdate,
        ConsoleLog,
        CreatePolicy,
        CreateServiceAccount,
        CreateUser,
        DataUsageInfo,
        Decommission,
        DeletePolicy,
        DeleteUser,
        DescribeBatchJob,
        DisableGroup,
        DisableUser,
        EnableGroup,
        EnableUser,
        ExportBucketMetadata,
        ExportIam = "ExportIAM",
        ForceUnlock,
        GetBucketQuota,
        GetBucketTarget,
        GetGroup,
        GetPolicy,
        GetUser,
        Heal,
        HealthInfo = "OBDInfo",
        ImportBucketMetadata,
        ImportIam = "ImportIAM",
        InspectData,
        KmsCreateKey = "KMSCreateKey",
        KmsKeyStatus = "KMSKeyStatus",
        LicenseInfo,
        ListBatchJobs,
        ListGroups,
        ListServiceAccounts,
        ListTemporaryAccounts,
        ListTier,
        ListUserPolicies,
        ListUsers,
        Profiling,
        Prometheus,
        Rebalance,
        RemoveServiceAccount,
        RemoveUserFromGroup,
        ReplicationDiff,
        ServerInfo,
        ServerTrace,
        ServerUpdate,
        ServiceFreeze,
        ServiceRestart,
        ServiceStop,
        SetBucketQuota,
        SetBucketTarget,
        SetTier,
        SiteReplicationAdd,
        SiteReplicationDisable,
        SiteReplicationInfo,
        SiteReplicationOperation,
        SiteReplicationRemove,
        SiteReplicationResync,
        StartBatchJob,
        StorageInfo,
        TopLocksInfo,
        UpdatePolicyAssociation,
        UpdateServiceAccount,
    }
    Keys {
        KeysApi = "API",
        KeysAssignPolicy = "AssignPolicy",
        KeysAuditLog = "AuditLog",
        KeysCreateKey = "CreateKey",
        KeysDeleteIdentity = "DeleteIdentity",
        KeysDeleteKey = "DeleteKey",
        KeysDeletePolicy = "DeletePolicy",
        KeysDescribeIdentity = "DescribeIdentity",
        KeysDescribePolicy = "DescribePolicy",
        KeysDescribeSelfIdentity = "DescribeSelfIdentity",
        KeysErrorLog = "ErrorLog",
        KeysGetPolicy = "GetPolicy",
        KeysImportKey = "ImportKey",
        KeysKeyStatus = "KeyStatus",
        KeysListIdentities = "ListIdentities",
        KeysListKeys = "ListKeys",
        KeysListPolicies = "ListPolicies",
        KeysMetrics = "Metrics",
        KeysSetPolicy = "SetPolicy",
        KeysStatus = "Status",
        KeysVersion = "Version",
    }
    Tokens {
        AssumeRoleWithWebIdentity,
    }
    Tables {
        CreateNamespace,
        CreateTable,
        DeleteNamespace,
        DeleteTable,
        GetNamespace,
        GetTable,
        GetTableData,
        ListNamespaces,
        ListTables,
        PutTableData,
        RenameTable,
        UpdateNamespaceProperties,
        UpdateTable,
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.scope().prefix(), self.name())
    }
}

impl Action {
    /// S3's corresponding action for object versions. MinIO checks the unversioned action instead.
    pub(super) fn of_versions(self) -> Option<Self> {
        Some(match self {
            Self::DeleteObject => Self::DeleteObjectVersion,
            Self::DeleteObjectTagging => Self::DeleteObjectVersionTagging,
            Self::GetObject => Self::GetObjectVersion,
            Self::GetObjectTagging => Self::GetObjectVersionTagging,
            Self::ListBucket => Self::ListBucketVersions,
            Self::PutObjectTagging => Self::PutObjectVersionTagging,
            _ => return None,
        })
    }

    /// The action for the same request on an object without a version ID.
    pub fn without_version(self) -> Option<Self> {
        Some(match self {
            Self::DeleteObjectVersion => Self::DeleteObject,
            Self::DeleteObjectVersionTagging => Self::DeleteObjectTagging,
            Self::GetObjectVersion => Self::GetObject,
            Self::GetObjectVersionTagging => Self::GetObjectTagging,
            Self::PutObjectVersionTagging => Self::PutObjectTagging,
            _ => return None,
        })
    }
}

/// The actions of AWS KMS. Policies written for AWS name them beside S3's; no request here needs one.
const OF_AWS_KMS: &str = "CancelKeyDeletion ConnectCustomKeyStore CreateAlias CreateCustomKeyStore \
    CreateGrant CreateKey Decapsulate Decrypt DeleteAlias DeleteCustomKeyStore \
    DeleteImportedKeyMaterial DeriveSharedSecret DescribeCustomKeyStores DescribeKey DisableKey \
    DisableKeyRotation DisconnectCustomKeyStore EnableKey EnableKeyRotation Encapsulate Encrypt \
    GenerateDataKey GenerateDataKeyPair GenerateDataKeyPairWithoutPlaintext \
    GenerateDataKeyWithoutPlaintext GenerateMac GenerateRandom GetKeyLastUsage GetKeyPolicy \
    GetKeyRotationStatus GetParametersForImport GetPublicKey ImportKeyMaterial ListAliases \
    ListGrants ListKeyPolicies ListKeyRotations ListKeys ListResourceTags ListRetirableGrants \
    PutKeyPolicy ReEncryptFrom ReEncryptTo ReplicateKey RetireGrant RevokeGrant RotateKeyOnDemand \
    ScheduleKeyDeletion Sign TagResource UntagResource UpdateAlias UpdateCustomKeyStore \
    UpdateKeyDescription UpdatePrimaryRegion Verify VerifyMac";

/// The actions that this kind of policy may name.
pub(super) fn all(home: PolicyOwner<'_>) -> impl Iterator<Item = Action> {
    let is_possible = move |action: &Action| home.is_identity() || action.scope().is_of_s3();
    Action::ALL.iter().copied().filter(is_possible)
}

/// The actions that a statement's pattern names: `s3:Get*`, or `*` for all. Names are compared without
/// case. The set is empty for a pattern that names only actions of AWS KMS.
pub(super) fn named(pattern: &str, home: PolicyOwner<'_>) -> Result<BTreeSet<Action>, String> {
    let nothing = ConditionValues::default();
    let parse = |name| Pattern::parse(name, Syntax { wildcards: true, variables: false });
    let actions: BTreeSet<Action> = match pattern.split_once(':') {
        None if pattern == "*" => all(home).collect(),
        None => BTreeSet::new(),
        Some((prefix, name)) => {
            let name = parse(name)?;
            let matches = |action: &Action| {
                prefix.eq_ignore_ascii_case(action.scope().prefix())
                    && name.matches_folded(action.name(), &nothing)
            };
            let actions: BTreeSet<Action> = all(home).filter(matches).collect();
            let is_kms = home.is_identity() && prefix.eq_ignore_ascii_case("kms");
            if is_kms && OF_AWS_KMS.split(' ').any(|one| name.matches_folded(one, &nothing)) {
                return Ok(actions);
            }
            actions
        }
    };
    if actions.is_empty() {
        let of = if home.is_identity() { "S3, s3tables, admin, kms or sts" } else { "S3" };
        return Err(format!("the action {pattern:?} is not a known {of} action"));
    }
    Ok(actions)
}

/// What MinIO makes of a pattern that is [`named`] here. It compares with case, and
/// `s3:GetObjectVersion` also stands for `s3:GetObject`. A pattern that `restricts` access is never
/// void because of its case.
pub(super) fn named_in_minio(
    pattern: &str,
    named: &BTreeSet<Action>,
    restricts: bool,
) -> Vec<Action> {
    let exact = Pattern::parse(pattern, Syntax { wildcards: true, variables: false });
    let exact = exact.unwrap_or_default();
    let matches = |action: &Action| {
        let name = action.to_string();
        [name.replace("CORS", "Cors"), name]
            .iter()
            .any(|name| exact.matches(name, &ConditionValues::default()))
    };
    if restricts && !named.iter().any(matches) {
        return named.iter().copied().collect();
    }
    let implied = (pattern == "s3:GetObjectVersion").then_some(Action::GetObject);
    named.iter().copied().filter(matches).chain(implied).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUCKET: PolicyOwner<'_> = PolicyOwner::Bucket("bucket");

    #[test]
    fn patterns_name_actions() {
        let names = |pattern: &str| named(pattern, BUCKET).map(|found| found.into_iter().collect());
        assert_eq!(names("s3:GetObject"), Ok(vec![Action::GetObject]));
        assert_eq!(names("S3:getobjecT"), Ok(vec![Action::GetObject]));
        assert_eq!(
            names("s3:*ObjectVersion"),
            Ok(vec![Action::DeleteObjectVersion, Action::GetObjectVersion])
        );
        assert_eq!(named("s3:*", BUCKET).expect("all"), named("*", BUCKET).expect("all"));
        assert_eq!(named("*", PolicyOwner::User).expect("all").len(), Action::ALL.len());
        for unknown in ["s3:GetObjects", "s3:", "GetObject", "iam:*", "", "**", "s3 :*", "s3:${*}"]
        {
            assert!(named(unknown, BUCKET).is_err(), "{unknown}");
            assert!(named(unknown, PolicyOwner::User).is_err(), "{unknown}");
        }
    }

    #[test]
    fn a_bucket_policy_cannot_name_admin_actions() {
        let of = |pattern, home| named(pattern, home).map(|found| found.into_iter().collect());
        assert_eq!(of("admin:CreateUser", PolicyOwner::User), Ok(vec![Action::CreateUser]));
        assert_eq!(of("kms:getpolicy", PolicyOwner::User), Ok(vec![Action::KeysGetPolicy]));
        assert_eq!(of("admin:GetPolicy", PolicyOwner::User), Ok(vec![Action::GetPolicy]));
        for pattern in ["admin:*", "kms:*", "sts:*", "admin:CreateUser", "*:*", "s3:CreateUser"] {
            assert!(named(pattern, BUCKET).is_err(), "{pattern}");
        }
        assert!(all(BUCKET).all(|action| action.to_string().starts_with("s3:")));
    }

    #[test]
    fn every_action_is_named_by_its_own_name_alone() {
        for &action in Action::ALL {
            let found = named(&action.to_string(), PolicyOwner::User).expect("it is one");
            assert_eq!(found.into_iter().collect::<Vec<_>>(), [action]);
        }
    }
}
