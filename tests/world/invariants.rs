//! Protocol invariants, checked at every drive reply: at most one record is decided per slot and
//! per operation (I1, I2), slots are decided in order (I3), no drive retracts a reply (I4), no
//! ballot mixes epochs (I10), only decided records are acknowledged (I5), no acknowledged record is
//! declared lost (I7), and purged records never reappear (I12).
//!
//! Acceptances are counted whether or not the node learns of them. Replies can be reordered, so
//! each is compared with the replies that the drive sent before the request arrived.

use std::collections::{BTreeMap, BTreeSet};

use basalt_engine::generation::{is_end, steady};
use basalt_engine::record::{Kind, Record};
use basalt_engine::request::{Certificate, Digest, Refusal, Reply, Request, SlotDigest};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{
    Ballot, DriveId, DriveIndex, Epoch, Key, Keyspace, OperationId, SetIndex, Slot, VersionId,
};
use basalt_net::quorum::Quorums;

use super::mailbox::SimHost;

/// A slot of a key in a set.
type Place = (SetIndex, Key, Slot);

#[derive(Default)]
pub struct InvariantChecker {
    /// The drives that accepted each proposal, by the epoch in which they accepted or reported it.
    votes: BTreeMap<Place, BTreeMap<(Ballot, OperationId, Epoch), Votes>>,
    decided: BTreeMap<Place, OperationId>,
    /// Where each operation was decided.
    places: BTreeMap<OperationId, Place>,
    /// The epoch in which each classic ballot (one with a prepare phase) was accepted.
    epochs: BTreeMap<(Place, Ballot), Epoch>,
    operations: BTreeMap<VersionId, BTreeSet<OperationId>>,
    said: BTreeMap<(DriveId, Key), Said>,
    /// Up to which slot drives were asked to purge a key, and under which map.
    purged: BTreeMap<(SetIndex, Key), (Slot, Epoch)>,
    /// The latest steady generation (odd: not in transition) that is durable on each drive.
    generations: BTreeMap<DriveId, u32>,
    /// The last epoch in which each drive was seen with unreadable pages, until it is seen without them in a later one.
    damaged_in: BTreeMap<DriveId, Epoch>,
    /// Versions that are decided to be lost. None of them was acknowledged.
    pub lost: BTreeSet<VersionId>,
    acknowledged: BTreeSet<VersionId>,
    /// The keys of `places`, in the order of their decisions.
    decisions: Vec<OperationId>,
    /// The operations that were acknowledged as replaced in another's commit.
    replaced: BTreeSet<OperationId>,
    pub answers: u64,
    /// The keys for which each set was asked to accept a forwarding record.
    forwarded: BTreeSet<(SetIndex, Key)>,
}

/// The drives that accepted a proposal, and those among them that were voting members at the time.
#[derive(Clone, Copy, Default)]
struct Votes {
    all: DriveSet,
    voting: DriveSet,
}

/// The state that a drive has reported for a key.
#[derive(Clone, Default)]
struct Said {
    head: Option<Slot>,
    promised: BTreeMap<Slot, (Ballot, Option<Ballot>)>,
}

/// The state of the replying drive.
#[derive(Clone, Copy)]
pub struct Speaker {
    pub set: SetIndex,
    pub position: DriveIndex,
    pub drive: DriveId,
    pub epoch: Epoch,
    pub generation: u32,
    pub voting: bool,
    pub has_unreadable_pages: bool,
    /// The number of drives in the set.
    pub drives: usize,
}

impl Speaker {
    /// The drive that is at this position now, if it is open.
    pub fn of(host: &SimHost, set: SetIndex, position: DriveIndex) -> Option<Self> {
        let drive = host.drive()?;
        let (map, id) = (drive.map(), drive.id());
        let member = map.drives[usize::from(position.0)];
        let voting = member.voting && member.drive == id;
        let drives = map.drive_count();
        Some(Self {
            set,
            position,
            drive: id,
            epoch: map.epoch,
            generation: map.generation,
            voting,
            has_unreadable_pages: drive.unreadable_pages() > 0,
            drives,
        })
    }
}

/// A request that has reached a drive, and the state that the drive had reported before.
pub struct Asked {
    drive: DriveId,
    generation: u32,
    key: Key,
    what: What,
    said: Said,
}

enum What {
    Promise(Slot, Ballot),
    Vote(Slot, Ballot, Epoch, OperationId),
    Other,
}

impl InvariantChecker {
    /// Records a request's arrival at a drive. Returns `None` unless it concerns the slots of one
    /// key.
    pub fn asks(&mut self, speaker: Speaker, request: &Request) -> Option<Asked> {
        let (set, drive) = (speaker.set, speaker.drive);
        self.note_return(set, request);
        self.note_purge(speaker, request);
        self.note_rebuild(speaker);
        let (key, what) = match request {
            Request::Digest { key, .. } | Request::DigestWithShard { key, .. } => {
                (key, What::Other)
            }
            Request::Prepare { key, slot, ballot, base, .. } => {
                self.note_certificate(set, key, *base);
                (key, What::Promise(*slot, *ballot))
            }
            Request::Accept { key, slot, ballot, base, epoch, record, .. } => {
                self.note_certificate(set, key, *base);
                self.note_record(record);
                (key, What::Vote(*slot, *ballot, *epoch, record.operation()))
            }
            Request::Learn { key, slot, record, .. } => {
                self.note_record(record);
                self.decide((set, key.clone(), *slot), record.operation());
                (key, What::Other)
            }
            Request::Certify { key, certificate, .. } => {
                self.note_certificate(set, key, Some(*certificate));
                (key, What::Other)
            }
            Request::Trim { key, certificate } => {
                self.note_certificate(set, key, Some(*certificate));
                (key, What::Other)
            }
            Request::Abandon { key, .. } => (key, What::Other),
            _ => return None,
        };
        let said = self.said.get(&(drive, key.clone())).cloned().unwrap_or_default();
        let said = self.without_purged(set, key, said);
        Some(Asked { drive, generation: speaker.generation, key: key.clone(), what, said })
    }

    /// Forgets a drive's earlier replies once it has rebuilt its index. It may have lost promises
    /// then, which is allowed only if it has installed a newer map since the damage.
    fn note_rebuild(&mut self, speaker: Speaker) {
        let Speaker { drive, epoch, .. } = speaker;
        if speaker.has_unreadable_pages {
            self.damaged_in.insert(drive, epoch);
        } else if self.damaged_in.get(&drive).is_some_and(|damaged| *damaged < epoch) {
            self.damaged_in.remove(&drive);
            self.excuse(drive);
        }
    }

    /// Forgets a key's history on a set to which the key moves back. If the key was purged there,
    /// it may return with a head that another set decided, and reuse the slots of its forwarding
    /// record and tombstone.
    fn note_return(&mut self, set: SetIndex, request: &Request) {
        match request {
            Request::Accept { key, record, .. } if record.kind() == Kind::Moved => {
                self.forwarded.insert((set, key.clone()));
            }
            Request::Learn { epoch, key, .. } if self.forwarded.contains(&(set, key.clone())) => {
                let here = (set, key.clone());
                let is_purged = self.purged.get(&here).is_some_and(|(_, since)| epoch > since);
                let has_left_again = self.forwarded.iter().any(|(other, moved)| {
                    *other != set
                        && moved.bucket() == key.bucket()
                        && object_name(moved) == object_name(key)
                });
                if is_purged && has_left_again {
                    let is_other = |place: &Place| (place.0, &place.1) != (set, key);
                    self.votes.retain(|place, _| is_other(place));
                    self.decided.retain(|place, _| is_other(place));
                    self.epochs.retain(|(place, _), _| is_other(place));
                    self.said.retain(|(_, about), _| about != key);
                    self.purged.remove(&here);
                    self.forwarded.remove(&here);
                }
            }
            _ => {}
        }
    }

    /// Records purges, and checks that no purged record reappears (I12).
    fn note_purge(&mut self, speaker: Speaker, request: &Request) {
        let generation = steady(speaker.generation);
        if speaker.voting {
            self.generations.entry(speaker.drive).or_insert(generation);
        } else if self.generations.insert(speaker.drive, generation) < Some(generation) {
            // The drive missed a purge, and has rejoined without its keys.
            self.excuse(speaker.drive);
        }
        match request {
            Request::Purge { epoch, keys } => {
                for (key, slot) in keys {
                    let known = self.purged.entry((speaker.set, key.clone())).or_default();
                    *known = (*slot, *epoch).max(*known);
                }
            }
            Request::Accept { epoch, key, slot, record, .. }
            | Request::Learn { epoch, key, slot, record, .. }
                if !is_end(record) =>
            {
                let purged = self.purged.get(&(speaker.set, key.clone()));
                let returns = purged.is_some_and(|(up_to, since)| slot < up_to && epoch >= since);
                assert!(
                    !returns,
                    "I12: {record:?} comes back to {slot:?} of {key:?}, purged {purged:?}"
                );
            }
            _ => {}
        }
    }

    fn without_purged(&self, set: SetIndex, key: &Key, mut said: Said) -> Said {
        if let Some((purged, _)) = self.purged.get(&(set, key.clone())) {
            said.head = said.head.filter(|head| head > purged);
            said.promised.retain(|slot, _| slot > purged);
        }
        said
    }

    /// Records that the drive has confirmed a map. Until then, a crash can revert it to its
    /// previous map.
    pub fn installed(&mut self, drive: DriveId, generation: u32) {
        let known = self.generations.entry(drive).or_default();
        *known = steady(generation).max(*known);
    }

    /// Checks a drive's reply against the invariants.
    pub fn answered(&mut self, speaker: Speaker, asked: &Asked, reply: &Reply) {
        if speaker.drive != asked.drive {
            // The drive was replaced meanwhile, so the reply only says that nothing was done.
            return;
        }
        self.answers += 1;
        let digest = match reply {
            Reply::Digest(digest) => Some(digest),
            Reply::Refused { digest, .. } => Some(&**digest),
            _ => None,
        };
        let said = match (reply, digest) {
            // The drive has rejoined without its keys while the request was waiting.
            (
                Reply::Digest(_) | Reply::Refused { refusal: Refusal::OldEpoch(_), .. },
                Some(digest),
            ) if !speaker.voting && steady(digest.generation) > steady(asked.generation) => {
                Said::default()
            }
            _ => self.without_purged(speaker.set, &asked.key, asked.said.clone()),
        };
        match (reply, &asked.what) {
            _ if let Some(digest) = digest => {
                self.note_digest(speaker, &asked.key, &said, digest);
            }
            (Reply::Promised { .. }, What::Promise(slot, ballot)) => {
                let now = (*ballot, None);
                self.note_ballots(speaker.drive, &asked.key, &said, *slot, now);
            }
            (Reply::Accepted { .. }, What::Vote(slot, ballot, epoch, operation)) => {
                let place = (speaker.set, asked.key.clone(), *slot);
                if !ballot.is_fast() {
                    let first = *self.epochs.entry((place.clone(), *ballot)).or_insert(*epoch);
                    assert_eq!(first, *epoch, "I10: {ballot:?} of {place:?} mixes epochs");
                }
                self.note_vote(speaker, place, (*ballot, *operation, *epoch));
            }
            _ => {}
        }
    }

    /// Records that the drive was rolled back to an earlier state, including its map.
    pub fn roll_back(&mut self, drive: DriveId) {
        self.generations.remove(&drive);
        self.excuse(drive);
    }

    /// Stops comparing the drive's replies with its earlier ones.
    fn excuse(&mut self, drive: DriveId) {
        self.said.retain(|(said_by, _), _| *said_by != drive);
    }

    /// Checks that an acknowledged `version` is decided and not lost.
    pub fn acknowledged(&mut self, version: VersionId) {
        let operations = self.operations.get(&version).expect("what is acknowledged was proposed");
        let decided = operations.iter().any(|operation| self.places.contains_key(operation));
        assert!(decided, "I5: version {version} is acknowledged and not decided");
        assert!(!self.lost.contains(&version), "I7: version {version} is acknowledged and lost");
        self.acknowledged.insert(version);
    }

    pub fn decision_count(&self) -> usize {
        self.decisions.len()
    }

    /// Checks that a PUT which is acknowledged as replaced has no decided record. Returns the versions
    /// of its key that were first decided after the first `before` decisions, and are not lost.
    pub fn replaced(
        &mut self,
        version: VersionId,
        is_key: impl Fn(&Key) -> bool,
        before: usize,
    ) -> Vec<VersionId> {
        let own = self.operations.get(&version).into_iter().flatten().copied();
        for operation in own.chain([OperationId(version.0)]) {
            assert!(!self.places.contains_key(&operation), "I5: {version} is replaced and decided");
            self.replaced.insert(operation);
        }
        let (earlier, later) = self.decisions.split_at(before);
        let is_new = |all: &BTreeSet<OperationId>| !earlier.iter().any(|it| all.contains(it));
        let version_of =
            |operation| self.operations.iter().find(|(_, all)| all.contains(operation));
        let later = later.iter().filter(|operation| is_key(&self.places[*operation].1));
        let new =
            later.filter_map(version_of).filter(|(it, all)| is_new(all) && !self.lost.contains(it));
        new.map(|(version, _)| *version).collect()
    }

    /// Whether a later record of its key has replaced the version, and no version key preserves it.
    pub fn is_overwritten(&self, version: VersionId) -> bool {
        let operations = &self.operations[&version];
        let mut own = self.decided.iter().filter(|(_, decided)| operations.contains(decided));
        let is_followed = |(set, key, slot): &Place, by: &dyn Fn(&OperationId) -> bool| {
            let later = self.decided.range((*set, key.clone(), *slot)..);
            let mut later = later.take_while(|((at, of, _), _)| (at, of) == (set, key));
            later.any(|(_, decided)| !operations.contains(decided) && by(decided))
        };
        // A forwarding record belongs to no version, and replaces none.
        let is_version = |it: &OperationId| self.operations.values().any(|all| all.contains(it));
        own.clone().any(|(place, _)| is_followed(place, &is_version))
            && own.all(|(place, _)| archived(place).is_none() && is_followed(place, &|_| true))
    }

    /// Checks a drive's digest of a key against the state that it reported before (`said`).
    fn note_digest(&mut self, speaker: Speaker, key: &Key, said: &Said, digest: &Digest) {
        let drive = speaker.drive;
        for slot in &digest.slots {
            let Some((ballot, record)) = &slot.accepted else { continue };
            let place = (speaker.set, key.clone(), slot.slot);
            if slot.certified {
                self.decide(place, record.operation());
                if record.kind() == Kind::Lost {
                    let version = record.version();
                    let promised = self.acknowledged.contains(&version);
                    assert!(!promised, "I7: version {version} was acknowledged and is lost");
                    self.lost.insert(version);
                }
            } else {
                self.note_vote(speaker, place, (*ballot, record.operation(), speaker.epoch));
            }
        }
        let head = digest.slots.iter().filter(|slot| slot.certified).map(|slot| slot.slot).max();
        // A crash may lose a certificate, but not the record that it certifies.
        let newest = digest.slots.iter().filter(|slot| slot.accepted.is_some()).map(|s| s.slot);
        let newest = newest.max();
        assert!(
            newest >= said.head,
            "I4: drive {drive} took back the head of {key:?}: {newest:?} after {:?}",
            said.head
        );
        for slot in said.promised.keys().filter(|slot| head.is_none_or(|head| head < **slot)) {
            let now = digest.slots.iter().find(|now| now.slot == *slot);
            let now = now.map_or((Ballot::FAST, None), ballots);
            judge_ballots(drive, key, said, *slot, now);
        }
        let merged = self.said.entry((drive, key.clone())).or_default();
        merged.head = merged.head.max(head);
        for slot in &digest.slots {
            merged.note(slot.slot, ballots(slot));
        }
        merged.forget_below_head();
    }

    fn note_ballots(
        &mut self,
        drive: DriveId,
        key: &Key,
        said: &Said,
        slot: Slot,
        (promised, accepted): (Ballot, Option<Ballot>),
    ) {
        if let Some((before, _)) = said.promised.get(&slot) {
            assert!(
                promised >= *before,
                "I4: drive {drive} promised {promised:?} after {before:?}"
            );
        }
        let merged = self.said.entry((drive, key.clone())).or_default();
        merged.note(slot, (promised, accepted));
        merged.forget_below_head();
    }

    fn note_vote(
        &mut self,
        speaker: Speaker,
        place: Place,
        (ballot, operation, epoch): (Ballot, OperationId, Epoch),
    ) {
        let quorums = Quorums::of(speaker.drives);
        let votes = self.votes.entry(place.clone()).or_default();
        let votes = votes.entry((ballot, operation, epoch)).or_default();
        votes.all.insert(speaker.position);
        if speaker.voting {
            votes.voting.insert(speaker.position);
        }
        let (count, needed) = match ballot.is_fast() {
            true => (votes.voting.len(), quorums.fast),
            false => (votes.all.len(), quorums.accept),
        };
        if count >= needed {
            self.decide(place, operation);
        }
    }

    fn note_certificate(&mut self, set: SetIndex, key: &Key, certificate: Option<Certificate>) {
        if let Some(Certificate { slot, operation }) = certificate {
            self.decide((set, key.clone(), slot), operation);
        }
    }

    fn note_record(&mut self, record: &Record) {
        // A forwarding record is not a version, although it carries a version id.
        if record.kind() != Kind::Moved {
            self.operations.entry(record.version()).or_default().insert(record.operation());
        }
    }

    fn decide(&mut self, place: Place, operation: OperationId) {
        let known = *self.decided.entry(place.clone()).or_insert(operation);
        assert_eq!(known, operation, "I1, I3: two records decided in {place:?}");
        if let Some(original) = archived(&place) {
            // A version key must repeat the record decided in the original slot, which may not be
            // known yet.
            let known = self.decided.get(&original).copied().unwrap_or(operation);
            assert_eq!(known, operation, "I1: {place:?} archives another record");
            return;
        }
        assert!(
            !self.replaced.contains(&operation),
            "I5: {operation} is replaced, and decided later"
        );
        if !self.places.contains_key(&operation) {
            self.decisions.push(operation);
        }
        let known = self.places.entry(operation).or_insert_with(|| place.clone());
        // The set is not compared: a key that moves to another set keeps its head in the same slot.
        let (_, key, slot) = &place;
        assert_eq!((&known.1, &known.2), (key, slot), "I2: operation {operation} is decided twice");
    }
}

impl Said {
    fn note(&mut self, slot: Slot, (promised, accepted): (Ballot, Option<Ballot>)) {
        let known = self.promised.entry(slot).or_insert((Ballot::FAST, None));
        *known = (known.0.max(promised), known.1.max(accepted));
    }

    fn forget_below_head(&mut self) {
        if let Some(head) = self.head {
            self.promised.retain(|slot, _| *slot > head);
        }
    }
}

/// The slot of the object's key that this slot of a version key repeats. `None` for any other slot.
fn archived((set, key, slot): &Place) -> Option<Place> {
    if key.space() != Keyspace::Versions || slot.sequence != 1 {
        return None;
    }
    let end = key.name().iter().position(|byte| *byte == 0).expect("an archive's name");
    let object = Key::new(Keyspace::Objects, key.bucket(), &key.name()[..end]);
    let generation = match key.name()[end + 1..].first_chunk().expect("an archive's name") {
        [0, 0, 0, 0] => 1,
        inverted => !u32::from_be_bytes(*inverted),
    };
    Some((*set, object, Slot { generation, sequence: slot.generation }))
}

fn judge_ballots(
    drive: DriveId,
    key: &Key,
    said: &Said,
    slot: Slot,
    (now_promised, now_accepted): (Ballot, Option<Ballot>),
) {
    let (promised, accepted) = said.promised[&slot];
    assert!(
        now_promised >= promised,
        "I4: drive {drive} took back a promise in {slot:?} of {key:?}"
    );
    // An abandoned record may be dropped, if a higher promise prevents it from being accepted
    // again.
    let abandoned = now_accepted.is_none() && accepted.is_none_or(|a| now_promised > a);
    assert!(
        abandoned || now_accepted >= accepted,
        "I4: drive {drive} took back what it accepted in {slot:?} of {key:?}"
    );
}

fn ballots(slot: &SlotDigest) -> (Ballot, Option<Ballot>) {
    (slot.promised, slot.accepted.as_ref().map(|(ballot, _)| *ballot))
}

fn object_name(key: &Key) -> Option<&[u8]> {
    key.name().split(|byte| *byte == 0).next()
}
