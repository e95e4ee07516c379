//! Segments that compaction could not empty, because a payload or an index page in them cannot be read. Compaction
//! skips them and tries each again later, less often each time. A restart forgets them.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::backoff::Backoff;
use crate::format::Extent;
use crate::seam::Moment;
use crate::units::BlockIndex;

/// How long a segment is skipped.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(60), Duration::from_secs(3600));

#[derive(Default)]
pub(super) struct DeferredSegments(BTreeMap<BlockIndex, Failure>);

struct Failure {
    segment: Extent,
    at: Moment,
    delay: Duration,
}

impl DeferredSegments {
    /// Records that `segment` could not be emptied. Returns how long it is skipped.
    pub(super) fn add(&mut self, segment: Extent, now: Moment) -> Duration {
        let before = self.0.get(&segment.start).map(|failure| failure.delay);
        let delay = BACKOFF.after(before.unwrap_or_default());
        self.0.insert(segment.start, Failure { segment, at: now, delay });
        delay
    }

    pub(super) fn remove(&mut self, segment: Extent) {
        self.0.remove(&segment.start);
    }

    /// The segments that are not to be tried yet.
    pub(super) fn skipped(&self, now: Moment) -> impl Iterator<Item = Extent> {
        let waiting = self.0.values().filter(move |failure| now.since(failure.at) < failure.delay);
        waiting.map(|failure| failure.segment)
    }
}
