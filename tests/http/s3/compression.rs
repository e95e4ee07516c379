//! Clients see a compressed object as they sent it.

use std::time::Duration;

use basalt_fixture::requests::{
    COMPRESS_ALL, begin, complete, compressible, content_md5, keyed, put_part,
};
use basalt_fixture::world::{World, crc32, etag, payloads, plain, refused};
use basalt_sets::compression::CompressionCounts;
use basalt_store::testing::settle_all;

use crate::conformance::unknown_length;

const ENCRYPTED: &[(&str, &str)] = &[("x-amz-server-side-encryption", "AES256")];
const TAGS: &[u8] = b"<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>";
/// Of the test's erasure set, which has two data shards.
const WINDOW: usize = 2 << 20;

fn compressing() -> World {
    let world = keyed().at_newest_level();
    world.adjust(COMPRESS_ALL);
    world
}

fn counts(world: &World) -> CompressionCounts {
    world.counts().compression
}

#[track_caller]
fn assert_served(world: &World, key: &str, body: &[u8]) {
    let (target, length) = (format!("/bucket/{key}"), body.len());
    let whole = world.ask("GET", &target, &[], b"");
    assert!(whole.body == body, "{key}: status {}, {} bytes", whole.status, whole.body.len());
    for (start, end) in [(0, 1), (1, length), (length / 3, length / 2), (length - 1, length)] {
        let range = format!("bytes={start}-{}", end - 1);
        let part = world.ask("GET", &target, &[("range", &range)], b"");
        assert!(part.body == body[start..end], "{key}, {range}: status {}", part.status);
    }
}

#[test]
fn size_etag_checksum_and_ranges_are_those_of_the_original() {
    let world = compressing();
    for (length, mask) in [(8193, 0), (70_000, 3), (900_000, 15), (3 * WINDOW, 0), (3 * WINDOW, 63)]
    {
        for encryption in [&[][..], ENCRYPTED] {
            let (body, before) = (compressible(length, mask), counts(&world));
            let checksum = crc32(&body);
            let headers = [encryption, &[("x-amz-checksum-crc32", &checksum)]].concat();
            assert_eq!(
                world.ask("PUT", "/bucket/key", &headers, &body).header("etag"),
                etag(&body)
            );
            assert_eq!(counts(&world).input_bytes - before.input_bytes, length as u64);
            assert!(counts(&world).output_bytes - before.output_bytes < length as u64 * 4 / 5);

            let head = world.ask("HEAD", "/bucket/key", &[("x-amz-checksum-mode", "ENABLED")], b"");
            assert_eq!(head.header("x-amz-checksum-crc32"), checksum);
            assert_eq!(world.ask("GET", "/bucket", &[], b"").element("Size"), length.to_string());
            assert_eq!(world.ask("PUT", "/bucket/key?tagging", &[], TAGS).status, 200);
            assert_served(&world, "key", &body);
        }
    }
}

#[test]
fn a_payload_may_end_anywhere_around_the_end_of_a_window() {
    let world = compressing();
    let stored_length = |random_bytes: usize| {
        let random = compressible(WINDOW + 100, 255);
        let (body, before) = ([&[0; 65_536], &random[..random_bytes]].concat(), counts(&world));
        assert_eq!(world.ask("PUT", "/bucket/key", &[], &body).status, 200);
        assert!(world.ask("GET", "/bucket/key", &[], b"").body == body);
        (counts(&world).output_bytes - before.output_bytes) as usize
    };
    let overhead = stored_length(WINDOW) - WINDOW;
    for length in [WINDOW - 1, WINDOW, WINDOW + 1] {
        assert_eq!(stored_length(length - overhead), length);
    }
}

#[test]
fn parts_of_one_upload_may_differ_in_compression() {
    for (parts, encryption) in [(3, &[][..]), (3, ENCRYPTED), (20, &[]), (20, ENCRYPTED)] {
        let world = compressing();
        let id = begin(&world, "key", encryption);
        let shape = [(400_000, 15), (30_000, 255), (20_000, 0)].into_iter().cycle().take(parts);
        let mut bodies = Vec::from_iter(shape.map(|(length, mask)| compressible(length, mask)));
        bodies.push(b"a short end".to_vec());
        let send = |(number, body): (u32, &Vec<u8>)| {
            put_part(&world, "key", &id, number, body).header("etag").to_owned()
        };
        let etags = Vec::from_iter((1..).zip(&bodies).map(send));
        let parts = Vec::from_iter((1..).zip(etags.iter().map(String::as_str)));
        assert_eq!(complete(&world, "key", &id, &parts).status, 200);
        assert!(counts(&world).input_bytes >= 420_000 && counts(&world).skipped_bytes >= 30_000);

        world.adjust(&[]);
        assert_served(&world, "key", &bodies.concat());
        for (number, body) in (1..).zip(&bodies).take(4) {
            assert!(
                world.ask("GET", &format!("/bucket/key?partNumber={number}"), &[], b"").body
                    == *body
            );
        }
        let copied = world.ask("PUT", "/bucket/copy", &[("x-amz-copy-source", "bucket/key")], b"");
        assert_eq!(copied.status, 200);
        assert_served(&world, "copy", &bodies.concat());
    }
}

#[test]
fn copies_and_bodies_of_unknown_length_are_compressed() {
    let (world, body) = (compressing(), compressible(9 << 20, 1));
    let request =
        plain("PUT", "/bucket/key", &[], b"").with("x-amz-content-sha256", "UNSIGNED-PAYLOAD");
    assert_eq!(unknown_length::put(&world, request, &body).header("etag"), etag(&body));
    world.ask("PUT", "/bucket/copy", &[("x-amz-copy-source", "bucket/key")], b"");
    assert_eq!(counts(&world).input_bytes, 2 * body.len() as u64);
    assert_served(&world, "key", &body);
    assert_served(&world, "copy", &body);
}

#[test]
fn a_body_that_fails_its_check_leaves_nothing() {
    let world = compressing();
    let before = payloads(&world);
    for length in [100_000, 2 * WINDOW] {
        let headers = [("content-md5", &*content_md5(b"other"))];
        refused(
            &world.ask("PUT", "/bucket/key", &headers, &compressible(length, 63)),
            400,
            "BadDigest",
        );
    }
    world.let_readers_go();
    assert_eq!(payloads(&world), before);
}

#[test]
fn a_drive_that_missed_the_write_is_healed() {
    let (world, body) = (compressing(), compressible(2 * WINDOW, 63));
    world.lose(0);
    assert_eq!(world.ask("PUT", "/bucket/key", &[], &body).status, 200);
    world.recover();
    let store = world.store.clone();
    world.simulation.block_on(&world.runtime, async move { settle_all(&store).await });
    world.lose(1);
    world.lose(2);
    assert_served(&world, "key", &body);
}

#[test]
fn nothing_is_compressed_during_an_upgrade_or_encrypted_without_consent() {
    let (world, body) = (keyed(), compressible(100_000, 0));
    world.adjust(COMPRESS_ALL);
    assert_eq!(world.ask("PUT", "/bucket/a.txt", &[], &body).status, 200);
    let world = world.at_newest_level();
    world.adjust(&[("MINIO_COMPRESSION_ENABLE", "on")]);
    assert_eq!(world.ask("PUT", "/bucket/a.txt", ENCRYPTED, &body).status, 200);
    assert_eq!(counts(&world), CompressionCounts::default());
    assert_eq!(world.ask("PUT", "/bucket/a.txt", &[], &body).status, 200);
    assert_eq!(counts(&world).input_bytes, 100_000);
}

#[test]
fn a_range_read_during_an_overwrite_gets_the_old_or_the_new_data() {
    let world = compressing();
    world.delay_requests(Duration::from_millis(1));
    let bodies = [15, 31].map(|mask| compressible(400_000, mask));
    assert_eq!(world.ask("PUT", "/bucket/key", &[], &bodies[0]).status, 200);
    for round in 1..=10 {
        let writer = world.begin("PUT", "/bucket/key", &[], &bodies[round % 2]);
        let readers = Vec::from_iter((0..200).map(|_| {
            world.simulation.run_for(Duration::from_micros(70 + 3 * round as u64));
            world.begin("GET", "/bucket/key", &[("range", "bytes=200000-200099")], b"")
        }));
        assert_eq!(world.end(writer).status, 200);
        for got in readers.into_iter().map(|reader| world.end(reader)) {
            assert_eq!(got.status, 206, "round {round}: {got:?}");
            assert!(bodies.iter().any(|body| got.body == body[200_000..200_100]), "round {round}");
        }
    }
}
