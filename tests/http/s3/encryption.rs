//! Tests encryption over HTTP: responses, access to plaintext, and the bytes on the drives.

use std::time::Duration;

use basalt_cluster::runner::Runner;
use basalt_fixture::form::TestForm;
use basalt_fixture::requests::{begin, complete, content_md5, keyed, master};
use basalt_fixture::world::{Response, World, crc32, etag, refused, world};
use basalt_s3::protocol::encryption::{
    AES, ALGORITHM, BUCKET_KEY, CONTEXT, CUSTOMER, CUSTOMER_OF_SOURCE, KEY_ID, KMS, ROOT,
};
use basalt_s3::testing::tarballs::tar;
use basalt_s3::testing::{TestRequest, bytes};
use basalt_services::rewrap;
use basalt_sets::wrapping::WrappingKeys;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;

use crate::conformance::unknown_length;

type Headers<'a> = [(&'a str, &'a str)];

const BY_SERVER: (&str, &str) = (ALGORITHM, AES);
const BY_NAME: (&str, &str) = (ALGORITHM, KMS);
const PACKAGE: usize = 64 << 10;

/// Simulates a restart with these keys.
fn restart(world: &World, wrapping: WrappingKeys) {
    world.store.keyring().wrap_with(wrapping);
    rewrap::start_for_keys(&Runner::new(world.runtime.clone()), &world.store);
    world.simulation.run_for(Duration::from_secs(1));
}

/// The values of the three SSE-C headers.
fn key(byte: u8) -> [String; 3] {
    [AES.to_owned(), BASE64.encode([byte; 32]), content_md5(&[byte; 32])]
}

fn bringing<'a>(names: [&'a str; 3], values: &'a [String; 3]) -> Vec<(&'a str, &'a str)> {
    names.into_iter().zip(values.iter().map(String::as_str)).collect()
}

fn good(answer: Response) -> Response {
    assert!(answer.status < 300, "{} {}", answer.status, String::from_utf8_lossy(&answer.body));
    answer
}

fn put(world: &World, name: &str, headers: &Headers, body: &[u8]) -> Response {
    good(world.ask("PUT", &format!("/bucket/{name}"), headers, body))
}

fn get(world: &World, name: &str, headers: &Headers) -> Response {
    world.ask("GET", &format!("/bucket/{name}"), headers, b"")
}

fn set_default(world: &World, rule: &str) -> Response {
    let document = format!("<{ROOT}><Rule>{rule}</Rule></{ROOT}>");
    world.ask("PUT", "/bucket?encryption", &[], document.as_bytes())
}

fn by_default(inner: &str) -> String {
    format!("<ApplyServerSideEncryptionByDefault>{inner}</ApplyServerSideEncryptionByDefault>")
}

/// Asserts that the object reads as `body`, in full and in ranges, and that the drives hold no plaintext.
fn check(world: &World, name: &str, headers: &Headers, body: &[u8]) {
    assert!(good(get(world, name, headers)).body == body, "{name}");
    let edges =
        [0, 1, PACKAGE - 1, PACKAGE, PACKAGE + 1, body.len() / 2, body.len().saturating_sub(1)];
    for (first, last) in edges.into_iter().zip(edges.into_iter().cycle().skip(2)) {
        let (first, last) = (first.min(last), first.max(last));
        if last < body.len() {
            let range = format!("bytes={first}-{last}");
            let part = good(get(world, name, &[headers, &[("range", &range)]].concat()));
            assert!(part.body == body[first..=last], "{name}, {range}");
        }
    }
    let (store, name) = (world.store.clone(), bytes::Bytes::from(name.to_owned()));
    let stored = async move { basalt_store::testing::stored(&store, "bucket", &name).await };
    let stored = world.simulation.block_on(&world.runtime, stored);
    for sample in body.as_chunks::<16>().0.iter().step_by(body.len() / 64 + 1) {
        assert!(!stored.windows(16).any(|there| there == sample), "it is in the clear");
    }
}

#[test]
fn objects_of_every_size_are_readable_and_not_stored_in_plaintext() {
    let (world, own) = (keyed(), key(1));
    let own = bringing(CUSTOMER, &own);
    // The sizes cover data that is stored with the record, in journals and in extents.
    for size in [0, 1, 100, 8170, 8192, PACKAGE, PACKAGE + 1, 300_000, (2 << 20) + 3] {
        let body = bytes(size);
        let (md5, crc) = (content_md5(&body), crc32(&body));
        let stated = [("content-md5", md5.as_str()), ("x-amz-checksum-crc32", crc.as_str())];
        let with_sums = ("x-amz-checksum-mode", "ENABLED");
        for asked in [BY_SERVER, BY_NAME] {
            let written = put(&world, "key", &[&stated[..], &[asked]].concat(), &body);
            assert_eq!(
                (written.header(ALGORITHM), written.header("etag")),
                (asked.1, &*etag(&body))
            );
            let head = world.ask("HEAD", "/bucket/key", &[with_sums], b"");
            assert_eq!(
                (head.header(ALGORITHM), head.header("x-amz-checksum-crc32")),
                (asked.1, &*crc)
            );
            assert_eq!(head.header("content-length"), size.to_string());
            check(&world, "key", &[], &body);
        }
        let written = put(&world, "key", &[&stated[..], &own].concat(), &body);
        assert_eq!((written.header(CUSTOMER[2]), written.header(CUSTOMER[1])), (own[2].1, ""));
        assert!(size == 0 || written.header("etag") != etag(&body));
        let head = good(world.ask("HEAD", "/bucket/key", &[&own[..], &[with_sums]].concat(), b""));
        assert_eq!((head.header(CUSTOMER[0]), head.header("x-amz-checksum-crc32")), (AES, &*crc));
        assert_eq!(world.ask("GET", "/bucket", &[], b"").element("Size"), size.to_string());
        // The object stays readable and encrypted after its tags change.
        good(world.ask("PUT", "/bucket/key?tagging", &[], b"<Tagging><TagSet/></Tagging>"));
        check(&world, "key", &own, &body);
    }
}

#[test]
fn an_encrypted_put_with_a_wrong_digest_is_refused() {
    let world = keyed();
    let (body, md5) = (bytes(100_000), content_md5(b"other"));
    refused(
        &world.ask("PUT", "/bucket/key", &[BY_SERVER, ("content-md5", &md5)], &body),
        400,
        "BadDigest",
    );
    let other = TestRequest::new("PUT", "/bucket/key", &basalt_s3::testing::sha256_hex(b"other"));
    refused(
        &world.send(&other.with(ALGORITHM, AES).sign(), &body),
        400,
        "XAmzContentSHA256Mismatch",
    );
    refused(&get(&world, "key", &[]), 404, "NoSuchKey");
}

#[test]
fn an_sse_c_object_reveals_nothing_without_its_key() {
    let (world, own, other) = (keyed(), key(1), key(2));
    put(&world, "plain", &[], b"data");
    for body in [&b""[..], b"secret"] {
        let written = put(&world, "key", &bringing(CUSTOMER, &own), body);
        let unchanged = ("if-none-match", written.header("etag"));
        for (method, target, more) in [
            ("GET", "/bucket/key", ("accept", "*")),
            ("GET", "/bucket/key", unchanged),
            ("HEAD", "/bucket/key", ("accept", "*")),
            ("GET", "/bucket/key?attributes", ("x-amz-object-attributes", "ETag")),
        ] {
            assert_eq!(world.ask(method, target, &[more], b"").status, 400, "{method} {target}");
            let wrong = [&bringing(CUSTOMER, &other)[..], &[more]].concat();
            assert_eq!(world.ask(method, target, &wrong, b"").status, 403, "{method} {target}");
        }
        let source = [("x-amz-copy-source", "bucket/key")];
        refused(&world.ask("PUT", "/bucket/copy", &source, b""), 400, "InvalidRequest");
        // The SSE-C headers for the destination do not decrypt the source.
        let misplaced = [&source[..], &bringing(CUSTOMER, &own)].concat();
        refused(&world.ask("PUT", "/bucket/copy", &misplaced, b""), 400, "InvalidRequest");
        let wrong = [&source[..], &bringing(CUSTOMER_OF_SOURCE, &other)].concat();
        refused(&world.ask("PUT", "/bucket/copy", &wrong, b""), 403, "AccessDenied");
    }
    refused(&get(&world, "plain", &bringing(CUSTOMER, &own)), 400, "InvalidRequest");
    assert_eq!(world.ask("DELETE", "/bucket/key", &[], b"").status, 204);
}

#[test]
fn invalid_encryption_requests_are_refused_without_echoing_the_key() {
    let (keyed, own) = (keyed(), key(1));
    let own = bringing(CUSTOMER, &own);
    let (short, other_md5) = (BASE64.encode([1; 31]), content_md5(b"other"));
    let cases: [(&Headers, &str); 13] = [
        (&[(ALGORITHM, "aes256")], "InvalidArgument"),
        (&[(ALGORITHM, "aws:kms:dsse")], "InvalidArgument"),
        (&[(KEY_ID, "my-key")], "InvalidArgument"),
        (&[BY_SERVER, (KEY_ID, "my-key")], "InvalidArgument"),
        (&[BY_NAME, (KEY_ID, "other")], "KMS.NotFoundException"),
        (&[BY_NAME, (CONTEXT, "W10=")], "InvalidArgument"),
        (&[BY_NAME, (BUCKET_KEY, "perhaps")], "InvalidArgument"),
        (&[BY_SERVER, own[0], own[1], own[2]], "InvalidArgument"),
        (&own[..2], "InvalidArgument"),
        (&own[1..], "InvalidArgument"),
        (&[own[0], own[2]], "InvalidArgument"),
        (&[own[0], (CUSTOMER[1], &short), own[2]], "InvalidArgument"),
        (&[own[0], own[1], (CUSTOMER[2], &other_md5)], "InvalidArgument"),
    ];
    for (headers, code) in cases {
        for (method, target) in [("PUT", "/bucket/key"), ("POST", "/bucket/key?uploads")] {
            let answer = keyed.ask(method, target, headers, b"");
            refused(&answer, 400, code);
            assert!(!answer.text().contains(&own[1].1[..20]), "{}", answer.text());
        }
    }
    refused(&get(&keyed, "key", &[]), 404, "NoSuchKey");
    refused(&get(&keyed, "key", &[BY_SERVER]), 400, "InvalidArgument");

    let record = format!("minio.metadata.{ALGORITHM}={AES}\n");
    let record = format!("{} {record}", record.len() + 3);
    let tarball = tar(&[(b'x', "pax", record.as_bytes()), (b'0', "key", b"data")]);
    let unpacked =
        keyed.ask("PUT", "/bucket/a.tar", &[("x-amz-snowball-auto-extract", "true")], &tarball);
    refused(&unpacked, 501, "NotImplemented");

    let plain = world();
    refused(&plain.ask("PUT", "/bucket/key", &own, b"data"), 400, "InvalidRequest");
    refused(&plain.ask("PUT", "/bucket/key", &[BY_NAME], b"data"), 501, "NotImplemented");
    refused(
        &set_default(&plain, &by_default("<SSEAlgorithm>AES256</SSEAlgorithm>")),
        501,
        "NotImplemented",
    );
    refused(&get(&plain, "key", &[]), 404, "NoSuchKey");
}

#[test]
fn parts_are_encrypted_as_their_upload_is() {
    let (world, own, other) = (keyed(), key(1), key(2));
    let own = bringing(CUSTOMER, &own);
    // The record lists 3 parts itself; 18 parts need a manifest.
    for (count, asked, brought) in [(3, &[BY_SERVER][..], &[][..]), (18, &own, &own)] {
        let id = begin(&world, "key", asked);
        let target = |number: u32| format!("/bucket/key?partNumber={number}&uploadId={id}");
        let wrong = world.ask("PUT", &target(1), &bringing(CUSTOMER, &other), b"data");
        assert_eq!(wrong.status, if brought.is_empty() { 400 } else { 403 });
        assert!(brought.is_empty() || world.ask("PUT", &target(1), &[], b"data").status == 400);
        let body = bytes(count * 70_001 - 70_000);
        let parts: Vec<(u32, String)> = (1..)
            .step_by(2)
            .zip(body.chunks(70_001))
            .map(|(number, part)| {
                good(world.ask("PUT", &target(number), brought, b"an earlier attempt"));
                (
                    number,
                    good(world.ask("PUT", &target(number), brought, part))
                        .header("etag")
                        .to_owned(),
                )
            })
            .collect();
        // A part's first attempt may finish after the retry whose response the client got.
        good(world.ask("PUT", &target(1), brought, &body[..70_001]));
        let parts: Vec<_> = parts.iter().map(|(number, etag)| (*number, etag.as_str())).collect();
        for _ in 0..2 {
            let completed = good(complete(&world, "key", &id, &parts));
            assert_eq!(completed.header(asked[0].0), AES);
        }
        check(&world, "key", brought, &body);
        assert!(good(get(&world, "key?partNumber=3", brought)).body == body[70_001..140_002]);
    }
    let id = begin(&world, "plain", &[]);
    for asked in [&own[..], &[BY_SERVER]] {
        let part =
            world.ask("PUT", &format!("/bucket/plain?partNumber=1&uploadId={id}"), asked, b"data");
        refused(&part, 400, "InvalidRequest");
    }
}

#[test]
fn a_copy_gets_the_requested_encryption_and_can_change_keys() {
    let (world, one, other) = (keyed(), key(1), key(2));
    let (body, source) = (bytes(200_000), [("x-amz-copy-source", "bucket/key")]);
    let context = BASE64.encode(br#"{"project":"lake"}"#);
    put(&world, "key", &[], &body);
    refused(&world.ask("PUT", "/bucket/key", &source, b""), 400, "InvalidRequest");
    let named = [source[0], BY_NAME, (KEY_ID, "arn:aws:kms:my-key"), (CONTEXT, &context)];
    put(&world, "key", &named, b"");
    let response = get(&world, "key", &[]);
    assert_eq!(
        (response.header(KEY_ID), response.header(CONTEXT)),
        ("arn:aws:kms:my-key", &*context)
    );
    put(&world, "key", &[&source[..], &bringing(CUSTOMER, &one)].concat(), b"");
    let from_one = [&source[..], &bringing(CUSTOMER_OF_SOURCE, &one)].concat();
    let id = begin(&world, "parts", &[BY_SERVER]);
    let ranged = [&from_one[..], &[("x-amz-copy-source-range", "bytes=70000-169999")]].concat();
    let part = put(&world, &format!("parts?partNumber=1&uploadId={id}"), &ranged, b"");
    good(complete(&world, "parts", &id, &[(1, part.element("ETag"))]));
    check(&world, "parts", &[], &body[70_000..170_000]);
    assert_eq!(put(&world, "plain", &from_one, b"").header(CUSTOMER[0]), "");
    assert!(get(&world, "plain", &[]).body == body);
    put(&world, "key", &[&from_one[..], &bringing(CUSTOMER, &other)].concat(), b"");
    check(&world, "key", &bringing(CUSTOMER, &other), &body);
    refused(&get(&world, "key", &bringing(CUSTOMER, &one)), 403, "AccessDenied");
}

#[test]
fn default_encryption_applies_to_every_kind_of_write() {
    let (world, body) = (keyed(), bytes(1000));
    put(&world, "before", &[], &body);
    good(set_default(&world, &by_default("<SSEAlgorithm>AES256</SSEAlgorithm>")));
    assert_eq!(get(&world, "before", &[]).header(ALGORITHM), "");
    put(&world, "put", &[], &body);
    put(&world, "before", &[("x-amz-copy-source", "bucket/before")], b"");
    good(TestForm::new("form", &body).sign().send(&world));
    put(
        &world,
        "a.tar",
        &[("x-amz-snowball-auto-extract", "true")],
        &tar(&[(b'0', "file", &body)]),
    );
    let id = begin(&world, "parts", &[]);
    let part = put(&world, &format!("parts?partNumber=1&uploadId={id}"), &[], &body);
    good(complete(&world, "parts", &id, &[(1, part.header("etag"))]));
    good(unknown_length::put(
        &world,
        TestRequest::new("PUT", "/bucket/piped", "UNSIGNED-PAYLOAD"),
        &body,
    ));
    for name in ["put", "before", "form", "file", "parts", "piped"] {
        assert_eq!(get(&world, name, &[]).header(ALGORITHM), AES, "{name}");
        check(&world, name, &[], &body);
    }
    assert_eq!(put(&world, "put", &[BY_NAME], &body).header(ALGORITHM), KMS);
    assert_eq!(world.ask("DELETE", "/bucket?encryption", &[], b"").status, 204);
    assert_eq!(put(&world, "put", &[], &body).header(ALGORITHM), "");
    restart(&world, master(7, &[]).encrypting_all(true));
    assert_eq!(put(&world, "put", &[], &body).header(ALGORITHM), KMS);
}

#[test]
fn a_long_body_without_a_length_is_encrypted_piece_by_piece() {
    let (world, own, body) = (keyed(), key(1), bytes((8 << 20) + 70_000));
    let own = bringing(CUSTOMER, &own);
    let request = TestRequest::new("PUT", "/bucket/key", "UNSIGNED-PAYLOAD");
    let request = own.iter().fold(request, |request, (name, value)| request.with(name, value));
    let (name, crc) = ("x-amz-checksum-crc32", crc32(&body));
    let written = good(unknown_length::put(&world, request.with(name, &crc), &body));
    assert_ne!(written.header("etag"), etag(&body));
    let read =
        good(get(&world, "key", &[&own[..], &[("x-amz-checksum-mode", "ENABLED")]].concat()));
    assert!(read.body == body);
    assert_eq!([written.header(name), read.header(name)], [&crc; 2]);
}

#[test]
fn default_encryption_is_returned_as_it_was_set() {
    let world = keyed();
    let named = |name| {
        format!("<SSEAlgorithm>aws:kms</SSEAlgorithm><KMSMasterKeyID>{name}</KMSMasterKeyID>")
    };
    for rule in [
        by_default("<SSEAlgorithm>AES256</SSEAlgorithm>"),
        by_default("<SSEAlgorithm>aws:kms</SSEAlgorithm>"),
        by_default(&named("arn:aws:kms:my-key")) + "<BucketKeyEnabled>true</BucketKeyEnabled>",
    ] {
        good(set_default(&world, &rule));
        assert_eq!(good(world.ask("GET", "/bucket?encryption", &[], b"")).elements("Rule"), [rule]);
    }
    refused(&set_default(&world, &by_default(&named("other"))), 400, "KMS.NotFoundException");
    for rule in
        ["".to_owned(), by_default("<SSEAlgorithm>DES</SSEAlgorithm>"), "<Other/>".to_owned()]
    {
        refused(&set_default(&world, &rule), 400, "MalformedXML");
    }
    assert_eq!(put(&world, "key", &[], b"data").header(KEY_ID), "arn:aws:kms:my-key");
}

#[test]
fn rotating_the_master_key_loses_nothing_and_a_wrong_key_changes_nothing() {
    let world = keyed();
    good(set_default(&world, &by_default("<SSEAlgorithm>AES256</SSEAlgorithm>")));
    put(&world, "key", &[], b"data");
    for (wrong, status) in [(master(8, &[]), 503), (WrappingKeys::new([9; 32], Vec::new()), 501)] {
        restart(&world, wrong);
        refused(&get(&world, "key", &[]), 503, "ServiceUnavailable");
        assert_eq!(
            world.ask("PUT", "/bucket/new", &[], b"data").status,
            status,
            "never in the clear"
        );
    }
    // A start with only the former master key must not rewrap the keyring with the root credentials' key.
    restart(&world, WrappingKeys::new([9; 32], vec![[7; 32]]));
    for right in [master(7, &[]), master(8, &[7]), master(8, &[])] {
        restart(&world, right);
        assert_eq!(good(get(&world, "key", &[])).text(), "data");
    }
    restart(&world, master(7, &[]));
    refused(&get(&world, "key", &[]), 503, "ServiceUnavailable");
}

#[test]
fn a_bucket_can_block_sse_c() {
    let (world, own) = (keyed(), key(1));
    let own = bringing(CUSTOMER, &own);
    let blocked = |name| {
        format!(
            "<BlockedEncryptionTypes><EncryptionType>{name}</EncryptionType></BlockedEncryptionTypes>"
        )
    };
    let configuration = || world.ask("GET", "/bucket?encryption", &[], b"");
    put(&world, "key", &own, b"data");
    let id = begin(&world, "parts", &own);
    for rule in
        [blocked("SSE-C"), by_default("<SSEAlgorithm>AES256</SSEAlgorithm>") + &blocked("SSE-C")]
    {
        good(set_default(&world, &rule));
        assert!(configuration().text().contains(&format!("<Rule>{rule}</Rule>")));
        let part = format!("/bucket/parts?partNumber=1&uploadId={id}");
        for (method, target) in
            [("PUT", "/bucket/new"), ("POST", "/bucket/new?uploads"), ("PUT", &part)]
        {
            refused(&world.ask(method, target, &own, b""), 403, "AccessDenied");
        }
        assert_eq!(get(&world, "key", &own).body, b"data");
        put(&world, "other", &[], b"data");
    }
    refused(&set_default(&world, &blocked("SSE-S3")), 400, "MalformedXML");
    good(set_default(&world, &blocked("NONE")));
    assert_eq!(configuration().element("EncryptionType"), "NONE");
    put(&world, "new", &own, b"data");
    good(set_default(&world, &blocked("SSE-C")));
    good(world.ask("DELETE", "/bucket?encryption", &[], b""));
    assert_eq!(configuration().status, 404);
    put(&world, "new", &own, b"data");
}

#[test]
fn checksums_of_an_sse_c_object_are_shown_only_with_its_key() {
    let (world, own) = (keyed(), key(1));
    let own = bringing(CUSTOMER, &own);
    let (name, crc) = ("x-amz-checksum-crc32", crc32(b"data"));
    put(&world, "key", &[&own[..], &[(name, &crc)]].concat(), b"data");
    good(world.ask("DELETE", "/bucket/key?tagging", &[], b""));
    let asking = [("x-amz-checksum-mode", "ENABLED"), ("x-amz-object-attributes", "Checksum")];
    let asking = [&own[..], &asking].concat();
    for method in ["GET", "HEAD"] {
        assert_eq!(world.ask(method, "/bucket/key", &asking, b"").header(name), crc);
    }
    assert_eq!(get(&world, "key?attributes", &asking).element("ChecksumCRC32"), crc);
    let store = world.store.clone();
    let without_key = async move { store.objects().head("bucket", &"key".into(), None).await };
    assert_eq!(world.simulation.block_on(&world.runtime, without_key).unwrap().checksums, []);
}
