//! The built-in policies, with MinIO's names. A stored policy of the same name overrides one.

/// Name and document of each, by name.
pub const BUILTIN: [(&str, &str); 5] = [
    (
        "consoleAdmin",
        r#"{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Action":["admin:*"]},{"Effect":"Allow","Action":["kms:*"]},{"Effect":"Allow","Action":["s3:*"],"Resource":["arn:aws:s3:::*"]}]}"#,
    ),
    (
        "diagnostics",
        r#"{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Action":["admin:BandwidthMonitor","admin:ConsoleLog","admin:OBDInfo","admin:Profiling","admin:Prometheus","admin:ServerInfo","admin:ServerTrace","admin:TopLocksInfo"],"Resource":["arn:aws:s3:::*"]}]}"#,
    ),
    (
        "readonly",
        r#"{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Action":["s3:GetBucketLocation","s3:GetObject"],"Resource":["arn:aws:s3:::*"]}]}"#,
    ),
    (
        "readwrite",
        r#"{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Action":["s3:*"],"Resource":["arn:aws:s3:::*"]}]}"#,
    ),
    (
        "writeonly",
        r#"{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Action":["s3:PutObject"],"Resource":["arn:aws:s3:::*"]}]}"#,
    ),
];

/// A policy that denies everything.
pub const DENIAL: &str =
    r#"{"Version":"2012-10-17","Statement":[{"Effect":"Deny","Action":["*"],"Resource":["*"]}]}"#;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::policy::action::Action;
    use crate::policy::document::PolicyOwner;
    use crate::policy::key::ConditionValues;
    use crate::policy::principal::Caller;
    use crate::policy::{AccessRequest, Policy, Resource, Verdict, decide};

    #[test]
    fn each_built_in_policy_allows_the_expected_actions() {
        use Action::{
            CreateUser, DeleteObject, GetObject, GetObjectVersion, KeysCreateKey, PutObject,
            ServerInfo,
        };
        let asked = [
            GetObject,
            GetObjectVersion,
            PutObject,
            DeleteObject,
            ServerInfo,
            CreateUser,
            KeysCreateKey,
        ];
        let expected = [
            ("consoleAdmin", &asked[..]),
            ("diagnostics", &[ServerInfo]),
            ("readonly", &[GetObject, GetObjectVersion]),
            ("readwrite", &[GetObject, GetObjectVersion, PutObject, DeleteObject]),
            ("writeonly", &[PutObject]),
        ];
        for ((name, document), (expected_name, allowed)) in BUILTIN.iter().zip(expected) {
            assert_eq!(*name, expected_name);
            let policy = Policy::parse(document.as_bytes(), PolicyOwner::User).expect(name);
            let (caller, facts) = (Caller::User("alice".to_owned()), ConditionValues::default());
            let is_allowed = |action: &Action| {
                let (action, resource) = (*action, Resource::Object("bucket", "key"));
                let question = AccessRequest { caller: &caller, action, resource, facts: &facts };
                decide([&policy], &question) == Verdict::Allowed
            };
            let found: Vec<Action> = asked.iter().copied().filter(is_allowed).collect();
            assert_eq!(found, allowed, "{name}");
        }
    }
}
