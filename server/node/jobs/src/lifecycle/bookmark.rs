//! Stores the key that a long pass has reached. The next pass continues from there, so that
//! restarts and new rules do not starve the end of a large bucket.

use basalt_engine::units::{Key, Keyspace};
use basalt_sets::api::Condition;
use basalt_sets::error::Result;
use basalt_sets::format::set_keys::LIFECYCLE_POSITIONS;
use basalt_sets::register::write::Write;
use basalt_sets::rules::lifecycle::{Action, Cadence, Scan};
use bytes::Bytes;

use super::LifecyclePass;

/// The bucket setting for a pass over all sets. Nodes of release 0.1.0 use it too.
const SETTING: &str = "lifecycle-bookmark";

impl LifecyclePass {
    pub(super) async fn load_bookmark(&self) -> Result<Option<Bytes>> {
        let Some((set, scan)) = &self.part else {
            return self.lifecycle.store.buckets().setting(&self.bucket, SETTING).await;
        };
        let read =
            self.lifecycle.store.registers().read_key(*set, &self.bookmark_key(scan)).await?;
        Ok(read.live().map(|record| record.metadata()))
    }

    pub(super) async fn store_bookmark(&self, position: Option<Bytes>) -> Result<()> {
        let Some((set, scan)) = &self.part else {
            return self
                .lifecycle
                .store
                .buckets()
                .set_setting(&self.bucket, SETTING, position)
                .await;
        };
        let (registers, key) = (self.lifecycle.store.registers(), self.bookmark_key(scan));
        let before = registers.read_key(*set, &key).await?;
        let write = match position {
            Some(position) => Write::staged(
                key,
                registers.system_record(position),
                Condition::None,
                &before,
                None,
            ),
            None if before.live().is_none() => return Ok(()),
            None => Write::tombstone(key, registers.tombstone(), Condition::None, &before),
        };
        registers.write_key(*set, write).await
    }

    fn bookmark_key(&self, scan: &Scan) -> Key {
        let action = match &scan.action {
            Action::Expire => "expiry",
            Action::Transition { tier } => tier,
        };
        let cadence = match scan.cadence {
            Cadence::Continuous => "continuous",
            Cadence::Daily => "daily",
        };
        let name = format!("{LIFECYCLE_POSITIONS}{action}/{cadence}");
        Key::new(Keyspace::System, self.incarnation, name.as_bytes())
    }
}
