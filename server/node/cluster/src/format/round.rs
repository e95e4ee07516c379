//! The calls of one round of a start: asks all nodes about their drives, and sends the coordinator's
//! commands. A serving node with a pending pool runs the same rounds.

use std::collections::BTreeSet;
use std::time::Duration;

use basalt_engine::handle::RuntimeHandle;
use basalt_engine::seam::{Clock, Random};
use basalt_engine::units::SetIndex;
use basalt_net::node::NodeIndex;
use basalt_net::view::{View, Views};
use basalt_net::wire::message::{Call, CallAnswer, PoolState, PositionReport, ServedPosition};
use futures_util::future::{LocalBoxFuture, join_all};

use super::command_line::{Planner, Reports, ShorterLine};
use super::initialize::BootstrapRound;
use super::{
    BootstrapWait, Decision, FormatReason, LayoutMismatch, LocationContents, Plan, reported_sets,
};

/// How a node reaches all nodes, including itself.
pub trait Calls {
    /// `None` if the node is not connected.
    fn call<'a>(
        &'a self,
        node: NodeIndex,
        call: &'a Call,
    ) -> LocalBoxFuture<'a, Option<CallAnswer>>;
    fn name(&self, node: NodeIndex) -> String;
    /// Why the node is not connected, if that is known.
    fn connect_error(&self, node: NodeIndex) -> Option<String>;
    /// The view for peers that have the command line `line`.
    fn view(&self, line: ShorterLine) -> View;
}

/// One node's side of the rounds.
pub struct Rounds {
    pub runtime: RuntimeHandle,
    pub calls: Box<dyn Calls>,
    pub views: Views,
    pub this: NodeIndex,
    /// The node of each path, by the sets that the command line lists.
    pub nodes: Vec<Vec<NodeIndex>>,
    /// How many sets each pool has.
    pub pool_sets: Vec<usize>,
    /// How long a node may take to answer. Formatting takes the longest.
    pub answer_timeout: Duration,
    /// The reshape whose new pool ends the command line. Only a serving node forms that pool.
    pub reshape: Option<u32>,
}

impl Rounds {
    /// Runs a round of a node that is starting. Returns the decision, and the drives on which it is based.
    pub async fn decide_start(
        &self,
        planner: &mut Planner,
        ticket: BootstrapRound,
    ) -> Result<(Decision, Vec<Vec<LocationContents>>), LayoutMismatch> {
        let mut found = self.identify(ticket).await;
        let served = self.served_positions().await;
        let reports = self.reports(&found, served.clone());
        self.offer_views(reports.shorter_lines());
        self.guess_removals(reported_sets(&found, |_| true).formed);
        // This node reports none of its drives while it runs a command of the coordinator.
        let mut paths = found.iter().flatten().zip(self.nodes.iter().flatten());
        if paths.any(|path| path == (&LocationContents::Unreached, &self.this)) {
            let occasion = match usize::from(reported_sets(&found, |_| true).founded) {
                founded if (1..found.len()).contains(&founded) => FormatReason::NewPool,
                _ => FormatReason::FirstStart,
            };
            return Ok((Decision::Wait(BootstrapWait::Founder(occasion)), found));
        }
        if reports.lists_new_sets() && self.reshape.is_some() {
            let decision = planner.decide_without_new_sets(&reports, self.this, self.runtime.now());
            let wait = Decision::Wait(BootstrapWait::Founder(FormatReason::NewPool));
            return Ok((decision.unwrap_or(wait), found));
        } else if reports.lists_new_sets() {
            let states = self.pool_states().await;
            let is_rolling = states.iter().any(|(_, state)| {
                matches!(state, Some(PoolState::Pending | PoolState::OtherPools))
            });
            if is_rolling
                && let Some(decision) =
                    planner.decide_without_new_sets(&reports, self.this, self.runtime.now())
            {
                return Ok((decision, found));
            }
            // A node that has gone since it reported its drives may be serving without the new sets.
            for (contents, node) in found.iter_mut().flatten().zip(self.nodes.iter().flatten()) {
                if states.contains(&(*node, None)) {
                    *contents = LocationContents::Unreached;
                }
            }
        }
        let (reports, random) = (self.reports(&found, served), || self.runtime.random_u128());
        let decision = match planner.decide(&reports, self.this, self.runtime.now(), random)? {
            Decision::Form(_) if self.reshape.is_some() => Decision::Wait(BootstrapWait::OldPool),
            decision => decision,
        };
        Ok((decision, found))
    }

    pub(crate) fn offer_views(&self, lines: Vec<ShorterLine>) {
        lines.into_iter().for_each(|line| self.views.add(self.calls.view(line)));
    }

    /// Lets this node dial peers that have dropped any one pool. It knows of `set_count` formed sets.
    pub(crate) fn guess_removals(&self, set_count: u16) {
        if set_count == 0 || self.pool_sets.len() < 2 {
            return;
        }
        let pools = self.pool_sets.iter().enumerate();
        let pool_of_set = pools.flat_map(|(pool, sets)| std::iter::repeat_n(pool, *sets));
        self.views.set_guesses((0..self.pool_sets.len()).map(|dropped| {
            let sets = (0..).map(SetIndex).zip(pool_of_set.clone());
            let sets = sets.filter_map(|(set, pool)| (pool != dropped).then_some(set)).collect();
            self.calls.view(ShorterLine { sets, set_count })
        }));
    }

    pub(crate) fn reports<'a>(
        &'a self,
        found: &'a [Vec<LocationContents>],
        served: Option<Vec<ServedPosition>>,
    ) -> Reports<'a> {
        Reports { found, nodes: &self.nodes, pool_sets: &self.pool_sets, served }
    }

    /// The contents of every path on the command line.
    ///
    /// Sets may be formed between the first and the last answer, and the early answers would then
    /// look like lost drives. The query is therefore repeated until it shows no newly formed set.
    pub(crate) async fn identify(&self, ticket: BootstrapRound) -> Vec<Vec<LocationContents>> {
        let may_be_outdated = |contents: &LocationContents| match contents {
            LocationContents::Blank => true,
            LocationContents::Ours(identity) => !identity.is_of_formed_set(),
            LocationContents::Unusable(_) | LocationContents::Unreached => false,
        };
        let mut formed_before = 0;
        loop {
            let found = self.query_paths(ticket).await;
            let formed = reported_sets(&found, |_| true).formed;
            if formed <= formed_before || !found.iter().flatten().any(may_be_outdated) {
                return found;
            }
            formed_before = formed;
        }
    }

    async fn query_paths(&self, ticket: BootstrapRound) -> Vec<Vec<LocationContents>> {
        let unreached = |nodes: &Vec<NodeIndex>| vec![LocationContents::Unreached; nodes.len()];
        let mut found: Vec<Vec<LocationContents>> = self.nodes.iter().map(unreached).collect();
        for (node, answer) in self.call_from(SetIndex(0), &Call::Identify { ticket }).await {
            let Some(CallAnswer::PositionReports(reports)) = answer else { continue };
            for PositionReport { set, position, state } in reports {
                let (set, position) = (usize::from(set.0), usize::from(position.0));
                // A node reports only its own paths.
                if self.nodes.get(set).and_then(|nodes| nodes.get(position)) == Some(&node) {
                    found[set][position] = state.into();
                }
            }
        }
        found
    }

    /// `None` if a node is too old to say.
    async fn served_positions(&self) -> Option<Vec<ServedPosition>> {
        let mut all = Vec::new();
        for (_, answer) in self.call_from(SetIndex(0), &Call::Positions).await {
            match answer {
                Some(CallAnswer::Positions(served)) => all.extend(served),
                Some(_) => return None,
                None => {}
            }
        }
        Some(all)
    }

    /// The state of every node; `None` for one that does not answer.
    pub(crate) async fn pool_states(&self) -> Vec<(NodeIndex, Option<PoolState>)> {
        let state = |answer| match answer {
            CallAnswer::Pools(state) => state,
            // An older release has the same command line, and no pending pools.
            _ => PoolState::Settled,
        };
        let answers = self.call_from(SetIndex(0), &Call::Pools).await;
        answers.into_iter().map(|(node, answer)| (node, answer.map(state))).collect()
    }

    /// Has the new sets of `plan` formatted, and then marked as formed.
    pub async fn form(&self, ticket: BootstrapRound, plan: &Plan) -> Result<(), String> {
        self.form_if(ticket, plan, async || Ok(())).await
    }

    /// As [`Self::form`]. The formatted drives are marked only if `consent` succeeds.
    pub(crate) async fn form_if(
        &self,
        ticket: BootstrapRound,
        plan: &Plan,
        consent: impl AsyncFn() -> Result<(), String>,
    ) -> Result<(), String> {
        let (deployment, founded_sets) = (plan.deployment, plan.founded_sets);
        let first = plan.forms.expect("a plan to form sets");
        let maps =
            (usize::from(first.0)..plan.maps.len()).map(|set| plan.map_to_format(set)).collect();
        let format = Call::Format { ticket, deployment, founded_sets, first, maps };
        let first = plan.paths.listed_number(first);
        for command in [format, Call::Mark { ticket, deployment, first }] {
            if matches!(command, Call::Mark { .. }) {
                consent().await?;
            }
            for (node, answer) in self.call_from(first, &command).await {
                let name = self.calls.name(node);
                match answer {
                    Some(CallAnswer::Done) => {}
                    Some(CallAnswer::Refused(reason)) => return Err(format!("{name}: {reason}")),
                    Some(_) => return Err(format!("{name} sent an unexpected response")),
                    None => return Err(format!("{name} does not answer")),
                }
            }
        }
        Ok(())
    }

    /// Calls every node that has a drive of the listed set `first` or of a later one, including this node.
    async fn call_from(
        &self,
        first: SetIndex,
        call: &Call,
    ) -> Vec<(NodeIndex, Option<CallAnswer>)> {
        let nodes = BTreeSet::from_iter(self.nodes[usize::from(first.0)..].iter().flatten());
        join_all(nodes.into_iter().map(|&node| async move {
            let answer = self.calls.call(node, call);
            // A local command that was abandoned halfway would block all later ones.
            if node == self.this {
                return (node, answer.await);
            }
            (node, self.runtime.timeout(self.answer_timeout, answer).await.flatten())
        }))
        .await
    }
}
