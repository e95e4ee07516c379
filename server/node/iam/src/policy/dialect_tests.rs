//! Tests of the cases that MinIO and S3 interpret differently. Identity policies follow MinIO;
//! bucket policies and those in the users file follow S3.

use serde_json::{Value, json};

use super::Verdict::{Allowed, Denied, Silent};
use super::*;

const OBJECT: Resource<'_> = Resource::Object("bucket", "key");
const BUCKET: Resource<'_> = Resource::Bucket("bucket");

fn policy(statement: &Value, home: PolicyOwner<'_>) -> Result<Policy, String> {
    let mut statement = statement.clone();
    if !home.is_identity() {
        statement["Principal"] = "*".into();
    }
    let document = json!({"Version": "2012-10-17", "Statement": statement});
    Policy::parse(document.to_string().as_bytes(), home)
}

/// In the policy of an identity, of a file's user, and of a bucket.
fn verdicts(statement: &Value, action: Action, resource: Resource<'_>) -> [Verdict; 3] {
    let (caller, facts) = (&Caller::User("alice".to_owned()), &ConditionValues::default());
    [PolicyOwner::User, PolicyOwner::Declared, PolicyOwner::Bucket("bucket")].map(|home| {
        let policy = policy(statement, home).expect("understood");
        decide([&policy], &AccessRequest { caller, action, resource, facts })
    })
}

#[test]
fn an_action_in_an_identity_policy_also_covers_its_version_action() {
    for (name, asked, resource) in [
        ("s3:GetObject", Action::GetObjectVersion, OBJECT),
        ("s3:DeleteObject", Action::DeleteObjectVersion, OBJECT),
        ("s3:GetObjectTagging", Action::GetObjectVersionTagging, OBJECT),
        ("s3:PutObjectTagging", Action::PutObjectVersionTagging, OBJECT),
        ("s3:DeleteObjectTagging", Action::DeleteObjectVersionTagging, OBJECT),
        ("s3:ListBucket", Action::ListBucketVersions, BUCKET),
    ] {
        for (effect, element, expected) in [
            ("Allow", "Action", [Allowed, Silent, Silent]),
            ("Deny", "Action", [Denied, Silent, Silent]),
            ("Allow", "NotAction", [Silent, Allowed, Allowed]),
            ("Deny", "NotAction", [Silent, Denied, Denied]),
        ] {
            let statement = json!({"Effect": effect, element: name, "Resource": "*"});
            assert_eq!(verdicts(&statement, asked, resource), expected, "{statement}");
        }
    }
    let kept = json!({"Effect": "Deny", "Action": "s3:DeleteObjectVersion", "Resource": "*"});
    assert_eq!(verdicts(&kept, Action::DeleteObjectVersion, OBJECT), [Denied; 3]);
    assert_eq!(verdicts(&kept, Action::DeleteObject, OBJECT), [Silent; 3]);
}

#[test]
fn bucket_slash_star_in_an_identity_policy_also_covers_the_bucket() {
    let on = |effect: &str, path: &str| json!({"Effect": effect, "Action": "s3:*", "Resource": format!("arn:aws:s3:::{path}")});
    let listing = |statement: Value, bucket| verdicts(&statement, Action::ListBucket, bucket);
    assert_eq!(listing(on("Allow", "bucket/*"), BUCKET), [Allowed, Silent, Silent]);
    assert_eq!(listing(on("Deny", "bucket/*"), BUCKET), [Denied, Silent, Silent]);
    assert_eq!(listing(on("Allow", "bucket/a*"), BUCKET), [Silent; 3]);
    assert_eq!(listing(on("Allow", "bucket/${jwt:name}*"), BUCKET), [Silent; 3]);
    assert_eq!(listing(on("Allow", "bucket/*"), Resource::Bucket("buckets")), [Silent; 3]);
    assert_eq!(verdicts(&on("Allow", "bucket/key/*"), Action::GetObject, OBJECT), [Silent; 3]);
}

#[test]
fn an_operator_without_a_quantifier_matches_any_value_of_a_multi_valued_key() {
    for (operator, expected) in
        [("StringEquals", [Allowed, Silent]), ("StringNotEquals", [Silent, Allowed])]
    {
        let condition = json!({operator: {"jwt:groups": "staff"}});
        let statement =
            json!({"Effect": "Allow", "Action": "s3:*", "Resource": "*", "Condition": condition});
        assert!(policy(&statement, PolicyOwner::Bucket("bucket")).is_err());
        let policy = policy(&statement, PolicyOwner::User).expect("understood");
        let found = [["all", "staff"], ["all", "guests"]].map(|groups| {
            let (caller, mut facts) = (&Caller::Anonymous, ConditionValues::default());
            facts.set(
                Key::Named(Name::TokenGroups),
                ConditionValue::Texts(groups.map(str::to_owned).to_vec()),
            );
            decide(
                [&policy],
                &AccessRequest {
                    caller,
                    action: Action::GetObject,
                    resource: OBJECT,
                    facts: &facts,
                },
            )
        });
        assert_eq!(found, expected, "{operator}");
    }
}

#[test]
fn an_absent_object_lock_key_satisfies_a_negated_condition() {
    let condition = json!({"StringNotEquals": {"s3:object-lock-mode": "COMPLIANCE"}});
    let statement = json!({"Effect": "Deny", "Action": "s3:PutObject", "Resource": "*", "Condition": condition});
    assert_eq!(verdicts(&statement, Action::PutObject, OBJECT), [Denied; 3]);
}

#[test]
fn a_double_star_equals_one_star_and_an_empty_not_resource_is_ignored() {
    let statement = json!({"Effect": "Allow", "Action": "s3:*", "Resource": ["**"]});
    assert_eq!(verdicts(&statement, Action::GetObject, OBJECT), [Allowed; 3]);
    let of_all = |resource| json!({"Effect": "Allow", "Action": "*", "Resource": resource});
    let mut as_by_minio = of_all("**");
    as_by_minio["NotResource"] = json!([]);
    assert_eq!(policy(&as_by_minio, PolicyOwner::User), policy(&of_all("*"), PolicyOwner::User));
    assert!(policy(&as_by_minio, PolicyOwner::Bucket("bucket")).is_err());
}

#[test]
fn denying_everything_on_all_buckets_also_denies_admin_actions() {
    for (effect, path, expected) in [
        ("Deny", "*", Denied),
        ("Deny", "*/*", Denied),
        ("Deny", "b*", Silent),
        ("Allow", "*", Silent),
    ] {
        for (element, action) in [("Action", "*"), ("NotAction", "s3:GetObject")] {
            let statement = json!({"Effect": effect, element: action, "Resource": format!("arn:aws:s3:::{path}")});
            let found = verdicts(&statement, Action::CreateUser, Resource::Service);
            assert_eq!(found, [expected, Silent, Silent], "{statement}");
        }
    }
}

#[test]
fn a_bucket_policy_that_releases_of_minio_read_differently_is_reported() {
    for (mut statement, count) in [
        (json!({"Action": "s3:GetObjectVersion", "Resource": "*"}), 1),
        (json!({"Action": ["s3:GetObjectVersion", "s3:GetObject"], "Resource": "*"}), 0),
        (
            json!({"Action": "s3:GetObject", "Resource": [], "NotResource": "arn:aws:s3:::bucket/a"}),
            1,
        ),
    ] {
        (statement["Effect"], statement["Principal"]) = ("Allow".into(), "*".into());
        let text = json!({"Version": "2012-10-17", "Statement": [statement]}).to_string();
        let found = minio_differences(text.as_bytes(), PolicyOwner::Bucket("bucket"));
        assert_eq!(found.expect("valid").len(), count, "{text}");
    }
}

#[test]
fn an_action_in_another_case_denies_but_does_not_allow_under_minios_rules() {
    let (caller, facts) = (&Caller::Anonymous, &ConditionValues::default());
    let request = AccessRequest { caller, action: Action::DeleteObject, resource: OBJECT, facts };
    for (effect, expected) in [("Allow", Silent), ("Deny", Denied)] {
        let statement = json!({"Effect": effect, "Action": "s3:deleteobject", "Resource": "*"});
        let policy = policy(&statement, PolicyOwner::Bucket("bucket")).expect("valid");
        assert_eq!(decide_part([&policy], &request, None, Dialect::Minio), expected);
    }
}
