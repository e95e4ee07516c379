//! The record of what the clients requested, when, and with which outcome.

use std::fmt;
use std::time::Duration;

use basalt_engine::record::Retention;
use basalt_engine::seam::Moment;

#[derive(Default)]
pub(super) struct History {
    pub operations: Vec<Operation>,
    /// The number of times that the deployments were found to have converged.
    pub epoch: usize,
}

pub(super) struct Operation {
    /// The index in the history. A PUT stores it as metadata, and derives its body from it.
    pub number: usize,
    pub site: usize,
    pub key: &'static str,
    /// The version that it changes or has created. Empty until that is known.
    pub version: String,
    pub action: Action,
    /// The versions that the client had just listed.
    pub seen: Vec<String>,
    pub epoch: usize,
    pub began: Moment,
    /// The site's wall clock when it began.
    pub wall_ms: u64,
    pub outcome: Outcome,
}

#[derive(Clone, Debug)]
pub(super) enum Action {
    Put(Content, Attributes),
    PutMarker,
    Delete { bypasses_governance: bool },
    Tag(Option<String>),
    Retain(Option<Retention>),
    Hold(bool),
}

/// The properties of a version that never change.
#[derive(Clone, Copy, Debug)]
pub(super) struct Content {
    pub size: usize,
    pub is_multipart: bool,
    pub has_crc32: bool,
    /// The value of `x-amz-server-side-encryption`, or empty.
    pub encryption: &'static str,
}

#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub(super) struct Attributes {
    /// The value of the version's only tag.
    pub tag: Option<String>,
    pub retention: Option<Retention>,
    pub is_held: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Outcome {
    Acknowledged(Moment),
    /// With a status of 4xx. It must have no effect.
    Rejected(u16),
    /// It may take effect at any later time, or never.
    Unknown,
}

impl History {
    /// The operations on a key that may have had an effect.
    pub(super) fn of_key(&self, key: &str) -> impl Iterator<Item = &Operation> {
        let operations = self.operations.iter().filter(move |operation| operation.key == key);
        operations.filter(|operation| !matches!(operation.outcome, Outcome::Rejected(_)))
    }
}

impl Operation {
    pub(super) fn is_acknowledged(&self) -> bool {
        matches!(self.outcome, Outcome::Acknowledged(_))
    }

    pub(super) fn creates_version(&self) -> bool {
        matches!(self.action, Action::Put(..) | Action::PutMarker)
    }

    pub(super) fn deletes_version(&self) -> bool {
        matches!(self.action, Action::Delete { .. })
    }

    /// Whether the site of `later` certainly knew of this operation when `later` began.
    pub(super) fn happens_before(&self, later: &Self) -> bool {
        if self.creates_version() && later.seen.contains(&self.version) {
            return true;
        }
        let Outcome::Acknowledged(ended) = self.outcome else { return false };
        self.epoch < later.epoch || (self.site == later.site && ended <= later.began)
    }

    /// Whether `later` must win: it knew of this operation, or is later by every clock.
    pub(super) fn precedes(&self, later: &Self, skew: Duration) -> bool {
        self.happens_before(later) || self.is_earlier_by_every_clock(later, skew)
    }

    pub(super) fn is_earlier_by_every_clock(&self, later: &Self, skew: Duration) -> bool {
        // Each change of a burst may move a stamp one millisecond further ahead of the clock.
        let margin = skew + Duration::from_millis(30);
        matches!(self.outcome, Outcome::Acknowledged(at) if at.plus(margin) < later.began)
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { number, site, version, action, epoch, began, wall_ms, .. } = self;
        let time = |moment: &Moment| Duration::from_nanos(moment.0);
        let (began, wall) = (time(began), basalt_encoding::date::precise(*wall_ms));
        write!(
            f,
            "#{number} {began:.3?} {wall} epoch {epoch} site {site}: {version} {action:?}: "
        )?;
        match &self.outcome {
            Outcome::Acknowledged(ended) => write!(f, "acknowledged at {:.3?}", time(ended)),
            other => write!(f, "{other:?}"),
        }
    }
}

/// The bytes that the PUT with this number writes.
pub(super) fn body(number: usize, size: usize) -> Vec<u8> {
    let mut body = format!("{number:06} ").repeat(size.div_ceil(7)).into_bytes();
    body.truncate(size);
    body
}
