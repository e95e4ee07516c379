use super::*;
use crate::units::{PayloadId, SET_DRIVES_MAX};

fn sample() -> Fields {
    let mut order = [0; SET_DRIVES_MAX];
    order[..4].copy_from_slice(&[2, 3, 0, 1]);
    Fields {
        operation: OperationId(7),
        version: VersionId(8),
        kind: Kind::Data,
        class: 1,
        incarnation: Incarnation(9),
        lineage: None,
        modified_ms: 1_700_000_000_000,
        size: 10 << 20,
        etag: Etag { md5: [3; 16], parts: 2 },
        form: PayloadForm::Inline,
        payloads: vec![Layout {
            payload: PayloadId(11),
            bytes: 10 << 20,
            codec: 1,
            data_shards: 2,
            parity_shards: 2,
            unit_bytes: 128 << 10,
            original_bytes: 0,
            set: 0,
            part: 0,
            order,
        }],
        checksums: Bytes::from_static(b"crc"),
        metadata: Bytes::from_static(b"content-type"),
        extension: Default::default(),
    }
}

#[test]
fn a_record_round_trips() {
    let record = Record::encode(&sample());
    let again = Record::decode(record.bytes()).expect("decodes");
    assert_eq!(again.fields(), sample());
}

#[test]
fn a_lineage_round_trips_and_leaves_the_other_fields_unchanged() {
    let origin = Some(Slot { generation: 1, sequence: 7 });
    for bits in 0..16 {
        let has = |bit: u8| bits & bit != 0;
        let lineage = Lineage {
            is_null: has(1),
            keeps_predecessor: has(2),
            origin: origin.filter(|_| has(4)),
            has_external_ids: has(8),
        };
        let plain = Record::encode(&sample());
        let record = plain.with_lineage(Some(lineage));
        let again = Record::decode(record.bytes()).expect("decodes");
        assert_eq!(again.fields(), Fields { lineage: Some(lineage), ..sample() });
        assert_eq!(record.with_lineage(None), plain);
        for length in 0..record.bytes().len() {
            assert!(Record::decode(&record.bytes()[..length]).is_err());
        }
    }
}

#[test]
fn bytes_that_are_no_record_are_refused() {
    let record = Record::encode(&sample());
    for length in 0..record.bytes().len() {
        assert!(Record::decode(&record.bytes()[..length]).is_err());
    }
    for (at, wrong) in [
        (0, 9),
        (1, 0),
        (1, 8),
        (3, 3),
        (76, 2),
        (92, 2),
        (92, 9),
        (92, 17),
        (0, 2),
        (93, 1),
        (94, 1),
        (95, 4),
        (96 + 36, 1),
        (96 + 24, 7),
        (96 + 25, 0),
    ] {
        let mut bytes = record.bytes().to_vec();
        bytes[at] = wrong;
        assert!(Record::decode(&bytes).is_err(), "byte {at} set to {wrong}");
    }
}

#[test]
fn the_original_length_of_a_payload_has_40_bits() {
    for (at, value, length) in [(27, 1, 1 << 32), (39, 128, 1 << 31)] {
        let mut bytes = Record::encode(&sample()).bytes().to_vec();
        bytes[96 + at] = value;
        let record = Record::decode(&bytes).expect("a compressed payload");
        assert_eq!(record.fields().payloads[0].original_bytes, length);
    }
}

#[test]
fn shards_hold_their_share_of_the_payload() {
    let layout = &sample().payloads[0];
    assert_eq!(layout.shard_bytes(), 5 << 20);
    let odd = Layout { bytes: (256 << 10) + 1, ..layout.clone() };
    assert_eq!(odd.shard_bytes(), (128 << 10) + 64);
    assert_eq!(odd.shard_of(0), Some(2));
    assert_eq!(odd.shard_of(7), None);
}

/// Every combination of what an annex may have, the empty one first.
fn extensions() -> impl Iterator<Item = RecordExtension> {
    (0..=u8::MAX).map(|bits| {
        let has = |bit: u8| bits & bit != 0;
        let mode = if has(4) { RetentionMode::Compliance } else { RetentionMode::Governance };
        let retention = has(4 | 8).then_some(Retention { mode, until_ms: 77 });
        RecordExtension {
            transform: Transform::from_stored(bits & 3).expect("one of four"),
            protection: ObjectLockState { retention, is_held: has(16) },
            external_id: ExternalVersionId::new(b"an-id").filter(|_| has(32)),
            wrapped_key: Bytes::from_static(if has(64) { b"key" } else { b"" }),
            pending: if has(128) { PendingFlags::EXPIRY } else { PendingFlags::NOTHING },
        }
    })
}

#[test]
fn an_extension_round_trips_and_moves_no_other_field() {
    let plain = Record::encode(&sample());
    for (number, extension) in extensions().enumerate() {
        let fields = Fields { extension, ..sample() };
        let record = Record::decode(Record::encode(&fields).bytes()).expect("decodes");
        assert_eq!(record.fields(), fields);
        assert_eq!(record.format(), if number == 0 { 1 } else { 2 });
        assert_eq!(record.is_pending(), number >= 128);
        assert!(record.bytes()[HEADER_BYTES..].starts_with(&plain.bytes()[HEADER_BYTES..]));
        assert_eq!(record.with_metadata(Bytes::new()).extension(), fields.extension);
        assert!(!Record::encode(&Fields { kind: Kind::Moved, ..fields }).is_pending());
    }
}

#[test]
fn the_decoder_ignores_no_bit_of_a_record() {
    for extension in extensions() {
        let record = Record::encode(&Fields { extension, ..sample() });
        for bit in 0..record.bytes().len() * 8 {
            let mut bytes = record.bytes().to_vec();
            bytes[bit / 8] ^= 1 << (bit % 8);
            if let Ok(other) = Record::decode(&bytes) {
                assert!(Record::encode(&other.fields()) == other, "bit {bit}");
            }
        }
    }
}

#[test]
fn values_reserved_for_later_releases_are_refused() {
    let extension = RecordExtension { pending: PendingFlags::EVENT, ..RecordExtension::default() };
    let record = Record::encode(&Fields { extension, ..sample() });
    for (at, later, what) in [
        (0, 3, "format version"),
        (92, 33, "lineage"),
        (93, 4, "transform"),
        (94, 8, "reserved bits"),
        (95, 32, "reserved bits"),
    ] {
        let mut bytes = record.bytes().to_vec();
        bytes[at] = later;
        assert_eq!(Record::decode(&bytes), Err(Malformed(what)));
    }
}

#[test]
fn random_etags_have_the_form_of_minios() {
    let etag = |md5: u128| Etag { md5: md5.to_be_bytes(), parts: 0 };
    // From MinIO with and without `--no-compat`.
    assert!(etag(0x9fce_ee39_31f7_446d_9e32_1a39_321e_7611).may_be_random());
    assert!(!etag(0xd581_6f35_916d_1d94_82fb_0f1e_c201_101d).may_be_random());
    assert!([0, u128::MAX].into_iter().all(|bits| Etag::random(bits).may_be_random()));
}
