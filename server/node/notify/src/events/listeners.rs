//! Buffers one core's recent events for listeners, which poll from any node. A core keeps only
//! events that a listener has recently requested, so a busy bucket does not affect the listeners of
//! another.

use std::cell::RefCell;
use std::time::Duration;

use basalt_engine::seam::Moment;
use basalt_net::wire::message::{EventStreamFilter, StreamBatch};
use basalt_sets::shared_memory::{Purpose, SharedMemory};
use serde::Deserialize;
use xxhash_rust::xxh3::xxh3_64;

use super::Event;
use super::filter::Filter;
use super::kind::{Kind, Kinds};
use crate::ring_buffer::Ring;

/// A listener that has not polled for this long has left.
const TIMEOUT: Duration = Duration::from_secs(30);
const BYTES_MAX: usize = 4 << 20;

/// One listener's event filter.
pub struct ListenerFilter {
    pub kinds: Kinds,
    /// `None`: all.
    pub bucket: Option<String>,
    pub filter: Filter,
}

impl ListenerFilter {
    /// The filter sent to nodes, which may match more events.
    pub fn awaited(&self) -> EventStreamFilter {
        EventStreamFilter { kinds: self.kinds.0, bucket: self.bucket.as_deref().map(fingerprint) }
    }

    /// The matching lines from the nodes' replies, each with its bucket, ordered by the nodes'
    /// clocks.
    pub fn lines<'a>(&self, batches: &'a [StreamBatch]) -> Vec<(&'a str, &'a str)> {
        let lines = batches.iter().flat_map(|batch| batch.lines.split_inclusive('\n'));
        let mut lines: Vec<_> = lines.filter_map(|line| Some((self.wanted(line)?, line))).collect();
        lines.sort_by_key(|(record, _)| record.time);
        lines.into_iter().map(|(record, line)| (record.s3.bucket.name, line)).collect()
    }

    fn wanted<'a>(&self, line: &'a str) -> Option<Record<'a>> {
        let Line { records: [record] } = serde_json::from_str(line).ok()?;
        let RecordEntity { bucket, object } = &record.s3;
        let is_of_bucket = self.bucket.as_ref().is_none_or(|wanted| wanted == bucket.name);
        (is_of_bucket && self.filter.passes(&object.key)).then_some(record)
    }
}

/// The fields of an event line that filters examine.
#[derive(Deserialize)]
struct Line<'a> {
    #[serde(rename = "Records", borrow)]
    records: [Record<'a>; 1],
}

#[derive(Deserialize)]
struct Record<'a> {
    #[serde(rename = "eventTime")]
    time: &'a str,
    s3: RecordEntity<'a>,
}

#[derive(Deserialize)]
struct RecordEntity<'a> {
    #[serde(borrow)]
    bucket: Bucket<'a>,
    object: Object,
}

#[derive(Deserialize)]
struct Bucket<'a> {
    name: &'a str,
}

#[derive(Deserialize)]
struct Object {
    key: String,
}

fn fingerprint(bucket: &str) -> u64 {
    xxh3_64(bucket.as_bytes())
}

fn includes(awaited: EventStreamFilter, kind: Kind, bucket: u64) -> bool {
    Kinds(awaited.kinds).have(kind) && awaited.bucket.is_none_or(|awaited| awaited == bucket)
}

pub struct Listeners {
    /// Each until when.
    awaited: RefCell<Vec<(EventStreamFilter, Moment)>>,
    recent: RefCell<Ring<BufferedEvent>>,
}

struct BufferedEvent {
    kind: Kind,
    bucket: u64,
    line: String,
}

impl Listeners {
    pub fn new(pool: &SharedMemory) -> Self {
        Self {
            awaited: RefCell::default(),
            recent: RefCell::new(Ring::within(pool, Purpose::Events, BYTES_MAX)),
        }
    }

    /// Whether any listener exists. Without listeners this check is a request's only cost.
    pub fn is_active(&self) -> bool {
        !self.awaited.borrow().is_empty()
    }

    pub fn want(&self, now: Moment, kind: Kind, bucket: &str) -> bool {
        let (mut awaited, bucket) = (self.awaited.borrow_mut(), fingerprint(bucket));
        awaited.retain(|(_, until)| now <= *until);
        if awaited.is_empty() {
            self.recent.borrow_mut().clear();
        }
        awaited.iter().any(|(awaited, _)| includes(*awaited, kind, bucket))
    }

    pub fn keep(&self, now: Moment, event: &Event<'_>) {
        let kept = BufferedEvent {
            kind: event.kind,
            bucket: fingerprint(event.bucket),
            line: event.line(),
        };
        self.recent.borrow_mut().push(now.0, kept.line.len(), kept);
    }

    /// Returns the events in `(after, until]` and keeps collecting such events for a while.
    pub fn poll(
        &self,
        awaited: EventStreamFilter,
        after: Moment,
        until: Moment,
    ) -> Vec<(Moment, String)> {
        let mut all = self.awaited.borrow_mut();
        all.retain(|(other, end)| *other != awaited && until <= *end);
        all.push((awaited, until.plus(TIMEOUT)));
        // The first poll returns no earlier events.
        if after == Moment::default() {
            return Vec::new();
        }
        let recent = self.recent.borrow();
        let kept = recent.after(after.0).take_while(|(at, _)| *at <= until.0);
        let kept = kept.filter(|(_, kept)| includes(awaited, kept.kind, kept.bucket));
        kept.map(|(at, kept)| (Moment(at), kept.line.clone())).collect()
    }
}

#[cfg(test)]
mod tests {
    use basalt_engine::units::DeploymentId;

    use super::*;
    use crate::events::{EventSource, Version};

    #[test]
    fn events_of_several_nodes_are_ordered_within_a_second() {
        let line = |kind, bucket, at_ms| {
            let (version, cause, deployment) =
                (Version::default(), EventSource::default(), DeploymentId(1));
            let (key, sequencer, region, host_id) = ("key", 0, "", "");
            Event {
                kind,
                bucket,
                key,
                version,
                cause,
                at_ms,
                sequencer,
                region,
                deployment,
                host_id,
            }
            .line()
        };
        let lines =
            [line(Kind::Delete, "one", 2), line(Kind::Put, "one", 1), line(Kind::Put, "other", 1)];
        let interest = ListenerFilter {
            kinds: Kinds(!0),
            bucket: Some("one".into()),
            filter: Filter::default(),
        };
        let batches = lines.clone().map(|lines| StreamBatch { until: 1, lines });
        assert_eq!(interest.lines(&batches), [("one", &*lines[1]), ("one", &*lines[0])]);
    }
}
