//! A core whose set map is still a placeholder.

use basalt_engine::request::Request;
use basalt_engine::units::{DriveId, DriveIndex, Incarnation, SetIndex};

use crate::testing::{TestStore, WALL_START_MS};

#[test]
fn a_placeholder_map_is_not_installed_and_gives_no_drive_a_vote() {
    let test = TestStore::new(1, WALL_START_MS);
    let (store, late, set) = (test.store.for_records(), test.core_without_maps(), SetIndex(0));
    test.simulation.block_on(&test.runtime, async move {
        let map = store.membership().join(set, DriveIndex(0), DriveId(1)).await.unwrap();
        store.sets().install(set, &map).await.unwrap();

        let sets = late.sets();
        assert!(sets.install(set, &sets.map(set)).await.is_err());
        let close = Request::CloseBucket { incarnation: Incarnation(1) };
        let learner_and_voter = vec![DriveIndex(0), DriveIndex(1)];
        assert!(sets.on_quorum(set, learner_and_voter, &close).await.is_err());
        assert_eq!(sets.map(set), map);
    });
}
