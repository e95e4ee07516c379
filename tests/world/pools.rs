//! A pool is added to a simulated deployment, while its nodes die. One seed is one whole run.
//!
//! A run formats a deployment, restarts all nodes with more sets and kills them during the
//! expansion. It may swap one new drive for an empty one, then starts again while nodes are killed,
//! paused and partitioned. Afterwards every drive must be open and know all sets, and the existing
//! ones must be unchanged. Finally, added sets must not be reformatted when all their drives are
//! empty, and nodes configured with fewer sets must not serve.

use std::rc::Rc;
use std::time::Duration;

use basalt_cluster::format::{Identity, LocationContents};
use basalt_cluster::supervisor::DriveLocation;
use basalt_engine::seam::Clock;
use basalt_engine::sim::{Prng, SimRuntime, Simulation};
use basalt_engine::superblock::SetCount;
use basalt_engine::units::DriveId;
use basalt_net::quorum::Quorums;

use super::clients::Shared;
use super::drive_location::SimDriveLocation;
use super::nemesis::Nemesis;
use super::node::Machine;
use super::{Options, STEPS_MAX, processes, wires};

/// After the last fault, every drive must be open and have joined its set within this time.
const WHOLE_WITHIN: Duration = Duration::from_secs(120);
/// Long enough for a node to format drives or start serving, if it were going to.
const LONG: Duration = Duration::from_secs(20);

/// What a crash left of the new sets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Left {
    Untouched,
    /// Some drives are formatted, none is marked as formed.
    Forming,
    /// Some drives are marked as formed, others are not.
    HalfMarked,
    Formed,
}

/// Runs one seed. Panics if a check fails.
pub fn run(seed: u64) -> Left {
    let mut prng = Prng::new(seed ^ 0x9001_0000);
    let mut options = Options::draw_cluster(&mut prng);
    options.drives = 2 + prng.index(4);
    options.parity = 1;
    options.grow(&mut prng);
    let simulation = Simulation::new(seed);
    simulation.set_step_budget(STEPS_MAX);
    let world = simulation.group();
    let shared = Shared::new(options.workload.clone(), options.nodes);
    let wires = wires(&world, &options, &shared, None);
    let all = super::machine(&options, &mut prng, wires, Quorums::of);
    let adding = Adding { world: world.clone(), shared, all, prng };
    simulation.block_on(&world, adding.script())
}

struct Adding {
    world: SimRuntime,
    shared: Rc<Shared>,
    /// The configuration that includes the added sets.
    all: Machine,
    prng: Prng,
}

impl Adding {
    async fn script(mut self) -> Left {
        let all = self.all.clone();
        let before = all.founded();
        self.nemesis().found().await;
        let old = self.drives(&before).await;

        self.launch_all(&all);
        let new = &all.places[before.places.len()..];
        let mut most = Duration::from_secs(3);
        if self.prng.coin() {
            // Crash just after the first new drive starts being formatted.
            while new.iter().flatten().all(|place| place.disk().is_none()) {
                self.world.sleep(Duration::from_millis(1)).await;
            }
            most = Duration::from_millis(10);
        }
        let cut = self.prng.duration(Duration::ZERO..most);
        self.world.sleep(cut).await;
        self.fell_all();
        let left = self.left().await;
        if self.prng.coin() {
            let set = &new[self.prng.index(new.len())];
            set[self.prng.index(set.len())].exchange();
        }

        self.nemesis().start(true).await;
        self.await_whole().await;
        assert_eq!(self.drives(&before).await, old, "drives that were there are others now");
        self.fell_all();

        let last = all.places.last().expect("a set");
        last.iter().for_each(|place| place.exchange());
        self.launch_all(&all);
        processes::all_serve(&self.shared, &self.world, WHOLE_WITHIN).await;
        self.world.sleep(LONG).await;
        assert!(last.iter().all(|place| place.disk().is_none()), "a set was formed twice");
        self.fell_all();

        self.launch_all(&before);
        self.world.sleep(LONG).await;
        assert!(self.shared.serving().is_empty(), "it serves without some of its sets");
        left
    }

    fn nemesis(&mut self) -> Nemesis {
        Nemesis {
            runtime: self.world.clone(),
            prng: self.prng.fork(),
            victims: vec![0; self.all.places.len()],
            machine: self.all.clone(),
            shared: self.shared.clone(),
            faults: Vec::new(),
            interval: Duration::ZERO,
            misreads: Rc::default(),
        }
    }

    fn launch_all(&self, machine: &Machine) {
        for node in 0..machine.nodes() {
            processes::launch(machine, &self.shared, &self.world, node);
        }
    }

    fn fell_all(&mut self) {
        let power = self.prng.coin();
        for node in 0..self.all.nodes() {
            processes::kill(&self.all, &self.shared, node, power);
        }
    }

    /// The contents of every drive location of `machine`, read from the disks.
    async fn found(&self, machine: &Machine) -> Vec<LocationContents> {
        let mut found = Vec::new();
        for place in machine.places.iter().flatten() {
            found.push(SimDriveLocation::new(place.clone(), self.world.clone()).look().await);
        }
        found
    }

    async fn identities(&self, machine: &Machine) -> Vec<Identity> {
        let identity = |found| match found {
            LocationContents::Ours(identity) => identity,
            other => panic!("no drive, but {other:?}"),
        };
        self.found(machine).await.into_iter().map(identity).collect()
    }

    async fn drives(&self, machine: &Machine) -> Vec<DriveId> {
        self.identities(machine).await.into_iter().map(|identity| identity.drive).collect()
    }

    async fn left(&self) -> Left {
        let old = self.all.founded().places.iter().flatten().count();
        let found = self.found(&self.all).await.split_off(old);
        let is_marked =
            |found: &LocationContents| matches!(found, LocationContents::Ours(of) if !of.forming);
        match found.iter().filter(|found| is_marked(found)).count() {
            0 if found.iter().all(|found| *found == LocationContents::Blank) => Left::Untouched,
            0 => Left::Forming,
            marked if marked < found.len() => Left::HalfMarked,
            _ => Left::Formed,
        }
    }

    /// Waits until every drive is open, a member of its set, and knows how many sets there are.
    async fn await_whole(&self) {
        let deadline = self.world.now().plus(WHOLE_WITHIN);
        loop {
            let hosts = self.shared.hosts();
            let is_whole = hosts.iter().all(|((_, position), (_, host))| {
                host.drive().is_some_and(|drive| drive.is_in_its_map(*position))
            });
            if is_whole {
                break;
            }
            assert!(
                self.world.now() < deadline,
                "a drive is not in its set after {WHOLE_WITHIN:?}"
            );
            self.world.sleep(Duration::from_secs(1)).await;
        }
        let founded = self.all.founded().places.len() as u16;
        let formed = self.all.places.len() as u16;
        let all = self.identities(&self.all).await;
        for identity in &all {
            assert_eq!(
                identity.sets,
                SetCount { last_pool: all[0].sets.last_pool, ..SetCount::new(founded, formed) },
                "{identity:?}"
            );
            assert!(!identity.forming && identity.deployment == all[0].deployment, "{identity:?}");
        }
    }
}
