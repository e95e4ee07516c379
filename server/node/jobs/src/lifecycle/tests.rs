use basalt_engine::record::ObjectLockState;
use basalt_engine::seam::Clock;
use basalt_engine::sim::WallSkew;
use basalt_engine::units::BlockCount;
use basalt_sets::api::{DAY_MS, NewUpload, Put, StorageClass, Versioning};
use basalt_sets::rules::lifecycle::{Expiration, Filter, NoncurrentExpiry, Rule};
use basalt_sets::staging::stage::BytesSource;
use basalt_sets::version::VersionName;
use basalt_store::Store;
use basalt_store::VersioningExclusions;
use basalt_store::testing::TestStore;
use futures_util::future::join;

use super::*;
use crate::Jobs;

/// Where the clock of a simulation begins.
const NOW_MS: i64 = 1_700_000_000_000;
const BUCKET: &str = "bucket";
static KEY: Bytes = Bytes::from_static(b"key");

type TestPass = LifecyclePass;

struct Tested(Store);

fn run(seed: u64, rules: Vec<Rule>, story: impl AsyncFnOnce(&Tested) + 'static) {
    let world = TestStore::with_drives(seed, NOW_MS, 1, BlockCount(64 << 8)).upgraded();
    let store = world.store.clone();
    world.simulation.block_on(&world.runtime, async move {
        store.buckets().create(BUCKET).await.unwrap();
        store.buckets().set_rules(BUCKET, Some(&Rules(rules))).await.unwrap();
        Box::pin(story(&Tested(store))).await;
    });
}

fn under(prefix: &str, expiration: Expiration) -> Rule {
    let filter = Filter { prefix: prefix.to_owned(), ..Filter::default() };
    Rule { is_enabled: true, filter, expiration: Some(expiration), ..Rule::default() }
}

fn keeping(newer: u32) -> Rule {
    Rule {
        noncurrent: Some(NoncurrentExpiry { days: 1, newer }),
        ..under("", Expiration::LoneMarker(true))
    }
}

impl Tested {
    async fn set(&self, versioning: Versioning) {
        if versioning != Versioning::Unset {
            self.0
                .buckets()
                .set_versioning(BUCKET, versioning, VersioningExclusions::default())
                .await
                .unwrap();
        }
    }

    async fn put(&self, key: &'static str) -> VersionName {
        let (bucket, key, class) = (BUCKET.to_owned(), key.into(), StorageClass::Standard);
        let (metadata, tags, condition) = (Vec::new(), Vec::new(), Condition::None);
        let put = Put { bucket, key, size: 4, class, metadata, tags, condition };
        let written =
            Box::pin(self.0.objects().put(put, &mut BytesSource::new("data".into()))).await;
        written.unwrap().name.unwrap_or(VersionName::Null)
    }

    async fn delete(&self, version: Option<VersionName>) -> VersionName {
        let deletion = Deletion { version, ..Deletion::of(KEY.clone()) };
        self.0.objects().delete(BUCKET, &deletion).await.unwrap().version.unwrap()
    }

    async fn tag(&self, name: VersionName) -> bool {
        let tags = vec![("keep".to_owned(), String::new())];
        self.0.objects().set_tags(BUCKET, &KEY, Some(name), &tags).await.is_ok()
    }

    async fn versions(&self) -> Vec<ScannedVersion> {
        let (bucket, prefix) = (BUCKET.to_owned(), Bytes::new());
        let list = ListVersions { bucket, prefix, delimiter: None, after: None, limit: 100 };
        let listing = self.0.lister().list_versions(list).await.unwrap();
        listing.entries.into_iter().filter_map(|entry| seen(entry, 0)).collect()
    }

    async fn names(&self) -> Vec<VersionName> {
        self.versions().await.into_iter().map(|seen| seen.name).collect()
    }

    async fn keys(&self) -> Vec<Bytes> {
        self.versions().await.into_iter().map(|seen| seen.key).collect()
    }

    async fn begin(&self, day: i64, page: u32) -> TestPass {
        let offset_ms = day * DAY_MS.cast_signed();
        self.0.sim_runtime().set_wall(WallSkew { offset_ms, drift_ppm: 0 });
        LifecyclePass {
            page,
            ..Box::pin(LifecyclePass::begin(&self.0.lifecycle(), BUCKET)).await.unwrap().unwrap()
        }
    }

    async fn pass(&self, day: i64, page: u32) {
        let mut pass = self.begin(day, page).await;
        while !Box::pin(pass.step(&async |_, _| ())).await.unwrap().is_last {}
        assert_eq!(self.0.lifecycle().expiry_counts().failures, 0);
    }

    /// Finds something due, and removes it only when what it answers is awaited.
    async fn judged(&self) -> impl Future<Output = usize> {
        let mut pass = self.begin(2, PAGE).await;
        let dues = Box::pin(pass.judge(Bytes::new())).await.unwrap();
        assert!(!dues.is_empty());
        async move {
            let count = std::cell::Cell::new(0);
            pass.expire(&dues, &async |_, _| count.update(|count| count + 1)).await;
            count.get()
        }
    }
}

#[test]
fn objects_and_uploads_expire_when_due_and_only_under_the_rules_prefixes() {
    let rule = |prefix| Rule { upload_days: Some(1), ..under(prefix, Expiration::Days(1)) };
    run(1, ["c", "a/1", "a/"].map(rule).into(), async |tested| {
        let (keys, mut uploads) = (["a", "a/1", "a/2", "a/3", "b", "c"], Vec::new());
        for key in keys {
            tested.put(key).await;
            let id = tested.0.uploads().create(BUCKET, &key.into(), NewUpload::default()).await;
            uploads.push((key, id.unwrap()));
        }
        for (day, left) in [(1, &keys[..]), (2, &["a", "b"])] {
            tested.pass(day, 2).await;
            assert_eq!(tested.keys().await, left);
            for (key, id) in &uploads {
                assert_eq!(
                    tested.0.uploads().info(BUCKET, &(*key).into(), id).await.is_ok(),
                    left.contains(key)
                );
            }
        }
        let counts = ExpiryCounts { judged: 8, expired: 4, aborted: 4, failures: 0, passes: 2 };
        assert_eq!(tested.0.lifecycle().expiry_counts(), counts);
    });
}

#[test]
fn the_newest_versions_and_those_under_legal_hold_are_kept_at_any_page_size() {
    for page in 1..=4 {
        run(1, vec![keeping(2)], async move |tested| {
            let mut names = Vec::new();
            for place in 0..7 {
                tested
                    .set(if place == page + 2 {
                        Versioning::Suspended
                    } else {
                        Versioning::Enabled
                    })
                    .await;
                names.push(tested.put("key").await);
            }
            let hold = |from| ObjectLockState { is_held: true, ..from };
            tested.0.objects().protect(BUCKET, &KEY, names[1], false, hold).await.unwrap();
            tested.pass(2, page).await;
            assert_eq!(tested.names().await, [6, 5, 4, 1].map(|place| names[place]));
        });
    }
}

#[test]
fn expiration_eventually_removes_every_version_and_delete_marker() {
    let by_steps = Rule { expiration: Some(Expiration::Days(1)), ..keeping(0) };
    let by_marker = Rule { deleted_days: Some(1), ..under("", Expiration::Days(1)) };
    for rule in [by_steps, by_marker, under("", Expiration::AllVersionsDays(1))] {
        for versioning in [Versioning::Unset, Versioning::Enabled, Versioning::Suspended] {
            run(1, vec![rule.clone()], async move |tested| {
                tested.put("key").await;
                tested.set(versioning).await;
                tested.put("key").await;
                tested.pass(2, 1).await;
                tested.pass(4, 1).await;
                assert_eq!(tested.names().await, []);
            });
        }
    }
}

#[test]
fn a_version_is_kept_if_it_or_the_rules_change_after_evaluation() {
    for expiration in [Expiration::Days(1), Expiration::AllVersionsDays(1)] {
        for versioning in [Versioning::Unset, Versioning::Enabled, Versioning::Suspended] {
            for change in ["overwritten", "tagged", "withdrawn"] {
                run(1, vec![under("", expiration)], async move |tested| {
                    tested.set(versioning).await;
                    tested.put("key").await;
                    let name = tested.put("key").await;
                    let removal = tested.judged().await;
                    match change {
                        "overwritten" => _ = tested.put("key").await,
                        "tagged" => assert!(tested.tag(name).await),
                        _ => tested.0.buckets().set_rules(BUCKET, None).await.unwrap(),
                    }
                    assert_eq!(removal.await, 0, "{expiration:?} {versioning:?} {change}");
                    assert!(tested.0.objects().head(BUCKET, &KEY, None).await.is_ok());
                });
            }
        }
    }
}

#[test]
fn a_version_that_became_current_after_evaluation_is_kept_even_if_superseded_again() {
    for (is_superseded, versioning) in
        [(false, Versioning::Enabled), (true, Versioning::Enabled), (true, Versioning::Suspended)]
    {
        run(1, vec![keeping(0)], async move |tested| {
            tested.set(Versioning::Enabled).await;
            let name = tested.put("key").await;
            tested.set(versioning).await;
            let marker = tested.delete(None).await;
            let removal = tested.judged().await;
            tested.delete(Some(marker)).await;
            if is_superseded {
                tested.put("key").await;
            }
            assert_eq!(removal.await, 0);
            assert!(tested.names().await.contains(&name));
        });
    }
}

#[test]
fn a_noncurrent_version_is_kept_if_the_newer_one_is_deleted_after_evaluation() {
    run(1, vec![keeping(1)], async |tested| {
        tested.set(Versioning::Enabled).await;
        let names = [tested.put("key").await, tested.put("key").await, tested.put("key").await];
        let removal = tested.judged().await;
        tested.delete(Some(names[1])).await;
        assert_eq!(removal.await, 0);
    });
}

#[test]
fn no_rule_expires_all_versions_once_the_bucket_has_object_lock() {
    run(1, vec![under("", Expiration::AllVersionsDays(1))], async |tested| {
        tested.set(Versioning::Enabled).await;
        tested.put("key").await;
        let removal = tested.judged().await;
        tested.0.buckets().set_lock(BUCKET, Default::default()).await.unwrap();
        assert_eq!(removal.await, 0);
    });
}

#[test]
fn a_marker_stays_while_it_hides_a_version() {
    run(1, vec![keeping(0)], async |tested| {
        tested.set(Versioning::Enabled).await;
        let (name, marker) = (tested.put("key").await, tested.delete(None).await);
        let mut pass = tested.begin(2, PAGE).await;
        let dues = pass.judge(Bytes::new()).await.unwrap();
        assert_eq!(dues[1].name, marker);
        pass.expire(&dues[1..], &async |_, _| ()).await;
        assert_eq!(tested.names().await, [marker, name]);
    });
}

#[test]
fn tags_that_race_a_removal_are_refused_or_keep_their_version() {
    for seed in 0..20 {
        let is_current = seed % 2 == 0;
        let rule = if is_current { under("", Expiration::AllVersionsDays(1)) } else { keeping(0) };
        run(seed, vec![rule], async move |tested| {
            tested.set(Versioning::Enabled).await;
            let (archived, newer) = (tested.put("key").await, tested.put("key").await);
            if is_current {
                tested.delete(Some(newer)).await;
            }
            let removal = tested.judged().await;
            tested.0.test_mailbox().way.set(Duration::from_millis(1));
            let tagging = async {
                tested.0.runtime().sleep(Duration::from_micros(600 * seed)).await;
                tested.tag(archived).await
            };
            let (is_tagged, _) = join(tagging, removal).await;
            assert_eq!(tested.names().await.contains(&archived), is_tagged, "seed {seed}");
        });
    }
}

#[test]
fn an_interrupted_long_pass_resumes_at_its_bookmark() {
    run(
        1,
        ["a", "b", "c"].map(|prefix| under(prefix, Expiration::Days(1))).into(),
        async |tested| {
            for key in ["a", "b1", "b2", "b3", "c"] {
                tested.put(key).await;
            }
            let mut left = tested.begin(0, 1).await;
            tested.0.runtime().sleep(BOOKMARK_INTERVAL).await;
            for _ in 0..3 {
                left.step(&async |_, _| ()).await.unwrap();
            }
            tested.pass(2, 1).await;
            assert_eq!(tested.keys().await, ["a", "b1"]);
            tested.pass(2, 1).await;
            assert!(tested.keys().await.is_empty());
        },
    );
}
