//! Cluster records on simulated drives: lost sets, migration, contention, repair and removal.

mod damage;
mod interrupted;

use std::time::Duration;

use basalt_engine::seam::Clock;
use basalt_engine::units::{DriveIndex, Incarnation, Key, Keyspace, SetIndex};
use basalt_sets::register::cluster::copy::states;
use basalt_sets::register::cluster::sync::DELETION_KEPT_MS;
use basalt_sets::register::cluster::{Consistency, SyncCounts, SyncState};
use bytes::Bytes;
use futures_util::future::{join, join_all};

use crate::BucketSetting;
use crate::testing::{DRIVES, TestStore};
use crate::{Error, Result, Store, Versioning};

/// Runs `body` on two cores; the second has never read a record.
fn run(test: &TestStore, body: impl AsyncFnOnce(Store, Store) + 'static) {
    let (one, other) = (test.store.clone(), test.other_core());
    test.simulation.block_on(&test.runtime, async move { body(one, other).await });
}

fn take_offline(store: &Store, sets: &[u8]) {
    let drives = sets.iter().flat_map(|set| set * DRIVES..(set + 1) * DRIVES);
    store.test_mailbox().off.replace(drives.map(DriveIndex).collect());
}

/// Leaves half of each set's drives online.
fn make_all_read_only(store: &Store) {
    let drives = 0..store.sets().count() as u8 * DRIVES;
    store.test_mailbox().off.replace(drives.step_by(2).map(DriveIndex).collect());
}

async fn set(store: &Store, name: &str, value: Option<Bytes>) -> Result<()> {
    store.values().update(store.values().get_for_update(name).await?, value).await
}

async fn sync(store: &Store) -> SyncCounts {
    store.values().records().sync(&mut SyncState::default(), &|_| ()).await.unwrap()
}

fn key(name: &str) -> Key {
    Key::new(Keyspace::System, Incarnation::default(), name.as_bytes())
}

/// Values of each storage form: inside the record, as whole copies sent with it, and erasure-coded.
fn values() -> [(String, Bytes); 4] {
    [0, 1, 5_000, 90_000].map(|length| (length.to_string(), vec![7; length].into()))
}

#[test]
fn readers_do_not_rewrite_a_record_while_sets_take_turns_at_being_slow() {
    run(&TestStore::with_sets(1, 3).upgraded(), async |store, other| {
        take_offline(&store, &[2]);
        set(&store, "word/a", Some("value".into())).await.unwrap();
        take_offline(&store, &[]);
        let highest_ballot = async || {
            let (records, members) = (store.values().records(), store.sets().record_members());
            let copies = records.read_all(&key("word/a"), members).await.replies;
            states(records.sets(), members, &copies).highest_promise()
        };
        let written = highest_ballot().await;
        for slow in (0..3).cycle().take(9) {
            store.test_mailbox().slow_set.set(Some(SetIndex(slow)));
            assert_eq!(other.values().get("word/a").await, Ok(Some("value".into())));
        }
        store.test_mailbox().slow_set.set(None);
        assert_eq!(highest_ballot().await, written);
    });
}

#[test]
fn records_of_the_first_set_are_migrated_and_survive_any_one_set() {
    for sets in 2..=5 {
        let test = TestStore::with_sets(1, sets);
        run(&test, async |store, _| {
            store.buckets().create("bucket").await.unwrap();
            for (name, value) in values() {
                set(&store, &format!("word/{name}"), Some(value.clone())).await.unwrap();
                store.buckets().set_setting("bucket", &name, Some(value)).await.unwrap();
            }
        });
        let test = test.upgraded();
        for lost in 0..sets {
            run(&test, async move |_, restarted| {
                take_offline(&restarted, &[lost]);
                assert_eq!(restarted.values().list("word/").await, Ok(values().to_vec()));
                for (name, value) in values() {
                    assert_eq!(restarted.buckets().setting("bucket", &name).await, Ok(Some(value)));
                }
                match restarted.buckets().create(&format!("without-{lost}")).await {
                    Err(Error::Unavailable { set, .. }) => {
                        assert_eq!((sets, set), (2, SetIndex(lost.into())))
                    }
                    created => assert!(created.is_ok() && sets > 2, "{created:?}"),
                }
            });
        }
    }
}

#[test]
#[ignore = "slow"]
fn concurrent_increments_apply_once_each_also_during_a_migration() {
    for seed in 0..12 {
        let test = TestStore::with_sets(seed, 2 + seed as u8 % 4);
        let cores: Vec<_> = (0..8).map(|_| test.distant_core(Duration::from_millis(2))).collect();
        run(&test, async move |store, _| {
            let count = async |core: &Store| {
                let mut done = 0;
                while done < 4 {
                    let before = core.values().get_for_update("count/all").await.unwrap();
                    let next = vec![before.bytes.as_ref().map_or(0, |count| count[0]) + 1];
                    match core.values().update(before, Some(next.into())).await {
                        Err(Error::Conflict) => {}
                        written => done += written.map(|()| 1).unwrap(),
                    }
                }
            };
            let migrate = async {
                for set in store.sets().indexes() {
                    store.membership().begin_generations(set).await.unwrap();
                }
                store.values().records().grow(&|_| ()).await.unwrap();
            };
            join(join_all(cores.iter().map(count)), migrate).await;
            assert!(store.values().records().are_on_all_sets());
            assert_eq!(store.values().get("count/all").await, Ok(Some(vec![32].into())));
        });
    }
}

#[test]
fn a_set_that_missed_changes_is_outvoted_and_then_repaired() {
    run(&TestStore::with_sets(1, 4).upgraded(), async |store, other| {
        set(&store, "word/deleted", Some("old".into())).await.unwrap();
        take_offline(&store, &[0]);
        set(&store, "word/deleted", None).await.unwrap();
        set(&store, "word/added", Some("new".into())).await.unwrap();
        take_offline(&store, &[3]);
        let expected = Ok(vec![("added".to_owned(), "new".into())]);
        for _ in 0..10 {
            assert_eq!(other.values().list("word/").await, expected);
        }
        take_offline(&store, &[]);
        assert_eq!([sync(&store).await.repaired, sync(&store).await.repaired], [2, 0]);
        take_offline(&store, &[1, 2]);
        assert_eq!(other.values().list("word/").await, expected);
    });
}

#[test]
fn a_change_that_one_set_missed_is_read_while_all_sets_are_read_only() {
    for sets in 3..=5 {
        run(&TestStore::with_sets(1, sets).upgraded(), async move |store, other| {
            set(&store, "word/a", Some("old".into())).await.unwrap();
            take_offline(&store, &[0]);
            set(&store, "word/a", Some("new".into())).await.unwrap();
            make_all_read_only(&store);
            assert!(matches!(set(&store, "word/a", None).await, Err(Error::Unavailable { .. })));
            // Each read starts at a random set.
            for _ in 0..20 {
                assert_eq!(other.values().get("word/a").await, Ok(Some("new".into())));
                let listed = other.values().list("word/").await;
                assert_eq!(listed, Ok(vec![("a".to_owned(), "new".into())]));
            }
        });
    }
}

#[test]
fn a_listing_reads_the_records_that_a_set_missed_concurrently() {
    const RECORDS: usize = 64;
    run(&TestStore::with_sets(1, 3).upgraded(), async |store, other| {
        take_offline(&store, &[0]);
        for number in 0..RECORDS {
            set(&store, &format!("word/{number}"), Some("new".into())).await.unwrap();
        }
        take_offline(&store, &[2]);
        let mailbox = store.test_mailbox();
        mailbox.latency.set(Duration::from_millis(1));
        assert_eq!(other.values().list("word/").await.map(|all| all.len()), Ok(RECORDS));
        let rounds = mailbox.rounds.borrow().len();
        assert!(rounds < RECORDS, "{rounds} round trips");
    });
}

#[test]
fn a_change_that_two_of_five_sets_missed_can_be_read() {
    run(&TestStore::with_sets(1, 5).upgraded(), async |store, other| {
        take_offline(&store, &[1, 4]);
        set(&store, "word/a", Some("new".into())).await.unwrap();
        take_offline(&store, &[]);
        assert_eq!(other.values().get("word/a").await, Ok(Some("new".into())));
    });
}

#[test]
fn a_deleted_record_is_removed_from_all_sets_or_none() {
    run(&TestStore::with_sets(1, 3).upgraded(), async |store, _| {
        set(&store, "word/a", Some("old".into())).await.unwrap();
        set(&store, "word/a", None).await.unwrap();
        assert_eq!([sync(&store).await.checked, sync(&store).await.checked], [1, 1]);
        store.runtime().sleep(Duration::from_millis(DELETION_KEPT_MS)).await;
        take_offline(&store, &[1]);
        sync(&store).await;
        take_offline(&store, &[]);
        assert_eq!([sync(&store).await.checked, sync(&store).await.checked], [1, 0]);
        set(&store, "word/a", Some("new".into())).await.unwrap();
        assert_eq!(store.values().get("word/a").await, Ok(Some("new".into())));
    });
}

#[test]
fn an_interrupted_change_does_not_block_requests_when_one_of_two_sets_is_lost() {
    run(&TestStore::with_sets(1, 2).upgraded(), async |store, other| {
        set(&store, "word/a", Some("old".into())).await.unwrap();
        let (records, members) = (store.values().records(), store.sets().record_members());
        for key in [key("word/a"), key("bucket/new")] {
            let copies = records.read_all(&key, members).await.replies;
            let loaded = records.load_contents(&key, &copies).await;
            records
                .promise(&key, states(records.sets(), members, &copies).next_ballot(1, 0), &loaded)
                .await
                .unwrap();
        }
        take_offline(&store, &[0]);
        assert_eq!(other.values().get("word/a").await, Ok(Some("old".into())));
        assert_eq!(other.buckets().list().await, Ok(Vec::new()));
        // The lost set may have the bucket, so no job may treat it as deleted.
        assert!(matches!(other.buckets().get("new").await, Err(Error::Unavailable { .. })));
        assert!(other.registers().read_buckets(Consistency::Linearizable).await.is_err());
    });
}

#[test]
fn a_change_holds_on_a_set_that_missed_it() {
    for missed in [&[][..], &[2]] {
        run(&TestStore::with_sets(1, 3).upgraded(), async move |store, other| {
            store.buckets().create("bucket").await.unwrap();
            let state = async || {
                let policy =
                    other.buckets().cached_setting("bucket", BucketSetting::Policy).await.unwrap();
                (
                    policy,
                    other.registers().bucket_on(SetIndex(2), "bucket").await.unwrap().versioning,
                )
            };
            for _ in 0..2 {
                assert_eq!(state().await, (None, Versioning::Unset));
            }
            take_offline(&store, missed);
            store
                .buckets()
                .set_versioning("bucket", Versioning::Enabled, Default::default())
                .await
                .unwrap();
            take_offline(&store, &[]);
            assert_eq!(state().await, (None, Versioning::Enabled));
            store.buckets().set_setting("bucket", "policy", Some("public".into())).await.unwrap();
            assert_eq!(state().await, (Some("public".into()), Versioning::Enabled));
            store.buckets().delete("bucket").await.unwrap();
            store.buckets().create("bucket").await.unwrap();
            assert_eq!(state().await, (None, Versioning::Unset));
        });
    }
}

#[test]
fn a_pass_compares_only_what_may_differ() {
    run(&TestStore::with_sets(1, 3).upgraded(), async |store, _| {
        let (buckets, records) = (store.buckets(), store.values().records());
        for bucket in ["one", "other"] {
            buckets.create(bucket).await.unwrap();
            buckets.set_setting(bucket, "word", Some("old".into())).await.unwrap();
        }
        let mut state = SyncState::default();
        let mut pass = async || {
            store.runtime().sleep(Duration::from_secs(60)).await;
            let counts = records.sync(&mut state, &|_| ()).await.unwrap();
            (counts.checked, counts.repaired)
        };
        assert_eq!([pass().await, pass().await], [(4, 0), (0, 0)]);
        take_offline(&store, &[2]);
        buckets.set_setting("one", "word", Some("new".into())).await.unwrap();
        take_offline(&store, &[]);
        assert_eq!([pass().await, pass().await, pass().await], [(1, 1), (1, 0), (0, 0)]);

        take_offline(&store, &[1]);
        buckets.set_setting("other", "word", Some("new".into())).await.unwrap();
        assert_eq!(pass().await, (4, 0));
        take_offline(&store, &[]);
        assert_eq!(pass().await, (4, 1));
    });
}
