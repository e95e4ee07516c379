//! What the admin API and the metrics show of a worker. Counters start at zero with the process.

use basalt_engine::seam::WallMs;
use basalt_engine::units::{DriveIndex, SetIndex};
use basalt_store::LastError;

use super::pacing::{Budget, Schedule};

/// What one instance of a worker is responsible for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Scope {
    Deployment,
    Set(SetIndex),
    Drive(SetIndex, DriveIndex),
}

impl Scope {
    pub fn set(self) -> Option<SetIndex> {
        match self {
            Self::Deployment => None,
            Self::Set(set) | Self::Drive(set, _) => Some(set),
        }
    }

    pub fn drive(self) -> Option<(SetIndex, DriveIndex)> {
        match self {
            Self::Deployment | Self::Set(_) => None,
            Self::Drive(set, position) => Some((set, position)),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WorkerState {
    Running,
    /// Waiting as its schedule or budget requires.
    Sleeping,
    /// Waiting after a failed step.
    Retrying,
    /// This node did not own the work at the last check.
    Standby,
    /// The task panicked or was dropped.
    Stopped,
}

impl WorkerState {
    pub const ALL: [Self; 5] =
        [Self::Running, Self::Sleeping, Self::Retrying, Self::Standby, Self::Stopped];

    pub fn name(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Sleeping => "sleeping",
            Self::Retrying => "retrying",
            Self::Standby => "standby",
            Self::Stopped => "stopped",
        }
    }
}

/// A field is `None` unless the worker has measured it.
#[derive(Clone, Copy, Default, PartialEq, Debug)]
pub struct Progress {
    pub processed: u64,
    pub backlog: Option<u64>,
    /// The finished share of the current pass, from 0 to 1.
    pub pass_ratio: Option<f64>,
    /// When the last full pass ended.
    pub last_pass: Option<WallMs>,
}

/// A metric that a worker has measured for one bucket.
#[derive(Clone, Debug)]
pub struct BucketGauge {
    pub name: &'static str,
    pub help: &'static str,
    pub bucket: String,
    pub value: u64,
}

#[derive(Clone, Debug)]
pub struct WorkerStatus {
    pub name: &'static str,
    pub unit: &'static str,
    pub scope: Scope,
    pub state: WorkerState,
    /// When the worker entered `state`.
    pub since: WallMs,
    /// When the current sleep ends.
    pub wakes_at: Option<WallMs>,
    pub schedule: Schedule,
    pub budget: Budget,
    pub progress: Progress,
    pub gauges: Vec<BucketGauge>,
    /// Finished steps, including failed ones.
    pub steps: u64,
    /// Failed steps, and failed items of other steps.
    pub errors: u64,
    pub last_error: Option<LastError>,
}
