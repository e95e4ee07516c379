//! The acceptor rule by rule, and its stored form.

use bytes::{Bytes, BytesMut};

use super::*;
use crate::record::{Etag, Fields, PayloadForm};
use crate::units::{Incarnation, OperationId, VersionId};

/// What is done to a state that may not be, and its name.
type Mistake = (&'static str, fn(&mut KeyState));

const ONE: Slot = Slot::first(1);

fn record(operation: u128, kind: Kind) -> Record {
    Record::encode(&Fields {
        operation: OperationId(operation),
        version: VersionId(operation),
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
    })
}

fn data(operation: u128) -> Record {
    record(operation, Kind::Data)
}

fn ballot(round: u32) -> Ballot {
    Ballot { round, proposer: 7 }
}

fn learn(key: &mut KeyState, slot: Slot, record: &Record) {
    assert_eq!(key.learn(slot, record), Ok(true));
}

fn certificate(slot: Slot, operation: u128) -> Certificate {
    Certificate { slot, operation: OperationId(operation) }
}

#[test]
fn only_the_first_record_at_ballot_0_is_accepted() {
    let mut key = KeyState::default();
    assert_eq!(key.accept(ONE, Ballot::FAST, None, &data(1)), Ok(()));
    assert_eq!(key.accept(ONE, Ballot::FAST, None, &data(1)), Ok(()));
    assert_eq!(key.accept(ONE, Ballot::FAST, None, &data(2)), Err(Refusal::Taken));
}

#[test]
fn a_promise_bars_lower_ballots() {
    let mut key = KeyState::default();
    assert_eq!(key.prepare(ONE, ballot(2), None), Ok(None));
    let barred = Err(Refusal::Promised(ballot(2)));
    assert_eq!(key.accept(ONE, Ballot::FAST, None, &data(1)), barred);
    assert_eq!(key.accept(ONE, ballot(1), None, &data(1)), barred);
    assert_eq!(key.prepare(ONE, ballot(2), None), Err(Refusal::Promised(ballot(2))));
    assert_eq!(key.accept(ONE, ballot(2), None, &data(1)), Ok(()));
    assert_eq!(key.prepare(ONE, ballot(3), None), Ok(Some((ballot(2), data(1)))));
}

#[test]
fn a_certified_slot_refuses_and_names_its_record() {
    let mut key = KeyState::default();
    key.accept(ONE, Ballot::FAST, None, &data(1)).expect("accepted");
    assert!(key.certify(certificate(ONE, 1), false));
    let passed = Refusal::Passed(ONE, data(1));
    assert_eq!(key.accept(ONE, ballot(9), None, &data(2)), Err(passed.clone()));
    assert_eq!(key.prepare(ONE, ballot(9), None), Err(passed));
    assert_eq!(key.accept(ONE, ballot(9), None, &data(1)), Ok(()), "the same again is fine");
}

#[test]
fn a_base_certifies_the_previous_slot_only_if_its_operation_matches() {
    let mut key = KeyState::default();
    key.accept(ONE, Ballot::FAST, None, &data(1)).expect("accepted");
    let base = Some(certificate(ONE, 1));
    key.accept(ONE.next(), Ballot::FAST, base, &data(2)).expect("accepted");
    assert_eq!(key.head().map(|(slot, _)| slot), Some(ONE));
    assert_eq!(key.digest(1, |_| true).slots.len(), 2);
    // A base that names another operation than the one held here proves nothing about it.
    let mut other = KeyState::default();
    other.accept(ONE, Ballot::FAST, None, &data(8)).expect("accepted");
    other.accept(ONE.next(), Ballot::FAST, base, &data(2)).expect("accepted");
    assert_eq!(other.head(), None);
}

#[test]
fn learning_replaces_a_losing_record_and_never_moves_the_head_back() {
    let mut key = KeyState::default();
    let base = Some(certificate(ONE, 1));
    key.accept(ONE.next(), Ballot::FAST, base, &data(3)).expect("accepted");
    assert_eq!(key.learn(ONE.next(), &data(4)), Ok(true));
    assert_eq!(key.learn(ONE, &data(1)), Ok(false));
    let decided = Refusal::Passed(ONE.next(), data(4));
    assert_eq!(key.learn(ONE.next(), &data(5)), Err(decided), "a slot is decided for one record");
    assert_eq!(key.head(), Some((ONE.next(), &data(4))));
    assert!(!key.certify(certificate(ONE.next(), 3), true));
    assert!(!key.is_settled());
    assert!(key.certify(certificate(ONE.next(), 4), true));
    assert!(key.is_settled());
}

#[test]
fn listings_skip_a_tombstone_only_if_it_is_certified_and_has_no_successor() {
    let mut key = KeyState::default();
    assert!(!key.may_be_live(false, false));
    key.accept(ONE, Ballot::FAST, None, &record(1, Kind::Tombstone)).expect("accepted");
    assert!(key.may_be_live(false, false), "not certified: what it hides may be live");
    key.certify(certificate(ONE, 1), false);
    assert!(!key.may_be_live(false, false));
    key.accept(ONE.next(), Ballot::FAST, Some(certificate(ONE, 1)), &data(2)).expect("accepted");
    assert!(key.may_be_live(false, false));
}

#[test]
fn a_promise_without_an_accept_leaves_the_key_settled() {
    let mut key = KeyState::default();
    key.prepare(ONE, ballot(1), None).expect("promised");
    assert!(key.is_settled() && !key.may_be_live(false, false));
    key.accept(ONE, ballot(1), None, &data(1)).expect("accepted");
    assert!(!key.is_settled() && key.may_be_live(false, false));
    key.certify(certificate(ONE, 1), true);
    key.prepare(ONE.next(), ballot(1), Some(certificate(ONE, 1))).expect("promised");
    assert!(key.is_settled() && key.may_be_live(false, false));
}

#[test]
fn a_slot_is_refused_unless_its_base_names_its_predecessor() {
    let mut key = KeyState::default();
    let refused = Err(Refusal::BaseUnknown);
    let skipping = Some(certificate(ONE, 1));
    assert_eq!(key.accept(ONE.next(), Ballot::FAST, None, &data(1)), refused);
    assert_eq!(key.accept(ONE.next().next(), Ballot::FAST, skipping, &data(1)), refused);
    learn(&mut key, ONE, &data(1));
    let wrong = Some(certificate(ONE, 2));
    assert_eq!(key.accept(ONE.next(), Ballot::FAST, wrong, &data(3)), refused);
    assert_eq!(key.prepare(ONE.next(), ballot(1), wrong), Err(Refusal::BaseUnknown));
}

#[test]
fn at_most_two_superseded_records_are_kept_until_the_head_is_settled() {
    let mut key = KeyState::default();
    learn(&mut key, ONE, &data(1));
    key.certify(certificate(ONE, 1), true);
    let mut slot = ONE;
    for operation in 2..9 {
        slot = slot.next();
        learn(&mut key, slot, &data(operation));
    }
    let held: Vec<u128> = key.records().map(|record| record.operation().0).collect();
    assert_eq!(held, [1, 7, 8], "the last settled one, the predecessor, the head");
    let lost = key.prepare(
        Slot { sequence: 7, ..ONE },
        ballot(1),
        Some(certificate(Slot { sequence: 6, ..ONE }, 6)),
    );
    assert_eq!(lost, Err(Refusal::Passed(Slot { sequence: 7, ..ONE }, data(7))));
    key.certify(certificate(slot, 8), true);
    assert_eq!(key.records().count(), 1);
    assert!(key.is_settled());
}

#[test]
fn a_lost_record_keeps_the_last_settled_one_until_the_next_write() {
    let mut key = KeyState::default();
    learn(&mut key, ONE, &data(1));
    key.certify(certificate(ONE, 1), true);
    let (two, three) = (ONE.next(), ONE.next().next());
    learn(&mut key, two, &data(2));
    learn(&mut key, three, &record(3, Kind::Lost));
    key.certify(certificate(three, 3), true);
    let held = |key: &KeyState| key.records().map(|r| r.operation().0).collect::<Vec<_>>();
    assert_eq!(held(&key), [1, 3]);
    assert!(key.is_settled() && key.may_be_live(false, false));
    learn(&mut key, three.next(), &data(4));
    assert_eq!(held(&key), [3, 4]);
}

#[test]
fn a_second_record_at_the_same_ballot_is_refused() {
    let mut key = KeyState::default();
    key.accept(ONE, ballot(1), None, &data(1)).expect("accepted");
    assert_eq!(key.accept(ONE, ballot(1), None, &data(2)), Err(Refusal::Taken));
    assert_eq!(key.prepare(ONE, Ballot::FAST, None), Err(Refusal::Promised(ballot(1))));
}

#[test]
fn abandoning_drops_only_records_accepted_below_the_ballot() {
    let mut key = KeyState::default();
    key.accept(ONE, Ballot::FAST, None, &data(1)).expect("accepted");
    assert!(!key.abandon(ONE, ballot(1)), "nothing was promised");
    key.prepare(ONE, ballot(1), None).expect("promised");
    assert!(key.abandon(ONE, ballot(1)));
    assert_eq!(key.records().count(), 0);
    key.accept(ONE, ballot(1), None, &data(2)).expect("accepted");
    assert!(!key.abandon(ONE, ballot(1)));
}

#[test]
fn key_state_round_trips_and_truncated_bytes_never_decode_in_full() {
    let mut key = KeyState::default();
    key.accept(ONE, Ballot::FAST, None, &data(1)).expect("accepted");
    key.certify(certificate(ONE, 1), false);
    let base = Some(certificate(ONE, 1));
    key.prepare(ONE.next(), ballot(3), base).expect("promised");
    key.accept(ONE.next(), ballot(3), base, &data(2)).expect("accepted");
    let mut bytes = BytesMut::new();
    key.encode(&mut bytes);
    assert_eq!(KeyState::decode(&bytes), Ok(key.clone()));
    for length in 1..bytes.len() {
        let cut = KeyState::decode(&bytes[..length]);
        assert!(cut.is_err() || cut.expect("checked").slots.len() < key.slots.len());
    }
}

/// Each harm breaks one rule, in a state with a settled record and one above it that is accepted.
#[test]
fn violated_invariants_are_named_and_invalid_states_do_not_decode() {
    let mut sound = KeyState::default();
    learn(&mut sound, ONE, &data(1));
    sound.certify(certificate(ONE, 1), true);
    let base = Some(certificate(ONE, 1));
    sound.accept(ONE.next(), ballot(3), base, &data(2)).expect("accepted");
    assert_eq!(sound.violated_invariant(&KeyState::default()), None);
    assert_eq!(sound.violated_invariant(&sound), None);

    let of_change: [Mistake; 7] = [
        ("the head moved to an earlier slot", |key| drop(key.slots.remove(0))),
        ("the promised ballot decreased", |key| {
            (key.slots[1].promised, key.slots[1].accepted) = (ballot(2), None);
        }),
        ("the accepted ballot decreased", |key| {
            key.slots[1].accepted = Some((ballot(2), data(2)));
        }),
        ("two records were accepted at one ballot", |key| {
            key.slots[1].accepted = Some((ballot(3), data(9)));
        }),
        ("a slot was decided for two records", |key| {
            key.slots[0].accepted = Some((Ballot::FAST, data(9)));
        }),
        ("a possibly decided record was dropped", |key| key.slots[1].accepted = None),
        ("a slot was dropped without being superseded", |key| key.slots.truncate(1)),
    ];
    let of_state: [Mistake; 6] = [
        ("slots do not ascend", |key| key.slots[1].slot = ONE),
        ("a slot is decided without a record", |key| {
            (key.slots[1].certified, key.slots[1].accepted) = (true, None);
        }),
        ("a record is settled without a certificate", |key| key.slots[1].settled = true),
        ("a ballot was accepted above the promise", |key| key.slots[1].promised = ballot(2)),
        ("a slot is open below the head", |key| {
            let slot = SlotState { slot: Slot { sequence: 0, ..ONE }, ..key.slots[1].clone() };
            key.slots.insert(0, slot);
        }),
        ("more than two records are kept below the head", |key| {
            for sequence in 2..5 {
                let slot = SlotState { slot: Slot { sequence, ..ONE }, ..key.slots[0].clone() };
                key.slots.insert(sequence as usize - 1, slot);
            }
            key.slots.truncate(4);
        }),
    ];
    let changes = of_change.into_iter().map(|change| (change, true));
    for ((rule, harm), is_readable) in changes.chain(of_state.map(|state| (state, false))) {
        let mut harmed = sound.clone();
        harm(&mut harmed);
        assert_eq!(harmed.violated_invariant(&sound), Some(rule));
        let mut bytes = BytesMut::new();
        harmed.encode(&mut bytes);
        assert_eq!(KeyState::decode(&bytes).is_ok(), is_readable, "{rule}");
    }
}
