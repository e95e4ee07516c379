//! Rounds that overlap with the formatting of the drives.

use std::cell::RefCell;
use std::time::Duration;

use basalt_engine::sim::Simulation;
use basalt_net::view::{View, Views};
use basalt_net::wire::message::{Call, CallAnswer, PositionReport};
use futures_util::future::LocalBoxFuture;

use super::*;
use crate::format::command_line::{Planner, ShorterLine};
use crate::format::round::{Calls, Rounds};

const THIS: u8 = 1;

/// Four nodes with one drive each. After these first answers, every drive is formed.
struct FirstAnswers(RefCell<[LocationContents; 4]>);

impl Calls for FirstAnswers {
    fn call<'a>(
        &'a self,
        node: NodeIndex,
        call: &'a Call,
    ) -> LocalBoxFuture<'a, Option<CallAnswer>> {
        Box::pin(async move {
            let Call::Identify { .. } = call else { return None };
            let (set, position) = (SetIndex(0), DriveIndex(node.0 as u8));
            let formed = ours(position.0, false);
            match std::mem::replace(&mut self.0.borrow_mut()[usize::from(node.0)], formed) {
                LocationContents::Unreached => Some(CallAnswer::Refused("busy".to_owned())),
                contents => {
                    let report = PositionReport { set, position, state: contents.into() };
                    Some(CallAnswer::PositionReports(vec![report]))
                }
            }
        })
    }

    fn name(&self, node: NodeIndex) -> String {
        node.0.to_string()
    }

    fn connect_error(&self, _: NodeIndex) -> Option<String> {
        None
    }

    fn view(&self, _: ShorterLine) -> View {
        unreachable!("there is one pool")
    }
}

fn decide_after(first: [LocationContents; 4]) -> Decision {
    let simulation = Simulation::new(1);
    let runtime = simulation.group();
    let rounds = Rounds {
        runtime: runtime.clone().into(),
        calls: Box::new(FirstAnswers(first.into())),
        views: Views::of(&[0; 32]),
        this: NodeIndex(THIS.into()),
        nodes: vec![(0..4).map(NodeIndex).collect()],
        pool_sets: vec![1],
        answer_timeout: Duration::from_secs(1),
        reshape: None,
    };
    simulation.block_on(&runtime, async move {
        rounds.decide_start(&mut Planner::default(), 1).await.expect("the layout fits").0
    })
}

#[test]
fn drives_that_answered_before_they_were_formatted_are_opened() {
    use LocationContents::Blank;
    let decision = decide_after([Blank, Blank, Blank, ours(3, false)]);
    let Decision::Start(plan) = decision else { panic!("{decision:?}") };
    assert_eq!(plan.steps[0], [1, 2, 3, 4].map(DriveId).map(Step::Open));
}

#[test]
fn a_node_does_not_start_without_examining_its_own_drives() {
    let mut first = [0, 1, 2, 3].map(|position| ours(position, false));
    first[usize::from(THIS)] = LocationContents::Unreached;
    assert_eq!(
        decide_after(first),
        Decision::Wait(BootstrapWait::Founder(FormatReason::FirstStart))
    );
}
