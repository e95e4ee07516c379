//! Watermarks, which detect a drive that was rolled back to an earlier state.
//!
//! Each position of a set has a counter, stored as the slot of a system key. The drive at that position raises it while
//! its contents change: durably on itself first, then on the other drives. The record follows from the position and the
//! slot, so it needs no ballot.
//!
//! Invariant: no drive has a higher watermark of a position than the drive at that position once
//! had. So a voting drive whose own watermark is lower than another drive's copy has lost writes.
//! So has a drive that lacks a watermark which the originating drive knows to be settled. The drive
//! supervisor acts on both.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_engine::record::{Etag, Fields, Kind, PayloadForm, Record};
use basalt_engine::request::{Certificate, Digest, Refusal, Reply, Request};
use basalt_engine::seam::Clock;
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{
    DriveIndex, Epoch, Incarnation, Key, Keyspace, OperationId, SetIndex, Slot, VersionId,
};
use bytes::Bytes;
use futures_util::future::{LocalBoxFuture, join_all};

use super::ErasureSets;
use super::query::STEP_DEADLINE;
use crate::error::{Error, Result};
use crate::format::set_keys::WATERMARKS;

/// Sets the operation ids of watermarks apart from the random ones of all other records.
const OPERATION_TAG: u64 = u64::from_be_bytes(*b"watermrk");
/// For how long [`ErasureSets::require_current`] relies on its last result.
const CONFIRMATION_LASTS: Duration = Duration::from_secs(10);

/// One value of a position's counter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Watermark {
    pub set: SetIndex,
    pub position: DriveIndex,
    pub value: u32,
}

impl Watermark {
    pub fn key(position: DriveIndex) -> Key {
        let name = format!("{WATERMARKS}{}", position.0);
        Key::new(Keyspace::System, Incarnation::default(), name.as_bytes())
    }

    pub fn is_key(key: &Key) -> bool {
        key.space() == Keyspace::System
            && key.bucket() == Incarnation::default()
            && key.name().starts_with(WATERMARKS.as_bytes())
    }

    /// The value in a drive's digest of a watermark key; 0 if the drive has none.
    pub fn value_in(digest: &Digest) -> u32 {
        digest.slots.iter().rfind(|slot| slot.certified).map_or(0, |slot| slot.slot.sequence)
    }

    /// The request that stores it on a drive.
    pub fn request(self, epoch: Epoch) -> Request {
        let Certificate { slot, operation } = self.certificate();
        let record = Record::encode(&Fields {
            operation,
            version: VersionId(operation.0),
            kind: Kind::Data,
            class: 0,
            incarnation: Incarnation::default(),
            lineage: None,
            modified_ms: 0,
            size: 0,
            etag: Etag::default(),
            form: PayloadForm::None,
            payloads: Vec::new(),
            checksums: Bytes::new(),
            metadata: Bytes::new(),
            extension: Default::default(),
        });
        Request::Learn { epoch, key: Self::key(self.position), slot, record, copy: None }
    }

    fn certificate(self) -> Certificate {
        let low = u64::from(self.set.0) << 40 | u64::from(self.position.0) << 32;
        let operation = u128::from(OPERATION_TAG) << 64 | u128::from(low | u64::from(self.value));
        let slot = Slot { generation: 1, sequence: self.value };
        Certificate { slot, operation: OperationId(operation) }
    }
}

/// The result of comparing a drive's watermark with the copies on other drives.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Comparison {
    /// None of these other drives has a higher value.
    NotBehind(DriveSet),
    Behind {
        own: u32,
        highest: u32,
    },
}

/// Whether a write quorum of a set was restored without one drive, and may have taken other writes since.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Divergence {
    None,
    /// Too few drives have answered.
    Unknown,
    /// Some were restored, and those that have not answered may complete the quorum.
    Suspected,
    Proven,
}

impl Divergence {
    fn of(older: usize, silent: usize, write_quorum: usize) -> Self {
        match older {
            _ if older + silent < write_quorum => Self::None,
            0 => Self::Unknown,
            _ if older < write_quorum => Self::Suspected,
            _ => Self::Proven,
        }
    }
}

impl ErasureSets {
    /// Compares the watermark of the drive at `position` with the copies on `others`.
    pub async fn compare_watermark(
        &self,
        set: SetIndex,
        position: DriveIndex,
        others: DriveSet,
        within: Duration,
    ) -> Comparison {
        let read = async |drives, within| -> BTreeMap<DriveIndex, u32> {
            let request = || Request::Digest { key: Watermark::key(position), payload: false };
            let value = |(drive, reply)| match reply {
                Reply::Digest(digest) => Some((drive, Watermark::value_in(&digest))),
                _ => None,
            };
            self.poll(set, drives, within, request).await.into_iter().filter_map(value).collect()
        };
        let copies = read(others, within).await;
        let highest = copies.values().copied().max().unwrap_or(0);
        if highest == 0 {
            return Comparison::NotBehind(copies.into_keys().collect());
        }
        // The drive is read last, because it may raise its watermark meanwhile.
        match read(DriveSet::one(position), STEP_DEADLINE).await.remove(&position) {
            Some(own) if own < highest => Comparison::Behind { own, highest },
            Some(_) => Comparison::NotBehind(copies.into_keys().collect()),
            None => Comparison::NotBehind(DriveSet::EMPTY),
        }
    }

    /// Looks for drives among `reachable` that lack a watermark of `position` which all drives once had. Their own
    /// watermarks may have caught up since they were restored, but only the drive at `position` raises this one.
    pub async fn divergence(
        &self,
        set: SetIndex,
        position: DriveIndex,
        reachable: DriveSet,
        within: Duration,
    ) -> Divergence {
        let request = || Request::Digest { key: Watermark::key(position), payload: false };
        let own = self.poll(set, DriveSet::one(position), within, request).await.pop();
        let Some((_, Reply::Digest(own))) = own else { return Divergence::Unknown };
        if !own.slots.iter().any(|slot| slot.settled) {
            return Divergence::None;
        }
        let (mut older, mut silent) = (0, self.drive_count(set) - 1);
        for (_, reply) in self.poll(set, reachable, within, request).await {
            if let Reply::Digest(copy) = reply {
                older += usize::from(Watermark::value_in(&copy) < Watermark::value_in(&own));
                silent -= 1;
            }
        }
        Divergence::of(older, silent, self.quorums(set).accept)
    }

    /// Copies a watermark that is durable on its own drive to the others. Healing brings it to those that miss it.
    pub async fn publish_watermark(&self, watermark: Watermark) {
        let set = watermark.set;
        let mut missing = DriveSet::all(self.drive_count(set)) - DriveSet::one(watermark.position);
        // The second attempt uses the map that the first one has learned.
        for _ in 0..2 {
            let epoch = self.epoch(set);
            let request = || watermark.request(epoch);
            for (drive, reply) in self.poll(set, missing, STEP_DEADLINE, request).await {
                match reply {
                    Reply::Accepted { .. } => missing.remove(drive),
                    Reply::Refused { refusal: Refusal::OldEpoch(map), .. } => {
                        self.learn_map(set, *map);
                    }
                    _ => {}
                }
            }
            if self.epoch(set) == epoch {
                break;
            }
        }
        if missing.is_empty() {
            let key = Watermark::key(watermark.position);
            self.certify(set, &key, watermark.certificate(), true).await;
        }
    }

    /// Fails unless a write quorum of the set answers and no voting drive is behind its watermark. Background work calls
    /// this before the reads by which it deletes anything: half of the drives are enough for a read, and they may all
    /// have been restored from a snapshot.
    pub fn require_current(&self, set: SetIndex) -> LocalBoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let now = self.runtime().now();
            if self
                .confirmed_current(set)
                .get()
                .is_some_and(|at| now.since(at) < CONFIRMATION_LASTS)
            {
                return Ok(());
            }
            let all = DriveSet::all(self.drive_count(set));
            let compare = |position| {
                self.compare_watermark(set, position, all - DriveSet::one(position), STEP_DEADLINE)
            };
            let (mut answered, mut behind) = (DriveSet::EMPTY, 0);
            for comparison in join_all(self.voting_drives(set).iter().map(compare)).await {
                match comparison {
                    Comparison::NotBehind(others) => answered |= others,
                    Comparison::Behind { .. } => behind += 1,
                }
            }
            let short_by =
                self.quorums(set).accept.saturating_sub(answered.len()).max(behind) as u32;
            if short_by > 0 && all.len() > 1 {
                return Err(Error::Unavailable {
                    set,
                    action: "confirm that it is current",
                    short_by,
                });
            }
            self.confirmed_current(set).set(Some(now));
            Ok(())
        })
    }
}
