//! Tracks progress, rate and remaining time of drive scrubbing and healing, for the log, metrics
//! and `mc admin info`.
//!
//! Drives report only completed bytes. The rate is the mean since this node first saw the work,
//! because one second does not predict a week.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_engine::seam::WallMs;
use basalt_engine::units::{DriveId, DriveIndex};

use super::state::{DriveState, SetState};
use crate::layout::DeploymentInventory;

/// Between two lines about one drive.
const FILL_REPORT: Duration = Duration::from_secs(60);
const SCRUB_REPORT: Duration = Duration::from_secs(6 * 3600);

/// One piece of work, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Progress {
    pub done: u64,
    pub all: u64,
    /// Of [`Progress::done`], what was done when it was first seen.
    done_before: u64,
    took: Duration,
    /// When it was first seen.
    pub since: WallMs,
}

/// The scrub and healing progress of one drive.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DriveProgress {
    drive: DriveId,
    pub scrub: Progress,
    /// Of a drive that does not vote yet.
    pub fill: Option<Progress>,
}

/// The drives of a set by position. One that does not answer just now is remembered.
pub(crate) type SetProgress = BTreeMap<DriveIndex, DriveProgress>;

impl Progress {
    fn begin(done: u64, all: u64, since: WallMs) -> Self {
        Self { done, all, done_before: done, took: Duration::ZERO, since }
    }

    /// Adds a sample. A large drop in `done` means that a new pass has started.
    fn advance(self, done: u64, all: u64, elapsed: Duration, now: WallMs) -> Self {
        if done < self.done_before || done < self.done / 2 {
            return Self::begin(done, all, now);
        }
        Self { done, all, took: self.took + elapsed, ..self }
    }

    pub fn bytes_per_second(&self) -> u64 {
        let seconds = self.took.as_secs_f64();
        if seconds == 0.0 { 0 } else { ((self.done - self.done_before) as f64 / seconds) as u64 }
    }

    /// The estimated time left; `None` while there is no progress.
    pub fn left(&self) -> Option<Duration> {
        let left = self.all.saturating_sub(self.done);
        left.checked_div(self.bytes_per_second()).map(Duration::from_secs)
    }

    /// When it was last looked at.
    pub fn until(&self) -> WallMs {
        WallMs(self.since.0 + self.took.as_millis() as u64)
    }

    pub fn percent(&self) -> u64 {
        (self.done * 100).checked_div(self.all).unwrap_or(100).min(100)
    }

    /// Whether an interval has ended since the last look, `elapsed` ago.
    fn is_due(&self, interval: Duration, elapsed: Duration) -> bool {
        let intervals = |took: Duration| took.as_millis() / interval.as_millis();
        intervals(self.took) > intervals(self.took.saturating_sub(elapsed))
    }
}

/// Updates a set's progress from a poll taken `elapsed` after the previous one.
pub(crate) fn update_progress(
    mut works: SetProgress,
    set: &SetState,
    elapsed: Duration,
    now: WallMs,
) -> SetProgress {
    let whole = full_bytes(set);
    for (position, status) in &set.drives {
        let before = works.get(position).filter(|work| work.drive == status.drive);
        let advance = |before: Option<Progress>, done, all| match before {
            Some(progress) => progress.advance(done, all, elapsed, now),
            None => Progress::begin(done, all, now),
        };
        let scrub =
            advance(before.map(|work| work.scrub), status.scrubbed_bytes, status.payload_bytes);
        let fill = (set.drive_state(*position) == DriveState::Healing).then(|| {
            advance(before.and_then(|work| work.fill), status.payload_bytes.min(whole), whole)
        });
        works.insert(*position, DriveProgress { drive: status.drive, scrub, fill });
    }
    works
}

/// What a drive of the set holds that has everything: all of them hold a shard of every object.
fn full_bytes(set: &SetState) -> u64 {
    let voting = set.with(DriveState::Voting);
    let full = set.drives.iter().filter(|(position, _)| voting.contains(*position));
    let sum: u64 = full.map(|(_, status)| status.payload_bytes).sum();
    sum.checked_div(voting.len() as u64).unwrap_or_default()
}

/// Periodically logs the progress of this node's drives.
pub(crate) fn log_progress(set: &SetState, places: &DeploymentInventory, elapsed: Duration) {
    for (position, work) in &set.works {
        let location = places.drive(set.set, *position);
        if location.node != places.this || set.status(*position).is_none() {
            continue;
        }
        let log = |progress: &Progress, what: &str| {
            tracing::info!(
                drive = location.name,
                set = set.set.0,
                percent = progress.percent(),
                mib_per_second = progress.bytes_per_second() >> 20,
                eta_s = progress.left().map(|left| left.as_secs()),
                "{what}"
            );
        };
        if let Some(fill) = work.fill.filter(|fill| fill.is_due(FILL_REPORT, elapsed)) {
            log(&fill, "healing a drive");
        }
        if work.scrub.is_due(SCRUB_REPORT, elapsed) && work.scrub.done > 0 {
            log(&work.scrub, "verifying the shards of a drive");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::testing::set;

    const SECOND: Duration = Duration::from_secs(1);

    /// The set after its blank drive 1 got to `filled` bytes, and drive 0 has verified `scrubbed`.
    fn later(before: &SetState, filled: u64, scrubbed: u64) -> SetState {
        let mut state = set(0, 4, &[0, 1, 3], &[1]);
        state.drives[0].1.scrubbed_bytes = scrubbed;
        state.drives[1].1.payload_bytes = filled;
        state.works = update_progress(before.works.clone(), &state, SECOND, WallMs(7));
        state
    }

    #[test]
    fn rate_and_remaining_time_are_computed_from_polls() {
        let mut state = later(&set(0, 4, &[], &[1]), 100, 10);
        let fill = |state: &SetState| state.works[&DriveIndex(1)].fill.expect("it is blank");
        assert_eq!((fill(&state).bytes_per_second(), fill(&state).left()), (0, None));
        for filled in [110, 160, 190, 200] {
            state = later(&state, filled, filled / 10);
        }
        let Progress { done, all, since, .. } = fill(&state);
        assert_eq!((done, all, since), (200, 600, WallMs(7)));
        assert_eq!((fill(&state).bytes_per_second(), fill(&state).left()), (25, Some(16 * SECOND)));
        let scrub = |state: &SetState| state.works[&DriveIndex(0)].scrub;
        assert_eq!(state.works[&DriveIndex(0)].fill, None);
        assert_eq!((scrub(&state).done, scrub(&state).bytes_per_second()), (20, 2));
        // The next pass.
        state = later(&state, 200, 4);
        assert_eq!((scrub(&state).done, scrub(&state).bytes_per_second()), (4, 0));
        state = later(&state, 200, 9);
        assert_eq!((scrub(&state).bytes_per_second(), scrub(&state).percent()), (5, 1));
    }

    #[test]
    fn progress_is_logged_once_per_interval() {
        let mut progress = Progress::begin(0, 100, WallMs(0));
        let mut logged = 0;
        for _ in 0..180 {
            progress = progress.advance(1, 100, SECOND, WallMs(0));
            logged += u32::from(progress.is_due(FILL_REPORT, SECOND));
        }
        assert_eq!(logged, 3);
    }
}
