//! Tests single PUTs that one payload cannot hold, with that threshold lowered.

use std::time::Duration;

use basalt_fixture::form::TestForm;
use basalt_fixture::requests::{content_md5, keyed};
use basalt_fixture::world::{World, crc32, etag, plain, refused};
use basalt_s3::protocol::encryption::{AES, ALGORITHM, CUSTOMER};
use basalt_s3::testing::bytes;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;

const THRESHOLD: usize = 80_000;
const PART: usize = THRESHOLD / 4;

fn world() -> World {
    let world = keyed();
    world.store.uploads().limit_single_payloads(THRESHOLD as u64);
    world
}

fn uploads(world: &World) -> usize {
    world.simulation.run_for(Duration::from_secs(1));
    world.ask("GET", "/bucket?uploads", &[], b"").elements("Upload").len()
}

#[test]
fn a_large_put_looks_like_a_single_part_object() {
    let world = world();
    // The last size has more parts than a record lists.
    for size in [THRESHOLD, THRESHOLD + 1, 5 * PART, 17 * PART + 1] {
        for encryption in [&[][..], &[(ALGORITHM, AES)]] {
            let data = bytes(size);
            let (crc, md5) = (crc32(&data), content_md5(&data));
            let stated = [("x-amz-checksum-crc32", &*crc), ("content-md5", &*md5)];
            let put = world.ask("PUT", "/bucket/key", &[&stated[..], encryption].concat(), &data);
            assert_eq!((put.status, put.header("etag")), (200, &*etag(&data)), "{put:?}");
            let source = [("x-amz-copy-source", "bucket/key")];
            assert_eq!(world.ask("PUT", "/bucket/copy", &source, b"").status, 200);
            for key in ["/bucket/key", "/bucket/copy"] {
                let got = world.ask("GET", key, &[("x-amz-checksum-mode", "ENABLED")], b"");
                assert!(got.body == data, "{key} of {size}");
                assert_eq!(got.header("etag"), etag(&data));
                assert_eq!(got.header("x-amz-checksum-crc32"), crc);
            }
            refused(
                &world.ask("GET", "/bucket/key?partNumber=2", &[], b""),
                416,
                "InvalidPartNumber",
            );
        }
    }
    let data = bytes(THRESHOLD + 1);
    assert_eq!(TestForm::new("form", &data).sign().send(&world).header("etag"), etag(&data));
    let (key, md5) = (BASE64.encode([1; 32]), content_md5(&[1; 32]));
    let customer = Vec::from_iter(CUSTOMER.into_iter().zip([AES, &key, &md5]));
    assert_eq!(world.ask("PUT", "/bucket/secret", &customer, &data).status, 200);
    let got = world.ask("GET", "/bucket/secret", &customer, b"");
    assert!(got.body == data && got.header("etag") != etag(&data));
    assert_eq!(uploads(&world), 0);
}

#[test]
fn a_large_put_is_written_in_parts_and_leaves_nothing_if_it_fails() {
    let world = world();
    let data = bytes(6 * PART);
    let request = plain("PUT", "/bucket/key", &[], &data).sign();
    let (pipe, wire) = (world.connect(), request.wire(&data));
    pipe.send(&wire[..wire.len() - PART]);
    assert_eq!(uploads(&world), 1);
    pipe.close();
    assert_eq!(uploads(&world), 0);

    let mut changed = data.clone();
    changed[0] ^= 1;
    refused(&world.send(&request, &changed), 400, "XAmzContentSHA256Mismatch");
    let md5 = content_md5(&changed);
    refused(&world.ask("PUT", "/bucket/key", &[("content-md5", &md5)], &data), 400, "BadDigest");
    assert_eq!((uploads(&world), world.ask("HEAD", "/bucket/key", &[], b"").status), (0, 404));

    let if_absent = plain("PUT", "/bucket/key", &[("if-none-match", "*")], &data).sign();
    assert_eq!(world.send(&if_absent, &data).status, 200);
    let waiting = if_absent.with("content-length", "999999").with("expect", "100-continue");
    refused(&world.send(&waiting, b""), 412, "PreconditionFailed");
}
