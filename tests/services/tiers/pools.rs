//! Tiering while a pool is added and another is decommissioned. A node fails while keys or tier
//! references move. Each reference must follow its version, so that a deletion still frees the tier.

use std::rc::Rc;
use std::time::Duration;

use basalt_engine::seam::Clock;
use basalt_engine::units::{Incarnation, Key, Keyspace, SetIndex};
use basalt_jobs::Jobs;
use basalt_sets::format::set_keys::SET_TIER_REFERENCES;
use basalt_sets::register::range::Range;
use basalt_store::Store;
use basalt_world::node_failure::{DETECTION, await_work};
use bytes::Bytes;

use super::{Cluster, Objects};

/// Includes the time for which a decommissioned set waits before it is removed.
pub(crate) const MOVES_MAX: Duration = Duration::from_secs(900);

pub(crate) async fn run(cluster: &Rc<Cluster>) {
    let mut objects = Objects::configure(cluster).await;
    for _ in 0..2 {
        objects.make_work_due().await;
        objects.await_workers().await;
    }

    cluster.restart_with_added_sets().await;
    work_during_a_fault(&mut objects).await;
    await_work(&cluster.world, "the rebalance", MOVES_MAX, async || !has_moves(cluster).await)
        .await;
    await_references(&objects).await;

    let SetIndex(set) = set_of(&cluster.store(), &objects.live[cluster.below(4)].path);
    let started = cluster.store().rebalancer().start_decommission(set..set + 1).await;
    started.expect("a cluster without faults starts a decommission");
    work_during_a_fault(&mut objects).await;
    let is_removed = async || {
        let is_removed_on = |node| cluster.store_of(node).sets().removed().contains(SetIndex(set));
        cluster.healthy_nodes().into_iter().all(is_removed_on)
    };
    await_work(&cluster.world, "the decommission", MOVES_MAX, is_removed).await;
    cluster.unplug(SetIndex(set));
    await_references(&objects).await;
    objects.await_workers().await;

    for object in std::mem::take(&mut objects.live) {
        cluster.request(("DELETE", &object.path, &[], b"")).await.expect("a quorum is online");
    }
    objects.await_workers().await;
    await_references(&objects).await;
}

/// Fails a node that moves keys, or one that begins to move their references.
async fn work_during_a_fault(objects: &mut Objects<'_>) {
    let cluster = objects.cluster;
    if cluster.below(2) == 0 {
        cluster.fail_busy_node("rebalance").await;
    } else {
        let deadline = cluster.world.now().plus(MOVES_MAX);
        while has_moves(cluster).await {
            assert!(cluster.world.now() < deadline, "keys still move after {MOVES_MAX:?}");
            cluster.world.sleep(Duration::from_secs(1)).await;
        }
        cluster.fail_stepping_node("lifecycle").await;
    }
    cluster.world.sleep(DETECTION).await;
    objects.make_work_due().await;
    objects.await_workers().await;
    cluster.recover().await;
}

pub(crate) async fn has_moves(cluster: &Cluster) -> bool {
    let store = cluster.store();
    let assignment = store.registers().current_assignment().await.expect("a quorum is online");
    assignment.sets() < store.sets().count().into() || assignment.has_moves_left()
}

fn key_of(path: &str) -> &[u8] {
    path.strip_prefix("/bucket/").expect("there is one bucket").as_bytes()
}

fn set_of(store: &Store, path: &str) -> SetIndex {
    store.registers().place("bucket", key_of(path)).set
}

/// Waits until each version has one reference on its own set and a spare on another, and no other
/// reference is left.
async fn await_references(objects: &Objects<'_>) {
    let are_in_place = async || {
        let store = objects.cluster.store();
        let mut references = references(&store).await;
        for object in &objects.live {
            let home = set_of(&store, &object.path);
            let is_of_object = |one: &mut Reference| one.value.ends_with(key_of(&object.path));
            let (spares, own): (Vec<_>, Vec<_>) =
                references.extract_if(.., is_of_object).partition(|one| one.is_spare);
            if !own.iter().map(|one| one.set).eq([home]) || spares.iter().all(|one| one.set == home)
            {
                tracing::debug!(object.path, ?home, ?own, ?spares, "waiting for a tier reference");
                return false;
            }
        }
        references.is_empty()
    };
    objects.cluster.await_work("moving the tier references", are_in_place).await;
}

#[derive(Debug)]
struct Reference {
    set: SetIndex,
    is_spare: bool,
    /// The reference's value, which ends with the object's key.
    value: Bytes,
}

async fn references(store: &Store) -> Vec<Reference> {
    let prefix = Key::new(Keyspace::System, Incarnation::default(), SET_TIER_REFERENCES.as_bytes());
    let (registers, mut references) = (store.registers(), Vec::new());
    for set in store.sets().indexes() {
        let mut range = Range::all(set, prefix.clone());
        while let Some((key, record)) = range.next(&registers).await.expect("all drives are online")
        {
            let (is_spare, value) = (key.name().ends_with(b".1"), record.metadata());
            references.push(Reference { set, is_spare, value });
        }
    }
    references
}
