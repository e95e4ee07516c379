//! Watermarks keep outdated drives from deleting data.

use basalt_engine::request::Reply;
use basalt_engine::units::{DriveIndex, SetIndex};
use basalt_sets::watermark::Watermark;

use crate::testing::{TestStore, WALL_START_MS};

/// Whether background work may delete when each drive has these values of drive 0's watermark, or is offline.
fn may_delete(values: [Option<u32>; 4]) -> bool {
    let world = TestStore::new(1, WALL_START_MS);
    let (store, mailbox) = (world.store.clone(), world.mailbox.clone());
    world.simulation.block_on(&world.runtime, async move {
        let (set, position) = (SetIndex(0), DriveIndex(0));
        for (at, (drive, value)) in (0..).zip(mailbox.drives.iter().zip(values)) {
            let Some(value) = value else {
                mailbox.off.borrow_mut().push(DriveIndex(at));
                continue;
            };
            let stored =
                drive.handle(Watermark { set, position, value }.request(drive.map().epoch));
            assert!(matches!(stored.await, Reply::Accepted { .. }));
        }
        store.sets().require_current(set).await.is_ok()
    })
}

#[test]
fn nothing_is_deleted_based_on_drives_that_may_be_out_of_date() {
    assert!(may_delete([Some(5); 4]));
    assert!(may_delete([Some(5), Some(4), Some(5), None]), "a copy may lag");
    assert!(!may_delete([Some(3), Some(3), Some(5), Some(3)]), "one drive knows better");
    assert!(!may_delete([Some(3), Some(3), None, None]), "the offline half may know better");
}
