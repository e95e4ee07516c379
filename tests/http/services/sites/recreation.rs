//! Tests that a bucket that is deleted and created again is a new bucket at every site.

use basalt_engine::sim::check_seeds;
use basalt_fixture::requests::content_md5;

use super::{ROOTS, Sites};

const RETENTION: &str = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>\
    <Rule><DefaultRetention><Mode>COMPLIANCE</Mode><Years>10</Years></DefaultRetention></Rule>\
    </ObjectLockConfiguration>";
const TAGS: &str = "<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>";
const POLICY: &str = r#"{"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Principal": "*",
    "Action": "s3:GetObject", "Resource": "arn:aws:s3:::bucket/*"}]}"#;
const EXPIRY: &str = "<LifecycleConfiguration><Rule><Status>Enabled</Status><Filter></Filter>\
    <Expiration><Days>1</Days></Expiration></Rule></LifecycleConfiguration>";
const CORS: &str = "<CORSConfiguration><CORSRule><AllowedOrigin>*</AllowedOrigin>\
    <AllowedMethod>GET</AllowedMethod></CORSRule></CORSConfiguration>";
const MODE: &str = "x-amz-object-lock-mode";

fn configure(sites: &Sites, site: usize, setting: &str, document: &str) {
    let (target, body) = (format!("/bucket?{setting}"), document.as_bytes());
    let headers = [("content-md5", &*content_md5(body))];
    let response = sites.worlds[site].ask_as(ROOTS[site], "PUT", &target, &headers, body);
    assert!(response.status < 300, "{}", response.text());
}

/// Three sites whose bucket has shared and local settings.
fn configured(seed: u64, has_lock: bool) -> Sites {
    let sites = Sites::seeded(3, seed);
    sites.add(0, &[0, 1, 2]).is_done();
    create(&sites);
    configure(&sites, 0, "tagging", TAGS);
    configure(&sites, 0, "policy", POLICY);
    if has_lock {
        configure(&sites, 0, "object-lock", RETENTION);
    }
    sites.settle();
    for site in 0..3 {
        configure(&sites, site, "lifecycle", EXPIRY);
        configure(&sites, site, "cors", CORS);
    }
    sites
}

fn create(sites: &Sites) {
    assert_eq!(sites.s3(0, "PUT", "/bucket", b"").status, 200);
}

fn delete(sites: &Sites) {
    assert_eq!(sites.s3(0, "DELETE", "/bucket", b"").status, 204);
}

fn assert_new(sites: &Sites, keys: &[&str], has_lock: bool) {
    for site in 0..3 {
        let get = |setting| sites.s3(site, "GET", &format!("/bucket?{setting}"), b"");
        assert_eq!(get("versions").elements("Key"), keys, "site {site}");
        for setting in ["tagging", "policy", "publicAccessBlock", "lifecycle", "cors"] {
            assert_eq!(get(setting).status, 404, "{setting} at site {site}");
        }
        let lock = get("object-lock");
        assert_eq!((lock.status == 200, lock.element("Mode")), (has_lock, ""), "site {site}");
    }
}

#[test]
#[ignore = "slow"]
fn versions_of_the_new_bucket_never_enter_the_old_one() {
    let sites = configured(0, true);
    sites.is_stopped[1].set(true);
    // A round that has already started could still fetch the new bucket.
    sites.settle();
    delete(&sites);
    create(&sites);
    assert_eq!(sites.s3(0, "PUT", "/bucket/new", b"data").status, 200);
    sites.settle();
    assert_eq!(sites.s3(1, "GET", "/bucket?tagging", b"").status, 200, "still the old bucket");
    assert_eq!(sites.s3(1, "HEAD", "/bucket/new", b"").status, 404);
    sites.is_stopped[1].set(false);
    sites.settle();
    sites.settle();
    assert_new(&sites, &["new"], false);
}

#[test]
#[ignore = "slow"]
fn versions_from_a_partition_keep_their_protection_and_the_bucket_loses_its_settings() {
    for has_lock in [false, true] {
        let sites = configured(0, has_lock);
        sites.apart(|| {
            delete(&sites);
            create(&sites);
            assert_eq!(sites.s3(0, "PUT", "/bucket/new", b"data").status, 200);
            assert_eq!(sites.s3(1, "PUT", "/bucket/old", b"data").status, 200);
        });
        (0..3).for_each(|_| sites.settle());
        assert_new(&sites, &["new", "old"], has_lock);
        for site in 0..3 {
            let is_locked = |key| sites.s3(site, "HEAD", key, b"").headers.contains_key(MODE);
            assert_eq!(["/bucket/new", "/bucket/old"].map(is_locked), [false, has_lock]);
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_new_bucket_outranks_one_that_another_site_has_kept() {
    check_seeds("a_new_bucket_outranks", 6, |seed| {
        let sites = configured(seed, false);
        sites.cut_off.replace([1].into());
        delete(&sites);
        assert_eq!(sites.s3(1, "PUT", "/bucket/old", b"data").status, 200);
        sites.settle();
        sites.cut_off.replace([0].into());
        create(&sites);
        sites.settle();
        assert_eq!(sites.s3(2, "GET", "/bucket?tagging", b"").status, 200);
        sites.heal();
        (0..3).for_each(|_| sites.settle());
        assert_new(&sites, &["old"], false);
    });
}

#[test]
#[ignore = "slow"]
fn the_lock_of_the_old_bucket_does_not_replace_the_default_retention_of_the_new_one() {
    let sites = configured(0, true);
    sites.cut_off.replace([1].into());
    assert_eq!(sites.s3(1, "PUT", "/bucket/old", b"data").status, 200);
    delete(&sites);
    create(&sites);
    sites.settle();
    sites.cut_off.replace([0, 1].into());
    configure(&sites, 0, "object-lock", &RETENTION.replace("10", "1"));
    sites.settle();
    sites.cut_off.replace([0].into());
    sites.settle();
    sites.heal();
    sites.settle();
    for site in 0..3 {
        assert_eq!(sites.s3(site, "GET", "/bucket?object-lock", b"").element("Years"), "1");
    }
}
