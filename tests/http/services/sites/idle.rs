//! The drive requests of idle sites do not grow with the buckets.

use basalt_engine::sim::scaled;

use super::Sites;

#[test]
#[ignore = "slow"]
fn idle_sites_cost_the_same_with_many_buckets() {
    let sites = Sites::joined(2);
    let requests_with = |buckets: std::ops::Range<u64>| {
        for number in buckets {
            assert_eq!(sites.s3(0, "PUT", &format!("/bucket-{number}"), b"").status, 200);
        }
        (0..8).for_each(|_| sites.settle());
        let requests = &sites.worlds[0].store.test_mailbox().requests;
        requests.take();
        (0..3).for_each(|_| sites.settle());
        requests.take().values().sum::<usize>()
    };
    let (few, many) = (requests_with(0..20), requests_with(20..scaled(1000)));
    assert!(many <= few + few / 5, "{few} requests with few buckets, {many} with many");
}
