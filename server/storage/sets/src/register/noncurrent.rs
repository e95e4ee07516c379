//! Stores, finds and deletes noncurrent versions, each under its own version key. See
//! `docs/internals/protocol.md`, "Versions".
//!
//! Invariant: before a proposal in the slot after a head, the head is copied to its version key if
//! it must be kept, and any deletion that it records is carried out. Recovery of that slot
//! therefore needs no further work. Every lookup reads the head first, because a version moves from
//! the head to its version key and never back.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::rc::Rc;

use basalt_engine::record::{Kind, Lineage, PayloadForm, Record};
use basalt_engine::seam::Random;
use basalt_engine::units::{DriveIndex, Key, PayloadId, SetIndex, Slot};
use basalt_net::reader::Head;
use basalt_net::update::WriteIntent;
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

use super::Registers;
use super::current::named_by;
use super::head::KeyRead;
use super::range::Range;
use super::write::Write;
use crate::api::Versioning;
use crate::error::{Error, Result};
use crate::format::tier_stub::tier_of;
use crate::version::{
    Removal, VersionName, VersionSelector, archive_slot, archived_in, archives_of, generation_of,
    has_external_ids, is_null, must_be_kept,
};

/// A version of a key as it was read.
#[derive(Clone, Debug)]
pub struct Version {
    pub which: VersionSelector,
    /// The generation of the version's slot in the object's key.
    pub generation: u32,
    pub record: Record,
    /// The read of its version key, or `None` if the version is the head of the object's key.
    pub archived: Option<KeyRead>,
    /// The payload, if it is stored with the record and was received.
    pub copy: Option<Bytes>,
}

impl Version {
    /// The head as a version, or `None` if the head is another kind of record.
    pub fn of_head(read: &KeyRead) -> Option<Self> {
        let (slot, record) = read.head()?;
        record.kind().is_version().then(|| Self {
            which: VersionSelector::of(*slot, record),
            generation: slot.generation,
            record: record.clone(),
            archived: None,
            copy: read.copy.clone(),
        })
    }

    /// The key that stores this version's record: its version key, or `object` itself.
    pub fn key(&self, object: Key) -> Key {
        match self.archived {
            Some(_) => self.which.archive(&object, self.generation),
            None => object,
        }
    }

    pub fn name(&self) -> VersionName {
        self.which.name(&self.record)
    }
}

/// The lineage of a new version that follows `head`; `None` if the key keeps no versions.
pub fn lineage_after(versioning: Versioning, head: Option<&Head>) -> Option<Lineage> {
    let is_null = versioning != Versioning::Enabled;
    let keeps = head.is_some_and(|(_, record)| must_be_kept(record, is_null));
    keeps_versions(versioning, head).then_some(Lineage {
        is_null,
        keeps_predecessor: keeps,
        origin: None,
        has_external_ids: head.is_some_and(|(_, record)| has_external_ids(record)),
    })
}

/// Whether a write after `head` must preserve versions. A key that has versions keeps them, even if
/// the writer read the bucket before versioning was enabled.
pub fn keeps_versions(versioning: Versioning, head: Option<&Head>) -> bool {
    versioning != Versioning::Unset || head.is_some_and(|(_, record)| record.lineage().is_some())
}

impl Registers {
    /// Reads a version from its version key. Returns `None` if it is absent or deleted.
    pub fn noncurrent_version<'a>(
        &'a self,
        set: SetIndex,
        key: &'a Key,
        generation: u32,
        which: VersionSelector,
        copy: bool,
    ) -> LocalBoxFuture<'a, Result<Option<Version>>> {
        Box::pin(async move {
            let archive = which.archive(key, generation);
            if generation_of(&archive) != generation {
                return Ok(None);
            }
            let drives = self.sets().mailbox().drive_count(set) as u64;
            let start = DriveIndex((self.runtime().random_u64() % drives) as u8);
            let read = self.read_head(set, &archive, start, copy).await?;
            let Some((_, record)) = read.head().filter(|(_, record)| record.kind().is_version())
            else {
                return Ok(None);
            };
            let (record, copy) = (record.clone(), read.copy.clone());
            Ok(Some(Version { which, generation, record, archived: Some(read), copy }))
        })
    }

    /// Finds the current or noncurrent version with this name, given a read of the key's head.
    pub async fn version_named(
        &self,
        set: SetIndex,
        key: &Key,
        read: &KeyRead,
        name: VersionName,
        copy: bool,
    ) -> Result<Option<Version>> {
        let Some((slot, head)) = read.head() else { return Ok(None) };
        if let Some(version) = Version::of_head(read)
            && version.name() == name
        {
            return Ok(Some(version));
        }
        // A key without a lineage never had other versions, and one with a tombstone has none left.
        if head.lineage().is_none() || head.kind() == Kind::Tombstone {
            return Ok(None);
        }
        let which = match name {
            VersionName::Null => Some(VersionSelector::Null),
            _ if has_external_ids(head) => {
                Box::pin(self.noncurrent_named(set, key, &(*slot, head.clone()), name)).await?
            }
            VersionName::Id { slot: of, .. } => Some(VersionSelector::Of(of)),
            VersionName::Foreign(_) => None,
        };
        // Ignore versions that are newer than the head that was read.
        let is_older =
            |which: &VersionSelector| !matches!(which, VersionSelector::Of(of) if of >= slot);
        let Some(which) = which.filter(is_older) else { return Ok(None) };
        let is_removed = Removal::of(head).is_some_and(|removal| removal.which == which);
        let is_replaced =
            which == VersionSelector::Null && head.kind().is_version() && is_null(head);
        if is_removed || is_replaced {
            return Ok(None);
        }
        let version = self.noncurrent_version(set, key, slot.generation, which, copy).await?;
        match version.filter(|version| version.name() == name) {
            Some(version) => Ok(Some(version)),
            None => match self.head_since(set, key, read).await? {
                Some(now) => Box::pin(self.version_named(set, key, &now, name, copy)).await,
                None => Ok(None),
            },
        }
    }

    /// Finds the named noncurrent version of a key with external ids. A local id encodes its slot;
    /// any other id is searched among all versions older than `head`.
    pub(crate) async fn noncurrent_named(
        &self,
        set: SetIndex,
        key: &Key,
        head: &Head,
        name: VersionName,
    ) -> Result<Option<VersionSelector>> {
        if let VersionName::Id { slot, version } = name
            && let Some(there) = self
                .noncurrent_version(set, key, slot.generation, VersionSelector::Of(slot), false)
                .await?
            && there.record.version() == version
        {
            return Ok(Some(there.which));
        }
        let slots = self.version_index(set, key, head).await?.borrow().named(name);
        for which in slots.into_iter().map(VersionSelector::Of) {
            let there = self.noncurrent_version(set, key, head.0.generation, which, false).await?;
            if there.is_some_and(|there| there.name() == name) {
                return Ok(Some(which));
            }
        }
        Ok(None)
    }

    /// Rereads the key and returns its head if that differs from `read`. A version that was not
    /// found in its version key may have been moved there, or deleted there, since.
    pub(super) async fn head_since(
        &self,
        set: SetIndex,
        key: &Key,
        read: &KeyRead,
    ) -> Result<Option<KeyRead>> {
        let now = self.read_key(set, key).await?;
        Ok((now.certificate() != read.certificate()).then_some(now))
    }

    /// Deletes the version key that the head in `slot` makes obsolete: that of a removed version,
    /// or of a replaced null version.
    pub async fn end_what_is_gone(
        &self,
        set: SetIndex,
        key: &Key,
        slot: Slot,
        record: &Record,
    ) -> Result<()> {
        if let Some(removal) = Removal::of(record) {
            return self.finish_removal(set, key, slot.generation, removal).await;
        }
        match record.lineage() {
            Some(_) if record.kind().is_version() && is_null(record) => {
                self.end_replaced_null(set, key, slot).await
            }
            _ => Ok(()),
        }
    }

    /// The newest live noncurrent version other than `except`.
    pub async fn newest_noncurrent(
        &self,
        set: SetIndex,
        key: &Key,
        generation: u32,
        except: VersionSelector,
    ) -> Result<Option<VersionSelector>> {
        self.take_over_all(set, &archives_of(key)).await?;
        let archives = Range::all(set, archives_of(key)).with_markers().with_forwarded();
        let mut archives = archives.in_pages_of(4);
        let mut null: Option<Slot> = None;
        // Boxed because of recursion: a listing may look up a current version, which calls this.
        while let Some((archive, slot, _)) = Box::pin(archives.next_slot(self)).await? {
            match archived_in(&archive) {
                Some((_, which)) if which == except || generation_of(&archive) != generation => {}
                Some((_, VersionSelector::Null)) => null = Some(slot),
                Some((_, VersionSelector::Of(of))) => {
                    let null_is_newer = null.is_some_and(|null| null > archive_slot(of));
                    return Ok(Some(if null_is_newer {
                        VersionSelector::Null
                    } else {
                        VersionSelector::Of(of)
                    }));
                }
                None => {}
            }
        }
        Ok(null.map(|_| VersionSelector::Null))
    }

    /// The `wanted` payloads that noncurrent versions of `key` list, and whether the result is
    /// complete: the payloads of a lost version are unknown. The caller must have read the key's
    /// head first.
    pub async fn noncurrent_payloads(
        &self,
        set: SetIndex,
        key: &Key,
        wanted: &dyn Fn(&PayloadId) -> bool,
    ) -> Result<(BTreeSet<PayloadId>, bool)> {
        self.walk_payloads(set, key, wanted, &|_| true).await
    }

    /// As [`Self::noncurrent_payloads`]. A manifest that is known to list none of the `wanted` is
    /// not read again.
    pub async fn noncurrent_payloads_among(
        &self,
        set: SetIndex,
        key: &Key,
        wanted: &BTreeSet<PayloadId>,
    ) -> Result<(BTreeSet<PayloadId>, bool)> {
        let has_wanted = |ids| wanted.range::<PayloadId, _>(ids).next().is_some();
        self.walk_payloads(set, key, &|payload| wanted.contains(payload), &has_wanted).await
    }

    async fn walk_payloads(
        &self,
        set: SetIndex,
        key: &Key,
        wanted: &dyn Fn(&PayloadId) -> bool,
        has_wanted: &dyn Fn(RangeInclusive<PayloadId>) -> bool,
    ) -> Result<(BTreeSet<PayloadId>, bool)> {
        self.take_over_all(set, &archives_of(key)).await?;
        let (mut listed, mut is_all) = (BTreeSet::new(), true);
        // Include version keys that have moved to another set. Their forwarding records list the
        // same payloads as the moved versions, so those payloads still count as referenced.
        let mut archives = Range::all(set, archives_of(key)).with_markers().with_forwarded();
        while let Some((archive, record)) = archives.next_here(self).await? {
            is_all &= !record.may_be_found_again();
            let manifest = record.payloads().next().map(|layout| layout.payload);
            let manifest = manifest.filter(|_| record.form() == PayloadForm::Manifest);
            let known = manifest.and_then(|id| self.state.version_cache.ids_listed_by(id));
            if known.is_some_and(|ids| !has_wanted(ids)) {
                continue;
            }
            let payloads = self.payload_io().payloads_of(&archive, &record).await?;
            let ids = || payloads.iter().map(|layout| layout.payload);
            if let (Some(manifest), Some(least), Some(greatest)) =
                (manifest, ids().min(), ids().max())
            {
                self.state.version_cache.note_manifest(manifest, least..=greatest);
            }
            listed.extend(ids().filter(wanted));
        }
        Ok((listed, is_all))
    }

    /// Whether the version that `record` describes, first decided in `slot` of `key`, still exists
    /// locally: current or noncurrent, possibly with updated metadata, and not on a tier.
    pub async fn version_exists(
        &self,
        set: SetIndex,
        key: &Key,
        slot: Slot,
        record: &Record,
    ) -> Result<bool> {
        let read = self.read_key(set, key).await?;
        let is_it =
            |now: &Record| now.version() == record.version() && tier_of(&now.extension()).is_none();
        if read.live().is_some_and(is_it) {
            return Ok(true);
        }
        let name = VersionSelector::of(slot, record).name(record);
        let named = self.version_named(set, key, &read, name, false).await?;
        Ok(named.is_some_and(|named| is_it(&named.record)))
    }

    /// Prepares for proposing a version after the head in `read`: finishes the head's removal, and
    /// copies the head to its version key if the lineage from [`lineage_after`] keeps it.
    pub async fn preserve_head(
        &self,
        set: SetIndex,
        key: &Key,
        read: &KeyRead,
        own_is_null: bool,
    ) -> Result<()> {
        let Some((slot, record)) = read.head() else { return Ok(()) };
        if let Some(removal) = Removal::of(record) {
            self.finish_removal(set, key, slot.generation, removal).await?;
        }
        if must_be_kept(record, own_is_null) {
            self.store_noncurrent(set, key, *slot, record, read.found.generation).await?;
        }
        Ok(())
    }

    /// Copies the record decided in `slot` of `key` to its version key on at least a write quorum.
    /// `seen` is the generation under which it was read as the head.
    pub async fn store_noncurrent(
        &self,
        set: SetIndex,
        key: &Key,
        slot: Slot,
        record: &Record,
        seen: u32,
    ) -> Result<()> {
        let is_one = record.kind().is_version() || record.kind() == Kind::Tombstone;
        assert!(is_one, "{:?} in {slot:?} of {key:?} is no version to be archived", record.kind());
        self.require_decided_reads(set, key)?;
        // The payload does not move: the version key references the same shards and copies.
        let archive = VersionSelector::of(slot, record).archive(key, slot.generation);
        let head = (archive_slot(slot), record.clone());
        self.sets().copy_record(set, archive, &head, seen, "store the noncurrent version").await
    }

    /// Decides a tombstone in a removed version's key. Its slot is above that of any copy which a
    /// slow writer may still store there, so the version cannot reappear.
    pub async fn finish_removal(
        &self,
        set: SetIndex,
        key: &Key,
        generation: u32,
        removal: Removal,
    ) -> Result<()> {
        let archive = removal.which.archive(key, generation);
        let read = self.read_key(set, &archive).await?;
        self.end(set, &archive, &read, removal.at.slot).await
    }

    /// Decides a tombstone in a version key if it holds a live version from the same slot of the
    /// object's key as `at`, or from an earlier one. A later null version is left alone.
    async fn end(&self, set: SetIndex, archive: &Key, read: &KeyRead, at: Slot) -> Result<()> {
        self.end_if(set, archive, read, at, |_| true).await
    }

    /// Like [`Self::end`], but only if `may_end` accepts the version's latest record.
    async fn end_if(
        &self,
        set: SetIndex,
        archive: &Key,
        read: &KeyRead,
        at: Slot,
        may_end: impl Fn(&Record) -> bool + 'static,
    ) -> Result<()> {
        let taken_over;
        let read = match read.is_elsewhere {
            true => {
                taken_over = self.read_key(set, archive).await?;
                &taken_over
            }
            false => read,
        };
        let ends = at.generation;
        let is_it =
            move |(slot, record): &Head| slot.generation <= ends && record.kind().is_version();
        if !read.head().is_some_and(is_it) {
            return Ok(());
        }
        let wish = move |head: Option<&Head>| match head
            .is_some_and(|head| is_it(head) && may_end(&head.1))
        {
            true => WriteIntent::Write,
            false => WriteIntent::Nothing,
        };
        self.schedule_part_release(read.head());
        self.write_after(set, archive, self.tombstone(), read.found().clone(), wish).await
    }

    /// Deletes the noncurrent null version that a newer null version, decided in `slot`, replaces.
    pub(crate) fn end_replaced_null<'a>(
        &'a self,
        set: SetIndex,
        key: &'a Key,
        slot: Slot,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let archive = VersionSelector::Null.archive(key, slot.generation);
            let read = self.read_key(set, &archive).await?;
            let older =
                |(at, record): &&Head| *at < archive_slot(slot) && record.kind().is_version();
            if read.head().filter(older).is_none() {
                return Ok(());
            }
            let wish = move |head: Option<&Head>| match head {
                Some((at, record)) if *at < archive_slot(slot) && record.kind().is_version() => {
                    WriteIntent::Write
                }
                _ => WriteIntent::Nothing,
            };
            self.schedule_part_release(read.head());
            self.write_after(set, &archive, self.tombstone(), read.found().clone(), wish).await
        })
    }

    /// Deletes a noncurrent version. Fails with [`Error::Busy`] if its record has changed since it
    /// was read, or if it has become current and a conditional write may rely on it.
    pub async fn delete_noncurrent(
        &self,
        set: SetIndex,
        key: &Key,
        version: &Version,
    ) -> Result<()> {
        let read = version.archived.as_ref().expect("the version is archived");
        let (at, _) = read.head().expect("it was read there");
        // A rewritten version key may have been fenced by a conditional write that relies on this
        // version being current. The caller's read of the head may be older, so read it again.
        let was_rewritten = *at != Slot::first(at.generation);
        if was_rewritten && named_by(&self.read_key(set, key).await?) == Some(version.which) {
            return Err(Error::Busy);
        }
        let (operation, has_changed) = (version.record.operation(), Rc::new(Cell::new(false)));
        let changed = Rc::clone(&has_changed);
        let may_end = move |record: &Record| {
            changed.set(record.operation() != operation);
            !changed.get()
        };
        self.end_if(set, &version.key(key.clone()), read, *at, may_end).await?;
        if has_changed.get() { Err(Error::Busy) } else { Ok(()) }
    }

    /// Replaces the removal record in `read` with a tombstone if no version is left, because
    /// listings skip tombstones at no cost.
    pub(crate) async fn tombstone_if_empty(
        &self,
        set: SetIndex,
        key: &Key,
        read: &KeyRead,
    ) -> Result<()> {
        let Some((slot, record)) = read.head() else { return Ok(()) };
        let Some(removal) = Removal::of(record) else { return Ok(()) };
        if self.newest_noncurrent(set, key, slot.generation, removal.which).await?.is_some() {
            return Ok(());
        }
        self.finish_removal(set, key, slot.generation, removal).await?;
        let record = self.tombstone().with_lineage(Some(Lineage::default()));
        match self.write_key(set, Write::shared(key.clone(), record, read)).await {
            Err(Error::Busy) => Ok(()),
            outcome => outcome,
        }
    }

    /// Prepares a version key to be settled (made durable on every drive): deletes it if its
    /// version was removed or replaced, and updates it to the latest record if its version is still
    /// the head.
    pub async fn reconcile_noncurrent(&self, set: SetIndex, archive: &Key) -> Result<()> {
        let Some((key, which)) = archived_in(archive) else { return Ok(()) };
        let seen = self.sets().generation(set);
        let Some((slot, record)) = self.decide_head(set, &key).await? else { return Ok(()) };
        if generation_of(archive) != slot.generation {
            // A log continues in a later generation only if no version is left. A forwarding record
            // does not show the log's current generation.
            if generation_of(archive) > slot.generation || record.kind() == Kind::Moved {
                return Ok(());
            }
            let read = self.read_key(set, archive).await?;
            return self.end(set, archive, &read, read.slot()).await;
        }
        if let Some(removal) = Removal::of(&record) {
            return match removal.which == which {
                true => self.finish_removal(set, &key, slot.generation, removal).await,
                false => Ok(()),
            };
        }
        if record.kind() == Kind::Tombstone {
            let read = self.read_key(set, archive).await?;
            return self.end(set, archive, &read, archive_slot(slot)).await;
        }
        if !record.kind().is_version() || VersionSelector::of(slot, &record) != which {
            return Ok(());
        }
        match which {
            VersionSelector::Null => self.end_replaced_null(set, &key, slot).await,
            VersionSelector::Of(_) => self.store_noncurrent(set, &key, slot, &record, seen).await,
        }
    }
}
