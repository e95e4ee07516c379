//! Lets nodes with different command lines connect while a pool is added or dropped.
//!
//! A *view* is this node's command line without pools that hold no data. Under a view, the node
//! presents that shorter topology in the handshake, and translates the numbers that depend on the
//! command line: those of nodes and of listed sets. Drive requests need no translation, because
//! they use the sets' permanent numbers.
//!
//! An *introduction* is a view without sets. It lets a starting node connect that has one of the command
//! lines of a reshape and lacks its plan. That node can ask for the plan, and finds no drives.
//!
//! Invariant: after [`Views::raise_set_count`], no request is served under a view that lacks the
//! added sets.

use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, Mutex};

use basalt_engine::units::SetIndex;

use crate::node::NodeIndex;
use crate::wire::Malformed;
use crate::wire::message::{Call, CallAnswer, PoolState};

/// The `set_count` of an introduction.
const INTRODUCTION: u16 = u16::MAX;

/// A shorter command line.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct View {
    pub topology: [u8; 32],
    /// For each of its nodes, the number on this node's command line.
    pub nodes: Vec<NodeIndex>,
    /// The same for each set that it lists.
    pub sets: Vec<SetIndex>,
    /// The view is valid while the deployment has no more sets than this, including removed ones.
    pub set_count: u16,
}

/// The views of one node. Clones share them.
#[derive(Clone, Default, Debug)]
pub struct Views(Arc<Shared>);

#[derive(Default, Debug)]
struct Shared {
    /// The start of the hash of the whole command line.
    fingerprint: u64,
    all: Mutex<Vec<Arc<View>>>,
    guesses: Mutex<Vec<Arc<View>>>,
    introductions: Mutex<Vec<Arc<View>>>,
    set_count: AtomicU16,
}

impl Views {
    /// An empty list of views for the command line with the hash `topology`.
    pub fn of(topology: &[u8; 32]) -> Self {
        let fingerprint = u64::from_le_bytes(*topology.first_chunk().expect("it has 32 bytes"));
        Self(Arc::new(Shared { fingerprint, ..Shared::default() }))
    }

    pub fn add(&self, view: View) {
        let mut all = self.0.all.lock().expect("no core panicked here");
        if !all.iter().any(|known| **known == view) {
            all.push(Arc::new(view));
        }
    }

    /// Sets the views without a pool whose removal this node may have missed. It serves nothing under
    /// them, and only dials peers that already serve, whose drives then tell it of the removal.
    pub fn set_guesses(&self, views: impl Iterator<Item = View>) {
        *self.0.guesses.lock().expect("no core panicked here") = views.map(Arc::new).collect();
    }

    /// Accepts starting nodes with the command line of `view`, while no valid view has that.
    pub fn add_introduction(&self, view: View) {
        let view = View { sets: Vec::new(), set_count: INTRODUCTION, ..view };
        self.0.introductions.lock().expect("no core panicked here").push(Arc::new(view));
    }

    pub(crate) fn introductions(&self) -> Vec<Arc<View>> {
        let mut all = self.0.introductions.lock().expect("no core panicked here").clone();
        all.retain(|view| self.check(view).is_ok());
        all
    }

    pub(crate) fn guesses(&self) -> Vec<Arc<View>> {
        let guesses = self.0.guesses.lock().expect("no core panicked here");
        let known = self.0.all.lock().expect("no core panicked here");
        let is_new = |guess: &View| {
            known.iter().all(|view| view.topology != guess.topology || self.check(view).is_err())
        };
        guesses.iter().filter(|guess| self.check(guess).is_ok() && is_new(guess)).cloned().collect()
    }

    /// Withdraws the views that were made for fewer sets. Their connections end at the next
    /// request.
    pub fn raise_set_count(&self, set_count: u16) {
        self.0.set_count.fetch_max(set_count, Ordering::SeqCst);
    }

    /// Fails if the view has been withdrawn.
    pub(crate) fn check(&self, view: &View) -> Result<(), Malformed> {
        if view.set_count == INTRODUCTION
            && self.valid().iter().any(|valid| valid.topology == view.topology)
        {
            return Err(Malformed("the peer's command line is in use now"));
        }
        match view.set_count >= self.0.set_count.load(Ordering::SeqCst) {
            true => Ok(()),
            false => Err(Malformed("the peer's command line lacks a pool that was added")),
        }
    }

    pub(crate) fn valid(&self) -> Vec<Arc<View>> {
        let all = self.0.all.lock().expect("no core panicked here");
        all.iter().filter(|view| self.check(view).is_ok()).cloned().collect()
    }

    /// Identifies the whole command line in a hello. It is 0 if the node has no view to offer.
    pub(crate) fn fingerprint(&self) -> u64 {
        if self.valid().is_empty() { 0 } else { self.0.fingerprint }
    }
}

impl View {
    /// The view's number of one of this node's peers, if it has that node.
    pub(crate) fn number_of(&self, node: NodeIndex) -> Option<NodeIndex> {
        self.nodes.iter().position(|own| *own == node).map(|at| NodeIndex(at as u16))
    }

    pub(crate) fn own_node(&self, number: NodeIndex) -> Option<NodeIndex> {
        self.nodes.get(usize::from(number.0)).copied()
    }

    /// A local answer to a call that only nodes with equal command lines may exchange.
    pub(crate) fn intercept(call: &Call) -> Option<CallAnswer> {
        match call {
            Call::Pools => Some(CallAnswer::Pools(PoolState::OtherPools)),
            Call::Format { .. } | Call::Mark { .. } => {
                Some(CallAnswer::Refused("its command line lists other pools".to_owned()))
            }
            _ => None,
        }
    }

    /// Translates this node's answer for the peer, and omits what the view lacks.
    pub(crate) fn export(&self, answer: CallAnswer) -> CallAnswer {
        let set = |set| self.sets.iter().position(|own| *own == set).map(|at| SetIndex(at as u16));
        renumber(answer, |node| self.number_of(node), set)
    }

    /// Translates the peer's answer for this node.
    pub(crate) fn import(&self, answer: CallAnswer) -> CallAnswer {
        let set = |set: SetIndex| self.sets.get(usize::from(set.0)).copied();
        renumber(answer, |node| self.own_node(node), set)
    }
}

fn renumber(
    mut answer: CallAnswer,
    node: impl Fn(NodeIndex) -> Option<NodeIndex>,
    set: impl Fn(SetIndex) -> Option<SetIndex>,
) -> CallAnswer {
    let keep_set = |listed: &mut SetIndex| set(*listed).map(|number| *listed = number).is_some();
    match &mut answer {
        CallAnswer::PositionReports(reports) => {
            reports.retain_mut(|report| keep_set(&mut report.set))
        }
        CallAnswer::Positions(all) => all.retain_mut(|one| keep_set(&mut one.listed.0)),
        CallAnswer::Description(description) => {
            description.connected = description.connected.drain(..).filter_map(node).collect();
        }
        _ => {}
    }
    answer
}

#[cfg(test)]
mod tests {
    use basalt_engine::units::DriveIndex;

    use super::*;
    use crate::wire::message::{Description, ServedPosition};

    /// A view of four nodes and three sets that omits the first two nodes and their set.
    fn without_first_pool() -> View {
        let (nodes, sets) = ([2, 3].map(NodeIndex).to_vec(), [1, 2].map(SetIndex).to_vec());
        View { topology: [1; 32], nodes, sets, set_count: 3 }
    }

    #[test]
    fn nodes_and_listed_sets_are_renumbered_and_served_sets_are_not() {
        let view = without_first_pool();
        let positions = |pairs: &[(u16, u16)]| {
            let at = |set| (SetIndex(set), DriveIndex(1));
            let one = |&(listed, served)| ServedPosition { listed: at(listed), served: at(served) };
            CallAnswer::Positions(pairs.iter().map(one).collect())
        };
        assert_eq!(view.export(positions(&[(0, 0), (2, 2)])), positions(&[(1, 2)]));
        assert_eq!(view.import(positions(&[(1, 2), (2, 3)])), positions(&[(2, 2)]));

        let connected = |nodes: &[u16]| {
            let connected = nodes.iter().copied().map(NodeIndex).collect();
            CallAnswer::Description(Description { version: "1".into(), up_seconds: 1, connected })
        };
        assert_eq!(view.export(connected(&[0, 3])), connected(&[1]));
        assert_eq!(view.import(connected(&[0])), connected(&[2]));
    }

    #[test]
    fn a_view_without_added_sets_stays_withdrawn() {
        let (views, view) = (Views::of(&[2; 32]), without_first_pool());
        views.add(view.clone());
        views.raise_set_count(3);
        assert!(views.check(&view).is_ok() && views.fingerprint() != 0);
        views.raise_set_count(4);
        views.add(view.clone());
        assert!(views.check(&view).is_err() && views.valid().is_empty());
        assert_eq!(views.fingerprint(), 0);
    }
}
