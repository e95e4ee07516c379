//! Forwarding records, which end a key's log on its old set. Each holds the last head, with which
//! the log starts on the new set, and identifies that set (`docs/internals/rebalancing.md`).
//!
//! A forwarding record references the payloads of the record that it replaces, so the old set keeps
//! and heals them until a tombstone follows, or a forwarding record that lists fewer of them.

use basalt_engine::record::{FORWARDING_BYTES_MAX, Fields, Kind, Layout, Lineage, Record};
use basalt_engine::units::{OperationId, SetIndex, Slot};
use basalt_net::reader::Head;
use bytes::{Buf, BufMut, Bytes, BytesMut};

const PREFIX_BYTES: usize = 36;
const _: () = assert!(PREFIX_BYTES <= FORWARDING_BYTES_MAX);

const HAS_LINEAGE: u8 = 1;
const IS_NULL: u8 = 2;
const KEEPS_PREDECESSOR: u8 = 4;
const HAS_ORIGIN: u8 = 8;
const HAS_GIVEN_IDS: u8 = 16;

/// The contents of a forwarding record.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ForwardingRecord {
    /// The set on which the log continues.
    pub to: SetIndex,
    /// The head from which the log continues.
    pub head: Head,
}

/// The forwarding record that follows `head` when the log continues on `to`. Its metadata: that set
/// (u16), the slot of the head (generation u32, sequence u32), kind (u8), lineage flags (u8: 1 has
/// a lineage, 2 null version, 4 the predecessor is kept, 8 has an origin, 16 external ids), the
/// origin (generation u32, sequence u32), operation (u128), then the head's own metadata.
pub fn seal((slot, record): &Head, to: SetIndex, operation: OperationId) -> Record {
    let lineage = record.lineage();
    let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
    let flags = flag(lineage.is_some(), HAS_LINEAGE)
        | flag(lineage.is_some_and(|lineage| lineage.is_null), IS_NULL)
        | flag(lineage.is_some_and(|lineage| lineage.keeps_predecessor), KEEPS_PREDECESSOR)
        | flag(lineage.is_some_and(|lineage| lineage.origin.is_some()), HAS_ORIGIN)
        | flag(lineage.is_some_and(|lineage| lineage.has_external_ids), HAS_GIVEN_IDS);
    let origin = lineage.and_then(|lineage| lineage.origin).unwrap_or_default();
    let own = record.metadata();
    let mut metadata = BytesMut::with_capacity(PREFIX_BYTES + own.len());
    metadata.put_u16_le(to.0);
    metadata.put_u32_le(slot.generation);
    metadata.put_u32_le(slot.sequence);
    metadata.put_u8(record.kind() as u8);
    metadata.put_u8(flags);
    metadata.put_u32_le(origin.generation);
    metadata.put_u32_le(origin.sequence);
    metadata.put_u128_le(record.operation().0);
    metadata.put_slice(&own);
    Record::encode(&Fields {
        kind: Kind::Moved,
        operation,
        // The forwarded head is not superseded, so the state of its predecessors does not change.
        lineage: lineage.map(|_| Lineage::default()),
        metadata: metadata.freeze(),
        ..record.fields()
    })
}

/// Decodes a forwarding record, restoring its head byte for byte; `None` if `record` is not one.
pub fn sealed(record: &Record) -> Option<ForwardingRecord> {
    let mut metadata = record.metadata();
    if record.kind() != Kind::Moved || metadata.remaining() < PREFIX_BYTES {
        return None;
    }
    let to = SetIndex(metadata.get_u16_le());
    let slot = |from: &mut Bytes| {
        let (generation, sequence) = (from.get_u32_le(), from.get_u32_le());
        Slot { generation, sequence }
    };
    let at = slot(&mut metadata);
    let kind = Kind::from_stored(metadata.get_u8())?;
    let flags = metadata.get_u8();
    let origin = slot(&mut metadata);
    let operation = OperationId(metadata.get_u128_le());
    let has = |flag: u8| flags & flag != 0;
    let lineage = has(HAS_LINEAGE).then(|| Lineage {
        is_null: has(IS_NULL),
        keeps_predecessor: has(KEEPS_PREDECESSOR),
        origin: has(HAS_ORIGIN).then_some(origin),
        has_external_ids: has(HAS_GIVEN_IDS),
    });
    let fields = Fields { kind, operation, lineage, metadata, ..record.fields() };
    Some(ForwardingRecord { to, head: (at, Record::encode(&fields)) })
}

/// The record that follows `before` and retains only `payloads`, which hold `size` bytes of the object. Its head is
/// [`Kind::Relocated`], so that nothing takes these payloads for the whole version.
pub fn narrowed(
    before: &Record,
    payloads: Vec<Layout>,
    size: u64,
    operation: OperationId,
) -> Record {
    let ForwardingRecord { to, head: (slot, head) } = sealed(before).expect("a forwarding record");
    assert!(!payloads.is_empty(), "a tombstone releases the last payload");
    let head = Record::encode(&Fields { kind: Kind::Relocated, payloads, size, ..head.fields() });
    seal(&(slot, head), to, operation)
}

/// Whether this is the head of a [`narrowed`] record.
pub fn is_narrowed(head: &Record) -> bool {
    head.kind() == Kind::Relocated && head.payload_count() > 0
}

#[cfg(test)]
mod tests {
    use basalt_engine::record::{Etag, PayloadForm};
    use basalt_engine::units::{Incarnation, VersionId};

    use super::*;

    const SLOT: Slot = Slot { generation: 0, sequence: 7 };

    fn record(kind: Kind, lineage: Option<Lineage>, metadata: &'static [u8]) -> Record {
        Record::encode(&Fields {
            operation: OperationId(3 << 100 | 1),
            version: VersionId(9),
            kind,
            class: 1,
            incarnation: Incarnation(5),
            lineage,
            modified_ms: 12,
            size: 0,
            etag: Etag { md5: [7; 16], parts: 2 },
            form: PayloadForm::None,
            payloads: Vec::new(),
            checksums: Bytes::from_static(b"sums"),
            metadata: Bytes::from_static(metadata),
            extension: Default::default(),
        })
    }

    #[test]
    fn a_forwarding_record_preserves_its_head_byte_for_byte() {
        let lineages = [
            None,
            Some(Lineage::default()),
            Some(Lineage {
                is_null: true,
                keeps_predecessor: true,
                origin: None,
                has_external_ids: true,
            }),
            Some(Lineage { origin: Some(SLOT), ..Lineage::default() }),
        ];
        let kinds =
            [Kind::Data, Kind::Tombstone, Kind::Relocated, Kind::Lost, Kind::Marker, Kind::Removed];
        for lineage in lineages {
            for kind in kinds {
                for metadata in [&b""[..], b"some"] {
                    let head = (SLOT, record(kind, lineage, metadata));
                    let to = SetIndex(3);
                    let seal = seal(&head, to, OperationId(8));
                    assert_eq!((seal.kind(), seal.operation()), (Kind::Moved, OperationId(8)));
                    assert_eq!(sealed(&seal), Some(ForwardingRecord { to, head: head.clone() }));
                    assert_eq!(sealed(&head.1), None);
                }
            }
        }
    }
}
