//! Request metrics of one drive. Requests that complete synchronously are not timed, because they
//! do not wait for the device.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use basalt_engine::Error;
use basalt_engine::abort_guard::AbortGuard;
use basalt_engine::error::Class;
use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::{Clock, Moment};

use super::liveness::RESPONSE_POLL_STEP;

/// Times are the means of this period and the one before it.
const PERIOD: Duration = Duration::from_secs(30);

/// Requests that are timed together.
#[derive(Clone, Copy)]
pub(super) enum Kind {
    Read,
    Write,
    Seal,
    /// A step of the protocol that the journal makes durable.
    Journal,
    /// A lookup of keys that are not in memory.
    Index,
    Other,
}

impl Kind {
    const NAMES: [&str; 6] = ["read", "write", "seal", "journal", "index", "other"];

    pub(super) fn of(request: &Request) -> Self {
        match request {
            Request::ReadSmall { .. }
            | Request::ReadRun { .. }
            | Request::ReadCopy { .. }
            | Request::DigestWithShard { .. } => Self::Read,
            Request::StageSmall { .. }
            | Request::StageWrite { .. }
            | Request::StageLast { .. }
            | Request::StageWhole { .. } => Self::Write,
            Request::StageSeal { .. } => Self::Seal,
            Request::Prepare { .. } | Request::Accept { .. } => Self::Journal,
            Request::Digest { .. } => Self::Index,
            _ => Self::Other,
        }
    }
}

#[derive(Default)]
pub(super) struct Meter {
    waiting: Cell<u64>,
    failures: Cell<u64>,
    silences: Cell<u64>,
    queued_transfers: Cell<u32>,
    /// By kind: the times of an even period, and of an odd one.
    times: RefCell<[[Times; 2]; Kind::NAMES.len()]>,
}

#[derive(Clone, Copy, Default)]
struct Times {
    period: u64,
    sum: Duration,
    count: u32,
}

/// A snapshot of a drive's request metrics.
#[derive(Debug)]
pub struct MeterSnapshot {
    pub waiting: u64,
    /// Requests that found the drive down, or failed by its fault.
    pub failures: u64,
    /// How often the drive was taken out of use because it did not respond.
    pub silences: u64,
    /// The mean latency of each kind that was requested recently.
    pub means: Vec<(&'static str, Duration)>,
}

impl Meter {
    /// Counts a request as waiting until the returned guard is dropped.
    pub(super) fn waits(&self, kind: Kind, clock: &impl Clock) -> impl Sized {
        self.end_wait_on_drop(kind, self.begin_wait(clock), clock)
    }

    /// The first half of [`Self::waits`], for a request that waits in a queue.
    pub(super) fn begin_wait(&self, clock: &impl Clock) -> Moment {
        self.waiting.update(|count| count + 1);
        clock.now()
    }

    pub(super) fn end_wait_on_drop(
        &self,
        kind: Kind,
        began: Moment,
        clock: &impl Clock,
    ) -> impl Sized {
        AbortGuard::new(move || {
            self.waiting.update(|count| count - 1);
            let now = clock.now();
            // A hung drive still answers from memory, but does so at once.
            if matches!(kind, Kind::Read | Kind::Write) && now.since(began) >= RESPONSE_POLL_STEP {
                self.queued_transfers.update(|count| count.saturating_add(1));
            }
            let period = period(now);
            let times = &mut self.times.borrow_mut()[kind as usize][(period % 2) as usize];
            if times.period != period {
                *times = Times { period, ..Times::default() };
            }
            times.sum += now.since(began);
            times.count += 1;
        })
    }

    #[inline]
    pub(super) fn answered(&self, reply: Reply) -> Reply {
        if let Reply::Failed(error) = &reply
            && (error.class() == Class::Drive || matches!(error, Error::Unavailable { .. }))
        {
            self.failures.update(|count| count + 1);
        }
        reply
    }

    /// The reads and writes that have ended after a wait, since the last call.
    pub(super) fn take_queued_transfers(&self) -> u32 {
        self.queued_transfers.take()
    }

    pub(super) fn count_timeout(&self) {
        self.silences.update(|count| count + 1);
    }

    pub(super) fn read(&self, now: Moment) -> MeterSnapshot {
        let mean = |(name, times): (&'static str, [Times; 2])| {
            let recent = times.iter().filter(|times| times.period + 1 >= period(now));
            let sum: Duration = recent.clone().map(|times| times.sum).sum();
            Some((name, sum.checked_div(recent.map(|times| times.count).sum())?))
        };
        MeterSnapshot {
            waiting: self.waiting.get(),
            failures: self.failures.get(),
            silences: self.silences.get(),
            means: Kind::NAMES.into_iter().zip(*self.times.borrow()).filter_map(mean).collect(),
        }
    }
}

fn period(now: Moment) -> u64 {
    now.since(Moment(0)).as_secs() / PERIOD.as_secs()
}

#[cfg(test)]
mod tests {
    use basalt_engine::sim::Simulation;

    use super::*;

    #[test]
    fn mean_latencies_cover_only_the_last_minute() {
        let simulation = Simulation::new(1);
        let clock = simulation.group();
        simulation.block_on(&clock.clone(), async move {
            let meter = Meter::default();
            for seconds in [[1, 3], [5, 7]] {
                for took in seconds {
                    let _waits = meter.waits(Kind::Seal, &clock);
                    clock.sleep(Duration::from_secs(took)).await;
                    assert_eq!(meter.read(clock.now()).waiting, 1);
                }
                let MeterSnapshot { waiting, means, .. } = meter.read(clock.now());
                assert_eq!((waiting, means.len()), (0, 1));
                assert_eq!((means[0].0, means[0].1.as_secs()), ("seal", seconds[0] + 1));
                clock.sleep(2 * PERIOD).await;
                assert_eq!(meter.read(clock.now()).means, []);
            }
        });
    }

    #[test]
    fn a_drive_that_is_full_has_not_failed() {
        let meter = Meter::default();
        meter.answered(Reply::Failed(Error::Full { free_bytes: 0, capacity_bytes: 1 }));
        meter.answered(Reply::Failed(Error::FlushFailed { errno: 5 }));
        assert_eq!(meter.read(Moment(0)).failures, 1);
    }
}
