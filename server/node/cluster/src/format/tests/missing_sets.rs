//! Tests starts at which whole erasure sets are down or lost.

use std::time::Duration;

use basalt_engine::seam::Moment;

use super::pools::drive;
use super::*;
use crate::format::grace::{GRACE_PERIOD, GracePeriod};

/// Each word is a set, and each letter a drive on its own node: `o` online, `-` no answer, `e`
/// empty, `x` unreadable, `f` of another deployment. The drives know of `known` sets.
fn decide_at(grace: &mut GracePeriod, sets: &str, known: (u16, u16), time: Duration) -> Decision {
    let contents = |letter, identity| match letter {
        'o' => LocationContents::Ours(identity),
        'f' => LocationContents::Ours(Identity { deployment: DeploymentId(8), ..identity }),
        'e' => LocationContents::Blank,
        'x' => LocationContents::Unusable("unreadable".to_owned()),
        _ => LocationContents::Unreached,
    };
    let (mut found, mut nodes) = (Vec::new(), Vec::new());
    for (set, word) in (0..).zip(sets.split(' ')) {
        let letters = (0..).zip(word.chars());
        found.push(letters.map(|(at, letter)| contents(letter, drive(set, at, known))).collect());
        nodes.push((4 * set..4 * set + 4).map(NodeIndex).collect());
    }
    let decision = decide(&found, &nodes, BOOTSTRAP_COORDINATOR, counter()).expect(sets);
    grace.apply(decision, &found, Moment::default().plus(time))
}

#[derive(PartialEq, Debug)]
enum Start {
    AtOnce,
    AfterGrace,
    Never,
}

fn start(sets: &str, known: (u16, u16)) -> Start {
    let mut grace = GracePeriod::default();
    for (time, start) in [(Duration::ZERO, Start::AtOnce), (GRACE_PERIOD, Start::AfterGrace)] {
        let plan = match decide_at(&mut grace, sets, known, time) {
            Decision::Start(plan) => plan,
            Decision::Form(_) => panic!("{sets}: drives are formatted"),
            Decision::Wait(_) => continue,
        };
        assert_eq!((plan.deployment, plan.forms), (DeploymentId(7), None), "{sets}");
        for (set, word) in (0..).map(SetIndex).zip(sets.split(' ')) {
            assert_eq!(plan.has_quorum(set), word.matches('o').count() >= 2, "{sets}");
        }
        return start;
    }
    Start::Never
}

#[test]
fn a_node_starts_once_enough_sets_have_a_read_quorum() {
    for (sets, expected) in [
        ("o---", Start::Never),
        ("oo-- --oo", Start::AtOnce),
        ("---- oo--", Start::AfterGrace),
        ("oooo o---", Start::AfterGrace),
        ("o--- o---", Start::Never),
        ("---- oooo oooo", Start::AfterGrace),
        ("---- oooo eeee", Start::Never),
        ("---- oooo xxxx oooo", Start::AfterGrace),
        ("---- oooo ---- ----", Start::Never),
        ("---- oooo ---- oooo ----", Start::Never),
        ("---- oooo ---- oooo ---- oooo ---- ----", Start::AfterGrace),
        // A lost set is neither a first start nor a new pool.
        ("eeee oooo", Start::AtOnce),
        ("xxxx oooo", Start::AtOnce),
        ("oooo ee--", Start::AfterGrace),
        ("eeee ----", Start::Never),
        // A stray drive does not stop the start, but a set of another deployment does.
        ("eeee ooof", Start::AtOnce),
        ("f--- oooo", Start::AfterGrace),
        ("ffff ---- oooo oooo", Start::Never),
    ] {
        let count = count(sets.split(' ').count());
        assert_eq!(start(sets, (count, count)), expected, "{sets}");
    }
}

#[test]
fn sets_that_no_drive_has_recorded_need_every_other_set() {
    assert_eq!(start("---- oooo oooo eeee", (3, 3)), Start::Never);
    assert_eq!(start("oooo ----", (1, 1)), Start::Never);
    assert_eq!(start("oooo ----", (0, 0)), Start::Never);
    assert_eq!(start("---- oooo", (1, 2)), Start::AfterGrace);
}

#[test]
fn the_grace_period_runs_only_while_enough_sets_are_readable() {
    let mut grace = GracePeriod::default();
    let mut starts = |sets, halves: u32| {
        matches!(decide_at(&mut grace, sets, (2, 2), GRACE_PERIOD / 2 * halves), Decision::Start(_))
    };
    assert!(!starts("oo-- ----", 0));
    assert!(!starts("o--- ----", 1));
    assert!(!starts("oo-- ----", 10));
    assert!(!starts("ooo- ----", 11));
    assert!(starts("ooo- ----", 12));
}
