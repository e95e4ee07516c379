//! The progress of a set's daily comparison and relocation sweeps, as system keys on that set.

use basalt_engine::units::{DriveIndex, Incarnation, Key, Keyspace, PayloadId, SetIndex};
use basalt_sets::api::Condition;
use basalt_sets::error::Result;
use basalt_sets::format::set_keys::{COMPARISON, SWEEP_POSITIONS};
use basalt_sets::register::write::Write;
use bytes::{Buf, Bytes};

use super::Repair;
use crate::StoredPass;

pub fn comparison_key() -> Key {
    Key::new(Keyspace::System, Incarnation::default(), COMPARISON.as_bytes())
}

fn sweep_key(drive: DriveIndex) -> Key {
    let name = format!("{SWEEP_POSITIONS}{}", drive.0);
    Key::new(Keyspace::System, Incarnation::default(), name.as_bytes())
}

impl Repair {
    pub async fn comparison_pass(&self, set: SetIndex) -> Result<StoredPass> {
        let stored = self.load_progress(set, comparison_key()).await?;
        Ok(stored.map(StoredPass::from_binary).unwrap_or_default())
    }

    pub async fn save_comparison_pass(&self, set: SetIndex, pass: &StoredPass) -> Result<()> {
        self.save_progress(set, comparison_key(), pass.to_binary()).await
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
