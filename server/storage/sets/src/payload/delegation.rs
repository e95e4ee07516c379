//! Spreads the work of healing and rebalancing over the nodes of the erasure sets and those nodes' cores.
//!
//! Each learner has its own comparison, so several of them reach a payload at about the same time. The payload's id
//! selects one core, which decodes it once for all of them.
//!
//! Invariant: no decision depends on that core's answer. The caller asks the drives what they hold, and does the
//! rest itself.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use basalt_engine::abort_guard::AbortGuard;
use basalt_engine::checksum::crc64;
use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::{Clock, Moment};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveIndex, Key, PayloadId, SetIndex};
use basalt_net::node::NodeIndex;
use basalt_net::wire::message::call::{Call, CallAnswer, RebuildJob};
use futures_channel::oneshot;
use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, Shared, join_all};

use super::rebuild::rebuild_shards;
use super::{HEALING_BUFFERS_MIN, PayloadIo};
use crate::sets::client_impact::CLIENTS_REPORT;
use crate::sets::query::STEP_DEADLINE;
use crate::shared_memory::Account;

/// How long a node may take to rebuild a payload, plus a second for each MiB of a shard.
const JOB_DEADLINE: Duration = Duration::from_secs(30);
/// The same for a move, which may wait for others, plus a second for each MiB of the object.
const MOVE_DEADLINE: Duration = Duration::from_secs(600);
const REPORT_DEADLINE: Duration = Duration::from_secs(1);
/// A node that did not run a job gets no other for this many times as long as the caller waited.
const BACKOFF_FACTOR: u32 = 10;

/// Work for one core.
#[derive(Clone, Debug)]
pub enum Job {
    Rebuild(RebuildJob),
    /// Copy the payloads of this object to the erasure set that its key has moved to.
    Move(Key),
}

impl Job {
    fn hash(&self) -> u64 {
        match self {
            Self::Rebuild(job) => crc64(&job.layout.payload.0.to_le_bytes()),
            Self::Move(key) => crc64(key.as_bytes()),
        }
    }

    /// Which of a node's `cores` runs it.
    pub fn core(&self, cores: usize) -> usize {
        (self.hash() % cores as u64) as usize
    }

    pub fn into_call(self) -> Call {
        match self {
            Self::Rebuild(job) => Call::Rebuild(job),
            Self::Move(key) => Call::Move(key),
        }
    }
}

/// Delivers a job to [its core](Job::core).
pub trait JobTransport {
    /// How many cores of this node run jobs.
    fn cores(&self) -> usize;

    /// Runs `job` on another node, or on this one if `node` is `None`. Returns `None` if the node is unreachable.
    fn send(
        &self,
        node: Option<NodeIndex>,
        job: Job,
    ) -> LocalBoxFuture<'static, Option<CallAnswer>>;

    /// Returns `None` if the node is unreachable.
    fn call(&self, node: NodeIndex, call: Call) -> LocalBoxFuture<'static, Option<CallAnswer>>;
}

/// One core's state, as a sender of jobs and as their receiver.
#[derive(Default)]
pub(super) struct Delegation {
    /// Without a transport, this core runs its own jobs.
    transport: OnceCell<Box<dyn JobTransport>>,
    backed_off_until: RefCell<BTreeMap<Option<NodeIndex>, Moment>>,
    /// The number of moves that this core has delegated.
    moves: Cell<usize>,
    running: RefCell<BTreeMap<PayloadId, RunningJob>>,
    memory: RefCell<BTreeMap<SetIndex, Account>>,
}

#[derive(Clone)]
struct RunningJob {
    drives: DriveSet,
    ended: Shared<oneshot::Receiver<()>>,
}

/// The positions of a set, in the order in which their nodes are asked to run the job with this `hash`. By rendezvous
/// hashing, the share of an offline node is spread over all others.
fn preference(hash: u64, drives: usize) -> Vec<DriveIndex> {
    /// 2^64 divided by the golden ratio.
    const MIX: u64 = 0x9e37_79b9_7f4a_7c15;
    let mut order = Vec::from_iter(DriveSet::all(drives).iter());
    order.sort_by_key(|drive| hash.rotate_left(4 * u32::from(drive.0)).wrapping_mul(MIX));
    order
}

impl PayloadIo {
    /// Call it once, before any worker starts.
    pub fn set_job_transport(&self, transport: impl JobTransport + 'static) {
        let is_first = self.state.delegation.transport.set(Box::new(transport)).is_ok();
        assert!(is_first, "a core has one transport");
    }

    /// Returns the drives that reportedly received a shard.
    pub(super) async fn delegate_rebuild(&self, job: RebuildJob) -> DriveSet {
        if self.state.delegation.transport.get().is_none() {
            return self.run_rebuild(job).await;
        }
        let (set, asked) = (SetIndex(job.layout.set), job.drives);
        let deadline = JOB_DEADLINE + Duration::from_secs(job.layout.shard_bytes() >> 20);
        let job = Job::Rebuild(job);
        let drives = preference(job.hash(), self.sets().drive_count(set)).into_iter();
        let nodes = drives.map(|drive| self.sets().mailbox().remote_node(set, drive)).collect();
        match self.delegate(nodes, job, deadline).await {
            Some(CallAnswer::Rebuilt(drives)) => drives & asked,
            _ => DriveSet::EMPTY,
        }
    }

    /// Has a node of the two `sets` try to move `object`, which has about `bytes`. The nodes take turns, so that
    /// their links carry about as much at all times.
    pub async fn delegate_move(&self, sets: [SetIndex; 2], object: &Key, bytes: u64) {
        let mut nodes = Vec::from_iter(&self.nodes_of(sets[0]) | &self.nodes_of(sets[1]));
        let moves = &self.state.delegation.moves;
        let first = moves.replace(moves.get().wrapping_add(1)).checked_rem(nodes.len());
        nodes.rotate_left(first.unwrap_or(0));
        let deadline = MOVE_DEADLINE + Duration::from_secs(bytes >> 20);
        self.delegate(nodes, Job::Move(object.clone()), deadline).await;
    }

    /// Whether any node that responds has had a client's request lately.
    pub async fn has_active_clients(&self) -> bool {
        if self.sets().node_has_clients() {
            return true;
        }
        let Some(transport) = self.state.delegation.transport.get() else { return false };
        let nodes = self.sets().indexes().flat_map(|set| self.nodes_of(set)).flatten();
        let ask = |node| {
            let call = transport.call(node, Call::Report { name: CLIENTS_REPORT.to_owned() });
            self.runtime().timeout(REPORT_DEADLINE, call)
        };
        let answers = join_all(BTreeSet::from_iter(nodes).into_iter().map(ask)).await;
        answers
            .into_iter()
            .flatten()
            .flatten()
            .any(|it| it != CallAnswer::Report(false.to_string()))
    }

    /// The nodes that have drives of `set`. `None` is this one.
    pub(super) fn nodes_of(&self, set: SetIndex) -> BTreeSet<Option<NodeIndex>> {
        let drives = DriveSet::all(self.sets().drive_count(set)).iter();
        drives.map(|drive| self.sets().mailbox().remote_node(set, drive)).collect()
    }

    /// Has the first of `nodes` that responds and accepts it run `job`.
    async fn delegate(
        &self,
        nodes: Vec<Option<NodeIndex>>,
        job: Job,
        deadline: Duration,
    ) -> Option<CallAnswer> {
        let Delegation { transport, backed_off_until, .. } = &self.state.delegation;
        let (transport, clock, mut tried) = (transport.get()?, self.runtime(), Vec::new());
        for node in nodes {
            let began = clock.now();
            let is_backed_off = backed_off_until.borrow().get(&node).is_some_and(|at| began < *at);
            if is_backed_off || tried.contains(&node) {
                continue;
            }
            match clock.timeout(deadline, transport.send(node, job.clone())).await.flatten() {
                None | Some(CallAnswer::Refused(_)) => {}
                answer => return answer,
            }
            let until =
                clock.now().plus(clock.now().since(began).min(JOB_DEADLINE) * BACKOFF_FACTOR);
            backed_off_until.borrow_mut().insert(node, until);
            tried.push(node);
        }
        None
    }

    /// Rebuilds the shards that the job's drives lack, in one decode. Drives that a running job for the same payload
    /// covers are left to it, and awaited. Returns the drives that received a shard from this job.
    pub fn run_rebuild(&self, job: RebuildJob) -> LocalBoxFuture<'_, DriveSet> {
        Box::pin(async move {
            let RebuildJob { key, operation, layout, drives } = job;
            let (set, payload) = (SetIndex(layout.set), layout.payload);
            // The job may come from another node.
            if set.0 >= self.sets().count()
                || !layout.drives().is_subset(DriveSet::all(self.sets().drive_count(set)))
            {
                return DriveSet::EMPTY;
            }
            let (running, mut drives) = (&self.state.delegation.running, drives & layout.drives());
            let earlier = || running.borrow().get(&payload).cloned();
            while let Some(earlier) = earlier() {
                drives -= earlier.drives;
                // It ends by dropping the sender.
                let _ = earlier.ended.await;
            }
            let (_running, ended) = oneshot::channel();
            running.borrow_mut().insert(payload, RunningJob { drives, ended: ended.shared() });
            let _entry = AbortGuard::new(|| drop(running.borrow_mut().remove(&payload)));

            let holds = || Request::Holds { payloads: vec![payload] };
            let replies = self.sets().poll(set, drives, STEP_DEADLINE, holds).await;
            let lacking: Vec<_> = replies
                .into_iter()
                .filter(|(_, reply)| matches!(reply, Reply::Holds(holds) if *holds == [false]))
                .filter_map(|(drive, _)| Some((drive, layout.shard_of(drive.0)?)))
                .collect();
            if lacking.is_empty() {
                return DriveSet::EMPTY;
            }
            let memory = self.job_memory(set);
            let outcomes = rebuild_shards(self, &memory, &key, operation, &layout, &lacking).await;
            outcomes.into_iter().filter(|(_, done)| done.is_ok()).map(|(drive, _)| drive).collect()
        })
    }

    /// The cores of a node divide among them the buffers that healing gets when the shared memory is full.
    fn job_memory(&self, set: SetIndex) -> Account {
        let Delegation { transport, memory, .. } = &self.state.delegation;
        let buffers = HEALING_BUFFERS_MIN.div_ceil(transport.get().map_or(1, |it| it.cores()));
        let open = || self.memory_account(u64::MAX).with_guaranteed_leases(buffers);
        memory.borrow_mut().entry(set).or_insert_with(open).clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn payloads_are_spread_evenly_over_nodes_and_cores() {
        const CORES: usize = 4;
        for nodes in [4, 3] {
            let mut shares = vec![[0usize; CORES]; nodes];
            for payload in (0..1000 * nodes * CORES).map(|id| PayloadId(7 << 100 | id as u128)) {
                let hash = crc64(&payload.0.to_le_bytes());
                let order = preference(hash, 16).into_iter();
                let node = order.map(|drive| usize::from(drive.0) % 4).find(|node| *node < nodes);
                shares[node.unwrap()][hash as usize % CORES] += 1;
            }
            assert!(shares.iter().flatten().all(|share| share.abs_diff(1000) < 150), "{shares:?}");
        }
    }
}
