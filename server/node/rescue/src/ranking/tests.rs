use basalt_engine::record::PayloadForm;
use basalt_engine::units::{Incarnation, OperationId, VersionId};

use super::{
    Bytes, DriveIndex, Fields, Held, Kind, Order, Record, SetIndex, Slot, forwarding, rank,
};

fn record(kind: Kind, id: u128) -> Record {
    Record::encode(&Fields {
        operation: OperationId(id),
        version: VersionId(id),
        kind,
        class: 0,
        incarnation: Incarnation(1),
        lineage: None,
        modified_ms: 0,
        size: 0,
        etag: Default::default(),
        form: PayloadForm::None,
        payloads: Vec::new(),
        checksums: Bytes::new(),
        metadata: Bytes::new(),
        extension: Default::default(),
    })
}

fn slot(sequence: u32) -> Slot {
    Slot { generation: 1, sequence }
}

/// Set, position, slot, whether it is certified, and the record. Sets have four drives.
type Row<'a> = (u16, u8, u32, bool, &'a Record);

/// The ranked operations, and whether the key may be deleted.
fn ranked(rows: &[Row<'_>], home: Option<u16>) -> (Vec<u128>, bool) {
    let held = rows.iter().map(|&(set, position, sequence, is_certified, record)| Held {
        set: SetIndex(set),
        position: Some(DriveIndex(position)),
        is_current: true,
        write_quorum: 3,
        slot: slot(sequence),
        is_certified,
        record,
    });
    let ranking = rank(held, &Order::ByHome(&|| home.map(SetIndex)));
    (ranking.candidates.iter().map(|it| it.record.operation().0).collect(), ranking.may_be_deleted)
}

#[test]
fn uncertified_write_precedes_the_certified_one() {
    let (old, new) = (record(Kind::Data, 1), record(Kind::Data, 2));
    assert_eq!(ranked(&[(0, 0, 1, true, &old), (0, 1, 2, false, &new)], None), (vec![2, 1], false));
}

#[test]
fn loser_of_a_slot_is_never_served() {
    let (winner, loser) = (record(Kind::Data, 1), record(Kind::Data, 2));
    let rows = [(0, 0, 1, false, &loser), (0, 1, 1, false, &loser), (0, 2, 1, true, &winner)];
    assert_eq!(ranked(&rows, None), (vec![1], false));
}

#[test]
fn tombstone_hides_the_object_only_if_it_is_decided() {
    let (data, end) = (record(Kind::Data, 1), record(Kind::Tombstone, 2));
    let on = |position, is_certified| (0, position, 2, is_certified, &end);
    let object = (0, 3, 1, true, &data);
    assert_eq!(ranked(&[object, on(0, true)], None), (vec![2], false));
    assert_eq!(ranked(&[object, on(0, false), on(1, false), on(2, false)], None), (vec![2], false));
    assert_eq!(ranked(&[object, on(0, false), on(1, false)], None), (vec![1], true));
    // Three copies of one drive are one vote.
    assert_eq!(ranked(&[object, on(0, false), on(0, false), on(0, false)], None), (vec![1], true));
}

#[test]
fn deleted_object_is_no_substitute_for_a_later_one() {
    let (old, end, new) =
        (record(Kind::Data, 1), record(Kind::Tombstone, 2), record(Kind::Data, 3));
    let rows = [(0, 0, 1, true, &old), (0, 1, 2, true, &end), (0, 2, 3, true, &new)];
    assert_eq!(ranked(&rows, None), (vec![3], false));
}

#[test]
fn tombstone_counts_only_in_the_set_that_has_the_key() {
    let (data, end) = (record(Kind::Data, 1), record(Kind::Tombstone, 2));
    let rows = [(0, 0, 3, true, &end), (1, 0, 1, true, &data)];
    assert_eq!(ranked(&rows, Some(1)), (vec![1], false));
    assert_eq!(ranked(&rows, Some(0)), (vec![2], false));
    assert_eq!(ranked(&rows, None), (vec![1], true));
}

#[test]
fn forwarding_record_serves_its_object_unless_the_new_set_has_a_later_one() {
    let (moved, later) = (record(Kind::Data, 1), record(Kind::Data, 2));
    let forwarded = forwarding::seal(&(slot(1), moved), SetIndex(1), OperationId(9));
    let source = (0, 0, 2, true, &forwarded);
    assert_eq!(ranked(&[source], Some(1)), (vec![1], false));
    for home in [Some(0), Some(1), None] {
        assert_eq!(ranked(&[source, (1, 0, 2, true, &later)], home), (vec![2, 1], false));
    }
}
