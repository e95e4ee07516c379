//! Sixteen times the load that saturates the drives, the links, the cores or the memory is served as fast as that load.
//! The only error is `SlowDown`, and no drive is taken offline.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::request::Request;
use basalt_engine::seam::{Clock, Random};
use basalt_engine::sim::{Bandwidth, Latency};
use basalt_engine::units::{DriveIndex, SetIndex};
use basalt_store::Error;
use basalt_world::mailbox::{SimHost, Tamper};
use basalt_world::scripted::{ScriptedCluster, Setting};

use crate::clients::{Client, Load, fill, fill_under};
use crate::hardware::{self, MIB, MS, set_links};

const NODES: usize = 4;
const OBJECTS: usize = 64;
const OBJECT_BYTES: usize = 6 * MIB;
const BACKLOG: &str = "!";
const BACKLOG_OBJECTS: usize = 5_000;
const RANGE_BYTES: usize = 64 << 10;
/// The multiples of the saturating load that are measured.
const FACTORS: [usize; 3] = [1, 4, 16];
const SECOND: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
enum Work {
    Range,
    Get,
    Put(usize),
    List,
    /// Five ranges, two small PUTs and a listing.
    Mixed,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fault {
    None,
    FailedDrive,
    Healing,
}

#[derive(Clone)]
struct Case {
    name: &'static str,
    setting: Setting,
    link_bytes_per_second: u64,
    work: Work,
    fault: Fault,
    /// The number of clients that saturate the cluster.
    clients: usize,
    /// The length of the measurement at the highest load. It must span many requests of each client,
    /// because clients that start together finish together.
    period: Duration,
}

/// Each operation takes 8 ms, and the transfer at 200 MB/s.
fn hard_disks(name: &'static str, work: Work, clients: usize) -> Case {
    let rate = 200_000_000;
    let bandwidth = Bandwidth { read: rate, write: rate, overhead_bytes: rate * 8 / 1000 };
    let latency = Latency { bandwidth: Some(bandwidth), ..hardware::drive() };
    let case = Case { period: 20 * SECOND, ..nvme(name, work, clients) };
    Case { setting: Setting { latency, ..case.setting }, ..case }
}

fn nvme(name: &'static str, work: Work, clients: usize) -> Case {
    let (setting, link_bytes_per_second) =
        (hardware::setting(NODES), hardware::LINK_BYTES_PER_SECOND);
    Case {
        name,
        setting,
        link_bytes_per_second,
        work,
        fault: Fault::None,
        clients,
        period: 320 * MS,
    }
}

fn slow_links(name: &'static str, work: Work, clients: usize) -> Case {
    Case { link_bytes_per_second: 125_000_000, period: 16 * SECOND, ..nvme(name, work, clients) }
}

async fn perform(client: &Client, work: Work, name: String) -> Result<(), Error> {
    let random = |below: usize| client.runtime().random_u64() as usize % below;
    let work = match work {
        Work::Mixed => [Work::Put(4 << 10), Work::Put(256 << 10), Work::List]
            .get(random(8))
            .copied()
            .unwrap_or(Work::Range),
        work => work,
    };
    let object = random(OBJECTS).to_string();
    match work {
        Work::Range => {
            client.try_get(&object, random(OBJECT_BYTES - RANGE_BYTES), RANGE_BYTES).await
        }
        Work::Get => client.try_get(&object, random(OBJECT_BYTES - MIB), MIB).await,
        Work::Put(bytes) => client.try_put(&name, bytes).await,
        Work::List | Work::Mixed => client.try_list(OBJECTS as u32).await,
    }
}

async fn inject(cluster: &ScriptedCluster, fault: Fault) {
    let place = cluster.machine.place(SetIndex(0), DriveIndex(3));
    match fault {
        Fault::None => return,
        Fault::FailedDrive => place.unplug(),
        Fault::Healing => {
            // These keys are healed first, so that healing lasts throughout the measurement.
            fill_under(cluster, BACKLOG, BACKLOG_OBJECTS, 100 << 10).await;
            place.exchange();
        }
    }
    cluster.pass(5 * SECOND).await;
}

/// Counts the records of the backlog that healing gives to the new drive.
#[derive(Default)]
struct Healed(Cell<usize>);

impl Tamper for Healed {
    fn request(&self, _: &SimHost, drive: DriveIndex, request: Request) -> Request {
        let is_of_backlog = matches!(&request, Request::Learn { key, .. } if key.name().starts_with(BACKLOG.as_bytes()));
        self.0.update(|count| count + usize::from(is_of_backlog && drive == DriveIndex(3)));
        request
    }
}

/// Returns the requests that are served, and those that are refused, in a second.
fn measure(case: Case, clients: usize) -> [f64; 2] {
    let healed = Rc::new(Healed::default());
    let setting = Setting { tamper: Some(healed.clone()), ..case.setting.clone() };
    hardware::run(setting, async move |cluster| {
        fill(cluster, OBJECTS, OBJECT_BYTES).await;
        set_links(cluster, case.link_bytes_per_second);
        inject(cluster, case.fault).await;
        let (load, counts) = (Load::default(), Rc::new(Cell::new([0, 0])));
        for number in 0..clients {
            let (counts, client) =
                (counts.clone(), load.client(cluster, number % NODES, number / NODES));
            // All clients start within a hundredth of the period.
            client.repeat(
                case.period / 100 * number as u32 / clients as u32,
                async move |it, turn| match perform(it, case.work, format!("new/{number}/{turn}"))
                    .await
                {
                    Ok(()) => counts.update(|[served, refused]| [served + 1, refused]),
                    Err(error) => {
                        assert_eq!(
                            error,
                            Error::Overloaded,
                            "{} with {clients} clients",
                            case.name
                        );
                        counts.update(|[served, refused]| [served, refused + 1]);
                        it.runtime().sleep(SECOND).await;
                    }
                },
            );
        }
        let (mut healed_before, mut began) = (0, cluster.world.now());
        // The first half of a period is the warm-up.
        for step in 0..150 {
            if step == 50 {
                counts.take();
                (healed_before, began) = (healed.0.get(), cluster.world.now());
            }
            cluster.pass(case.period / 100).await;
            for (at, (_, host)) in cluster.shared.hosts().iter() {
                let may_fail = case.fault == Fault::FailedDrive && at.1 == DriveIndex(3);
                assert!(may_fail || host.offline_reason().is_none(), "{at:?} is offline");
            }
        }
        // On a saturated processor, each step ends late.
        let took = cluster.world.now().since(began).as_secs_f64();
        let rates = counts.get().map(|count: u32| f64::from(count) / took);
        if case.fault == Fault::Healing {
            let healed = healed.0.get();
            assert!(healed > healed_before, "healing stands still at {healed} objects");
            assert!(healed < BACKLOG_OBJECTS, "healing has ended before the measurement");
        }
        rates
    })
}

fn sweep(case: &Case) {
    let rates = FACTORS.map(|factor| {
        // Healing has phases, so each load must meet the same ones.
        let share = if case.fault == Fault::Healing { 16 } else { factor.max(4) as u32 };
        let period = case.period * share / 16;
        measure(Case { period, ..case.clone() }, case.clients * factor)
    });
    let [.., [last, refused]] = rates;
    let served = rates.map(|[served, _]| served);
    // The first load during healing is four times that of healthy disks, and must not hide a peak.
    let lower = (case.fault == Fault::Healing).then(|| measure(case.clone(), case.clients / 4)[0]);
    lower.inspect(|rate| println!("{}: {rate:.0} with a quarter of the first load", case.name));
    let share = last / served.into_iter().chain(lower).fold(0.0, f64::max);
    println!(
        "{}: from {} clients on, {served:.0?} requests a second; {share:.2} of the peak, and {refused:.0} refused",
        case.name, case.clients
    );
    assert!(share >= 0.9);
    // More clients share more reads, so a saturated cluster may still gain a little.
    assert!(served[0] >= 0.7 * last, "the first load does not saturate the cluster");
}

#[test]
fn ranges_on_hard_disks() {
    sweep(&hard_disks("ranges on hard disks", Work::Range, 256));
}

#[test]
fn ranges_with_a_failed_hard_disk() {
    sweep(&Case {
        fault: Fault::FailedDrive,
        ..hard_disks("ranges with a failed disk", Work::Range, 256)
    });
}

#[test]
fn puts_on_hard_disks() {
    sweep(&hard_disks("PUT on hard disks", Work::Put(2 * MIB), 32));
}

#[test]
fn mixed_requests_on_hard_disks() {
    // Over 20 s, the rate of this mix varies by a tenth from one seed to the next.
    sweep(&Case {
        period: 60 * SECOND,
        ..hard_disks("mixed requests on hard disks", Work::Mixed, 128)
    });
}

#[test]
fn mixed_requests_while_a_hard_disk_is_healed() {
    sweep(&Case {
        fault: Fault::Healing,
        ..hard_disks("mixed requests during healing", Work::Mixed, 512)
    });
}

#[test]
fn gets_on_nvme() {
    sweep(&Case { period: 480 * MS, ..nvme("GET on NVMe", Work::Get, 64) });
}

#[test]
fn puts_on_nvme() {
    sweep(&Case { period: 400 * MS, ..nvme("PUT on NVMe", Work::Put(2 * MIB), 64) });
}

#[test]
fn gets_with_little_memory() {
    let case = nvme("GET with little memory", Work::Get, 32);
    sweep(&Case { setting: Setting { admitted_bytes_max: 4 << 20, ..case.setting }, ..case });
}

#[test]
fn gets_over_slow_links() {
    sweep(&slow_links("GET over slow links", Work::Get, 16));
}

#[test]
fn puts_over_slow_links() {
    sweep(&slow_links("PUT over slow links", Work::Put(MIB), 16));
}

#[test]
fn listings_over_slow_links() {
    let case = slow_links("LIST over slow links", Work::List, 64);
    sweep(&Case { link_bytes_per_second: 12_500_000, period: 2 * SECOND, ..case });
}

/// All nodes share the simulation's one processor.
#[test]
fn mixed_requests_on_saturated_cores() {
    let case = nvme("mixed requests on saturated cores", Work::Mixed, 512);
    sweep(&Case { setting: Setting { has_instant_processors: false, ..case.setting }, ..case });
}
