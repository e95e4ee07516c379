//! Tests that valid version 2 requests are accepted and altered ones are rejected.

use crate::auth::{AuthHead, Authenticator, Credentials, SKEW_MS_MAX};
use crate::error::Code;
use crate::testing::{ACCESS, ALICE, NOW_MS, SECRET, TestRequest, users};

const MISMATCH: Option<Code> = Some(Code::SignatureDoesNotMatch);
const NOW_SECONDS: u64 = NOW_MS / 1000;

fn request(method: &'static str, target: &str) -> TestRequest {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let mut request = TestRequest::new(method, path, "");
    request.query = query.to_owned();
    request
}

fn code_at(request: &TestRequest, now_ms: u64) -> Option<Code> {
    request.authenticate(None, now_ms).err().map(|failure| failure.code)
}

fn code(request: &TestRequest) -> Option<Code> {
    code_at(request, NOW_MS)
}

fn extended(request: &TestRequest, parameter: &str) -> TestRequest {
    let mut other = request.clone();
    let separator = if other.query.is_empty() { "" } else { "&" };
    other.query.push_str(&format!("{separator}{parameter}"));
    other
}

#[test]
fn signed_requests_pass() {
    let get = || request("GET", "/bucket/a%20key?versionId=1&x-id=GetObject");
    assert_eq!(code(&get().sign_2()), None);
    assert_eq!(code(&get().by(ALICE).sign_2()), None);
    for date in ["Fri, 24 May 2013 00:00:00 GMT", "Fri, 24 May 2013 00:00:00 +0000"] {
        let dated = get().without("x-amz-date").with("date", date);
        assert_eq!(code(&dated.sign_2()), None, "{date}");
    }
    let put = request("PUT", "/bucket/key")
        .with("content-type", "text/plain")
        .with("x-amz-meta-a", "é")
        .also("x-amz-meta-a", "b");
    assert_eq!(code(&put.clone().sign_2()), None);
    assert_eq!(code(&put.presign_2(NOW_SECONDS)), None);
}

#[test]
fn a_request_that_is_changed_after_signing_is_rejected() {
    let put = || {
        request("PUT", "/bucket/key?partNumber=1&uploadId=a")
            .with("content-type", "text/plain")
            .with("content-md5", "1B2M2Y8AsgTpgAmY7PhCfg==")
            .with("x-amz-meta-a", "1")
    };
    for signed in [put().sign_2(), put().presign_2(NOW_SECONDS)] {
        assert_eq!(code(&signed), None);
        let post = TestRequest { method: "POST", ..signed.clone() };
        assert_eq!(code(&post), MISMATCH, "method");
        for path in ["/bucket/keys", "/other/key", "/bucket//key", "/bucket%2Fkey"] {
            let other = TestRequest { path: path.to_owned(), ..signed.clone() };
            assert_eq!(code(&other), MISMATCH, "{path}");
        }
        for name in ["content-type", "content-md5", "x-amz-meta-a"] {
            assert_eq!(code(&signed.clone().with(name, "2")), MISMATCH, "{name}");
            assert_eq!(code(&signed.clone().without(name)), MISMATCH, "without {name}");
        }
        assert_eq!(code(&signed.clone().also("x-amz-meta-a", "2")), MISMATCH, "a second value");
        assert_eq!(code(&signed.clone().with("x-amz-acl", "private")), MISMATCH, "a new header");
        for (one, other) in [("partNumber=1", "partNumber=2"), ("uploadId=a", "uploadId=b")] {
            let query = signed.query.replace(one, other);
            assert_eq!(code(&TestRequest { query, ..signed.clone() }), MISMATCH, "{other}");
        }
    }
}

/// A known class: a link that reads an object was good for its tags, its policy or another version.
#[test]
fn an_added_parameter_cannot_change_the_meaning_of_a_signed_request() {
    let get = || request("GET", "/bucket/key");
    for signed in [get().sign_2(), get().presign_2(NOW_SECONDS)] {
        for parameter in [
            "tagging",
            "acl",
            "uploads",
            "uploadId=1",
            "versionId=1",
            "versions",
            "policy",
            "partNumber=1",
            "response-content-type=text%2Fhtml",
        ] {
            assert_eq!(code(&extended(&signed, parameter)), MISMATCH, "{parameter}");
        }
    }
    let link = get().presign_2(NOW_SECONDS);
    for header in ["x-amz-acl=private", "X-Amz-Copy-Source=%2Fb%2Fk", "content-type=a"] {
        assert_eq!(code(&extended(&link, header)), MISMATCH, "{header} stands for a header");
    }
    let lines = extended(&link, "x-amz-meta-a=1%0Ax-amz-acl:private");
    assert_eq!(code(&lines), Some(Code::InvalidArgument), "two lines of one header");
}

#[test]
fn an_unsigned_subresource_gets_an_error_with_a_remedy() {
    let names = "attributes encryption intelligent-tiering legal-hold object-lock ownershipControls policyStatus \
                 publicAccessBlock retention metadataTable";
    for name in names.split(' ') {
        for method in ["GET", "PUT", "DELETE"] {
            let plain = || request(method, "/bucket");
            assert_eq!(code(&extended(&plain(), name).sign_2()), None, "{name}");
            for signed in [plain().sign_2(), plain().presign_2(NOW_SECONDS)] {
                let failure =
                    extended(&signed, name).authenticate(None, NOW_MS).err().expect("refused");
                assert_eq!(failure.code, Code::AccessDenied);
                assert!(
                    failure.text().contains(name) && failure.text().contains("s3v4"),
                    "{failure:?}"
                );
            }
            assert_eq!(code(&extended(&plain().by((ACCESS, "wrong")).sign_2(), name)), MISMATCH);
        }
    }
}

/// As boto3 signs it.
#[test]
fn get_object_attributes_is_signed_through_its_header() {
    let get = || request("GET", "/bucket/key").with("x-amz-object-attributes", "ETag");
    for signed in [get().sign_2(), get().presign_2(NOW_SECONDS)] {
        assert_eq!(code(&extended(&signed, "attributes")), None);
        assert_eq!(code(&signed), Some(Code::AccessDenied), "it does not read the object");
        assert_eq!(code(&extended(&signed, "attributes&versionId=1")), MISMATCH);
        assert_eq!(code(&signed.without("x-amz-object-attributes")), MISMATCH);
    }
}

#[test]
fn a_signature_must_use_the_secret_of_the_access_key_it_names() {
    for (name, secret) in [(ACCESS, ALICE.1), (ALICE.0, SECRET), (ALICE.0, "")] {
        let get = || request("GET", "/bucket/key").by((name, secret));
        assert_eq!(code(&get().sign_2()), MISMATCH, "{name}");
        assert_eq!(code(&get().presign_2(NOW_SECONDS)), MISMATCH, "{name}");
    }
    let unknown = request("GET", "/bucket/key").by(("nobody", SECRET));
    assert_eq!(code(&unknown.sign_2()), Some(Code::InvalidAccessKeyId));
    let signed = request("GET", "/bucket/key").sign_2();
    for wrong in ["AWS ", "AWS x", &format!("AWS {ACCESS}:"), &format!("AWS {ACCESS}:AAAA")] {
        let code = code(&signed.clone().with("authorization", wrong));
        assert!([MISMATCH, Some(Code::InvalidArgument)].contains(&code), "{wrong}: {code:?}");
    }
    let token = request("GET", "/bucket/key").with("x-amz-security-token", "t");
    assert_eq!(code(&token.sign_2()), Some(Code::InvalidToken));
}

#[test]
fn clocks_may_differ_by_fifteen_minutes() {
    let request = request("GET", "/bucket/key");
    let dated = request.clone().without("x-amz-date").with("date", "Fri, 24 May 2013 00:00:00 GMT");
    for signed in [request.clone().sign_2(), dated.sign_2()] {
        for (now_ms, expected) in [
            (NOW_MS + SKEW_MS_MAX, None),
            (NOW_MS - SKEW_MS_MAX, None),
            (NOW_MS + SKEW_MS_MAX + 1, Some(Code::RequestTimeTooSkewed)),
            (NOW_MS - SKEW_MS_MAX - 1, Some(Code::RequestTimeTooSkewed)),
        ] {
            assert_eq!(code_at(&signed, now_ms), expected);
        }
        // The date is signed too.
        let later = match signed.header("date") {
            Some(_) => signed.clone().with("date", "Fri, 24 May 2013 00:00:01 GMT"),
            None => signed.clone().with("x-amz-date", "20130524T000001Z"),
        };
        assert_eq!(code(&later), MISMATCH);
    }
    let undated = request.without("x-amz-date").sign_2();
    assert_eq!(code(&undated), Some(Code::AccessDenied));
}

#[test]
fn presigned_urls_expire_and_need_all_their_parameters() {
    let link = request("GET", "/bucket/key").presign_2(NOW_SECONDS + 60);
    assert_eq!(code_at(&link, NOW_MS + 60_000), None);
    assert_eq!(code_at(&link, NOW_MS + 60_001), Some(Code::AccessDenied));
    let prolonged = link.query.replace("Expires=13", "Expires=23");
    assert_eq!(code(&TestRequest { query: prolonged, ..link.clone() }), MISMATCH);
    for parameter in link.query.split('&') {
        let rest: Vec<&str> = link.query.split('&').filter(|other| *other != parameter).collect();
        let request = TestRequest { query: rest.join("&"), ..link.clone() };
        assert_eq!(code(&request), Some(Code::AccessDenied), "without {parameter}");
    }
    for wrong in ["", "x", "-1", "+9999999999", "1e10"] {
        let start = link.query.split_once("Expires=").expect("is there").0;
        let query = format!("{start}Expires={wrong}&Signature=AAAA");
        let request = TestRequest { query, ..link.clone() };
        assert_eq!(code(&request), Some(Code::AccessDenied), "{wrong:?}");
    }
}

#[test]
fn a_request_with_two_signatures_is_refused() {
    let both = request("GET", "/bucket/key").presign_2(NOW_SECONDS).presign("60");
    assert_eq!(code(&both), Some(Code::InvalidArgument));
    let both = request("GET", "/bucket/key").presign_2(NOW_SECONDS).sign_2();
    assert_eq!(code(&both), Some(Code::InvalidArgument));
}

#[test]
fn signature_v2_can_be_turned_off() {
    let authenticator = Authenticator::new(Credentials::new(ACCESS, SECRET), users(), None, false);
    let get = || request("GET", "/bucket/key");
    for signed in [get().sign_2(), get().presign_2(NOW_SECONDS)] {
        let (target, headers) = (signed.target().expect("parses"), signed.header_map());
        let head = AuthHead {
            method: "GET",
            target: &target,
            headers: &headers,
            body_sha256: None,
            claimant: None,
        };
        let failure = authenticator.authenticate(&head, NOW_MS).err().expect("refused");
        assert_eq!(failure.code, Code::InvalidRequest);
        assert!(failure.message.contains("s3v4"), "{}", failure.message);
    }
}
