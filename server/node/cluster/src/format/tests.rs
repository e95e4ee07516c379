//! Tests every bootstrap decision.

use super::*;

fn counter() -> impl FnMut() -> u128 {
    let mut next = 100;
    move || {
        next += 1;
        next
    }
}

fn map(epoch: u64) -> SetMap {
    let drives = (1..=4).map(|id| Member { drive: DriveId(id), voting: true }).collect();
    SetMap { epoch: Epoch(epoch), generation: 0, drives }
}

fn ours(position: u8, forming: bool) -> LocationContents {
    LocationContents::Ours(Identity {
        drive: DriveId(u128::from(position) + 1),
        deployment: DeploymentId(7),
        set: SetIndex(0),
        position: DriveIndex(position),
        sets: SetCount::new(1, 1),
        forming,
        is_confirmed: false,
        map: map(1),
    })
}

#[test]
fn blank_drives_are_formatted_as_a_new_deployment() {
    let plan = plan(&[vec![LocationContents::Blank; 4]], counter()).expect("founds");
    assert_eq!((plan.forms, plan.founded_sets), (Some(SetIndex(0)), 1));
    assert_eq!(plan.maps[0].epoch, Epoch(1));
    let ids: Vec<Step> = plan.maps[0].drives.iter().map(|m| Step::Found(m.drive)).collect();
    assert_eq!(plan.steps[0], ids);
}

#[test]
fn interrupted_formatting_is_restarted_or_finished() {
    let anew =
        [vec![ours(0, true), LocationContents::Blank, ours(2, true), LocationContents::Blank]];
    assert_eq!(plan(&anew, counter()).expect("founds").forms, Some(SetIndex(0)));
    let finished = [vec![ours(0, false), ours(1, true), ours(2, true), ours(3, true)]];
    let plan = plan(&finished, counter()).expect("resumes");
    assert_eq!(plan.forms, None);
    assert_eq!(plan.steps[0][1], Step::Open(DriveId(2)));
}

#[test]
fn a_first_start_needs_every_drive() {
    let found = [vec![
        LocationContents::Blank,
        LocationContents::Blank,
        LocationContents::Unusable("foreign".to_owned()),
        LocationContents::Blank,
    ]];
    let refused = plan(&found, counter());
    assert!(matches!(refused, Err(LayoutMismatch::NotAllBlank { position: DriveIndex(2), .. })));
}

#[test]
fn drives_in_each_others_places_are_refused_and_blank_ones_join() {
    let found = [vec![ours(1, false), ours(0, false), LocationContents::Blank, ours(3, false)]];
    let plan = plan(&found, counter()).expect("resumes");
    assert!(matches!(plan.steps[0][0], Step::Refuse(_)));
    assert!(matches!(plan.steps[0][1], Step::Refuse(_)));
    assert_eq!(plan.steps[0][2], Step::Join);
    assert_eq!(plan.steps[0][3], Step::Open(DriveId(4)));
}

#[test]
fn a_drive_that_the_newest_map_does_not_name_joins() {
    let LocationContents::Ours(mut newer) = ours(0, false) else { unreachable!() };
    newer.map = map(3);
    newer.map.drives[1].drive = DriveId(99);
    let found = [vec![
        LocationContents::Ours(newer.clone()),
        ours(1, false),
        ours(2, false),
        ours(3, false),
    ]];
    let plan = plan(&found, counter()).expect("resumes");
    let open = |id| Step::Open(DriveId(id));
    assert_eq!(plan.steps, [[open(1), Step::Join, open(3), open(4)]]);
    assert_eq!(plan.maps[0].epoch, Epoch(3));
    // A replaced drive does not know what was decided since.
    let found = vec![
        LocationContents::Ours(newer),
        ours(1, false),
        LocationContents::Unreached,
        LocationContents::Unreached,
    ];
    assert!(matches!(
        decided(found, 0),
        Decision::Wait(BootstrapWait::Identities { shown: 1, .. })
    ));
}

#[test]
fn a_replacement_drive_that_is_in_no_map_yet_joins_its_set() {
    let LocationContents::Ours(mut candidate) = ours(1, false) else { unreachable!() };
    candidate.drive = DriveId(77);
    let found =
        [vec![ours(0, false), LocationContents::Ours(candidate), ours(2, false), ours(3, false)]];
    let plan = plan(&found, counter()).expect("resumes");
    assert_eq!(plan.steps[0][1], Step::Join);
}

#[test]
fn two_deployments_and_other_set_sizes_are_refused() {
    let LocationContents::Ours(mut other) = ours(1, false) else { unreachable!() };
    other.deployment = DeploymentId(8);
    let mixed = [vec![
        ours(0, false),
        LocationContents::Ours(other),
        LocationContents::Blank,
        LocationContents::Blank,
    ]];
    assert!(matches!(plan(&mixed, counter()), Err(LayoutMismatch::SeveralDeployments { .. })));
    let short = [vec![ours(0, false), ours(1, false)]];
    assert!(matches!(plan(&short, counter()), Err(LayoutMismatch::OtherSetSize { .. })));
}

/// Each drive on a node of its own.
fn four_nodes() -> Vec<Vec<NodeIndex>> {
    vec![(0..4).map(NodeIndex).collect()]
}

fn decided(found: Vec<LocationContents>, here: u16) -> Decision {
    decide(&[found], &four_nodes(), NodeIndex(here), counter()).expect("no reason to refuse")
}

#[test]
fn a_first_start_waits_for_every_node() {
    let found = || {
        vec![
            LocationContents::Blank,
            LocationContents::Unreached,
            LocationContents::Blank,
            LocationContents::Unreached,
        ]
    };
    let nodes = vec![NodeIndex(1), NodeIndex(3)];
    let waiting =
        Decision::Wait(BootstrapWait::Nodes { occasion: FormatReason::FirstStart, nodes });
    assert_eq!(decided(found(), 0), waiting);
    assert_eq!(decided(found(), 2), waiting);
    let Decision::Wait(waiting) = waiting else { unreachable!() };
    let expected = "no formatted drives found; asking peers for the cluster's state (a first start needs every node); no answer yet from node 2, node 4";
    assert_eq!(waiting.to_string(), expected);
}

#[test]
fn the_first_node_formats_and_the_others_wait_for_it() {
    let forming = || {
        vec![
            ours(0, true),
            LocationContents::Blank,
            LocationContents::Blank,
            LocationContents::Blank,
        ]
    };
    let Decision::Form(plan) = decided(forming(), 0) else { panic!("it does not form") };
    assert_eq!(plan.forms, Some(SetIndex(0)));
    let waiting = BootstrapWait::Founder(FormatReason::FirstStart);
    assert_eq!(decided(forming(), 3), Decision::Wait(waiting));
}

#[test]
fn a_drive_of_another_node_that_cannot_be_used_is_waited_for() {
    let reason = "foreign".to_owned();
    let found = vec![
        LocationContents::Blank,
        LocationContents::Unusable(reason.clone()),
        LocationContents::Blank,
        LocationContents::Blank,
    ];
    let (set, position, node) = (SetIndex(0), DriveIndex(1), NodeIndex(1));
    let waiting =
        BootstrapWait::Drive { occasion: FormatReason::FirstStart, set, position, node, reason };
    assert_eq!(decided(found.clone(), 0), Decision::Wait(waiting));
    let refused = decide(&[found], &four_nodes(), NodeIndex(1), counter());
    assert!(matches!(refused, Err(LayoutMismatch::NotAllBlank { position: DriveIndex(1), .. })));
}

#[test]
fn an_unusable_drive_does_not_fail_a_start_that_may_not_be_the_first() {
    let unusable = LocationContents::Unusable("it does not answer".to_owned());
    let found = vec![
        unusable.clone(),
        LocationContents::Unreached,
        LocationContents::Unreached,
        LocationContents::Unreached,
    ];
    let waiting = BootstrapWait::Nodes {
        occasion: FormatReason::FirstStart,
        nodes: (1..4).map(NodeIndex).collect(),
    };
    assert_eq!(decided(found, 0), Decision::Wait(waiting));
    let later = vec![unusable, ours(1, false), ours(2, false), ours(3, false)];
    assert!(matches!(decided(later, 0), Decision::Start(_)));
}

#[test]
fn a_later_start_needs_the_identities_of_a_read_quorum() {
    let one = vec![
        ours(0, false),
        LocationContents::Unreached,
        LocationContents::Unreached,
        LocationContents::Unreached,
    ];
    let waiting = BootstrapWait::Identities {
        set: SetIndex(0),
        shown: 1,
        needed: 2,
        nodes: vec![NodeIndex(1), NodeIndex(2), NodeIndex(3)],
    };
    assert_eq!(decided(one, 0), Decision::Wait(waiting));
    // A drive on another node that is still forming counts as formatted too.
    let two = vec![
        LocationContents::Unreached,
        ours(1, false),
        ours(2, true),
        LocationContents::Unreached,
    ];
    let Decision::Start(plan) = decided(two, 2) else { panic!("two suffice") };
    let steps = [Step::Leave, Step::Open(DriveId(2)), Step::Open(DriveId(3)), Step::Leave].to_vec();
    assert_eq!(plan.steps, [steps]);
}

#[test]
fn a_drive_in_the_wrong_position_proves_nothing() {
    let moved = vec![
        ours(0, false),
        ours(3, false),
        LocationContents::Unreached,
        LocationContents::Unreached,
    ];
    assert!(matches!(
        decided(moved, 0),
        Decision::Wait(BootstrapWait::Identities { shown: 1, .. })
    ));
    let LocationContents::Ours(mut candidate) = ours(1, false) else { unreachable!() };
    candidate.drive = DriveId(77);
    let candidate = LocationContents::Ours(candidate);
    let joining =
        vec![ours(0, false), candidate, LocationContents::Unreached, LocationContents::Unreached];
    assert!(matches!(
        decided(joining, 0),
        Decision::Wait(BootstrapWait::Identities { shown: 1, .. })
    ));
}

#[test]
fn a_start_does_not_wait_for_drives_that_their_nodes_report_as_unusable() {
    let gone = || LocationContents::Unusable("not there".to_owned());
    let found = vec![ours(0, false), gone(), gone(), gone()];
    assert!(matches!(decided(found, 0), Decision::Start(_)));
}

#[test]
fn blank_drives_join_the_set_if_one_formatted_drive_is_known() {
    let found = vec![
        LocationContents::Blank,
        LocationContents::Blank,
        LocationContents::Blank,
        ours(3, false),
    ];
    let Decision::Start(plan) = decided(found, 0) else { panic!("every node has answered") };
    assert_eq!(plan.steps[0][..2], [Step::Join, Step::Join]);
}

#[test]
fn a_drive_of_another_deployment_is_refused_and_the_node_starts() {
    let LocationContents::Ours(mut stray) = ours(1, false) else { unreachable!() };
    stray.deployment = DeploymentId(8);
    let found = vec![ours(0, false), LocationContents::Ours(stray), ours(2, false), ours(3, false)];
    let Decision::Start(plan) = decided(found, 1) else { panic!("three suffice") };
    assert_eq!(plan.deployment, DeploymentId(7));
    let expected = format!("deployment {}", DeploymentId(8));
    assert!(matches!(&plan.steps[0][1], Step::Refuse(reason) if reason.contains(&expected)));
}

mod command_line;
mod missing_sets;
mod pools;
mod rounds;

#[test]
fn a_node_waits_if_only_a_pool_that_was_added_after_a_removal_has_reported() {
    let added = |position| match ours(position, false) {
        LocationContents::Ours(drive) => LocationContents::Ours(Identity {
            set: SetIndex(2),
            sets: SetCount::new(1, 3),
            ..drive
        }),
        other => other,
    };
    let found = [Vec::new(), vec![LocationContents::Unreached; 4], (0..4).map(added).collect()];
    let nodes = [Vec::new(), vec![NodeIndex(0); 4], vec![NodeIndex(1); 4]];
    let wait = decide(&found, &nodes, NodeIndex(0), counter()).expect("the layout fits");
    assert!(matches!(wait, Decision::Wait(BootstrapWait::Identities { set: SetIndex(1), .. })));
    let now = basalt_engine::seam::Moment(0);
    assert_eq!(grace::GracePeriod::default().apply(wait.clone(), &found, now), wait);
}
