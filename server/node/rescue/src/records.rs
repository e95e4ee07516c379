//! Chooses the record that a key serves: the best one whose data is there.
//!
//! The choice reads object data only if an earlier write of an unversioned key could replace it.
//! Elsewhere the drives' indexes decide, and the store verifies the data when a client reads it.
//!
//! The store finds noncurrent versions through the head of their key. If that head is lost or
//! older than they are, the newest version that is left takes its place.

use std::cell::RefCell;
use std::rc::Rc;

use basalt_engine::handle::RuntimeHandle;
use basalt_engine::record::{Fields, Kind, PayloadForm, Record};
use basalt_engine::seam::Storage;
use basalt_engine::tree::scan::successor_name;
use basalt_engine::units::{Key, Keyspace, OperationId, SetIndex, Slot};
use basalt_sets::format::set_keys::belongs_to_set;
use basalt_sets::lru::Lru;
use basalt_sets::register::routing::assignment_key;
use basalt_sets::version::{
    Removal, VersionSelector, archived_in, archives_of, generation_of, is_null,
};
use basalt_store::Store;

use crate::buckets::Buckets;
use crate::drives::{Drives, MergedPage, States};
use crate::ranking::{Candidate, Held, Order, Ranking, rank};
use crate::shards::{Check, Shards};

const VERSIONS_AT_ONCE: usize = 64;
const FOUND_LOST_MAX: u64 = 1 << 16;

/// What is wrong with a choice, the worst first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Flaw {
    /// No version has its data. The record cannot be read.
    Lost,
    /// The newest write has lost its data, so the record is an earlier one.
    Earlier,
    /// The record of the current version is lost, so the record is a noncurrent version.
    Noncurrent,
    MayBeDeleted,
    Unconfirmed,
}

#[derive(Clone, Debug)]
pub(crate) struct Choice {
    pub(crate) set: SetIndex,
    pub(crate) slot: Slot,
    pub(crate) record: Record,
    pub(crate) flaw: Option<Flaw>,
    pub(crate) is_on_current_drive: bool,
}

impl Choice {
    fn of(Candidate { set, slot, record, is_decided, is_on_current_drive, .. }: Candidate) -> Self {
        let flaw = (!is_decided && record.kind().is_live()).then_some(Flaw::Unconfirmed);
        // The deployment had given up on these shards, but older drives may have them.
        let record = match record.kind() {
            Kind::Lost if record.may_be_found_again() => {
                Record::encode(&Fields { kind: Kind::Data, ..record.fields() })
            }
            _ => record,
        };
        Self { set, slot, record, flaw, is_on_current_drive }
    }

    fn with(self, flaw: Option<Flaw>) -> Self {
        Self { flaw: self.flaw.into_iter().chain(flaw).min(), ..self }
    }

    /// The store answers a read of this record with an error, and asks no drive.
    fn lost(self) -> Self {
        let (kind, form, payloads) = (Kind::Lost, PayloadForm::None, Vec::new());
        let record = Record::encode(&Fields { kind, form, payloads, ..self.record.fields() });
        Self { record, flaw: Some(Flaw::Lost), ..self }
    }

    pub(crate) fn is_lost(&self) -> bool {
        self.flaw == Some(Flaw::Lost)
    }
}

pub(crate) struct Records<S> {
    pub(crate) runtime: RuntimeHandle,
    pub(crate) drives: Rc<Drives<S>>,
    pub(crate) shards: Shards<S>,
    pub(crate) buckets: RefCell<Buckets>,
    /// Chosen records that a read has found to be corrupt since.
    pub(crate) found_lost: RefCell<Lru<OperationId, (), FOUND_LOST_MAX>>,
}

impl<S: Storage> Records<S> {
    pub(crate) fn new(runtime: RuntimeHandle, drives: Rc<Drives<S>>, payloads: Store) -> Self {
        let shards = Shards::new(Rc::clone(&drives), &payloads);
        Self {
            runtime,
            drives,
            shards,
            buckets: RefCell::default(),
            found_lost: RefCell::default(),
        }
    }

    pub(crate) async fn look_up(&self, key: &Key) -> Option<Choice> {
        self.choose(key, &self.drives.states(key).await).await
    }

    /// As [`Drives::page`], with the keys that no drive has any more but that may get a record.
    pub(crate) async fn page(&self, from: &[u8], prefix: &Key, limit: usize) -> MergedPage {
        let mut page = self.drives.page(from, prefix.as_bytes(), limit).await;
        let mut more = Vec::new();
        match prefix.space() {
            Keyspace::System => more = self.buckets.borrow().recovered_keys(),
            Keyspace::Objects if self.drives.may_lack_records() => {
                let in_versions =
                    |stored: &[u8]| [&[Keyspace::Versions as u8], &stored[1..]].concat();
                // A position just behind an object ends with the byte that its version keys go on with.
                let start = match in_versions(from).as_slice() {
                    [object @ .., 0] if from.len() > prefix.as_bytes().len() => {
                        [object, &[1]].concat()
                    }
                    start => start.to_vec(),
                };
                let versions =
                    self.drives.page(&start, &in_versions(prefix.as_bytes()), limit).await;
                let object = |key: &Key| archived_in(key).map(|(object, _)| object);
                page.end_at(versions.end.as_ref().and_then(object));
                more.extend(versions.keys.keys().filter_map(object));
            }
            _ => {}
        }
        more.retain(|key| key.as_bytes() >= from && key.as_bytes().starts_with(prefix.as_bytes()));
        for key in more {
            page.keys.entry(key).or_default();
        }
        page.end_at(None);
        page
    }

    /// `None` if the key is absent, or is one that the store must not see.
    pub(crate) async fn choose(&self, key: &Key, states: &States) -> Option<Choice> {
        match key.space() {
            Keyspace::System if is_hidden(key) => None,
            Keyspace::System => {
                let recovered = self.buckets.borrow().recovered(key);
                recovered.or(self.choose_stored(key, states).await)
            }
            Keyspace::Objects => self.choose_head(key, states).await,
            Keyspace::Versions | Keyspace::Uploads | Keyspace::Parts => {
                self.choose_stored(key, states).await
            }
        }
    }

    fn rank(&self, key: &Key, states: &States) -> Ranking {
        let held = states.iter().flat_map(|(number, state)| {
            let drive = &self.drives.all[*number];
            state.held().map(|(slot, is_certified, record)| Held {
                set: drive.set,
                position: drive.position,
                is_current: drive.is_current,
                write_quorum: self.drives.write_quorum(drive.set),
                slot,
                is_certified,
                record,
            })
        });
        let home = || self.buckets.borrow().home(self.drives.deployment?, key);
        let is_cluster_record = key.space() == Keyspace::System;
        rank(held, &if is_cluster_record { Order::ByBallot } else { Order::ByHome(&home) })
    }

    /// Chooses among the records of `key` itself.
    pub(crate) async fn choose_stored(&self, key: &Key, states: &States) -> Option<Choice> {
        let Ranking { candidates, may_be_deleted } = self.rank(key, states);
        let head = candidates.first()?.clone();
        if !head.record.kind().is_live() {
            return Some(Choice::of(head));
        }
        let mut listed = Vec::new();
        for candidate in candidates {
            if self.shards.pass(key, &candidate.record, Check::Listed).await {
                listed.push(candidate);
            }
        }
        let mut rest = listed.into_iter().peekable();
        while let Some(candidate) = rest.next() {
            if rest.peek().is_none()
                || self.shards.pass(key, &candidate.record, Check::Intact).await
            {
                let is_earlier = candidate.record.version() != head.record.version();
                let choice = Choice::of(candidate).with(is_earlier.then_some(Flaw::Earlier));
                return Some(choice.with(may_be_deleted.then_some(Flaw::MayBeDeleted)));
            }
        }
        Some(Choice::of(head).lost())
    }

    async fn choose_head(&self, key: &Key, states: &States) -> Option<Choice> {
        let Some(head) = self.choose_stored(key, states).await else {
            let has_versions = self.drives.may_lack_records() && !key.is_catalog_record();
            let newest = if has_versions { self.newest_version(key, None).await } else { None };
            return newest.map(|it| it.with(Some(Flaw::Noncurrent)));
        };
        if !self.drives.are_certain_of(head.set, key).await
            && let Some(newest) = self.newest_version(key, Some((head.slot.generation, None))).await
            && newest.slot > head.slot
            && head.flaw != Some(Flaw::Earlier)
        {
            return Some(newest.with(Some(Flaw::Noncurrent)));
        }
        let removal = Removal::of(&head.record);
        let (unreadable, flaw) = match removal.and_then(|it| it.current) {
            Some(current) => {
                let archive = current.archive(key, head.slot.generation);
                match self.choose_stored(&archive, &self.drives.states(&archive).await).await {
                    Some(named) if named.is_lost() => (named, Some(Flaw::Earlier)),
                    Some(named) if named.record.kind().is_version() => return Some(head),
                    Some(deleted) => (deleted, None),
                    None => (head.clone(), Some(Flaw::Noncurrent)),
                }
            }
            None if matches!(head.flaw, Some(Flaw::Lost | Flaw::Earlier)) => {
                let newest = &self.rank(key, states).candidates[0];
                if newest.record.lineage().is_none() {
                    return Some(head);
                }
                (head.clone(), Some(Flaw::Earlier))
            }
            None => return Some(head),
        };
        let removed = removal.map(|it| it.which);
        let newest = self.newest_version(key, Some((head.slot.generation, removed))).await;
        // An older drive's head may be a version whose own key is lost.
        let is_newer = |it: &Choice| unreadable.flaw != Some(Flaw::Earlier) || it.slot >= head.slot;
        let Some(newest) = newest.filter(|it| removed.is_some() || is_newer(it)) else {
            return Some(match unreadable.record.kind() {
                Kind::Removed => unreadable.lost(),
                _ => unreadable,
            });
        };
        Some(Choice { slot: newest.slot.max(head.slot), ..newest }.with(flaw))
    }

    /// The newest noncurrent version whose data is there, as a head. `within` has the generation
    /// of the key's log, and a version that was deleted.
    async fn newest_version(
        &self,
        object: &Key,
        within: Option<(u32, Option<VersionSelector>)>,
    ) -> Option<Choice> {
        let prefix = archives_of(object);
        let (mut from, mut newest) = (Some(prefix.as_bytes().to_vec()), None::<Choice>);
        while let Some(start) = from {
            let page = self.drives.page(&start, prefix.as_bytes(), VERSIONS_AT_ONCE).await;
            for (archive, states) in &page.keys {
                let (generation, which) = (generation_of(archive), archived_in(archive)?.1);
                if within.is_some_and(|(of, removed)| of != generation || removed == Some(which)) {
                    continue;
                }
                let version = self.choose_stored(archive, states).await;
                let is_served = |it: &Choice| it.record.kind().is_version() && !it.is_lost();
                let Some(version) = version.filter(is_served) else { continue };
                let head = as_head(version, generation, which);
                newest = newest.into_iter().chain([head]).max_by_key(|it| it.slot);
                // The null version comes first, and then the others from the newest on.
                if which != VersionSelector::Null {
                    return newest;
                }
            }
            from = page.end.map(|end| successor_name(end.as_bytes()).to_vec());
        }
        newest
    }
}

/// The record of a version key as the head of its object's key.
fn as_head(version: Choice, generation: u32, which: VersionSelector) -> Choice {
    let mut lineage = which.after_update(version.record.lineage().unwrap_or_default());
    lineage.is_null = is_null(&version.record);
    // The slots of a version key are numbered by the slot of the object's key.
    let slot = Slot { generation, sequence: version.slot.generation };
    Choice { slot, record: version.record.with_lineage(Some(lineage)), ..version }
}

/// System keys that would make the store look for keys in other sets, or act on stale settings.
fn is_hidden(key: &Key) -> bool {
    belongs_to_set(key)
        || *key == assignment_key()
        || key.name().starts_with(b"settings/")
        || key.name() == b"notification"
}
