//! One erasure set goes back to a snapshot while the other does not: what stays on tiers, and how the
//! sets are found to disagree.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::units::Key;
use basalt_jobs::{Jobs, LifecyclePass, TierSweep};
use basalt_sets::rules::lifecycle::{Rule, Rules, Transition, TransitionTime};
use basalt_store::{Store, TierRequest};
use basalt_world::scripted::{BUCKET, ScriptedCluster, Setting, tell};
use bytes::Bytes;
use futures_util::FutureExt;

use super::kept_data::{
    ADDED, FIRST, FullSet, KEYS, delete, fill, growing, keys, move_keys, moved_keys, restart,
    snapshot_added_set, swap_added_set, warnings,
};

const TIER: &str = "COLD";
const MINUTE: Duration = Duration::from_secs(60);

/// A tier on which each version has one chunk.
#[derive(Default)]
struct Tier(Rc<RefCell<BTreeMap<String, Bytes>>>, Rc<Cell<Replies>>);

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Replies {
    #[default]
    Arrive,
    /// The tier stores a chunk, but the transition does not learn that.
    AreLost,
}

impl Tier {
    /// The store of the node as it runs now, connected to this tier.
    fn store(&self, cluster: &ScriptedCluster) -> Store {
        let (store, chunks) = (cluster.store().for_records(), Rc::clone(&self.0));
        let replies = Rc::clone(&self.1);
        store.payload_io().set_tier_transport(Rc::new(move |_, request| {
            let is_lost =
                replies.get() == Replies::AreLost && matches!(request, TierRequest::Send { .. });
            let mut chunks = chunks.borrow_mut();
            let answer = match request {
                TierRequest::Check => None,
                TierRequest::Send { name, bytes, .. } => chunks.insert(name, bytes),
                TierRequest::Remove { name } => chunks.remove(&name),
                TierRequest::Find { name } => chunks.get(&name).map(|it| it.slice(..1)),
                TierRequest::Fetch { name, span } => {
                    Some(chunks[&name].slice(span.start as usize..span.end as usize))
                }
            };
            let answer =
                if is_lost { Err("no reply".into()) } else { Ok(answer.unwrap_or_default()) };
            std::future::ready(answer).boxed_local()
        }));
        store
    }

    async fn fill(&self, cluster: &ScriptedCluster) {
        fill(cluster).await;
        self.transition(cluster).await;
        assert_eq!(self.0.borrow().len(), KEYS);
    }

    async fn transition(&self, cluster: &ScriptedCluster) {
        let store = self.store(cluster);
        let transition = Some(Transition { when: TransitionTime::Days(0), tier: TIER.to_owned() });
        let rules = Rules(vec![Rule { is_enabled: true, transition, ..Rule::default() }]);
        store.buckets().set_rules(BUCKET, Some(&rules)).await.unwrap();
        let mut pass = LifecyclePass::begin(&store.lifecycle(), BUCKET).await.unwrap().unwrap();
        while !pass.step(&async |_, _| ()).await.unwrap().is_last {}
    }

    /// Returns the chunks that are left, and the number of warnings.
    async fn sweep(&self, cluster: &ScriptedCluster) -> (usize, usize) {
        if let Some(mut sweep) =
            TierSweep::begin(&self.store(cluster).tiering(), TIER).await.unwrap()
        {
            while !sweep.step().await.unwrap() {}
        }
        (self.0.borrow().len(), warnings(cluster))
    }
}

#[test]
fn a_tier_keeps_the_data_of_keys_that_moved_after_the_snapshot() {
    tell(4, growing(), async |cluster| {
        let tier = Tier::default();
        tier.fill(cluster).await;
        restart(cluster).await;
        let others = snapshot_added_set(cluster).await;
        move_keys(cluster).await;
        swap_added_set(cluster, &others).await;
        assert_eq!(tier.sweep(cluster).await, (KEYS, 1));

        swap_added_set(cluster, &others).await;
        assert_eq!(tier.sweep(cluster).await, (KEYS, 0));
        for key in keys() {
            delete(cluster, &key).await;
        }
        assert_eq!(tier.sweep(cluster).await, (0, 0));
    });
}

#[test]
fn a_tier_keeps_the_data_of_keys_that_were_written_after_the_snapshot_until_it_is_deleted_there() {
    tell(4, growing(), async |cluster| {
        let tier = Tier::default();
        restart(cluster).await;
        move_keys(cluster).await;
        let others = snapshot_added_set(cluster).await;
        tier.fill(cluster).await;
        swap_added_set(cluster, &others).await;
        assert_eq!(tier.sweep(cluster).await, (KEYS, 1));

        for key in keys() {
            delete(cluster, &key).await;
        }
        assert_eq!(tier.sweep(cluster).await, (moved_keys(cluster, BUCKET).len(), 1));
        tier.0.borrow_mut().clear();
        assert_eq!(tier.sweep(cluster).await, (0, 0));
        assert!(!tier.store(cluster).tiering().needs_tier(TIER).await.unwrap());
    });
}

#[test]
fn a_tier_keeps_the_data_of_transitions_that_ended_after_the_snapshot() {
    tell(4, growing(), async |cluster| {
        let tier = Tier::default();
        restart(cluster).await;
        move_keys(cluster).await;
        fill(cluster).await;
        tier.1.set(Replies::AreLost);
        tier.transition(cluster).await;
        let others = snapshot_added_set(cluster).await;
        tier.1.set(Replies::Arrive);
        tier.transition(cluster).await;
        assert_eq!(tier.sweep(cluster).await, (KEYS, 0));
        cluster.store().buckets().set_rules(BUCKET, None).await.unwrap();
        swap_added_set(cluster, &others).await;
        for _ in 0..2 {
            assert_eq!(tier.sweep(cluster).await, (KEYS, 1));
        }
    });
}

#[test]
fn a_tier_frees_the_data_of_keys_that_moved_and_were_deleted_before_a_sweep() {
    tell(5, growing(), async |cluster| {
        let tier = Tier::default();
        restart(cluster).await;
        tier.fill(cluster).await;
        move_keys(cluster).await;
        for key in keys() {
            delete(cluster, &key).await;
        }
        cluster.pass(2 * MINUTE).await;
        assert_eq!(tier.sweep(cluster).await, (0, 0));
    });
}

#[test]
fn a_set_restored_to_before_a_move_is_flagged_until_the_operator_accepts_it() {
    tell(4, growing(), async |cluster| {
        restart(cluster).await;
        let others = snapshot_added_set(cluster).await;
        move_keys(cluster).await;
        let is_older = async || cluster.store().rebalancer().is_older_than_a_move(ADDED).await;
        assert_eq!(is_older().await, Ok(false));
        swap_added_set(cluster, &others).await;
        assert_eq!(is_older().await, Ok(true));
        assert_eq!(cluster.store().rebalancer().accept_older_set(ADDED).await, Ok(true));
        assert_eq!(is_older().await, Ok(false));
    });
}

#[test]
fn records_whose_data_overflowed_after_the_snapshot_are_found() {
    tell(4, Setting { tamper: Some(Rc::new(FullSet)), ..growing() }, async |cluster| {
        restart(cluster).await;
        cluster.store().rebalancer().pause().await.unwrap();
        let others = snapshot_added_set(cluster).await;
        fill(cluster).await;
        let count_lost = async || {
            let (inspector, lost) = (cluster.store().inspector(), Cell::new(0));
            let count = async |key: &Key| {
                let is_lost = inspector.has_lost_data(FIRST, key).await.unwrap();
                lost.set(lost.get() + usize::from(is_lost));
            };
            inspector.visit_keys_with_remote_data(FIRST, count).await.unwrap();
            lost.get()
        };
        assert_eq!(count_lost().await, 0);
        swap_added_set(cluster, &others).await;
        assert_eq!(count_lost().await, KEYS);
        delete(cluster, "0").await;
        assert_eq!(count_lost().await, KEYS - 1);
    });
}
