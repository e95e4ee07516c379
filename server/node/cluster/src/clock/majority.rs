//! Compares the clocks of a cluster's nodes, and makes this node follow the majority.
//!
//! Invariant: the confirmed time is one that the clocks of a majority have reached, or continues from
//! such a time by this node's uptime. One wrong clock therefore never makes it early.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use basalt_engine::node_clock::{NodeClock, Times};
use basalt_engine::seam::{Clock, WallMs};
use basalt_engine::units::SetIndex;
use basalt_net::changes::next_tick;
use basalt_net::node::NodeIndex;
use basalt_net::peer_clocks::Source;
use basalt_net::reachability::Reachability;
use basalt_net::wire::handshake::CLOCK_DIFFERENCE_MAX_MS;
use basalt_sets::warnings::{Warning, Warnings};
use basalt_store::Store;

use super::difference;

/// Between two comparisons once the time is confirmed, in ticks of 100 ms.
const INTERVAL_TICKS: u32 = 5;
/// A disagreement counts after this long. Readings of one step arrive at different times, and a node
/// that was paused first reads old beacons.
const LASTING: Duration = Duration::from_secs(2);
/// Nodes take a while to connect after a start.
const UNCONFIRMED_MAX: Duration = Duration::from_secs(60);
/// The subject of the warning that no majority has confirmed the time.
const CLUSTER: &str = "cluster";

/// The clock of a cluster's node as of `now`.
pub fn new_clock(now: Times) -> NodeClock {
    NodeClock::new(now, CLOCK_DIFFERENCE_MAX_MS)
}

/// The time on which a majority of clocks roughly agree.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Agreement {
    middle: WallMs,
    /// The latest time that a majority has reached.
    reached: WallMs,
}

fn agreement(mut times: Vec<WallMs>, voters: usize) -> Option<Agreement> {
    let majority = voters / 2 + 1;
    times.sort_unstable();
    let spread = |group: &&[WallMs]| group[majority - 1].0 - group[0].0;
    let closest = times.windows(majority).min_by_key(spread)?;
    (spread(&closest) < CLOCK_DIFFERENCE_MAX_MS).then(|| Agreement {
        middle: WallMs(closest[0].0.midpoint(closest[majority - 1].0)),
        reached: times[times.len() - majority],
    })
}

/// Since when a condition has held without a break, by the uptime.
#[derive(Default)]
struct Since(Option<u64>);

impl Since {
    fn has_lasted(&mut self, holds: bool, now: &Times, time: Duration) -> bool {
        self.0 = holds.then(|| self.0.unwrap_or(now.uptime_ms));
        self.0.is_some_and(|since| u128::from(now.uptime_ms - since) >= time.as_millis())
    }
}

/// The comparison of one node.
pub struct Comparison {
    clock: NodeClock,
    this: NodeIndex,
    /// By node.
    names: Vec<String>,
    /// The majority's time is far from both the expected and the system time.
    surprising: Since,
    unconfirmed: Since,
    disagreeing: BTreeMap<NodeIndex, Since>,
    /// A peer's clock has agreed with the expected time since the start.
    has_witness: bool,
}

impl Comparison {
    pub fn new(clock: NodeClock, this: NodeIndex, names: Vec<String>) -> Self {
        let (surprising, unconfirmed, disagreeing) = Default::default();
        Self { clock, this, names, surprising, unconfirmed, disagreeing, has_witness: false }
    }

    /// Runs on one core of the node. `nodes` has the node of each drive, by set. Only the nodes of
    /// sets in use vote, because those of a new or removed pool need not run.
    pub async fn run(mut self, store: Store, reach: Reachability, nodes: Vec<Vec<NodeIndex>>) {
        let (runtime, warnings) = (store.runtime(), store.sets().warnings());
        loop {
            let sets = (0..).map(SetIndex).zip(&nodes);
            let in_use = sets.filter(|(set, _)| store.sets().is_in_use(*set));
            let voters = BTreeSet::from_iter(in_use.flat_map(|(_, nodes)| nodes).copied());
            let now = runtime.times();
            let read = |node| match node == self.this {
                true => Some((node, (now.system, Source::Beacon))),
                false => Some((node, reach.clock_of(node, &now)?)),
            };
            let readings = BTreeMap::from_iter(reach.nodes().filter_map(read));
            self.compare(&now, &readings, &voters, &warnings);
            for _ in 0..if runtime.confirmed_wall().0 == 0 { 1 } else { INTERVAL_TICKS } {
                next_tick(runtime).await;
            }
        }
    }

    fn compare(
        &mut self,
        now: &Times,
        readings: &BTreeMap<NodeIndex, (WallMs, Source)>,
        voters: &BTreeSet<NodeIndex>,
        warnings: &Warnings,
    ) {
        let votes = voters.iter().filter_map(|node| readings.get(node));
        let votes = votes.filter(|(_, source)| *source != Source::Refusal).map(|(time, _)| *time);
        let agreed = agreement(votes.collect(), voters.len());
        // A node that alone has drives in use is a majority, but its step still needs a second clock.
        let is_witnessed = |it: &Agreement| {
            let is_near = |(time, source): &&(WallMs, Source)| {
                *source != Source::Refusal && !are_apart(*time, it.middle)
            };
            !are_apart(it.middle, now.expected) || readings.values().filter(is_near).count() > 1
        };
        let agreed = agreed.filter(is_witnessed);
        let is_surprising = agreed.is_some_and(|it| {
            are_apart(it.middle, now.expected) && are_apart(it.middle, now.system)
        });
        let has_lasted = self.surprising.has_lasted(is_surprising, now, LASTING);
        let agreed = agreed.filter(|_| has_lasted || !is_surprising);
        if let Some(agreed) = agreed {
            self.clock.expect(now, agreed.middle);
            self.clock.confirm(now, agreed.reached);
        }

        let expected = agreed.map_or(now.expected, |it| it.middle);
        self.has_witness |= readings.iter().any(|(node, (time, source))| {
            *node != self.this && *source != Source::Refusal && !are_apart(*time, expected)
        });
        self.clock.set_unwitnessed(!self.has_witness);
        for (node, name) in (0..).map(NodeIndex).zip(&self.names) {
            let wrong = readings.get(&node).map(|it| it.0).filter(|it| are_apart(*it, expected));
            let since = self.disagreeing.entry(node).or_default();
            let has_lasted = since.has_lasted(wrong.is_some(), now, LASTING);
            if node == self.this {
                self.clock.set_outvoted(has_lasted && agreed.is_some());
            }
            let ahead_ms = |time: WallMs| time.0.cast_signed() - expected.0.cast_signed();
            report(warnings, name, wrong.filter(|_| has_lasted).map(ahead_ms), self.has_witness);
        }
        let is_unconfirmed = agreed.is_none() && now.confirmed.0 == 0;
        report_unconfirmed(
            warnings,
            self.unconfirmed.has_lasted(is_unconfirmed, now, UNCONFIRMED_MAX),
        );
    }
}

fn are_apart(one: WallMs, other: WallMs) -> bool {
    one.0.abs_diff(other.0) >= CLOCK_DIFFERENCE_MAX_MS
}

fn report(warnings: &Warnings, node: &str, ahead_ms: Option<i64>, has_witness: bool) {
    let Some(difference) = ahead_ms.map(difference) else {
        if warnings.clear(Warning::Clock, node) {
            tracing::info!(node, "the node's clock no longer disagrees");
        }
        return;
    };
    if !has_witness {
        let text = format!(
            "The clock of {node} is {difference}, by the time with which this node started. No other \
             node has confirmed that time. Set all clocks by NTP, first this node's."
        );
        if warnings.raise(Warning::Clock, node, text) {
            tracing::warn!(
                node,
                difference,
                "a clock differs from the time with which this node started, and no other node has \
                 confirmed that time; set all clocks by NTP, first this node's"
            );
        }
        return;
    }
    let text = format!("The clock of {node} is {difference}, and is ignored. Set it by NTP.");
    if warnings.raise(Warning::Clock, node, text) {
        tracing::warn!(
            node,
            difference,
            "a node's clock disagrees with the cluster's time, and is ignored; set it by NTP"
        );
    }
}

fn report_unconfirmed(warnings: &Warnings, is_unconfirmed: bool) {
    let text = "No majority of the nodes has confirmed the time since this node started, so nothing \
                expires. Start the other nodes, and set all clocks by NTP.";
    if !is_unconfirmed {
        warnings.clear(Warning::Clock, CLUSTER);
    } else if warnings.raise(Warning::Clock, CLUSTER, text.to_owned()) {
        tracing::warn!(
            "no majority of the nodes has confirmed the time, so nothing expires; start the other \
             nodes, and set all clocks by NTP"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_700_000_000_000;
    const YEAR: i64 = 365 * 86_400_000;

    /// Node 0 of four.
    struct Node {
        comparison: Comparison,
        warnings: Warnings,
        uptime_ms: u64,
        voters: u16,
    }

    impl Node {
        fn new() -> Self {
            let clock = new_clock(Times::of_system(WallMs(NOW), 0));
            let names = Vec::from_iter((0..4).map(|node| format!("node{node}")));
            let comparison = Comparison::new(clock, NodeIndex(0), names);
            Self { comparison, warnings: Warnings::default(), uptime_ms: 0, voters: 4 }
        }

        /// Compares for some `seconds` with the first nodes, whose clocks are `ahead`. Returns how
        /// far the dating and the confirmed time are ahead afterwards.
        fn compare(&mut self, seconds: u64, ahead: &[i64]) -> [i64; 2] {
            let voters = BTreeSet::from_iter((0..self.voters).map(NodeIndex));
            let clock = self.comparison.clock.clone();
            let shown = |uptime_ms: u64, ms| WallMs((NOW + uptime_ms).saturating_add_signed(ms));
            for _ in 0..seconds {
                self.uptime_ms += 1000;
                let readings = ahead.iter().map(|ms| (shown(self.uptime_ms, *ms), Source::Beacon));
                let readings = BTreeMap::from_iter((0..).map(NodeIndex).zip(readings));
                let now = clock.times(shown(self.uptime_ms, ahead[0]), self.uptime_ms);
                self.comparison.compare(&now, &readings, &voters, &self.warnings);
            }
            let now = clock.times(shown(self.uptime_ms, ahead[0]), self.uptime_ms);
            [now.wall, now.confirmed].map(|it| it.0 as i64 - (NOW + self.uptime_ms) as i64)
        }

        fn warning(&self) -> String {
            self.warnings.summary(Warning::Clock).unwrap_or_default()
        }
    }

    #[test]
    fn one_wrong_clock_is_ignored_and_named() {
        for (wrong, step) in [(0, YEAR), (0, -YEAR), (2, YEAR), (2, -YEAR)] {
            let (mut node, mut ahead) = (Node::new(), [0; 4]);
            assert_eq!(node.compare(1, &ahead), [0, 0]);
            ahead[wrong] = step;
            assert_eq!(node.compare(0, &ahead), [0, 0], "before the next comparison");
            assert_eq!(node.compare(3, &ahead), [0, 0]);
            assert!(node.warning().contains(&format!("node{wrong} is 365 days")));
            assert_eq!(node.compare(3, &ahead[..3]), [0, 0], "while another node is offline");
            node.compare(1, &[0; 4]);
            assert_eq!(node.warning(), "");
        }
    }

    #[test]
    fn a_clock_that_is_a_little_ahead_confirms_nothing_early() {
        assert_eq!(Node::new().compare(1, &[200_000, 0, 0, -1000]), [200_000, 0]);
        assert_eq!(Node::new().compare(1, &[200_000, 200_000, 0, 0]), [200_000, 0]);
    }

    #[test]
    fn half_of_the_nodes_are_no_majority() {
        let mut node = Node::new();
        node.compare(1, &[0; 4]);
        assert_eq!(node.compare(9, &[YEAR, YEAR, 0, 0]), [0, 0]);
        assert_eq!(node.compare(1, &[YEAR, YEAR, YEAR, 0]), [YEAR, YEAR]);
    }

    #[test]
    fn the_only_node_with_drives_in_use_needs_a_second_clock_for_a_step() {
        let mut node = Node { voters: 1, ..Node::new() };
        assert_eq!(node.compare(1, &[0]), [0, 0]);
        assert_eq!(node.compare(9, &[YEAR, 0, 0, 0]), [0, 0]);
        assert_eq!(node.compare(1, &[YEAR, YEAR]), [YEAR, YEAR]);
    }

    #[test]
    fn an_unconfirmed_step_applies_to_timestamps_and_blames_no_other_node() {
        for voters in [1, 4] {
            let mut node = Node { voters, ..Node::new() };
            node.compare(1, &[0]);
            let [dating, confirmed] = node.compare(3, &[YEAR]);
            assert!(dating == YEAR && confirmed <= 0, "{dating}, {confirmed}");
            assert!(node.warning().contains("No other node has confirmed that time"));
        }
    }

    #[test]
    fn a_majority_that_contradicts_both_local_clocks_is_followed_only_after_a_delay() {
        let mut node = Node::new();
        node.compare(1, &[0; 4]);
        assert_eq!(node.compare(1, &[0, -YEAR, -YEAR, -YEAR]), [0, 0]);
        assert_eq!(node.compare(2, &[0, -YEAR, -YEAR, -YEAR]), [-YEAR, -YEAR]);
    }

    #[test]
    fn a_node_without_a_majority_confirms_nothing_and_says_so() {
        let mut node = Node::new();
        assert!(node.compare(61, &[0, 0])[1] < -50 * YEAR);
        assert!(node.warning().starts_with("No majority"));
        assert_eq!((node.compare(1, &[0, 0, 0]), node.warning()), ([0, 0], String::new()));
    }
}
