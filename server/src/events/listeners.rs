//! The latest events of one core, for those who listen on any node. They ask again and again; a core keeps only what
//! somebody has lately asked for, so a busy bucket costs the listeners of another nothing.

use std::cell::RefCell;
use std::time::Duration;

use basalt_engine::seam::Moment;
use basalt_net::wire::message::{Awaited, Told};
use serde_json::Value;
use xxhash_rust::xxh3::xxh3_64;

use super::{Event, Filter, Kind, Kinds};
use crate::ring::Ring;

/// Who has not asked again for so long has left.
const PATIENCE: Duration = Duration::from_secs(30);
const BYTES_MAX: usize = 4 << 20;

/// What one listener wants.
pub struct Interest {
    pub kinds: Kinds,
    /// `None`: all.
    pub bucket: Option<String>,
    pub filter: Filter,
}

impl Interest {
    /// What nodes are asked for, which may be more.
    pub fn awaited(&self) -> Awaited {
        Awaited { kinds: self.kinds.0, bucket: self.bucket.as_deref().map(fingerprint) }
    }

    /// What it wants of what nodes have told, in the order of their clocks.
    pub fn lines(&self, told: &[Told]) -> String {
        let lines = told.iter().flat_map(|told| told.lines.split_inclusive('\n'));
        let mut lines: Vec<_> =
            lines.filter_map(|line| Some((self.time_of(line)?, line))).collect();
        lines.sort_by(|one, other| one.0.cmp(&other.0));
        lines.into_iter().map(|(_, line)| line).collect()
    }

    /// `None` where it is not wanted.
    fn time_of(&self, line: &str) -> Option<String> {
        let line: Value = serde_json::from_str(line).ok()?;
        let text = |path| line["Records"][0].pointer(path)?.as_str();
        let bucket = text("/s3/bucket/name")?;
        let is_wanted = self.bucket.as_ref().is_none_or(|wanted| wanted == bucket)
            && self.filter.passes(text("/s3/object/key")?);
        text("/eventTime").filter(|_| is_wanted).map(str::to_owned)
    }
}

fn fingerprint(bucket: &str) -> u64 {
    xxh3_64(bucket.as_bytes())
}

fn includes(awaited: Awaited, kind: Kind, bucket: u64) -> bool {
    Kinds(awaited.kinds).have(kind) && awaited.bucket.is_none_or(|awaited| awaited == bucket)
}

pub struct Listeners {
    /// Each until when.
    awaited: RefCell<Vec<(Awaited, Moment)>>,
    recent: RefCell<Ring<Kept>>,
}

struct Kept {
    kind: Kind,
    bucket: u64,
    line: String,
}

impl Default for Listeners {
    fn default() -> Self {
        Self { awaited: RefCell::default(), recent: RefCell::new(Ring::new(BYTES_MAX)) }
    }
}

impl Listeners {
    /// All that a request looks at while there are none.
    pub fn are_there(&self) -> bool {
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
        let kept = Kept { kind: event.kind, bucket: fingerprint(event.bucket), line: event.line() };
        self.recent.borrow_mut().push(now.0, kept.line.len(), kept);
    }

    /// The events of a span of time, its end included. More will be wanted, for a while.
    pub fn tell(&self, awaited: Awaited, after: Moment, until: Moment) -> Vec<(Moment, String)> {
        let mut all = self.awaited.borrow_mut();
        all.retain(|(other, end)| *other != awaited && until <= *end);
        all.push((awaited, until.plus(PATIENCE)));
        // Who asks for the first time is told nothing of before.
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
    use crate::events::{Cause, Version};

    #[test]
    fn events_of_several_nodes_are_ordered_within_a_second() {
        let line = |kind, bucket, at_ms| {
            let (version, cause, deployment) =
                (Version::default(), Cause::default(), DeploymentId(1));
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
        let interest =
            Interest { kinds: Kinds(!0), bucket: Some("one".into()), filter: Filter::default() };
        let told = lines.clone().map(|lines| Told { until: 1, lines });
        assert_eq!(interest.lines(&told), format!("{}{}", lines[1], lines[0]));
    }
}
