//! Restore tasks: durable reminders to look at a version, whose record says what is to be done.
//!
//! A task is a system key of the erasure set that had the version at the time of the request. Each
//! tier has a queue of downloads, and one queue holds all expiries. Keys sort by due time, so
//! finding the due tasks costs the same however many others wait.

use basalt_engine::units::{Incarnation, Key, Keyspace, OperationId, SetIndex};
use basalt_sets::error::Result;
use basalt_sets::format::set_keys::RESTORES;
use basalt_sets::register::Registers;
use bytes::{Buf, BufMut, Bytes};

use crate::tiering::reference::TierReference;

/// Names of tiers have no lower-case letters.
const EXPIRY_QUEUE: &str = "expiry";

pub(super) struct RestoreTask {
    pub reference: TierReference,
    /// The record that the request replaces. While the version has it, the request may still commit.
    pub follows: OperationId,
    pub requested_ms: u64,
}

/// The prefix of all queues.
pub(super) fn queues() -> Key {
    Key::new(Keyspace::System, Incarnation::default(), RESTORES.as_bytes())
}

fn task_key(queue: &str, due_ms: u64, id: OperationId) -> Key {
    let name = format!("{RESTORES}{queue}/{due_ms:016x}-{:032x}", id.0);
    Key::new(Keyspace::System, Incarnation::default(), name.as_bytes())
}

pub(in crate::tiering) fn due_ms(key: &Key) -> Option<u64> {
    let (_, name) = str::from_utf8(key.name()).ok()?.rsplit_once('/')?;
    u64::from_str_radix(name.split_once('-')?.0, 16).ok()
}

impl RestoreTask {
    pub(super) fn download_key(&self, due_ms: u64) -> Key {
        task_key(&self.reference.stub.tier, due_ms, self.follows)
    }

    /// Requests that end on the same day share this key.
    pub(super) fn expiry_key(&self, due_ms: u64) -> Key {
        task_key(EXPIRY_QUEUE, due_ms, self.reference.stub.id)
    }

    pub(super) async fn store(&self, registers: &Registers, set: SetIndex, key: Key) -> Result<()> {
        let mut value = Vec::new();
        value.put_u128_le(self.follows.0);
        value.put_u64_le(self.requested_ms);
        value.put_slice(&self.reference.encode());
        registers.store_task_value(set, key, value.into()).await
    }

    pub(super) fn decode(mut bytes: Bytes) -> Option<Self> {
        Some(Self {
            follows: OperationId(bytes.try_get_u128_le().ok()?),
            requested_ms: bytes.try_get_u64_le().ok()?,
            reference: TierReference::decode(bytes)?,
        })
    }
}
