//! Rebuild jobs that another node sends.

use basalt_engine::record::Layout;
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{Incarnation, Key, Keyspace, OperationId, PayloadId};
use basalt_net::wire::message::call::RebuildJob;

use crate::testing::TestStore;

#[test]
fn a_job_for_an_unknown_set_or_drive_does_nothing() {
    let world = TestStore::new(1, 1_700_000_000_000);
    let payload_io = world.store.payload_io();
    world.simulation.block_on(&world.runtime, async move {
        for (set, first_drive) in [(900, 0), (0, 15)] {
            let mut order = std::array::from_fn(|at| at as u8);
            order[0] = first_drive;
            let layout = Layout {
                payload: PayloadId(1),
                bytes: 1 << 20,
                codec: 1,
                data_shards: 2,
                parity_shards: 2,
                unit_bytes: 4096,
                original_bytes: 0,
                set,
                part: 0,
                order,
            };
            let key = Key::new(Keyspace::Objects, Incarnation(1), b"key");
            let (operation, drives) = (OperationId(1), DriveSet::all(16));
            let job = RebuildJob { key, operation, layout, drives };
            assert_eq!(payload_io.run_rebuild(job).await, DriveSet::EMPTY);
        }
    });
}
