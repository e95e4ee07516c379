//! The names of admin calls in traces and audit entries. They match MinIO's, because operators'
//! rules depend on them.
//!
//! Invariant: the name of a known call contains no bucket, key or other argument.

use basalt_encoding::admin::paths;

/// Those whose name is not made of their path: the method where it matters, the path, and the name. A path that ends in
/// a slash stands for all that begin so. The first that fits counts.
const NAMES: [(&str, &str, &str); 43] = [
    ("", "accountinfo", "AccountInfo"),
    ("GET", "config", "GetConfig"),
    ("PUT", "config", "SetConfig"),
    ("", "datausageinfo", "DataUsageInfo"),
    ("", "get-bucket-quota", "GetBucketQuotaConfig"),
    ("", "group", "GetGroup"),
    ("", "groups", "ListGroups"),
    ("", "heal/", "Heal"),
    ("GET", "idp-config/ldap", "ListIdentityProviderCfg"),
    ("GET", "idp-config/openid", "ListIdentityProviderCfg"),
    ("DELETE", "idp-config/", "DeleteIdentityProviderCfg"),
    ("GET", "idp-config/", "GetIdentityProviderCfg"),
    ("POST", "idp-config/", "UpdateIdentityProviderCfg"),
    ("PUT", "idp-config/", "AddIdentityProviderCfg"),
    ("", "idp/builtin/policy-entities", "ListPolicyMappingEntities"),
    ("", "idp/builtin/policy/", "AttachDetachPolicyBuiltin"),
    ("", "idp/ldap/add-service-account", "AddServiceAccountLDAP"),
    ("", "idp/ldap/list-access-keys", "ListAccessKeysLDAP"),
    ("", "idp/ldap/list-access-keys-bulk", "ListAccessKeysLDAPBulk"),
    ("", "idp/ldap/policy-entities", "ListLDAPPolicyMappingEntities"),
    ("", "idp/ldap/policy/", "AttachDetachPolicyLDAP"),
    ("", "idp/openid/list-access-keys-bulk", "ListAccessKeysOpenIDBulk"),
    ("", "info", "ServerInfo"),
    ("", "kms/apis", "KMSAPIs"),
    ("", "kms/key/create", "KMSCreateKey"),
    ("", "kms/key/list", "KMSListKeys"),
    ("", "log", "ConsoleLog"),
    ("", "pools/cancel", "CancelDecommission"),
    ("", "pools/decommission", "StartDecommission"),
    ("", "pools/list", "ListPools"),
    ("", "pools/status", "StatusPool"),
    ("", "revoke-tokens/", "RevokeTokens"),
    ("", "scanner/status/", "ScannerStatus"),
    ("", "service", "ServiceV2"),
    ("", "set-bucket-quota", "PutBucketQuotaConfig"),
    ("", "set-user-or-group-policy", "SetPolicyForUserOrGroup"),
    ("", "storageinfo", "StorageInfo"),
    ("GET", "tier", "ListTier"),
    ("PUT", "tier", "AddTier"),
    ("DELETE", "tier/", "RemoveTier"),
    ("GET", "tier/", "VerifyTier"),
    ("POST", "tier/", "EditTier"),
    ("", "user-info", "GetUserInfo"),
];
const ABBREVIATIONS: [&str; 3] = ["iam", "kms", "kv"];

/// The API name of a call; `None` if the path is not an admin path.
pub fn name_of_call(method: &str, path: &str) -> Option<String> {
    let folder = if path.starts_with(paths::KMS_PATH_PREFIX) { "kms/" } else { "" };
    let operation = format!("{folder}{}", paths::operation(path)?);
    let fits = |(of, there, _): &(&str, &str, &str)| {
        let is_below = there.ends_with('/') && operation.starts_with(there);
        ["", method].contains(of) && (is_below || operation == *there)
    };
    let written = |word: &str| {
        let capitals = if ABBREVIATIONS.contains(&word) { word.len() } else { 1 };
        let (head, rest) = word.split_at_checked(capitals).unwrap_or(("", word));
        head.to_ascii_uppercase() + rest
    };
    Some(match NAMES.into_iter().find(fits) {
        Some((.., name)) => name.to_owned(),
        None => operation.split(['/', '-']).map(written).collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_have_the_names_that_minio_gives_them() {
        for (method, path, name) in [
            ("PUT", "admin/v3/add-user", "AddUser"),
            ("PUT", "admin/v3/set-config-kv", "SetConfigKV"),
            ("PUT", "admin/v3/import-iam-v2", "ImportIAMV2"),
            ("POST", "admin/v3/heal/bucket/key", "Heal"),
            ("GET", "admin/v3/idp-config/ldap", "ListIdentityProviderCfg"),
            ("GET", "admin/v3/idp-config/ldap/_", "GetIdentityProviderCfg"),
            ("PUT", "admin/v3/tier", "AddTier"),
            ("GET", "admin/v3/tier-stats", "TierStats"),
            ("GET", "admin/v3/metrics", "Metrics"),
            ("GET", "kms/v1/metrics", "KMSMetrics"),
            ("GET", "kms/v1/key/list", "KMSListKeys"),
            ("GET", "admin/v3/kms/key/status", "KMSKeyStatus"),
            ("GET", "admin/v3/é--", "é"),
        ] {
            assert_eq!(name_of_call(method, &format!("/minio/{path}")).as_deref(), Some(name));
        }
        assert_eq!(name_of_call("GET", "/bucket/key"), None);
    }
}
