//! One process lifetime of a simulated node: drive supervisors, stores and background workers,
//! wired as in the server.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use basalt_cluster::connectivity::Connectivity;
use basalt_cluster::core_assignment;
use basalt_cluster::format::command_line::ShorterLine;
use basalt_cluster::format::{LayoutMismatch, Plan};
use basalt_cluster::health::local_changes;
use basalt_cluster::pool_change::PoolChange;
use basalt_cluster::positions::{SetPositions, deployment_ownership};
use basalt_cluster::runner::{Runner, Setting};
use basalt_cluster::supervisor::liveness::StallDetector;
use basalt_cluster::supervisor::{DriveSupervisor, Sizes};
use basalt_cluster::workers::{self, SetWorkers, Timers, eviction, map_refresh};
use basalt_config::pacing::UploadExpiry;
use basalt_engine::drive::ScrubRate;
use basalt_engine::level::FeatureLevel;
use basalt_engine::request::SetMap;
use basalt_engine::seam::{Clock, Spawn};
use basalt_engine::sim::{SimRuntime, WallSkew};
use basalt_engine::units::{BlockCount, DriveIndex, SET_DRIVES_MAX, SetIndex};
use basalt_net::cores::{Owner, Owners, cores_among};
use basalt_net::node::NodeIndex;
use basalt_net::quorum::Quorums;
use basalt_net::reachability::Reachability;
use basalt_net::view::View;
use basalt_net::wire::handshake::{ChannelKind, topology_hash};
use basalt_sets::compression;
use basalt_sets::payload::long_reads::LongReads;
use basalt_sets::payload::sharing::SharedReads;
use basalt_sets::sets::client_impact::ClientActivity;
use basalt_sets::shared_memory::SharedMemory;
use basalt_sets::staging::long_writes::LongWrites;
use basalt_store::{ClassParity, Deployment, Store};
use futures_util::FutureExt;

use super::drive_location::{Place, SimDriveLocation};
use super::jobs::SimJobs;
use super::mailbox::{Hosts, SimHost, SimMailbox, Wires};
use super::peering::SimPeers;
use super::processes::Process;
use super::{peering, start};

pub type SimStore = Store;

/// The drive locations by set, then by position. A set that is left off the command line has none.
pub type Places = Rc<Vec<Vec<Rc<Place>>>>;

/// The hardware and configuration of all nodes, which survive restarts.
#[derive(Clone)]
pub struct Machine {
    pub places: Places,
    pub cores: usize,
    pub parity: u8,
    pub sizes: Sizes,
    /// The payload bytes that a store buffers at once.
    pub admitted_bytes_max: u64,
    /// The flow-control credit of a peer connection.
    pub credit_bytes: u32,
    pub wires: Rc<Wires>,
    /// How far the wall clocks of each node's cores are off when it starts.
    pub skews: Rc<Vec<WallSkew>>,
    /// Returns the quorums for a set with the given number of drives.
    pub quorums: fn(usize) -> Quorums,
    /// Whether nodes use the production peer connections instead of the link model.
    pub frames: bool,
    /// Whether node 0 speaks the previous release's message version.
    pub has_older_node: bool,
    /// The files of a MinIO deployment on the drives.
    pub minio: Option<Rc<super::takeover::MinioFiles>>,
    /// Whether the scrub and the comparison of drives run.
    pub mends: bool,
    pub compare_interval: Duration,
    /// The time between two passes that return objects to full width. With `None`, it is that of production.
    pub widening_interval: Option<Duration>,
    /// Whether the added sets are the new pool of a reshape.
    pub is_reshaping: bool,
    /// The feature level at which the deployment is formatted. From a lower level, it upgrades to
    /// the newest.
    pub first_level: FeatureLevel,
    /// The pause between two purge passes. With `None`, nothing is purged and sets get no
    /// generation, as during an unfinished upgrade.
    pub purge_pause: Option<Duration>,
    /// Whether the cluster records are copied to all sets, which needs generations.
    pub syncs_records: bool,
    /// When offline drives are removed from their set's map.
    pub eviction: eviction::Limits,
    /// How long a version must be unreadable before it is declared lost.
    pub lost_after: Duration,
    /// Uploads that are idle for longer than this are aborted. With `None`, that is after a day.
    pub upload_expiry: Option<UploadExpiry>,
    pub growth: Growth,
    pub has_several_pools: bool,
}

/// The number of sets, at the end of the list, that are added after formatting. Rebalancing starts
/// once a node has served for the time `after`.
#[derive(Clone, Copy, Default, Debug)]
pub struct Growth {
    pub sets: usize,
    pub after: Duration,
}

/// How long a node waits for a late mount: ten minutes in production.
const MOUNTS_COME_LATE: Duration = Duration::from_secs(20);
/// The scrub rate, with a much shorter pass than production's week.
const PACE: ScrubRate = ScrubRate { bytes_per_second: 64 << 20, pass: Duration::from_secs(20) };

impl Machine {
    /// The highest level that all nodes support.
    pub fn supported_level(&self) -> FeatureLevel {
        if self.has_older_node { FeatureLevel::Migrations } else { FeatureLevel::NEWEST }
    }

    fn timers(&self) -> Timers {
        let usual = Timers::new(Setting::fixed(self.upload_expiry.unwrap_or_default()));
        Timers {
            purge_pause: self.purge_pause.unwrap_or(usual.purge_pause),
            eviction: self.eviction,
            comparison_interval: self.compare_interval,
            widening_interval: self.widening_interval.unwrap_or(usual.widening_interval),
            ..usual
        }
    }

    /// The sizes for the drive at `position`. Every third drive keeps its whole index in memory.
    pub fn sizes_at(&self, position: DriveIndex) -> Sizes {
        match position.0 % 3 {
            2 => Sizes { memory_bytes: u64::MAX, ..self.sizes },
            _ => self.sizes,
        }
    }

    /// The machine as configured at the first start, without the sets that are added later.
    pub fn founded(&self) -> Self {
        let sets = self.places.len() - self.growth.sets;
        let growth = Growth::default();
        Self {
            places: Rc::new(self.places[..sets].to_vec()),
            growth,
            is_reshaping: false,
            ..self.clone()
        }
    }

    /// The sets on the command line.
    pub fn listed(&self) -> impl Iterator<Item = SetIndex> {
        let sets = (0..).map(SetIndex).zip(&*self.places);
        sets.filter(|(_, places)| !places.is_empty()).map(|(set, _)| set)
    }

    pub fn listed_number(&self, set: SetIndex) -> SetIndex {
        SetIndex(self.listed().filter(|other| *other < set).count() as u16)
    }

    pub fn topology_hash(&self) -> [u8; 32] {
        topology_hash(&format!("{:?}", Vec::from_iter(self.listed())))
    }

    /// Converts a command line that omits some pools into a view of the deployment. Simulated nodes
    /// keep their numbers on every command line.
    pub fn view(&self, ShorterLine { sets, set_count }: ShorterLine) -> View {
        let kept = self.listed().filter(|set| sets.contains(&self.listed_number(*set)));
        let topology = topology_hash(&format!("{:?}", Vec::from_iter(kept)));
        let nodes = (0..self.nodes() as u16).map(NodeIndex).collect();
        View { topology, nodes, sets, set_count }
    }

    pub fn nodes(&self) -> usize {
        self.wires.fleet.spread.nodes
    }

    /// The number of peer connections in an idle cluster.
    pub fn lanes(&self) -> usize {
        let ways = self.nodes() * (self.nodes() - 1);
        if self.frames { ChannelKind::ALL.len() * self.cores * ways } else { 0 }
    }

    /// The node of a drive.
    pub fn node_of(&self, set: usize, position: usize) -> usize {
        let (set, position) = (SetIndex(set as u16), DriveIndex(position as u8));
        self.wires.fleet.spread.node(set, position)
    }

    pub fn place(&self, set: SetIndex, position: DriveIndex) -> &Rc<Place> {
        &self.places[usize::from(set.0)][usize::from(position.0)]
    }

    /// The drive positions of a node, ordered by set and position.
    pub fn positions_of(
        &self,
        node: usize,
    ) -> impl Iterator<Item = (SetIndex, DriveIndex)> + use<> {
        let (spread, places) = (self.wires.fleet.spread, self.places.clone());
        let sets = (0..places.len())
            .filter(move |set| !places[*set].is_empty())
            .map(|set| SetIndex(set as u16));
        sets.flat_map(move |set| (0..spread.drives).map(move |at| (set, DriveIndex(at as u8))))
            .filter(move |(set, position)| spread.node(*set, *position) == node)
    }

    pub fn places_of(&self, node: usize) -> impl Iterator<Item = &Rc<Place>> {
        self.positions_of(node).map(|(set, position)| self.place(set, position))
    }
}

#[derive(Clone)]
pub struct Node {
    pub number: usize,
    pub cores: Vec<SimRuntime>,
    pub stores: Vec<SimStore>,
    /// The drives of this node.
    pub hosts: Hosts,
}

impl Node {
    /// Starts the node `number` as `process`.
    pub async fn start(
        machine: &Machine,
        number: usize,
        process: Rc<Process>,
    ) -> Result<Self, LayoutMismatch> {
        let group = process.group.clone();
        let plan = start::agree(machine, number, &process).await?;
        let cores: Vec<SimRuntime> = (0..machine.cores).map(|_| group.subgroup()).collect();
        cores.iter().for_each(|core| core.set_wall(machine.skews[number]));
        let nodes = |set| machine.wires.fleet.spread.of_set(SetIndex(set as u16));
        let nodes: Vec<_> = (0..machine.places.len()).map(nodes).collect();
        let owners = core_assignment::assign_owners(&nodes, NodeIndex(number as u16), cores.len());
        let mut hosts = BTreeMap::new();
        for (set, position) in machine.positions_of(number) {
            let owner = cores[core_of(&owners, set, position)].clone();
            let host = host(machine, &plan, &owner, set, position);
            hosts.insert((set, position), (owner, host));
        }
        let hosts: Hosts = Rc::new(hosts);
        for (_, host) in hosts.values().filter(|(_, host)| !plan.is_pending(host.set())) {
            host.start(&plan).await;
        }
        if plan.pending_sets > 0 {
            // The drives of a pool that is still being added are formatted in a separate bootstrap,
            // so reset its state.
            process.ground.take();
        }
        let (topology, view) = (machine.topology_hash(), |line| machine.view(line));
        process.pools.get_or_init(|| PoolChange::new(&plan, &topology, view, cores.len() as u16));
        let is_first = process.hosts.set(hosts.clone()).is_ok();
        assert!(is_first, "a process starts once");
        let is_first = process.serving.set((plan.deployment, cores.clone())).is_ok();
        assert!(is_first, "it serves once");
        let reduced_redundancy = machine.parity.min(1);
        let parity = ClassParity { standard: machine.parity, reduced_redundancy };
        let deployment = Deployment {
            id: plan.deployment,
            founded_sets: plan.founded_sets,
            has_several_pools: machine.has_several_pools,
            removed: plan.removed,
            maps: plan.maps.clone(),
            parity: vec![parity; plan.maps.len()],
            part_bytes_min: 1,
            lost_after: machine.lost_after,
            admitted_bytes_max: machine.admitted_bytes_max,
        };
        let (long_writes, long_reads) = (LongWrites::default(), LongReads::default());
        let client_activity = ClientActivity::default();
        let reach = process.reach.clone();
        let shared_reads = SharedReads::new(&SharedMemory::new(4 * machine.admitted_bytes_max));
        let store = |(index, core): (usize, &SimRuntime)| {
            let wires = machine.wires.clone();
            let peers = machine.frames.then(|| {
                let peers = peering::peers(machine, number, core, &reach, &process);
                peers.connect_all(&ChannelKind::ALL);
                process.peers.get_or_init(|| peers.clone());
                peers
            });
            let is_on_other_core = |(set, drive): &(SetIndex, DriveIndex)| {
                cores_among(&owners[usize::from(set.0)]).len() > 1
                    && core_of(&owners, *set, *drive) != index
            };
            let on_other_cores = hosts.keys().copied().filter(is_on_other_core).collect();
            let mailbox = SimMailbox::new(
                core.clone(),
                number,
                hosts.clone(),
                wires,
                peers.clone(),
                on_other_cores,
            );
            let jobs = SimJobs { machine: machine.clone(), here: number, peers: peers.clone() };
            let of = |map: &SetMap| {
                (machine.quorums)(match map.drive_count() {
                    0 => SET_DRIVES_MAX,
                    drives => drives,
                })
            };
            let quorums = plan.maps.iter().map(of).collect();
            let store = Store::with_quorums(mailbox, core.clone(), deployment.clone(), quorums);
            store.sets().start_with_pending(plan.pending_sets);
            if let Some(peers) = &peers {
                store.sets().disregard_own_stalls(&peers.own_stalls());
                store.payload_io().yield_to_peers(peers.reachability().reply_backlog().clone());
                local_changes::start(&store, peers, index == 0);
            }
            store.sets().share_client_activity(client_activity.clone());
            store.stager().share_long_writes(long_writes.clone());
            store.payload_io().share_long_reads(long_reads.clone());
            store.payload_io().set_job_transport(jobs);
            store.payload_io().share_reads(shared_reads.clone());
            if let Some(files) = &machine.minio {
                files.attach(&store, machine, number, core);
            }
            store
        };
        let stores: Vec<SimStore> = cores.iter().enumerate().map(store).collect();
        process.stores.get_or_init(|| stores.clone());
        // Force speculative shard reads on every second core. Cores would rarely choose them,
        // because few of the clients' downloads are similar.
        for store in stores.iter().skip(number % 2).step_by(2) {
            store.objects().always_guess_shards(GUESSED_SHARD_BYTES);
        }
        for sets in stores.iter().map(Store::sets) {
            hosts.values().for_each(|(_, host)| sets.learn_stored_level(host.level()));
            sets.learn_supported_level(machine.supported_level());
        }
        // Compression is always on. Random bytes are stored uncompressed, so this affects only runs
        // with compressible bodies.
        for store in &stores {
            store.stager().set_compression(Some(compression::Policy::default()));
        }
        let node = Self { number, cores, stores, hosts };
        let is_formed = |set, _| !plan.is_pending(set);
        node.start_workers(machine, &owners, is_formed);
        let silences = StallDetector::default();
        node.watch_drives(machine, &owners, &silences, is_formed);
        if let Some(peers) = process.peers.get().cloned().filter(|_| machine.has_several_pools) {
            node.follow_pools(&process, peers);
        }
        for core in (0..node.cores.len()).filter(|_| plan.pending_sets > 0) {
            let (owners, plan, silences) = (owners.clone(), plan.clone(), silences.clone());
            node.cores[core].spawn(node.clone().add_pending(
                core,
                process.clone(),
                owners,
                plan,
                silences,
            ));
        }
        if machine.is_reshaping {
            let old = 0..(machine.places.len() - machine.growth.sets) as u16;
            node.stores.iter().for_each(|store| store.stager().expect_reshape(old.clone()));
            node.cores[0]
                .spawn(super::reshape::follow(node.stores[0].for_records(), machine.growth.after));
        }
        if machine.syncs_records {
            node.start_record_sync(machine, nodes, reach);
        }
        Ok(node)
    }

    fn follow_pools(&self, process: &Rc<Process>, peers: SimPeers) {
        let pools = process.pools.get().expect("it has started").clone();
        let rounds = start::rounds(self.number, process, Some(peers), pools.views.clone());
        let process = process.clone();
        let end_bootstrap = async move || process.ground.borrow_mut().close().is_ok();
        self.cores[0].spawn(pools.follow(rounds, self.stores[0].clone(), end_bootstrap, |_| ()));
    }

    async fn add_pending(
        self,
        core: usize,
        process: Rc<Process>,
        owners: Owners,
        plan: Plan,
        silences: StallDetector,
    ) {
        let own = self.hosts.iter().filter(|((set, at), _)| core_of(&owners, *set, *at) == core);
        let own = Vec::from_iter(own.map(|(_, (_, host))| host.clone()));
        let is_added = |set, on| plan.is_pending(set) && on == core;
        let watch = || self.watch_drives(&process.machine, &owners, &silences, is_added);
        let pools = process.pools.get().expect("it has started");
        pools.add_to_core(&self.stores[core].for_records(), &own, watch).await;
        self.start_workers(&process.machine, &owners, is_added);
    }

    pub fn runner(&self, machine: &Machine, core: &SimRuntime) -> Runner {
        let (network, here) = (machine.wires.fleet.network.clone(), self.number);
        Runner::new(core.clone()).with_connectivity(Connectivity::new(move |node| {
            let others = network.connections_of(here, node.0.into());
            std::future::ready(others.map(|all| all.map(|node| NodeIndex(node as u16)).collect()))
        }))
    }

    fn start_record_sync(
        &self,
        machine: &Machine,
        nodes: Vec<Vec<NodeIndex>>,
        reach: Reachability,
    ) {
        let (core, store) = (&self.cores[0], self.stores[0].for_records());
        let runner = self.runner(machine, core);
        let ownership = deployment_ownership(&runner, &store, nodes, NodeIndex(self.number as u16));
        let level = machine.supported_level();
        workers::start_for_records(
            (&runner, ownership),
            &self.stores[0],
            reach,
            Box::new(move || level),
        );
    }

    /// Starts production's workers for the sets and cores that are `wanted`.
    fn start_workers(
        &self,
        machine: &Machine,
        owners: &Owners,
        wanted: impl Fn(SetIndex, usize) -> bool,
    ) {
        let mut sets: Vec<SetIndex> = self.hosts.keys().map(|(set, _)| *set).collect();
        sets.dedup();
        for set in sets {
            let cores = cores_among(&owners[usize::from(set.0)]);
            if cores.len() > 1 {
                for core in cores.iter().map(|core| core.0.into()).filter(|core| wanted(set, *core))
                {
                    map_refresh::start(&self.stores[core].for_records(), set);
                }
            }
            let core = usize::from(cores[0].0);
            if !wanted(set, core) {
                continue;
            }
            let nodes = machine.wires.fleet.spread.of_set(set);
            let positions = SetPositions::new(nodes, NodeIndex(self.number as u16));
            let (core, store) = (&self.cores[core], self.stores[core].for_records());
            let workers = SetWorkers::new(&self.runner(machine, core), &store, set, positions);
            for (name, task) in workers.all(machine.timers()) {
                match name {
                    "comparison" if !machine.mends => {}
                    "purge" if machine.purge_pause.is_none() => {}
                    "purge" => {
                        let (reach, level) =
                            (Reachability::new(machine.nodes()), machine.supported_level());
                        core.spawn(
                            workers.finish_upgrade(reach, Box::new(move || level)).map(drop),
                        );
                        core.spawn(task);
                    }
                    "rebalance" => {
                        let (clock, after) = (core.clone(), machine.growth.after);
                        core.spawn(async move {
                            clock.sleep(after).await;
                            task.await;
                        });
                    }
                    _ => core.spawn(task),
                }
            }
        }
    }

    fn watch_drives(
        &self,
        machine: &Machine,
        owners: &Owners,
        silences: &StallDetector,
        wanted: impl Fn(SetIndex, usize) -> bool,
    ) {
        for ((set, position), (owner, host)) in self.hosts.iter() {
            let core = core_of(owners, *set, *position);
            if !wanted(*set, core) {
                continue;
            }
            let store = self.stores[core].for_records();
            owner.spawn(host.clone().watch(store.clone(), MOUNTS_COME_LATE, silences.clone()));
            if machine.mends {
                let runner = Runner::new(owner.clone());
                owner.spawn(host.clone().scrub(&runner, store, Setting::fixed(Some(PACE))));
            }
        }
    }
}

fn core_of(owners: &Owners, set: SetIndex, position: DriveIndex) -> usize {
    match owners[usize::from(set.0)][usize::from(position.0)] {
        Owner::Core(core) => core.0.into(),
        Owner::Node(_) => unreachable!("a node hosts its own drives"),
    }
}

fn host(
    machine: &Machine,
    plan: &Plan,
    owner: &SimRuntime,
    set: SetIndex,
    position: DriveIndex,
) -> Rc<SimHost> {
    let bay = SimDriveLocation::new(machine.place(set, position).clone(), owner.clone());
    let (deployment, sets) = (plan.deployment, plan.set_count());
    DriveSupervisor::new(
        bay,
        owner.clone(),
        deployment,
        sets,
        set,
        position,
        machine.sizes_at(position),
    )
}

/// The usual limit on payload bytes that a store buffers at once. It is barely enough for one large
/// transfer, so that clients have to wait for each other.
pub const ADMITTED_BYTES_MAX: u64 = 1 << 20;

/// The longest shard that is read speculatively. Some small shards are longer, so both cases occur.
const GUESSED_SHARD_BYTES: u32 = 48 << 10;

/// The first blocks of the journal and of the segments.
pub const JOURNAL_START: u64 = 256;
pub const SEGMENTS_START: u64 = JOURNAL_START + JOURNAL_BLOCKS;
const JOURNAL_BLOCKS: u64 = 256;
const SEGMENT_BLOCKS: u64 = 288;

/// The index memory of a drive. It is tiny, so that most lookups read from the disk.
const INDEX_BYTES: u64 = 4 << 10;

/// Small regions, so that segments fill and checkpoints come early.
pub fn sizes() -> Sizes {
    Sizes {
        memory_bytes: INDEX_BYTES,
        journal_blocks: Some(BlockCount(JOURNAL_BLOCKS)),
        segment_blocks: Some(BlockCount(SEGMENT_BLOCKS)),
    }
}

/// The length of a disk with these regions and `segments` segments.
pub fn disk_length(segments: u64) -> BlockCount {
    BlockCount(SEGMENTS_START + SEGMENT_BLOCKS * segments)
}
