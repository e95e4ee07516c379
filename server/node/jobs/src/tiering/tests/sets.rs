//! Tier references on several erasure sets: their cost, and that they outlive a set.

use basalt_engine::sim::scaled;
use basalt_sets::register::write::Write;

use super::*;
use crate::tiering::reference::TierReference;
use crate::tiering::set_reference::{SetReference, prefix_of};

fn on_sets(sets: u8, story: impl AsyncFnOnce(Tested) + 'static) {
    run_in(&TestStore::with_small_sets(sets, BlockCount(1 << 16)).upgraded(), story);
}

impl Tested {
    async fn put_on_tier(&self) {
        self.put(&bytes(100), 0).await;
        self.leave(&self.head(None).await).await.unwrap();
    }

    fn home(&self) -> SetIndex {
        self.store.registers().place(BUCKET, &KEY).set
    }

    /// The copies of references on all sets, spare ones last.
    async fn copies(&self) -> Vec<(SetIndex, SetReference)> {
        let mut copies = Vec::new();
        for set in self.store.sets().indexes() {
            let mut range = range::Range::all(set, prefix_of(TIER));
            while let Some((_, record)) = range.next(&self.store.registers()).await.unwrap() {
                copies.push((set, SetReference::decode(&record).unwrap()));
            }
        }
        copies.sort_by_key(|(_, copy)| copy.is_spare);
        copies
    }

    async fn erase(&self, set: SetIndex, copy: &SetReference) {
        let registers = self.store.registers();
        let before = registers.read_key(set, &copy.key()).await.unwrap();
        let delete = Write::tombstone(copy.key(), registers.tombstone(), Condition::None, &before);
        registers.write_key(set, delete).await.unwrap();
    }

    /// Does what the owners of the sets and of the deployment do.
    async fn sweep_in_shares(&self) -> Option<TierUsage> {
        let tiering = self.store.tiering();
        for set in self.store.sets().indexes() {
            let mut sweep =
                Sweep::of_share(&tiering, TIER, tiering.sweep_share(Some(set)).unwrap());
            while !sweep.step().await.unwrap() {}
        }
        Box::pin(tiering.add_up_shares(&[TIER.to_owned()])).await.unwrap();
        tiering.tier_usage().await.unwrap().remove(TIER)
    }

    async fn needs_tier(&self) -> bool {
        Box::pin(self.store.tiering().needs_tier(TIER)).await.unwrap()
    }
}

#[test]
fn a_transition_costs_the_same_on_many_sets() {
    let requests = |sets| {
        let count = Rc::new(Cell::new(0));
        let counted = Rc::clone(&count);
        on_sets(sets, async move |tested| {
            // The first transition to a tier also writes its marker.
            tested.put_on_tier().await;
            tested.put(&bytes(100), 0).await;
            let (info, requests) = (tested.head(None).await, &tested.store.test_mailbox().requests);
            requests.take();
            tested.leave(&info).await.unwrap();
            counted.set(requests.take().values().sum::<usize>());
        });
        count.get()
    };
    let (few, many) = (requests(5), requests(scaled(48).max(12) as u8));
    assert!(many <= few + few / 5, "{few} requests on five sets, {many} on many");
}

#[test]
fn a_version_counts_once_and_its_chunks_and_references_go_with_it() {
    on_sets(4, async |tested| {
        tested.put_on_tier().await;
        let copies = tested.copies().await;
        assert!(copies.len() == 2 && copies[0].0 == tested.home() && copies[1].0 != tested.home());
        let usage = TierUsage { bytes: 100, versions: 1, objects: 1 };
        assert_eq!(tested.sweep_in_shares().await, Some(usage));
        assert!(tested.needs_tier().await);

        tested.delete(None).await;
        assert_eq!(tested.sweep_in_shares().await, None);
        assert_eq!((tested.tier_chunks(), tested.copies().await.len()), (0, 0));
        assert!(!tested.needs_tier().await);
    });
}

#[test]
fn either_copy_of_a_reference_keeps_the_tier_and_later_frees_it() {
    for lost in 0..2 {
        on_sets(3, async move |tested| {
            tested.put_on_tier().await;
            let (set, copy) = &tested.copies().await[lost];
            tested.erase(*set, copy).await;
            assert!(tested.needs_tier().await);
            tested.delete(None).await;
            tested.sweep_in_shares().await;
            assert_eq!(tested.tier_chunks(), 0);
        });
    }
}

#[test]
fn an_attempt_reuses_the_chunks_of_an_earlier_one_only_if_it_finds_its_reference() {
    for is_found in [true, false] {
        on_sets(3, async move |tested| {
            let body = bytes(400_000);
            tested.put(&body, 0).await;
            let info = tested.head(None).await;
            tested.tier.trips_left.set(2);
            tested.leave(&info).await.unwrap_err();
            tested.tier.trips_left.set(usize::MAX);
            if !is_found {
                // As if the key had moved to another set.
                tested.erase(tested.home(), &tested.copies().await[0].1).await;
            }
            tested.leave(&info).await.unwrap();
            assert_eq!(tested.tier_chunks(), if is_found { 4 } else { 6 });
            tested.sweep_in_shares().await;
            assert_eq!(tested.tier_chunks(), 4);
            assert!(tested.read(None, 0, body.len()).await.unwrap() == body);
        });
    }
}

#[test]
fn the_spare_copy_goes_to_a_set_that_is_online() {
    on_sets(3, async |tested| {
        tested.put_on_tier().await;
        let offline = (tested.home().0 + 1) % 3;
        switch_off(&tested.store, offline);
        for _ in 0..8 {
            tested.put_on_tier().await;
        }
        tested.store.test_mailbox().off.take();
        assert_eq!(tested.copies().await.len(), 2 * 9);
    });
}

#[test]
fn references_outlive_the_pools_of_both_copies() {
    run_in(&TestStore::with_pools(1, 3, LENGTH), async |tested| {
        tested.put_on_tier().await;
        for (set, _) in tested.copies().await {
            Box::pin(decommission(&tested.store, set.0)).await;
            switch_off(&tested.store, set.0);
            assert!(tested.needs_tier().await);
        }
        tested.sweep().await;
        assert_eq!(tested.store.tiering().tier_usage().await.unwrap()[TIER].versions, 1);
        tested.delete(None).await;
        assert!(!tested.needs_tier().await);
        assert_eq!(tested.tier_chunks(), 0);
    });
}

#[test]
fn the_sweep_moves_references_after_their_version() {
    for seed in 0..8 {
        run_in(&TestStore::with_pools(seed, 4, LENGTH), async |tested| {
            tested.put_on_tier().await;
            for _ in 0..2 {
                let home = tested.home().0;
                Box::pin(decommission(&tested.store, home)).await;
                switch_off(&tested.store, home);
                tested.sweep_in_shares().await;
                let copies = tested.copies().await;
                assert!(copies.len() >= 2);
                assert!(copies.iter().all(|(set, copy)| (*set != tested.home()) == copy.is_spare));
                assert_eq!(tested.sweep_in_shares().await.map(|usage| usage.versions), Some(1));
            }
        });
    }
}

#[test]
fn attempts_leave_no_spare_while_the_versions_set_takes_no_writes() {
    on_sets(3, async |tested| {
        tested.put_on_tier().await;
        tested.put(&bytes(100), 0).await;
        let info = tested.head(None).await;
        let drives = (0..2).map(|drive| DriveIndex(tested.home().0 as u8 * 4 + drive));
        tested.store.test_mailbox().off.replace(drives.collect());
        tested.leave(&info).await.unwrap_err();
        tested.store.test_mailbox().off.take();
        assert_eq!(tested.copies().await.iter().filter(|(_, copy)| copy.is_spare).count(), 1);
    });
}

#[test]
fn release_0_2_0_finds_a_reference_that_it_cannot_decode_and_no_task_that_is_due() {
    on_sets(2, async |tested| {
        tested.put_on_tier().await;
        let records = tested.store.values().list("tiered/COLD/").await.unwrap();
        assert!(records.len() == 1 && TierReference::decode(records[0].1.clone()).is_none());
        for (_, copy) in tested.copies().await {
            assert!(basalt_sets::format::set_keys::is_task(&copy.key()));
            assert_eq!(crate::tiering::restore::task::due_ms(&copy.key()), Some(u64::MAX));
        }
    });
}

#[test]
fn a_chunk_that_arrives_after_the_sweep_is_removed_once_the_quorum_is_back() {
    for sets in [1, 2] {
        on_sets(sets, async move |tested| {
            let store = &tested.store;
            tested.put(&bytes(100), 0).await;
            let (operation, tier) = (tested.head(None).await.operation, TIER.to_owned());
            let due = DueTransition { key: KEY.clone(), name: VersionName::Null, operation, tier };
            let bucket = store.buckets().get(BUCKET).await.unwrap();
            let overtake = async || {
                let sent = tested.tier.tier_chunks.borrow().clone();
                tested.delete(None).await;
                tested.sweep().await;
                assert!(tested.tier_chunks() == 0 && !tested.needs_tier().await);
                // A repeated request arrives, from a node that has no quorum.
                tested.tier.tier_chunks.replace(sent);
                (0..sets).for_each(|set| switch_off(store, set.into()));
                Err(Error::Busy)
            };
            Box::pin(store.tiering().transition(&bucket, &due, overtake)).await.unwrap_err();
            store.runtime().sleep(Duration::from_secs(60)).await;
            store.test_mailbox().off.take();
            store.runtime().sleep(Duration::from_secs(60)).await;
            tested.sweep().await;
            assert_eq!(tested.tier_chunks(), 0);
        });
    }
}
