//! Requests that wait for a feature level.

use std::time::Duration;

use basalt_engine::level::FeatureLevel;
use basalt_engine::seam::{Clock, Spawn};
use basalt_engine::units::{DriveIndex, SetIndex};
use basalt_sets::sets::upgrade::{PAUSES, WAIT_MAX};

use crate::testing::{TestStore, WALL_START_MS};
use crate::{Error, Feature, Result, Training};

const SET: SetIndex = SetIndex(0);

/// What a core is answered that asks at once, when another gives the set its generation `after` so long.
fn asked_before(after: Duration) -> Result<()> {
    let test = TestStore::new(1, WALL_START_MS);
    let (owner, asking) = (test.store.clone(), test.other_core());
    test.runtime.spawn(async move {
        owner.runtime().sleep(after).await;
        owner.membership().begin_generations(SET).await.expect("all drives answer");
    });
    let ask = async move { asking.sets().require_on(SET, Feature::ENCRYPTION).await };
    test.simulation.block_on(&test.runtime, ask)
}

#[test]
fn the_support_of_all_nodes_skips_no_level() {
    let test = TestStore::new(1, WALL_START_MS);
    test.store.sets().learn_supported_level(FeatureLevel::NEWEST);
    assert_eq!(test.store.sets().level(), FeatureLevel::Initial);
    let test = test.upgraded();
    assert_eq!(test.store.sets().level(), FeatureLevel::NEWEST);
    assert_eq!(test.other_core().sets().level(), FeatureLevel::Generations);
}

#[test]
fn training_data_needs_a_level_that_excludes_release_0_4() {
    let test = TestStore::new(1, WALL_START_MS).upgraded();
    let store = test.other_core();
    store.sets().learn_stored_level(FeatureLevel::KeyReplacement);
    test.simulation.block_on(&test.runtime, async move {
        let (buckets, mark) = (store.buckets(), Some(Training::default()));
        buckets.create("samples").await.unwrap();
        let refused = buckets.set_training("samples", mark).await;
        assert!(matches!(refused, Err(Error::NotUpgraded { .. })), "{refused:?}");
        store.sets().learn_supported_level(FeatureLevel::TrainingData);
        assert_eq!(buckets.set_training("samples", mark).await, Ok(()));
    });
}

#[test]
fn a_generation_that_is_about_to_begin_is_waited_for() {
    asked_before(Duration::ZERO).unwrap();
    asked_before(WAIT_MAX - PAUSES.max).unwrap();
    assert!(matches!(asked_before(WAIT_MAX * 2), Err(Error::NotUpgraded { .. })));
}

#[test]
fn an_upgrade_that_takes_longer_is_waited_for_once() {
    let test = TestStore::new(1, WALL_START_MS);
    let store = test.store.clone();
    test.simulation.block_on(&test.runtime, async move {
        assert!(!store.sets().await_generation(SET).await);
        let began = store.runtime().now();
        assert!(!store.sets().await_generation(SET).await);
        assert!(store.runtime().now().since(began) < PAUSES.first / 2);
    });
}

#[test]
fn a_core_that_never_used_a_set_learns_of_its_generation_from_any_drive() {
    let test = TestStore::new(1, WALL_START_MS);
    let idle = test.other_core();
    let test = test.upgraded();
    test.mailbox.off.borrow_mut().extend([0, 1, 3].map(DriveIndex));
    assert_eq!(idle.sets().generation(SET), 0);
    assert!(
        test.simulation
            .block_on(&test.runtime, async move { idle.sets().has_generation(SET).await })
    );
}
