//! The index on small cases: names, orphans, what a change frees.

use bytes::Bytes;

use super::audit::Audit;
use super::memory::RequiredRows;
use super::*;
use crate::format::{Entry, Extent, Origin};
use crate::record::{Etag, Fields, Kind, Layout, PayloadForm};
use crate::request::Certificate;
use crate::tree::run::Runs;
use crate::units::{Ballot, BlockCount, BlockIndex, OperationId, SET_DRIVES_MAX, Slot, VersionId};
use crate::usage::Usage;

const ONE: Slot = Slot { generation: 0, sequence: 1 };

/// Nobody makes room in it: what was recalled once stays at hand.
fn index() -> Index {
    let journal = Extent { start: BlockIndex(1), length: BlockCount(1) };
    let regions = Regions { journal, segments_start: journal.end(), segment_length: BlockCount(8) };
    let mut index = Index::new(SetIndex(0), 0, regions, Tree::new(1, Runs::default()), u64::MAX);
    let (keys, payloads) = ([key("k")], [7, 8, 9].map(PayloadId));
    assert!(
        index.load_cached_rows(&RequiredRows { keys: &keys, ..RequiredRows::payloads(&payloads) })
    );
    index
}

fn key(name: &str) -> Key {
    Key::new(Keyspace::Objects, Incarnation(1), name.as_bytes())
}

/// A record that puts shards of `payloads` on the drives `position` and 1.
fn record(kind: Kind, operation: u128, payloads: &[u128], position: u8) -> Record {
    let mut order = [0; SET_DRIVES_MAX];
    order[..2].copy_from_slice(&[position, 1]);
    let layout = |&payload: &u128| Layout {
        payload: PayloadId(payload),
        bytes: 10,
        codec: 0,
        data_shards: 1,
        parity_shards: 1,
        unit_bytes: 64,
        original_bytes: 0,
        set: 0,
        part: 0,
        order,
    };
    Record::encode(&Fields {
        form: if payloads.is_empty() { PayloadForm::None } else { PayloadForm::Inline },
        payloads: payloads.iter().map(layout).collect(),
        ..fields(kind, operation)
    })
}

/// Of a record without payload.
fn fields(kind: Kind, operation: u128) -> Fields {
    Fields {
        operation: OperationId(operation),
        version: VersionId(1),
        kind,
        class: 0,
        incarnation: Incarnation(1),
        lineage: None,
        modified_ms: 0,
        size: 0,
        etag: Etag::default(),
        form: PayloadForm::None,
        payloads: Vec::new(),
        checksums: Bytes::new(),
        metadata: Bytes::new(),
        extension: Default::default(),
    }
}

fn hold(index: &mut Index, payload: u128, key: &Key) {
    let origin = Origin { key: key.clone(), operation: OperationId(payload), life: 1 };
    let place = PayloadLocation::Journal { checksum: 0, bytes: Bytes::from_static(b"bytes") };
    index.hold(PayloadId(payload), StoredPayload { origin, place, mutation: 0 });
}

fn learn(index: &mut Index, key: &Key, slot: Slot, record: &Record) -> Vec<u128> {
    assert!(index.load_cached_rows(&RequiredRows::key(key)));
    let updated = index.update(key, |state| state.learn(slot, record));
    index.write_deferred_rows();
    updated.freed.iter().map(|(payload, _)| payload.0).collect()
}

fn settle(index: &mut Index, key: &Key, slot: Slot, operation: u128) -> Vec<u128> {
    let certificate = Certificate { slot, operation: OperationId(operation) };
    let updated = index.update(key, |state| state.certify(certificate, true));
    updated.freed.iter().map(|(payload, _)| payload.0).collect()
}

fn orphans(index: &Index) -> Vec<u128> {
    payloads_in(index, Table::Orphans)
}

fn payloads_in(index: &Index, table: Table) -> Vec<u128> {
    let all = index.tree.memtable().from(&table.subject(&[]));
    all.map(|row| rows::payload_of(row).expect("a payload").0).collect()
}

#[test]
fn a_payload_is_freed_once_the_record_that_supersedes_it_is_settled() {
    let (mut index, key) = (index(), key("k"));
    hold(&mut index, 7, &key);
    assert_eq!(orphans(&index), [7], "staged, and named by nothing yet");
    learn(&mut index, &key, ONE, &record(Kind::Data, 1, &[7], 0));
    assert!(orphans(&index).is_empty());
    assert!(learn(&mut index, &key, ONE.next(), &record(Kind::Tombstone, 2, &[], 0)).is_empty());
    assert_eq!(settle(&mut index, &key, ONE.next(), 2), [7]);
    assert!(index.held(PayloadId(7)).is_none() && orphans(&index).is_empty());
    assert_eq!(index.in_journal_bytes, 0);
}

#[test]
fn the_payload_of_a_losing_record_becomes_an_orphan() {
    let (mut index, key) = (index(), key("k"));
    hold(&mut index, 7, &key);
    let loser = record(Kind::Data, 1, &[7], 0);
    let accepted = index.update(&key, |state| state.accept(ONE, Ballot::FAST, None, &loser));
    assert_eq!(accepted.result, Ok(()));
    assert!(learn(&mut index, &key, ONE, &record(Kind::Data, 2, &[8], 0)).is_empty());
    assert!(settle(&mut index, &key, ONE, 2).is_empty());
    assert_eq!(orphans(&index), [7], "its operation may be decided in the next slot");
}

#[test]
fn a_payload_stays_while_any_record_names_it() {
    let mut index = index();
    let (part, object) = (key("part"), key("object"));
    hold(&mut index, 7, &part);
    learn(&mut index, &part, ONE, &record(Kind::Data, 1, &[7], 0));
    learn(&mut index, &object, ONE, &record(Kind::Data, 2, &[7], 0));
    learn(&mut index, &part, ONE.next(), &record(Kind::Relocated, 3, &[], 0));
    assert!(settle(&mut index, &part, ONE.next(), 3).is_empty());
    assert!(index.is_named(PayloadId(7)) && index.is_relocated(PayloadId(7)));
    learn(&mut index, &object, ONE.next(), &record(Kind::Tombstone, 4, &[], 0));
    assert_eq!(settle(&mut index, &object, ONE.next(), 4), [7]);
}

#[test]
fn an_unreferenced_relocated_payload_is_not_an_orphan() {
    let (mut index, part) = (index(), key("part"));
    hold(&mut index, 7, &part);
    learn(&mut index, &part, ONE, &record(Kind::Data, 1, &[7], 0));
    learn(&mut index, &part, ONE.next(), &record(Kind::Relocated, 3, &[], 0));
    assert!(settle(&mut index, &part, ONE.next(), 3).is_empty());
    assert!(orphans(&index).is_empty());
    assert_eq!(payloads_in(&index, Table::Relocated), [7]);
}

#[test]
fn a_payload_staged_before_its_part_is_relocated_is_not_an_orphan() {
    let (mut index, part) = (index(), key("part"));
    hold(&mut index, 7, &part);
    // The drive has missed the record in between.
    learn(&mut index, &part, ONE.next(), &record(Kind::Relocated, 3, &[], 0));
    assert!(index.is_relocated(PayloadId(7)));
    index.note_relocated(PayloadId(7));
    assert!(orphans(&index).is_empty());
    assert_eq!(payloads_in(&index, Table::Relocated), [7]);
}

#[test]
fn a_healed_part_stays_linked_to_its_manifest_after_a_metadata_update() {
    let with_manifest = |operation| {
        let fields = record(Kind::Data, operation, &[9], 0).fields();
        Record::encode(&Fields { form: PayloadForm::Manifest, version: VersionId(7), ..fields })
    };
    let (mut index, key) = (index(), key("k"));
    assert_eq!(with_manifest(20).healing_operation(), OperationId(7));
    learn(&mut index, &key, ONE.next(), &with_manifest(21));
    // The second payload is that of a PUT in progress.
    [7, 8].into_iter().for_each(|payload| hold(&mut index, payload, &key));
    assert_eq!([7, 8].map(|payload| index.is_relocated(PayloadId(payload))), [true, false]);
}

#[test]
fn has_shards_considers_only_the_shards_assigned_to_this_drive() {
    let (mut index, key) = (index(), key("k"));
    learn(&mut index, &key, ONE, &record(Kind::Data, 1, &[7], 5));
    assert!(index.digest(&key).0.slots[0].has_shards, "none is asked of this drive");
    assert!(index.payload(PayloadId(7)).is_empty());
    learn(&mut index, &key, ONE.next(), &record(Kind::Data, 2, &[8], 0));
    assert!(!index.digest(&key).0.slots[0].has_shards);
    hold(&mut index, 8, &key);
    assert!(index.digest(&key).0.slots[0].has_shards);
}

#[test]
fn replaying_a_key_state_does_not_free_payloads() {
    let (mut index, key) = (index(), key("k"));
    hold(&mut index, 7, &key);
    learn(&mut index, &key, ONE, &record(Kind::Data, 1, &[7], 0));
    let mut other = self::index();
    learn(&mut other, &key, ONE.next(), &record(Kind::Tombstone, 2, &[], 0));
    settle(&mut other, &key, ONE.next(), 2);
    let mut state = bytes::BytesMut::new();
    other.key(&key).expect("it was learned").encode(&mut state);
    assert!(index.apply(Entry::KeySet { key: key.clone(), state: state.freeze() }));
    assert!(index.held(PayloadId(7)).is_some());
    assert!(index.apply(Entry::Freed { payload: PayloadId(7) }));
    assert!(index.held(PayloadId(7)).is_none() && orphans(&index).is_empty());
    let garbage = Bytes::from_static(b"garbage");
    assert!(!index.apply(Entry::KeySet { key, state: garbage }));
}

fn with_lineage(record: &Record, keeps_predecessor: bool) -> Record {
    let lineage = crate::record::Lineage { keeps_predecessor, ..Default::default() };
    record.with_lineage(Some(lineage))
}

#[test]
fn a_noncurrent_version_is_not_freed_while_its_version_key_is_unknown() {
    let (first, key) = (record(Kind::Data, 1, &[7], 0), key("k"));
    let (second, third) = (record(Kind::Data, 2, &[8], 0), record(Kind::Data, 3, &[9], 0));
    let two = ONE.next();
    for keeps in [true, false] {
        let mut index = index();
        hold(&mut index, 7, &key);
        learn(&mut index, &key, ONE, &first);
        learn(&mut index, &key, two, &with_lineage(&second, keeps));
        let freed = settle(&mut index, &key, two, 2);
        assert_eq!(
            (freed, orphans(&index)),
            if keeps { (vec![], vec![7]) } else { (vec![7], vec![]) }
        );
    }
    // Whether slot 2 kept slot 1 is not known where only slot 3 is.
    let mut index = index();
    hold(&mut index, 7, &key);
    learn(&mut index, &key, ONE, &first);
    learn(&mut index, &key, two.next(), &with_lineage(&third, false));
    assert!(settle(&mut index, &key, two.next(), 3).is_empty());
    assert_eq!(orphans(&index), [7]);
    // Once the archive is known it is no orphan, and goes with the archive.
    let archive = Key::new(Keyspace::Versions, Incarnation(1), b"k\0archive!");
    let archived = Slot { generation: 1, sequence: 1 };
    learn(&mut index, &archive, archived, &first);
    assert!(orphans(&index).is_empty() && index.is_named(PayloadId(7)));
    let end = with_lineage(&record(Kind::Tombstone, 4, &[], 0), false);
    learn(&mut index, &archive, archived.next(), &end);
    assert_eq!(settle(&mut index, &archive, archived.next(), 4), [7]);
}

#[test]
fn a_version_stays_if_its_successor_kept_it_and_was_superseded_before_settling() {
    let (mut index, key) = (index(), key("k"));
    let (two, three) = (ONE.next(), ONE.next().next());
    hold(&mut index, 7, &key);
    hold(&mut index, 8, &key);
    learn(&mut index, &key, ONE, &record(Kind::Data, 1, &[7], 0));
    settle(&mut index, &key, ONE, 1);
    learn(&mut index, &key, two, &with_lineage(&record(Kind::Data, 2, &[8], 0), true));
    learn(&mut index, &key, three, &with_lineage(&record(Kind::Data, 3, &[9], 0), false));
    assert_eq!(settle(&mut index, &key, three, 3), [8], "slot 3 keeps slot 2 no longer");
    assert_eq!(orphans(&index), [7], "slot 2 kept slot 1");
}

#[test]
#[should_panic(expected = "a record names it")]
fn freeing_a_referenced_payload_panics() {
    let (mut index, key) = (index(), key("k"));
    hold(&mut index, 7, &key);
    learn(&mut index, &key, ONE, &record(Kind::Data, 1, &[7], 0));
    index.free(PayloadId(7));
}

#[test]
#[should_panic(expected = "the head moved to an earlier slot")]
fn moving_the_state_of_a_key_backwards_panics() {
    let (mut index, key) = (index(), key("k"));
    learn(&mut index, &key, ONE, &record(Kind::Data, 1, &[], 0));
    index.update(&key, |state| *state = KeyState::default());
}

#[test]
#[should_panic(expected = "packed as something else")]
fn repacking_a_payload_with_other_content_panics() {
    let (mut index, key) = (index(), key("k"));
    hold(&mut index, 7, &key);
    let at = BlockIndex(9);
    let stored =
        StoredLocation::Packed { checksum: 0, at, offset: 0, bytes: 4, is_mirrored: false };
    index.repack(PayloadId(7), 0, stored);
}

#[test]
fn usage_counts_objects_versions_and_delete_markers_but_not_parts() {
    let mut index = index();
    let usage = |index: &Index| index.counts.usages_after(None).map(|(_, usage)| usage).next();
    let (object, bucket) = (key("k"), Incarnation(1));
    let of_size = |kind, operation| Record::encode(&Fields { size: 10, ..fields(kind, operation) });
    learn(&mut index, &object, ONE, &of_size(Kind::Data, 1));
    assert_eq!(usage(&index), Some(Usage { objects: 1, versions: 1, markers: 0, bytes: 10 }));
    // It is archived, and a delete marker is current.
    let archive = Key::new(Keyspace::Versions, bucket, b"k\0archive!");
    learn(&mut index, &archive, ONE, &of_size(Kind::Data, 1));
    learn(&mut index, &object, ONE.next(), &of_size(Kind::Marker, 2));
    assert_eq!(usage(&index), Some(Usage { objects: 0, versions: 1, markers: 1, bytes: 10 }));
    // The marker is removed, and the first version is current again.
    learn(&mut index, &object, ONE.next().next(), &of_size(Kind::Removed, 3));
    assert_eq!(usage(&index), Some(Usage { objects: 1, versions: 1, markers: 0, bytes: 10 }));
    let part = Key::new(Keyspace::Parts, bucket, b"k/1");
    learn(&mut index, &part, ONE, &of_size(Kind::Data, 4));
    learn(&mut index, &archive, ONE.next(), &of_size(Kind::Tombstone, 5));
    learn(&mut index, &object, ONE.next().next().next(), &of_size(Kind::Tombstone, 6));
    assert_eq!(usage(&index), None, "a part is no object, and what is empty is not listed");
}

/// The tables in which there are rows.
fn tables(index: &Index) -> Vec<Table> {
    index.tree.memtable().rows().map(|row| Table::ALL[usize::from(row.subject[0])]).collect()
}

#[test]
fn a_key_is_indexed_by_its_pending_work_and_a_purge_removes_all_its_rows() {
    let (mut index, key) = (index(), key("k"));
    let mut pending = fields(Kind::Data, 1);
    pending.extension.pending = crate::record::PendingFlags::EXPIRY;
    learn(&mut index, &key, ONE, &Record::encode(&pending));
    assert_eq!(tables(&index), [Table::Keys, Table::Unsettled, Table::Pending]);
    settle(&mut index, &key, ONE, 1);
    assert_eq!(tables(&index), [Table::Keys, Table::Pending]);
    learn(&mut index, &key, ONE.next(), &record(Kind::Tombstone, 2, &[], 0));
    settle(&mut index, &key, ONE.next(), 2);
    assert_eq!(tables(&index), [Table::Spent]);
    index.purge(&key);
    assert_eq!((index.freeze().memory_bytes(), index.key(&key)), (0, None));
}

#[test]
fn rows_of_an_unsettled_object_are_deferred_until_something_needs_them() {
    let after = |event: fn(&mut Index)| {
        let mut index = index();
        index.update(&key("k"), |state| state.learn(ONE, &record(Kind::Data, 1, &[], 0)));
        assert_eq!(tables(&index), []);
        assert!(index.changed_bytes() > 0, "deferred rows count against the budget");
        event(&mut index);
        assert_eq!(index.deferred.bytes(), 0);
        let rows = index.tree.memtables().flat_map(Memtable::rows);
        rows.map(|row| Table::ALL[usize::from(row.subject[0])]).collect::<Vec<_>>()
    };
    let unsettled = [Table::Keys, Table::Unsettled];
    assert_eq!(after(|index| drop(settle(index, &key("k"), ONE, 1))), [Table::Keys]);
    assert_eq!(after(|index| drop(index.purge(&key("k")))), []);
    assert_eq!(after(|index| drop(index.freeze()))[..2], unsettled);
    let evicted = after(|index| {
        index.memory_limit = 0;
        (0..2).for_each(|_| index.make_room(0));
        assert!(index.keys.get(&key("k")).is_none());
    });
    assert_eq!(evicted, unsettled);
}

fn place(index: &mut Index, payload: u128, offset: u16) {
    let origin = Origin { key: key("k"), operation: OperationId(1), life: 1 };
    let stored = StoredLocation::Packed {
        checksum: 0,
        at: BlockIndex(9),
        offset,
        bytes: 10,
        is_mirrored: false,
    };
    assert!(index.apply(Entry::Placed { payload: PayloadId(payload), origin, stored }));
}

#[test]
fn an_audit_finds_inconsistencies_in_the_index() {
    let finding = |harm: fn(&mut Index)| {
        let mut index = index();
        place(&mut index, 7, 0);
        learn(&mut index, &key("k"), ONE, &record(Kind::Data, 1, &[7], 0));
        harm(&mut index);
        let mut audit = Audit::default();
        index.tree.memtable().rows().for_each(|row| audit.visit(&index, row).expect("a row"));
        audit.end(&index, std::iter::empty()).unwrap_or_default()
    };
    assert_eq!(finding(|index| place(index, 8, 10)), "");
    assert!(finding(|index| place(index, 8, 9)).contains("two allocations overlap"));
    assert!(finding(|index| index.counts = Counts::default()).contains("count of All"));
    assert!(
        finding(|index| drop(index.unname(PayloadId(7), &key("k"), false))).contains("Payloads")
    );
    let unmarked =
        finding(|index| index.tree.set(&Table::Unsettled.subject(key("k").as_bytes()), true, None));
    assert!(unmarked.contains("Unsettled"));
}
