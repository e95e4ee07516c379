//! Encodes keys and payloads as tree rows: one primary row each, plus secondary index rows without
//! a value.

use bytes::Bytes;
use smallvec::SmallVec;

use crate::acceptor::KeyState;
use crate::checksum::RUN_BLOCKS;
use crate::encoding::{Fields, MalformedEntry, put_id, put_length_prefixed, put_number};
use crate::format::{Entry, Extent, Origin, StoredLocation};
use crate::superblock::Regions;
use crate::tree::{Row, Subject, Table};
use crate::units::{BlockCount, KEY_PREFIX_BYTES, Key, OperationId, PayloadId};

/// Where a payload is stored.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PayloadLocation {
    /// In the journal, with a copy in memory until a checkpoint packs it.
    Journal {
        checksum: u64,
        bytes: Bytes,
    },
    Stored(StoredLocation),
}

impl PayloadLocation {
    /// The journal entry that records this location for a payload.
    pub fn entry(&self, payload: PayloadId, origin: Origin) -> Entry {
        match self {
            Self::Journal { checksum, bytes } => {
                Entry::Small { payload, origin, checksum: *checksum, bytes: bytes.clone() }
            }
            Self::Stored(stored) => Entry::Placed { payload, origin, stored: stored.clone() },
        }
    }
}

/// A payload stored on this drive.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoredPayload {
    pub origin: Origin,
    pub place: PayloadLocation,
    /// The mutation that stored the payload at this location.
    pub mutation: u64,
}

impl StoredPayload {
    /// The approximate number of bytes read to verify the payload, in whole blocks.
    pub fn read_bytes(&self) -> u64 {
        let blocks = match &self.place {
            PayloadLocation::Journal { bytes, .. } => {
                BlockCount::covering(bytes.len().max(1) as u64).0
            }
            PayloadLocation::Stored(StoredLocation::Packed { bytes, .. }) => {
                BlockCount::covering(u64::from(*bytes).max(1)).0
            }
            PayloadLocation::Stored(StoredLocation::Runs { data_blocks, .. }) => {
                data_blocks + data_blocks.div_ceil(RUN_BLOCKS)
            }
        };
        BlockCount(blocks).bytes()
    }
}

/// A payload that is stored on this drive, referenced by a record, or both.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Payload {
    /// The keys whose records reference the payload, one for each record.
    pub names: SmallVec<Key, 1>,
    pub held: Option<StoredPayload>,
    /// Whether the payload is known to be relocated, and so is not an orphan even without references.
    pub is_relocated: bool,
}

/// The secondary index rows of a key or payload.
pub(super) type SecondaryRows = SmallVec<Subject, 2>;

/// The table that holds such a state.
pub(super) fn table_of(state: &KeyState) -> Option<Table> {
    (!state.is_empty()).then(|| if state.is_purgeable() { Table::Spent } else { Table::Keys })
}

/// The secondary tables of keys, each with whether a key in this state has a row there.
pub(super) fn marks_of_key(state: &KeyState) -> [(Table, bool); 2] {
    let is_pending = state.head().is_some_and(|(_, record)| record.is_pending());
    [(Table::Unsettled, !state.is_settled()), (Table::Pending, is_pending)]
}

/// The key that a row is about.
pub fn key_of(row: Row<'_>) -> Result<Key, MalformedEntry> {
    Key::from_stored(row.name()).ok_or(MalformedEntry("key"))
}

pub fn payload_name(payload: PayloadId) -> [u8; 16] {
    payload.0.to_be_bytes()
}

/// The payload that a row is about.
pub fn payload_of(row: Row<'_>) -> Result<PayloadId, MalformedEntry> {
    let name = row.name().last_chunk().ok_or(MalformedEntry("payload id"))?;
    Ok(PayloadId(u128::from_be_bytes(*name)))
}

/// The prefix of the names in [`Table::Places`] for the payloads in one segment.
pub fn segment_name(segment: u32) -> [u8; 4] {
    segment.to_be_bytes()
}

/// The lowest two bits of a payload's flags give its location; 0 means that it is not stored here.
const IN_JOURNAL: u8 = 1;
const PACKED: u8 = 2;
const IN_RUNS: u8 = 3;
const RELOCATED: u8 = 4;
/// The first key that references the payload is the one under which it was staged.
const NAMED_BY_ORIGIN: u8 = 8;
/// Set only together with [`PACKED`].
const MIRRORED: u8 = 16;

impl Payload {
    /// Whether the payload is neither stored nor referenced.
    pub(super) fn is_empty(&self) -> bool {
        self.names.is_empty() && self.held.is_none()
    }

    pub fn stored(&self) -> Option<&StoredLocation> {
        match &self.held.as_ref()?.place {
            PayloadLocation::Stored(stored) => Some(stored),
            PayloadLocation::Journal { .. } => None,
        }
    }

    pub(super) fn marks(&self, payload: PayloadId, regions: &Regions) -> SecondaryRows {
        let (name, mut marks) = (payload_name(payload), SecondaryRows::new());
        for span in self.stored().into_iter().flat_map(StoredLocation::spans) {
            let segment = regions.segment_of(span).expect("a payload stands in segments");
            let mut place = Table::Places.subject(&segment_name(segment));
            place.extend_from_slice_copy(&name);
            if !marks.contains(&place) {
                marks.push(place);
            }
        }
        if self.held.is_some() && self.names.is_empty() {
            let table = if self.is_relocated { Table::Relocated } else { Table::Orphans };
            marks.push(table.subject(&name));
        }
        marks
    }

    /// Encodes the row. It omits the bytes of a payload that is stored in the journal.
    pub fn encode(&self, payload: PayloadId, out: &mut Vec<u8>) {
        let origin = self.held.as_ref().map(|held| &held.origin.key);
        let by_origin = origin.is_some() && self.names.first() == origin;
        let form = self.held.as_ref().map_or(0, |held| match held.place {
            PayloadLocation::Journal { .. } => IN_JOURNAL,
            PayloadLocation::Stored(StoredLocation::Packed { is_mirrored, .. }) => {
                PACKED + u8::from(is_mirrored) * MIRRORED
            }
            PayloadLocation::Stored(StoredLocation::Runs { .. }) => IN_RUNS,
        });
        out.push(
            form + u8::from(self.is_relocated) * RELOCATED + u8::from(by_origin) * NAMED_BY_ORIGIN,
        );
        if let Some(StoredPayload { origin, place, .. }) = &self.held {
            put_id(out, origin.operation.0 ^ payload.0);
            put_key(out, &origin.key);
            put_number(out, origin.life);
            put_place(out, place);
        }
        self.names[usize::from(by_origin)..].iter().for_each(|key| put_key(out, key));
    }

    pub fn decode(payload: PayloadId, value: &[u8]) -> Result<Self, MalformedEntry> {
        let mut fields = Fields::of(value);
        let flags = fields.u8()?;
        let mut found = Self { is_relocated: flags & RELOCATED != 0, ..Self::default() };
        if flags & IN_RUNS != 0 {
            let operation = OperationId(fields.id()? ^ payload.0);
            let origin = Origin { operation, key: key(&mut fields)?, life: fields.number()? };
            found.names.extend((flags & NAMED_BY_ORIGIN != 0).then(|| origin.key.clone()));
            let place = place(&mut fields, flags & (IN_RUNS | MIRRORED))?;
            found.held = Some(StoredPayload { origin, place, mutation: 0 });
        }
        while !fields.is_empty() {
            found.names.push(key(&mut fields)?);
        }
        let is_known =
            flags < MIRRORED || flags & !(RELOCATED | NAMED_BY_ORIGIN) == MIRRORED + PACKED;
        let is_sound = is_known && !found.is_empty();
        is_sound.then_some(found).ok_or(MalformedEntry("flags"))
    }
}

fn put_key(out: &mut Vec<u8>, key: &Key) {
    out.extend_from_slice(&key.as_bytes()[..KEY_PREFIX_BYTES]);
    put_length_prefixed(out, key.name());
}

fn key(fields: &mut Fields<'_>) -> Result<Key, MalformedEntry> {
    let mut stored = Subject::from(fields.take(KEY_PREFIX_BYTES)?);
    stored.extend_from_slice_copy(fields.counted()?);
    Key::from_stored(&stored).ok_or(MalformedEntry("key"))
}

fn put_place(out: &mut Vec<u8>, place: &PayloadLocation) {
    match place {
        PayloadLocation::Journal { checksum, .. } => out.extend(checksum.to_le_bytes()),
        PayloadLocation::Stored(StoredLocation::Packed { checksum, at, offset, bytes, .. }) => {
            out.extend(checksum.to_le_bytes());
            for number in [at.0, u64::from(*offset), u64::from(*bytes)] {
                put_number(out, number);
            }
        }
        PayloadLocation::Stored(StoredLocation::Runs { data_blocks, extents }) => {
            put_number(out, *data_blocks);
            put_number(out, extents.len() as u64);
            for extent in extents {
                put_number(out, extent.start.0);
                put_number(out, extent.length.0);
            }
        }
    }
}

fn place(fields: &mut Fields<'_>, form: u8) -> Result<PayloadLocation, MalformedEntry> {
    Ok(match form & IN_RUNS {
        IN_JOURNAL => PayloadLocation::Journal { checksum: fields.u64()?, bytes: Bytes::new() },
        PACKED => PayloadLocation::Stored(StoredLocation::Packed {
            is_mirrored: form & MIRRORED != 0,
            checksum: fields.u64()?,
            at: fields.block()?,
            offset: fields.number()?,
            bytes: fields.number()?,
        }),
        _ => {
            let (data_blocks, count): (u32, u32) = (fields.number()?, fields.number()?);
            let extents = (0..count).map(|_| {
                let start = fields.block()?;
                Ok(Extent { start, length: BlockCount(fields.number::<u32>()?.into()) })
            });
            let extents = extents.collect::<Result<_, MalformedEntry>>()?;
            PayloadLocation::Stored(StoredLocation::Runs {
                data_blocks: data_blocks.into(),
                extents,
            })
        }
    })
}
