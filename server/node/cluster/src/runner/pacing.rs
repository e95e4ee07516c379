//! When a worker runs, and how much it may use.

use std::rc::Rc;
use std::time::Duration;

/// When a worker's steps run.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Schedule {
    /// The sleep before the first step. Every restart repeats it, so it must be short.
    pub first_delay: Option<Duration>,
    /// The sleep after [`Next::Interval`].
    pub interval: Duration,
    /// The sleep after a failed step.
    pub retry: Duration,
    /// How often a full pass is due, if passes are rarer than steps.
    pub pass_period: Option<Duration>,
    /// The worker stores its position in a pass, and resumes there after a restart.
    pub is_durable: bool,
}

impl Schedule {
    /// Sleeps for `interval` before every step, including the first.
    pub fn every(interval: Duration) -> Self {
        Self { first_delay: Some(interval), ..Self::now_and_every(interval) }
    }

    /// Runs the first step at once.
    pub fn now_and_every(interval: Duration) -> Self {
        Self { interval, retry: interval, ..Self::default() }
    }
}

/// The limits on a worker's load. The runner applies `rest_factor`; the step applies the others.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Budget {
    /// Items in flight.
    pub concurrency: Option<usize>,
    pub bytes_per_second: Option<u64>,
    /// A throttled worker sleeps this many times as long as it worked, up to its interval.
    pub rest_factor: Option<u32>,
}

/// When the next step runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Next {
    /// At once, without another ownership check.
    Continue,
    /// At once, if this node still owns the work.
    Now,
    After(Duration),
    /// After [`Schedule::interval`].
    Interval,
    /// Not before the node starts again.
    Never,
}

/// A value that an operator can change while the node runs.
#[derive(Clone)]
pub struct Setting<T>(Rc<dyn Fn() -> T>);

/// Returns whether a setting has changed since the watch was created.
pub type SettingWatch = Box<dyn Fn() -> bool>;

impl<T: Copy + PartialEq + 'static> Setting<T> {
    pub fn new(read: impl Fn() -> T + 'static) -> Self {
        Self(Rc::new(read))
    }

    pub fn fixed(value: T) -> Self {
        Self::new(move || value)
    }

    pub fn get(&self) -> T {
        (self.0)()
    }

    pub fn watch(&self) -> SettingWatch {
        let (setting, before) = (self.clone(), self.get());
        Box::new(move || setting.get() != before)
    }
}
