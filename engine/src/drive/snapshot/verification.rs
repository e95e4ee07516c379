//! Verifies every shard that a snapshot has in segments, before the first of them is copied.
//!
//! It walks the payloads of the running drive by id. A shard that is freed, healed or moved ahead of
//! the walk is noted as departed, and verified at its old place, which the snapshot still holds.

use std::collections::BTreeMap;

use crate::drive::verify::verify_payload;
use crate::drive::{Drive, State};
use crate::error::{Class, Error, Result};
use crate::format::StoredLocation;
use crate::index::PayloadLocation;
use crate::index::memory::RequiredRows;
use crate::index::rows::{payload_name, payload_of};
use crate::seam::{Runtime, Storage};
use crate::tree::Table;
use crate::tree::scan::Scan;
use crate::units::{Key, PayloadId};

/// These bound the memory. Beyond either, the verification fails.
const DEPARTED_MAX: usize = 1 << 17;
const DAMAGED_MAX: usize = 1 << 14;
const PAYLOADS_AT_ONCE: usize = 256;

const TOO_LATE: Error = Error::Unavailable {
    reason: "its data was replaced or copied faster than it could be verified",
};
const LOST_PAGE: Error = Error::Unavailable { reason: "a part of its index is unreadable" };

struct Shard {
    payload: PayloadId,
    key: Key,
    stored: StoredLocation,
}

/// The shards that were freed or moved before the walk reached them.
#[derive(Default)]
pub(in crate::drive) struct Departed {
    /// Each shard with the mutation that freed or moved it.
    shards: Vec<(u64, Shard)>,
    passed: Option<PayloadId>,
}

impl Departed {
    /// Forgets the shards that no snapshot taken now can have. Their space may be in use again.
    pub(super) fn forget_until(&mut self, durable: u64) {
        self.shards.retain(|(mutation, _)| *mutation > durable);
    }
}

impl State {
    /// Records that mutation `number` removes a shard, which was staged under `key`, from `stored`.
    pub(in crate::drive) fn note_departure(
        &mut self,
        (payload, key): (PayloadId, &Key),
        stored: &StoredLocation,
        number: u64,
    ) {
        match &mut self.departed {
            Some(departed) if departed.passed >= Some(payload) => {}
            // The walk begins after the snapshot is taken.
            Some(Departed { passed: Some(_), .. }) if self.segments.is_after_snapshot(stored) => {}
            Some(departed) if departed.shards.len() < DEPARTED_MAX => {
                let shard = Shard { payload, key: key.clone(), stored: stored.clone() };
                departed.shards.push((number, shard));
            }
            _ => self.departed = None,
        }
    }

    /// Moves the walk past `payload`, whose row is cached, and returns its shard.
    fn pass(&mut self, payload: PayloadId) -> Option<Shard> {
        self.departed.as_mut()?.passed = Some(payload);
        let key = self.index.held(payload)?.origin.key.clone();
        Some(Shard { payload, key, stored: self.stored(payload)? })
    }
}

/// Returns the damaged shards, each with the key under which it was staged. `advance` receives the
/// verified bytes, and fails once the snapshot has ended.
pub(super) async fn run<R: Runtime, S: Storage>(
    drive: &Drive<R, S>,
    advance: impl Fn(u64) -> Result<()>,
) -> Result<Vec<(PayloadId, Key)>> {
    let mut walk = Walk { drive, advance, damaged: BTreeMap::new() };
    let first = payload_name(PayloadId::default());
    let mut scan = Scan::of(&[Table::Payloads], &first).skipping_deleted().lenient();
    while let payloads = drive.reader().next(&mut scan, PAYLOADS_AT_ONCE, payload_of).await?
        && !payloads.is_empty()
    {
        for payload in payloads {
            walk.verify_departed().await?;
            if !drive.reader().try_load_rows(&RequiredRows::payload(&payload)).await? {
                return Err(LOST_PAGE);
            }
            let shard = drive.state.borrow_mut().pass(payload);
            if let Some(shard) = shard {
                walk.verify(shard).await?;
            }
        }
        drive.yield_now().await;
    }
    if let Some(departed) = &mut drive.state.borrow_mut().departed {
        departed.passed = Some(PayloadId(u128::MAX));
    }
    walk.verify_departed().await?;
    scan.lost_until().map_or(Ok(walk.damaged.into_iter().collect()), |_| Err(LOST_PAGE))
}

struct Walk<'a, R: Runtime, S: Storage, F> {
    drive: &'a Drive<R, S>,
    advance: F,
    damaged: BTreeMap<PayloadId, Key>,
}

impl<R: Runtime, S: Storage, F: Fn(u64) -> Result<()>> Walk<'_, R, S, F> {
    async fn verify_departed(&mut self) -> Result<()> {
        loop {
            self.drive.check_open()?;
            (self.advance)(0)?;
            let next = self.drive.state.borrow_mut().departed.as_mut().map(|it| it.shards.pop());
            let Some((_, shard)) = next.ok_or(TOO_LATE)? else { return Ok(()) };
            self.verify(shard).await?;
            self.drive.yield_now().await;
        }
    }

    async fn verify(&mut self, Shard { payload, key, stored }: Shard) -> Result<()> {
        if self.drive.state.borrow().segments.is_after_snapshot(&stored) {
            return Ok(());
        }
        let place = PayloadLocation::Stored(stored);
        match verify_payload(&*self.drive.storage, payload, &place).await {
            Ok(bytes) => (self.advance)(bytes),
            Err(error) if error.class() != Class::Drive => Err(error),
            Err(_) if self.damaged.len() == DAMAGED_MAX => Err(Error::Limit {
                what: "the number of damaged shards that a backup can judge",
                limit: DAMAGED_MAX as u64,
            }),
            Err(_) => {
                self.damaged.insert(payload, key);
                Ok(())
            }
        }
    }
}
