//! Tests of parsing and evaluating complete policies.

use super::*;

const BUCKET: &str = "bucket";

fn parse(statements: &str) -> Result<Policy, String> {
    let text = format!(r#"{{"Version": "2012-10-17", "Statement": [{statements}]}}"#);
    Policy::parse(text.as_bytes(), PolicyOwner::Bucket(BUCKET))
}

fn policy(statements: &str) -> Policy {
    parse(statements).expect(statements)
}

fn of_user(statements: &str) -> Policy {
    let text = format!(r#"{{"Version": "2012-10-17", "Statement": [{statements}]}}"#);
    Policy::parse(text.as_bytes(), PolicyOwner::User).expect("parses")
}

fn allow(action: &str, resource: &str) -> String {
    statement("Allow", "*", action, resource)
}

fn deny(action: &str, resource: &str) -> String {
    statement("Deny", "*", action, resource)
}

fn statement(effect: &str, principal: &str, action: &str, resource: &str) -> String {
    format!(
        r#"{{"Effect": "{effect}", "Principal": {{"AWS": "{principal}"}}, "Action": "{action}",
        "Resource": "arn:aws:s3:::{resource}"}}"#
    )
}

fn user(name: &str) -> Caller {
    Caller::User(name.to_owned())
}

fn ask<'a>(
    policies: impl IntoIterator<Item = &'a Policy>,
    caller: &Caller,
    action: Action,
    resource: Resource<'_>,
) -> Verdict {
    let mut facts = ConditionValues::default();
    if let Caller::User(name) = caller {
        facts.set_text(Name::UserName, name.as_str());
    }
    decide(policies, &AccessRequest { caller, action, resource, facts: &facts })
}

/// Nothing is allowed that no statement allows; the absence of a denial is no permission.
#[test]
fn a_request_is_not_allowed_without_a_matching_allow() {
    let read = policy(&allow("s3:GetObject", "bucket/*"));
    let object = Resource::Object(BUCKET, "key");
    let anonymous = Caller::Anonymous;
    assert_eq!(ask([], &anonymous, Action::GetObject, object), Verdict::Silent);
    assert_eq!(ask([&read], &anonymous, Action::GetObject, object), Verdict::Allowed);
    assert_eq!(ask([&read], &anonymous, Action::PutObject, object), Verdict::Silent);
    assert_eq!(ask([&read], &anonymous, Action::GetObjectVersion, object), Verdict::Silent);
    let denies_other = policy(&deny("s3:DeleteObject", "bucket/*"));
    assert_eq!(ask([&denies_other], &anonymous, Action::GetObject, object), Verdict::Silent);
}

/// A known class: a denial was looked at only where nothing had allowed yet.
#[test]
fn an_explicit_deny_wins_in_any_order_of_statements_and_policies() {
    let both = |first: &str, second: &str| policy(&format!("{first}, {second}"));
    let (yes, no) = (allow("s3:*", "bucket/*"), deny("s3:DeleteObject", "bucket/keep/*"));
    let own = of_user(r#"{"Effect": "Allow", "Action": "s3:*", "Resource": "*"}"#);
    let own_denies = of_user(r#"{"Effect": "Deny", "Action": "s3:Delete*", "Resource": "*"}"#);
    let all = policy(&yes);
    let kept = Resource::Object(BUCKET, "keep/a");
    let delete = |policies: &[&Policy], resource| {
        ask(policies.iter().copied(), &user("alice"), Action::DeleteObject, resource)
    };
    for policy in [both(&yes, &no), both(&no, &yes)] {
        assert_eq!(delete(&[&policy], kept), Verdict::Denied);
        assert_eq!(delete(&[&policy, &own], kept), Verdict::Denied);
        assert_eq!(delete(&[&own, &policy], kept), Verdict::Denied);
        assert_eq!(delete(&[&policy], Resource::Object(BUCKET, "a")), Verdict::Allowed);
    }
    assert_eq!(delete(&[&all, &own_denies], kept), Verdict::Denied);
    assert_eq!(delete(&[&own_denies, &all], kept), Verdict::Denied);
    assert_eq!(delete(&[&own], kept), Verdict::Allowed);
}

#[test]
fn resources_are_matched_without_path_normalization() {
    let table = [
        ("bucket", Resource::Bucket(BUCKET), true),
        ("bucket", Resource::Object(BUCKET, "a"), false),
        ("bucket/*", Resource::Bucket(BUCKET), false),
        ("bucket/*", Resource::Object(BUCKET, "a/../b"), true),
        ("bucket/a", Resource::Object(BUCKET, "a/b"), false),
        ("bucket/a/*", Resource::Object(BUCKET, "a/../secret"), true),
        ("bucket/b/*", Resource::Object(BUCKET, "a/../b/c"), false),
        ("bucket/a%2Fb", Resource::Object(BUCKET, "a/b"), false),
        ("*", Resource::Object(BUCKET, "a"), true),
        ("b*t/?", Resource::Object(BUCKET, "é"), true),
        ("bucket/${aws:username}/*", Resource::Object(BUCKET, "alice/x"), true),
        ("bucket/${aws:username}/*", Resource::Object(BUCKET, "bob/x"), false),
    ];
    for (text, resource, expected) in table {
        let policy = policy(&allow("s3:*", text));
        let verdict = ask([&policy], &user("alice"), Action::GetObject, resource);
        assert_eq!(verdict == Verdict::Allowed, expected, "{text} {resource:?}");
    }
}

#[test]
fn not_action_and_not_resource_match_everything_else() {
    let all_but = |effect: &str, action: &str, resource: &str| {
        policy(&format!(
            r#"{{"Effect": "{effect}", "Principal": "*", "{action}": "s3:DeleteObject",
            "{resource}": "arn:aws:s3:::bucket/public/*"}}"#
        ))
    };
    let public = Resource::Object(BUCKET, "public/a");
    let other = Resource::Object(BUCKET, "a");
    let ask = |policy: &Policy, action, resource| ask([policy], &user("a-b"), action, resource);
    let not_action = all_but("Allow", "NotAction", "Resource");
    assert_eq!(ask(&not_action, Action::GetObject, public), Verdict::Allowed);
    assert_eq!(ask(&not_action, Action::DeleteObject, public), Verdict::Silent);
    assert_eq!(ask(&not_action, Action::GetObject, other), Verdict::Silent);
    let not_resource = all_but("Deny", "Action", "NotResource");
    assert_eq!(ask(&not_resource, Action::DeleteObject, public), Verdict::Silent);
    assert_eq!(ask(&not_resource, Action::DeleteObject, other), Verdict::Denied);
    assert_eq!(ask(&not_resource, Action::DeleteObject, Resource::Bucket(BUCKET)), Verdict::Denied);
}

/// A variable without a value must not open what is denied to all but its own.
#[test]
fn an_anonymous_caller_is_not_exempted_by_a_not_resource_with_a_username() {
    let homes = policy(
        r#"{"Effect": "Deny", "Principal": "*", "Action": "s3:*",
        "NotResource": "arn:aws:s3:::bucket/home/${aws:username}/*"}"#,
    );
    for key in ["home//a", "home/${aws:username}/a", "home/*/a", "home/alice/a"] {
        let resource = Resource::Object(BUCKET, key);
        let verdict = ask([&homes], &Caller::Anonymous, Action::GetObject, resource);
        assert_eq!(verdict, Verdict::Denied, "{key}");
    }
    let own = Resource::Object(BUCKET, "home/alice/a");
    assert_eq!(ask([&homes], &user("alice"), Action::GetObject, own), Verdict::Silent);
}

#[test]
fn policy_version_2008_does_not_expand_variables() {
    let text = |version: &str| {
        let statement = allow("s3:GetObject", "bucket/${aws:username}");
        format!(r#"{{{version} "Statement": {statement}}}"#)
    };
    let literal = Resource::Object(BUCKET, "${aws:username}");
    for (version, expected) in
        [("", true), (r#""Version": "2008-10-17","#, true), (r#""Version": "2012-10-17","#, false)]
    {
        let policy = Policy::parse(text(version).as_bytes(), PolicyOwner::Bucket(BUCKET));
        let policy = policy.expect("parses");
        let verdict = ask([&policy], &user("alice"), Action::GetObject, literal);
        assert_eq!(verdict == Verdict::Allowed, expected, "{version}");
    }
}

#[test]
fn all_conditions_of_a_statement_must_hold() {
    let policy = policy(
        r#"{"Sid": "x", "Effect": "Allow", "Principal": "*", "Action": ["s3:ListBucket"],
        "Resource": ["arn:aws:s3:::bucket"], "Condition": {
            "StringEquals": {"s3:prefix": "a/", "s3:delimiter": "/"},
            "NumericLessThan": {"s3:max-keys": 10}}}"#,
    );
    let caller = Caller::Anonymous;
    let ask = |prefix: &str, delimiter: &str, keys: i64| {
        let mut facts = ConditionValues::default();
        facts.set_text(Name::Prefix, prefix);
        facts.set_text(Name::Delimiter, delimiter);
        facts.set(Key::Named(Name::MaxKeys), ConditionValue::Number(keys));
        let resource = Resource::Bucket(BUCKET);
        let action = Action::ListBucket;
        decide([&policy], &AccessRequest { caller: &caller, action, resource, facts: &facts })
    };
    assert_eq!(ask("a/", "/", 9), Verdict::Allowed);
    for (prefix, delimiter, keys) in [("a", "/", 9), ("a/", "", 9), ("a/", "/", 10)] {
        assert_eq!(ask(prefix, delimiter, keys), Verdict::Silent);
    }
}

#[test]
fn a_policy_reports_whether_it_uses_existing_object_tags() {
    let condition = |condition: &str| {
        policy(&format!(
            r#"{{"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject",
            "Resource": "arn:aws:s3:::bucket/*", "Condition": {condition}}}"#
        ))
    };
    assert!(condition(r#"{"Null": {"s3:ExistingObjectTag/a": "true"}}"#).uses_existing_tags());
    assert!(
        condition(r#"{"StringEquals": {"aws:username": "${s3:ExistingObjectTag/a}"}}"#)
            .uses_existing_tags()
    );
    assert!(policy(&allow("s3:*", "bucket/${s3:ExistingObjectTag/a}/*")).uses_existing_tags());
    assert!(!condition(r#"{"StringEquals": {"s3:RequestObjectTag/a": "b"}}"#).uses_existing_tags());
}

#[test]
fn a_policy_is_public_if_it_allows_everyone_from_any_address() {
    let conditional = |condition: &str| {
        policy(&format!(
            r#"{{"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject",
            "Resource": "arn:aws:s3:::bucket/*", "Condition": {condition}}}"#
        ))
    };
    assert!(policy(&allow("s3:GetObject", "bucket/*")).is_public());
    assert!(conditional(r#"{"StringLike": {"aws:Referer": "https://a/*"}}"#).is_public());
    assert!(!conditional(r#"{"IpAddress": {"aws:SourceIp": "10.0.0.0/8"}}"#).is_public());
    assert!(!policy(&deny("s3:GetObject", "bucket/*")).is_public());
    assert!(!policy(&statement("Allow", "alice", "s3:*", "bucket/*")).is_public());
    let two = format!(
        "{}, {}",
        statement("Allow", "alice", "s3:*", "bucket/*"),
        allow("s3:ListBucket", "bucket")
    );
    assert!(policy(&two).is_public());
}

#[test]
fn an_invalid_policy_is_refused_with_the_reason() {
    let good = allow("s3:GetObject", "bucket/*");
    let with = |from: &str, to: &str| {
        assert!(good.contains(from), "{from}");
        good.replacen(from, to, 1)
    };
    let resource = r#""Resource": "arn:aws:s3:::bucket/*""#;
    let condition = |text: &str| format!("{resource}, \"Condition\": {text}");
    let table = [
        (with("Allow", "allow"), "Effect"),
        (with(r#""Effect": "Allow","#, ""), "Effect"),
        (with(r#""Action": "s3:GetObject","#, ""), "Action"),
        (with("s3:GetObject", "s3:GetObjekt"), "s3:GetObjekt"),
        (with("s3:GetObject", "ec2:*"), "ec2:*"),
        (with("\"s3:GetObject\"", "[]"), "Action"),
        (with("\"s3:GetObject\"", "[\"s3:GetObject\", 1]"), "Action"),
        (with("\"Action\"", "\"NotAction\": \"s3:*\", \"Action\""), "NotAction"),
        (with("\"Action\"", "\"action\""), "unknown element"),
        (with(r#""Principal": {"AWS": "*"},"#, ""), "Principal"),
        (with(resource, r#""Resource": "arn:aws:s3:::other/*""#), "other"),
        (with(resource, r#""Resource": "arn:aws:s3:::bucket2/*""#), "bucket2"),
        (with(resource, r#""Resource": "arn:aws:s3:::${aws:username}/*""#), "aws:username"),
        (with(resource, r#""Resource": "arn:aws:s3:us-east-1::bucket/*""#), "form"),
        (with(resource, r#""Resource": "bucket/*""#), "form"),
        (with(resource, r#""Resource": "arn:aws:s3:::""#), "form"),
        (with(resource, r#""Resource": "arn:aws:s3:::bucket/${""#), "not closed"),
        (with(resource, r#""Resource": "arn:aws:s3:::bucket""#), "does not apply"),
        (with(resource, r#""NotResource": "arn:aws:s3:::other/*""#), "other"),
        (with(resource, r#""Id": "x""#), "unknown element"),
        (with(resource, r#""Sid": "x""#), "has no Resource"),
        (with(resource, &format!("{resource}, \"Sid\": 1")), "Sid"),
        (with(resource, &condition("[]")), "object"),
        (with(resource, &condition(r#"{"Bool": []}"#)), "Bool"),
        (with(resource, &condition(r#"{"Bool": {}}"#)), "Bool"),
        (with(resource, &condition(r#"{"Boolean": {"aws:SecureTransport": "true"}}"#)), "Boolean"),
        (with(resource, &condition(r#"{"Bool": {"aws:Secure": "true"}}"#)), "aws:Secure"),
        ("1".to_owned(), "object"),
        (with("s3:GetObject", "s3:ListAllMyBuckets"), "does not apply"),
    ];
    for (statement, reason) in table {
        let error = parse(&statement).expect_err(&statement);
        assert!(error.contains(reason), "{statement}: {error}");
    }
    let sid = r#""Sid": "one", "Effect""#;
    let twice = with("\"Effect\"", sid);
    assert!(parse(&format!("{twice}, {twice}")).expect_err("twice").contains("Sid"));
    for document in [
        "",
        "[]",
        "{}",
        r#"{"Version": "2012-10-17"}"#,
        r#"{"Version": "2012-10-17", "Statement": []}"#,
        r#"{"Version": "2012-10-17", "Statement": "x"}"#,
    ] {
        assert!(
            Policy::parse(document.as_bytes(), PolicyOwner::Bucket(BUCKET)).is_err(),
            "{document}"
        );
    }
    for head in [
        r#""Version": "2013-10-17""#,
        r#""Version": 1"#,
        r#""Version": "2012-10-17", "Version": "2012-10-17""#,
        r#""Version": "2012-10-17", "Id": 1"#,
        r#""Version": "2012-10-17", "Other": 1"#,
    ] {
        let document = format!(r#"{{{head}, "Statement": [{good}]}}"#);
        assert!(
            Policy::parse(document.as_bytes(), PolicyOwner::Bucket(BUCKET)).is_err(),
            "{document}"
        );
    }
    assert!(parse(&format!("{good}{}", " ".repeat(POLICY_BYTES_MAX))).is_ok());
    let long = vec![good.to_string(); POLICY_BYTES_MAX / 64].join(",");
    assert!(parse(&long).expect_err("too long").contains("bytes"));
}

/// A known class: of two equal names one reader sees the first, another the last.
#[test]
fn a_name_that_occurs_twice_is_refused() {
    let twice = r#"{"Effect": "Deny", "Effect": "Allow", "Principal": "*", "Action": "s3:*",
        "Resource": "arn:aws:s3:::bucket/*"}"#;
    assert!(parse(twice).expect_err("twice").contains("twice"));
    let values = r#"{"Effect": "Allow", "Principal": "*", "Action": "s3:*",
        "Resource": "arn:aws:s3:::bucket/*", "Condition": {
        "IpAddress": {"aws:SourceIp": "10.0.0.0/8", "aws:SourceIp": "0.0.0.0/0"}}}"#;
    assert!(parse(values).expect_err("twice").contains("twice"));
}

#[test]
fn a_users_policy_names_no_principals_and_any_bucket() {
    let own = of_user(r#"{"Effect": "Allow", "Action": "s3:CreateBucket", "Resource": "*"}"#);
    let verdict = ask([&own], &user("alice"), Action::CreateBucket, Resource::Bucket("any"));
    assert_eq!(verdict, Verdict::Allowed);
    let lists = of_user(r#"{"Effect": "Allow", "Action": "s3:ListAllMyBuckets", "Resource": "*"}"#);
    let verdict = ask([&lists], &user("alice"), Action::ListAllMyBuckets, Resource::Service);
    assert_eq!(verdict, Verdict::Allowed);
    let text = format!(r#"{{"Statement": {}}}"#, allow("s3:GetObject", "bucket/*"));
    let text = text.replace(r#""*""#, r#"{"AWS": "alice"}"#);
    assert!(
        Policy::parse(text.as_bytes(), PolicyOwner::User)
            .expect_err("refused")
            .contains("principal")
    );
}

/// Statements of identities as people have them for MinIO, each with what it allows and what not.
#[test]
fn identity_policies_can_allow_admin_and_kms_actions() {
    use Action::{CreateUser, GetObject, KeysCreateKey, ListBucket, ServerInfo};
    let table: &[(&str, &[Action], &[Action])] = &[
        (r#""Action": ["admin:*"]"#, &[CreateUser, ServerInfo], &[GetObject, KeysCreateKey]),
        (r#""Action": "kms:*""#, &[KeysCreateKey], &[CreateUser, GetObject]),
        (
            r#""Action": ["s3:*", "admin:ServerInfo"], "Resource": ["arn:aws:s3:::bucket/*"]"#,
            &[GetObject, ListBucket, ServerInfo],
            &[CreateUser],
        ),
        (
            r#""Action": ["admin:CreateUser"], "Resource": ["arn:aws:s3:::*"]"#,
            &[CreateUser],
            &[GetObject, ServerInfo],
        ),
        (r#""Action": "*", "Resource": "*""#, &[GetObject, CreateUser, KeysCreateKey], &[]),
        // On resources of S3, everything is everything of S3.
        (r#""Action": "*", "Resource": "arn:aws:s3:::*""#, &[GetObject], &[CreateUser]),
        (r#""NotAction": "admin:*", "Resource": "*""#, &[GetObject, KeysCreateKey], &[CreateUser]),
        (
            r#""NotAction": "s3:DeleteObject", "Resource": "arn:aws:s3:::*""#,
            &[GetObject],
            &[CreateUser],
        ),
        (r#""Action": "s3:*", "Resource": "*""#, &[GetObject], &[CreateUser, KeysCreateKey]),
    ];
    for (elements, allowed, silent) in table {
        let policy = of_user(&format!(r#"{{"Effect": "Allow", {elements}}}"#));
        let ask = |action: Action| {
            let resource = match action.scope() {
                Scope::Object => Resource::Object(BUCKET, "key"),
                Scope::Bucket => Resource::Bucket(BUCKET),
                Scope::Tables => Resource::Table(BUCKET, ""),
                Scope::Service | Scope::Administration | Scope::Keys | Scope::Tokens => {
                    Resource::Service
                }
            };
            ask([&policy], &user("alice"), action, resource)
        };
        for action in *allowed {
            assert_eq!(ask(*action), Verdict::Allowed, "{elements} {action}");
        }
        for action in *silent {
            assert_eq!(ask(*action), Verdict::Silent, "{elements} {action}");
        }
    }
    let all = of_user(r#"{"Effect": "Allow", "Action": "*", "Resource": "*"}"#);
    let users = of_user(r#"{"Effect": "Deny", "Action": "admin:*User"}"#);
    let verdict = ask([&all, &users], &user("alice"), CreateUser, Resource::Service);
    assert_eq!(verdict, Verdict::Denied);
}

#[test]
fn master_keys_are_named_by_resources() {
    use Action::{CreateUser, GetObject, KeysKeyStatus};
    let verdict = |statements: &str, action, resource| {
        ask([&of_user(statements)], &user("alice"), action, resource)
    };
    let [own, other, any] =
        [Resource::MasterKey("alice-key"), Resource::MasterKey("bob-key"), Resource::Service];
    for (elements, expected) in [
        (r#""Action": "kms:*""#, [true, true, true]),
        (r#""Action": "kms:*", "Resource": "*""#, [true, true, true]),
        (
            r#""Action": "kms:KeyStatus", "Resource": "arn:minio:kms:::alice-*""#,
            [true, false, true],
        ),
        (
            r#""Action": "kms:*", "Resource": "arn:minio:kms:::${aws:username}-key""#,
            [true, false, true],
        ),
        (r#""Action": "kms:*", "NotResource": "arn:minio:kms:::alice*""#, [false, true, true]),
        (r#""Action": "*", "Resource": "arn:minio:kms:::alice*""#, [true, false, true]),
        (r#""Action": "*", "Resource": "arn:aws:s3:::*""#, [false, false, false]),
        (r#""Action": "kms:ListKeys""#, [false, false, false]),
    ] {
        let statement = format!(r#"{{"Effect": "Allow", {elements}}}"#);
        let found = [own, other, any]
            .map(|resource| verdict(&statement, KeysKeyStatus, resource) == Verdict::Allowed);
        assert_eq!(found, expected, "{elements}");
    }
    // What speaks of keys says nothing of what else has such a name.
    let keys = r#"{"Effect": "Allow", "Action": "*", "Resource": "arn:minio:kms:::*"}"#;
    assert_eq!(verdict(keys, GetObject, Resource::Object("alice-key", "x")), Verdict::Silent);
    assert_eq!(verdict(keys, CreateUser, Resource::Service), Verdict::Silent);
    let bucket = r#"{"Version": "2012-10-17", "Statement": {"Effect": "Allow", "Principal": "*",
        "Action": "s3:*", "Resource": "arn:minio:kms:::key"}}"#;
    assert!(Policy::parse(bucket.as_bytes(), PolicyOwner::Bucket(BUCKET)).is_err());
}

/// What people write for MinIO and it takes, and what neither takes.
#[test]
fn identity_policies_accept_common_real_world_documents() {
    let parse = |text: &str| Policy::parse(text.as_bytes(), PolicyOwner::User);
    let one = r#"{"Sid": "", "Effect": "Allow", "Action": ["s3:GetBucketLocation", "s3:HeadBucket"],
        "Resource": ["arn:aws:s3:::*"]}"#;
    let named = r#"{"Sid": "a", "Effect": "Allow", "Action": "admin:*", "Condition": {
        "NumericLessThan": {"svc:DurationSeconds": 3600}, "StringLike": {"jwt:sub": "a*"}}}"#;
    for text in [
        format!(r#"{{"Version": "2012-10-17", "Statement": [{one}, {one}]}}"#),
        format!(r#"{{"Version": "2012-10-17", "ID": "", "Statement": [{named}, {named}]}}"#),
        r#"{"Version": "2012-10-17", "Statement": []}"#.to_owned(),
        r#"{"Version": "2012-10-17", "Statement": [{"Effect": "Deny", "Action":
            ["sts:AssumeRoleWithWebIdentity"], "Condition": {"NumericGreaterThan":
            {"sts:DurationSeconds": "3600"}}}, {"Effect": "Allow", "Action": ["admin:KMSKeyStatus"],
            "Resource": ["arn:minio:kms:::key"]}]}"#
            .to_owned(),
    ] {
        assert!(parse(&text).is_ok(), "{text}: {:?}", parse(&text));
    }
    for statement in [
        r#"{"Effect": "Allow", "Action": ["admin:*", "s3:GetObject"]}"#,
        r#"{"Effect": "Allow", "Action": "*"}"#,
        r#"{"Effect": "Deny", "NotAction": "admin:*"}"#,
        r#"{"Effect": "Allow", "Action": "admin:CreateUsers"}"#,
        r#"{"Effect": "Allow", "Action": "kms:*", "Resource": "arn:aws:s3:::bucket"}"#,
        r#"{"Effect": "Allow", "Action": "kms:*", "Resource": "arn:minio:kms:::a/b"}"#,
        r#"{"Effect": "Allow", "Action": "kms:*", "Resource": "arn:minio:kms:::"}"#,
        r#"{"Effect": "Allow", "Action": "s3:*", "Resource": "arn:minio:kms:::key"}"#,
        // Everything but a key is not everything of S3.
        r#"{"Effect": "Allow", "Action": "s3:*", "NotResource": "arn:minio:kms:::key"}"#,
        r#"{"Effect": "Allow", "Action": "sts:AssumeRole"}"#,
        r#"{"Effect": "Allow", "Action": "admin:*", "Condition": {"Bool": {"jwt:sub": "true"}}}"#,
    ] {
        let text = format!(r#"{{"Version": "2012-10-17", "Statement": [{statement}]}}"#);
        assert!(parse(&text).is_err(), "{text}");
    }
}

/// Their policies were written when there was nothing to administer.
#[test]
fn file_users_get_admin_actions_only_by_explicit_name() {
    let allows = |action: &str, home, asked| {
        let text = format!(
            r#"{{"Version": "2012-10-17", "Statement": {{"Effect": "Allow", {action}, "Resource": "*"}}}}"#
        );
        let policy = Policy::parse(text.as_bytes(), home).expect("parses");
        let (caller, facts) = (Caller::User("alice".to_owned()), ConditionValues::default());
        let resource = Resource::Object("bucket", "key");
        let question = AccessRequest { caller: &caller, action: asked, resource, facts: &facts };
        decide([&policy], &question) == Verdict::Allowed
    };
    for all in [r#""Action": "*""#, r#""NotAction": "s3:PutObject""#] {
        assert!(allows(all, PolicyOwner::Declared, Action::GetObject));
        assert!(!allows(all, PolicyOwner::Declared, Action::CreateUser), "{all}");
        assert!(allows(all, PolicyOwner::User, Action::CreateUser), "{all}");
    }
    assert!(allows(r#""Action": "admin:*""#, PolicyOwner::Declared, Action::CreateUser));
    let text = r#"{"Statement": {"Effect": "Allow", "Action": "*", "Resource": ["*", "arn:minio:kms:::key"]}}"#;
    let all = Policy::parse(text.as_bytes(), PolicyOwner::Declared).expect("parses");
    let verdict = ask([&all], &user("alice"), Action::KeysKeyStatus, Resource::MasterKey("key"));
    assert_eq!(verdict, Verdict::Silent, "keys have to be named by their actions too");
}

#[test]
fn statements_for_the_kms_of_aws_are_accepted_and_grant_nothing() {
    let key = r#""Resource": "arn:aws:kms:us-east-1:123456789012:key/*""#;
    let via = r#""Condition": {"StringEquals": {"kms:ViaService": "s3.us-east-1.amazonaws.com"}}"#;
    for statement in [
        format!(r#""Action": ["kms:DescribeKey", "kms:Decrypt", "kms:GenerateDataKey*"], {key}"#),
        format!(r#""Action": ["kms:*", "kms:ListKeys"], {key}, {via}"#),
        format!(r#""Action": "*", {key}"#),
        r#""Action": "kms:ReEncrypt*", "Resource": "*""#.to_owned(),
    ] {
        let policy = of_user(&format!(r#"{{"Effect": "Allow", {statement}}}"#));
        for resource in
            [Resource::Service, Resource::MasterKey("key"), Resource::Object(BUCKET, "key")]
        {
            for action in Action::ALL {
                assert_eq!(ask([&policy], &user("alice"), *action, resource), Verdict::Silent);
            }
        }
    }
    let mixed = of_user(
        r#"{"Effect": "Allow", "Action": ["s3:GetObject", "kms:Decrypt"],
        "Resource": ["arn:aws:s3:::bucket/*", "arn:aws-cn:kms:cn-north-1:1:key/a"]}"#,
    );
    let read =
        |bucket| ask([&mixed], &user("alice"), Action::GetObject, Resource::Object(bucket, "key"));
    assert_eq!([read(BUCKET), read("other")], [Verdict::Allowed, Verdict::Silent]);
    for action in ["kms:Decript", "s3:GetObject"] {
        let text = format!(r#"{{"Statement": {{"Effect": "Deny", "Action": "{action}", {key}}}}}"#);
        assert!(Policy::parse(text.as_bytes(), PolicyOwner::User).is_err(), "{action}");
    }
}
