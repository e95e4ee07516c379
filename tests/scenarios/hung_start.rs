//! A node starts although one of its drives hangs while it is opened.

use std::time::Duration;

use basalt_engine::sim::Latency;
use basalt_engine::units::{DriveIndex, SetIndex};
use basalt_world::processes;
use basalt_world::scripted::{Setting, tell};

const SECOND: Duration = Duration::from_secs(1);
const BYTES: usize = 70_000;

#[test]
fn a_drive_that_hangs_while_it_is_opened_joins_later() {
    tell(1, Setting::default(), async |cluster| {
        cluster.put("before", BYTES).await.unwrap();
        let (machine, shared) = (&cluster.machine, &cluster.shared);
        processes::kill(machine, shared, 0, false);
        // It stalls after its superblock was examined, and before it is open.
        let disk = machine.places[0][3].disk().unwrap();
        disk.set_latency(Latency { read: SECOND..2 * SECOND, ..Latency::default() });
        processes::launch(machine, shared, &cluster.world, 0);
        cluster.pass(4 * SECOND).await;
        disk.stall();
        processes::all_serve(shared, &cluster.world, 120 * SECOND).await;
        assert!(shared.hosts()[&(SetIndex(0), DriveIndex(3))].1.drive().is_none());
        cluster.put("during", BYTES).await.unwrap();

        disk.set_latency(Latency::default());
        disk.release();
        cluster.pass(60 * SECOND).await;
        machine.places[0][..2].iter().for_each(|drive| drive.unplug());
        for key in ["before", "during"] {
            cluster.read(key, 1, BYTES).await.unwrap();
        }
    });
}
