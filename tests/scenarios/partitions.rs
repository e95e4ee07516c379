//! Background work continues while some nodes cannot reach each other.

use std::time::Duration;

use basalt_config::pacing::UploadExpiry;
use basalt_store::{Error, NewUpload};
use basalt_tests::world::node::Machine;
use basalt_tests::world::processes;
use basalt_tests::world::scripted::{BUCKET, Setting, tell};
use bytes::Bytes;

const MINUTE: Duration = Duration::from_secs(60);

#[test]
fn uploads_expire_while_the_first_node_reaches_only_the_second() {
    for frames in [false, true] {
        tell(1, Setting { nodes: 4, frames, ..Setting::default() }, async |cluster| {
            let upload_expiry = Some(UploadExpiry { age: MINUTE, interval: MINUTE });
            let machine = Machine { upload_expiry, ..cluster.machine.clone() };
            (0..4).for_each(|node| processes::kill(&machine, &cluster.shared, node, false));
            cluster.start(&machine).await;
            cluster.pass(MINUTE).await;

            let (uploads, key) =
                (cluster.shared.serving()[1].stores[0].uploads(), Bytes::from("key"));
            let id = uploads.create(BUCKET, &key, NewUpload::default()).await.unwrap();
            for other in [2, 3] {
                machine.wires.fleet.network.block((0, other), true);
            }
            cluster.pass(4 * MINUTE).await;
            assert_eq!(uploads.abort(BUCKET, &key, &id).await, Err(Error::NoSuchUpload));
        });
    }
}
