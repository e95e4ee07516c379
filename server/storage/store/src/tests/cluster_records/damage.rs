//! Cluster records on sets that are restored from snapshots, full, read-only or empty.

use std::time::Duration;

use basalt_engine::record::{Fields, Kind, Record};
use basalt_engine::seam::{Clock, Random};
use basalt_engine::units::{BlockCount, DriveIndex, Key, Keyspace, OperationId, SetIndex};
use basalt_net::cross_set::Members;
use basalt_sets::register::cluster::Consistency;
use basalt_sets::register::write::Write;
use basalt_sets::staging::stage::BytesSource;

use super::{DELETION_KEPT_MS, key, run, set, sync, take_offline};
use crate::testing::TestStore;
use crate::{Condition, Error, Put, Result, StorageClass, Store};

const SECOND_SET: SetIndex = SetIndex(1);

async fn stored_on(store: &Store, set: SetIndex, key: &Key) -> Option<Record> {
    store.registers().read_key(set, key).await.unwrap().live().cloned()
}

/// Gives one set an earlier copy, as restoring its drives would.
async fn restore(store: &Store, set: SetIndex, key: Key, copy: Option<Fields>) {
    let registers = store.registers();
    let before = registers.read_key(set, &key).await.unwrap();
    let operation = OperationId(store.runtime().random_u128());
    let record =
        copy.map_or(registers.tombstone(), |copy| Record::encode(&Fields { operation, ..copy }));
    let write = Write::staged(key, record, Condition::None, &before, None);
    registers.write_key(set, write).await.unwrap();
}

/// Writes objects to one set. Returns the first error.
async fn put_on(store: &Store, set: SetIndex, count: usize, bytes: usize) -> Result<()> {
    let keys = (0..).map(|number: u32| format!("{bytes}/{number}"));
    for key in
        keys.filter(|key| store.registers().place("bucket", key.as_bytes()).set == set).take(count)
    {
        let put = Put {
            bucket: "bucket".to_owned(),
            key: key.into(),
            size: bytes as u64,
            class: StorageClass::Standard,
            metadata: Vec::new(),
            tags: Vec::new(),
            condition: Condition::None,
        };
        store.objects().put(put, &mut BytesSource::new(vec![7; bytes].into())).await?;
    }
    Ok(())
}

fn make_second_set_read_only(store: &Store) {
    store.test_mailbox().off.replace(vec![DriveIndex(4), DriveIndex(5)]);
}

#[test]
fn a_restored_set_neither_revives_a_record_nor_overwrites_its_successor() {
    for (age_ms, successor) in [(7 * crate::DAY_MS, None), (DELETION_KEPT_MS, Some("new".into()))] {
        run(&TestStore::with_sets(1, 3).upgraded(), async move |store, _| {
            for value in ["oldest", "older", "old"] {
                set(&store, "user/a", Some(value.into())).await.unwrap();
            }
            let snapshot = stored_on(&store, SECOND_SET, &key("user/a")).await.unwrap();
            set(&store, "user/a", None).await.unwrap();
            store.runtime().sleep(Duration::from_millis(age_ms)).await;
            sync(&store).await;
            set(&store, "user/a", successor.clone()).await.unwrap();
            restore(&store, SECOND_SET, key("user/a"), Some(snapshot.fields())).await;
            sync(&store).await;
            assert_eq!(store.values().get("user/a").await, Ok(successor));
        });
    }
}

#[test]
fn one_of_two_sets_does_not_prove_that_a_bucket_is_absent() {
    run(&TestStore::with_sets(1, 2).upgraded(), async |store, _| {
        store.buckets().create("bucket").await.unwrap();
        restore(&store, SECOND_SET, key("bucket/bucket"), None).await;
        take_offline(&store, &[0]);
        assert!(store.registers().read_buckets(Consistency::Linearizable).await.is_err());
        assert!(matches!(store.buckets().get("bucket").await, Err(Error::Unavailable { .. })));
    });
}

#[test]
fn settings_are_migrated_from_a_full_set_and_can_be_deleted_there() {
    let test = TestStore::with_small_sets(2, BlockCount(64 << 8));
    let settings = [("policy", 20_000), ("cors", 8_000)];
    run(&test, async move |store, _| {
        store.buckets().create("bucket").await.unwrap();
        for (name, bytes) in settings {
            store.buckets().set_setting("bucket", name, Some(vec![7; bytes].into())).await.unwrap();
        }
        for bytes in [2 << 20, 200_000, 20_000, 4_000] {
            put_on(&store, SetIndex(0), usize::MAX, bytes).await.unwrap_err();
        }
    });
    run(&test.upgraded(), async move |store, _| {
        for (name, bytes) in settings {
            assert_eq!(
                store.buckets().setting("bucket", name).await,
                Ok(Some(vec![7; bytes].into()))
            );
            store.buckets().set_setting("bucket", name, None).await.unwrap();
        }
    });
}

#[test]
fn an_unreadable_setting_can_be_replaced() {
    run(&TestStore::with_sets(1, 2).upgraded(), async |store, _| {
        let buckets = store.buckets();
        buckets.create("bucket").await.unwrap();
        buckets.set_setting("bucket", "policy", Some(vec![7; 20_000].into())).await.unwrap();
        store.test_mailbox().has_corrupt_shards.set(true);
        buckets.setting("bucket", "policy").await.unwrap_err();
        buckets.set_setting("bucket", "policy", Some("new".into())).await.unwrap();
        assert_eq!(buckets.setting("bucket", "policy").await, Ok(Some("new".into())));
    });
}

#[test]
fn the_migration_keeps_the_remaining_shards_of_a_lost_value() {
    let test = TestStore::with_sets(1, 2);
    let policy = async |store: &Store| {
        let bucket = store.buckets().get("bucket").await.unwrap().incarnation;
        let key = Key::new(Keyspace::System, bucket, b"policy");
        (stored_on(store, SetIndex(0), &key).await.unwrap().fields(), key)
    };
    run(&test, async move |store, _| {
        store.buckets().create("bucket").await.unwrap();
        store
            .buckets()
            .set_setting("bucket", "policy", Some(vec![7; 20_000].into()))
            .await
            .unwrap();
        let (fields, key) = policy(&store).await;
        restore(&store, SetIndex(0), key, Some(Fields { kind: Kind::Lost, ..fields })).await;
    });
    run(&test.upgraded(), async move |store, _| {
        assert_eq!(policy(&store).await.0.payloads.len(), 1)
    });
}

#[test]
fn added_sets_without_a_membership_do_not_confirm_that_there_is_none() {
    run(&TestStore::with_sets(1, 3).upgraded(), async |store, restarted| {
        restore(&store, SetIndex(2), key("record-members"), None).await;
        take_offline(&store, &[0, 1]);
        restarted.values().records().refresh_members().await.unwrap_err();
        take_offline(&store, &[0]);
        restarted.values().records().refresh_members().await.unwrap();
        assert_eq!(restarted.sets().record_members(), Members::stable(3));
    });
}

#[test]
fn a_read_only_set_causes_no_writes_on_the_others() {
    run(&TestStore::with_sets(1, 3).upgraded(), async |store, _| {
        make_second_set_read_only(&store);
        set(&store, "user/a", Some("new".into())).await.unwrap();
        let before = stored_on(&store, SetIndex(0), &key("user/a")).await;
        assert_eq!(sync(&store).await.repaired, 0);
        assert_eq!(stored_on(&store, SetIndex(0), &key("user/a")).await, before);
    });
}

#[test]
fn a_bucket_whose_deletion_failed_on_one_set_takes_writes_on_the_others() {
    run(&TestStore::with_sets(1, 3).upgraded(), async |store, _| {
        store.buckets().create("bucket").await.unwrap();
        let fail_once_closing = async {
            while store.registers().read_bucket_record("bucket").await.unwrap().is_open {
                store.runtime().sleep(Duration::from_micros(50)).await;
            }
            take_offline(&store, &[2]);
        };
        futures_util::future::join(store.buckets().delete("bucket"), fail_once_closing)
            .await
            .0
            .unwrap_err();
        put_on(&store, SetIndex(0), 1, 100).await.unwrap();
        take_offline(&store, &[]);
        put_on(&store, SetIndex(2), 1, 100).await.unwrap();
    });
}
