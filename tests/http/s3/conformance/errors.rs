//! Every error code there is, provoked by a request that should get it.

use basalt_fixture::admin::{self, ROOT};
use basalt_fixture::form::TestForm;
use basalt_fixture::key_hosts::{KeyHosts, VAULT};
use basalt_fixture::requests::{begin, complete, content_md5, locked, put_part};
use basalt_fixture::world::{Response, World, refused, world};
use basalt_s3::error::Code;
use basalt_s3::testing::{TestRequest, bearer};

use crate::lock::set_default;

const CHUNKED: &str = "STREAMING-UNSIGNED-PAYLOAD-TRAILER";

/// A PUT in unsigned chunks, with a trailer, whose body is what is given.
fn put_chunks(world: &World, length: usize, body: &[u8]) -> Response {
    let request = TestRequest::new("PUT", "/bucket/new", CHUNKED)
        .with("x-amz-decoded-content-length", &length.to_string())
        .with("x-amz-trailer", "x-amz-checksum-crc32");
    world.send(&request.sign(), body)
}

/// The answer to a request that earns the code; `None` where another test provokes it, because it takes
/// more than a request.
fn provoke(code: Code, world: &World) -> Option<Response> {
    let put = |headers: &[(&str, &str)]| world.ask("PUT", "/bucket/new", headers, b"data");
    let get = |target: &str| world.ask("GET", target, &[], b"");
    let preflight = |origin: &str| {
        let request = TestRequest::new("OPTIONS", "/bucket/key", "").with("origin", origin);
        world.send(&request.with("access-control-request-method", "GET"), b"")
    };
    let form = || TestForm::new("new", b"data");
    let upload = |parts: &[(u32, &str)]| {
        let id = begin(world, "parts", &[]);
        for number in [1, 2] {
            assert_eq!(put_part(world, "parts", &id, number, b"small").status, 200);
        }
        complete(world, "parts", &id, parts)
    };
    let small = basalt_fixture::world::etag(b"small");
    let signed = |method, target: &str| TestRequest::new(method, target, "UNSIGNED-PAYLOAD");
    Some(match code {
        Code::AccessControlListNotSupported => {
            let controls = b"<OwnershipControls><Rule><ObjectOwnership>BucketOwnerEnforced\
                </ObjectOwnership></Rule></OwnershipControls>";
            let set = world.ask("PUT", "/bucket?ownershipControls", &[], controls);
            assert_eq!(set.status, 200);
            put(&[("x-amz-acl", "public-read")])
        }
        Code::AccessDenied => world.ask_unsigned("GET", "/bucket/key", &[], b""),
        Code::AccessForbidden => preflight("https://evil.test"),
        Code::AuthorizationHeaderMalformed => {
            let request = signed("GET", "/bucket/key");
            world.send(&request.with("authorization", "AWS4-HMAC-SHA256 Credential=a"), b"")
        }
        Code::AuthorizationQueryParametersError => {
            let mut request = signed("GET", "/bucket/key").presign("60");
            request.query = request.query.replace("X-Amz-Expires=60&", "");
            world.send(&request, b"")
        }
        Code::BadDigest => put(&[("content-md5", &content_md5(b"other"))]),
        Code::BadRequest => world.send(&TestRequest::new("OPTIONS", "/bucket/key", ""), b""),
        Code::BucketAlreadyOwnedByYou => world.ask("PUT", "/bucket", &[], b""),
        Code::BucketNotEmpty => world.ask("DELETE", "/bucket", &[], b""),
        Code::EntityTooLarge => {
            let long = "a".repeat(21 << 10);
            world.ask("PUT", "/bucket?policy", &[], long.as_bytes())
        }
        Code::EntityTooSmall => upload(&[(1, &small), (2, &small)]),
        Code::FormTooLong => form().with("x-amz-meta-a", &"v".repeat(65 << 10)).sign().send(world),
        Code::HeadersTooLarge => put(&[("cache-control", &"v".repeat(9 << 10))]),
        Code::IllegalVersioningConfiguration => {
            world.ask("PUT", "/bucket?versioning", &[], b"<VersioningConfiguration/>")
        }
        Code::IncompleteBody => put_chunks(world, 10, b"a\r\nhello"),
        Code::InvalidAccessKeyId => world.ask_as(("nobody", "secret"), "GET", "/", &[], b""),
        Code::InvalidArgument => get("/bucket/key?versionId=none"),
        Code::InvalidBucketAcl => {
            let controls = ("x-amz-object-ownership", "BucketOwnerEnforced");
            world.ask("PUT", "/other", &[controls, ("x-amz-acl", "public-read")], b"")
        }
        Code::InvalidBucketName => world.ask("PUT", "/Bucket", &[], b""),
        Code::InvalidDigest => put(&[("content-md5", "none")]),
        Code::InvalidLocationConstraint => {
            let world = World::with(2, Some("eu-1"), false);
            let document = b"<CreateBucketConfiguration><LocationConstraint>eu-2\
                </LocationConstraint></CreateBucketConfiguration>";
            let mut request = TestRequest::new("PUT", "/other", "UNSIGNED-PAYLOAD");
            request.scope.region = "eu-1".to_owned();
            world.send(&request.sign(), document)
        }
        Code::InvalidPart => upload(&[(3, &small)]),
        Code::InvalidPartNumber => get("/bucket/key?partNumber=2"),
        Code::InvalidPartOrder => upload(&[(2, &small), (1, &small)]),
        Code::InvalidPolicyDocument => {
            form().condition("[\"content-length-range\", 5]").sign().send(world)
        }
        Code::InvalidRange => world.ask("GET", "/bucket/key", &[("range", "bytes=9-")], b""),
        Code::InvalidRedirectLocation => put(&[("x-amz-website-redirect-location", "elsewhere")]),
        Code::InvalidRequest => put(&[("x-amz-trailer", "x-amz-checksum-crc32")]),
        Code::InvalidTag => put(&[("x-amz-tagging", "aws:a=value")]),
        Code::InvalidStorageClass => put(&[("x-amz-storage-class", "GLACIER")]),
        Code::InvalidToken => put(&[("x-amz-security-token", "token")]),
        Code::InvalidUri => {
            // The test's own signer refuses such a target.
            world.ask_unsigned("GET", "/bucket/%zz", &[], b"")
        }
        Code::KeyTooLong => get(&format!("/bucket/{}", "k".repeat(1025))),
        Code::MalformedPolicy => world.ask("PUT", "/bucket?policy", &[], b"{}"),
        Code::MalformedPost => {
            let request = TestRequest::new("POST", "/bucket", "").without("x-amz-date");
            let request = request.without("x-amz-content-sha256");
            world.send(&request.with("content-type", "multipart/form-data; boundary=X"), b"none")
        }
        Code::MalformedTrailer => put_chunks(world, 0, b"0\r\nx-amz-checksum-crc32c:a\r\n\r\n"),
        Code::MalformedXml => world.ask("PUT", "/bucket?tagging", &[], b"<Tagging>"),
        Code::MaxMessageLengthExceeded => {
            let long = " ".repeat((2 << 20) + 1);
            world.ask("PUT", "/bucket?tagging", &[], long.as_bytes())
        }
        Code::MetadataTooLarge => put(&[("x-amz-meta-a", &"v".repeat(2048))]),
        Code::MethodNotAllowed => world.ask("POST", "/bucket/key", &[], b""),
        Code::MissingContentLength => {
            let form = "STREAMING-UNSIGNED-PAYLOAD-TRAILER";
            world.send(&TestRequest::new("PUT", "/bucket/new", form).sign(), b"0\r\n\r\n")
        }
        Code::NoSuchBucket => get("/absent"),
        Code::NoSuchBucketPolicy => get("/bucket?policy"),
        Code::NoSuchConfiguration => get("/bucket?inventory&id=daily"),
        Code::NoSuchCorsConfiguration => get("/bucket?cors"),
        Code::NoSuchKey => get("/bucket/absent"),
        Code::NoSuchLifecycleConfiguration => get("/bucket?lifecycle"),
        Code::NoSuchPublicAccessBlock => get("/bucket?publicAccessBlock"),
        Code::NoSuchTagSet => get("/bucket?tagging"),
        Code::NoSuchUpload => get("/bucket/key?uploadId=0"),
        Code::NoSuchVersion => get(&format!("/bucket/key?versionId={}", "0".repeat(32))),
        Code::NoSuchWebsiteConfiguration => get("/bucket?website"),
        Code::NotImplemented => put(&[("x-amz-server-side-encryption", "AES256")]),
        Code::KmsKeyDisabled => {
            let (world, hosts) = (basalt_fixture::world::world(), KeyHosts::new());
            hosts.connect(&world.store, &[VAULT]);
            hosts.vault.borrow_mut().key("default").is_disabled = true;
            world.ask("PUT", "/bucket/new", &[("x-amz-server-side-encryption", "AES256")], b"data")
        }
        Code::KmsKeyNotFound => {
            let named = [
                ("x-amz-server-side-encryption", "aws:kms"),
                ("x-amz-server-side-encryption-aws-kms-key-id", "other"),
            ];
            basalt_fixture::requests::keyed().ask("PUT", "/bucket/new", &named, b"data")
        }
        Code::InvalidBucketState => set_default(world, "<Days>1</Days>"),
        Code::InvalidRetentionPeriod => set_default(world, "<Days>0</Days>"),
        Code::NoSuchObjectLockConfiguration | Code::NoSuchObjectLockConfigurationInMinio => {
            let world = locked();
            if code == Code::NoSuchObjectLockConfigurationInMinio {
                world.adjust(&[("MINIO_COMPAT_MINIO_RESPONSES", "on")]);
            }
            assert_eq!(world.ask("PUT", "/bucket/key", &[], b"").status, 200);
            world.ask("GET", "/bucket/key?retention", &[], b"")
        }
        Code::ObjectLockConfigurationNotFound => get("/bucket?object-lock"),
        Code::OwnershipControlsNotFound => get("/bucket?ownershipControls"),
        Code::PayloadHashMismatch => {
            let hash = basalt_s3::testing::sha256_hex(b"other");
            world.send(&TestRequest::new("PUT", "/bucket/new", &hash).sign(), b"data")
        }
        Code::BucketQuotaExceeded => {
            let set = |quota: &[u8]| {
                let call = ("PUT", "set-bucket-quota?bucket=bucket");
                assert_eq!(admin::answer(world, ROOT, call, quota).status, 200);
            };
            set(br#"{"size":1,"quotatype":"hard"}"#);
            let answer = put(&[]);
            set(b"{}");
            answer
        }
        Code::PreconditionFailed => {
            world.ask("PUT", "/bucket/key", &[("if-none-match", "*")], b"data")
        }
        Code::ReplicationConfigurationNotFound => get("/bucket?replication"),
        Code::RequestTimeout => {
            let request = signed("PUT", "/bucket/new").sign().with("content-length", "9");
            let pipe = world.connect();
            pipe.send(&request.wire(b"data"));
            world.answer(&pipe, false)
        }
        Code::RequestTimeTooSkewed => {
            let mut request = signed("GET", "/bucket/key").with("x-amz-date", "20130523T000000Z");
            request.scope.timestamp = "20130523T000000Z".to_owned();
            world.send(&request.sign(), b"")
        }
        Code::ServerSideEncryptionConfigurationNotFound => get("/bucket?encryption"),
        Code::RevocationPending => {
            let policy = br#"{"Version": "2012-10-17",
                "Statement": {"Effect": "Allow", "Principal": "*",
                "Action": "s3:GetObject", "Resource": "arn:aws:s3:::bucket/*"}}"#;
            assert_eq!(world.ask("PUT", "/bucket?policy", &[], policy).status, 204);
            world.lose(0);
            world.lose(1);
            let answer = world.ask("DELETE", "/bucket?policy", &[], b"");
            world.recover();
            answer
        }
        Code::ServiceUnavailable => {
            world.lose(0);
            world.lose(1);
            let answer = put(&[]);
            world.recover();
            answer
        }
        Code::SignatureDoesNotMatch => {
            world.ask_as((basalt_s3::testing::ACCESS, "other"), "GET", "/", &[], b"")
        }
        Code::SlowDown => {
            let pipe = world.connect_as_too_many();
            pipe.send(&signed("GET", "/bucket/key").sign().wire(b""));
            world.answer(&pipe, false)
        }
        Code::TooManyRequests => {
            let world = World::new(1);
            world.adjust(&[("MINIO_API_REQUESTS_MAX", "1")]);
            let answers =
                world.ask_together(&[("PUT", "/one", &[], b""), ("PUT", "/two", &[], b"")]);
            answers.into_iter().max_by_key(|answer| answer.status).expect("there are two")
        }
        Code::UnsupportedNotification => {
            let text =
                b"<NotificationConfiguration><TopicConfiguration/></NotificationConfiguration>";
            world.ask("PUT", "/bucket?notification", &[], text)
        }
        Code::UriTooLong => get(&format!("/bucket?prefix={}", "p".repeat(17 << 10))),
        // A fault of the server; two that race for a bucket; a drive that is full; a bucket that is nothing to who
        // asks; told in JSON, or as the service of temporary credentials tells it.
        // The tests of tiers provoke the errors of RestoreObject.
        Code::InvalidObjectState
        | Code::RestoreAlreadyInProgress
        | Code::InternalError
        | Code::OperationAborted
        | Code::StorageFull
        | Code::BucketAlreadyExists
        | Code::AdminVersionMismatch
        | Code::ExpiredToken
        | Code::InvalidParameterValue
        | Code::MissingParameter
        | Code::Refused(_) => return None,
    })
}

#[test]
fn every_error_code_is_returned_with_its_status() {
    let mut wrong = Vec::new();
    for code in Code::ALL {
        let world = world();
        assert_eq!(world.ask("PUT", "/bucket/key", &[], b"data").status, 200);
        let Some(answer) = provoke(*code, &world) else { continue };
        if (answer.status, answer.element("Code")) != (code.status().as_u16(), code.name()) {
            wrong.push(format!("{code:?}: {} {}", answer.status, answer.text()));
            continue;
        }
        refused(&answer, code.status().as_u16(), code.name());
        assert!(!answer.element("Resource").is_empty(), "{answer:?}");
        assert_eq!(answer.element("HostId"), answer.header("x-amz-id-2"));
        assert_eq!(answer.header("content-type"), "application/xml");
        let head = world.ask("HEAD", "/bucket/new", &[], b"");
        assert_eq!(head.status, 404, "{code:?} left an object behind");
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn an_error_of_a_head_has_its_status_and_no_body() {
    let world = world();
    for (target, status) in [("/absent", 404), ("/bucket/absent", 404), ("/Bucket", 400)] {
        let answer = world.ask("HEAD", target, &[], b"");
        assert_eq!((answer.status, answer.body.len()), (status, 0), "{target}");
        assert!(!answer.header("x-amz-request-id").is_empty(), "{target}");
    }
    assert_eq!(world.ask("HEAD", "/bucket", &[], b"").status, 200);
}

#[test]
fn a_metrics_bearer_token_is_refused_for_s3_requests() {
    let world = world();
    let claims = format!(r#"{{"sub":"{}"}}"#, basalt_s3::testing::ACCESS);
    let token = bearer(r#"{"alg":"HS512"}"#, &claims, basalt_s3::testing::SECRET);
    let token = format!("Bearer {token}");
    let answer = world.ask_unsigned("GET", "/bucket", &[("authorization", &token)], b"");
    refused(&answer, 400, "InvalidArgument");
}
