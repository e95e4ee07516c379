//! Checks after all faults are cleared: the nodes converge within a time limit, no unexpected data
//! is live, and every bucket accepts writes.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::seam::{Clock, Spawn};
use basalt_engine::sim::SimRuntime;
use basalt_store::{Condition, Deletion, Error, Put, StorageClass, SyncCounts, SyncState};
use bytes::Bytes;
use futures_channel::oneshot;
use futures_util::future::{Either, select};

use super::clients::Shared;
use super::node::{self, Machine};
use super::{Options, REST_MAX, inspect, overflow, scripted};

/// After this time, an unfinished bucket deletion counts as abandoned.
const CLOSERS_ARE_GONE: Duration = Duration::from_secs(11);
/// After the faults, a drive is replaced if it stays offline or damaged for these times. Damage may
/// be a transient read error, so the drive is first read again after 10, 30 and 70 s.
const EXCHANGE_AFTER: Duration = Duration::from_secs(30);
const EXCHANGE_DAMAGED_AFTER: Duration = Duration::from_secs(90);
/// The most tasks in a converged cluster, per drive and per node (I20). A node runs each worker of
/// a set once, so those count per drive where it has one drive of each set.
const TASKS_MAX: (usize, usize) = (10, 32);
/// The number of tasks per peer connection, at both ends together.
const TASKS_OF_LANE: usize = 3;
/// How long the task count may exceed its limit. This is shorter than the product's timeouts, so
/// that a task which waits for one is noticed.
const REQUESTS_END_WITHIN: Duration = Duration::from_secs(2);

/// Checks that no object is live in a deleted bucket (I15).
pub(super) async fn judge_buckets(runtime: &SimRuntime, shared: &Rc<Shared>) {
    let there = ask(runtime, shared, |store| async move {
        let buckets = store.buckets().list().await.expect("a sound node answers");
        buckets.into_iter().map(|bucket| bucket.incarnation).collect::<BTreeSet<_>>()
    })
    .await;
    let live = inspect::live_buckets(&shared.hosts(), &shared.observer).await;
    let dead: Vec<_> = live.difference(&there).collect();
    assert!(dead.is_empty(), "I15: objects are live in buckets that were deleted: {dead:?}");
}

/// Checks that every remaining bucket accepts writes. `may_be_apart` means that clocks may be
/// skewed or slow.
pub(super) async fn write_to_every_bucket(
    runtime: &SimRuntime,
    shared: &Rc<Shared>,
    may_be_apart: bool,
) {
    runtime.sleep(CLOSERS_ARE_GONE).await;
    ask(runtime, shared, move |store| async move {
        for bucket in store.buckets().list().await.expect("a sound node answers") {
            let key = Bytes::from_static(b"after the storm");
            let put = Put {
                bucket: bucket.name.clone(),
                key: key.clone(),
                size: 0,
                class: StorageClass::Standard,
                metadata: Vec::new(),
                tags: Vec::new(),
                condition: Condition::None,
            };
            let write = || async {
                store.objects().put(put.clone(), &mut scripted::Whole::new(Bytes::new())).await
            };
            let mut written = write().await;
            if written.is_err() && may_be_apart {
                // With skewed clocks, a request that finds the bucket closing must wait longer
                // before it takes over.
                store.runtime().clone().sleep(CLOSERS_ARE_GONE).await;
                written = write().await;
            }
            let may_go = bucket.name != super::clients::BUCKETS[0];
            if may_go && matches!(written, Err(Error::NoSuchBucket)) {
                // The bucket was closing, and its deletion has now completed.
                assert_eq!(
                    store.buckets().get(&bucket.name).await.err(),
                    Some(Error::NoSuchBucket)
                );
                continue;
            }
            let written =
                written.unwrap_or_else(|error| panic!("{} takes no writes: {error}", bucket.name));
            let condition = Condition::None;
            let deletion =
                Deletion { key, version: written.name, condition, may_bypass_governance: false };
            store
                .objects()
                .delete(&bucket.name, &deletion)
                .await
                .expect("it was there a moment ago");
        }
    })
    .await;
}

/// Describes the keys that still have to move to other sets, if there are any.
pub(super) async fn unmoved(runtime: &SimRuntime, shared: &Rc<Shared>) -> Option<String> {
    let store = |store: node::SimStore| async move {
        let assignment =
            store.registers().current_assignment().await.map_err(|error| error.to_string())?;
        if let Some(left) = overflow::remaining(&store).await.map_err(|error| error.to_string())? {
            let shares =
                Vec::from_iter(store.sets().indexes().map(|it| assignment.share_bytes(it)));
            return Err(format!(
                "an overflow record is left: {left:?}; shares in bytes: {shares:?}"
            ));
        }
        let counts = assignment.counts();
        let has_ended = !assignment.has_moves_left()
            && assignment.decommission().is_none()
            && counts.len() == usize::from(store.sets().count());
        let all_have = assignment.has_decommissions() || counts.iter().all(|count| *count > 0);
        if has_ended && all_have { Ok(()) } else { Err(format!("keys move: {assignment:?}")) }
    };
    ask(runtime, shared, store).await.err()
}

/// Runs `question` on the first store of a serving node.
pub(super) async fn ask<T: 'static, F: Future<Output = T> + 'static>(
    runtime: &SimRuntime,
    shared: &Rc<Shared>,
    question: impl FnOnce(node::SimStore) -> F,
) -> T {
    let node = shared.serving().first().cloned().expect("it was started again");
    let (sender, receiver) = oneshot::channel();
    let answer = question(node.stores[0].clone());
    node.cores[0].spawn(async move {
        // The receiver is dropped only if the run has failed.
        let _ = sender.send(answer.await);
    });
    let limit = runtime.sleep(REST_MAX);
    match select(receiver, std::pin::pin!(limit)).await {
        Either::Left((answer, _)) => answer.expect("the node lives"),
        Either::Right(_) => panic!("a store does not answer within {REST_MAX:?}"),
    }
}

/// Checks that no tasks have leaked (I20). Each simulated drive request is a task too, so a background
/// task may exceed the limit while its requests are in flight.
async fn check_tasks(runtime: &SimRuntime, drives: usize, machine: &Machine) {
    let (each, more) = TASKS_MAX;
    let limit = each * drives + more * machine.nodes() + machine.lanes() * TASKS_OF_LANE;
    let deadline = runtime.now().plus(REQUESTS_END_WITHIN);
    while runtime.task_count() > limit {
        assert!(runtime.now() < deadline, "I20: {} tasks at rest", runtime.task_count());
        runtime.sleep(Duration::from_millis(10)).await;
    }
}

/// Waits until the cluster has converged, and replaces drives that stay offline or damaged.
pub(super) async fn come_to_rest(runtime: &SimRuntime, shared: &Rc<Shared>, machine: &Machine) {
    let healed = runtime.now();
    let deadline = healed.plus(REST_MAX + shared.options.body_max());
    let background = inspect::Background {
        uploads_end: machine.upload_expiry.is_some(),
        widens: machine.widening_interval.is_some(),
    };
    let mut were_hopeless = BTreeSet::new();
    inspect::verify_indexes(&shared.hosts()).await;
    loop {
        let hosts = shared.hosts();
        let mut unrest = inspect::unrest(&hosts, &shared.observer, background).await;
        if unrest.is_empty() && machine.purge_pause.is_some() {
            unrest = inspect::unpurged(&hosts, &shared.observer).await;
        }
        if machine.growth.sets > 0 || machine.has_several_pools {
            unrest.extend(unmoved(runtime, shared).await);
        }
        // A request may still be running after its client has stopped waiting.
        let nodes = shared.serving();
        let stores = nodes.iter().flat_map(|node| &node.stores);
        let renewed: usize = stores.clone().map(|store| store.registers().renewed_leases()).sum();
        if renewed > 0 {
            unrest.push(format!("{renewed} leases are still being renewed"));
        }
        let admitted: u64 = stores.map(|store| store.admitted_bytes()).sum();
        if admitted > 0 {
            unrest.push(format!("{admitted} bytes of payload in memory"));
        }
        if unrest.is_empty() {
            shared.rest.set(runtime.now().since(healed));
            check_tasks(runtime, hosts.len(), machine).await;
            let spoiled = machine.wires.fleet.network.streams.spoiled();
            assert_eq!(spoiled, 0, "connections go on over which a changed bit has come");
            return;
        }
        // The operator replaces drives that are damaged or stay offline. That takes two consecutive
        // checks, because a drive is briefly offline while it is reopened.
        let passed = runtime.now().since(healed);
        let mut hopeless_now = BTreeSet::new();
        for ((set, position), (_, host)) in hosts.iter() {
            let hopeless = match host.drive() {
                Some(drive) => {
                    let is_damaged = drive.damaged().is_some() || drive.unreadable_pages() > 0;
                    is_damaged && passed >= EXCHANGE_DAMAGED_AFTER
                }
                None => passed >= EXCHANGE_AFTER,
            };
            if hopeless {
                hopeless_now.insert((*set, *position));
            }
        }
        for (set, position) in hopeless_now.intersection(&were_hopeless) {
            machine.place(*set, *position).exchange_victim();
        }
        were_hopeless = hopeless_now;
        let late = runtime.now() >= deadline;
        assert!(!late, "no rest after {REST_MAX:?}:\n{}", unrest.join("\n"));
        runtime.sleep(Duration::from_secs(2)).await;
    }
}

/// Repairs the cluster records, if the loss of as many drives as the parity would leave every set
/// read-only. A read may rewrite a record whose copies differ, and read-only sets cannot finish that.
///
/// This runs the passes itself, because the background task pauses for minutes after a slow one.
pub(super) async fn repair_records(
    runtime: &SimRuntime,
    shared: &Rc<Shared>,
    machine: &Machine,
    options: &Options,
) {
    let stay_writable = 2 * options.survivable() < options.drives;
    if stay_writable || options.sets == 1 || !machine.syncs_records {
        return;
    }
    let deadline = runtime.now().plus(REST_MAX);
    loop {
        let (pass, sets) = ask(runtime, shared, |store| async move {
            let pass = store.values().records().sync(&mut SyncState::default(), &|_| ()).await;
            (pass, Vec::from_iter(store.sets().indexes()))
        })
        .await;
        let differing = inspect::differing_records(&shared.hosts(), &shared.observer, &sets).await;
        if differing.is_empty() && matches!(pass, Ok(SyncCounts { repaired: 0, failed: 0, .. })) {
            return;
        }
        assert!(
            runtime.now() < deadline,
            "the copies of {differing:?} still differ after {pass:?}"
        );
        come_to_rest(runtime, shared, machine).await;
    }
}
