//! Tests bootstrap with an added or missing pool. Every set has four drives.

use super::*;

const OURS: DeploymentId = DeploymentId(7);

/// The set counts that drives record: (founded, formed).
type Known = (u16, u16);

pub(super) fn drive(set: u16, position: u8, (founded, formed): Known) -> Identity {
    let id = |position: u8| DriveId(u128::from(set) * 16 + u128::from(position) + 1);
    let drives = (0..4).map(|at| Member { drive: id(at), voting: true }).collect();
    Identity {
        drive: id(position),
        deployment: OURS,
        set: SetIndex(set),
        position: DriveIndex(position),
        sets: SetCount::new(founded, formed),
        forming: false,
        is_confirmed: false,
        map: SetMap { epoch: Epoch(1), generation: 0, drives },
    }
}

fn formed(set: u16, known: Known) -> Vec<LocationContents> {
    (0..4).map(|position| LocationContents::Ours(drive(set, position, known))).collect()
}

fn forming(set: u16, known: Known) -> Vec<LocationContents> {
    (0..4)
        .map(|position| {
            LocationContents::Ours(Identity { forming: true, ..drive(set, position, known) })
        })
        .collect()
}

fn blank() -> Vec<LocationContents> {
    vec![LocationContents::Blank; 4]
}

fn gone() -> Vec<LocationContents> {
    vec![LocationContents::Unusable("not there".to_owned()); 4]
}

fn planned(found: &[Vec<LocationContents>]) -> Plan {
    plan(found, counter()).expect("no reason to refuse")
}

fn refused(found: &[Vec<LocationContents>]) -> LayoutMismatch {
    plan(found, counter()).expect_err("it has to be refused")
}

/// Whether the steps refuse all these drives.
fn are_refused(steps: &[Step]) -> bool {
    steps.iter().all(|step| matches!(step, Step::Refuse(_)))
}

#[test]
fn blank_drives_after_the_formatted_sets_become_new_sets() {
    let plan = planned(&[formed(0, (1, 1)), blank(), blank()]);
    assert_eq!((plan.deployment, plan.forms), (OURS, Some(SetIndex(1))));
    assert_eq!(plan.set_count(), SetCount::with_new_sets(1, 3, &plan.maps));
    assert!(plan.steps[0].iter().all(|step| matches!(step, Step::Open(_))));
    for set in [1, 2] {
        let members = plan.maps[set].drives.iter().map(|member| Step::Found(member.drive));
        assert_eq!(plan.steps[set], members.collect::<Vec<_>>());
        assert_eq!(plan.maps[set].epoch, Epoch(1));
    }
    // And once more, behind a set that was added.
    let plan = planned(&[formed(0, (1, 2)), formed(1, (1, 2)), blank()]);
    assert_eq!((plan.forms, plan.founded_sets), (Some(SetIndex(2)), 1));
}

#[test]
fn interrupted_formatting_of_a_pool_is_restarted_or_finished() {
    let mut leftovers = forming(1, (1, 3));
    leftovers[2] = LocationContents::Blank;
    let anew = planned(&[formed(0, (1, 1)), leftovers, blank()]);
    assert_eq!(anew.forms, Some(SetIndex(1)));
    assert!(anew.steps[1].iter().all(|step| matches!(step, Step::Found(_))));

    // One drive that is marked proves that all were formatted, of both sets.
    let mut marked = forming(1, (1, 3));
    marked[2] = LocationContents::Ours(drive(1, 2, (1, 3)));
    let finished = planned(&[formed(0, (1, 1)), marked, forming(2, (1, 3))]);
    assert_eq!((finished.forms, finished.founded_sets), (None, 1));
    assert!(finished.steps.iter().flatten().all(|step| matches!(step, Step::Open(_))));
}

fn confirmed(set: u16, known: Known) -> Vec<LocationContents> {
    let confirmed = |position| Identity { is_confirmed: true, ..drive(set, position, known) };
    (0..4).map(|position| LocationContents::Ours(confirmed(position))).collect()
}

#[test]
fn a_used_set_that_the_earlier_sets_do_not_know_is_refused() {
    let after_backup = |set| LayoutMismatch::AfterBackup { set: SetIndex(set) };
    assert_eq!(refused(&[formed(0, (1, 1)), confirmed(1, (1, 2))]), after_backup(1));
    assert_eq!(refused(&[formed(0, (2, 2)), gone(), confirmed(2, (2, 3))]), after_backup(2));
    let third = [formed(0, (1, 2)), confirmed(1, (1, 2)), confirmed(2, (1, 3))];
    assert_eq!(refused(&third), after_backup(2));
    assert_eq!(refused(&[partly_restored(3), confirmed(1, (1, 2))]), after_backup(1));
    let one_set = [formed(0, (2, 2)), formed(1, (2, 3)), confirmed(2, (2, 3))];
    assert_eq!(refused(&one_set), after_backup(2));
}

/// A first set of which so many drives do not know the second.
fn partly_restored(drives: usize) -> Vec<LocationContents> {
    [&formed(0, (1, 1))[..drives], &formed(0, (1, 2))[drives..]].concat()
}

#[test]
fn a_node_waits_for_the_drives_that_decide_whether_a_used_set_is_known() {
    let nodes = vec![[0, 0, 1, 1].map(NodeIndex).to_vec(), vec![NodeIndex(0); 4]];
    let mut first = partly_restored(2);
    first[2..].fill(LocationContents::Unreached);
    let decision = decide(&[first, confirmed(1, (1, 2))], &nodes, NodeIndex(0), counter());
    let waiting = BootstrapWait::LaterPool { set: SetIndex(1), nodes: vec![NodeIndex(1)] };
    assert_eq!(decision, Ok(Decision::Wait(waiting)));
}

#[test]
fn a_pool_is_refused_in_the_place_of_another() {
    let with_id = |mut drives: Vec<LocationContents>, ids: [u64; 4]| {
        for (drive, id) in drives.iter_mut().zip(ids) {
            let LocationContents::Ours(drive) = drive else { unreachable!() };
            drive.sets.last_pool = id;
        }
        drives
    };
    let found = |ids| [with_id(formed(0, (1, 2)), ids), with_id(confirmed(1, (1, 2)), [7; 4])];
    assert_eq!(refused(&found([5; 4])), LayoutMismatch::OtherPool { set: SetIndex(1) });
    // An earlier release records no id, and an offline drive may keep that of an unused pool.
    for ids in [[0; 4], [9, 7, 7, 7]] {
        assert_eq!(planned(&found(ids)).last_pool, 7);
    }
}

#[test]
fn a_used_set_starts_if_the_earlier_sets_may_know_it() {
    // Half of a set was restored, or one drive missed the addition.
    planned(&[partly_restored(2), confirmed(1, (1, 2))]);
    let mut one_outdated = gone();
    one_outdated[0] = LocationContents::Ours(drive(0, 0, (1, 1)));
    planned(&[one_outdated, confirmed(1, (1, 2))]);
    // A drive was replaced before the first set had recorded the second.
    let mut one_replaced = formed(1, (1, 2));
    one_replaced[0] = confirmed(1, (1, 2)).remove(0);
    planned(&[formed(0, (1, 1)), one_replaced]);
}

#[test]
fn a_set_that_any_drive_has_recorded_is_never_formatted_again() {
    // Of a first start with two sets, the second is blank.
    let lost = planned(&[formed(0, (2, 2)), blank()]);
    assert_eq!((lost.forms, lost.founded_sets), (None, 2));
    assert!(are_refused(&lost.steps[1]));

    // One drive of those that are there was opened after a pool was added.
    let mut one_knows = formed(0, (1, 1));
    one_knows[0] = LocationContents::Unusable("not there".to_owned());
    one_knows[3] = LocationContents::Ours(drive(0, 3, (1, 2)));
    let added = planned(&[one_knows, blank()]);
    assert_eq!((added.forms, added.founded_sets), (None, 1));
    assert!(are_refused(&added.steps[1]));

    // A later set is there, or the drive that was to replace one of this set.
    assert_eq!(planned(&[formed(0, (1, 1)), blank(), formed(2, (1, 3))]).forms, None);
    let mut candidate = Identity { forming: true, ..drive(1, 1, (1, 2)) };
    candidate.drive = DriveId(99);
    let mut replaced = blank();
    replaced[1] = LocationContents::Ours(candidate);
    assert_eq!(planned(&[formed(0, (1, 1)), replaced]).forms, None);
}

#[test]
fn a_set_with_missing_drives_is_not_treated_as_new() {
    let plan = planned(&[formed(0, (1, 2)), gone()]);
    assert_eq!((plan.forms, plan.founded_sets), (None, 1));
    assert!(are_refused(&plan.steps[1]));
}

#[test]
fn a_new_pool_needs_each_of_its_drives_and_enough_of_the_others() {
    let mut foreign = blank();
    foreign[1] = LocationContents::Unusable("foreign".to_owned());
    let refusal = refused(&[formed(0, (1, 1)), foreign]);
    let (occasion, set, position) = (FormatReason::NewPool, SetIndex(1), DriveIndex(1));
    let reason = "foreign".to_owned();
    assert_eq!(refusal, LayoutMismatch::NotAllBlank { occasion, set, position, reason });

    let mut others = blank();
    others[1] =
        LocationContents::Ours(Identity { deployment: DeploymentId(8), ..drive(0, 1, (1, 1)) });
    let refusal = refused(&[formed(0, (1, 1)), others]).to_string();
    assert!(refusal.contains(&format!("deployment {}", DeploymentId(8))), "{refusal}");

    let mut one = gone();
    one[0] = LocationContents::Ours(drive(0, 0, (1, 1)));
    let refusal = refused(&[one, blank()]);
    assert_eq!(refusal, LayoutMismatch::TooFewToAdd { set: SetIndex(0), shown: 1, needed: 2 });
}

#[test]
fn leftovers_of_interrupted_formatting_do_not_count_as_a_second_deployment() {
    let other = |found| match found {
        LocationContents::Ours(of) => {
            LocationContents::Ours(Identity { deployment: DeploymentId(8), ..of })
        }
        other => other,
    };
    let leftovers = forming(0, (1, 1)).into_iter().map(other).collect();
    let plan = planned(&[formed(0, (1, 1)), leftovers]);
    assert_eq!((plan.deployment, plan.forms), (OURS, Some(SetIndex(1))));
}

#[test]
fn a_command_line_that_lacks_a_pool_is_refused() {
    let missing = LayoutMismatch::FewerSets { formed: 2, given: 1 };
    assert_eq!(refused(&[formed(0, (1, 2))]), missing);
    assert_eq!(refused(&[formed(0, (2, 2))]), missing);
    assert_eq!(refused(&[formed(1, (1, 2))]), missing);
    let taken_out = refused(&[formed(0, (1, 3)), formed(2, (1, 3))]);
    assert_eq!(taken_out, LayoutMismatch::FewerSets { formed: 3, given: 2 });
}

#[test]
fn pools_in_another_order_are_refused() {
    let (set, found) = (SetIndex(0), SetIndex(1));
    let exchanged = [formed(1, (1, 2)), formed(0, (1, 2))];
    assert_eq!(refused(&exchanged), LayoutMismatch::OtherOrder { set, found });
    // A new pool that is named before the others.
    let (set, found) = (SetIndex(1), SetIndex(0));
    assert_eq!(refused(&[blank(), formed(0, (1, 1))]), LayoutMismatch::OtherOrder { set, found });
}

/// As when nodes are added to an existing argument, instead of in a new argument.
#[test]
fn sets_are_not_added_if_drives_would_change_position() {
    let mut spread = formed(0, (1, 1));
    let moved = std::mem::replace(&mut spread[2], LocationContents::Blank);
    let found = (SetIndex(0), DriveIndex(2));
    for expected in [(SetIndex(0), DriveIndex(3)), (SetIndex(1), DriveIndex(0))] {
        let mut all = [spread.clone(), blank()];
        all[usize::from(expected.0.0)][usize::from(expected.1.0)] = moved.clone();
        assert_eq!(refused(&all), LayoutMismatch::WrongPosition { expected, found });
    }
}

/// Drives that were formatted before the counts were kept say 0.
#[test]
fn nothing_is_added_to_drives_that_do_not_know_how_many_sets_there_are() {
    let plan = planned(&[formed(0, (0, 0)), formed(1, (0, 0))]);
    assert_eq!((plan.forms, plan.set_count()), (None, SetCount::new(2, 2)));
    let uncounted = LayoutMismatch::Uncounted { set: SetIndex(1) };
    assert_eq!(refused(&[formed(0, (0, 0)), blank()]), uncounted);
    assert_eq!(refused(&[formed(0, (0, 0)), gone()]), uncounted);
    // A drive that was opened since then counts as evidence.
    let mut opened = formed(0, (0, 0));
    opened[2] = LocationContents::Ours(drive(0, 2, (1, 1)));
    assert_eq!(planned(&[opened, blank()]).forms, Some(SetIndex(1)));
}

/// Set 0 on the nodes 0 to 3, set 1 on the nodes 4 to 7.
fn decided(found: [Vec<LocationContents>; 2], here: u16) -> Decision {
    let nodes = [0, 4].map(|first| (first..first + 4).map(NodeIndex).collect());
    decide(&found, &nodes, NodeIndex(here), counter()).expect("no reason to refuse")
}

#[test]
fn the_first_node_formats_a_pool_once_the_pools_nodes_have_answered() {
    // One drive of the existing set may be offline.
    let there = || {
        let mut there = formed(0, (1, 1));
        there[3] = LocationContents::Unreached;
        there
    };
    let occasion = FormatReason::NewPool;
    let mut silent = blank();
    silent[2] = LocationContents::Unreached;
    for here in [0, 5] {
        let waiting = BootstrapWait::Nodes { occasion, nodes: vec![NodeIndex(6)] };
        assert_eq!(decided([there(), silent.clone()], here), Decision::Wait(waiting));
    }
    let waiting = Decision::Wait(BootstrapWait::Founder(occasion));
    assert_eq!(decided([there(), blank()], 5), waiting);
    let Decision::Form(plan) = decided([there(), blank()], 0) else { panic!("it does not form") };
    assert_eq!(plan.forms, Some(SetIndex(1)));
    assert!(matches!(decided([there(), formed(1, (1, 2))], 5), Decision::Start(_)));
}

#[test]
fn a_set_counts_as_new_only_after_a_read_quorum_of_earlier_sets_has_reported() {
    let mut one = vec![LocationContents::Unreached; 4];
    one[1] = LocationContents::Ours(drive(0, 1, (1, 1)));
    let waiting = BootstrapWait::Identities {
        set: SetIndex(0),
        shown: 1,
        needed: 2,
        nodes: [0, 2, 3].map(NodeIndex).to_vec(),
    };
    assert_eq!(decided([one, blank()], 0), Decision::Wait(waiting));
    // A replaced drive does not count.
    let mut newer = drive(0, 1, (1, 1));
    newer.map.epoch = Epoch(2);
    newer.map.drives[0].drive = DriveId(50);
    let mut replaced = vec![LocationContents::Unreached; 4];
    replaced[0] = LocationContents::Ours(drive(0, 0, (1, 1)));
    replaced[1] = LocationContents::Ours(newer);
    let decision = decided([replaced, blank()], 0);
    assert!(matches!(decision, Decision::Wait(BootstrapWait::Identities { shown: 1, .. })));
}

#[test]
fn only_a_first_start_without_older_nodes_formats_at_the_newest_level() {
    let level = |found: &[Vec<LocationContents>], supported| {
        let mut plan = planned(found);
        plan.start_at(supported);
        let (level, map) = first_map(plan.set_count(), plan.map_to_format(1));
        // In a later generation, MinIO's files would count as converted.
        assert!(map == plan.maps[1] && map.generation <= 1);
        level
    };
    let (initial, newest) = (FeatureLevel::Initial, FeatureLevel::NEWEST);
    assert_eq!(level(&[blank(), blank()], newest), newest);
    assert_eq!(level(&[forming(0, (2, 2)), blank()], newest), newest);
    assert_eq!(level(&[blank(), blank()], FeatureLevel::Migrations), FeatureLevel::Migrations);
    assert_eq!(level(&[blank(), blank()], FeatureLevel::Generations), initial);
    assert_eq!(level(&[formed(0, (1, 1)), blank()], newest), initial);
    // An added pool inherits its generation, even while nodes of release 0.1.0 remain.
    assert_eq!(first_map(SetCount::new(1, 2), SetMap { generation: 1, ..map(1) }).0, initial);
}
