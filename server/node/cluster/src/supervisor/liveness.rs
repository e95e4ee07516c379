//! Decides whether an unresponsive drive has failed or is delayed by a shared cause.
//!
//! The supervisor waits for a response in steps of [`RESPONSE_POLL_STEP`]. A step that ends late counts only its
//! nominal length, because a stalled core could not have received a response.
//!
//! The delay is compared with that of the set's other local drives, or of all local drives if the
//! set has no others here. If most are equally slow, a shared volume, controller or machine is busy
//! or has failed. Taking them all offline would not help, and reopening them would cost more than
//! waiting, so they get [`SHARED_STALL_TIMEOUT`]. So does a node's only drive, and one that
//! keeps working off a long queue, in which its probe waits too.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use basalt_engine::seam::{Clock, Moment};
use basalt_engine::units::{DriveIndex, SetIndex};

/// The interval between checks of a drive location.
pub const DRIVE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between checks for a response.
pub const RESPONSE_POLL_STEP: Duration = Duration::from_millis(250);
/// A drive is dead after this timeout, if that is also `FACTOR` times as long as half of the others needed.
const TIMEOUT: Duration = Duration::from_secs(3);
const FACTOR: u32 = 4;
/// After this timeout a drive is dead, even if the others are as slow.
const SHARED_STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// A drive counts as working if it completes this many transfers in one step. A hard disk completes about thirty.
const WORKING_TRANSFERS: u32 = 8;

/// Sleeps in `naps` steps, so that a stalled core can process responses between steps.
pub async fn sleep_in_steps(clock: &impl Clock, naps: u32) {
    for _ in 0..naps {
        clock.sleep(RESPONSE_POLL_STEP).await;
    }
}

pub type SetPosition = (SetIndex, DriveIndex);

/// The response times of a node's drives. Its cores share it; each drive takes the lock once a second, or once a step.
#[derive(Clone, Default, Debug)]
pub struct StallDetector(Arc<Mutex<Drives>>);

type Drives = BTreeMap<SetPosition, DriveStall>;

#[derive(Clone, Copy, Default, Debug)]
struct DriveStall {
    /// The time since the drive was asked.
    present: Duration,
    /// How far into that time the drive was last seen completing transfers.
    worked: Duration,
    /// The latency of its last response.
    last: Duration,
    /// When that response arrived.
    heard: Moment,
}

impl DriveStall {
    /// A drive on a stalled core is no evidence that drives respond.
    fn longest(&self, now: Moment) -> Duration {
        self.present.max(self.last).max(now.since(self.heard).saturating_sub(DRIVE_CHECK_INTERVAL))
    }
}

impl StallDetector {
    /// Records another step without a response, begun at `slept`. Returns whether the drive has
    /// timed out.
    pub fn goes_on(&self, position: SetPosition, slept: Moment, now: Moment) -> bool {
        let mut drives = self.drives();
        let silence = drives.entry(position).or_default();
        silence.present += now.since(slept).min(RESPONSE_POLL_STEP);
        let DriveStall { present, worked, .. } = *silence;
        present >= timeout(&drives, position, now).max(worked + TIMEOUT).min(SHARED_STALL_TIMEOUT)
    }

    /// Records the transfers that the drive has ended in a step without a response.
    pub fn note_transfers(&self, position: SetPosition, transfers: u32) {
        if transfers >= WORKING_TRANSFERS {
            self.drives().entry(position).and_modify(|it| it.worked = it.present);
        }
    }

    /// Records a response. Returns the delay if it was long enough that the drive could have timed
    /// out.
    pub fn ended(&self, position: SetPosition, now: Moment) -> Option<Duration> {
        let mut drives = self.drives();
        let silence = drives.entry(position).or_default();
        (silence.heard, silence.worked) = (now, Duration::ZERO);
        silence.last = std::mem::take(&mut silence.present);
        (silence.last >= TIMEOUT).then_some(silence.last)
    }

    /// The drive is not used any more.
    pub fn leave(&self, position: SetPosition) {
        self.drives().remove(&position);
    }

    fn drives(&self) -> MutexGuard<'_, Drives> {
        self.0.lock().expect("no core panicked here")
    }
}

/// The response timeout of the drive at `position`.
fn timeout(drives: &Drives, position: SetPosition, now: Moment) -> Duration {
    let others = drives.iter().filter(|(other, _)| **other != position);
    let is_alone = others.clone().all(|((set, _), _)| *set != position.0);
    let others = others.filter(|((set, _), _)| is_alone || *set == position.0);
    let mut others: Vec<Duration> = others.map(|(_, silence)| silence.longest(now)).collect();
    others.sort_unstable();
    match others.len().checked_sub(1) {
        Some(last) => (others[last / 2] * FACTOR).clamp(TIMEOUT, SHARED_STALL_TIMEOUT),
        None => SHARED_STALL_TIMEOUT,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn position(position: u8) -> SetPosition {
        (SetIndex(0), DriveIndex(position))
    }

    fn after(time: Duration) -> Moment {
        Moment::default().plus(time)
    }

    /// Drives that have all answered at once.
    fn well(drives: u8) -> StallDetector {
        let stalls = StallDetector::default();
        (0..drives).for_each(|drive| {
            assert_eq!(stalls.ended(position(drive), after(RESPONSE_POLL_STEP)), None)
        });
        stalls
    }

    /// Lets these drives miss step after step, and returns the time until the first of them is dead.
    fn until_dead(stalls: &StallDetector, silent: &[u8]) -> Duration {
        for naps in 1.. {
            let dead = silent.iter().filter(|drive| {
                stalls.goes_on(position(**drive), Moment::default(), after(RESPONSE_POLL_STEP))
            });
            if dead.count() > 0 {
                return RESPONSE_POLL_STEP * naps;
            }
        }
        unreachable!("the timeout is finite")
    }

    #[test]
    fn an_unresponsive_drive_among_responsive_ones_gets_the_short_timeout() {
        for drives in 2..=16 {
            assert_eq!(until_dead(&well(drives), &[1]), TIMEOUT, "{drives} drives");
        }
        assert_eq!(until_dead(&well(4), &[1, 3]), TIMEOUT);
    }

    #[test]
    fn drives_that_stall_together_get_the_long_timeout() {
        assert_eq!(until_dead(&well(4), &[0, 1, 2, 3]), SHARED_STALL_TIMEOUT);
        assert_eq!(until_dead(&well(4), &[0, 1, 2]), SHARED_STALL_TIMEOUT);
        assert_eq!(
            until_dead(&well(1), &[0]),
            SHARED_STALL_TIMEOUT,
            "nothing tells what it shares"
        );
    }

    #[test]
    fn other_sets_are_compared_only_if_a_drive_is_the_only_local_one_of_its_set() {
        for (silent, timeout) in [(&[0][..], TIMEOUT), (&[0, 1, 2], SHARED_STALL_TIMEOUT)] {
            let stalls = well(silent.len() as u8);
            (0..8).for_each(|at| {
                assert_eq!(
                    stalls.ended((SetIndex(1), DriveIndex(at)), after(RESPONSE_POLL_STEP)),
                    None
                )
            });
            assert_eq!(until_dead(&stalls, silent), timeout);
        }
    }

    #[test]
    fn the_first_replies_after_a_shared_stall_do_not_time_out_the_last_drive() {
        let stalls = well(4);
        for _ in 0..40 {
            (0..4).for_each(|drive| {
                assert!(!stalls.goes_on(
                    position(drive),
                    Moment::default(),
                    after(RESPONSE_POLL_STEP)
                ))
            });
        }
        for drive in 0..3 {
            assert_eq!(
                stalls.ended(position(drive), after(RESPONSE_POLL_STEP)),
                Some(40 * RESPONSE_POLL_STEP)
            );
        }
        assert!(!stalls.goes_on(position(3), Moment::default(), after(RESPONSE_POLL_STEP)));
        // The other three are fast again, and the fourth still does not respond.
        for drive in 0..3 {
            assert_eq!(stalls.ended(position(drive), after(RESPONSE_POLL_STEP)), None);
        }
        assert!(stalls.goes_on(position(3), Moment::default(), after(RESPONSE_POLL_STEP)));
    }

    #[test]
    fn a_stall_of_the_core_does_not_count_towards_the_timeout() {
        let stalls = well(4);
        let still = Duration::from_secs(20);
        for drive in [0, 1, 3] {
            stalls.ended(position(drive), after(still));
        }
        for _ in 1..TIMEOUT.as_millis() / RESPONSE_POLL_STEP.as_millis() {
            assert!(
                !stalls.goes_on(position(2), Moment::default(), after(still)),
                "an answer may have come meanwhile"
            );
        }
        assert!(
            stalls.goes_on(position(2), Moment::default(), after(still)),
            "it did not come in any of these turns"
        );
    }

    #[test]
    fn drives_on_stalled_cores_do_not_count_as_responsive() {
        let stalls = well(3);
        let is_dead = |naps: &u32| {
            stalls.goes_on(
                position(0),
                after(RESPONSE_POLL_STEP * (naps - 1)),
                after(RESPONSE_POLL_STEP * *naps),
            )
        };
        assert_eq!(
            (1..1000).find(is_dead).map(|naps| RESPONSE_POLL_STEP * naps),
            Some(SHARED_STALL_TIMEOUT)
        );
    }

    #[test]
    fn a_closed_drive_does_not_count_as_responsive() {
        let stalls = well(2);
        stalls.leave(position(1));
        assert_eq!(until_dead(&stalls, &[0]), SHARED_STALL_TIMEOUT);
    }
}
