//! Tests a drive's guarantees to the purge.

use std::rc::Rc;

use basalt_engine::record::Kind;
use basalt_engine::request::{Refusal, Reply, Request, SetMap};
use basalt_engine::units::{Ballot, Epoch, OperationId, PayloadId, Slot};

use crate::support::{
    EPOCH, SimDrive, audit, digest, formatted_disk, key, map, orphans, put_ok, record, settle,
    with_drive,
};

const FIRST: Slot = Slot::first(0);

/// The key has a tombstone, which is settled but not durably so.
async fn spend(drive: &Rc<SimDrive>, name: &str) {
    let record = record(Kind::Tombstone, OperationId(9), Vec::new());
    drive
        .handle(Request::Learn { epoch: EPOCH, key: key(name), slot: FIRST, record, copy: None })
        .await;
    settle(drive, name, FIRST, 9).await;
}

async fn knows(drive: &Rc<SimDrive>, name: &str) -> bool {
    !digest(drive, &key(name)).await.slots.is_empty()
}

#[test]
fn a_key_reported_as_purgeable_is_durably_settled() {
    let disk = formatted_disk(1);
    with_drive(&disk, 1, |drive, _| async move {
        put_ok(&drive, "live", 1).await;
        spend(&drive, "spent").await;
        let reply = drive.handle(Request::Spent { epoch: EPOCH, after: None, limit: 9 }).await;
        let Reply::Scanned { entries, more: false } = reply else { panic!("{reply:?}") };
        assert_eq!(Vec::from_iter(entries.into_iter().map(|entry| entry.key)), [key("spent")]);
    });
    disk.power_cut();
    with_drive(&disk, 2, |drive, _| async move {
        assert!(digest(&drive, &key("spent")).await.slots[0].settled);
    });
}

#[test]
fn a_key_is_purged_only_if_unchanged_and_under_the_current_map() {
    let disk = formatted_disk(2);
    let names = ["live", "promised since", "spent"];
    with_drive(&disk, 1, move |drive, _| async move {
        put_ok(&drive, "live", 1).await;
        settle(&drive, "live", FIRST, 1).await;
        spend(&drive, "promised since").await;
        spend(&drive, "spent").await;
        let ballot = Ballot { round: 1, proposer: 1 };
        drive
            .handle(Request::Prepare {
                epoch: EPOCH,
                key: key("promised since"),
                slot: Slot::first(5),
                ballot,
                base: None,
            })
            .await;
        drive.checkpoint().await.expect("there is room");
        let purge = |epoch| {
            drive.handle(Request::Purge {
                epoch,
                keys: names.map(|name| (key(name), FIRST)).to_vec(),
            })
        };
        assert!(matches!(
            purge(Epoch(1)).await,
            Reply::Refused { refusal: Refusal::OldEpoch(_), .. }
        ));
        assert!(knows(&drive, "spent").await);
        assert!(matches!(purge(EPOCH).await, Reply::Done));
    });
    disk.power_cut();
    with_drive(&disk, 2, move |drive, _| async move {
        for name in names {
            assert_eq!(knows(&drive, name).await, name != "spent", "{name}");
        }
    });
    audit(&disk);
}

#[test]
fn a_drive_that_missed_generations_must_drop_its_keys_to_accept_the_map() {
    let disk = formatted_disk(3);
    let later = || SetMap { epoch: Epoch(9), generation: 5, ..map() };
    with_drive(&disk, 1, move |drive, _| async move {
        put_ok(&drive, "old", 1).await;
        assert!(matches!(
            drive.handle(Request::InstallMap { map: later() }).await,
            Reply::Failed(_)
        ));
        assert!(drive.fenced().is_some());
    });
    with_drive(&disk, 2, move |drive, _| async move {
        assert!(drive.map() == map() && knows(&drive, "old").await);
        let mut map = later();
        map.drives.iter_mut().for_each(|member| member.voting = member.drive != drive.id());
        drive.rejoin(map).await.expect("there is room");
    });
    disk.power_cut();
    with_drive(&disk, 3, |drive, _| async move {
        assert!(drive.map().generation == 5 && !knows(&drive, "old").await);
        assert_eq!(orphans(&drive).await, [PayloadId(1)]);
    });
    audit(&disk);
}
