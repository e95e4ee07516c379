//! Changes that only the first set has accepted.

use std::cell::Cell;
use std::rc::Rc;

use basalt_net::cross_set::{Change, CopyState, Expected};
use basalt_sets::api::bucket_config::Lock;
use basalt_sets::api::{Condition, Put, StorageClass};
use basalt_sets::format::bucket::Value;
use basalt_sets::register::cluster::copy::change_id;
use basalt_sets::staging::stage::BytesSource;
use basalt_sets::version::VersionName;

use super::*;
use crate::bucket_key;

/// Makes only the first set accept `value`, and leaves the other sets offline.
async fn interrupt_change(store: &Store, key: &Key, value: Bytes) {
    let (records, members) = (store.values().records(), store.sets().record_members());
    let copies = records.read_all(key, members).await.replies;
    let ballot = states(records.sets(), members, &copies).next_ballot(1, 0);
    let loaded = records.load_contents(key, &copies).await;
    let written = records.promise(key, ballot, &loaded).await.unwrap();
    let content = records.content(value);
    let mut change = Change::new(change_id(content.version), Expected::Anything, true);
    let state = CopyState::accepted(ballot, change.propose(ballot, &copies[0].state.history));
    take_offline(store, &Vec::from_iter(1..store.sets().count() as u8));
    records.accept(key, &written, &state, Some(&content)).await.unwrap_err();
}

/// Seen alone, the first set's copy looks as if the change was acknowledged, and the second's as if
/// no set accepted it.
#[test]
fn the_value_is_undecided_until_a_reader_reaches_both_sets() {
    run(&TestStore::with_sets(1, 2).upgraded(), async |store, other| {
        set(&store, "word/a", Some("old".into())).await.unwrap();
        interrupt_change(&store, &key("word/a"), "new".into()).await;
        for (offline, value) in [(&[1][..], "new"), (&[0], "old"), (&[], "new"), (&[0], "new")] {
            take_offline(&store, offline);
            assert_eq!(other.values().get("word/a").await, Ok(Some(value.into())), "{offline:?}");
        }
    });
}

#[test]
fn the_old_value_is_read_while_all_sets_are_read_only() {
    for sets in 3..=6 {
        run(&TestStore::with_sets(1, sets).upgraded(), async move |store, other| {
            set(&store, "word/a", Some("old".into())).await.unwrap();
            interrupt_change(&store, &key("word/a"), "new".into()).await;
            take_offline(&store, &[]);
            for set in store.sets().indexes() {
                store.repair().settle_key(set, &key("word/a")).await.unwrap();
            }
            make_all_read_only(&store);
            // Each read starts at a random set.
            for _ in 0..20 {
                let value = other.values().get("word/a").await;
                assert_eq!(value, Ok(Some("old".into())), "{sets} sets");
                let listed = other.values().list("word/").await;
                assert_eq!(listed, Ok(vec![("a".to_owned(), "old".into())]), "{sets} sets");
            }
        });
    }
}

#[test]
fn a_deletion_that_did_not_see_the_value_is_not_acknowledged() {
    run(&TestStore::with_sets(1, 2).upgraded(), async |store, other| {
        interrupt_change(&store, &key("word/a"), "new".into()).await;
        take_offline(&store, &[0]);
        let before = other.values().get_for_update("word/a").await.unwrap();
        assert_eq!(before.bytes, None);
        take_offline(&store, &[]);
        assert_eq!(other.values().update(before, None).await, Err(Error::Conflict));
    });
}

#[test]
fn an_acknowledged_return_to_the_old_versioning_holds() {
    let acknowledged = Rc::new(Cell::new(0));
    // The first set comes back online during each step of the second change in turn.
    for outage_ms in 0..30 {
        let acknowledged = Rc::clone(&acknowledged);
        run(&TestStore::with_sets(1, 2).upgraded(), async move |store, other| {
            let buckets = other.buckets();
            let enable =
                || buckets.set_versioning("bucket", Versioning::Enabled, Default::default());
            buckets.create("bucket").await.unwrap();
            enable().await.unwrap();
            let (_, value) = store.registers().bucket_value("bucket").await.unwrap();
            let suspended = Value { versioning: Versioning::Suspended, ..value.unwrap() };
            interrupt_change(&store, &bucket_key("bucket"), suspended.encode()).await;

            take_offline(&store, &[0]);
            store.test_mailbox().latency.set(Duration::from_millis(1));
            let end_outage = async {
                store.runtime().sleep(Duration::from_micros(outage_ms * 1000 + 500)).await;
                take_offline(&store, &[]);
            };
            if join(enable(), end_outage).await.0.is_ok() {
                acknowledged.update(|count| count + 1);
                let versioning = buckets.get("bucket").await.unwrap().versioning;
                assert_eq!(versioning, Versioning::Enabled, "an outage of {outage_ms} ms");
            }
        });
    }
    assert!(acknowledged.get() > 0);
}

/// A slow writer that reaches only the other set would miss the lock and replace the version.
#[test]
fn a_null_version_is_not_protected_under_a_lock_that_only_one_set_has() {
    run(&TestStore::with_sets(1, 2).upgraded(), async |store, _| {
        let (buckets, objects) = (store.buckets(), store.objects());
        buckets.create("bucket").await.unwrap();
        let mut keys = (0..).map(|number| Bytes::from(format!("{number}")));
        let key =
            keys.find(|key| store.registers().place("bucket", key).set == SetIndex(0)).unwrap();
        let put = Put {
            bucket: "bucket".into(),
            key: key.clone(),
            size: 3,
            class: StorageClass::Standard,
            metadata: Vec::new(),
            tags: Vec::new(),
            condition: Condition::None,
        };
        objects.put(put, &mut BytesSource::new("old".into())).await.unwrap();
        buckets.set_versioning("bucket", Versioning::Enabled, Default::default()).await.unwrap();
        let (_, value) = store.registers().bucket_value("bucket").await.unwrap();
        let locked = Value { lock: Some(Lock::default()), ..value.unwrap() };
        interrupt_change(&store, &bucket_key("bucket"), locked.encode()).await;

        let hold = async || objects.set_legal_hold("bucket", &key, VersionName::Null, true).await;
        assert!(matches!(hold().await, Err(Error::Unavailable { .. })));
        take_offline(&store, &[]);
        hold().await.unwrap();
        take_offline(&store, &[0]);
        assert!(store.registers().read_bucket("bucket").await.unwrap().lock.is_some());
    });
}
