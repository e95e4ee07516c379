//! The script of one run, and its report.

use std::fmt;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::abort_guard::AbortGuard;
use basalt_engine::seam::{Clock, Moment};
use basalt_engine::sim::{Prng, Simulation};
use basalt_fixture::node::Node;
use basalt_jobs::{BacklogCursor, Jobs, PendingItem, PendingSubject};
use futures_util::future::{join, join_all};

use super::canaries::Canary;
use super::checks::{self, Check, Violation};
use super::clients::{Client, OPERATIONS_PER_ROUND};
use super::faults::Nemesis;
use super::operator::Operator;
use super::options::Options;
use super::world::{DAY_MS, HOUR_MS, World};

const CLIENTS: usize = 4;
const STEPS_MAX: u64 = 20_000_000;
/// Longer than the interval of the workers that poll for work.
const QUIET: Duration = Duration::from_millis(1500);
/// Longer than it takes to reopen a drive, and to give a bucket the rules for a new site.
const IDLE: Duration = Duration::from_secs(12);

pub(super) struct Report {
    heading: String,
    pub violations: Vec<Violation>,
    pub acknowledged: usize,
    pub virtual_time: Duration,
    /// The final time and the next random number, both of which every step of the run changes. The
    /// simulation's event hash would include ciphertext, whose keys come from the kernel.
    pub fingerprint: (Moment, u64),
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.heading)?;
        for Violation { check, message, .. } in &self.violations {
            writeln!(f, "violation of {check:?}: {message}")?;
        }
        self.violations.first().map_or(Ok(()), |first| f.write_str(&first.context))
    }
}

pub(super) fn run(seed: u64, options: Options, canary: Option<Canary>) -> Report {
    let heading = format!("seed {seed}: {options:?}");
    let _on_panic = AbortGuard::new(|| {
        if std::thread::panicking() {
            eprintln!("{heading}");
        }
    });
    let simulation = Simulation::new(seed);
    simulation.set_step_budget(STEPS_MAX);
    let world = Rc::new(World::new(simulation.group(), options, canary));
    let outcome = simulation.block_on(&world.runtime, script(Rc::clone(&world)));
    let operations = world.history.take().operations;
    Report {
        heading: heading.clone(),
        violations: outcome.err().unwrap_or_default(),
        acknowledged: operations.iter().filter(|operation| operation.is_acknowledged()).count(),
        virtual_time: Duration::from_nanos(simulation.now().0),
        fingerprint: (simulation.now(), world.runtime.draw(Prng::next_u64)),
    }
}

async fn script(world: Rc<World>) -> Result<(), Vec<Violation>> {
    let options = &world.options;
    skip_days(&world, 1);
    let nemesis = Nemesis::new(&world);
    for (site, node) in world.nodes.iter().enumerate() {
        (0..world.pick(&[1, 1, 1, 2])).for_each(|_| node.add_set());
        world.start(site).await;
    }
    let mut operator = Operator::set_up(&world).await;
    // Replication of a round's writes continues for a second after them.
    let length = options.think_time * OPERATIONS_PER_ROUND / 2 + Duration::from_secs(1);
    for round in 0..options.rounds {
        nemesis.schedule(length);
        let client = |number| Client { world: &world, site: number % options.sources() };
        let clients = join_all((0..CLIENTS).map(|number| client(number).run_round()));
        join(clients, operator.run_round(round, length)).await;
        checks::completed_versions(&world).await?;
        if world.one_in(2) {
            skip_days(&world, world.pick(&[1, 2, 3]));
        }
        if round + 1 == options.rounds || world.one_in(3) {
            nemesis.wait_for_end().await;
            converge(&world).await?;
        }
    }
    Ok(())
}

/// Moves the clocks to 01:00 of a later day, so that they agree on the date despite their skew.
fn skip_days(world: &World, days: u64) {
    world.skip_time(days * DAY_MS + HOUR_MS - world.nodes[0].wall_ms() % DAY_MS);
}

/// Waits until no replication is pending and all checks pass, or returns the remaining violations.
async fn converge(world: &World) -> Result<(), Vec<Violation>> {
    let (runtime, mut skipped_at) = (&world.runtime, None);
    // Lets the deletes that were queued since the last skip become due, but ends no retention.
    let mut skip_hour = || {
        let is_useful = skipped_at.is_none_or(|at| at < world.network.last_request.get());
        let may_skip = is_useful && world.nodes[0].wall_ms() % DAY_MS < 21 * HOUR_MS;
        if may_skip {
            world.skip_time(HOUR_MS + world.options.skew.as_millis() as u64);
            skipped_at = Some(runtime.now());
        }
        may_skip
    };
    let began = runtime.now();
    // A request that outlives its sender's attempt can undo a delete until that is repeated.
    let may_repeat_deletes = world.options.faults.iter().any(|fault| fault.abandons_requests());
    loop {
        runtime.sleep(QUIET.max(runtime.now().since(began) / 3)).await;
        let is_late = runtime.now().since(began) > world.options.convergence_time;
        if runtime.now().since(world.network.last_write.get()) < QUIET && !is_late {
            continue;
        }
        let backlogs = join_all(world.nodes.iter().map(backlog)).await;
        let is_drained = backlogs.iter().all(|backlog| backlog.as_ref().is_some_and(Vec::is_empty));
        if is_drained || is_late {
            if let Some(canary) = world.canary {
                canary.before_checks(world).await;
            }
            let mut violations = checks::at_rest(world).await;
            if !is_drained {
                let message = format!("the sites' backlogs stay at {backlogs:?}");
                violations.push(Violation::new(Check::Progress, message));
            }
            if violations.is_empty() {
                world.history.borrow_mut().epoch += 1;
                return Ok(());
            }
            if may_repeat_deletes && skip_hour() {
                continue;
            }
            // Only replication changes versions, and none is pending.
            let is_idle = runtime.now().since(began.max(world.network.last_write.get())) > IDLE;
            let may_pass_later = |violation: &Violation| {
                matches!(
                    violation.check,
                    Check::TierChunks | Check::NewBucket | Check::Session | Check::Events
                )
            };
            if is_late || (is_idle && !violations.iter().all(may_pass_later)) {
                return Err(violations);
            }
        } else {
            // The task of a delete that failed stays in the backlog for an hour.
            skip_hour();
        }
    }
}

/// The first pages of the pending replication.
async fn backlog(node: &Node) -> Option<Vec<PendingItem>> {
    let store = node.server()?.store().clone();
    let bucket = store.buckets().get("bucket").await.ok()?;
    let mut items = Vec::new();
    for mut cursor in BacklogCursor::all(store.sets().indexes(), bucket.incarnation) {
        items.extend(cursor.next(&store.replication()).await.0);
    }
    items.retain(|item| !matches!(item.subject, PendingSubject::Checkpoint(_)));
    Some(items)
}
