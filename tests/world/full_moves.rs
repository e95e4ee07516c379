//! Checks that every accepted move, and every cancellation, ends within a bound. The old pool is nearly full,
//! clients write until they are refused, one object is larger than the free space, and versions are unreadable
//! or lost. The operator deletes nothing, and does only what the status advises.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use basalt_cluster::workers::rebalance::moved::RebalanceTotals;
use basalt_engine::level::FeatureLevel;
use basalt_engine::record::{Fields, Kind as RecordKind, Layout, Record};
use basalt_engine::seam::{Clock, Moment, Random};
use basalt_engine::sim::Prng;
use basalt_engine::units::{BLOCK_BYTES, OperationId, PayloadId, SetIndex};
use basalt_jobs::{Jobs, PoolError, ReshapePhase};
use basalt_net::update::WriteIntent;
use basalt_store::{
    Body, Condition, Error, ObjectInfo, Put, Span, StorageClass, Versioning, VersioningExclusions,
};
use bytes::Bytes;
use futures_util::future::{join_all, join4};

use crate::node::{Growth, Machine, SimStore};
use crate::scripted::{BUCKET, ScriptedCluster, Setting, Whole, body, put_on, run_on, tell};
use crate::{LINKS_STAND, OptionsReporter, Ran, decommission, processes, reshape};

const SECOND: Duration = Duration::from_secs(1);
const KIB: usize = 1 << 10;
/// For the move, and for its return after a cancellation.
const BOUND: Duration = Duration::from_secs(1800);
/// A move that stands still for this long must name an obstacle.
const UNEXPLAINED_MAX: Duration = Duration::from_secs(180);
const LARGE: &str = "large";
const CORRUPT: &str = "corrupt";
const LOST: &str = "lost";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    Reshape,
    Decommission,
    Rebalance,
}

#[derive(Clone, Copy, Debug)]
struct Case {
    kind: Kind,
    old_sets: u16,
    /// One part cannot be released piece by piece, so it may leave only the cancellation.
    large_parts: u32,
    part_bytes: usize,
    fill_percent: u64,
    has_damage: bool,
    cancels_after: Option<Duration>,
    power_cuts: u64,
}

struct Run {
    cluster: ScriptedCluster,
    case: Case,
    /// The objects that were acknowledged, with their sizes.
    objects: RefCell<Vec<(String, usize)>>,
    has_ended: Cell<bool>,
    is_cancelled: Cell<bool>,
    is_reverting: Cell<bool>,
    awaits_cancellation: Cell<bool>,
}

pub fn run(seed: u64) -> Ran {
    let mut prng = Prng::new(seed ^ 0xf011_0000);
    let kind =
        [Kind::Reshape, Kind::Reshape, Kind::Decommission, Kind::Rebalance][(seed % 4) as usize];
    let (drives, parity) = [(2, 1), (2, 1), (2, 1), (2, 1), (3, 1), (4, 2)][prng.index(6)];
    let (old_sets, nodes) = (1 + prng.index(4) / 3, [1, drives][prng.index(2)]);
    let large_parts = [1, 6, 16, 24][prng.index(4)];
    let case = Case {
        kind,
        old_sets: old_sets as u16,
        large_parts,
        part_bytes: (drives - usize::from(parity)) * (60 << 20) / large_parts as usize,
        fill_percent: match (kind, large_parts) {
            // A reshape starts only with room for two copies of the part.
            (Kind::Reshape, 1) => 36 + prng.below(15),
            _ => 75 + prng.below(11),
        },
        has_damage: prng.coin(),
        cancels_after: (kind != Kind::Rebalance && prng.below(3) == 0 || seed % 8 == 1)
            .then(|| prng.duration(Duration::ZERO..8 * SECOND)),
        power_cuts: prng.below(2) * prng.below(6),
    };
    let growth = Growth { sets: old_sets + prng.index(4) / 3, after: Duration::ZERO };
    let _reporter = OptionsReporter(format!(
        "{case:?}, {growth:?}, {nodes} nodes, {drives} drives, parity {parity}"
    ));
    let setting = Setting {
        nodes,
        sets: old_sets,
        drives,
        parity,
        growth,
        frames: nodes > 1,
        mends: false,
        // A new drive needs 17 segments.
        segments: 200,
        admitted_bytes_max: 64 << 20,
        first_level: FeatureLevel::NEWEST,
        ..Setting::default()
    };
    tell(seed, setting, async move |ScriptedCluster { world, machine, shared }| {
        let machine = Machine {
            is_reshaping: kind == Kind::Reshape,
            has_several_pools: true,
            ..machine.clone()
        };
        let cluster = ScriptedCluster { world: world.clone(), machine, shared: Rc::clone(shared) };
        let run = Run {
            cluster,
            case,
            objects: RefCell::default(),
            has_ended: Cell::new(false),
            is_cancelled: Cell::new(false),
            is_reverting: Cell::new(false),
            awaits_cancellation: Cell::new(case.cancels_after.is_some()),
        };
        run.cluster.pass(LINKS_STAND).await;
        run.fill(prng.coin()).await;
        run.begin().await;
        let writers = join_all((0..2).map(|number| run.write(number)));
        let (removed, ..) = join4(run.operate(), writers, run.read_large(), run.cut_power()).await;
        run.verify(removed).await
    })
}

impl Run {
    /// Runs `work` on any serving node. `None` if that node stops.
    async fn ask<T: 'static, F: Future<Output = T> + 'static>(
        &self,
        work: impl FnOnce(SimStore) -> F,
    ) -> Option<T> {
        let (world, nodes) = (&self.cluster.world, self.cluster.shared.serving());
        let node = nodes.get(world.random_u64() as usize % nodes.len().max(1))?;
        node.stores[0].stager().set_compression(None);
        run_on(world, &node.cores[0], work(node.stores[0].clone())).await
    }

    fn old_sets(&self) -> Range<u16> {
        0..self.case.old_sets
    }

    async fn fill(&self, is_versioned: bool) {
        let (cluster, store) = (&self.cluster, self.cluster.store());
        store.stager().set_compression(None);
        if is_versioned {
            let none = VersioningExclusions::default();
            let enabled = store.buckets().set_versioning(BUCKET, Versioning::Enabled, none).await;
            enabled.expect("a healthy cluster enables versioning");
        }
        if self.case.has_damage {
            self.damage().await;
        }
        cluster.upload(LARGE, self.case.large_parts, self.case.part_bytes).await;
        let mut is_full = vec![false; self.case.old_sets.into()];
        for number in (0..).take_while(|number| *number < 10_000) {
            let (key, bytes) =
                (format!("old/{number}"), [1500 * KIB, 700 * KIB, 100, 40 * KIB][number % 4]);
            let set = store.registers().place(BUCKET, key.as_bytes()).set;
            let drive = &store.rebalancer().statuses(set).await[0];
            is_full[usize::from(set.0)] =
                drive.free_bytes * 100 <= drive.capacity_bytes * (100 - self.case.fill_percent);
            if !is_full.contains(&false) {
                return;
            } else if !is_full[usize::from(set.0)] {
                cluster.put(&key, bytes).await.expect("there is room");
                self.objects.borrow_mut().push((key, bytes));
            }
        }
        panic!("the drives do not fill");
    }

    /// Writes two objects of equal bytes, whose shards are therefore the only periodic blocks, and corrupts those.
    /// One is then recorded as lost.
    async fn damage(&self) {
        let (store, bytes) = (self.cluster.store(), 600 * KIB);
        for key in [CORRUPT, LOST] {
            let (metadata, tags) = Default::default();
            let (bucket, key, size) = (BUCKET.to_owned(), Bytes::from(key), bytes as u64);
            let (class, condition) = (StorageClass::Standard, Condition::None);
            let put = Put { bucket, key, size, class, metadata, tags, condition };
            let written = store.objects().put(put, &mut Whole::new(vec![0xab; bytes].into())).await;
            written.expect("the drives are empty");
        }
        self.cluster.pass(5 * SECOND).await;
        for disk in self.cluster.machine.places.iter().flatten().filter_map(|place| place.disk()) {
            for block in disk.written_blocks() {
                let content = disk.peek(block);
                let (first, second) = content.split_at(BLOCK_BYTES / 2);
                if first == second && first.iter().any(|byte| *byte != 0) {
                    disk.rot(block, 7);
                }
            }
        }
        assert!(matches!(
            read_range(store.clone(), LOST, 0..1).await,
            Err(Error::Unreadable { .. })
        ));
        self.cluster.pass(5 * SECOND).await;
        let (set, store) =
            (store.registers().place(BUCKET, LOST.as_bytes()).set, store.for_records());
        let object = store.objects().object(BUCKET, &Bytes::from(LOST), None, false).await;
        let key = object.expect("it has a record").key;
        let read = store.registers().read_key(set, &key).await.expect("all drives are online");
        let (slot, record) = read.head().expect("it has a record");
        let which = basalt_sets::version::VersionSelector::of(*slot, record);
        let operation = OperationId(store.runtime().random_u128());
        // No drive has a shard of this payload.
        let payloads = vec![Layout { payload: PayloadId(operation.0), ..record.payload(0) }];
        let lost = Record::encode(&Fields {
            operation,
            kind: RecordKind::Lost,
            payloads,
            ..record.fields()
        })
        .with_lineage(record.lineage().map(|lineage| which.after_update(lineage)));
        let registers = store.registers();
        let writing =
            registers.write_after(set, &key, lost, read.found().clone(), |_| WriteIntent::Write);
        writing.await.expect("all drives are online");
    }

    async fn begin(&self) {
        let ScriptedCluster { world, machine, shared } = &self.cluster;
        if self.case.kind == Kind::Reshape {
            reshape::begin(world, shared, machine).await;
        }
        self.cluster.restart().await;
        let sets = self.old_sets();
        let start = async || {
            let sets = sets.clone();
            self.ask(async move |store| store.rebalancer().start_decommission(sets).await).await
        };
        if self.case.kind == Kind::Decommission {
            let has_started = async || start().await == Some(Ok(()));
            self.cluster.await_work("the start", 120 * SECOND, has_started).await;
        }
        self.cluster.pass(3 * SECOND).await;
    }

    async fn write(&self, writer: usize) {
        let mut refusals = 0;
        for number in (0..).take_while(|_| !self.has_ended.get()) {
            // More data would rightly prevent the cancellation that a large object of one part may need.
            let must_wait =
                || self.case.large_parts == 1 && number >= 8 && !self.is_reverting.get();
            while must_wait() && !self.has_ended.get() {
                self.cluster.pass(SECOND).await;
            }
            let (key, bytes) =
                (format!("new/{writer}/{number}"), [900 * KIB, 300 * KIB, 2_000][number % 3]);
            let name = key.clone();
            match self.ask(async move |store| put_on(&store, BUCKET, &name, bytes).await).await {
                Some(Ok(_)) => self.objects.borrow_mut().push((key, bytes)),
                Some(Err(Error::Full { .. } | Error::Unknown { is_full: true, .. })) => {
                    refusals += 1
                }
                failed => assert!(self.case.power_cuts > 0, "{key}: {:?}", failed.map(Result::err)),
            }
            // The clients fill the drives after a cancellation, which would else be refused.
            let is_hasty = refusals < 200 && number < 600 && !self.awaits_cancellation.get();
            self.cluster.pass(if is_hasty { SECOND / 20 } else { 5 * SECOND }).await;
        }
    }

    /// Reads a piece of the large object now and then, as its parts move.
    async fn read_large(&self) {
        let Case { large_parts, part_bytes, .. } = self.case;
        let parts = Vec::from_iter((1..=large_parts).map(|part| body(part, 8 * KIB)));
        for part in (0..parts.len()).cycle().take_while(|_| !self.has_ended.get()) {
            let start = (part * part_bytes) as u64;
            // As the S3 layer, it reads the new record if the payload of the old one is gone.
            let read = async move |store: SimStore| match read_range(
                store.clone(),
                LARGE,
                start..start + 8192,
            )
            .await
            {
                Err(Error::Unreadable { .. }) => {
                    read_range(store, LARGE, start..start + 8192).await
                }
                read => read,
            };
            match self.ask(read).await {
                Some(Ok(bytes)) => assert!(bytes == parts[part], "part {part} has wrong bytes"),
                failed => assert!(self.case.power_cuts > 0, "part {part}: {failed:?}"),
            }
            self.cluster.pass(if large_parts == 1 { 100 } else { 11 } * SECOND).await;
        }
    }

    async fn cut_power(&self) {
        let ScriptedCluster { world, machine, shared } = &self.cluster;
        for _ in 0..self.case.power_cuts {
            self.cluster.pass(world.draw(|it| it.duration(Duration::ZERO..12 * SECOND))).await;
            let node = world.draw(|it| it.index(machine.nodes()));
            processes::kill(machine, shared, node, true);
            self.cluster.pass(world.draw(|it| it.duration(Duration::ZERO..3 * SECOND))).await;
            self.cluster.recover().await;
        }
    }

    /// Follows the status until the move has ended. Returns the sets that it has removed.
    async fn operate(&self) -> Range<u16> {
        let (world, began) = (&self.cluster.world, self.cluster.world.now());
        let (mut cancels_at, mut explained) =
            (self.case.cancels_after.map(|it| began.plus(it)), began);
        loop {
            self.cluster.pass(2 * SECOND).await;
            let Some(Ok(status)) = self.ask(Status::read).await else { continue };
            if let Some(removed) = status.removed {
                let is_kept = !self.is_cancelled.get() || removed != self.old_sets();
                assert!(is_kept, "the old pool is removed after an accepted cancellation");
                self.has_ended.set(true);
                return removed;
            }
            self.is_reverting.set(status.is_reverting);
            tracing::debug!(?status, "the operator looks");
            assert!(world.now().since(began) < BOUND, "the move does not end: {status:?}");
            if !status.is_stalled || !status.obstacles.is_empty() {
                explained = world.now();
            }
            assert!(
                world.now().since(explained) < UNEXPLAINED_MAX,
                "no obstacle is named: {status:?}"
            );
            let advises = |words: &str| status.obstacles.iter().any(|it| it.contains(words));
            // A cancelled reshape has to end without the loss of anything.
            if !status.is_reverting && advises(&format!("mark-lost ALIAS {BUCKET} -- '{CORRUPT}'"))
            {
                let mark = async |store: SimStore| {
                    store.rebalancer().mark_lost(BUCKET, CORRUPT.as_bytes()).await
                };
                self.ask(mark).await;
            }
            if self.case.large_parts == 1 && status.is_stalled && advises("cancel the move") {
                cancels_at.get_or_insert(Moment::default());
            }
            if cancels_at.is_some_and(|at| at <= world.now()) && self.cancel().await {
                cancels_at = None;
                self.awaits_cancellation.set(false);
            }
        }
    }

    /// Returns whether the command got an answer, which may be a refusal.
    async fn cancel(&self) -> bool {
        let kind = self.case.kind;
        let cancel = async move |store: SimStore| match kind {
            Kind::Reshape => store.for_records().rebalancer().cancel_reshape().await.map(drop),
            _ => store.rebalancer().cancel_decommission(SetIndex(0)).await,
        };
        let answer = self.ask(cancel).await;
        self.is_cancelled.set(answer == Some(Ok(())));
        !matches!(answer, None | Some(Err(PoolError::Store(_))))
    }

    /// Restarts all nodes without the `removed` sets, and reads everything.
    async fn verify(self, removed: Range<u16>) -> Ran {
        let ScriptedCluster { world, machine, shared } = &self.cluster;
        tracing::info!(?removed, "the move has ended");
        machine.places.iter().flatten().for_each(|place| place.end_sharing());
        let machine = Machine { is_reshaping: false, ..machine.clone() };
        decommission::restart_without(removed, world, shared, machine).await;
        let (cluster, objects) = (&self.cluster, self.objects.take());
        assert_eq!(cluster.read(LARGE, self.case.large_parts, self.case.part_bytes).await, Ok(()));
        for (key, bytes) in &objects {
            assert_eq!(cluster.read(key, 1, *bytes).await, Ok(()), "{key}");
        }
        for key in [CORRUPT, LOST].into_iter().filter(|_| self.case.has_damage) {
            let read = read_range(cluster.store(), key, 0..1).await;
            assert!(
                matches!(read, Err(Error::Lost { .. } | Error::Unreadable { .. })),
                "{key}: {read:?}"
            );
        }
        Ran { operations: objects.len() as u64, ..cluster.ran(self.case.power_cuts) }
    }
}

#[derive(Debug)]
struct Status {
    /// The sets that are gone, once no key or payload has to move.
    removed: Option<Range<u16>>,
    is_stalled: bool,
    is_reverting: bool,
    obstacles: Vec<String>,
    /// For the message of a failure: each set's partitions, and the free, used and total KiB of its first drive.
    #[expect(dead_code, reason = "it is printed")]
    sets: Vec<(u16, Option<[u64; 3]>)>,
}

impl Status {
    async fn read(store: SimStore) -> Result<Self, Error> {
        let store = store.for_records();
        let (assignment, plan) =
            (store.registers().current_assignment().await?, store.rebalancer().reshape().await?);
        let mut totals = Vec::new();
        for set in store.sets().indexes().filter(|set| !assignment.is_closed(*set)) {
            totals.push(RebalanceTotals::read(&store, set, &assignment).await?);
        }
        let is_reverting = plan.as_ref().is_some_and(|plan| plan.phase == ReshapePhase::Reverting);
        let has_ended = assignment.sets() == usize::from(store.sets().count())
            && !assignment.has_moves_left()
            && assignment.decommission().is_none()
            && plan.is_none_or(|plan| plan.phase.is_finished())
            && totals.iter().all(|set| set.at_rest == Some(assignment.number));
        let closed = assignment
            .decommissions()
            .iter()
            .find(|it| assignment.is_closed(SetIndex(it.sets.start)));
        let mut sets = Vec::new();
        for (set, partitions) in store.sets().indexes().zip(assignment.counts()) {
            let drive = store.rebalancer().statuses(set).await.into_iter().next();
            let space = drive
                .map(|it| [it.free_bytes, it.payload_bytes, it.capacity_bytes].map(|it| it >> 10));
            sets.push((partitions, space));
        }
        Ok(Self {
            sets,
            is_reverting,
            removed: has_ended.then(|| closed.map_or(0..0, |it| it.sets.clone())),
            is_stalled: totals.iter().all(|set| set.is_stalled(store.runtime().wall().0)),
            obstacles: totals.into_iter().filter_map(|set| set.obstacle).collect(),
        })
    }
}

async fn read_range(
    store: SimStore,
    key: &'static str,
    range: Range<u64>,
) -> Result<Vec<u8>, Error> {
    let span = |_: &ObjectInfo| Some(Span { start: range.start, end: range.end });
    let (_, body) = store.objects().get(BUCKET, &Bytes::from(key), None, span).await?;
    let (mut body, mut bytes) = (body.expect("a range was asked for"), Vec::new());
    while let Some(piece) = body.next().await? {
        bytes.extend_from_slice(&piece);
    }
    Ok(bytes)
}
