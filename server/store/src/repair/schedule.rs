//! The progress of a set's daily comparison and relocation sweeps, as system keys on that set.

use std::time::Duration;

use basalt_engine::units::{DriveIndex, Incarnation, Key, Keyspace, PayloadId, SetIndex};
use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::Repair;
use crate::api::Condition;
use crate::error::Result;
use crate::format::set_keys::{COMPARISON, SWEEP_POSITIONS};
use crate::register::write::Write;

#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Schedule {
    /// When the last comparison finished, in milliseconds since 1970.
    pub finished_ms: Option<u64>,
    /// The last key that an unfinished comparison has covered.
    pub resume_after: Option<Key>,
}

impl Schedule {
    pub fn key() -> Key {
        Key::new(Keyspace::System, Incarnation::default(), COMPARISON.as_bytes())
    }

    /// A time far in the future comes from a wrong clock, and postpones nothing.
    pub fn is_due(&self, now_ms: u64, interval: Duration) -> bool {
        let is_old = |finished: u64| Duration::from_millis(finished.abs_diff(now_ms)) >= interval;
        self.resume_after.is_some() || self.finished_ms.is_none_or(is_old)
    }

    /// The time (u64, 0 for none), then the key, if there is one.
    fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        out.put_u64_le(self.finished_ms.unwrap_or(0));
        out.put_slice(self.resume_after.as_ref().map_or(&[], Key::as_bytes));
        out.freeze()
    }

    fn decode(mut bytes: Bytes) -> Self {
        let finished_ms = bytes.try_get_u64_le().ok().filter(|time| *time > 0);
        Self { finished_ms, resume_after: Key::from_stored(bytes) }
    }
}

fn sweep_key(drive: DriveIndex) -> Key {
    let name = format!("{SWEEP_POSITIONS}{}", drive.0);
    Key::new(Keyspace::System, Incarnation::default(), name.as_bytes())
}

impl Repair {
    pub async fn comparison_schedule(&self, set: SetIndex) -> Result<Schedule> {
        Ok(self
            .load_progress(set, Schedule::key())
            .await?
            .map(Schedule::decode)
            .unwrap_or_default())
    }

    pub async fn save_comparison_schedule(&self, set: SetIndex, schedule: &Schedule) -> Result<()> {
        self.save_progress(set, Schedule::key(), schedule.encode()).await
    }

    /// The payload after which the relocation sweep of the node with `drive` resumes.
    pub async fn sweep_position(
        &self,
        set: SetIndex,
        drive: DriveIndex,
    ) -> Result<Option<PayloadId>> {
        let stored = self.load_progress(set, sweep_key(drive)).await?;
        Ok(stored.and_then(|mut bytes| bytes.try_get_u128_le().ok()).map(PayloadId))
    }

    pub async fn save_sweep_position(
        &self,
        set: SetIndex,
        drive: DriveIndex,
        after: Option<PayloadId>,
    ) -> Result<()> {
        let bytes = after.into_iter().flat_map(|payload| payload.0.to_le_bytes()).collect();
        self.save_progress(set, sweep_key(drive), bytes).await
    }

    async fn load_progress(&self, set: SetIndex, key: Key) -> Result<Option<Bytes>> {
        Ok(self.registers().read_key(set, &key).await?.live().map(|record| record.metadata()))
    }

    async fn save_progress(&self, set: SetIndex, key: Key, value: Bytes) -> Result<()> {
        let registers = self.registers();
        let (before, record) =
            (registers.read_key(set, &key).await?, registers.system_record(value));
        registers.write_key(set, Write::staged(key, record, Condition::None, &before, None)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_comparison_is_due_when_none_has_finished_within_the_interval() {
        let is_due = |finished_ms, resume_after| {
            let schedule = Schedule { finished_ms, resume_after };
            assert_eq!(Schedule::decode(schedule.encode()), schedule);
            schedule.is_due(5_000, Duration::from_secs(1))
        };
        assert!(is_due(None, None));
        assert!(is_due(Some(4_000), None));
        assert!(!is_due(Some(4_001), None));
        assert!(is_due(Some(4_001), Some(Schedule::key())), "it was interrupted");
        assert!(is_due(Some(9_000), None), "a clock was ahead");
    }
}
