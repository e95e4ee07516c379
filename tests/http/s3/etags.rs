//! Tests when an ETag is computed, carried over by a copy, or random as with `--no-compat`, and
//! counts the bytes that MD5 is computed of.

use basalt_engine::units::DriveIndex;
use basalt_fixture::form::TestForm;
use basalt_fixture::requests::{begin, complete, content_md5, master, put_part};
use basalt_fixture::world::{Response, World, crc32, etag, plain, refused};
use basalt_s3::testing::{NOW_MS, TestRequest, bytes};
use basalt_store::testing::TestStore;

use crate::conformance::unknown_length;

const SIZE: usize = 300_000;
const SOURCE: (&str, &str) = ("x-amz-copy-source", "/bucket/key");
const AES: (&str, &str) = ("x-amz-server-side-encryption", "AES256");

type Headers<'a> = &'a [(&'a str, &'a str)];

fn world(skips_md5: bool) -> World {
    let store = TestStore::with_parts(1, NOW_MS.cast_signed(), 1).upgraded();
    let world = World::over(store, false, |settings| {
        (settings.wrapping, settings.skips_md5) = (master(7, &[]), skips_md5);
    });
    assert_eq!(world.ask("PUT", "/bucket", &[], b"").status, 200);
    // The first encrypted object also stores the deployment's key.
    assert_eq!(world.ask("PUT", "/bucket/first", &[AES], b"data").status, 200);
    world
}

/// The ETag that a write returns, and how many bytes it has computed the MD5 of.
fn measured(world: &World, write: impl FnOnce() -> Response) -> (String, usize) {
    let hashed = || world.store.stager().hashing().md5_bytes() as usize;
    let (before, response) = (hashed(), write());
    assert!(matches!(response.status, 200 | 204), "{response:?}");
    let etag = match response.header("etag") {
        "" => response.element("ETag").replace("&quot;", "\""),
        header => header.to_owned(),
    };
    (etag, hashed() - before)
}

fn put(world: &World, headers: Headers, data: &[u8]) -> (String, usize) {
    measured(world, || world.ask("PUT", "/bucket/key", headers, data))
}

fn copy(world: &World, target: &str, headers: Headers) -> (String, usize) {
    measured(world, || world.ask("PUT", target, &[&[SOURCE], headers].concat(), b""))
}

#[test]
fn a_copy_computes_no_md5_that_its_source_has() {
    let (world, data) = (world(false), bytes(SIZE));
    let cases: [(Headers, Headers, usize); 6] = [
        (&[], &[], 0),
        (&[AES], &[], 0),
        (&[], &[AES], 0),
        (&[], &[("x-amz-checksum-algorithm", "SHA256")], 0),
        (&[], &[("x-amz-checksum-algorithm", "MD5")], SIZE),
        (&[(AES.0, "aws:kms")], &[], SIZE),
    ];
    for (stored, asked, hashed) in cases {
        assert_eq!(put(&world, stored, &data), (etag(&data), SIZE));
        assert_eq!(copy(&world, "/bucket/copy", asked), (etag(&data), hashed), "{asked:?}");
        assert!(world.ask("GET", "/bucket/copy", &[], b"").body == data);
    }
    put(&world, &[], &data);
    let part = format!("/bucket/copy?partNumber=1&uploadId={}", begin(&world, "copy", &[]));
    assert_eq!(copy(&world, &part, &[]), (etag(&data), 0));
    let range = ("x-amz-copy-source-range", "bytes=0-99");
    assert_eq!(copy(&world, &part, &[range]), (etag(&data[..100]), 100));

    world.store.uploads().limit_single_payloads(SIZE as u64 / 2);
    assert_eq!(copy(&world, "/bucket/large", &[]), (etag(&data), 0));
    assert!(world.ask("GET", "/bucket/large", &[], b"").body == data);
}

#[test]
fn a_copy_without_md5_still_verifies_its_source() {
    let (world, data) = (world(false), bytes(SIZE));
    put(&world, &[], &data);
    for drive in 0..4 {
        world.store.test_mailbox().wrong.set(Some(DriveIndex(drive)));
        let headers = [SOURCE, ("x-amz-checksum-algorithm", "CRC32")];
        let copied = world.ask("PUT", "/bucket/copy", &headers, b"");
        assert_eq!(copied.element("ChecksumCRC32"), crc32(&data), "{copied:?}");
        world.store.test_mailbox().wrong.set(None);
        assert!(world.ask("GET", "/bucket/copy", &[], b"").body == data);
    }
}

#[test]
fn a_copy_of_parts_or_of_a_random_etag_gets_the_md5_of_its_data_except_with_no_compat() {
    let (world, data) = (world(true), bytes(SIZE));
    let compatible = world.beside_with(|settings| settings.skips_md5 = false);
    let check_copies = || {
        assert_eq!(copy(&compatible, "/bucket/copy", &[]), (etag(&data), SIZE));
        let (random, hashed) = copy(&world, "/bucket/copy", &[]);
        assert!(random != etag(&data) && hashed == 0, "{random} after {hashed} bytes");
        assert_eq!((random.len(), &random[13..14]), (34, "4"), "{random} is no UUID of version 4");
    };
    put(&world, &[], &data);
    check_copies();

    let id = begin(&world, "key", &[]);
    let (part, hashed) = measured(&world, || put_part(&world, "key", &id, 1, &data));
    assert_eq!(hashed, 0);
    assert!(complete(&world, "key", &id, &[(1, &part)]).element("ETag").contains("-1"));
    check_copies();
}

#[test]
fn no_compat_gives_uploads_random_etags() {
    let (world, data) = (world(true), bytes(SIZE));
    let unknown_length = |data: &[u8]| {
        unknown_length::put(
            &world,
            TestRequest::new("PUT", "/bucket/key", "UNSIGNED-PAYLOAD"),
            data,
        )
    };
    let writes: [&dyn Fn() -> Response; 5] = [
        &|| world.ask("PUT", "/bucket/key", &[], &data),
        &|| world.ask("PUT", "/bucket/key", &[AES], &data),
        &|| world.ask("PUT", "/bucket/key", &[("x-amz-checksum-crc32", &crc32(&data))], &data),
        &|| TestForm::new("key", &data).sign().send(&world),
        &|| unknown_length(&data),
    ];
    let mut seen = vec![etag(&data)];
    for write in writes {
        let (etag, hashed) = measured(&world, write);
        assert_eq!((etag.len(), hashed), (34, 0), "write {}", seen.len());
        let get = world.ask("GET", "/bucket/key", &[("if-match", &etag)], b"");
        assert!(get.body == data && !seen.contains(&etag));
        seen.push(etag);
    }
    let pieces = bytes(basalt_store::PIECE_BYTES + 1);
    assert_eq!(measured(&world, || unknown_length(&pieces)).1, 0);
}

#[test]
fn no_compat_verifies_every_stated_digest() {
    let (world, data) = (world(true), bytes(SIZE));
    for name in ["content-md5", "x-amz-checksum-md5"] {
        assert_eq!(put(&world, &[(name, &content_md5(&data))], &data), (etag(&data), SIZE));
        let wrong = world.ask("PUT", "/bucket/key", &[(name, &content_md5(b"other"))], &data);
        refused(&wrong, 400, "BadDigest");
    }
    let wrong = [("x-amz-checksum-crc32", &*crc32(b"other"))];
    refused(&world.ask("PUT", "/bucket/key", &wrong, &data), 400, "BadDigest");
    let signed_for_other = plain("PUT", "/bucket/key", &[], b"other").sign();
    refused(&world.send(&signed_for_other, b"OTHER"), 400, "XAmzContentSHA256Mismatch");
}
