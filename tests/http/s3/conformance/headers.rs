//! Tests the request and response headers common to all operations.

use basalt_fixture::form::TestForm;
use basalt_fixture::requests::begin;
use basalt_fixture::world::{World, refused, world};
use basalt_s3::protocol::request::OWNER_ID;
use basalt_s3::testing::{ACCESS, ALICE, TestRequest};

/// Method, target and headers of a request.
type Asked<'a> = (&'static str, &'a str, &'a [(&'a str, &'a str)]);

const SOURCE: (&str, &str) = ("x-amz-copy-source", "bucket/key");

#[test]
fn the_expected_bucket_owner_is_checked() {
    let world = world();
    assert_eq!(world.ask("PUT", "/bucket/key", &[], b"data").status, 200);
    let id = begin(&world, "parts", &[]);
    let part = format!("/bucket/parts?partNumber=1&uploadId={id}");
    let cases: [Asked; 12] = [
        ("HEAD", "/bucket", &[]),
        ("GET", "/bucket?list-type=2", &[]),
        ("GET", "/bucket?policyStatus", &[]),
        ("GET", "/bucket?versioning", &[]),
        ("GET", "/bucket/key", &[]),
        ("HEAD", "/bucket/key", &[]),
        ("GET", "/bucket/key?tagging", &[]),
        ("PUT", "/bucket/other", &[]),
        ("PUT", "/bucket/other", &[SOURCE]),
        ("PUT", &part, &[SOURCE]),
        ("POST", "/bucket/other?uploads", &[]),
        ("DELETE", "/bucket/other", &[]),
    ];
    let other = "0".repeat(64);
    for (method, target, headers) in cases {
        let ask = |name: &str, owner: &str| {
            let headers: Vec<_> = headers.iter().copied().chain([(name, owner)]).collect();
            world.ask(method, target, &headers, b"")
        };
        for name in ["x-amz-expected-bucket-owner", "x-amz-source-expected-bucket-owner"] {
            assert_eq!(ask(name, &other).status, 403, "{method} {target} {name}");
        }
        let right = ask("x-amz-expected-bucket-owner", OWNER_ID);
        assert!(right.status < 300, "{method} {target} {right:?}");
    }
}

#[test]
fn headers_for_unsupported_features_are_refused_and_never_ignored() {
    let world = world();
    assert_eq!(world.ask("PUT", "/bucket/key", &[], b"data").status, 200);
    for name in [
        "x-amz-server-side-encryption-of-later-days",
        "x-amz-copy-source-server-side-encryption",
        "x-amz-grant-read",
        "x-amz-grant-write",
        "x-amz-grant-full-control",
        "x-amz-write-offset-bytes",
        "x-amz-rename-source",
        "x-amz-if-match-size",
        "x-amz-if-match-last-modified-time",
    ] {
        for (method, target) in
            [("PUT", "/bucket/key"), ("POST", "/bucket/key?uploads"), ("GET", "/bucket/key")]
        {
            let answer = world.ask(method, target, &[(name, "x")], b"");
            refused(&answer, 501, "NotImplemented");
            assert!(answer.element("Message").contains(name), "{answer:?}");
        }
    }
    assert_eq!(world.ask("GET", "/bucket/key", &[], b"").text(), "data");
    for header in [("x-amz-mfa", "device 1"), ("x-amz-request-payer", "requester")] {
        assert_eq!(world.ask("GET", "/bucket/key", &[header], b"").status, 200, "{header:?}");
    }
}

#[test]
fn every_response_has_a_request_id_and_the_standard_headers() {
    let world = world();
    for (method, target) in [
        ("GET", "/"),
        ("HEAD", "/bucket"),
        ("PUT", "/bucket/key"),
        ("GET", "/bucket/key"),
        ("GET", "/bucket/absent"),
        ("DELETE", "/bucket/key"),
    ] {
        let answer = world.ask(method, target, &[], b"");
        assert_eq!(answer.header("x-amz-request-id").len(), 16, "{method} {target}");
        assert!(!answer.header("x-amz-id-2").is_empty(), "{method} {target}");
        assert_eq!(answer.header("server"), "Basalt");
        assert_eq!(answer.header("date"), "Fri, 24 May 2013 00:00:00 GMT");
    }
}

#[test]
fn signing_for_the_wrong_region_returns_the_right_one() {
    let world = World::with(1, Some("eu-1"), false);
    let ask = |method, target: &str, region: &str| {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let mut request = TestRequest::new(method, path, "UNSIGNED-PAYLOAD");
        request.query = query.to_owned();
        request.scope.region = region.to_owned();
        world.send(&request.sign(), b"")
    };
    let other = ask("PUT", "/bucket", "us-east-1");
    refused(&other, 400, "AuthorizationHeaderMalformed");
    assert_eq!(other.element("Region"), "eu-1");
    assert_eq!(ask("PUT", "/bucket", "eu-1").status, 200);
    let location = ask("GET", "/bucket?location", "eu-1");
    assert!(location.text().contains(">eu-1</LocationConstraint>"), "{}", location.text());
    assert_eq!(ask("HEAD", "/bucket", "eu-1").header("x-amz-bucket-region"), "eu-1");
}

#[test]
fn text_beyond_ascii_is_encoded_only_in_user_metadata() {
    let world = world();
    let name = "Zoë Müller";
    let words = "=?UTF-8?B?Wm/DqyBNw7xsbGVy?=";
    let disposition = "attachment; filename=\"ä.pdf\"";
    for author in [name, words, "=?utf-8?q?Zo=C3=AB_M=C3=BCller?="] {
        let headers = [("x-amz-meta-author", author), ("content-disposition", disposition)];
        assert_eq!(world.ask("PUT", "/bucket/key", &headers, b"data").status, 200);
        let copy = [("x-amz-copy-source", "bucket/key")];
        assert_eq!(world.ask("PUT", "/bucket/copy", &copy, b"").status, 200);
        for target in ["/bucket/key", "/bucket/copy"] {
            for method in ["GET", "HEAD"] {
                let answer = world.ask(method, target, &[], b"");
                assert_eq!(answer.header("x-amz-meta-author"), words, "{method} {target}");
                assert_eq!(answer.header("content-disposition"), disposition, "{method} {target}");
            }
        }
    }
    let form = TestForm::new("form", b"").with("content-disposition", disposition);
    assert_eq!(form.sign().send(&world).status, 204);
    let overridden = "key?response-content-disposition=attachment%3B%20filename%3D%22%C3%A4.pdf%22";
    for target in ["form", overridden] {
        let answer = world.ask("GET", &format!("/bucket/{target}"), &[], b"");
        assert_eq!(answer.header("content-disposition"), disposition, "{target}");
    }
}

#[test]
fn the_hash_of_a_body_need_not_be_among_the_signed_headers() {
    let world = world();
    let hash = basalt_s3::testing::sha256_hex;
    let put = TestRequest::new("PUT", "/bucket/key", "").sign_unsaid(b"data");
    let stating = |hash: &str| put.clone().with("x-amz-content-sha256", hash);
    assert_eq!(world.send(&stating(&hash(b"data")), b"data").status, 200);
    refused(&world.send(&stating(&hash(b"data")), b"else"), 400, "XAmzContentSHA256Mismatch");
    for other in [&*hash(b"else"), "UNSIGNED-PAYLOAD"] {
        refused(&world.send(&stating(other), b"else"), 403, "SignatureDoesNotMatch");
    }
    let unsigned = stating(&hash(b"data")).with("x-amz-meta-a", "b");
    assert_eq!(world.send(&unsigned, b"data").element("HeadersNotSigned"), "x-amz-meta-a");
}

/// Some clients sign the hash of the body, and do not send it.
#[test]
fn a_signed_payload_hash_may_be_omitted_from_the_headers() {
    let world = world();
    let put = || TestRequest::new("PUT", "/bucket/key", "");
    assert_eq!(world.send(&put().sign_unsaid(b"data"), b"data").status, 200);
    let get = TestRequest::new("GET", "/bucket/key", "").sign_unsaid(b"");
    assert_eq!(world.send(&get, b"").text(), "data");
    // What is sent must be what was signed.
    for signed in [b"dato".as_slice(), b"data ", b""] {
        let answer = world.send(&put().sign_unsaid(signed), b"data");
        refused(&answer, 403, "SignatureDoesNotMatch");
        assert!(answer.element("Reason").contains("UNSIGNED-PAYLOAD"), "{answer:?}");
    }
    refused(&world.send(&get, b"data"), 403, "SignatureDoesNotMatch");
    // The longest that waits in memory.
    let longest = vec![7; 64 << 10];
    assert_eq!(world.send(&put().sign_unsaid(&longest), &longest).status, 200);
    assert_eq!(world.ask("GET", "/bucket/key", &[], b"").body, longest);
}

/// `curl -T` before version 8 signs the hash of no body.
#[test]
fn an_upload_that_curl_signs_without_its_body_counts_as_an_unsigned_payload() {
    let world = world();
    let put = |path| TestRequest::new("PUT", path, "");
    for data in [vec![1; 4], vec![2; 100_000]] {
        assert_eq!(world.send(&put("/bucket/key").sign_as_curl(), &data).status, 200);
        let stranger = put("/bucket/key").by((ACCESS, "wrong")).sign_as_curl();
        assert_eq!(world.send(&stranger, &data[1..]).status, 403);
        assert!(world.ask("GET", "/bucket/key", &[], b"").body == data);
    }
    let policy = br#"{"Statement": {"Effect": "Allow", "Principal": "*", "Action": "s3:PutObject", "Resource": "*",
        "Condition": {"StringNotEquals": {"s3:x-amz-content-sha256": "UNSIGNED-PAYLOAD"}}}}"#;
    for (path, query) in [
        ("/bucket", "policy"),
        ("/bucket/key", "tagging"),
        ("/bucket/key", "partNumber=1&uploadId=1"),
        ("/bucket/folder/", ""),
        ("/minio/admin/v3/add-canned-policy", "name=a"),
    ] {
        let mut document = put(path);
        document.query = query.to_owned();
        assert_eq!(world.send(&document.sign_as_curl(), policy).status, 403, "{path}");
    }
    assert_eq!(world.ask("PUT", "/bucket?policy", &[], policy).status, 204);
    let by_alice = || put("/bucket/key").by(ALICE);
    assert_eq!(world.send(&by_alice().sign_unsaid(b"data"), b"data").status, 200);
    refused(&world.send(&by_alice().sign_as_curl(), b"data"), 403, "AccessDenied");
}

#[test]
fn a_curl_user_agent_does_not_allow_replacing_a_signed_body() {
    let world = world();
    let put = || TestRequest::new("PUT", "/bucket/key", &basalt_s3::testing::sha256_hex(b""));
    for signed in [
        put().sign().without("x-amz-content-sha256"),
        put().sign_unsaid(b"dato"),
        put().with("x-amz-meta-snowball-auto-extract", "true").sign_unsaid(b""),
        put().with("amz-sdk-request", "attempt=1").sign_unsaid(b""),
    ] {
        assert_eq!(world.send(&signed.with("user-agent", "curl/7.88.1"), b"data").status, 403);
    }
}

#[test]
fn replication_source_headers_are_refused_in_ordinary_requests() {
    let world = world();
    assert_eq!(world.ask("PUT", "/bucket/key", &[], b"data").status, 200);
    for header in [
        ("x-minio-source-mtime", "2020-01-01T00:00:00Z"),
        ("x-minio-source-etag", "abc"),
        ("x-minio-source-deletemarker", "true"),
        ("x-minio-source-replication-check", "true"),
    ] {
        for (method, target) in
            [("PUT", "/bucket/key"), ("POST", "/bucket/key?uploads"), ("DELETE", "/bucket/key")]
        {
            refused(&world.ask(method, target, &[header], b""), 501, "NotImplemented");
        }
    }
    let from_here = [("x-minio-source-proxy-request", "false")];
    assert_eq!(world.ask("GET", "/bucket/key", &from_here, b"").text(), "data");
}

#[test]
fn an_unsigned_force_delete_header_is_refused() {
    let world = world();
    assert_eq!(world.ask("PUT", "/bucket/a/key", &[], b"data").status, 200);
    let delete = || TestRequest::new("DELETE", "/bucket/a", "UNSIGNED-PAYLOAD");
    let soon = basalt_s3::testing::NOW_MS / 1000 + 600;
    for signed in [delete().presign("600"), delete().presign_2(soon), delete().sign()] {
        assert_eq!(world.send(&signed, b"").status, 204);
        refused(
            &world.send(&signed.with("x-minio-force-delete", "true"), b""),
            403,
            "AccessDenied",
        );
    }
    assert_eq!(world.ask("GET", "/bucket/a/key", &[], b"").status, 200);
}

#[test]
fn a_redirect_is_kept_and_stays_with_its_object() {
    let world = world();
    let redirect = ("x-amz-website-redirect-location", "/elsewhere");
    assert_eq!(world.ask("PUT", "/bucket/key", &[redirect], b"data").status, 200);
    assert_eq!(world.ask("HEAD", "/bucket/key", &[], b"").header(redirect.0), redirect.1);
    let other = (redirect.0, "https://page.example/");
    for (headers, kept) in [(&[SOURCE][..], ""), (&[SOURCE, other], other.1)] {
        assert_eq!(world.ask("PUT", "/bucket/copy", headers, b"").status, 200);
        assert_eq!(world.ask("HEAD", "/bucket/copy", &[], b"").header(redirect.0), kept);
    }
}

#[test]
fn a_bucket_reports_the_region_that_it_was_created_with() {
    let world = world();
    let create = |name: &str, region: &str| {
        let document = format!(
            "<CreateBucketConfiguration><LocationConstraint>{region}</LocationConstraint>\
             </CreateBucketConfiguration>"
        );
        let answer = world.ask("PUT", &format!("/{name}"), &[], document.as_bytes());
        assert_eq!(answer.header("x-amz-bucket-arn"), format!("arn:aws:s3:::{name}"), "{answer:?}");
    };
    let named = ["us-east-1", "eu-west-1"].map(|region| (region, region));
    for ((region, reported), name) in
        named.into_iter().chain([("a b", "")]).zip(["one", "two", "three"])
    {
        create(name, region);
        let location = world.ask("GET", &format!("/{name}?location"), &[], b"");
        let end = format!(">{reported}</LocationConstraint>");
        assert!(location.text().ends_with(&end), "{region}: {}", location.text());
        let head = world.ask("HEAD", &format!("/{name}"), &[], b"");
        let expected = if reported.is_empty() { "us-east-1" } else { reported };
        assert_eq!(head.header("x-amz-bucket-region"), expected);
    }
}
