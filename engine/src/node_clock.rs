//! A node's time of day, which does not follow a large step of its system clock.
//!
//! The node keeps an *expected* time, which advances with the machine's uptime. The system clock is used
//! only while it is near that time, so a step has no effect even before anything has noticed it.
//! `basalt_cluster::clock` keeps the expected time at that of a majority of the nodes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, Ordering::Relaxed};

use crate::seam::WallMs;

/// Values of `State::confirmed_offset_ms` that are no offsets.
const UNCONFIRMED: i64 = i64::MIN;
const CONFIRMS_ITSELF: i64 = i64::MAX;

/// The clocks of a node at one instant.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Times {
    /// The machine's clock, which may be wrong.
    pub system: WallMs,
    /// Milliseconds of a clock that never steps, and that counts the time of a suspend.
    pub uptime_ms: u64,
    /// What the system clock should show.
    pub expected: WallMs,
    /// The time with which objects are dated.
    pub wall: WallMs,
    /// The latest time that is known to have been reached, and 1970 while none is. Only this time
    /// may end a retention or make data expire.
    pub confirmed: WallMs,
    /// After a step, the other of `system` and `expected`, unless a majority contradicts it.
    pub alternative: Option<WallMs>,
}

impl Times {
    /// The times of a process that trusts its system clock.
    pub fn of_system(system: WallMs, uptime_ms: u64) -> Self {
        let (expected, wall, confirmed) = (system, system, system);
        Self { system, uptime_ms, expected, wall, confirmed, alternative: None }
    }

    /// How far the system clock is ahead of the expected time.
    pub fn step_ms(&self) -> i64 {
        self.system.0.cast_signed() - self.expected.0.cast_signed()
    }

    /// The time against which to check a client or peer whose clock shows `theirs`.
    pub fn nearest(&self, theirs: WallMs) -> WallMs {
        let is_nearer = |it: &WallMs| it.0.abs_diff(theirs.0) < self.wall.0.abs_diff(theirs.0);
        self.alternative.filter(is_nearer).unwrap_or(self.wall)
    }

    /// The difference between `time` and the uptime, which stays the same while both advance.
    pub fn offset_of(&self, time: WallMs) -> i64 {
        time.0.cast_signed().saturating_sub_unsigned(self.uptime_ms)
    }

    pub fn at_offset(&self, offset_ms: i64) -> WallMs {
        WallMs(self.uptime_ms.saturating_add_signed(offset_ms))
    }
}

/// What the clocks of clients have shown since a step. Among readers, a later variant overrides an
/// earlier one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Clients {
    Unknown,
    KeepExpected,
    FollowStep,
}

/// The cores of a node share it through clones.
#[derive(Clone, Debug)]
pub struct NodeClock(Arc<State>);

#[derive(Debug)]
struct State {
    step_ms_max: u64,
    expected_offset_ms: AtomicI64,
    confirmed_offset_ms: AtomicI64,
    /// The [`Clients`] value of all clients so far.
    clients: AtomicU8,
    /// The [`Clients`] value of the latest writer, which overrides that.
    writer: AtomicU8,
    is_outvoted: AtomicBool,
    /// Whether no peer's clock has agreed with the expected time, which then derives only from the time at startup.
    is_unwitnessed: AtomicBool,
}

impl NodeClock {
    /// A clock that expects the system time of `now`, and follows steps of up to `step_ms_max`.
    pub fn new(now: Times, step_ms_max: u64) -> Self {
        Self(Arc::new(State {
            step_ms_max,
            expected_offset_ms: now.offset_of(now.system).into(),
            confirmed_offset_ms: UNCONFIRMED.into(),
            clients: (Clients::Unknown as u8).into(),
            writer: (Clients::Unknown as u8).into(),
            is_outvoted: false.into(),
            is_unwitnessed: false.into(),
        }))
    }

    pub fn times(&self, system: WallMs, uptime_ms: u64) -> Times {
        let (state, mut times) = (&*self.0, Times::of_system(system, uptime_ms));
        times.expected = times.at_offset(state.expected_offset_ms.load(Relaxed));
        let confirmed_offset_ms = state.confirmed_offset_ms.load(Relaxed);
        if self.has_stepped(&times) {
            let expected = times.expected;
            // If either time may be right, a late date and an early confirmed time destroy nothing.
            let shown = [&state.writer, &state.clients].map(|it| it.load(Relaxed));
            let shown = shown.into_iter().find(|it| *it != Clients::Unknown as u8);
            let is_alone = matches!(confirmed_offset_ms, CONFIRMS_ITSELF | UNCONFIRMED)
                || state.is_unwitnessed.load(Relaxed);
            let is_open = is_alone && shown != Some(Clients::KeepExpected as u8);
            (times.wall, times.confirmed) = match is_open {
                true => (system.max(expected), system.min(expected)),
                false => (expected, expected),
            };
            let other = if times.wall == system { expected } else { system };
            times.alternative = (!state.is_outvoted.load(Relaxed)).then_some(other);
        }
        match confirmed_offset_ms {
            CONFIRMS_ITSELF => {}
            UNCONFIRMED => times.confirmed = WallMs(0),
            offset_ms => times.confirmed = times.at_offset(offset_ms),
        }
        times
    }

    /// Whether the system clock is too far from the expected time to be used.
    pub fn has_stepped(&self, now: &Times) -> bool {
        now.step_ms().unsigned_abs() > self.0.step_ms_max
    }

    /// Makes `time` the expected time as of `now`.
    pub fn expect(&self, now: &Times, time: WallMs) {
        self.0.expected_offset_ms.store(now.offset_of(time), Relaxed);
        self.0.clients.store(Clients::Unknown as u8, Relaxed);
        self.0.writer.store(Clients::Unknown as u8, Relaxed);
    }

    /// A majority of the nodes has reached `time` as of `now`.
    pub fn confirm(&self, now: &Times, time: WallMs) {
        self.0.confirmed_offset_ms.store(now.offset_of(time), Relaxed);
    }

    /// A node without peers confirms its own time from now on.
    pub fn confirm_alone(&self) {
        self.0.confirmed_offset_ms.store(CONFIRMS_ITSELF, Relaxed);
    }

    pub fn set_outvoted(&self, is_outvoted: bool) {
        self.0.is_outvoted.store(is_outvoted, Relaxed);
    }

    pub fn set_unwitnessed(&self, is_unwitnessed: bool) {
        self.0.is_unwitnessed.store(is_unwitnessed, Relaxed);
    }

    /// Notes what a client's clock shows after a step.
    pub fn note_client(&self, client: Clients) {
        self.0.clients.fetch_max(client as u8, Relaxed);
    }

    /// Notes what a writer's clock shows, so that its write is dated accordingly. A probe on this
    /// machine shares a wrong step, and must not misdate the objects of others.
    pub fn note_writer(&self, writer: Clients) {
        self.0.writer.store(writer as u8, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: u64 = 1_000_000;

    fn lone() -> NodeClock {
        let clock = NodeClock::new(Times::of_system(WallMs(START), 50), 1000);
        clock.confirm_alone();
        clock
    }

    /// The dating and the confirmed time, 10 ms after the start and a step of `step_ms`.
    fn after_step(clock: &NodeClock, step_ms: i64) -> [i64; 2] {
        let times = clock.times(WallMs((START + 10).saturating_add_signed(step_ms)), 60);
        [times.wall, times.confirmed].map(|time| time.0.cast_signed() - START.cast_signed())
    }

    #[test]
    fn only_small_steps_are_followed() {
        assert_eq!(after_step(&lone(), 1000), [1010, 1010]);
        assert_eq!(after_step(&lone(), -1000), [-990, -990]);
        let clock = lone();
        clock.note_client(Clients::KeepExpected);
        assert_eq!(after_step(&clock, 1001), [10, 10]);
        assert_eq!(after_step(&clock, -1001), [10, 10]);
    }

    #[test]
    fn an_uncertain_clock_step_uses_the_later_time_to_date_and_the_earlier_to_expire() {
        for clients in [&[][..], &[Clients::FollowStep, Clients::KeepExpected]] {
            let clock = lone();
            clients.iter().for_each(|client| clock.note_client(*client));
            assert_eq!(after_step(&clock, 5000), [5010, 10]);
            assert_eq!(after_step(&clock, -5000), [10, -4990]);
        }
    }

    #[test]
    fn the_latest_writer_decides_whether_a_clock_step_is_followed() {
        let clock = lone();
        clock.note_writer(Clients::FollowStep);
        clock.note_writer(Clients::KeepExpected);
        clock.note_client(Clients::FollowStep);
        assert_eq!(after_step(&clock, 5000), [10, 10]);
        clock.note_writer(Clients::FollowStep);
        assert_eq!(after_step(&clock, 5000), [5010, 10]);
    }

    #[test]
    fn a_cluster_node_does_not_confirm_its_own_clock() {
        let start = Times::of_system(WallMs(START), 50);
        let clock = NodeClock::new(start, 1000);
        assert_eq!(clock.times(WallMs(START), 50).confirmed, WallMs(0));
        clock.confirm(&start, WallMs(START - 3));
        clock.note_client(Clients::FollowStep);
        assert_eq!(after_step(&clock, 500), [510, 7]);
        assert_eq!(after_step(&clock, 5000), [10, 7]);
    }

    #[test]
    fn a_stepped_clock_checks_requests_until_a_majority_contradicts_it() {
        let (clock, stepped) = (lone(), WallMs(START + 5000));
        assert_eq!(clock.times(stepped, 50).nearest(WallMs(START + 4000)), stepped);
        assert_eq!(clock.times(stepped, 50).nearest(WallMs(START + 1)), WallMs(START));
        clock.confirm(&clock.times(stepped, 50), WallMs(START));
        clock.set_outvoted(true);
        assert_eq!(clock.times(stepped, 50).nearest(stepped), WallMs(START));
    }
}
