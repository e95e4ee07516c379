//! Injects faults. Each ends by itself, and may overlap others and the next round.
//!
//! Invariant: a deployment loses the contents of at most one drive, so no fault excuses data loss.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::seam::{Clock, Spawn};
use basalt_engine::sim::SimDisk;

use super::network::{DELAY_MAX, Host};
use super::world::World;

const DURATION_MAX: Duration = Duration::from_secs(6);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Fault {
    Partition,
    LostRequests,
    LostReplies,
    Delays,
    /// The sender sees a broken connection, and its request arrives later nevertheless.
    LateRequests,
    /// A wall clock jumps in either direction, within the run's skew.
    ClockStep,
    Crash,
    PowerCut,
    /// One drive, or two, which may leave a set without a write quorum.
    OfflineDrives,
    StalledDrive,
    ReplacedDrive,
    AddedPool,
}

impl Fault {
    pub(super) const ALL: [Self; 12] = [
        Self::Partition,
        Self::LostRequests,
        Self::LostReplies,
        Self::Delays,
        Self::LateRequests,
        Self::ClockStep,
        Self::Crash,
        Self::PowerCut,
        Self::OfflineDrives,
        Self::StalledDrive,
        Self::ReplacedDrive,
        Self::AddedPool,
    ];

    /// Whether a request may take effect after its sender has stopped waiting for it.
    pub(super) fn abandons_requests(self) -> bool {
        matches!(self, Self::LateRequests | Self::Crash | Self::PowerCut | Self::AddedPool)
    }
}

pub(super) struct Nemesis {
    world: Rc<World>,
    /// The number of faults that are scheduled or in effect.
    active: Cell<usize>,
    /// The deployments that have a fault of their process or drives.
    impaired: RefCell<BTreeSet<usize>>,
    /// The faults that happen once per deployment, and have happened.
    spent: RefCell<BTreeSet<(usize, Fault)>>,
    skews_ms: [Cell<i64>; 3],
}

impl Nemesis {
    /// Gives each deployment its initial clock skew.
    pub(super) fn new(world: &Rc<World>) -> Rc<Self> {
        let (active, impaired, spent, skews_ms) = Default::default();
        let nemesis = Self { world: Rc::clone(world), active, impaired, spent, skews_ms };
        (0..world.nodes.len()).for_each(|site| nemesis.step_clock(site));
        Rc::new(nemesis)
    }

    /// Schedules a few faults that begin `within` this time.
    pub(super) fn schedule(self: &Rc<Self>, within: Duration) {
        for _ in 0..self.world.options.faults.len().min(3) {
            let nemesis = Rc::clone(self);
            self.active.update(|count| count + 1);
            self.world.runtime.spawn(async move {
                let world = &nemesis.world;
                world.pause_up_to(within).await;
                let (site, fault) =
                    (world.below(world.nodes.len()), world.pick(&world.options.faults));
                tracing::debug!("{fault:?} begins at {site}");
                nemesis.inject(site, fault).await;
                tracing::debug!("{fault:?} ends at {site}");
                nemesis.active.update(|count| count - 1);
            });
        }
    }

    pub(super) async fn wait_for_end(&self) {
        while self.active.get() > 0 {
            self.world.runtime.sleep(Duration::from_millis(100)).await;
        }
    }

    async fn inject(&self, site: usize, fault: Fault) {
        match fault {
            Fault::Partition | Fault::LostRequests | Fault::LostReplies => {
                self.impair_links(site, fault).await;
            }
            Fault::Delays | Fault::LateRequests => {
                self.impair_links(site, fault).await;
                self.world.runtime.sleep(DELAY_MAX).await;
            }
            Fault::ClockStep => self.step_clock(site),
            _ => {
                if self.impaired.borrow_mut().insert(site) {
                    self.impair_node(site, fault).await;
                    self.impaired.borrow_mut().remove(&site);
                }
            }
        }
    }

    /// Affects most of the links from and to a deployment.
    async fn impair_links(&self, site: usize, fault: Fault) {
        let world = &self.world;
        let mut links: Vec<_> = (0..world.nodes.len())
            .flat_map(|other| [(site, Host::Site(other)), (other, Host::Site(site))])
            .collect();
        links.push((site, Host::Webhook));
        // S3 gives a client no way to fence its own late PUT, so the tier gets none.
        if fault != Fault::LateRequests {
            links.push((site, Host::Tier));
        }
        links.retain(|_| !world.one_in(4));
        world.network.faults.borrow_mut().extend(links.iter().map(|link| (*link, fault)));
        world.pause_up_to(DURATION_MAX).await;
        world.network.faults.borrow_mut().retain(|link, _| !links.contains(link));
    }

    fn step_clock(&self, site: usize) {
        let skew_ms = self.world.below(self.world.options.skew.as_millis() as usize + 1) as i64;
        self.world.nodes[site].shift_clock(skew_ms - self.skews_ms[site].replace(skew_ms));
    }

    async fn impair_node(&self, site: usize, fault: Fault) {
        let (world, node) = (&self.world, &self.world.nodes[site]);
        let slots = node.slots();
        let disks: Vec<_> = slots.iter().filter_map(|slot| slot.disk()).collect();
        let any_disk = || &disks[world.below(disks.len())];
        let is_first = self.spent.borrow_mut().insert((site, fault));
        match fault {
            Fault::OfflineDrives => {
                let offline = [any_disk(), any_disk()];
                offline.into_iter().for_each(SimDisk::vanish);
                world.pause_up_to(DURATION_MAX).await;
                offline.into_iter().for_each(SimDisk::reappear);
            }
            Fault::StalledDrive => {
                let disk = any_disk();
                disk.stall();
                world.pause_up_to(DURATION_MAX).await;
                disk.release();
            }
            Fault::ReplacedDrive if is_first => slots[world.below(slots.len())].exchange(),
            Fault::Crash | Fault::PowerCut | Fault::AddedPool => {
                node.kill();
                match fault {
                    Fault::PowerCut => disks.iter().for_each(SimDisk::power_cut),
                    Fault::AddedPool if is_first => node.add_set(),
                    _ => {}
                }
                world.pause_up_to(DURATION_MAX / 4).await;
                world.start(site).await;
            }
            _ => {}
        }
    }
}
