//! Decides whether a lifecycle scan is due.
//!
//! After a complete pass, a version becomes due only at midnight UTC, when a retention ends, or
//! through a change of its key, its bucket or the settings. Until then the scan lists nothing.

use std::cell::Cell;
use std::time::Duration;

use basalt_engine::seam::Moment;
use basalt_sets::rules::lifecycle::Cadence;
use basalt_store::DAY_MS;

#[derive(Clone, Copy)]
pub(super) struct Now {
    pub moment: Moment,
    pub wall_ms: u64,
}

impl Now {
    pub(super) fn day(self) -> u64 {
        self.wall_ms / DAY_MS
    }
}

/// A pass that has left no work.
#[derive(Clone, Copy)]
pub(super) struct CompletePass {
    /// The day on which it began.
    pub day: u64,
    pub ended: Moment,
    pub pages: u64,
    pub next_unlock_ms: Option<u64>,
}

/// The schedule of one scan of one bucket.
#[derive(Default)]
pub(super) struct ScanSchedule {
    /// The latest pass, if it is complete.
    last: Cell<Option<CompletePass>>,
    /// Since that pass began.
    has_changed: Cell<bool>,
}

impl ScanSchedule {
    pub(super) fn note_change(&self) {
        self.has_changed.set(true);
    }

    pub(super) fn begin_pass(&self) {
        self.last.set(None);
        self.has_changed.set(false);
    }

    pub(super) fn complete_pass(&self, pass: CompletePass) {
        self.last.set(Some(pass));
    }

    pub(super) fn is_due(&self, cadence: Cadence, now: Now, interval: Duration) -> bool {
        let Some(last) = self.last.get().filter(|last| last.day == now.day()) else { return true };
        let is_unlocked = last.next_unlock_ms.is_some_and(|ms| ms <= now.wall_ms);
        let pause = match cadence {
            Cadence::Continuous => Duration::ZERO,
            // Only rare changes, such as new tags or an old replica, make a version due before
            // midnight. Looking for those may cost one page per interval on average.
            Cadence::Daily => interval * last.pages.try_into().unwrap_or(u32::MAX),
        };
        (self.has_changed.get() || is_unlocked) && now.moment.since(last.ended) >= pause
    }
}
