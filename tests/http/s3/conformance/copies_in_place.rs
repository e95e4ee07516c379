//! Tests copies onto the same key, which keep the object's data if only its metadata changes.

use std::time::Duration;

use basalt_fixture::requests::{begin, complete, content_md5, master, put_part};
use basalt_fixture::world::{Response, World, etag, refused};
use basalt_s3::testing::{NOW_MS, bytes};
use basalt_store::testing::TestStore;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;

const SSE: &str = "x-amz-server-side-encryption";
const RED: (&str, &str) = ("x-amz-meta-colour", "red");
const COPY: [(&str, &str); 3] =
    [("x-amz-copy-source", "/bucket/key"), ("x-amz-metadata-directive", "REPLACE"), RED];

type Headers<'a> = &'a [(&'a str, &'a str)];

/// A server that accepts short parts and every kind of encryption, and the bytes written to its drives.
fn world() -> (World, impl Fn() -> u64) {
    let store = TestStore::with_parts(1, NOW_MS.cast_signed(), 1).upgraded();
    let disks = store.disks.clone();
    let world = World::over(store, false, |settings| {
        (settings.wrapping, settings.scheme) = (master(7, &[]), "https");
    });
    assert_eq!(world.ask("PUT", "/bucket", &[], b"").status, 200);
    (world, move || disks.iter().map(|disk| disk.counts().written_bytes).sum())
}

/// Uploads `data` in parts, and returns its ETag.
fn upload(world: &World, data: &[u8], parts: usize, headers: Headers) -> String {
    let id = begin(world, "key", headers);
    let send = |(part, number)| put_part(world, "key", &id, number, part).header("etag").to_owned();
    let etags: Vec<String> = data.chunks(data.len() / parts).zip(1..).map(send).collect();
    let parts: Vec<_> = (1..).zip(etags.iter().map(String::as_str)).collect();
    etag_in(&complete(world, "key", &id, &parts))
}

fn copy(world: &World, headers: Headers) -> Response {
    world.ask("PUT", "/bucket/key", &[&COPY, headers].concat(), b"")
}

fn etag_in(response: &Response) -> String {
    assert_eq!(response.status, 200, "{response:?}");
    response.element("ETag").replace("&quot;", "\"")
}

#[test]
fn new_metadata_writes_no_data_and_keeps_the_etag_and_parts() {
    let data = bytes(2_000_000);
    for parts in [2, 20] {
        let (world, written_bytes) = world();
        let original = upload(&world, &data, parts, &[]);
        let head = || world.ask("HEAD", "/bucket/key", &[("x-amz-checksum-mode", "ENABLED")], b"");
        let before = head();
        world.simulation.run_for(Duration::from_secs(10));
        let start = written_bytes();
        assert_eq!(etag_in(&copy(&world, &[])), original);
        world.simulation.run_for(Duration::from_secs(10));
        let written = written_bytes() - start;
        assert!(written <= 200 << 10, "{written} bytes for {parts} parts");

        let (after, checksum) = (head(), "x-amz-checksum-crc64nvme");
        assert_eq!((after.header("etag"), after.header(RED.0)), (&*original, RED.1));
        assert!(!after.header(checksum).is_empty());
        assert_eq!(after.header(checksum), before.header(checksum));
        assert_ne!(after.header("last-modified"), before.header("last-modified"));
        let last = world.ask("GET", &format!("/bucket/key?partNumber={parts}"), &[], b"");
        assert!(last.body == data[data.len() - data.len() / parts..]);
    }
}

#[test]
fn only_another_class_checksum_or_encryption_rewrites_the_data() {
    let (aes, kms) = ((SSE, "AES256"), (SSE, "aws:kms"));
    let context = ("x-amz-server-side-encryption-context", "eyJhIjoiYiJ9");
    let cases: &[(Headers, Headers, bool)] = &[
        (&[], &[("x-amz-storage-class", "STANDARD")], false),
        (&[], &[("x-amz-storage-class", "REDUCED_REDUNDANCY")], true),
        (&[], &[("x-amz-checksum-algorithm", "CRC64NVME")], false),
        (&[], &[("x-amz-checksum-algorithm", "SHA256")], true),
        (&[], &[aes], true),
        (&[aes], &[], true),
        (&[aes], &[aes], false),
        (&[aes], &[kms], true),
        (&[kms], &[kms], false),
        (&[kms], &[kms, context], true),
    ];
    let ((world, _), data) = (world(), bytes(40_000));
    for (stored, asked, is_rewritten) in cases {
        let original = upload(&world, &data, 2, stored);
        let expected = if *is_rewritten { etag(&data) } else { original };
        assert_eq!(etag_in(&copy(&world, asked)), expected, "{stored:?} to {asked:?}");
        let get = world.ask("GET", "/bucket/key", &[], b"");
        let encryption = asked.iter().find(|(name, _)| *name == SSE).map_or("", |header| header.1);
        assert_eq!((get.header(SSE), get.header(RED.0)), (encryption, RED.1));
        assert!(get.body == data);
    }
}

#[test]
fn only_another_customer_key_rewrites_the_data() {
    let key_headers = |prefix: &str, byte: u8| {
        let key = [byte; 32];
        [
            ("algorithm", "AES256".into()),
            ("key", BASE64.encode(key)),
            ("key-md5", content_md5(&key)),
        ]
        .map(|(name, value)| (format!("{prefix}server-side-encryption-customer-{name}"), value))
    };
    let ((world, _), data) = (world(), bytes(40_000));
    let ask = |method, fixed: Headers, keys: &[(String, String)], body: &[u8]| {
        let keys = keys.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        world.ask(method, "/bucket/key", &Vec::from_iter(keys.chain(fixed.iter().copied())), body)
    };
    let original = ask("PUT", &[], &key_headers("x-amz-", 1), &data).header("etag").to_owned();
    for key in [1, 2] {
        let keys = [key_headers("x-amz-copy-source-", 1), key_headers("x-amz-", key)].concat();
        assert_eq!(etag_in(&ask("PUT", &COPY, &keys, b"")) == original, key == 1);
        assert!(ask("GET", &[], &key_headers("x-amz-", key), b"").body == data);
    }
}

#[test]
fn conditions_apply_to_both_the_source_and_the_destination() {
    let (world, _) = world();
    let (original, other) = (upload(&world, &bytes(40_000), 2, &[]), etag(b"other"));
    for header in [
        ("if-none-match", "*"),
        ("if-match", &*other),
        ("x-amz-copy-source-if-match", &*other),
        ("x-amz-copy-source-if-none-match", &*original),
    ] {
        refused(&copy(&world, &[header]), 412, "PreconditionFailed");
    }
    assert_eq!(world.ask("HEAD", "/bucket/key", &[], b"").header(RED.0), "");
    let holding = [("if-match", &*original), ("x-amz-copy-source-if-match", &*original)];
    assert_eq!(etag_in(&copy(&world, &holding)), original);
}

#[test]
fn a_concurrent_overwrite_is_never_undone() {
    let (world, _) = world();
    world.delay_requests(Duration::from_millis(1));
    for lead_us in (0..6000).step_by(250) {
        upload(&world, &bytes(40_000), 2, &[]);
        let copying = world.begin("PUT", "/bucket/key", &COPY, b"");
        world.simulation.run_for(Duration::from_micros(lead_us));
        let overwrite = world.ask("PUT", "/bucket/key", &[], b"newer");
        assert_eq!((overwrite.status, world.end(copying).status), (200, 200));
        assert!(world.ask("GET", "/bucket/key", &[], b"").body == b"newer", "after {lead_us} us");
    }
}
