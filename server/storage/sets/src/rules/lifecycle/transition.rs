//! Lifecycle transition rules: when a version moves to a tier.

use basalt_engine::units::OperationId;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::after_days;
use crate::version::VersionName;

/// A transition rule for current versions.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Transition {
    pub when: TransitionTime,
    pub tier: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TransitionTime {
    /// At this age; 0 is at once.
    Days(u32),
    DateMs(u64),
}

/// Transitions a noncurrent version when both conditions hold.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NoncurrentTransition {
    /// Since the next newer version was written; 0 is at once.
    pub days: u32,
    /// So many newer ones that are not current stay.
    pub newer: u32,
    pub tier: String,
}

/// A version to transition, provided that its record has not changed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DueTransition {
    pub key: Bytes,
    pub name: VersionName,
    pub operation: OperationId,
    pub tier: String,
}

impl TransitionTime {
    /// For a version whose age counts from `since_ms`.
    pub(super) fn due_ms(self, since_ms: u64) -> u64 {
        match self {
            Self::Days(0) => 0,
            Self::Days(days) => after_days(since_ms, days),
            Self::DateMs(date_ms) => date_ms,
        }
    }
}
