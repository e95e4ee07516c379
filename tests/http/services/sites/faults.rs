//! Clients write and remove at all sites while these are cut off, answers are lost and a site joins. In the end each site
//! has the versions that were acknowledged and not removed, and no other.

use std::collections::BTreeSet;

use basalt_engine::seam::Random;
use basalt_engine::sim::{check_seeds, scaled};
use basalt_s3::testing::TestRequest;

use super::{ROOTS, Sites};

const SEEDS: u64 = 24;
const ACTS: usize = 120;

/// Key and id.
type Version = (String, String);

fn versions_at(sites: &Sites, site: usize) -> BTreeSet<Version> {
    let listing = sites.s3(site, "GET", "/bucket?versions", b"");
    let pairs = listing.elements("Key").into_iter().zip(listing.elements("VersionId"));
    pairs.map(|(key, id)| (key.to_owned(), id.to_owned())).collect()
}

fn put(sites: &Sites, site: usize) -> Version {
    ("key".into(), sites.s3(site, "PUT", "/bucket/key", b"data").header("x-amz-version-id").into())
}

fn remove(sites: &Sites, site: usize, (key, id): &Version) {
    assert_eq!(sites.s3(site, "DELETE", &format!("/bucket/{key}?versionId={id}"), b"").status, 204);
}

fn have(sites: &Sites, expected: &BTreeSet<Version>, run: &str) {
    for site in 0..sites.worlds.len() {
        assert_eq!(versions_at(sites, site), *expected, "at site {site}, {run}");
    }
}

/// Steps until the site has the version.
fn await_arrival(sites: &Sites, site: usize, version: &Version) {
    let has_arrived = |_| {
        sites.step();
        versions_at(sites, site).contains(version)
    };
    assert!((0..200).any(has_arrived));
}

#[test]
fn a_version_is_accepted_only_where_its_removal_would_be_replicated() {
    let sites = Sites::joined(2);
    sites.is_stopped[1].set(true);
    for site in 0..2 {
        assert_eq!(sites.s3(site, "PUT", "/bucket", b"").status, 200);
    }
    let version = put(&sites, 0);
    sites.settle();
    assert_eq!(versions_at(&sites, 1), [].into());
    sites.is_stopped[1].set(false);
    await_arrival(&sites, 1, &version);
    remove(&sites, 1, &version);
    sites.settle();
    have(&sites, &[].into(), "after its removal");
}

#[test]
fn a_version_that_is_resent_after_its_delete_is_deleted_again() {
    let sites = Sites::joined(2);
    assert_eq!(sites.s3(0, "PUT", "/bucket", b"").status, 200);
    sites.settle();
    let version = put(&sites, 0);
    sites.loses.replace(Some(|sent| sent.request.method == "PUT"));
    await_arrival(&sites, 1, &version);
    sites.loses.replace(Some(|sent| sent.from == 1));
    remove(&sites, 1, &version);
    await_arrival(&sites, 1, &version);
    sites.loses.take();
    sites.settle();
    have(&sites, &[].into(), "after its removal");
}

#[test]
fn a_slow_upload_to_a_bucket_that_was_just_made_reaches_the_others() {
    let sites = Sites::joined(2);
    assert_eq!(sites.s3(0, "PUT", "/bucket", b"").status, 200);
    let request = TestRequest::new("PUT", "/bucket/key", "UNSIGNED-PAYLOAD").by(ROOTS[0]).sign();
    let (pipe, wire) = (sites.worlds[0].connect(), request.wire(&[7; 100_000]));
    let (most, rest) = wire.split_at(wire.len() - 1);
    pipe.send(most);
    (0..80).for_each(|_| sites.step());
    pipe.send(rest);
    assert_eq!(sites.worlds[0].end(pipe).status, 200);
    sites.settle();
    assert_eq!(sites.s3(1, "HEAD", "/bucket/key", b"").status, 200);
}

#[test]
fn a_deleted_bucket_with_versions_is_recreated_despite_pending_deletes() {
    let sites = Sites::joined(2);
    assert_eq!(sites.s3(0, "PUT", "/bucket", b"").status, 200);
    sites.settle();
    sites.cut_off.replace([0].into());
    assert_eq!(sites.s3(0, "DELETE", "/bucket", b"").status, 204);
    remove(&sites, 1, &put(&sites, 1));
    let version = put(&sites, 1);
    sites.heal();
    // Site 1 hears of the bucket, and never that its removal has arrived.
    sites.loses.replace(Some(|sent| sent.request.method == "HEAD"));
    sites.settle();
    assert_eq!(sites.s3(0, "HEAD", "/bucket", b"").status, 200);
    sites.heal();
    await_arrival(&sites, 0, &version);
}

fn run(seed: u64) {
    let sites = Sites::seeded(3, seed);
    let below = |bound: usize| sites.worlds[0].runtime.random_u64() as usize % bound;
    let joins_at = below(ACTS);
    let (mut members, mut expected) = (vec![0, 1], BTreeSet::new());
    sites.add(0, &members).is_done();
    for act in 0..ACTS {
        if act == joins_at {
            sites.heal();
            members.push(2);
            sites.add(0, &members).is_done();
        }
        let (site, key) = (below(members.len()), format!("key-{}", below(2)));
        match below(16) {
            0 | 1 => drop(sites.s3(site, "PUT", "/bucket", b"")),
            2 => drop(sites.s3(site, "DELETE", "/bucket", b"")),
            kind @ 3..=6 => {
                let method = if kind == 3 { "DELETE" } else { "PUT" };
                let answer = sites.s3(site, method, &format!("/bucket/{key}"), b"");
                if answer.status != 404 {
                    assert!(answer.status < 300, "seed {seed}: {}", answer.text());
                    expected.insert((key, answer.header("x-amz-version-id").to_owned()));
                }
            }
            7..=10 => {
                for version in versions_at(&sites, site).iter().filter(|_| below(3) > 0) {
                    remove(&sites, site, version);
                    expected.remove(version);
                }
            }
            11 => drop(sites.cut_off.replace([site].into())),
            12 => drop(sites.loses.replace(Some(|sent| sent.request.method == "PUT"))),
            13 => drop(sites.loses.replace(Some(|sent| sent.request.method == "DELETE"))),
            _ => sites.heal(),
        }
        (0..below(20)).for_each(|_| sites.step());
    }
    sites.heal();
    (0..8).for_each(|_| sites.settle());
    have(&sites, &expected, &format!("seed {seed}"));
}

#[test]
#[ignore = "slow"]
fn sites_end_with_what_was_written_and_not_removed() {
    check_seeds("sites_end_with_what_was_written", scaled(SEEDS), run);
}
