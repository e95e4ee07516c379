//! Tests which requests a bucket quota rejects, and when it accepts them again.

use std::time::Duration;

use basalt_fixture::admin::{ROOT, answer, ask};
use basalt_fixture::requests::{begin, complete, keyed, put_part};
use basalt_fixture::world::{refused, world};
use basalt_s3::testing::TestRequest;
use basalt_store::testing::settle_all;
use serde_json::json;

use super::unknown_length;

const MIB: usize = 1 << 20;

#[test]
fn a_bucket_accepts_writes_up_to_its_quota() {
    let world = world();
    let set = |size: usize| {
        let quota = json!({"size": size * MIB, "quotatype": "hard"}).to_string();
        answer(&world, ROOT, ("PUT", "set-bucket-quota?bucket=bucket"), quota.as_bytes()).status
    };
    let put =
        |key: &str, bytes: usize| world.ask("PUT", &format!("/bucket/{key}"), &[], &vec![7; bytes]);
    assert_eq!((put("before", 6 * MIB).status, set(12)), (200, 200));
    assert_eq!(put("a", 6 * MIB).status, 200, "it is full now");
    refused(&put("b", 1), 400, "XMinioAdminBucketQuotaExceeded");
    assert_eq!(put("b", 0).status, 200);
    assert_eq!(put("a", 6 * MIB).status, 200, "it takes the place of what was there");
    refused(&put("a", 6 * MIB + 1), 400, "XMinioAdminBucketQuotaExceeded");
    let upload = begin(&world, "parts", &[]);
    let part = put_part(&world, "parts", &upload, 1, b"one part");
    refused(&part, 400, "XMinioAdminBucketQuotaExceeded");

    assert_eq!(world.ask("DELETE", "/bucket/before", &[], b"").status, 204);
    let [one, two] = [1, 2].map(|number| {
        put_part(&world, "parts", &upload, number, &vec![7; (8 - 3 * number as usize) * MIB])
    });
    assert_eq!((one.status, two.status), (200, 200), "each would have room");
    let parts = [(1, one.header("etag")), (2, two.header("etag"))];
    refused(&complete(&world, "parts", &upload, &parts), 400, "XMinioAdminBucketQuotaExceeded");
    assert_eq!(set(13), 200);
    assert_eq!(complete(&world, "parts", &upload, &parts).status, 200);

    // Drives count an object once they have its certificate, which follows the response.
    world.simulation.run_for(Duration::from_secs(1));
    let account_info = ask(&world, ROOT, "GET", "accountinfo").document;
    let bucket = &account_info["Buckets"][0];
    assert_eq!((&bucket["size"], &bucket["objects"]), (&json!(13 * MIB), &json!(3)));
    assert_eq!(bucket["details"]["quota"]["size"], 13 * MIB);
    assert_eq!(set(0), 200);
    assert_eq!(put("b", 1).status, 200);
    let strange = answer(&world, ROOT, ("PUT", "set-bucket-quota?bucket=none"), b"{}");
    assert_eq!(strange.status, 404);
}

#[test]
fn a_multipart_overwrite_needs_only_the_difference_in_size() {
    const SIZE: usize = 100_000;
    let world = keyed();
    world.store.uploads().limit_single_payloads(80_000);
    let quota = json!({"size": SIZE, "quotatype": "hard"}).to_string();
    let set = answer(&world, ROOT, ("PUT", "set-bucket-quota?bucket=bucket"), quota.as_bytes());
    assert_eq!(set.status, 200);
    let put = |bytes: usize| world.ask("PUT", "/bucket/key", &[], &vec![7; bytes]);
    assert_eq!(put(SIZE).status, 200, "the bucket is full now");
    assert_eq!(put(SIZE).status, 200, "a large PUT replaces the object");
    refused(&put(SIZE + 1), 400, "XMinioAdminBucketQuotaExceeded");

    let upload = begin(&world, "key", &[]);
    let part = |number, bytes: usize| put_part(&world, "key", &upload, number, &vec![8; bytes]);
    refused(&part(1, SIZE + 1), 400, "XMinioAdminBucketQuotaExceeded");
    let (one, two) = (part(1, SIZE), part(2, 1));
    assert_eq!((one.status, two.status), (200, 200));
    let parts = [(1, one.header("etag")), (2, two.header("etag"))];
    refused(&complete(&world, "key", &upload, &parts), 400, "XMinioAdminBucketQuotaExceeded");
    assert_eq!(complete(&world, "key", &upload, &parts[..1]).status, 200);

    // A bucket with versioning keeps the old object.
    let enabled = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    assert_eq!(world.ask("PUT", "/bucket?versioning", &[], enabled).status, 200);
    let part = put_part(&world, "key", &begin(&world, "key", &[]), 1, b"part");
    refused(&part, 400, "XMinioAdminBucketQuotaExceeded");
}

#[test]
fn a_full_bucket_refuses_concurrent_puts_on_a_core_with_no_cached_usage() {
    let world = world();
    assert_eq!(world.ask("PUT", "/bucket/all", &[], &[7; 1000]).status, 200);
    // Drives count an object once they have its certificate, which a slow drive delays.
    let store = world.store.clone();
    world.simulation.block_on(&world.runtime, async move { settle_all(&store).await });
    let quota = json!({"size": 1000, "quotatype": "hard"}).to_string();
    let set = answer(&world, ROOT, ("PUT", "set-bucket-quota?bucket=bucket"), quota.as_bytes());
    assert_eq!(set.status, 200);
    world.delay_requests(Duration::from_millis(20));
    let paths: Vec<String> = (0..16).map(|number| format!("/bucket/{number}")).collect();
    let pipes: Vec<_> = paths.iter().map(|path| world.begin("PUT", path, &[], b"more")).collect();
    for pipe in pipes {
        refused(&world.end(pipe), 400, "XMinioAdminBucketQuotaExceeded");
    }
}

#[test]
fn the_parts_of_unfinished_uploads_are_bounded_and_reported() {
    let world = world();
    let admin = |method, call: &str, body: &[u8]| {
        answer(&world, ROOT, (method, &format!("{call}?bucket=bucket")), body)
    };
    let quota = format!(r#"{{"size":{},"quotatype":"hard"}}"#, 12 * MIB);
    assert_eq!(admin("PUT", "set-bucket-quota", quota.as_bytes()).status, 200);
    let part = |key, id: &str, number| put_part(&world, key, id, number, &vec![7; 5 * MIB]);
    let [abandoned, wanted] = ["abandoned", "key"].map(|key| begin(&world, key, &[]));
    assert_eq!([1, 2].map(|number| part("abandoned", &abandoned, number).status), [200, 200]);
    let second_attempt = begin(&world, "abandoned", &[]);
    assert_eq!([1, 2].map(|number| part("abandoned", &second_attempt, number).status), [200, 200]);
    let first = part("key", &wanted, 1);
    refused(&part("key", &wanted, 2), 400, "XMinioAdminBucketQuotaExceeded");
    assert_eq!(part("key", &wanted, 1).status, 200, "a part may be sent again");
    let report = admin("GET", "unfinished-parts", b"");
    assert_eq!(report.text(), format!(r#"{{"parts":5,"size":{}}}"#, 25 * MIB));

    let abort = world.ask("DELETE", &format!("/bucket/abandoned?uploadId={abandoned}"), &[], b"");
    assert_eq!(abort.status, 204);
    let second = part("key", &wanted, 2);
    let parts = [(1, first.header("etag")), (2, second.header("etag"))];
    assert_eq!(complete(&world, "key", &wanted, &parts).status, 200);

    // The bucket is nearly full now, and the same object still fits in place of itself and beside an
    // abandoned attempt.
    let again = begin(&world, "key", &[]);
    assert_eq!([1, 2].map(|number| part("key", &again, number).status), [200, 200]);
    assert_eq!(complete(&world, "key", &again, &parts).status, 200);
}

#[test]
fn unfinished_uploads_do_not_refuse_a_put_of_unknown_length() {
    let world = world();
    let quota = json!({"size": 10 * MIB, "quotatype": "hard"}).to_string();
    let call = ("PUT", "set-bucket-quota?bucket=bucket");
    assert_eq!(answer(&world, ROOT, call, quota.as_bytes()).status, 200);
    let abandoned = begin(&world, "abandoned", &[]);
    let part = |number| put_part(&world, "abandoned", &abandoned, number, &vec![7; 9 * MIB]).status;
    assert_eq!([1, 2, 3, 4].map(part), [200, 200, 200, 400]);
    let put = |bytes| {
        let request = TestRequest::new("PUT", "/bucket/piped", "UNSIGNED-PAYLOAD");
        unknown_length::put(&world, request, &vec![1; bytes])
    };
    refused(&put(11 * MIB), 400, "XMinioAdminBucketQuotaExceeded");
    assert_eq!(put(9 * MIB).status, 200);
}

#[test]
fn a_put_of_unknown_length_holds_the_quota_while_it_runs() {
    let world = world();
    let quota = json!({"size": 10 * MIB, "quotatype": "hard"}).to_string();
    let call = ("PUT", "set-bucket-quota?bucket=bucket");
    assert_eq!(answer(&world, ROOT, call, quota.as_bytes()).status, 200);
    let request = |path| TestRequest::new("PUT", path, "UNSIGNED-PAYLOAD");
    let first = unknown_length::stream(&world, request("/bucket/first"), &vec![1; 9 * MIB]);
    world.simulation.run_for(Duration::from_secs(1));
    let second = unknown_length::put(&world, request("/bucket/second"), &vec![2; 9 * MIB]);
    refused(&second, 400, "XMinioAdminBucketQuotaExceeded");
    first.send(b"0\r\n\r\n");
    assert_eq!(world.end(first).status, 200);
}
