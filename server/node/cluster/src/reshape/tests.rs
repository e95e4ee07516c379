use std::path::Path;

use basalt_config::topology::Topology;
use basalt_config::topology::reshape::LayoutChange;
use basalt_engine::request::SetMap;
use basalt_engine::superblock::SetCount;
use basalt_engine::units::{DeploymentId, DriveId, DriveIndex, Epoch, SetIndex};
use basalt_jobs::ReshapePhase::{self, Cancelled, Complete, Planned, Reverted, Reverting, Started};
use basalt_jobs::{Reshape, ReshapeSide};
use basalt_net::node::NodeIndex;

use super::choice::{Choice, CommandLine, choose};
use super::{copies, removal};
use crate::drives::{DATA_FILE, previous};
use crate::format::{Identity, LocationContents};

/// Node 1 leaves, and node 5 is new.
const OLD: &str = "http://n{1...4}/d{1...2}";
const NEW: &str = "http://n{2...5}/d{1...3}";

fn topology(argument: &str) -> Topology {
    Topology::parse(&[argument.to_owned()], None, Path::new("/"), 9000).unwrap()
}

fn plan(phase: ReshapePhase, revision: u32) -> Reshape {
    let change =
        LayoutChange::parse(topology(OLD).pool_drives(), 0, vec![NEW.into()], (None, 9000));
    let [old, new] =
        [0..1, 1..2].map(|sets| ReshapeSide { sets, drive_bytes: 1 << 30, original_bytes: 0 });
    Reshape { revision, id: 1, phase, deployment: "one".into(), old, new, change: change.unwrap() }
}

/// The choice of the node with this number on the command line; `None` if it refuses to start.
fn choice(
    phase: ReshapePhase,
    (argument, node): (&str, u16),
    has_new_drive: bool,
) -> Option<Choice> {
    let (plan, given) =
        (plan(phase, 1), CommandLine { topology: topology(argument), this: NodeIndex(node) });
    choose(&plan, &plan.change.layouts().unwrap(), &given, has_new_drive).ok()
}

#[test]
fn a_node_has_both_pools_whenever_the_new_one_may_hold_data() {
    use Choice::{Combined, Final, Given};
    let nodes = [(OLD, 0), (OLD, 1), (NEW, 0), (NEW, 3), ("http://n{1...4}/d{1...4}", 1)];
    let unfinished = [Some(Combined), Some(Combined), Some(Combined), Some(Combined), None];
    for (phase, expected) in [
        (Planned, [Some(Combined), Some(Given), Some(Combined), Some(Combined), None]),
        (Started, unfinished),
        (Reverting, unfinished),
        (Complete, [Given, Final, Given, Given, Given].map(Some)),
        (Reverted, [Given, Given, Final, Given, Given].map(Some)),
        (Cancelled, [Given, Given, Final, Given, Given].map(Some)),
    ] {
        assert_eq!(nodes.map(|node| choice(phase, node, false)), expected, "{phase:?}");
    }
    assert_eq!(choice(Planned, (OLD, 1), true), Some(Combined));
}

#[test]
fn a_damaged_copy_is_ignored_and_none_is_replaced_by_an_older_one() {
    let folders = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let paths = folders.each_ref().map(|folder| folder.path().to_owned());
    copies::write(&paths[0], &plan(Planned, 1)).unwrap();
    copies::write(&paths[1], &plan(Started, 2)).unwrap();
    copies::write(&paths[1], &plan(Planned, 1)).unwrap();
    std::fs::write(paths[2].join(crate::drives::RESHAPE_FILE), "{\"revision\": 3,").unwrap();
    assert_eq!(copies::read_all(&paths), [plan(Planned, 1), plan(Started, 2)]);
}

#[test]
fn a_drive_is_deleted_only_under_the_committed_plan_that_it_took_part_in() {
    let drive = |formed| Identity {
        drive: DriveId(1),
        deployment: DeploymentId(1),
        set: SetIndex(0),
        position: DriveIndex(0),
        sets: SetCount::new(1, formed),
        forming: false,
        is_confirmed: false,
        map: SetMap { epoch: Epoch(1), generation: 0, drives: Vec::new() },
    };
    let copy = plan(Complete, 3);
    let is_deleted = |formed| removal::doubt(&copy, Some(&copy), &drive(formed)).is_none();
    assert_eq!([1, 2, 3].map(is_deleted), [false, true, false]);
    for committed in [
        None,
        Some(plan(Started, 2)),
        Some(plan(Reverted, 4)),
        Some(Reshape { id: 4, ..copy.clone() }),
        Some(Reshape { deployment: "other".into(), ..copy.clone() }),
    ] {
        assert!(removal::doubt(&copy, committed.as_ref(), &drive(2)).is_some(), "{committed:?}");
    }
}

#[test]
fn a_data_file_without_a_superblock_is_blank_only_if_nothing_follows() {
    let folder = tempfile::tempdir().unwrap();
    let is_blank = |content: &[u8]| {
        std::fs::write(folder.path().join(DATA_FILE), content).unwrap();
        previous::look(folder.path()) == Some(LocationContents::Blank)
    };
    let mut content = vec![0; 4 << 20];
    assert!(is_blank(&[]) && is_blank(&content));
    content[3 << 20] = 1;
    assert!(!is_blank(&content));
    std::fs::write(folder.path().join("basalt.data.from-block-4096"), "objects").unwrap();
    assert!(!is_blank(&[]));
}
