use basalt_iam::policy::Verdict;

use super::*;

const NOW_MS: u64 = 1_700_000_000_000;

#[test]
fn service_accounts_expire_within_a_year_or_never() {
    let ask = |text: &str| expires(Some(text), NOW_MS);
    for never in ["", "1970-01-01T00:00:00Z", "0001-01-01T00:00:00Z"] {
        assert_eq!(ask(never), Ok(None), "{never}");
    }
    assert_eq!(expires(None, NOW_MS), Ok(None));
    let day = 24 * 60 * MINUTE_MS;
    for (ms, is_good) in [
        (NOW_MS + day, true),
        (NOW_MS + 15 * MINUTE_MS, true),
        (NOW_MS + 365 * day, true),
        (NOW_MS + 10 * MINUTE_MS, false),
        (NOW_MS + 366 * day, false),
        (NOW_MS - day, false),
    ] {
        assert_eq!(ask(&iso(ms)).ok(), is_good.then_some(Some(ms)), "{}", iso(ms));
    }
    assert!(ask("tomorrow").is_err());
}

#[test]
fn an_empty_policy_means_no_policy_and_a_malformed_one_is_refused() {
    let ask = |text: &str| policy(Json::parse(text.as_bytes()).expect("JSON"));
    let of_terraform = r#"{"Version": "", "Statement": null}"#;
    for empty in ["null", "{}", of_terraform, r#"{"Version": "", "Statement": []}"#] {
        assert_eq!(ask(empty), Ok(None), "{empty}");
    }
    let nothing = r#"{"Version":"2012-10-17","Statement":[]}"#;
    assert_eq!(
        ask(nothing),
        Ok(Some(nothing.to_owned())),
        "allows nothing, which is not no policy"
    );
    for strange in [r#"{"Version": "2012-10-17"}"#, "[]", r#""s3:*""#, r#"{"Statement": {}}"#] {
        assert_eq!(ask(strange).expect_err(strange).reason, Reason::PolicyMalformed);
    }
}

#[test]
fn an_omitted_field_is_distinguished_from_a_cleared_one() {
    let read = |body: &str| {
        parse::<UpdateServiceAccountRequest>(body.as_bytes()).expect("JSON").new_policy
    };
    assert_eq!(read(r#"{"newName": "x"}"#), None);
    assert_eq!(read(r#"{"newPolicy": null}"#), Some(Json::Null));
}

/// Known classes: whoever may make keys made some of root's, and a bound key one without bounds.
#[test]
fn a_caller_cannot_escalate_privileges_through_a_service_account() {
    let verdict = &|_, _| Verdict::Allowed;
    let reach = |user: &str, is_root, is_bound, parent: &str| {
        let asking = AdminCaller {
            access_key: "key",
            user,
            federated_user: None,
            is_root,
            is_bound,
            verdict,
        };
        check_no_escalation(&asking, parent, parent == "root").is_ok()
    };
    assert!(reach("root", true, false, "root"));
    assert!(reach("root", true, false, "alice"));
    assert!(reach("alice", false, false, "alice"));
    assert!(reach("alice", false, false, "bob"), "an administrator");
    assert!(!reach("alice", false, false, "root"));
    assert!(!reach("root", true, true, "root"));
    assert!(!reach("alice", false, true, "alice"));
}

#[test]
fn credentials_are_generated_if_none_are_given() {
    let wanted = |access_key: &str, secret_key: &str| {
        let (access_key, secret_key) = (access_key.to_owned(), secret_key.to_owned());
        AddServiceAccountRequest { access_key, secret_key, ..AddServiceAccountRequest::default() }
            .credentials()
    };
    let (one, other) = (wanted("", "").expect("made"), wanted("", "").expect("made"));
    assert_eq!((one.0.len(), one.1.len()), (20, 40));
    assert!(one.0 != other.0 && one.1 != other.1);
    assert!(check_access_key(&one.0).is_ok());
    assert_eq!(wanted("key", "longenough"), Ok(("key".to_owned(), "longenough".to_owned())));
    assert_eq!(wanted("key", "").expect_err("half").reason, Reason::SecretMissing);
    assert_eq!(wanted("", "longenough").expect_err("half").reason, Reason::AccessKeyMissing);
    assert_eq!(wanted("key", "short").expect_err("short").reason, Reason::SecretInvalid);
}
