//! Concurrent changes at two sites end in the same versions, order and attributes.

use basalt_engine::sim::WallSkew;
use basalt_jobs::{Jobs, LifecyclePass};
use basalt_store::DAY_MS;
use basalt_store::testing::WALL_START_MS;

use super::*;

const BYPASS: (&str, &str) = ("x-amz-bypass-governance-retention", "true");

impl Sites {
    fn with_locked_bucket(count: usize) -> Self {
        let sites = Self::new(count);
        sites.succeeds(0, ("PUT", "/bucket"), &[("x-amz-bucket-object-lock-enabled", "true")], "");
        sites
    }

    fn join_all(&self) {
        self.add(0, &(0..self.worlds.len()).collect::<Vec<_>>()).is_done();
        self.settle();
    }

    /// Two sites that both have one version of `key`, and that version's path.
    fn with_one_version() -> (Self, String) {
        let sites = Self::with_locked_bucket(2);
        let version = sites.write_version(0, "data");
        sites.join_all();
        (sites, version)
    }

    fn succeeds(
        &self,
        site: usize,
        (method, path): (&'static str, &str),
        headers: &[(&str, &str)],
        body: &str,
    ) -> Response {
        let response =
            self.worlds[site].ask_as(ROOTS[site], method, path, headers, body.as_bytes());
        assert!(response.status < 300, "{response:?}");
        response
    }

    fn write_version(&self, site: usize, body: &str) -> String {
        let written = self.succeeds(site, ("PUT", "/bucket/key"), &[], body);
        format!("/bucket/key?versionId={}", written.header("x-amz-version-id"))
    }

    fn set_hold(&self, site: usize, status: &str) {
        let document = format!("<LegalHold><Status>{status}</Status></LegalHold>");
        self.succeeds(site, ("PUT", "/bucket/key?legal-hold"), &[], &document);
        self.settle();
    }

    fn retain(&self, site: usize, (mode, year): (&str, u32)) {
        let document = format!(
            "<Retention><Mode>{mode}</Mode><RetainUntilDate>{year}-01-01T00:00:00Z</RetainUntilDate></Retention>"
        );
        self.succeeds(site, ("PUT", "/bucket/key?retention"), &[BYPASS], &document);
        self.settle();
    }

    fn shift_clock(&self, site: usize, ahead_ms: i64) {
        let offset_ms = NOW_MS as i64 - WALL_START_MS + ahead_ms;
        self.worlds[site].runtime.set_wall(WallSkew { offset_ms, drift_ppm: 0 });
    }

    /// Applies a lifecycle rule with this action as if three days had passed.
    fn expire(&self, site: usize, action: &str) {
        let rules = format!(
            "<LifecycleConfiguration><Rule><Status>Enabled</Status>{action}</Rule></LifecycleConfiguration>"
        );
        self.succeeds(site, ("PUT", "/bucket?lifecycle"), &[], &rules);
        self.shift_clock(site, 3 * DAY_MS as i64);
        let (world, store) = (&self.worlds[site], self.worlds[site].store.clone());
        world.simulation.block_on(&world.runtime, async move {
            let mut pass =
                LifecyclePass::begin(&store.lifecycle(), "bucket").await.unwrap().unwrap();
            while !pass.step(&async |_, _| {}).await.unwrap().is_last {}
        });
        self.shift_clock(site, 0);
    }

    /// The text of an element in a response, which must be the same at all sites.
    fn agreed(&self, path: &str, element: &str) -> Vec<String> {
        let at = |site| -> Vec<String> {
            self.s3(site, "GET", path, b"")
                .elements(element)
                .into_iter()
                .map(str::to_owned)
                .collect()
        };
        (1..self.worlds.len())
            .for_each(|site| assert_eq!(at(site), at(0), "{element} at site {site}"));
        at(0)
    }

    fn listed_ids(&self) -> Vec<String> {
        self.agreed("/bucket?versions", "LastModified");
        let latest = self.agreed("/bucket?versions", "IsLatest");
        assert!(
            latest.iter().enumerate().all(|(at, is)| (at == 0) == (is == "true")),
            "{latest:?}"
        );
        self.agreed("/bucket?versions", "VersionId")
    }
}

#[test]
#[ignore = "slow"]
fn writes_of_the_same_millisecond_have_one_order_in_pages_of_any_size() {
    let (sites, _) = Sites::with_one_version();
    sites.apart(|| {
        for site in [0, 1] {
            // Behind the first version, so that both sites count on from its time.
            sites.shift_clock(site, -300_000);
            (0..8).for_each(|_| drop(sites.write_version(site, "later")));
        }
    });
    let all = sites.listed_ids();
    assert_eq!(all.len(), 17);
    assert_eq!(BTreeSet::from_iter(sites.agreed("/bucket?versions", "LastModified")).len(), 1);
    let (mut paged, mut marker) = (Vec::new(), String::new());
    loop {
        let page = sites.s3(1, "GET", &format!("/bucket?versions&max-keys=3{marker}"), b"");
        paged.extend(page.elements("VersionId").into_iter().map(str::to_owned));
        if page.element("IsTruncated") == "false" {
            break;
        }
        let last = format!("/bucket/key?versionId={}", paged.last().unwrap());
        sites.succeeds(1, ("DELETE", &last), &[], "");
        marker =
            format!("&key-marker=key&version-id-marker={}", page.element("NextVersionIdMarker"));
    }
    assert_eq!(paged, all);
}

#[test]
#[ignore = "slow"]
fn existing_versions_keep_their_order_whatever_their_times() {
    let sites = Sites::with_locked_bucket(2);
    for ahead_ms in [0, 9000, -9000, 5000] {
        sites.shift_clock(0, ahead_ms);
        sites.write_version(0, "data");
    }
    sites.shift_clock(0, 0);
    sites.succeeds(0, ("DELETE", "/bucket/key"), &[], "");
    let before = sites.s3(0, "GET", "/bucket?versions", b"");
    sites.join_all();
    assert_eq!(sites.listed_ids(), before.elements("VersionId"));
    assert_eq!(sites.s3(1, "GET", "/bucket/key", b"").status, 404);
}

#[test]
#[ignore = "slow"]
fn each_attribute_keeps_its_latest_change() {
    let (sites, _) = Sites::with_one_version();
    sites.apart(|| {
        let tags = "<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>";
        sites.succeeds(1, ("PUT", "/bucket/key?tagging"), &[], tags);
        sites.set_hold(0, "ON");
        sites.set_hold(0, "OFF");
        sites.set_hold(1, "ON");
        sites.retain(0, ("GOVERNANCE", 2030));
    });
    (0..3).for_each(|_| sites.settle());
    assert_eq!(sites.agreed("/bucket/key?legal-hold", "Status"), ["ON"]);
    assert_eq!(sites.agreed("/bucket/key?tagging", "Value"), ["b"]);
    assert_eq!(sites.agreed("/bucket/key?retention", "Mode"), ["GOVERNANCE"]);
}

#[test]
#[ignore = "slow"]
fn only_a_governance_bypass_weakens_a_retention() {
    let (sites, _) = Sites::with_one_version();
    let year = || {
        (0..3).for_each(|_| sites.settle());
        sites.agreed("/bucket/key?retention", "RetainUntilDate")[0][..4].to_owned()
    };
    sites.apart(|| {
        sites.retain(0, ("GOVERNANCE", 2030));
        sites.retain(1, ("GOVERNANCE", 2020));
    });
    assert_eq!(year(), "2030");
    sites.retain(1, ("GOVERNANCE", 2020));
    assert_eq!(year(), "2020");
    sites.apart(|| {
        sites.retain(1, ("COMPLIANCE", 2025));
        sites.retain(0, ("GOVERNANCE", 2015));
    });
    assert_eq!(year(), "2025");
}

#[test]
#[ignore = "slow"]
fn a_delete_carries_the_release_and_the_bypass_that_allowed_it() {
    let (sites, version) = Sites::with_one_version();
    sites.set_hold(1, "ON");
    sites.retain(1, ("GOVERNANCE", 2030));
    sites.apart(|| {
        sites.set_hold(0, "OFF");
        sites.succeeds(0, ("DELETE", &version), &[BYPASS], "");
    });
    assert!(sites.listed_ids().is_empty());
}

#[test]
#[ignore = "slow"]
fn a_version_that_is_protected_during_its_delete_returns() {
    for (deleting, holding) in [(1, 0), (0, 1)] {
        let (sites, version) = Sites::with_one_version();
        sites.apart(|| {
            sites.set_hold(holding, "ON");
            sites.succeeds(deleting, ("DELETE", &version), &[BYPASS], "");
        });
        (0..3).for_each(|_| sites.settle());
        assert_eq!(sites.agreed("/bucket/key?legal-hold", "Status"), ["ON"]);
    }
}

#[test]
#[ignore = "slow"]
fn a_delete_reaches_a_copy_whose_sender_has_expired_the_version() {
    let sites = Sites::with_locked_bucket(3);
    sites.join_all();
    let [version, _] = ["old", "new"].map(|body| sites.write_version(0, body));
    let statuses = || {
        (0..4).for_each(|_| sites.settle());
        [0, 1, 2].map(|site| sites.s3(site, "GET", &version, b"").status)
    };
    assert_eq!(statuses(), [200; 3]);
    sites.loses.set(Some(|sent| matches!((sent.from, &*sent.host), (0, "1.test") | (1, "2.test"))));
    sites.succeeds(0, ("DELETE", &version), &[], "");
    sites.succeeds(1, ("DELETE", &format!("{version}&tagging")), &[], "");
    assert_eq!(statuses(), [404, 200, 404]);
    sites.loses.set(Some(|sent| (sent.from, &*sent.host) == (0, "1.test")));
    assert_eq!(statuses(), [404, 200, 200]);
    sites.expire(1, "<NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays></NoncurrentVersionExpiration>");
    sites.heal();
    assert_eq!(statuses(), [404, 404, 200]);
    for ahead_ms in [36 * 60_000, 0] {
        (0..3).for_each(|site| sites.shift_clock(site, ahead_ms));
        sites.settle();
    }
    assert_eq!(statuses(), [404; 3]);
}

#[test]
#[ignore = "slow"]
fn a_lifecycle_expiry_is_not_replicated_and_does_not_hide_a_later_write() {
    let sites = Sites::with_locked_bucket(2);
    sites.write_version(0, "first");
    sites.expire(0, "<Expiration><Days>1</Days></Expiration>");
    sites.join_all();
    assert_eq!([0, 1].map(|site| sites.s3(site, "GET", "/bucket/key", b"").status), [404, 200]);
    assert!(
        sites
            .heard
            .borrow()
            .iter()
            .all(|(_, reply)| !String::from_utf8_lossy(reply).contains("clocks"))
    );
    sites.write_version(1, "second");
    sites.settle();
    assert_eq!(sites.s3(0, "GET", "/bucket/key", b"").text(), "second");
}

#[test]
#[ignore = "slow"]
fn a_change_that_reached_one_site_before_a_refused_delete_reaches_all() {
    let sites = Sites::with_locked_bucket(3);
    let version = sites.write_version(0, "data");
    sites.join_all();
    sites.cut_off.replace([0].into());
    sites.set_hold(0, "ON");
    let tags = "<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>";
    sites.succeeds(2, ("PUT", "/bucket/key?tagging"), &[], tags);
    sites.settle();
    sites.cut_off.replace([2].into());
    sites.succeeds(2, ("DELETE", &version), &[], "");
    sites.settle();
    sites.heal();
    sites.settle();
    assert_eq!(sites.agreed("/bucket/key?tagging", "Value"), ["b"]);
}
