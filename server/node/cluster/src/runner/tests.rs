use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::seam::{Clock, Moment, Spawn};
use basalt_engine::sim::{SimRuntime, Simulation};
use futures_util::FutureExt;

use super::{
    Budget, Context, Next, Ownership, Runner, Schedule, Scope, Setting, SettingWatch, StepResult,
    Worker, WorkerState, WorkerStatus, WorkerTask,
};

const SECOND: Duration = Duration::from_secs(1);

enum Action {
    Return(Next),
    Fail,
    /// Works for this many seconds, throttles, and asks for the next step at once.
    Work(u32),
}

/// What a test controls and observes. Times are whole seconds since its start.
struct Probe {
    runtime: SimRuntime,
    start: Moment,
    interval: Cell<Duration>,
    is_owner: Cell<bool>,
    checks: RefCell<Vec<u64>>,
    steps: RefCell<Vec<u64>>,
}

impl Probe {
    fn record(&self, times: &RefCell<Vec<u64>>) {
        times.borrow_mut().push(self.runtime.now().since(self.start).as_secs());
    }
}

struct Scripted {
    probe: Rc<Probe>,
    actions: VecDeque<Action>,
}

impl Worker for Scripted {
    const NAME: &'static str = "scripted";
    const UNIT: &'static str = "items";

    fn schedule(&self) -> Schedule {
        Schedule {
            first_delay: Some(10 * SECOND),
            retry: 30 * SECOND,
            ..Schedule::every(self.probe.interval.get())
        }
    }

    fn budget(&self) -> Budget {
        Budget { rest_factor: Some(3), ..Budget::default() }
    }

    fn watch(&self) -> Option<SettingWatch> {
        let probe = Rc::clone(&self.probe);
        Some(Setting::new(move || probe.interval.get()).watch())
    }

    async fn step(&mut self, context: &Context) -> StepResult {
        self.probe.record(&self.probe.steps);
        let next = match self.actions.pop_front() {
            None => Next::Interval,
            Some(Action::Return(next)) => next,
            Some(Action::Fail) => return Err("no quorum".into()),
            Some(Action::Work(seconds)) => {
                self.probe.runtime.sleep(seconds * SECOND).await;
                context.throttle(seconds * SECOND).await;
                Next::Now
            }
        };
        context.reporter().add_processed(2);
        Ok(next)
    }
}

struct Fixture {
    simulation: Simulation,
    runner: Runner,
    probe: Rc<Probe>,
}

impl Fixture {
    fn new() -> Self {
        let simulation = Simulation::new(1);
        let runtime = simulation.group();
        let runner = Runner::new(runtime.clone());
        let probe = Rc::new(Probe {
            start: runtime.now(),
            runtime,
            interval: Cell::new(100 * SECOND),
            is_owner: Cell::new(true),
            checks: RefCell::default(),
            steps: RefCell::default(),
        });
        Self { simulation, runner, probe }
    }

    fn start(actions: impl Into<VecDeque<Action>>) -> Self {
        let fixture = Self::new();
        fixture.probe.runtime.spawn(fixture.task(actions.into()));
        fixture
    }

    fn task(&self, actions: VecDeque<Action>) -> WorkerTask {
        let probe = Rc::clone(&self.probe);
        let worker = Scripted { probe: Rc::clone(&probe), actions };
        let ownership = Ownership::when(async move || {
            probe.record(&probe.checks);
            probe.is_owner.get()
        });
        self.runner.task(Scope::Deployment, ownership, |_| worker)
    }

    /// Runs to the middle of the given second.
    fn run_to(&self, second: u32) -> WorkerStatus {
        let end = self.probe.start.plus(second * SECOND + SECOND / 2);
        self.simulation.run_for(end.since(self.simulation.now()));
        self.runner.statuses().remove(0)
    }
}

#[test]
fn steps_follow_the_schedule_and_only_a_continuation_skips_the_ownership_check() {
    let script = [Next::Continue, Next::After(5 * SECOND), Next::Now, Next::Interval];
    let fixture = Fixture::start(script.map(Action::Return));
    let status = fixture.run_to(120);
    assert_eq!(fixture.probe.steps.take(), [10, 10, 15, 15, 115]);
    assert_eq!(fixture.probe.checks.take(), [10, 15, 15, 115]);
    assert_eq!((status.steps, status.progress.processed, status.errors), (5, 10, 0));
    assert_eq!(status.state, WorkerState::Sleeping);
    assert_eq!(status.wakes_at.unwrap().0 - status.since.0, 100_000);
}

#[test]
fn a_failed_step_is_recorded_and_retried_after_a_new_ownership_check() {
    let fixture = Fixture::start([Action::Return(Next::Continue), Action::Fail]);
    let failed = fixture.run_to(20);
    assert_eq!((failed.state, failed.errors), (WorkerState::Retrying, 1));
    let recovered = fixture.run_to(50);
    assert_eq!(fixture.probe.checks.take(), [10, 40]);
    assert_eq!((recovered.state, recovered.steps, recovered.errors), (WorkerState::Sleeping, 3, 1));
    let error = recovered.last_error.unwrap();
    assert_eq!((error.at, error.message.as_str()), (failed.since, "no quorum"));
}

#[test]
fn a_worker_stays_on_standby_until_its_node_owns_the_work() {
    let fixture = Fixture::start([]);
    fixture.probe.is_owner.set(false);
    let (first, later) = (fixture.run_to(20), fixture.run_to(120));
    assert_eq!((later.state, later.since, later.steps), (WorkerState::Standby, first.since, 0));
    fixture.probe.is_owner.set(true);
    assert_eq!(fixture.run_to(220).state, WorkerState::Sleeping);
    assert_eq!(fixture.probe.steps.take(), [210]);
}

#[test]
fn throttling_is_proportional_to_the_work_and_at_most_one_interval() {
    let fixture = Fixture::start([Action::Work(2), Action::Work(50)]);
    assert_eq!(fixture.run_to(11).state, WorkerState::Running);
    assert_eq!(fixture.run_to(13).state, WorkerState::Sleeping);
    fixture.run_to(200);
    assert_eq!(fixture.probe.steps.take(), [10, 18, 168]);
}

#[test]
fn a_changed_setting_ends_the_sleep() {
    let fixture = Fixture::start([]);
    fixture.run_to(20);
    fixture.probe.interval.set(7 * SECOND);
    assert_eq!(fixture.run_to(30).schedule.interval, 7 * SECOND);
    assert_eq!(fixture.probe.steps.take(), [10, 21, 28]);
}

#[test]
fn a_worker_whose_task_is_gone_is_shown_as_stopped() {
    let fixture = Fixture::new();
    let task = fixture.task(VecDeque::new());
    fixture.probe.runtime.spawn(async { assert!(task.now_or_never().is_none()) });
    let status = fixture.run_to(20);
    assert_eq!((status.state, status.wakes_at), (WorkerState::Stopped, None));
}
