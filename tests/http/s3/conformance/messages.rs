//! Tests that errors use S3's exact messages, which clients display and programs compare.

use basalt_fixture::requests::{begin, complete, put_part};
use basalt_fixture::world::{RequestSpec, Response, World, crc32, etag, refused, world};
use basalt_s3::testing::{TestRequest, sha256_hex};

fn says(answer: &Response, status: u16, code: &str, message: &str) {
    refused(answer, status, code);
    assert_eq!(answer.element("Message").replace("&apos;", "'").replace("&quot;", "\""), message);
}

#[test]
fn invalid_requests_get_s3_error_messages() {
    let world = world();
    assert_eq!(world.ask("PUT", "/bucket/key", &[], b"data").status, 200);
    let crc = crc32(b"data");
    let rule = |inner: &str| {
        let rule = format!("<CORSRule><AllowedMethod>GET</AllowedMethod>{inner}</CORSRule>");
        format!("<CORSConfiguration>{rule}</CORSConfiguration>").into_bytes()
    };
    let stars = rule("<AllowedOrigin>*a*</AllowedOrigin>");
    let exposed = rule("<AllowedOrigin>a</AllowedOrigin><ExposeHeader>*</ExposeHeader>");
    let patch = rule("<AllowedOrigin>a</AllowedOrigin><AllowedMethod>PATCH</AllowedMethod>");
    let tag = |number| format!("<Tag><Key>{number}</Key><Value/></Tag>");
    let tags = |count: u32| {
        let tags: String = (0..count).map(tag).collect();
        format!("<Tagging><TagSet>{tags}</TagSet></Tagging>").into_bytes()
    };
    let (of_bucket, of_object) = (tags(51), tags(11));
    let other = [("x-amz-expected-bucket-owner", "other")];
    let sdk = [("x-amz-checksum-crc32", &*crc), ("x-amz-sdk-checksum-algorithm", "SHA1")];
    let kind = [("x-amz-checksum-type", "HALF")];
    let cases: [(RequestSpec, u16, &str, &str); 12] = [
        (("GET", "/bucket/key", &other, b""), 403, "AccessDenied", "Access Denied."),
        (
            ("PUT", "/bucket/new", &sdk, b"data"),
            400,
            "InvalidRequest",
            "Value for x-amz-sdk-checksum-algorithm header is invalid.",
        ),
        (
            ("POST", "/bucket/new?uploads", &kind, b""),
            400,
            "InvalidRequest",
            "Value for x-amz-checksum-type header is invalid.",
        ),
        (
            ("PUT", "/bucket?cors", &[], &stars),
            400,
            "InvalidRequest",
            "AllowedOrigin \"*a*\" can not have more than one wildcard.",
        ),
        (
            ("PUT", "/bucket?cors", &[], &exposed),
            400,
            "InvalidRequest",
            "ExposeHeader \"*\" contains wildcard. We currently do not support wildcard for ExposeHeader.",
        ),
        (
            ("PUT", "/bucket?cors", &[], &patch),
            400,
            "InvalidRequest",
            "Found unsupported HTTP method in CORS config. Unsupported method is PATCH",
        ),
        (
            ("PUT", "/bucket?tagging", &[], &of_bucket),
            400,
            "BadRequest",
            "Bucket tag count cannot be greater than 50",
        ),
        (
            ("PUT", "/bucket/key?tagging", &[], &of_object),
            400,
            "InvalidTag",
            "Object tags cannot be greater than 10",
        ),
        (
            ("DELETE", "/bucket", &[], b""),
            409,
            "BucketNotEmpty",
            "The bucket you tried to delete is not empty.",
        ),
        (
            ("GET", "/absent?location", &[], b""),
            404,
            "NoSuchBucket",
            "The specified bucket does not exist",
        ),
        (
            ("GET", "/absent/key?attributes", &[], b""),
            404,
            "NoSuchBucket",
            "The specified bucket does not exist.",
        ),
        (
            ("GET", "/bucket/key?attributes", &[], b""),
            400,
            "InvalidRequest",
            "The x-amz-object-attributes header specifying the attributes to be retrieved is either missing \
             or empty",
        ),
    ];
    for ((method, target, headers, body), status, code, message) in cases {
        says(&world.ask(method, target, headers, body), status, code, message);
    }
    let enabled = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    assert_eq!(world.ask("PUT", "/bucket?versioning", &[], enabled).status, 200);
    let text =
        "The bucket you tried to delete is not empty. You must delete all versions in the bucket.";
    says(&world.ask("DELETE", "/bucket", &[], b""), 409, "BucketNotEmpty", text);
}

#[test]
fn a_completion_with_wrong_values_gets_the_actual_ones_in_the_error() {
    let world = world();
    let whole = [("x-amz-checksum-algorithm", "CRC32"), ("x-amz-checksum-type", "FULL_OBJECT")];
    let id = begin(&world, "key", &whole);
    assert_eq!(put_part(&world, "key", &id, 1, b"data").status, 200);
    let part = |checksum: &str| {
        let etag = etag(b"data");
        format!(
            "<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>{etag}</ETag>{checksum}</Part>\
             </CompleteMultipartUpload>"
        )
    };
    let target = format!("/bucket/key?uploadId={id}");
    let claim = |header: (&str, &str)| world.ask("POST", &target, &[header], part("").as_bytes());
    for (header, message) in [
        (
            ("x-amz-mp-object-size", "5"),
            "The provided 'x-amz-mp-object-size' header value 5 does not match what was computed: 4",
        ),
        (
            ("x-amz-mp-object-size", "-1"),
            "Value for x-amz-mp-object-size header is less than zero: '-1'",
        ),
        (("x-amz-checksum-type", "HALF"), "Value for x-amz-checksum-type header is invalid."),
        (
            ("x-amz-checksum-type", "COMPOSITE"),
            "The upload was created using the FULL_OBJECT checksum mode. The complete request must use the \
             same checksum mode.",
        ),
    ] {
        says(&claim(header), 400, "InvalidRequest", message);
    }
    // There is nothing that this one could be compared with.
    let sha1 = part("<ChecksumSHA1>Kq5sNclPz7QV2+lfQIuc6R7oRu0=</ChecksumSHA1>");
    let answer = world.ask("POST", &target, &[], sha1.as_bytes());
    let text = "The sha1 you specified for part 1 did not match what we received.";
    says(&answer, 400, "BadDigest", text);
    assert_eq!(complete(&world, "key", &id, &[(1, &etag(b"data"))]).status, 200);
}

/// A PUT in chunks that are not signed, whose decoded length is said to be 4.
fn put_chunks(world: &World, trailer: &str, body: &[u8]) -> Response {
    let request = TestRequest::new("PUT", "/bucket/new", "STREAMING-UNSIGNED-PAYLOAD-TRAILER")
        .with("x-amz-decoded-content-length", "4");
    let request = match trailer {
        "" => request,
        trailer => request.with("x-amz-trailer", trailer),
    };
    world.send(&request.sign(), body)
}

#[test]
fn a_body_that_differs_from_its_headers_gets_a_specific_error() {
    let world = world();
    let (ended, length) = (
        "The request body terminated unexpectedly",
        "You did not provide the number of bytes specified by the Content-Length HTTP header",
    );
    let trailers = "The request contained trailing data that was not well-formed or did not conform to our \
                    published schema.";
    let crc = "x-amz-checksum-crc32";
    let value = "Value for x-amz-checksum-crc32 trailing header is invalid.";
    for (trailer, body, code, message) in [
        ("", "4\ndata\r\n0\r\n\r\n", "IncompleteBody", ended),
        ("", "4\r\ndata0\r\n\r\n", "IncompleteBody", ended),
        ("", "5\r\ndata!\r\n0\r\n\r\n", "IncompleteBody", length),
        ("", "3\r\ndat\r\n0\r\n\r\n", "IncompleteBody", length),
        ("", "4\r\ndata\r\n0\r\na:b\r\n\r\n", "MalformedTrailerError", trailers),
        (crc, "4\r\ndata\r\n0\r\n\r\n", "MalformedTrailerError", trailers),
        (crc, "4\r\ndata\r\n0\r\nx-amz-checksum-crc32:x\r\n\r\n", "InvalidRequest", value),
    ] {
        says(&put_chunks(&world, trailer, body.as_bytes()), 400, code, message);
    }
    assert_eq!(put_chunks(&world, "", b"4\r\ndata\r\n0\r\n\r\n").status, 200);
}

#[test]
fn a_malformed_authorization_error_names_the_missing_part() {
    let world = world();
    let ask = |authorization: &str| {
        let request = TestRequest::new("GET", "/bucket", &sha256_hex(b""));
        world.send(&request.with("authorization", authorization), b"")
    };
    let answer = ask("secret-of-a-proxy");
    let text = "Authorization header is invalid -- one and only one ' ' (space) required.";
    says(&answer, 400, "InvalidArgument", text);
    assert!(!answer.text().contains("secret-of-a-proxy"), "{answer:?}");
    let answer = ask("AWS2-HMAC-SHA1 secret");
    says(&answer, 400, "InvalidArgument", "Unsupported Authorization Type");
    assert_eq!(answer.element("ArgumentValue"), "AWS2-HMAC-SHA1");
    let signed = TestRequest::new("GET", "/bucket", &sha256_hex(b"")).sign();
    let other = signed.with("x-amz-content-sha256", "none");
    let answer = world.send(&other, b"");
    refused(&answer, 400, "InvalidArgument");
    assert_eq!(answer.element("ArgumentName"), "x-amz-content-sha256");
}

#[test]
fn a_refused_preflight_gets_the_reason() {
    let world = world();
    let ask = |origin: &str, method: &str, headers: &str| {
        let request = TestRequest::new("OPTIONS", "/bucket/key", "").with("origin", origin);
        let request = request.with("access-control-request-method", method);
        world.send(&request.with("access-control-request-headers", headers), b"")
    };
    let page = "https://page.example";
    for (answer, message) in [
        (ask("", "GET", ""), "Insufficient information. Origin request header needed."),
        (ask(page, "get", ""), "Invalid Access-Control-Request-Method: get"),
        (
            ask(page, "GET", "x-amz-date,a b"),
            "Access-Control-Request-Headers \"a b\" contains invalid character.",
        ),
    ] {
        says(&answer, 400, "BadRequest", message);
    }
    assert_eq!(ask(page, "GET", "x-amz-date, range").status, 200);
}

#[test]
fn policy_errors_are_reported_by_kind() {
    let world = world();
    let good = r#"{"Statement": {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject",
        "Resource": "arn:aws:s3:::bucket/*", "Condition": {"IpAddress": {"aws:SourceIp": "10.0.0.0/8"}}}}"#;
    for (right, wrong, message) in [
        ("}}}}", "", "This policy contains invalid Json"),
        ("Allow", "Let", "Invalid effect: Let"),
        (r#""*""#, "[]", "Invalid principal in policy"),
        ("GetObject", "GetThing", "Policy has invalid action"),
        ("bucket", "other", "Policy has invalid resource"),
        ("/*", "", "Action does not apply to any resource(s) in statement"),
        ("IpAddress", "Near", "Invalid Condition type : Near"),
        ("SourceIp", "Place", "Policy has an invalid condition key"),
        ("10.0.0.0", "ten", "Invalid IP address in Conditions"),
    ] {
        let answer = world.ask("PUT", "/bucket?policy", &[], good.replace(right, wrong).as_bytes());
        says(&answer, 400, "MalformedPolicy", message);
    }
}

#[test]
fn listing_uploads_or_versions_on_an_object_path_is_refused() {
    let world = world();
    for target in ["/bucket/key?uploads", "/bucket/key?versions"] {
        refused(&world.ask("GET", target, &[], b""), 400, "InvalidRequest");
    }
}
