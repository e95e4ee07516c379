//! What healing writes to the log: progress, objects that keep failing, and full drives.

use std::time::Duration;

use basalt_engine::seam::Moment;
use basalt_engine::units::{Key, SetIndex};
use basalt_store::Error;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// Between two warnings about full drives; also the period in which [`NAMED_MAX`] keys are named.
const WARNING_INTERVAL: Duration = Duration::from_secs(600);
const NAMED_MAX: usize = 100;

pub(super) struct Report {
    set: SetIndex,
    since: Moment,
    healed: usize,
    /// Keys that are due on this node and not finished.
    left: usize,
    warned_full: Option<Moment>,
    named: usize,
    naming_since: Moment,
}

impl Report {
    pub(super) fn new(set: SetIndex, now: Moment) -> Self {
        Self { set, since: now, healed: 0, left: 0, warned_full: None, named: 0, naming_since: now }
    }

    pub(super) fn set_left(&mut self, left: usize) {
        self.left = left;
    }

    pub(super) fn note_finished(&mut self, is_healed: bool, now: Moment) {
        self.left = self.left.saturating_sub(1);
        if self.healed == 0 {
            self.since = now;
        }
        self.healed += usize::from(is_healed);
        let elapsed = now.since(self.since);
        if elapsed >= PROGRESS_INTERVAL {
            let per_second = self.healed as f64 / elapsed.as_secs_f64();
            tracing::info!(
                set = self.set.0,
                healed = self.healed,
                left = self.left,
                per_second = per_second as u64,
                eta_s = (self.left as f64 / per_second) as u64,
                "healing objects"
            );
            self.healed = 0;
        }
    }

    pub(super) fn warn_of_failure(&mut self, key: &Key, error: Option<&Error>, now: Moment) {
        if now.since(self.naming_since) >= WARNING_INTERVAL {
            (self.named, self.naming_since) = (0, now);
        }
        self.named += 1;
        if self.named <= NAMED_MAX {
            let unreadable = || "too few of its shards can be read".to_owned();
            tracing::warn!(
                set = self.set.0,
                ?key,
                reason = error.map_or_else(unreadable, Error::to_string),
                "object cannot be healed; it is retried later, and healing continues with the others. \
                 If this lasts, restore the object from a backup or delete it"
            );
        }
    }

    pub(super) fn warn_if_full(&mut self, objects: usize, now: Moment) {
        if objects > 0 && self.warned_full.is_none_or(|at| now.since(at) >= WARNING_INTERVAL) {
            self.warned_full = Some(now);
            tracing::warn!(
                set = self.set.0,
                objects,
                "objects lack redundancy because drives are full: delete objects, or add space to the \
                 drives"
            );
        }
    }
}
