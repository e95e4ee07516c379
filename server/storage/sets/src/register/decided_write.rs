//! Determines whether a decided write may be acknowledged although shard reports are missing.

use basalt_engine::record::{Kind, Record};
use basalt_engine::units::{Key, Keyspace, SetIndex, Slot};
use basalt_net::effect::Effect;
use futures_util::future::LocalBoxFuture;

use super::Registers;
use crate::error::Result;
use crate::version::VersionSelector;

impl Registers {
    /// Whether a record that is decided in `slot` may be acknowledged, although drives have reported
    /// too few of its shards. They may have freed them, because a later write has replaced it.
    pub fn may_acknowledge<'a>(
        &'a self,
        set: SetIndex,
        key: &'a Key,
        (slot, record): (Slot, &'a Record),
        has_copy: bool,
    ) -> LocalBoxFuture<'a, bool> {
        Box::pin(async move {
            let is_replaced = async || self.is_replaced(set, key, slot, record).await == Ok(true);
            let was_replaced = is_replaced().await;
            let has_shards =
                !was_replaced && self.payload_io().may_acknowledge(key, record, has_copy).await;
            // A later write may have freed the shards while they were counted.
            let is_replaced = was_replaced || (!has_shards && is_replaced().await);
            Effect::of_decided(has_shards, is_replaced) == Effect::Done
        })
    }

    /// Whether later records have ended the version, or given it other payloads.
    pub(super) async fn is_replaced(
        &self,
        set: SetIndex,
        key: &Key,
        slot: Slot,
        own: &Record,
    ) -> Result<bool> {
        let read = self.read_key(set, key).await?;
        let Some((_, head)) = read.head().filter(|(at, _)| *at > slot) else { return Ok(false) };
        let shares_payloads = |other: &Record| other.payloads().eq(own.payloads());
        // A part's payload outlives its key.
        if shares_payloads(head) || matches!(head.kind(), Kind::Moved | Kind::Relocated) {
            return Ok(false);
        }
        if key.space() != Keyspace::Objects || !own.kind().is_version() {
            return Ok(true);
        }
        let name = VersionSelector::of(slot, own).name(own);
        let version = self.version_named(set, key, &read, name, false).await?;
        Ok(!version.is_some_and(|version| shares_payloads(&version.record)))
    }
}
