//! Tests the additional fields of error documents, which programs rely on.

use basalt_fixture::requests::{begin, complete, content_md5, put_part};
use basalt_fixture::world::{RequestSpec, Response, etag, refused, world};
use basalt_s3::testing::{ACCESS, SECRET, TIMESTAMP, TestRequest, sha256_hex};

/// A request, the code that it earns, and fields of the document.
type Case<'a> = (RequestSpec<'a>, &'a str, &'a [(&'a str, &'a str)]);

#[test]
fn error_documents_hold_the_fields_that_s3_documents() {
    let world = world();
    assert_eq!(world.ask("PUT", "/bucket/key", &[], b"data").status, 200);
    assert_eq!(world.ask("PUT", "/bucket/empty", &[], b"").status, 200);
    let id = begin(&world, "parts", &[]);
    let no_upload = "/bucket/key?uploadId=00";
    let long_key = format!("/bucket/{}", "k".repeat(1025));
    let data_md5 = content_md5(b"data");
    let long_value = "v".repeat(2048);
    let cases: [Case; 26] = [
        (
            ("GET", "/bucket/empty", &[("range", "bytes=0-8388607")], b""),
            "InvalidRange",
            &[("ActualObjectSize", "0"), ("RangeRequested", "bytes=0-8388607")],
        ),
        (
            ("PUT", "/bucket/new", &[("x-amz-copy-source", "bucket/absent")], b""),
            "NoSuchKey",
            &[("Key", "absent")],
        ),
        (
            ("PUT", "/bucket/new", &[("x-amz-copy-source", "absent/key")], b""),
            "NoSuchBucket",
            &[("BucketName", "absent")],
        ),
        (("GET", "/bucket/a%2Fb", &[], b""), "NoSuchKey", &[("Key", "a/b")]),
        (("GET", "/absent", &[], b""), "NoSuchBucket", &[("BucketName", "absent")]),
        (("PUT", "/bucket", &[], b""), "BucketAlreadyOwnedByYou", &[("BucketName", "bucket")]),
        (("DELETE", "/bucket", &[], b""), "BucketNotEmpty", &[("BucketName", "bucket")]),
        (("GET", "/bucket?policy", &[], b""), "NoSuchBucketPolicy", &[("BucketName", "bucket")]),
        (("GET", "/bucket?tagging", &[], b""), "NoSuchTagSet", &[("BucketName", "bucket")]),
        (("PUT", "/Bucket", &[], b""), "InvalidBucketName", &[("BucketName", "Bucket")]),
        (("GET", no_upload, &[], b""), "NoSuchUpload", &[("UploadId", "00")]),
        (
            ("POST", "/bucket/key", &[], b""),
            "MethodNotAllowed",
            &[("Method", "POST"), ("ResourceType", "OBJECT")],
        ),
        (
            ("PUT", "/bucket/key", &[("if-none-match", "*")], b"data"),
            "PreconditionFailed",
            &[("Condition", "If-None-Match")],
        ),
        (
            ("PUT", "/bucket/new", &[("content-md5", "none")], b"data"),
            "InvalidDigest",
            &[("Content-MD5", "none")],
        ),
        (
            ("PUT", "/bucket/new", &[("content-md5", "1B2M2Y8AsgTpgAmY7PhCfg==")], b"data"),
            "BadDigest",
            &[
                ("ExpectedDigest", "d41d8cd98f00b204e9800998ecf8427e"),
                ("CalculatedDigest", &data_md5),
            ],
        ),
        (
            ("PUT", "/bucket/new", &[("x-amz-storage-class", "GLACIER")], b"data"),
            "InvalidStorageClass",
            &[("StorageClassRequested", "GLACIER")],
        ),
        (
            ("PUT", "/bucket/new", &[("x-amz-meta-a", &long_value)], b"data"),
            "MetadataTooLarge",
            &[("Size", "2049"), ("MaxSizeAllowed", "2048")],
        ),
        (
            ("GET", &long_key, &[], b""),
            "KeyTooLongError",
            &[("Size", "1025"), ("MaxSizeAllowed", "1024")],
        ),
        (
            ("GET", "/bucket?max-keys=many", &[], b""),
            "InvalidArgument",
            &[("ArgumentName", "max-keys"), ("ArgumentValue", "many")],
        ),
        (
            ("GET", "/bucket/key?versionId=v1", &[], b""),
            "InvalidArgument",
            &[("ArgumentName", "versionId"), ("ArgumentValue", "v1")],
        ),
        (
            ("PUT", "/bucket/new", &[("x-amz-tagging", "aws:a=b")], b"data"),
            "InvalidTag",
            &[("TagKey", "aws:a"), ("TagValue", "b")],
        ),
        (
            ("PUT", &format!("/bucket/parts?partNumber=0&uploadId={id}"), &[], b"data"),
            "InvalidArgument",
            &[("ArgumentName", "partNumber"), ("ArgumentValue", "0")],
        ),
        (
            ("GET", "/bucket/key?versionId=0b8e95ba-3f5c-4ee0-8c3a-ffb1f2a4a1f0", &[], b""),
            "NoSuchVersion",
            &[("Key", "key"), ("VersionId", "0b8e95ba-3f5c-4ee0-8c3a-ffb1f2a4a1f0")],
        ),
        // As S3 and other servers name versions.
        (
            ("GET", "/bucket/key?versionId=3sL4kqtJlcpXroDTDmJ.rmSpXd3dIbrH", &[], b""),
            "NoSuchVersion",
            &[("VersionId", "3sL4kqtJlcpXroDTDmJ.rmSpXd3dIbrH")],
        ),
        (
            ("GET", "/bucket/key?versionId=01G65Z755AFWAKHE12NY0CQ9FH", &[], b""),
            "NoSuchVersion",
            &[("VersionId", "01G65Z755AFWAKHE12NY0CQ9FH")],
        ),
        (
            ("PUT", "/absent/key?partNumber=1&uploadId=0", &[], b"data"),
            "NoSuchBucket",
            &[("BucketName", "absent")],
        ),
    ];
    for ((method, target, headers, body), code, fields) in cases {
        let answer = world.ask(method, target, headers, body);
        assert_eq!(answer.element("Code"), code, "{method} {target} {answer:?}");
        for (name, value) in fields {
            assert_eq!(answer.elements(name), [*value], "{method} {target} {}", answer.text());
        }
    }
}

#[test]
fn a_refused_completion_names_the_part() {
    let world = world();
    let id = begin(&world, "key", &[]);
    let small = etag(b"small");
    for number in [1, 2] {
        assert_eq!(put_part(&world, "key", &id, number, b"small").status, 200);
    }
    let answer = complete(&world, "key", &id, &[(1, &small), (2, &small)]);
    refused(&answer, 400, "EntityTooSmall");
    for (name, value) in [("ProposedSize", "5"), ("MinSizeAllowed", "5242880"), ("PartNumber", "1")]
    {
        assert_eq!(answer.element(name), value, "{answer:?}");
    }
    let answer = complete(&world, "key", &id, &[(1, &small), (3, &small)]);
    refused(&answer, 400, "EntityTooSmall");
    let answer = complete(&world, "key", &id, &[(3, &small)]);
    refused(&answer, 400, "InvalidPart");
    for (name, value) in [("UploadId", &*id), ("PartNumber", "3")] {
        assert_eq!(answer.element(name), value, "{answer:?}");
    }
}

#[test]
fn an_error_has_s3s_message_and_a_separate_reason() {
    let world = world();
    let answer = world.ask("PUT", "/bucket?tagging", &[], b"<Tagging><Other/></Tagging>");
    refused(&answer, 400, "MalformedXML");
    assert!(answer.element("Message").starts_with("The XML you provided was not well-formed"));
    assert!(answer.element("Reason").contains("one TagSet"), "{answer:?}");
}

/// Both sides can be compared, and nothing is told that the client did not send.
#[test]
fn a_signature_error_includes_what_the_server_signed() {
    let world = world();
    let text = |answer: &Response, name: &str| answer.element(name).replace("&#xA;", "\n");
    let bytes = |text: &str| -> String {
        text.bytes().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().join(" ")
    };
    let answer = world.ask_as((ACCESS, "other"), "GET", "/bucket/a%20key?acl", &[], b"");
    refused(&answer, 403, "SignatureDoesNotMatch");
    let empty = sha256_hex(b"");
    let request = format!(
        "GET\n/bucket/a%20key\nacl=\nhost:localhost:9000\nx-amz-content-sha256:{empty}\n\
         x-amz-date:{TIMESTAMP}\n\nhost;x-amz-content-sha256;x-amz-date\n{empty}"
    );
    let hash = sha256_hex(request.as_bytes());
    let signed =
        format!("AWS4-HMAC-SHA256\n{TIMESTAMP}\n20130524/us-east-1/s3/aws4_request\n{hash}");
    assert_eq!(text(&answer, "CanonicalRequest"), request);
    assert_eq!(text(&answer, "CanonicalRequestBytes"), bytes(&request));
    assert_eq!(text(&answer, "StringToSign"), signed);
    assert_eq!(text(&answer, "StringToSignBytes"), bytes(&signed));
    assert_eq!(text(&answer, "AWSAccessKeyId"), ACCESS);
    assert_eq!(text(&answer, "SignatureProvided").len(), 64);
    assert!(!answer.text().contains(SECRET), "{answer:?}");

    // A server in front may have added this header: naming it must not tell what it says.
    let added = [("x-of-the-proxy", "hidden")];
    let answer = world.ask_as((ACCESS, "other"), "GET", "/bucket/key", &added, b"");
    refused(&answer, 403, "SignatureDoesNotMatch");
    assert!(!answer.text().contains("hidden") && answer.element("CanonicalRequest").is_empty());

    let version_2 = TestRequest::new("GET", "/bucket/key", "").by((ACCESS, "other")).sign_2();
    let answer = world.send(&version_2, b"");
    refused(&answer, 403, "SignatureDoesNotMatch");
    let signed = format!("GET\n\n\n\nx-amz-date:{TIMESTAMP}\n/bucket/key");
    assert_eq!(text(&answer, "StringToSign"), signed);
    let unknown = world.ask_as(("nobody", "secret"), "GET", "/bucket", &[], b"");
    assert_eq!(unknown.element("AWSAccessKeyId"), "nobody");
}

#[test]
fn a_time_error_includes_the_server_time() {
    let world = world();
    let mut request = TestRequest::new("GET", "/bucket/key", &sha256_hex(b""));
    request.scope.timestamp = "20130523T000000Z".to_owned();
    let late = world.send(&request.with("x-amz-date", "20130523T000000Z").sign(), b"");
    refused(&late, 403, "RequestTimeTooSkewed");
    assert_eq!(late.element("RequestTime"), "20130523T000000Z");
    assert_eq!(late.element("MaxAllowedSkewMilliseconds"), "900000");
    assert!(late.element("ServerTime").starts_with("2013-05-24T00:0"), "{late:?}");

    let mut link = TestRequest::new("GET", "/bucket/key", "");
    link.scope.timestamp = "20130523T000000Z".to_owned();
    let expired = world.send(&link.presign("60"), b"");
    refused(&expired, 403, "AccessDenied");
    assert_eq!(expired.element("Expires"), "2013-05-23T00:01:00.000Z");
    assert_eq!(expired.element("X-Amz-Expires"), "60");
    assert!(expired.element("ServerTime").starts_with("2013-05-24T00:0"), "{expired:?}");
}
