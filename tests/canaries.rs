//! Checks that the simulation detects bugs. Each canary is a typical implementation mistake,
//! injected as data (wrong quorums or falsified messages), and must be detected within ten thousand
//! seeds, or five of a scripted scenario.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::Once;
use std::time::Duration;

use basalt_cluster::format::LocationContents;
use basalt_engine::Error;
use basalt_engine::request::{Digest, Reply, Request, SetMap};
use basalt_engine::sim::WallSkew;
use basalt_engine::units::{DriveIndex, Epoch, Incarnation, Key, PayloadId, SetIndex, Slot};
use basalt_net::quorum::Quorums;
use basalt_sets::watermark::Watermark;
use basalt_world::contract::node_faults;
use basalt_world::degraded::{self, Scenario};
use basalt_world::mailbox::{SimHost, Tamper};
use basalt_world::nemesis::Fault;
use basalt_world::{Options, Ran, late_mounts, run_cluster_with, run_with};

const SEEDS: u64 = 10_000;
/// A scenario provokes its fault on purpose, and one of its seeds can take half a minute.
const SCENARIO_SEEDS: u64 = 5;
/// Seeds that last detected a rarely triggered canary. They are tried first.
const FOUND_LAST: [(&str, u64); 1] = [("a bucket that is opened again only once", 950)];

type Adjust = fn(&mut Options);

/// Runs single-node seeds until one fails with the mistake and passes without it, and prints that
/// seed.
fn find(
    name: &str,
    tamper: impl Fn() -> Option<Rc<dyn Tamper>>,
    quorums: fn(usize) -> Quorums,
    adjust: Adjust,
) {
    let adjust = without_generations(adjust);
    let mistaken = |seed| run_with(seed, tamper(), quorums, adjust);
    find_failure(name, SEEDS, mistaken, |seed| run_with(seed, None, Quorums::of, adjust));
}

/// As [`find`], in a cluster.
fn find_in_cluster(
    name: &str,
    tamper: impl Fn() -> Option<Rc<dyn Tamper>>,
    quorums: fn(usize) -> Quorums,
    adjust: Adjust,
) {
    let adjust = without_generations(adjust);
    let mistaken = |seed| run_cluster_with(seed, tamper(), quorums, adjust);
    find_failure(name, SEEDS, mistaken, |seed| run_cluster_with(seed, None, Quorums::of, adjust));
}

/// Disables generations unless a canary enables them: falsified maps would be detected at the first
/// new map.
fn without_generations(adjust: Adjust) -> impl Fn(&mut Options) + Copy {
    move |options| {
        options.purge_pause = None;
        adjust(options);
    }
}

fn find_failure(name: &str, seeds: u64, mistaken: impl Fn(u64) -> Ran, right: impl Fn(u64) -> Ran) {
    let last = FOUND_LAST.iter().find(|(known, _)| *known == name).map(|(_, seed)| *seed);
    let found = last.into_iter().chain(0..seeds).find_map(|seed| {
        let noticed = panic_of(|| mistaken(seed))?;
        panic_of(|| right(seed)).is_none().then_some((seed, noticed))
    });
    let Some((seed, noticed)) = found else { panic!("{name}: not found in {seeds} seeds") };
    let noticed = match noticed.downcast_ref::<String>() {
        Some(text) => text,
        None => noticed.downcast_ref::<&str>().copied().unwrap_or_default(),
    };
    let noticed = noticed.lines().next().unwrap_or_default();
    println!("{name}: found by seed {seed}: {noticed}");
}

/// Returns the expected panic of `run` without printing it. All tests share the hook, so it still
/// prints the panics of other threads.
fn panic_of(run: impl FnOnce() -> Ran) -> Option<Box<dyn Any + Send>> {
    thread_local!(static IS_HOPED_FOR: Cell<bool> = const { Cell::new(false) });
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let print = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            if !IS_HOPED_FOR.get() {
                print(panic);
            }
        }));
    });
    IS_HOPED_FOR.set(true);
    let panic = catch_unwind(AssertUnwindSafe(run)).err();
    IS_HOPED_FOR.set(false);
    panic
}

fn nothing() -> Option<Rc<dyn Tamper>> {
    None
}

/// Four or five drives, short pauses and small objects, so that proposals conflict.
fn races(options: &mut Options) {
    options.drives = if options.drives.is_multiple_of(2) { 4 } else { 5 };
    options.sets = 1;
    options.parity = 2;
    options.workload.clients = 5;
    options.workload.keys = 1;
    options.workload.pause = Duration::from_millis(1);
    options.workload.bytes_max = 8192;
    options.workload.weights.multipart = 0;
}

fn races_with_crashes(options: &mut Options) {
    races(options);
    options.faults = vec![Fault::Kill, Fault::Loss, Fault::Unplug];
    options.strikes = 5;
    options.strike_interval = Duration::from_millis(30);
}

fn replacements(options: &mut Options) {
    races(options);
    options.cores = 3;
    options.workload.pause = Duration::from_millis(300);
    options.workload.operations = 20;
    options.workload.keys = 10;
    options.faults = vec![Fault::Exchange, Fault::Unplug];
    options.strikes = 6;
    options.strike_interval = Duration::from_millis(800);
}

#[test]
fn possibly_chosen_off_by_one() {
    let quorums = |drives| {
        let right = Quorums::of(drives);
        Quorums { chosen: right.chosen + 1, chosen_fast: right.chosen_fast + 1, ..right }
    };
    find("possibly-chosen threshold off by one", nothing, quorums, races_with_crashes);
}

/// No other mechanism finds corruption in data that is never read.
#[test]
fn drives_that_are_neither_scrubbed_nor_compared() {
    let wrong = (0..20).map(|seed| basalt_world::bit_rot::run(seed, false));
    let unmended = wrong.filter(|wrong| !wrong.is_empty()).count();
    assert!(unmended > 15, "only {unmended} of 20 seeds stayed damaged");
}

#[test]
fn fast_quorum_lowered() {
    let quorums = |drives| {
        let right = Quorums::of(drives);
        Quorums { fast: right.fast - 1, chosen_fast: right.chosen_fast - 1, ..right }
    };
    find("F lowered by one", nothing, quorums, races_with_crashes);
}

/// Falsifies requests and replies with the given functions.
struct Lies {
    request: fn(&SimHost, DriveIndex, Request) -> Request,
    reply: fn(u64, &SimHost, DriveIndex, Reply) -> Reply,
    replies: Cell<u64>,
}

impl Tamper for Lies {
    fn request(&self, host: &SimHost, drive: DriveIndex, request: Request) -> Request {
        (self.request)(host, drive, request)
    }
    fn reply(&self, host: &SimHost, drive: DriveIndex, reply: Reply) -> Reply {
        self.replies.set(self.replies.get() + 1);
        (self.reply)(self.replies.get(), host, drive, reply)
    }
}

fn lying_replies(
    reply: fn(u64, &SimHost, DriveIndex, Reply) -> Reply,
) -> impl Fn() -> Option<Rc<dyn Tamper>> {
    let request = |_: &SimHost, _, request| request;
    move || Some(Rc::new(Lies { request, reply, replies: Cell::new(0) }))
}

fn lying_requests(
    request: fn(&SimHost, DriveIndex, Request) -> Request,
) -> impl Fn() -> Option<Rc<dyn Tamper>> {
    let reply = |_, _: &SimHost, _, reply| reply;
    move || Some(Rc::new(Lies { request, reply, replies: Cell::new(0) }))
}

#[test]
fn a_new_drive_that_votes_before_it_is_healed() {
    let votes = lying_requests(|_, _, request| match request {
        Request::InstallMap { mut map } => {
            map.drives.iter_mut().for_each(|member| member.voting = true);
            Request::InstallMap { map }
        }
        other => other,
    });
    find("a blank drive that counts in R and F", votes, Quorums::of, replacements);
}

#[test]
fn uncertified_reads() {
    // Digests hide uncertified slots, so no reader treats one as possibly chosen.
    let certified = lying_replies(|_, _, _, reply| match reply {
        Reply::Digest(mut digest) => {
            digest.slots.retain(|slot| slot.certified);
            Reply::Digest(digest)
        }
        other => other,
    });
    find("reads without the possibly-chosen test", certified, Quorums::of, races_with_crashes);
}

#[test]
fn a_corrupt_record_answered_as_absent() {
    let absent = lying_replies(|number, _, drive, reply| match reply {
        Reply::Digest(digest) if drive.0 == 0 && number % 3 == 0 => {
            Reply::Digest(Digest { slots: Default::default(), copy: None, ..digest })
        }
        other => other,
    });
    find("a corrupt record answered as absent", absent, Quorums::of, races_with_crashes);
}

#[test]
fn a_retry_without_learning_the_previous_outcome() {
    // A "full" reply means that the drive did nothing, so the proposer moves on with the same
    // operation.
    let denies = lying_replies(|number, _, _, reply| match reply {
        Reply::Accepted { .. } if number % 5 == 0 => {
            Reply::Failed(Error::Full { free_bytes: 0, capacity_bytes: 0 })
        }
        other => other,
    });
    find("a retry without learning the outcome", denies, Quorums::of, races_with_crashes);
}

#[test]
fn recovery_without_enough_stored_shards() {
    let claims = lying_replies(|_, _, _, reply| match reply {
        Reply::Holds(holds) => Reply::Holds(vec![true; holds.len()]),
        other => other,
    });
    find("recovery without k shards in hand", claims, Quorums::of, |options| {
        races_with_crashes(options);
        options.workload.bytes_max = 70_000;
    });
}

/// These drives stage no shards, but the writer counts them.
struct UnstoredShards(&'static [u8]);

impl Tamper for UnstoredShards {
    fn request(&self, _: &SimHost, drive: DriveIndex, request: Request) -> Request {
        match request {
            Request::StageSmall { payload, .. } | Request::StageWhole { payload, .. }
                if self.0.contains(&drive.0) =>
            {
                Request::Discard { payload }
            }
            other => other,
        }
    }
    fn reply(&self, _: &SimHost, _: DriveIndex, reply: Reply) -> Reply {
        match reply {
            Reply::Accepted { .. } => Reply::Accepted { has_shards: true },
            other => other,
        }
    }
}

#[test]
fn an_acknowledgement_without_the_payload_rule() {
    let no_spare_shard = || Some(Rc::new(UnstoredShards(&[0, 1])) as _);
    find("an acknowledgement without the payload rule", no_spare_shard, Quorums::of, |options| {
        races_with_crashes(options);
        options.workload.bytes_max = 70_000;
    });
}

/// With 12+4, the other 14 shards survive the loss of two drives, but not of a node.
#[test]
fn an_acknowledgement_that_counts_drives_instead_of_nodes() {
    let mistaken = |seed| node_faults::run_with(seed, Some(Rc::new(UnstoredShards(&[14, 15]))));
    find_failure("drives counted instead of nodes", SCENARIO_SEEDS, mistaken, node_faults::run);
}

#[test]
fn staged_shards_forgotten_after_a_restart() {
    let forgets = lying_replies(|_, _, _, reply| match reply {
        Reply::Orphans { .. } => Reply::Orphans { entries: Vec::new(), more: false },
        other => other,
    });
    find("staging forgotten over a restart", forgets, Quorums::of, |options| {
        races_with_crashes(options);
        options.workload.bytes_max = 70_000;
    });
}

#[test]
fn no_epoch_fence() {
    // Every request gets the drive's own epoch, so no drive reports a newer map.
    let unfenced = || -> Option<Rc<dyn Tamper>> {
        let request = |host: &SimHost, _, mut request| {
            if let Some(map) = host.map()
                && let Request::Prepare { epoch, .. }
                | Request::Accept { epoch, .. }
                | Request::Learn { epoch, .. } = &mut request
            {
                *epoch = map.epoch;
            }
            request
        };
        let reply = |_, _: &SimHost, _, reply| match reply {
            Reply::Digest(digest) => Reply::Digest(Digest { epoch: Epoch(1), ..digest }),
            other => other,
        };
        Some(Rc::new(Lies { request, reply, replies: Cell::new(0) }))
    };
    find("no epoch fence", unfenced, Quorums::of, replacements);
}

/// Starting nodes, and their drives, know only the first map of each set.
#[derive(Default)]
struct Forgetful {
    first: RefCell<BTreeMap<SetIndex, SetMap>>,
}

impl Tamper for Forgetful {
    fn found(&self, found: LocationContents) -> LocationContents {
        let LocationContents::Ours(mut identity) = found else { return found };
        let mut first = self.first.borrow_mut();
        let first = first.entry(identity.set).or_insert_with(|| identity.map.clone());
        if identity.map.epoch < first.epoch {
            *first = identity.map.clone();
        }
        // A replacement drive cannot forget the map that added it.
        if first.drives[usize::from(identity.position.0)].drive == identity.drive {
            identity.map = first.clone();
        }
        LocationContents::Ours(identity)
    }
    fn request(&self, host: &SimHost, _: DriveIndex, mut request: Request) -> Request {
        if let Some(map) = host.map()
            && let Request::Prepare { epoch, .. }
            | Request::Accept { epoch, .. }
            | Request::Learn { epoch, .. } = &mut request
        {
            *epoch = map.epoch;
        }
        request
    }
    fn reply(&self, _: &SimHost, _: DriveIndex, reply: Reply) -> Reply {
        match reply {
            Reply::Digest(digest) => Reply::Digest(Digest { epoch: Epoch(1), ..digest }),
            other => other,
        }
    }
}

#[test]
fn a_node_that_forgets_its_map() {
    let forgets = || -> Option<Rc<dyn Tamper>> { Some(Rc::new(Forgetful::default())) };
    let name = "a node that starts with the first map";
    find_in_cluster(name, forgets, Quorums::of, |options| {
        replacements(options);
        options.cores = 1;
        options.shaky_start = false;
        options.faults = vec![Fault::Exchange, Fault::KillOne, Fault::Unplug];
    });
}

/// Nodes are killed and partitioned while keys are written continuously.
fn besieged(options: &mut Options) {
    races(options);
    options.workload.keys = 2;
    options.workload.pause = Duration::from_millis(200);
    options.faults = vec![Fault::KillOne, Fault::PowerCutOne, Fault::Partition, Fault::Isolate];
    options.strikes = 6;
    options.strike_interval = Duration::from_millis(500);
    options.shaky_start = false;
}

#[test]
fn a_lookup_that_trusts_one_answer() {
    let trusting = |drives| Quorums { read: 1, ..Quorums::of(drives) };
    find_in_cluster("a lookup that trusts one answer", nothing, trusting, besieged);
}

/// Acknowledges an accept when it arrives, before it is durable.
struct Hasty;

impl Tamper for Hasty {
    fn early(&self, request: &Request) -> Option<Reply> {
        matches!(request, Request::Accept { .. }).then_some(Reply::Accepted { has_shards: true })
    }
}

#[test]
fn a_node_that_acknowledges_an_accept_before_it_is_durable() {
    let hasty = || -> Option<Rc<dyn Tamper>> { Some(Rc::new(Hasty)) };
    let name = "a node that answers before its drives";
    find_in_cluster(name, hasty, Quorums::of, |options| {
        besieged(options);
        options.frames = true;
    });
}

/// Treats a shard as permanently missing after one corrupt read.
#[derive(Default)]
struct Resentful(RefCell<BTreeSet<PayloadId>>);

impl Tamper for Resentful {
    fn request(&self, _: &SimHost, _: DriveIndex, mut request: Request) -> Request {
        match &mut request {
            Request::DoubtShard { payload, .. } => drop(self.0.borrow_mut().insert(*payload)),
            Request::ReadRun { payload, .. } | Request::ReadSmall { payload }
                if self.0.borrow().contains(payload) =>
            {
                *payload = PayloadId::default();
            }
            _ => {}
        }
        request
    }
}

#[test]
fn a_shard_treated_as_missing_after_one_corrupt_read() {
    let resentful = || -> Option<Rc<dyn Tamper>> { Some(Rc::new(Resentful::default())) };
    let name = "a shard that was read wrong taken for gone";
    find(name, resentful, Quorums::of, |options| {
        options.sets = 1;
        options.workload.bytes_max = 300_000;
        options.workload.operations = 20;
        options.workload.pause = Duration::from_secs(1);
        options.faults = vec![Fault::Misread];
        options.strikes = 6;
        options.strike_interval = Duration::from_secs(3);
    });
}

/// Delivers a bucket's reopening only once to the first drive, and drops the retries.
#[derive(Default)]
struct SaidOnce(RefCell<BTreeSet<Incarnation>>);

impl Tamper for SaidOnce {
    fn request(&self, _: &SimHost, drive: DriveIndex, request: Request) -> Request {
        match request {
            Request::ReopenBucket { incarnation, .. }
                if drive.0 == 0 && !self.0.borrow_mut().insert(incarnation) =>
            {
                Request::Status
            }
            request => request,
        }
    }
}

#[test]
fn a_bucket_reopening_that_is_not_retried() {
    let said_once = || -> Option<Rc<dyn Tamper>> { Some(Rc::new(SaidOnce::default())) };
    find("a bucket that is opened again only once", said_once, Quorums::of, |options| {
        options.drives = 2;
        options.sets = 1;
        options.parity = 1;
        options.workload.clients = 5;
        options.workload.operations = 20;
        options.workload.pause = Duration::from_millis(5);
        options.workload.weights.bucket = 12;
        options.workload.weights.delete = 12;
        options.faults = vec![Fault::Unplug, Fault::Kill];
        options.strikes = 8;
        options.strike_interval = Duration::from_millis(30);
    });
}

/// Treating late mounts as replacement drives can lose all data.
#[test]
fn every_empty_directory_treated_as_a_replacement_drive() {
    find_failure(
        "every empty place taken for a new drive",
        SEEDS,
        late_mounts::run_hasty,
        late_mounts::run,
    );
}

/// Nodes reject peers whose clocks are five minutes off, so such a cluster is never formatted.
#[test]
fn a_clock_that_is_off() {
    let run = |seed, offset_ms| {
        run_cluster_with(seed, None, Quorums::of, |options| {
            besieged(options);
            options.frames = true;
            options.skews.fill(WallSkew::default());
            options.skews[0].offset_ms = offset_ms;
        })
    };
    find_failure(
        "a clock that is ten minutes off",
        SEEDS,
        |seed| run(seed, 600_000),
        |seed| run(seed, 200_000),
    );
}

fn churn_with_losses(options: &mut Options) {
    races(options);
    options.workload.keys = 4;
    options.churn();
    options.faults = vec![Fault::Loss, Fault::Unplug, Fault::Kill];
    options.strikes = 6;
}

#[test]
fn a_drive_that_does_not_purge() {
    let keeps = lying_requests(|_, drive, request| match request {
        Request::Purge { epoch, .. } if drive.0 == 0 => Request::Purge { epoch, keys: Vec::new() },
        other => other,
    });
    find("a drive that does not purge", keeps, Quorums::of, churn_with_losses);
}

/// Drives purge the keys that they reported as purgeable without waiting for a new generation, at
/// the next request for their closed buckets.
#[derive(Default)]
struct Impatient(RefCell<BTreeMap<DriveIndex, Vec<(Key, Slot)>>>);

impl Tamper for Impatient {
    fn request(&self, host: &SimHost, drive: DriveIndex, request: Request) -> Request {
        match host.map() {
            Some(map) if matches!(request, Request::Closed { .. }) => Request::Purge {
                epoch: map.epoch,
                keys: self.0.borrow_mut().remove(&drive).unwrap_or_default(),
            },
            _ => request,
        }
    }

    fn reply(&self, _: &SimHost, drive: DriveIndex, reply: Reply) -> Reply {
        if let Reply::Scanned { entries, .. } = &reply {
            let mut reported = self.0.borrow_mut();
            let spent = entries.iter().filter(|entry| entry.settled);
            reported
                .entry(drive)
                .or_default()
                .extend(spent.map(|entry| (entry.key.clone(), entry.slot)));
        }
        reply
    }
}

#[test]
fn a_purge_without_generations() {
    let hasty = || -> Option<Rc<dyn Tamper>> { Some(Rc::new(Impatient::default())) };
    find("a purge without generations", hasty, Quorums::of, churn_with_losses);
}

/// As [`find`], in a scenario of a degraded set.
fn find_in_scenario(name: &str, tamper: impl Fn() -> Option<Rc<dyn Tamper>>, scenario: Scenario) {
    let run = |seed, tamper| degraded::run(seed, scenario, tamper);
    find_failure(name, SCENARIO_SEEDS, |seed| run(seed, tamper()), |seed| run(seed, None));
}

/// Healing sees no unsettled key unless no client has written since it last asked that drive.
#[derive(Default)]
struct Starving(RefCell<BTreeSet<DriveIndex>>);

impl Tamper for Starving {
    fn request(&self, _: &SimHost, drive: DriveIndex, request: Request) -> Request {
        match &request {
            Request::Accept { .. } => drop(self.0.borrow_mut().insert(drive)),
            Request::Unsettled { .. } if self.0.borrow_mut().remove(&drive) => {
                return Request::Pending { after: None, limit: 1 };
            }
            _ => {}
        }
        request
    }
}

#[test]
fn healing_that_waits_for_clients_to_pause() {
    let starving = || -> Option<Rc<dyn Tamper>> { Some(Rc::new(Starving::default())) };
    find_in_scenario("healing that waits for clients to pause", starving, Scenario::Heal);
}

#[test]
fn a_restored_drive_that_is_trusted() {
    // No drive reports a watermark.
    let hidden = lying_requests(|_, _, request| match request {
        Request::Digest { key, payload } if Watermark::is_key(&key) => {
            Request::Digest { key: Key::new(key.space(), key.bucket(), b"no such key"), payload }
        }
        other => other,
    });
    find_in_scenario("a restored drive that is trusted", hidden, Scenario::Restore);
}

#[test]
fn space_that_is_not_freed_while_a_drive_is_offline() {
    let untrimmed = lying_requests(|_, _, request| match request {
        Request::Trim { key, certificate } => {
            Request::Certify { key, certificate, settled: false, listed: Vec::new() }
        }
        other => other,
    });
    find_in_scenario("space that waits for an offline drive", untrimmed, Scenario::Outage);
}

#[test]
fn tombstones_that_wait_for_an_offline_drive() {
    // Every drive seems to have no tombstones.
    let uncounted = lying_replies(|_, _, _, mut reply| {
        if let Reply::Status(status) = &mut reply {
            status.unsettled = 0;
        }
        reply
    });
    find_in_scenario("tombstones that wait for an offline drive", uncounted, Scenario::Outage);
}
