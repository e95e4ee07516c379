//! An operator reshapes the only pool during an ordinary run, with its clients and faults. The drives of the
//! two pools share their space. Afterwards all nodes lose power and start without the pool that was given up.
//!
//! [`super::rolling`] has the reshapes by a rolling restart.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use basalt_config::topology::reshape::{LayoutChange, PoolDrives};
use basalt_engine::level::FeatureLevel;
use basalt_engine::seam::{Clock, Spawn};
use basalt_engine::sim::{Prng, SimRuntime};
use basalt_engine::units::SetIndex;
use basalt_jobs::{Jobs, PoolError, RESHAPE_RECORD, Reshape, ReshapePhase, ReshapeSide};
use basalt_net::quorum::Quorums;
use basalt_store::minio::to_json;
use futures_channel::oneshot;
use futures_util::future::{OptionFuture, join};

use super::clients::{Answer, Client, Shared};
use super::convergence::{ask, come_to_rest};
use super::nemesis::Nemesis;
use super::node::{Growth, Machine, SimStore};
use super::node_failure::await_work;
use super::{Options, REST_MAX, Ran, decommission, processes};

/// The id of a deployment's first plan.
pub(super) const PLAN: u32 = 1;
const STEP_INTERVAL: Duration = Duration::from_secs(1);
const TURNS_WITH_LITTLE_ROOM: u32 = 15;
const ROOM_BYTES_MAX: u64 = 200_000;

#[derive(Clone, Copy, Debug)]
pub struct Scenario {
    /// How long after the start of the reshape the operator cancels it.
    cancels_after: Option<Duration>,
    /// The seed of [`limit_room`], if the copies have little room.
    little_room: Option<u64>,
}

pub fn run(seed: u64) -> Ran {
    let shape = |options: &mut Options| {
        decommission::shape(seed, options);
        let mut prng = Prng::new(seed ^ 0x5ba9_0000);
        let (old_sets, new_sets) = (1 + prng.index(2), 1 + prng.index(2));
        let after = prng.duration(Duration::ZERO..Duration::from_secs(12));
        (options.sets, options.growth) = (old_sets + new_sets, Growth { sets: new_sets, after });
        (options.decommission, options.first_level) = (None, FeatureLevel::NEWEST);
        let cancels_after = prng.duration(Duration::ZERO..Duration::from_secs(25));
        let cancels_after = (prng.below(3) == 0).then_some(cancels_after);
        let little_room = (prng.below(2) == 0).then(|| prng.next_u64());
        options.reshape = Some(Scenario { cancels_after, little_room });
    };
    match seed.is_multiple_of(3) {
        true => super::run_with(seed, None, Quorums::of, shape),
        false => super::run_cluster_with(seed, None, Quorums::of, shape),
    }
}

/// Formats the old pool, stores the plan, and stops all nodes.
pub(super) async fn found_and_plan(nemesis: &mut Nemesis) {
    let grown = nemesis.machine.clone();
    nemesis.machine = grown.founded();
    nemesis.start(false).await;
    begin(&nemesis.runtime, &nemesis.shared, &grown).await;
    (0..grown.nodes()).for_each(|node| processes::kill(&grown, &nemesis.shared, node, false));
    nemesis.machine = grown;
}

/// Stores the plan on nodes that serve the old pool. Each new drive gets the directory of an old drive on its
/// node, while there is one.
pub(super) async fn begin(runtime: &SimRuntime, shared: &Rc<Shared>, grown: &Machine) {
    let (first_new, drives) = (grown.places.len() - grown.growth.sets, grown.places[0].len());
    let positions =
        |sets: std::ops::Range<usize>| sets.flat_map(|set| (0..drives).map(move |at| (set, at)));
    let name = |(set, at): (usize, usize)| format!("/{set}/{at}");
    let (mut unshared, mut new) = (Vec::from_iter(positions(0..first_new)), Vec::new());
    for (set, at) in positions(first_new..grown.places.len()) {
        let twin =
            unshared.iter().position(|old| grown.node_of(old.0, old.1) == grown.node_of(set, at));
        let twin = twin.map(|index| unshared.remove(index));
        twin.inspect(|old| grown.places[set][at].share_space_with(&grown.places[old.0][old.1]));
        new.push(name(twin.unwrap_or((set, at))));
    }
    let pool = |drives_named| PoolDrives {
        argument: String::new(),
        set_drives: drives,
        drives: drives_named,
    };
    let before = vec![pool(positions(0..first_new).map(name).collect())];
    let change = LayoutChange { before, pool: 0, new: pool(new), words: Vec::new() };
    let (old, new) = (0..first_new as u16, first_new as u16..grown.places.len() as u16);
    ask(runtime, shared, async move |store: SimStore| {
        let rebalancer = store.for_records().rebalancer();
        let drive_bytes = rebalancer.smallest_drive_bytes(old.clone()).await;
        let [old, new] =
            [old, new].map(|sets| ReshapeSide { sets, drive_bytes, original_bytes: 0 });
        let (phase, deployment) = (ReshapePhase::Planned, store.sets().deployment().to_string());
        let plan = Reshape { revision: 0, id: 0, phase, deployment, old, new, change };
        loop {
            match rebalancer.begin_reshape(plan.clone()).await {
                Ok(stored) => return assert_eq!(stored.id, PLAN),
                Err(PoolError::Store(_)) => store.runtime().sleep(STEP_INTERVAL).await,
                Err(refusal) => panic!("the plan is refused: {refusal}"),
            }
        }
    })
    .await;
}

/// Takes the steps of the plan, as the first core of every node does.
pub(super) async fn follow(store: SimStore, delay: Duration) {
    store.runtime().sleep(delay).await;
    while !store.rebalancer().advance_reshape(PLAN).await.is_ok_and(|plan| plan.phase.is_finished())
    {
        store.runtime().sleep(STEP_INTERVAL).await;
    }
}

/// What the two tasks of the operator share.
#[derive(Default)]
struct Limiting {
    /// The true size of the drives in the plan, once it may have been changed.
    real_bytes: Cell<Option<u64>>,
    is_cancelling: Cell<bool>,
}

/// Has the copies wait as on nearly full drives, but without refusing clients. For a while it enlarges the drives
/// in the plan, so that the margin takes all but a little of the free space.
async fn limit_room(mut client: Client, seed: u64, limiting: Rc<Limiting>) {
    let mut prng = Prng::new(seed);
    let real_bytes = loop {
        client.runtime.sleep(STEP_INTERVAL).await;
        let read = async |store: SimStore| store.for_records().rebalancer().reshape().await;
        match client.ask(read).await.1 {
            Answer::Done(Ok(Some(plan))) if plan.phase != ReshapePhase::Planned => {
                break plan.new.drive_bytes;
            }
            _ => {}
        }
    };
    limiting.real_bytes.set(Some(real_bytes));
    for turn in (0..TURNS_WITH_LITTLE_ROOM).rev() {
        // Copies always leave 1/128 of a drive free for one source, and 1/64 or more for the others.
        let (room, factor) =
            (prng.below(ROOM_BYTES_MAX) >> prng.below(8), [128, 128, 64][prng.index(3)]);
        let size = move |free: u64| match turn {
            0 => real_bytes,
            _ => real_bytes.max(free.saturating_sub(room) * factor),
        };
        let limiting = Rc::clone(&limiting);
        let resize = move |store| resize(store, Rc::clone(&limiting), size);
        decommission::command(&mut client, Duration::ZERO, false, resize).await;
        client.runtime.sleep(prng.duration(Duration::ZERO..Duration::from_secs(6))).await;
    }
}

/// Changes the size of the drives in the plan. `size` gets the free bytes of the fullest drive that receives data.
///
/// The start of a move and its cancellation fix the sets' shares by that size, so they get the true size.
async fn resize(
    store: SimStore,
    limiting: Rc<Limiting>,
    size: impl FnOnce(u64) -> u64,
) -> Result<(), PoolError> {
    let store = store.for_records();
    let read = store.values().get_for_update(RESHAPE_RECORD).await?;
    let mut plan: Reshape =
        serde_json::from_slice(read.bytes.as_deref().expect("it was stored")).expect("a plan");
    if plan.phase.is_finished() {
        return Ok(());
    }
    let mut drives = Vec::new();
    for set in plan.direction().1.sets.clone() {
        drives.extend(store.rebalancer().statuses(SetIndex(set)).await);
    }
    let assignment = store.registers().current_assignment().await?;
    let has_shares = assignment.is_leaving(SetIndex(plan.direction().0.sets.start))
        && (plan.phase == ReshapePhase::Reverting || !limiting.is_cancelling.get());
    let bytes = match has_shares {
        true => size(drives.iter().map(|drive| drive.free_bytes).min().unwrap_or(0)),
        false => limiting.real_bytes.get().expect("it is noted first"),
    };
    (plan.old.drive_bytes, plan.new.drive_bytes, plan.revision) = (bytes, bytes, plan.revision + 1);
    Ok(store.values().update(read, Some(to_json(&plan))).await?)
}

/// Waits for the end of the reshape, and deletes the drives that it has given up.
pub(super) async fn await_end(
    runtime: &SimRuntime,
    shared: &Rc<Shared>,
    machine: &Machine,
) -> Reshape {
    let read = async || {
        let plan = ask(runtime, shared, async |store: SimStore| store.rebalancer().reshape().await);
        plan.await.ok().flatten().filter(|plan| plan.phase.is_finished())
    };
    let found = std::cell::RefCell::new(None);
    let has_ended = async || {
        let plan = read().await;
        found.replace(plan);
        found.borrow().is_some()
    };
    await_work(runtime, "the reshape", REST_MAX, has_ended).await;
    machine.places.iter().flatten().for_each(|place| place.end_sharing());
    found.take().expect("it has ended")
}

pub(super) struct Operator(oneshot::Receiver<()>);

impl Operator {
    pub(super) fn start(scenario: Scenario, mut client: impl FnMut() -> Client) -> Self {
        let state = Rc::new(Limiting::default());
        let (mut client, limiting) = (
            client(),
            scenario.little_room.map(|seed| limit_room(client(), seed, Rc::clone(&state))),
        );
        let (sender, done) = oneshot::channel();
        let cancel = async |store: SimStore| {
            let rebalancer = store.for_records().rebalancer();
            // The rest of the run needs both pools formatted.
            while rebalancer
                .reshape()
                .await?
                .is_some_and(|plan| plan.phase == ReshapePhase::Planned)
            {
                store.runtime().sleep(STEP_INTERVAL).await;
            }
            match rebalancer.cancel_reshape().await {
                Err(PoolError::NotReshaping) => Ok(()),
                outcome => outcome.map(drop),
            }
        };
        client.runtime.clone().spawn(async move {
            let cancelling = async {
                if let Some(delay) = scenario.cancels_after {
                    client.runtime.sleep(delay).await;
                    state.is_cancelling.set(true);
                    if let Some(real_bytes) = state.real_bytes.get() {
                        let restore =
                            move |store| resize(store, Rc::clone(&state), move |_| real_bytes);
                        decommission::command(&mut client, Duration::ZERO, false, restore).await;
                    }
                    decommission::command(&mut client, Duration::ZERO, false, cancel).await;
                }
            };
            join(cancelling, OptionFuture::from(limiting)).await;
            sender.send(()).expect("the run waits for this");
        });
        Self(done)
    }

    /// Call it once all faults are cleared. Returns the new configuration.
    pub(super) async fn finish(
        self,
        runtime: &SimRuntime,
        shared: &Rc<Shared>,
        machine: Machine,
    ) -> Machine {
        come_to_rest(runtime, shared, &machine).await;
        self.0.await.expect("the operator finishes");
        let plan = await_end(runtime, shared, &machine).await;
        come_to_rest(runtime, shared, &machine).await;
        let machine = Machine { is_reshaping: false, ..machine };
        decommission::restart_without(plan.removed_sets(), runtime, shared, machine).await
    }
}
