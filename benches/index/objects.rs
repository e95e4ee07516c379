//! Small objects typical of a data lake: long names, written into many folders at once.

use basalt_engine::record::{Etag, Fields, Kind, Layout, PayloadForm, Record, RecordExtension};
use basalt_engine::units::{Incarnation, Key, Keyspace, OperationId, PayloadId, VersionId};
use bytes::Bytes;

pub(crate) const OBJECT_BYTES: usize = 100;
pub(crate) const BUCKET: Incarnation = Incarnation(1);

/// Bits that look as if they were drawn.
pub(crate) fn mixed(number: u64) -> u64 {
    let mix = |bits: u64| (bits ^ bits >> 31).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    mix(mix(mix(!number)))
}

fn id(number: u64) -> u128 {
    u128::from(mixed(number)) << 64 | u128::from(mixed(mixed(number)))
}

pub(crate) fn key(number: u64) -> Key {
    let name = format!("table/year=2026/day={:03}/part-{number:012}.parquet", number % 365);
    Key::new(Keyspace::Objects, BUCKET, name.as_bytes())
}

pub(crate) fn operation(number: u64) -> OperationId {
    OperationId(id(number))
}

pub(crate) fn tombstone(number: u64) -> Record {
    Record::encode(&Fields {
        operation: operation(!number),
        version: VersionId(id(!number)),
        kind: Kind::Tombstone,
        class: 0,
        incarnation: BUCKET,
        lineage: None,
        modified_ms: 1_900_000_000_000 + number,
        size: 0,
        etag: Etag::default(),
        form: PayloadForm::None,
        payloads: Vec::new(),
        checksums: Bytes::new(),
        metadata: Bytes::new(),
        extension: RecordExtension::default(),
    })
}

pub(crate) fn record(number: u64) -> Record {
    let layout = Layout {
        payload: PayloadId(id(number)),
        bytes: OBJECT_BYTES as u64,
        codec: 0,
        data_shards: 1,
        parity_shards: 0,
        unit_bytes: 1 << 20,
        original_bytes: 0,
        set: 0,
        part: 0,
        order: Default::default(),
    };
    Record::encode(&Fields {
        operation: operation(number),
        version: VersionId(id(number)),
        kind: Kind::Data,
        class: 0,
        incarnation: BUCKET,
        lineage: None,
        modified_ms: 1_800_000_000_000 + number,
        size: OBJECT_BYTES as u64,
        etag: Etag { md5: id(!number).to_le_bytes(), parts: 0 },
        form: PayloadForm::Inline,
        payloads: vec![layout],
        checksums: [&[3, 0][..], &mixed(number << 20).to_le_bytes()].concat().into(),
        metadata: Bytes::from_static(b"content-type: application/octet-stream"),
        extension: RecordExtension::default(),
    })
}
