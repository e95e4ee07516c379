//! Tarballs over HTTP: what becomes of each kind of entry, and of what goes wrong.

use basalt_fixture::world::{Response, World, etag, refused, world};
use basalt_s3::testing::tarballs::{by_go, gzip, tar};
use basalt_s3::testing::{ALICE, CAROL, bytes};

const UNPACK: (&str, &str) = ("x-amz-meta-snowball-auto-extract", "true");

fn put(world: &World, headers: &[(&str, &str)], tarball: &[u8]) -> Response {
    world.ask("PUT", "/bucket/some.tar", &[&[UNPACK], headers].concat(), tarball)
}

fn keys(world: &World) -> Vec<String> {
    let listed = world.ask("GET", "/bucket?list-type=2", &[], b"");
    listed.elements("Key").into_iter().map(str::to_owned).collect()
}

#[test]
fn each_file_becomes_an_object() {
    let world = world();
    let large = bytes(3 << 20);
    let long = format!("long/{}", "n".repeat(200));
    let path = format!("path={long}\n");
    let record = format!("{} {path}", path.len() + 4);
    let tarball = tar(&[
        (b'5', "./", b""),
        (b'5', "folder/", b""),
        (b'0', "./folder//small", b"content"),
        (b'0', "/empty", b""),
        (b'2', "link", b""),
        (b'0', "large", &large),
        (b'x', "pax", record.as_bytes()),
        (b'0', "short", b"by pax"),
        (b'L', "@LongLink", format!("gnu/{long}\0").as_bytes()),
        (b'0', "short", b"by gnu"),
        (b'0', "folder/../twice", b"first"),
        (b'0', "twice", b"second"),
    ]);
    let answer = put(&world, &[("content-type", "application/x-tar")], &tarball);
    assert_eq!((answer.status, answer.header("etag")), (200, &*etag(&tarball)), "{answer:?}");
    let gnu = format!("gnu/{long}");
    let all = ["empty", "folder/", "folder/small", &gnu, "large", &long, "twice"];
    assert_eq!(keys(&world), all);
    let expected: [(&str, &[u8]); 6] = [
        ("folder/small", b"content"),
        ("empty", b""),
        ("large", &large),
        (&long, b"by pax"),
        (&gnu, b"by gnu"),
        ("twice", b"second"),
    ];
    for (key, content) in expected {
        let got = world.ask("GET", &format!("/bucket/{key}"), &[], b"");
        assert_eq!((got.status, got.body == content), (200, true), "{key}");
        assert_eq!(got.header("etag"), etag(content));
        assert_eq!(got.header("content-type"), "binary/octet-stream");
        assert_eq!(got.header("x-amz-meta-snowball-auto-extract"), "");
    }
}

#[test]
fn compressed_tarballs_are_extracted() {
    let world = world();
    let content = bytes(300_000);
    let tarball = |name: &str| tar(&[(b'0', name, &content), (b'0', &format!("{name}2"), b"2")]);
    let packed = [
        ("gzip", gzip(&tarball("gzip"))),
        ("zstd", zstd::bulk::compress(&tarball("zstd"), 3).expect("packs")),
    ];
    for (name, packed) in packed {
        assert_eq!(put(&world, &[], &packed).status, 200, "{name}");
        assert!(world.ask("GET", &format!("/bucket/{name}"), &[], b"").body == content, "{name}");
        let cut = put(&world, &[], &packed[..packed.len() - 9]);
        refused(&cut, 400, "BadRequest");
    }
    let by_go = by_go();
    assert_eq!(put(&world, &[], &by_go).status, 200);
    assert_eq!(world.ask("GET", "/bucket/s2.txt", &[], b"").text(), "packed by S2\n".repeat(10));
    for at in [15, by_go.len() - 1] {
        let mut damaged = by_go.clone();
        damaged[at] ^= 1;
        refused(&put(&world, &[], &damaged), 400, "BadRequest");
    }
    refused(&put(&world, &[], b"BZh91AY&SY"), 400, "BadRequest");
}

#[test]
fn options_are_those_of_s3_and_minio() {
    let tarball = tar(&[(b'5', "folder", b""), (b'0', "folder/file", b"content")]);
    for beginning in ["x-amz-meta-snowball-", "x-amz-meta-minio-snowball-"] {
        let world = world();
        let (prefix, dirs) = (format!("{beginning}prefix"), format!("{beginning}ignore-dirs"));
        let theirs = [("x-amz-meta-of", "all"), ("x-amz-tagging", "a=b")];
        let headers = [&[(&*prefix, "/to/here/"), (&*dirs, "true")], &theirs[..]].concat();
        assert_eq!(put(&world, &headers, &tarball).status, 200);
        assert_eq!(keys(&world), ["to/here/folder/file"]);
        let got = world.ask("GET", "/bucket/to/here/folder/file", &[], b"");
        assert_eq!((got.header("x-amz-meta-of"), got.header("x-amz-tagging-count")), ("all", "1"));
    }
}

#[test]
fn an_entry_has_headers_of_its_own() {
    let world = world();
    let own = "33 minio.metadata.X-Amz-Meta-A=b\n40 minio.metadata.Content-Type=text/css\n";
    let tarball = tar(&[(b'x', "", own.as_bytes()), (b'0', "a.css", b""), (b'0', "b", b"")]);
    assert_eq!(put(&world, &[("x-amz-meta-a", "of all")], &tarball).status, 200);
    let of = |key: &str| {
        let head = world.ask("HEAD", &format!("/bucket/{key}"), &[], b"");
        (head.header("x-amz-meta-a").to_owned(), head.header("content-type").to_owned())
    };
    assert_eq!(of("a.css"), ("b".to_owned(), "text/css".to_owned()));
    assert_eq!(of("b"), ("of all".to_owned(), "binary/octet-stream".to_owned()));
}

#[test]
fn entries_cannot_escape_the_prefix_by_path_traversal() {
    for name in ["../out", "a/../../out", "a/../.."] {
        let world = world();
        let tarball = tar(&[(b'0', "before", b""), (b'0', name, b""), (b'0', "after", b"")]);
        let prefix = ("x-amz-meta-snowball-prefix", "in");
        let answer = put(&world, &[prefix], &tarball);
        refused(&answer, 400, "InvalidRequest");
        assert_eq!(answer.element("Key"), name);
        assert_eq!(keys(&world), ["in/before"]);
        let ignore = ("x-amz-meta-snowball-ignore-errors", "true");
        assert_eq!(put(&world, &[prefix, ignore], &tarball).status, 200);
        assert_eq!(keys(&world), ["in/after", "in/before"]);
        let outside = ("x-amz-meta-snowball-prefix", "../in");
        refused(&put(&world, &[outside], &tarball), 400, "InvalidArgument");
    }
}

#[test]
fn each_extracted_object_is_authorized_separately() {
    let world = world();
    assert_eq!(world.ask("PUT", "/carols", &[], b"").status, 200);
    let policy = r#"{"Version": "2012-10-17", "Statement": {"Effect": "Allow", "Principal": "*",
        "Action": "s3:PutObject", "Resource": "arn:aws:s3:::bucket/open/*"}}"#;
    assert_eq!(world.ask("PUT", "/bucket?policy", &[], policy.as_bytes()).status, 204);
    let tarball = tar(&[(b'0', "open/a", b"a"), (b'0', "closed/b", b"b"), (b'0', "open/c", b"c")]);
    let answer = world.ask_as(ALICE, "PUT", "/bucket/some.tar", &[UNPACK], &tarball);
    refused(&answer, 403, "AccessDenied");
    assert_eq!(answer.element("Key"), "closed/b");
    assert_eq!(keys(&world), ["open/a"]);
    refused(
        &world.ask_as(ALICE, "PUT", "/carols/some.tar", &[UNPACK], &tarball),
        403,
        "AccessDenied",
    );
    assert_eq!(world.ask_as(CAROL, "PUT", "/carols/some.tar", &[UNPACK], &tarball).status, 200);
    let tagged = [UNPACK, ("x-amz-tagging", "a=b")];
    refused(&world.ask_as(ALICE, "PUT", "/bucket/t.tar", &tagged, &tarball), 403, "AccessDenied");
}

#[test]
fn an_invalid_tarball_is_refused() {
    let world = world();
    let whole = tar(&[(b'0', "file", &bytes(2000))]);
    let mut damaged = whole.clone();
    damaged[0] ^= 1;
    let sparse = tar(&[(b'S', "file", b"content")]);
    for wrong in [&b"no tar"[..], &whole[..700], &damaged, &sparse, &bytes(4000)] {
        refused(&put(&world, &[], wrong), 400, "BadRequest");
    }
    refused(&put(&world, &[("if-none-match", "*")], &whole), 501, "NotImplemented");
    let of_nothing = ("content-md5", "1B2M2Y8AsgTpgAmY7PhCfg==");
    refused(&put(&world, &[of_nothing], &whole), 400, "BadDigest");
    refused(&put(&world, &[("x-amz-checksum-crc32", "AAAAAA==")], &whole), 400, "BadDigest");
    // As some clients end them: with the last entry, or before the first.
    assert_eq!(put(&world, &[], &whole[..whole.len() - 1024]).status, 200);
    assert_eq!(put(&world, &[], b"").status, 200);
    assert_eq!(keys(&world), ["file"]);
}

#[test]
fn a_tarball_is_extracted_only_on_request() {
    let world = world();
    let tarball = tar(&[(b'0', "file", b"content")]);
    // By this header MinIO's clients ask to read what is in a zip.
    for header in [("x-amz-meta-snowball-auto-extract", "false"), ("x-minio-extract", "true")] {
        assert_eq!(world.ask("PUT", "/bucket/some.tar", &[header], &tarball).status, 200);
        assert_eq!(keys(&world), ["some.tar"]);
    }
}

#[test]
fn the_extension_records_of_an_entry_may_have_64_kib_in_total() {
    let world = world();
    let record = |bytes: usize| format!("{bytes} comment={}\n", "c".repeat(bytes - 15));
    let (half, rest) = (record(32 << 10), record((32 << 10) - 4));
    let entry = |name: &'static [u8]| {
        [
            (b'x', "", half.as_bytes()),
            (b'x', "", rest.as_bytes()),
            (b'L', "", name),
            (b'0', "a", b""),
        ]
    };
    assert_eq!(put(&world, &[], &tar(&[entry(b"four"), entry(b"next")].concat())).status, 200);
    let answer = put(&world, &[], &tar(&entry(b"five!")));
    refused(&answer, 400, "BadRequest");
    assert!(answer.element("Message").contains("64 KiB"), "{answer:?}");
    assert_eq!(keys(&world), ["four", "next"]);
}
