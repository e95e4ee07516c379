//! Checks that a record whose payload is sent with it is never decided unless a drive holds a copy,
//! and that a copy in one slot does not carry over into the next.

use basalt_engine::record::{Etag, Fields, Kind, Layout, PayloadForm, Record};
use basalt_engine::request::{Refusal, Reply, Request, SetMap, SmallShard};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{
    Ballot, DriveIndex, Epoch, Incarnation, Key, Keyspace, OperationId, PayloadId, SET_DRIVES_MAX,
    SetIndex, Slot, VersionId,
};
use basalt_net::exchange::{Exchange, Step};
use basalt_net::lookup::FoundHead;
use basalt_net::proposer::{Proposal, ProposalContext, ProposalError, Value};
use basalt_net::quorum::Quorums;
use basalt_net::redundancy::FailureDomains;
use basalt_net::update::{Outcome, Update, WriteIntent};
use bytes::Bytes;

fn ground(drives: usize) -> ProposalContext {
    let (quorums, epoch) = (Quorums::of(drives), Epoch(1));
    ProposalContext {
        set: SetIndex(0),
        quorums,
        nodes: FailureDomains::one_node(drives),
        parity: 1,
        voting: DriveSet::all(drives),
        epoch,
        generation: 1,
        proposer: 7,
    }
}

fn key() -> Key {
    Key::new(Keyspace::Objects, Incarnation(1), b"key")
}

/// A small object with copies on drives 0 and 1.
fn value(operation: u128) -> Value {
    let mut order = [0; SET_DRIVES_MAX];
    order[1] = 1;
    let layout = Layout {
        payload: PayloadId(operation),
        bytes: 4,
        codec: 0,
        data_shards: 1,
        parity_shards: 1,
        unit_bytes: 64,
        original_bytes: 0,
        set: 0,
        part: 0,
        order,
    };
    let record = Record::encode(&Fields {
        operation: OperationId(operation),
        version: VersionId(operation),
        kind: Kind::Data,
        class: 0,
        incarnation: Incarnation(1),
        lineage: None,
        modified_ms: 0,
        size: 4,
        etag: Etag::default(),
        form: PayloadForm::Inline,
        payloads: vec![layout],
        checksums: Bytes::new(),
        metadata: Bytes::new(),
        extension: Default::default(),
    });
    Value {
        record,
        copy: Some(SmallShard::copy(PayloadId(operation), Bytes::from_static(b"data"))),
    }
}

fn promised() -> Reply {
    Reply::Promised { accepted: None, copy: None }
}

fn proposal(drives: usize, fast: bool) -> Proposal {
    Proposal::new(ground(drives), key(), Slot::first(1), None, Some(value(1)), fast)
}

/// Asserts that all requests of `step` match `wanted`, and returns their drives.
fn sent_to<T: std::fmt::Debug>(step: Step<T>, wanted: fn(&Request) -> bool) -> Vec<u8> {
    let Step::Send(requests) = step else { panic!("{step:?}") };
    assert!(requests.iter().all(|(_, request)| wanted(request)), "{requests:?}");
    requests.into_iter().map(|(drive, _)| drive.0).collect()
}

fn is_accept(request: &Request) -> bool {
    matches!(request, Request::Accept { .. })
}

fn is_copy(request: &Request) -> bool {
    matches!(request, Request::StageSmall { .. })
}

#[test]
fn copies_are_sent_with_the_record_if_every_quorum_includes_one() {
    // Five of six drives must accept, and only four get no copy.
    assert_eq!(sent_to(proposal(6, true).start(), is_accept).len(), 6);
    // Twelve of sixteen drives must accept, and fourteen get no copy.
    assert_eq!(sent_to(proposal(16, true).start(), is_copy), [0, 1]);
}

#[test]
fn copies_are_stored_first_if_a_quorum_could_include_none() {
    let mut proposal = proposal(6, false);
    proposal.start();
    let mut step = Step::Wait;
    for drive in 0..5 {
        step = proposal.on_reply(DriveIndex(drive), promised());
        if matches!(step, Step::Send(_)) {
            break;
        }
    }
    assert_eq!(sent_to(step, is_copy), [0, 1]);
    assert!(!proposal.may_be_accepted());
    assert!(matches!(proposal.on_reply(DriveIndex(0), Reply::Done), Step::Wait));
    let step = proposal.on_reply(DriveIndex(1), Reply::Done);
    assert!(sent_to(step, is_accept).len() >= 4);
}

#[test]
fn nothing_is_proposed_while_the_drives_of_the_copies_are_gone() {
    let mut proposal = proposal(6, false);
    proposal.start();
    for drive in 2..6 {
        let step = proposal.on_reply(DriveIndex(drive), promised());
        assert!(!matches!(step, Step::Send(_)), "{step:?}");
    }
    assert!(matches!(proposal.on_deadline(), Step::Done(Err(ProposalError::Short(_)))));
    assert!(!proposal.may_be_accepted());
}

/// Returns the step after the four drives without a copy have promised.
fn without_the_drives_of_the_copies(proposal: &mut Proposal) -> Step<Result<(), ProposalError>> {
    proposal.start();
    let [.., last] = [2, 3, 4, 5].map(|drive| proposal.on_reply(DriveIndex(drive), promised()));
    last
}

#[test]
fn the_drives_of_the_copies_get_the_full_deadline() {
    let step = without_the_drives_of_the_copies(&mut proposal(6, false));
    assert!(matches!(step, Step::Wait), "{step:?}");
}

#[test]
fn a_proposal_is_retried_if_a_drive_of_its_copies_has_promised_a_higher_ballot() {
    let mut proposal = proposal(6, false);
    without_the_drives_of_the_copies(&mut proposal);
    proposal.on_reply(DriveIndex(0), promised());
    let refusal = Refusal::Promised(Ballot { round: 1, proposer: 8 });
    let step =
        proposal.on_reply(DriveIndex(1), Reply::Refused { refusal, digest: Default::default() });
    assert!(matches!(step, Step::Pause), "{step:?}");
}

/// Any proposer that finds a possibly chosen record proposes it again.
#[test]
fn a_corrupt_copy_is_not_proposed_again() {
    let Value { record, copy } = value(1);
    let right = copy.expect("it is a small object");
    let wrong = SmallShard { bytes: Bytes::from_static(b"dat!"), ..right.clone() };
    let held = |copy: &SmallShard| Reply::Promised {
        accepted: Some((Ballot::FAST, record.clone())),
        copy: Some(copy.clone()),
    };
    let mut proposal = Proposal::new(ground(4), key(), Slot::first(1), None, None, false);
    proposal.start();
    for drive in 0..3 {
        let step = proposal.on_reply(DriveIndex(drive), held(&wrong));
        assert!(matches!(step, Step::Wait | Step::Linger), "{step:?}");
    }
    let Step::Send(requests) = proposal.on_reply(DriveIndex(3), held(&right)) else {
        panic!("there is a copy");
    };
    for (_, request) in requests {
        let Request::Accept { copy, .. } = request else { panic!("{request:?}") };
        assert!(copy.is_none_or(|copy| copy == right));
    }
}

#[test]
fn an_adopted_record_is_also_proposed_to_a_drive_whose_promise_was_late() {
    let mut proposal = Proposal::new(ground(4), key(), Slot::first(1), None, None, false);
    proposal.start();
    for drive in (0..3).map(DriveIndex) {
        let accepted = Some((Ballot::FAST, value(1).record));
        proposal.on_reply(drive, Reply::Promised { accepted, copy: None });
    }
    assert!(matches!(proposal.on_deadline(), Step::CheckPayload(_)));
    assert_eq!(sent_to(proposal.on_payload(true), is_accept), [0, 1, 2, 3]);
}

#[test]
fn a_different_record_with_the_same_operation_id_makes_the_outcome_unknown() {
    let other = Record::encode(&Fields { modified_ms: 5, ..value(1).record.fields() });
    let mut proposal = proposal(4, false);
    proposal.start();
    let held = || Reply::Promised { accepted: Some((Ballot::FAST, other.clone())), copy: None };
    let mut steps = (0..4).map(|drive| proposal.on_reply(DriveIndex(drive), held()));
    let ended = steps.find(|step| !matches!(step, Step::Wait | Step::Linger));
    assert!(matches!(ended, Some(Step::Done(Err(ProposalError::Unknown)))), "{ended:?}");
}

fn update() -> Update<impl Fn(Option<&basalt_net::reader::Head>) -> WriteIntent> {
    let found = FoundHead { head: None, generation: 1, answered: DriveSet::all(4) };
    Update::new(ground(4), key(), value(1), &found, |_| WriteIntent::Write)
}

fn passed(sequence: u32, operation: u128) -> Reply {
    let slot = Slot { generation: 1, sequence };
    let refusal = Refusal::Passed(slot, value(operation).record);
    Reply::Refused { refusal, digest: Default::default() }
}

#[test]
fn a_decided_write_completes_its_copies_on_a_drive_that_promised_a_higher_ballot() {
    let found = FoundHead { head: None, generation: 1, answered: DriveSet::EMPTY };
    let mut update = Update::new(ground(4), key(), value(1), &found, |_| WriteIntent::Write);
    update.start();
    let refusal = Refusal::Promised(Ballot { round: 1, proposer: 8 });
    update.on_reply(DriveIndex(1), Reply::Refused { refusal, digest: Default::default() });
    let accepted = || Reply::Accepted { has_shards: true };
    let others = [0, 2, 3].map(DriveIndex);
    let [.., step] = others.map(|drive| update.on_reply(drive, promised()));
    assert_eq!(sent_to(step, is_accept), [0, 2, 3]);
    let [.., step] = others.map(|drive| update.on_reply(drive, accepted()));
    assert!(sent_to(step, |request| matches!(request, Request::Learn { .. })).contains(&1));
    // The copy on drive 0 is already counted.
    let step = update.on_reply(DriveIndex(1), accepted());
    assert!(matches!(step, Step::Done(Outcome::Written(_))), "{step:?}");
}

#[test]
fn a_write_whose_slot_no_drive_remembers_has_an_unknown_outcome() {
    let mut update = update();
    update.start();
    update.on_reply(DriveIndex(0), Reply::Accepted { has_shards: true });
    for drive in 1..3 {
        update.on_reply(DriveIndex(drive), passed(3, 9));
    }
    let step = update.on_reply(DriveIndex(3), passed(3, 9));
    assert!(matches!(step, Step::Done(Outcome::Ended(ProposalError::Unknown))), "{step:?}");
}

#[test]
fn a_write_waits_for_a_read_quorum_to_learn_the_winner_of_its_slot() {
    let mut update = update();
    update.start();
    assert!(matches!(update.on_reply(DriveIndex(0), passed(3, 9)), Step::Wait));
    let failed = Reply::Failed(basalt_engine::Error::Unavailable { reason: "offline" });
    assert!(matches!(update.on_reply(DriveIndex(2), failed), Step::Wait));
    assert!(matches!(update.on_reply(DriveIndex(1), passed(3, 9)), Step::Linger));
}

#[test]
fn a_write_that_lost_its_slot_tries_a_later_one_unless_it_is_bound_to_that_slot() {
    let mut free = update();
    free.start();
    free.on_reply(DriveIndex(0), Reply::Accepted { has_shards: true });
    assert!(matches!(free.on_reply(DriveIndex(1), passed(1, 9)), Step::Send(_)));
    let mut bound = update().in_next_slot_only();
    bound.start();
    bound.on_reply(DriveIndex(0), Reply::Accepted { has_shards: true });
    let step = bound.on_reply(DriveIndex(1), passed(1, 9));
    assert!(matches!(step, Step::Done(Outcome::Busy)), "{step:?}");
}

/// The write's record is decided, by it or another proposer, when a drive with a copy reports a
/// newer map.
#[test]
fn a_decided_write_reports_a_newer_map_while_it_counts_its_copies() {
    let newer = || Reply::Refused {
        refusal: Refusal::OldEpoch(Box::new(SetMap { epoch: Epoch(2), ..SetMap::default() })),
        digest: Default::default(),
    };
    let mut own = proposal(4, false);
    own.start();
    for drive in (1..4).map(DriveIndex) {
        own.on_reply(drive, Reply::Promised { accepted: None, copy: None });
    }
    for drive in (1..4).map(DriveIndex) {
        own.on_reply(drive, Reply::Accepted { has_shards: true });
    }
    assert!(own.certificate().is_some());
    let step = own.on_reply(DriveIndex(0), newer());
    assert!(matches!(step, Step::Done(Err(ProposalError::OtherMap(_)))), "{step:?}");

    let mut by_another = update();
    by_another.start();
    assert!(matches!(by_another.on_reply(DriveIndex(3), passed(1, 1)), Step::Send(_)));
    let step = by_another.on_reply(DriveIndex(0), newer());
    assert!(matches!(step, Step::Done(Outcome::Ended(ProposalError::OtherMap(_)))), "{step:?}");
}

/// The first step of a write that follows `value(1)` with another record of `version`.
fn first_step_after_version_1(drives: usize, version: u128) -> Step<Outcome> {
    let Value { record, copy } = value(2);
    let record = Record::encode(&Fields { version: VersionId(version), ..record.fields() });
    let head = Some((Slot::first(1), value(1).record));
    let found = FoundHead { head, generation: 1, answered: DriveSet::all(drives) };
    let own = Value { record, copy };
    Update::new(ground(drives), key(), own, &found, |_| WriteIntent::Write).start()
}

#[test]
fn an_update_stores_its_copies_first_unless_every_quorum_has_two() {
    for drives in 3..=6 {
        assert_eq!(sent_to(first_step_after_version_1(drives, 1), is_copy), [0, 1]);
    }
    assert_eq!(sent_to(first_step_after_version_1(2, 1), is_accept), [0, 1]);
}

/// Otherwise an interrupted overwrite could look chosen, although none of its copies has arrived.
#[test]
fn an_overwrite_stores_its_copies_first_unless_every_drive_must_accept_it() {
    for drives in 2..=4 {
        assert_eq!(sent_to(first_step_after_version_1(drives, 2), is_accept).len(), drives);
    }
    for drives in 5..=16 {
        assert_eq!(sent_to(first_step_after_version_1(drives, 2), is_copy), [0, 1]);
    }
}

#[test]
fn an_update_stages_only_its_own_copies_if_another_part_is_on_other_drives() {
    let Value { record, copy } = value(2);
    let mut reused = Layout { payload: PayloadId(3), part: 2, ..record.payload(0) };
    reused.order[..2].copy_from_slice(&[2, 3]);
    let payloads = vec![Layout { part: 1, ..record.payload(0) }, reused];
    let fields = Fields { version: VersionId(1), size: 8, payloads, ..record.fields() };
    let own = Value { record: Record::encode(&fields), copy };
    let head = Some((Slot::first(1), value(1).record));
    let found = FoundHead { head, generation: 1, answered: DriveSet::all(4) };
    let mut update = Update::new(ground(4), key(), own, &found, |_| WriteIntent::Write);
    assert_eq!(sent_to(update.start(), is_copy), [0, 1]);
    update.on_reply(DriveIndex(0), Reply::Done);
    assert_eq!(sent_to(update.on_reply(DriveIndex(1), Reply::Done), is_accept).len(), 4);
}
