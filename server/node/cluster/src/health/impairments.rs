//! Warns of drives that are full or slow, and of running nodes that cannot reach each other. Requests go
//! around all of these, so no erasure set's state shows them.

use std::collections::{BTreeMap, BTreeSet};

use basalt_net::node::NodeIndex;
use basalt_sets::sets::full_drives::is_full;
use basalt_sets::warnings::Warning;
use basalt_store::Store;

use super::SetState;
use crate::layout::DeploymentInventory;

/// A poll that finds a slow drive or a missing link adds this to its score, and any other takes one off.
/// A restart causes both for a moment, and a slow link comes and goes.
const POINTS: u32 = 3;
/// The highest score, at which the warning begins. It ends below the second.
const RAISE_AT: u32 = 10 * POINTS;
const CLEAR_BELOW: u32 = RAISE_AT - 8;

#[derive(Default)]
pub(super) struct Impairments {
    /// By the text of the warning.
    scores: BTreeMap<String, u32>,
    raised: BTreeSet<String>,
}

impl Impairments {
    pub(super) fn update(
        &mut self,
        (store, places): (&Store, &DeploymentInventory),
        sets: &[SetState],
        missing_links: &[(NodeIndex, NodeIndex)],
    ) {
        let name = |node: NodeIndex| &places.nodes[usize::from(node.0)].endpoint;
        let (mut full, mut lasting) = (BTreeSet::new(), BTreeSet::new());
        for set in sets {
            let slow = store.sets().slow_drives(set.set);
            for (position, status) in &set.drives {
                let node = name(places.drive(set.set, *position).node);
                if is_full(status) {
                    full.insert(format!(
                        "Node {node} has a full drive, which gets no new objects. Free space on it, or add drives."
                    ));
                }
                if slow.contains(*position) && set.unsettled() > 0 {
                    lasting.insert(format!(
                        "Node {node} has a slow drive or link, which new objects avoid. Check both."
                    ));
                }
            }
        }
        lasting.extend(missing_links.iter().map(|(from, to)| {
            let (from, to) = (name(*from), name(*to));
            format!(
                "Node {to} runs, but node {from} cannot reach it. Check DNS, firewalls and the MTU."
            )
        }));
        self.scores.retain(|text, score| {
            *score -= u32::from(!lasting.contains(text));
            *score > 0
        });
        for text in lasting {
            let score = self.scores.entry(text).or_default();
            *score = RAISE_AT.min(*score + POINTS);
        }
        let is_shown = |(text, score): &(&String, &u32)| {
            **score >= if self.raised.contains(*text) { CLEAR_BELOW } else { RAISE_AT }
        };
        full.extend(self.scores.iter().filter(is_shown).map(|(text, _)| text.clone()));
        let (warnings, before) =
            (store.sets().warnings(), std::mem::replace(&mut self.raised, full));
        for ended in before.difference(&self.raised) {
            warnings.clear(Warning::Impaired, ended);
        }
        for cause in &self.raised {
            if warnings.raise(Warning::Impaired, cause, cause.clone()) {
                tracing::warn!(cause, "a node is impaired, and requests avoid its drives");
            }
        }
    }

    /// Whether further polls are needed to forget a slow drive or a missing link.
    pub(super) fn has_scores(&self) -> bool {
        !self.scores.is_empty()
    }
}
