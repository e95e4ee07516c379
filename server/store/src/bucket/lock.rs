//! A bucket's object lock configuration and default retention. Both are stored in the bucket's
//! record, which every write reads anyway.
//!
//! Invariants: object lock cannot be disabled, and a bucket with object lock keeps every version of
//! every key.

use basalt_engine::record::{ObjectLockState, Retention, RetentionMode};
use bytes::{Buf, BufMut, BytesMut};

use super::stored::Value;
use crate::api::DAY_MS;
use crate::error::Result;
use crate::store::Store;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Lock {
    /// The retention of a version whose writer names none.
    pub default: Option<(RetentionMode, Period)>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Period {
    Days(u16),
    Years(u16),
}

impl Period {
    /// Years have as many leap days as they can have: no calendar makes them longer.
    fn days(self) -> u64 {
        match self {
            Self::Days(days) => days.into(),
            Self::Years(years) => (u64::from(years) * (4 * 365 + 1)).div_ceil(4),
        }
    }
}

impl Lock {
    /// What protects a version that is written at `now_ms` by who has `asked` for that.
    pub(crate) fn protection(self, asked: ObjectLockState, now_ms: u64) -> ObjectLockState {
        let default = self
            .default
            .map(|(mode, period)| Retention { mode, until_ms: now_ms + period.days() * DAY_MS });
        // An upload may outlast what it has asked for.
        let binding = asked.retention.filter(|asked| now_ms < asked.until_ms);
        ObjectLockState { retention: binding.or(default).or(asked.retention), ..asked }
    }

    /// The default's mode (u8; 0: there is none, and nothing follows), its unit (u8) and how many of that (u16).
    pub(super) fn encode_into(self, out: &mut BytesMut) {
        let Some((mode, period)) = self.default else { return out.put_u8(0) };
        out.put_u8(match mode {
            RetentionMode::Governance => 1,
            RetentionMode::Compliance => 2,
        });
        let (unit, count) = match period {
            Period::Days(days) => (1, days),
            Period::Years(years) => (2, years),
        };
        out.put_u8(unit);
        out.put_u16_le(count);
    }

    pub(super) fn take(bytes: &mut &[u8]) -> Option<Self> {
        let mode = match bytes.try_get_u8().ok()? {
            0 => return Some(Self { default: None }),
            1 => RetentionMode::Governance,
            2 => RetentionMode::Compliance,
            _ => return None,
        };
        let period = match (bytes.try_get_u8().ok()?, bytes.try_get_u16_le().ok()?) {
            (1, days) => Period::Days(days),
            (2, years) => Period::Years(years),
            _ => return None,
        };
        Some(Self { default: Some((mode, period)) })
    }
}

impl Store {
    /// Enables object lock on a fully versioned bucket, or changes its default retention. Existing
    /// versions do not change.
    pub async fn set_lock(&self, name: &str, lock: Lock) -> Result<()> {
        self.require_sets_upgraded("object lock").await?;
        self.change_bucket(name, &|value| Value { lock: Some(lock), ..value }).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_takes_the_place_of_a_retention_that_is_over() {
        let mode = RetentionMode::Compliance;
        let until = |until_ms| ObjectLockState {
            retention: Some(Retention { mode, until_ms }),
            is_held: false,
        };
        let lock = Lock { default: Some((mode, Period::Days(1))) };
        assert_eq!(lock.protection(until(5), 4), until(5));
        assert_eq!(lock.protection(until(5), 5), until(5 + DAY_MS));
    }
}
