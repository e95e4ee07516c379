//! A model configuration: drives, client roles, faults and deliberate bugs.

use basalt_engine::record::{Etag, Fields, Kind, Layout, PayloadForm, Record};
use basalt_engine::request::{Member, SetMap, SmallShard};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{
    DriveId, DriveIndex, Epoch, Incarnation, Key, Keyspace, OperationId, PayloadId, SET_DRIVES_MAX,
    Slot, VersionId,
};
use basalt_net::loss;
use basalt_net::quorum::Quorums;
use basalt_net::reader::Head;
use basalt_net::update::WriteIntent;
use bytes::Bytes;

use super::drive::{ADMITTED, JOINED};

/// The most drives and clients in a configuration.
pub(crate) const DRIVES_MAX: usize = 6;
pub(crate) const CLIENTS_MAX: usize = 4;

pub(crate) type WriteCondition = fn(Option<&Head>) -> WriteIntent;

/// One configuration.
#[derive(Clone)]
pub(crate) struct Rules {
    pub(crate) name: String,
    pub(crate) drives: usize,
    pub(crate) clients: Vec<Plan>,
    /// The operation that is already decided in slot 1 at the start.
    pub(crate) before: Option<u8>,
    /// The record of each operation, indexed by its number.
    pub(crate) records: Vec<Record>,
    /// The most classic ballots that all clients together may start.
    pub(crate) ballots: u8,
    /// The seed for the proposer ids. Without it, they ascend with the client index.
    pub(crate) order: Option<u64>,
    pub(crate) restarts: u8,
    pub(crate) damages: u8,
    /// The drive that was lost comes back before its replacement votes.
    pub(crate) returns: bool,
    /// The quorums that clients use.
    pub(crate) quorums: Quorums,
    /// The quorums by which the model counts a value as decided. They are correct, except in one
    /// canary.
    pub(crate) deciding: Quorums,
    pub(crate) mistakes: Mistakes,
    /// More states than this fail the exploration.
    pub(crate) states_max: usize,
}

/// What a client does, once.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Plan {
    /// Writes `operation` after the head if the condition `judge` allows it. With `looks` it reads
    /// the key first. Otherwise it uses the initial head.
    Write { operation: u8, judge: WriteCondition, looks: bool },
    /// Reads the head.
    Read,
    /// Loses one of the drives, and brings its replacement into the set.
    Replace,
}

/// The canaries: mistakes that the model has to notice.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Mistakes {
    pub(crate) blank_votes: bool,
    pub(crate) no_fence: bool,
    pub(crate) damage_is_absence: bool,
    pub(crate) retry_without_outcome: bool,
    pub(crate) recovery_without_payload: bool,
    pub(crate) accepted_taken_for_certified: bool,
    pub(crate) uncertified_ignored: bool,
    pub(crate) promises_are_not_flushed: bool,
    pub(crate) compare_skipped: bool,
    pub(crate) silence_is_loss: bool,
    pub(crate) interrupted_write_skipped: bool,
    pub(crate) copies_uncounted: bool,
    pub(crate) interruption_is_failure: bool,
}

impl Rules {
    pub(crate) fn voting(&self, map: &SetMap) -> DriveSet {
        let votes = |member: &Member| member.voting || self.mistakes.blank_votes;
        let members = (0..).map(DriveIndex).zip(&map.drives);
        members.filter(|(_, member)| votes(member)).map(|(drive, _)| drive).collect()
    }

    /// The map of an epoch: the first, and those by which the drive at `lost` is replaced.
    pub(crate) fn map(&self, lost: Option<DriveIndex>, epoch: Epoch) -> SetMap {
        let member = |place: usize| {
            let replaced = lost.is_some_and(|lost| usize::from(lost.0) == place);
            let drive = DriveId(place as u128 + if replaced && epoch > Epoch(1) { 100 } else { 0 });
            Member { drive, voting: !(replaced && (JOINED..ADMITTED).contains(&epoch)) }
        };
        SetMap { epoch, generation: 0, drives: (0..self.drives).map(member).collect() }
    }
}

pub(crate) fn key() -> Key {
    Key::new(Keyspace::Objects, Incarnation(1), b"key")
}

pub(crate) fn operation(record: &Record) -> u8 {
    record.operation().0 as u8
}

/// The copy that travels with a co-staged record.
pub(crate) fn copy_of(operation: u8) -> SmallShard {
    SmallShard::copy(PayloadId(u128::from(operation)), Bytes::copy_from_slice(&[operation]))
}

/// An object without bytes, or a tombstone.
pub(crate) fn bare(operation: u8, kind: Kind) -> Record {
    Record::encode(&fields(operation, kind))
}

/// An object whose whole copies travel with the record, to the first `copies` drives.
pub(crate) fn co_staged(operation: u8, copies: u8) -> Record {
    let mut order = [0; SET_DRIVES_MAX];
    (0..).zip(&mut order).for_each(|(place, at)| *at = place);
    let layout = Layout {
        payload: PayloadId(u128::from(operation)),
        bytes: 1,
        codec: 0,
        data_shards: 1,
        parity_shards: copies - 1,
        unit_bytes: 64,
        original_bytes: 0,
        set: 0,
        part: 0,
        order,
    };
    let form = PayloadForm::Inline;
    Record::encode(&Fields { form, payloads: vec![layout], ..fields(operation, Kind::Data) })
}

fn fields(operation: u8, kind: Kind) -> Fields {
    Fields {
        operation: OperationId(u128::from(operation)),
        version: VersionId(u128::from(operation)),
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

fn live(head: Option<&Head>) -> bool {
    head.is_some_and(|(_, record)| record.kind() == Kind::Data)
}

/// Operation `LOST + n` declares operation `n` lost.
pub(crate) const LOST: u8 = 3;

/// A condition that holds only if the head is the record of `OPERATION`.
fn after<const OPERATION: u8>(head: Option<&Head>) -> WriteIntent {
    let slot = head.map_or(Slot::default(), |(slot, _)| *slot);
    loss::loss_write_intent(OperationId(OPERATION.into()), slot, head)
}

pub(crate) fn after_lost(operation: u8) -> WriteCondition {
    [after::<0>, after::<1>, after::<2>][usize::from(operation)]
}

/// A PUT.
pub(crate) fn always(_: Option<&Head>) -> WriteIntent {
    WriteIntent::Write
}

/// A PUT with If-None-Match: *.
pub(crate) fn if_absent(head: Option<&Head>) -> WriteIntent {
    if live(head) { WriteIntent::Refuse } else { WriteIntent::Write }
}

/// A DELETE.
pub(crate) fn if_live(head: Option<&Head>) -> WriteIntent {
    if live(head) { WriteIntent::Write } else { WriteIntent::Nothing }
}
