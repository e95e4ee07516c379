//! Tests starts after a pool was removed or drives changed nodes. Each pool is a set on four own nodes.

use basalt_engine::seam::Moment;
use basalt_net::wire::message::ServedPosition;

use super::pools::drive;
use super::*;
use crate::format::command_line::{Planner, Reports};
use crate::format::grace::GRACE_PERIOD;

/// A set of three, whose drives know that the set `removed` is gone.
fn set(number: u16, removed: u16) -> Vec<LocationContents> {
    let sets = SetCount {
        last_pool: 0,
        removed: RemovedPools::default().with(removed..removed + 1).unwrap(),
        ..SetCount::new(3, 3)
    };
    (0..4)
        .map(|at| LocationContents::Ours(Identity { sets, ..drive(number, at, (3, 3)) }))
        .collect()
}

/// The plan after the grace period; `None` if the node still waits.
fn planned(
    found: &[Vec<LocationContents>],
    served: Option<Vec<ServedPosition>>,
) -> Result<Option<Plan>, LayoutMismatch> {
    let nodes: Vec<Vec<_>> = (0..found.len() as u16)
        .map(|set| (4 * set..4 * set + 4).map(NodeIndex).collect())
        .collect();
    let (reports, mut planner) =
        (Reports { found, nodes: &nodes, pool_sets: &[1; 4], served }, Planner::default());
    planner.decide(&reports, NodeIndex(0), Moment(0), counter())?;
    Ok(match planner.decide(&reports, NodeIndex(0), Moment(0).plus(GRACE_PERIOD), counter())? {
        Decision::Start(plan) | Decision::Form(plan) => Some(plan),
        Decision::Wait(_) => None,
    })
}

#[test]
fn a_removed_pool_may_be_listed_switched_off_left_out_or_replaced() {
    let (blank, silent) = (vec![LocationContents::Blank; 4], vec![LocationContents::Unreached; 4]);
    for removed in 0..3 {
        let outcome = |found: &[_]| {
            planned(found, Some(Vec::new()))
                .map(|plan| plan.map(|plan| (Vec::from_iter(plan.paths.unlisted()), plan.forms)))
        };
        let mut found: Vec<_> = (0..3).map(|number| set(number, removed)).collect();
        assert_eq!(outcome(&found), Ok(Some((vec![], None))));
        found[usize::from(removed)].clone_from(&silent);
        assert_eq!(outcome(&found), Ok(Some((vec![], None))));
        found[usize::from(removed)].fill(LocationContents::Unusable("gone".to_owned()));
        assert_eq!(outcome(&found), Ok(Some((vec![], None))));
        found.remove(removed.into());
        assert_eq!(outcome(&found), Ok(Some((vec![SetIndex(removed)], None))));
        assert!(matches!(
            outcome(&found[..1]),
            Err(LayoutMismatch::FewerSets { formed: 2, given: 1 })
        ));
        found.push(blank.clone());
        assert_eq!(outcome(&found), Ok(Some((vec![SetIndex(removed)], Some(SetIndex(3))))));
        found[2][1] = LocationContents::Unreached;
        assert_eq!(outcome(&found), Ok(None));
    }
}

#[test]
fn a_drive_serves_its_position_from_another_node_unless_a_running_node_does() {
    let mut found = [set(1, 0), set(2, 0)];
    found[0].rotate_left(1);
    found[0][1] = LocationContents::Blank;
    let paths = |served| {
        let plan = planned(&found, served).unwrap().unwrap();
        [0, 1, 2, 3].map(|at| plan.paths.path_of((SetIndex(1), DriveIndex(at))).1.0)
    };
    assert_eq!(paths(Some(Vec::new())), [3, 0, 1, 2]);
    assert_eq!(paths(None), [0, 1, 2, 3]);
    let running = ServedPosition {
        listed: (SetIndex(0), DriveIndex(1)),
        served: (SetIndex(1), DriveIndex(1)),
    };
    assert_eq!(paths(Some(vec![running])), [3, 1, 0, 2]);
}
