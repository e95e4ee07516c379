//! Warns of drives that are full or slow, and of running nodes that cannot reach each other. Requests go
//! around all of these, so no erasure set's state shows them.

use std::collections::{BTreeMap, BTreeSet};

use basalt_engine::request::DriveStatus;
use basalt_net::node::NodeIndex;
use basalt_store::Store;
use basalt_store::warnings::Warning;

use super::SetState;
use crate::layout::DeploymentInventory;

/// A drive is full if it has less free space than a hundredth of its capacity, and than this.
const FULL_BYTES: u64 = 1 << 30;
/// Consecutive polls that must find a slow drive or a missing link. A restart causes both for a moment.
const POLLS: u32 = 10;

#[derive(Default)]
pub(super) struct Impairments {
    /// The text of each, and the number of consecutive polls that have found it.
    found: BTreeMap<String, u32>,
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
        lasting.extend(missing_links.iter().map(|(_, to)| {
            format!(
                "Node {} runs, but another node cannot reach it. Check DNS, firewalls and the MTU.",
                name(*to)
            )
        }));
        let polls = |text: &String| self.found.get(text).map_or(1, |polls| POLLS.min(polls + 1));
        let lasting = lasting.into_iter().map(|text| (polls(&text), text));
        let found = full.into_iter().map(|text| (POLLS, text)).chain(lasting);
        let found = BTreeMap::from_iter(found.map(|(polls, text)| (text, polls)));
        let warnings = store.sets().warnings();
        for ended in self.found.keys().filter(|text| !found.contains_key(*text)) {
            warnings.clear(Warning::Impaired, ended);
        }
        for (cause, _) in found.iter().filter(|(_, polls)| **polls == POLLS) {
            if warnings.raise(Warning::Impaired, cause, cause.clone()) {
                tracing::warn!(cause, "a node is impaired, and requests avoid its drives");
            }
        }
        self.found = found;
    }
}

fn is_full(status: &DriveStatus) -> bool {
    status.free_bytes < FULL_BYTES.min(status.capacity_bytes / 100)
}
