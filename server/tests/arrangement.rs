//! Tests the assignment of a node's paths to drive positions, for every combination of path
//! contents.

use basalt_cluster::format::arrangement::{Move, moves};
use basalt_cluster::format::{Identity, LocationContents};
use basalt_engine::request::{Member, SetMap};
use basalt_engine::superblock::SetCount;
use basalt_engine::units::{DeploymentId, DriveId, DriveIndex, Epoch, SetIndex};

/// The drive that was formatted for position `number`, of two sets of two.
fn identity(number: u8) -> Identity {
    let first = number / 2 * 2;
    let members = (first..first + 2).map(|id| Member { drive: DriveId(id.into()), voting: true });
    Identity {
        drive: DriveId(number.into()),
        deployment: DeploymentId(1),
        set: SetIndex((number / 2).into()),
        position: DriveIndex(number % 2),
        sets: SetCount::new(2, 2),
        forming: false,
        is_confirmed: false,
        map: SetMap { epoch: Epoch(1), generation: 0, drives: members.collect() },
    }
}

fn drive(number: u8) -> LocationContents {
    LocationContents::Ours(identity(number))
}

/// For each position, the number of the path that serves it.
fn paths(found: &[LocationContents]) -> Vec<usize> {
    let number =
        |(set, position): (SetIndex, DriveIndex)| usize::from(set.0) * 2 + usize::from(position.0);
    let sets: Vec<Vec<LocationContents>> =
        found.chunks(2).map(<[LocationContents]>::to_vec).collect();
    let mut paths: Vec<usize> = (0..found.len()).collect();
    for Move { from, to, .. } in moves(&sets) {
        paths[number(to)] = number(from);
    }
    paths
}

#[test]
fn every_drive_of_the_node_gets_its_position_and_every_position_one_path() {
    let others = [
        LocationContents::Blank,
        LocationContents::Unusable("gone".to_owned()),
        LocationContents::Unreached,
    ];
    let kinds: Vec<LocationContents> = (0..4).map(drive).chain(others).collect();
    for case in 0..7usize.pow(4) {
        let found: Vec<LocationContents> =
            (0..4).map(|at| kinds[case / 7usize.pow(at) % 7].clone()).collect();
        let paths = paths(&found);
        assert!((0..4).all(|path| paths.contains(&path)), "{paths:?} of {found:?}");
        for (slot, path) in paths.into_iter().enumerate() {
            let own = drive(slot as u8);
            if found[slot] == LocationContents::Unreached || found[slot] == own {
                assert_eq!(path, slot, "{found:?}");
            } else if found.contains(&own) {
                assert_eq!(found[path], own, "{found:?}");
            }
        }
    }
}

#[test]
fn a_replacement_wins_over_the_drive_that_it_replaced() {
    let mut new = Identity { drive: DriveId(9), ..identity(0) };
    (new.map.epoch, new.map.drives[0].drive) = (Epoch(2), DriveId(9));
    assert_eq!(paths(&[drive(0), drive(1), LocationContents::Ours(new), drive(3)]), [2, 1, 0, 3]);
}

#[test]
fn a_drive_of_another_deployment_claims_no_position() {
    let foreign = |number| {
        LocationContents::Ours(Identity { deployment: DeploymentId(2), ..identity(number) })
    };
    assert_eq!(paths(&[LocationContents::Blank, foreign(0), drive(2), drive(3)]), [0, 1, 2, 3]);
    assert_eq!(paths(&[foreign(0), drive(0), drive(2), drive(3)]), [1, 0, 2, 3]);
}

#[test]
fn paths_are_not_reordered_if_the_command_line_describes_other_sets() {
    let blank = || LocationContents::Blank;
    let new_pool_first = [blank(), blank(), drive(2), drive(3), drive(0), drive(1)];
    assert_eq!(paths(&new_pool_first), [0, 1, 2, 3, 4, 5]);
    assert_eq!(moves(&[vec![drive(1), drive(0), drive(2), drive(3)]]), []);
}
