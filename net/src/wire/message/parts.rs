//! Wire types shared by requests and replies: slots, records, certificates and maps.

use basalt_engine::read_copy;
use basalt_engine::record::Record;
use basalt_engine::request as engine;
use basalt_engine::subset::DriveSet;
use basalt_engine::turn_queue;
use basalt_engine::units;
use basalt_engine::units::{DriveId, Epoch, OperationId};
use bytes::Bytes;
use rkyv::option::ArchivedOption;
use rkyv::vec::ArchivedVec;
use rkyv::{Archive, Serialize};

use crate::wire::Malformed;

/// Decodes a wire value in `body` into its in-memory type.
pub(super) trait Open {
    type Meaning;
    fn open(&self, body: &Bytes) -> Result<Self::Meaning, Malformed>;
}

impl<T: Open> Open for ArchivedOption<T> {
    type Meaning = Option<T::Meaning>;
    fn open(&self, body: &Bytes) -> Result<Self::Meaning, Malformed> {
        self.as_ref().map(|value| value.open(body)).transpose()
    }
}

impl<T: Open> Open for ArchivedVec<T> {
    type Meaning = Vec<T::Meaning>;
    fn open(&self, body: &Bytes) -> Result<Self::Meaning, Malformed> {
        self.iter().map(|value| value.open(body)).collect()
    }
}

/// Bytes of the body, without a copy.
pub(super) fn bytes(body: &Bytes, part: &ArchivedVec<u8>) -> Bytes {
    // An empty part need not lie within the body.
    if part.is_empty() { Bytes::new() } else { body.slice_ref(part) }
}

pub(super) fn key(part: &ArchivedVec<u8>) -> Result<units::Key, Malformed> {
    units::Key::from_stored(part).ok_or(Malformed("invalid key"))
}

pub(super) fn record(part: &ArchivedVec<u8>) -> Result<Record, Malformed> {
    Record::decode(part).map_err(|malformed| Malformed(malformed.0))
}

pub(super) fn pack_key(key: &units::Key) -> Bytes {
    Bytes::from_owner(key.shared())
}

pub(super) fn pack_record(record: &Record) -> Bytes {
    Bytes::from_owner(record.shared())
}

/// Bit N stands for position N.
pub(super) fn pack_drives(drives: DriveSet) -> u16 {
    drives.iter().map(|drive| 1 << drive.0).sum()
}

pub(super) fn open_drives(bits: u16) -> DriveSet {
    DriveSet::all(units::SET_DRIVES_MAX).iter().filter(|drive| bits >> drive.0 & 1 == 1).collect()
}

#[derive(Archive, Serialize, Clone, Copy)]
pub(super) struct Slot {
    generation: u32,
    sequence: u32,
}

impl From<units::Slot> for Slot {
    fn from(slot: units::Slot) -> Self {
        Self { generation: slot.generation, sequence: slot.sequence }
    }
}

impl ArchivedSlot {
    /// Rejects the highest sequence number, because every slot must have a successor.
    pub(super) fn get(&self) -> Result<units::Slot, Malformed> {
        let (generation, sequence) = (self.generation.to_native(), self.sequence.to_native());
        match sequence {
            u32::MAX => Err(Malformed("slot number out of range")),
            _ => Ok(units::Slot { generation, sequence }),
        }
    }
}

#[derive(Archive, Serialize, Clone, Copy)]
pub(super) struct Ballot {
    round: u32,
    proposer: u64,
}

impl From<units::Ballot> for Ballot {
    fn from(ballot: units::Ballot) -> Self {
        Self { round: ballot.round, proposer: ballot.proposer }
    }
}

impl ArchivedBallot {
    pub(super) fn get(&self) -> units::Ballot {
        units::Ballot { round: self.round.to_native(), proposer: self.proposer.to_native() }
    }
}

#[derive(Archive, Serialize, Clone, Copy)]
pub(super) struct Certificate {
    slot: Slot,
    operation: u128,
}

impl From<engine::Certificate> for Certificate {
    fn from(certificate: engine::Certificate) -> Self {
        Self { slot: certificate.slot.into(), operation: certificate.operation.0 }
    }
}

impl ArchivedCertificate {
    pub(super) fn get(&self) -> Result<engine::Certificate, Malformed> {
        let operation = OperationId(self.operation.to_native());
        Ok(engine::Certificate { slot: self.slot.get()?, operation })
    }
}

#[derive(Archive, Serialize)]
pub(super) struct SmallShard {
    checksum: u64,
    bytes: Bytes,
}

impl From<engine::SmallShard> for SmallShard {
    fn from(shard: engine::SmallShard) -> Self {
        Self { checksum: shard.checksum, bytes: shard.bytes }
    }
}

impl Open for ArchivedSmallShard {
    type Meaning = engine::SmallShard;
    fn open(&self, body: &Bytes) -> Result<Self::Meaning, Malformed> {
        let checksum = self.checksum.to_native();
        Ok(engine::SmallShard { checksum, bytes: bytes(body, &self.bytes) })
    }
}

/// The copy that comes with a record. A drive keeps it until a checkpoint, so it shares only a body
/// that has little else.
pub(super) fn retained_copy(
    copy: &ArchivedOption<ArchivedSmallShard>,
    body: &Bytes,
) -> Result<Option<engine::SmallShard>, Malformed> {
    const OTHER_BYTES_MAX: usize = 2048;
    let mut copy = copy.open(body)?;
    if let Some(copy) = copy.as_mut().filter(|it| body.len() > it.bytes.len() + OTHER_BYTES_MAX) {
        copy.bytes = Bytes::copy_from_slice(&copy.bytes);
    }
    Ok(copy)
}

#[derive(Archive, Serialize, Clone, Copy)]
pub(super) struct Grant {
    queue: u64,
    arrivals: u64,
}

impl From<turn_queue::Grant> for Grant {
    fn from(grant: turn_queue::Grant) -> Self {
        Self { queue: grant.queue, arrivals: grant.arrivals }
    }
}

impl ArchivedGrant {
    pub(super) fn get(&self) -> turn_queue::Grant {
        turn_queue::Grant { queue: self.queue.to_native(), arrivals: self.arrivals.to_native() }
    }
}

#[derive(Archive, Serialize)]
pub(super) struct ReadCopy {
    payload: u128,
    checksum: u64,
    bytes: Bytes,
}

impl From<read_copy::ReadCopy> for ReadCopy {
    fn from(copy: read_copy::ReadCopy) -> Self {
        Self { payload: copy.payload.0, checksum: copy.checksum, bytes: copy.bytes }
    }
}

impl Open for ArchivedReadCopy {
    type Meaning = read_copy::ReadCopy;
    fn open(&self, body: &Bytes) -> Result<Self::Meaning, Malformed> {
        Ok(read_copy::ReadCopy {
            payload: units::PayloadId(self.payload.to_native()),
            checksum: self.checksum.to_native(),
            bytes: bytes(body, &self.bytes),
        })
    }
}

/// A record and the ballot that it was accepted at.
#[derive(Archive, Serialize)]
pub(super) struct Accepted {
    ballot: Ballot,
    record: Bytes,
}

impl From<(units::Ballot, Record)> for Accepted {
    fn from((ballot, record): (units::Ballot, Record)) -> Self {
        Self { ballot: ballot.into(), record: pack_record(&record) }
    }
}

impl Open for ArchivedAccepted {
    type Meaning = (units::Ballot, Record);
    fn open(&self, _: &Bytes) -> Result<Self::Meaning, Malformed> {
        Ok((self.ballot.get(), record(&self.record)?))
    }
}

#[derive(Archive, Serialize)]
pub(super) struct SlotDigest {
    slot: Slot,
    promised: Ballot,
    accepted: Option<Accepted>,
    certified: bool,
    settled: bool,
    has_shards: bool,
}

impl From<engine::SlotDigest> for SlotDigest {
    fn from(digest: engine::SlotDigest) -> Self {
        Self {
            slot: digest.slot.into(),
            promised: digest.promised.into(),
            accepted: digest.accepted.map(Accepted::from),
            certified: digest.certified,
            settled: digest.settled,
            has_shards: digest.has_shards,
        }
    }
}

impl Open for ArchivedSlotDigest {
    type Meaning = engine::SlotDigest;
    fn open(&self, body: &Bytes) -> Result<Self::Meaning, Malformed> {
        Ok(engine::SlotDigest {
            slot: self.slot.get()?,
            promised: self.promised.get(),
            accepted: self.accepted.open(body)?,
            certified: self.certified,
            settled: self.settled,
            has_shards: self.has_shards,
        })
    }
}

#[derive(Archive, Serialize)]
pub(super) struct Digest {
    slots: Vec<SlotDigest>,
    copy: Option<SmallShard>,
    generation: u32,
    epoch: u64,
}

impl From<engine::Digest> for Digest {
    fn from(digest: engine::Digest) -> Self {
        Self {
            slots: digest.slots.into_iter().map(SlotDigest::from).collect(),
            copy: digest.copy.map(SmallShard::from),
            generation: digest.generation,
            epoch: digest.epoch.0,
        }
    }
}

impl Open for ArchivedDigest {
    type Meaning = engine::Digest;
    fn open(&self, body: &Bytes) -> Result<Self::Meaning, Malformed> {
        Ok(engine::Digest {
            slots: self.slots.open(body)?.into(),
            copy: self.copy.open(body)?,
            generation: self.generation.to_native(),
            epoch: Epoch(self.epoch.to_native()),
        })
    }
}

#[derive(Archive, Serialize, Clone)]
pub(super) struct SetMap {
    epoch: u64,
    /// Each drive, and whether it votes. A map with a generation has one entry more than the
    /// largest set has drives, so that nodes before version 6 reject it. That entry follows zero
    /// padding, and holds the generation times 256 plus the number of drives.
    drives: Vec<(u128, bool)>,
}

impl From<&engine::SetMap> for SetMap {
    fn from(map: &engine::SetMap) -> Self {
        let mut drives: Vec<_> =
            map.drives.iter().map(|member| (member.drive.0, member.voting)).collect();
        if map.generation > 0 {
            drives.resize(units::SET_DRIVES_MAX, (0, false));
            drives.push((u128::from(map.generation) << 8 | map.drives.len() as u128, false));
        }
        Self { epoch: map.epoch.0, drives }
    }
}

impl Open for ArchivedSetMap {
    type Meaning = engine::SetMap;
    fn open(&self, _body: &Bytes) -> Result<Self::Meaning, Malformed> {
        let (generation, count) = match self.drives.get(units::SET_DRIVES_MAX..) {
            Some([last]) => (last.0.to_native() >> 8, usize::from(last.0.to_native() as u8)),
            _ => (0, self.drives.len()),
        };
        let generation =
            u32::try_from(generation).map_err(|_| Malformed("generation out of range"))?;
        if !(1..=units::SET_DRIVES_MAX).contains(&count) {
            return Err(Malformed("invalid drive count in an erasure set map"));
        }
        let member = |member: &<(u128, bool) as Archive>::Archived| engine::Member {
            drive: DriveId(member.0.to_native()),
            voting: member.1,
        };
        let epoch = Epoch(self.epoch.to_native());
        Ok(engine::SetMap {
            epoch,
            generation,
            drives: self.drives[..count].iter().map(member).collect(),
        })
    }
}

/// The position after which a listing continues.
#[derive(Archive, Serialize)]
pub(super) enum ListAfter {
    Key(Bytes),
    Prefix(Bytes),
}

impl From<engine::ListAfter> for ListAfter {
    fn from(after: engine::ListAfter) -> Self {
        match after {
            engine::ListAfter::Key(key) => Self::Key(pack_key(&key)),
            engine::ListAfter::Prefix(key) => Self::Prefix(pack_key(&key)),
        }
    }
}

impl Open for ArchivedListAfter {
    type Meaning = engine::ListAfter;
    fn open(&self, _: &Bytes) -> Result<Self::Meaning, Malformed> {
        Ok(match self {
            Self::Key(part) => engine::ListAfter::Key(key(part)?),
            Self::Prefix(part) => engine::ListAfter::Prefix(key(part)?),
        })
    }
}
