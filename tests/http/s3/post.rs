//! Tests POST uploads over HTTP.

use basalt_fixture::form::TestForm;
use basalt_fixture::world::{crc32, etag, refused, world};
use basalt_s3::protocol::signature::sigv2;
use basalt_s3::testing::{ACCESS, ALICE, TIMESTAMP, bytes};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;

/// It allows everything for ever.
const WIDE_POLICY: &str = "{\"expiration\": \"2099-01-01T00:00:00Z\", \"conditions\": []}";

#[test]
fn the_expiration_may_have_a_space_for_the_t() {
    let world = world();
    for (expiration, status) in [("2013-05-24 01:00:00", 204), ("2013-05-24 01:00:00+02:00", 403)] {
        let mut form = TestForm::new("key", b"");
        form.expiration = expiration;
        assert_eq!(form.sign().send(&world).status, status, "{expiration}");
    }
}

#[test]
fn a_post_upload_creates_an_object() {
    let world = world();
    for length in [0, 10, 100_000, 5_000_000] {
        let data = bytes(length);
        let form = TestForm::new("user/${filename}", &data)
            .with("Content-Type", "text/plain")
            .with("x-amz-meta-color", "blue")
            .with("acl", "private")
            .bare("x-ignore-this", "x")
            .sign();
        let answer = form.send(&world);
        assert_eq!((answer.status, answer.header("etag")), (204, &*etag(&data)), "{answer:?}");
        let location = "http://localhost:9000/bucket/user/a%20b.txt";
        assert_eq!(answer.header("location"), location);
        let get = world.ask("GET", "/bucket/user/a%20b.txt", &[], b"");
        assert!(get.body == data, "{length} bytes");
        assert_eq!(get.header("content-type"), "text/plain");
        assert_eq!(get.header("x-amz-meta-color"), "blue");
    }
    // To the bucket by its host.
    let form = TestForm::new("hosted", b"data").sign();
    assert_eq!(form.send_to(&world, "/bucket/").status, 204);
}

#[test]
fn a_post_upload_chooses_its_success_status_or_redirect() {
    let world = world();
    let with = |name: &str, value: &str| TestForm::new("k&é", b"x").with(name, value).sign();
    for (status, expected) in [("200", 200), ("201", 201), ("204", 204), ("404", 204)] {
        let answer = with("success_action_status", status).send(&world);
        assert_eq!(answer.status, expected, "{answer:?}");
        if expected == 201 {
            assert_eq!((answer.element("Bucket"), answer.element("Key")), ("bucket", "k&amp;é"));
            let location = "http://localhost:9000/bucket/k%26%C3%A9";
            assert_eq!(answer.element("Location"), location);
            assert_eq!(answer.element("ETag"), etag(b"x").replace('"', "&quot;"));
        }
    }
    let page = "https://page.example/done";
    for (page, separator) in [(page.to_owned(), "?"), (format!("{page}?a=b"), "&")] {
        let answer = with("success_action_redirect", &page).send(&world);
        let hex = etag(b"x").replace('"', "%22");
        let expected = format!("{page}{separator}bucket=bucket&key=k%26%C3%A9&etag={hex}");
        assert_eq!((answer.status, answer.header("location")), (303, &*expected));
    }
    for page in ["javascript:alert(1)", "/relative", "https://a\u{1}b"] {
        let answer = with("success_action_redirect", page).send(&world);
        assert_eq!(answer.status, 204, "{page}");
    }
}

#[test]
fn a_post_upload_that_is_invalid_or_violates_its_policy_is_refused() {
    let world = world();
    let form = || TestForm::new("key", b"data");
    let refusals = [
        (form().bare("x-amz-meta-a", "b").sign(), 403, "AccessDenied"),
        (form().condition("[\"eq\", \"$key\", \"other\"]").sign(), 403, "AccessDenied"),
        (form().condition("{\"acl\": \"private\"}").sign(), 403, "AccessDenied"),
        (form().condition("{\"bucket\": \"other\"}").sign(), 403, "AccessDenied"),
        (form().condition("[\"content-length-range\", 0, 3]").sign(), 400, "EntityTooLarge"),
        (form().condition("[\"content-length-range\", 5, 9]").sign(), 400, "EntityTooSmall"),
        (form().condition("[\"content-length-range\", 5]").sign(), 400, "InvalidPolicyDocument"),
        (form().with("bucket", "other").sign(), 403, "AccessDenied"),
        (TestForm { expiration: "2013-05-23T00:00:00Z", ..form() }.sign(), 403, "AccessDenied"),
        (TestForm { expiration: "soon", ..form() }.sign(), 400, "InvalidPolicyDocument"),
        (form(), 403, "AccessDenied"),
        (form().bare("AWSAccessKeyId", ACCESS).sign(), 400, "InvalidArgument"),
        (form().with("x-amz-security-token", "t").sign(), 400, "InvalidToken"),
        (form().with("x-amz-server-side-encryption", "AES256").sign(), 501, "NotImplemented"),
        (form().with("x-amz-storage-class", "GLACIER").sign(), 400, "InvalidStorageClass"),
        (form().with("x-amz-checksum-crc32", "AAAAAA==").sign(), 400, "BadDigest"),
        (form().with("tagging", "<Tagging/>").sign(), 400, "MalformedXML"),
        (TestForm::new("", b"data").sign(), 400, "InvalidArgument"),
        (TestForm::new(&"k".repeat(1025), b"data").sign(), 400, "KeyTooLongError"),
        (form().with("Content-Type", "a\nb").sign(), 400, "InvalidArgument"),
    ];
    for (form, status, code) in refusals {
        refused(&form.send(&world), status, code);
    }
    assert_eq!(world.ask("GET", "/bucket?list-type=2", &[], b"").element("KeyCount"), "0");
}

#[test]
fn a_tampered_post_upload_is_refused() {
    let world = world();
    let signed = TestForm::new("key", b"data").sign();
    let spoil = |name: &str, value: &str| signed.spoiled(name, value).send(&world);
    let without = |name: &str| signed.without(name).send(&world);
    let wide = BASE64.encode(WIDE_POLICY);
    refused(&spoil("policy", &wide), 403, "SignatureDoesNotMatch");
    refused(&spoil("x-amz-signature", &"0".repeat(64)), 403, "SignatureDoesNotMatch");
    let other = format!("OTHER/{}/us-east-1/s3/aws4_request", &TIMESTAMP[..8]);
    refused(&spoil("x-amz-credential", &other), 403, "InvalidAccessKeyId");
    refused(&spoil("x-amz-signature", "none"), 403, "SignatureDoesNotMatch");
    for name in ["policy", "x-amz-signature", "x-amz-algorithm", "x-amz-credential", "x-amz-date"] {
        let answer = without(name);
        refused(&answer, 400, "InvalidArgument");
        assert_eq!(answer.element("ArgumentName"), name);
    }
    for (name, value) in [
        ("X-Amz-Algorithm", "AWS4-ECDSA-P256-SHA256"),
        ("X-Amz-Date", "2013-05-24"),
        ("x-amz-credential", "nobody"),
    ] {
        let answer = spoil(&name.to_ascii_lowercase(), value);
        refused(&answer, 400, "InvalidArgument");
        assert_eq!(
            (answer.element("ArgumentName"), answer.element("ArgumentValue")),
            (name, value)
        );
    }
    // What was signed for one bucket is good for no other, and for a bucket only.
    assert_eq!(world.ask("PUT", "/second", &[], b"").status, 200);
    refused(&signed.send_to(&world, "/second"), 403, "AccessDenied");
    refused(&signed.send_to(&world, "/bucket/key"), 405, "MethodNotAllowed");
    refused(&signed.send_to(&world, "/"), 405, "MethodNotAllowed");
    assert_eq!(signed.send(&world).status, 204);
}

#[test]
fn a_post_upload_may_use_signature_version_2() {
    let world = world();
    let signed = TestForm::new("key", b"data").with("acl", "private").sign_2();
    assert_eq!(signed.send(&world).status, 204);
    assert_eq!(world.ask("GET", "/bucket/key", &[], b"").text(), "data");
    let mismatch = |form: TestForm| refused(&form.send(&world), 403, "SignatureDoesNotMatch");
    mismatch(signed.spoiled("policy", &BASE64.encode(WIDE_POLICY)));
    mismatch(signed.spoiled("signature", &sigv2::sign("other", signed.policy().as_bytes())));
    mismatch(signed.spoiled("signature", ""));
    mismatch(signed.spoiled("AWSAccessKeyId", ALICE.0));
    let unknown = signed.spoiled("AWSAccessKeyId", "nobody");
    refused(&unknown.send(&world), 403, "InvalidAccessKeyId");
    for name in ["policy", "signature", "AWSAccessKeyId"] {
        refused(&signed.without(name).send(&world), 400, "InvalidArgument");
    }
    refused(&signed.spoiled("acl", "public-read").bare("a", "b").send(&world), 403, "AccessDenied");
    let old = TestForm { expiration: "2013-05-23T00:00:00Z", ..TestForm::new("key", b"data") };
    refused(&old.sign_2().send(&world), 403, "AccessDenied");
    let both = signed.bare("x-amz-algorithm", "AWS4-HMAC-SHA256");
    refused(&both.send(&world), 400, "InvalidArgument");
}

#[test]
fn a_post_upload_can_set_tags_and_checksums() {
    let world = world();
    let tags = "<Tagging><TagSet><Tag><Key>a</Key><Value>1</Value></Tag></TagSet></Tagging>";
    let form = TestForm::new("key", b"data")
        .with("tagging", tags)
        .with("x-amz-checksum-crc32", &crc32(b"data"))
        .sign();
    assert_eq!(form.send(&world).status, 204);
    let head = world.ask("HEAD", "/bucket/key", &[("x-amz-checksum-mode", "ENABLED")], b"");
    assert_eq!(head.header("x-amz-tagging-count"), "1");
    assert_eq!(head.header("x-amz-checksum-crc32"), crc32(b"data"));
}

#[test]
fn a_post_upload_may_omit_a_field_that_may_be_empty() {
    let world = world();
    let status =
        |condition| TestForm::new("key", b"data").condition(condition).sign().send(&world).status;
    assert_eq!(status(r#"["starts-with", "$Content-Type", ""]"#), 204);
    assert_eq!(status(r#"{"x-amz-meta-a": ""}"#), 204);
    assert_eq!(status(r#"["starts-with", "$Content-Type", "text/"]"#), 403);
}

#[test]
fn the_file_name_expands_up_to_the_length_of_a_key() {
    let world = world();
    // The file name has 7 bytes.
    let send = |rest: &str| {
        let form = TestForm::new(&("${filename}".repeat(146) + rest), b"data");
        form.sign().send(&world)
    };
    assert_eq!(send("12").status, 204);
    let answer = send("123");
    refused(&answer, 400, "KeyTooLongError");
    assert_eq!((answer.element("Size"), answer.element("MaxSizeAllowed")), ("1025", "1024"));
    assert!(answer.element("Reason").contains("${filename}"), "{answer:?}");
}
