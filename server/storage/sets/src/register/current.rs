//! Finds a key's current version, and checks preconditions against it. See
//! `docs/internals/protocol.md`, "Deleting a version".
//!
//! Invariant: the current version does not change while a conditional write that was checked
//! against it can still win its slot. A delete that began while its version was noncurrent writes
//! only to the version key, so it does not compete for that slot. The conditional write therefore
//! first fences it, by taking the next slot of the version key.

use basalt_engine::record::{Fields, Kind, Lineage, Record};
use basalt_engine::request::Certificate;
use basalt_engine::seam::{Clock, Random};
use basalt_engine::units::{Key, OperationId, SetIndex};
use futures_util::future::LocalBoxFuture;

use super::Registers;
use super::head::KeyRead;
use super::noncurrent::Version;
use super::order::is_late;
use super::records::blank;
use super::write::Write;
use crate::api::Condition;
use crate::error::{Error, Result};
use crate::version::{Removal, VersionSelector, archive_slot, has_external_ids};

/// How many times a lookup restarts because the version that the head names was deleted.
const ATTEMPTS: u32 = 64;

/// What the current version is looked up for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Read,
    Write,
}

/// The noncurrent version that the head names as current.
pub(super) fn named_by(read: &KeyRead) -> Option<VersionSelector> {
    Removal::of(&read.head()?.1)?.current
}

impl Registers {
    /// The key's current version: its head, or the one that the head names. It may be a delete
    /// marker.
    pub async fn current_version(
        &self,
        set: SetIndex,
        key: &Key,
        read: &KeyRead,
        copy: bool,
    ) -> Result<Option<Version>> {
        match self.current_under(set, key, read, copy).await? {
            None if named_by(read).is_some() => {
                self.current_after_deletion(set, key, copy, Purpose::Write).await
            }
            version => Ok(version),
        }
    }

    /// As [`Self::current_version`], for GET, HEAD and listings. It needs no write quorum.
    pub async fn version_to_read(
        &self,
        set: SetIndex,
        key: &Key,
        read: &KeyRead,
        copy: bool,
    ) -> Result<Option<Version>> {
        match self.current_under(set, key, read, copy).await? {
            None if named_by(read).is_some() => {
                self.current_after_deletion(set, key, copy, Purpose::Read).await
            }
            version => Ok(version),
        }
    }

    /// Fails unless `condition` holds for the key's current version.
    pub async fn check_condition(
        &self,
        set: SetIndex,
        key: &Key,
        read: &KeyRead,
        condition: &Condition,
    ) -> Result<()> {
        let current = self.current_version(set, key, read, false).await?;
        let current = current.as_ref().map(|version| &version.record);
        condition.check(current.filter(|record| record.kind().is_live()))
    }

    /// Like [`Self::check_condition`], for use just before a proposal in the slot after `read`. It
    /// ensures that the condition holds until that slot is decided.
    pub async fn secure_condition(
        &self,
        set: SetIndex,
        key: &Key,
        read: &KeyRead,
        condition: &Condition,
    ) -> Result<()> {
        self.check_condition(set, key, read, condition).await?;
        if *condition == Condition::None {
            return Ok(());
        }
        let is_secure = match named_by(read) {
            Some(named) => {
                let archive = named.archive(key, read.slot().generation);
                Box::pin(self.fence_deletes(set, &archive, named)).await?
            }
            // A late head (a replica that arrived after a newer version) does not name the current
            // version, so a delete could not tell that its version is current.
            None => !read.head().is_some_and(|(_, head)| is_late(head)),
        };
        if !is_secure {
            // Write a head that names the current version. It takes the caller's slot, so the
            // caller checks its condition again.
            self.name_current(set, key, read).await?;
        }
        Ok(())
    }

    /// Decides the next slot of a version key, which forces every delete in flight to read the head
    /// of the object's key again. Returns whether the version still exists.
    async fn fence_deletes(
        &self,
        set: SetIndex,
        archive: &Key,
        which: VersionSelector,
    ) -> Result<bool> {
        let version_in = |read: &KeyRead| {
            read.head().map(|(_, record)| record.clone()).filter(|one| one.kind().is_version())
        };
        let before = self.read_key(set, archive).await?;
        let Some(record) = version_in(&before) else { return Ok(false) };
        let again = Record::encode(&Fields {
            operation: OperationId(self.runtime().random_u128()),
            lineage: record.lineage().map(|lineage| which.after_update(lineage)),
            ..record.fields()
        });
        match self.write_key(set, Write::repeated(archive.clone(), again, &before)).await {
            Ok(()) => Ok(true),
            // Any record in that slot is a sufficient fence, even one whose data cannot be read.
            Err(Error::Busy | Error::Unknown { .. }) => {
                let now = self.head_since(set, archive, &before).await?.ok_or(Error::Busy)?;
                Ok(version_in(&now).is_some())
            }
            Err(error) => Err(error),
        }
    }

    /// Decides a head that names `current` as the current version. It is a removal record that
    /// deletes nothing, because it gives its own slot as the deleted version. Fails with
    /// [`Error::Busy`] if another write takes the slot after `read`.
    pub async fn make_current(
        &self,
        set: SetIndex,
        key: &Key,
        read: &KeyRead,
        current: Option<VersionSelector>,
    ) -> Result<()> {
        let slot = read.next_slot(key);
        self.preserve_head(set, key, read, false).await?;
        let operation = OperationId(self.runtime().random_u128());
        let at = Certificate { slot: archive_slot(slot), operation };
        let removal = Removal { which: VersionSelector::Of(slot), at, current };
        let has_external_ids = read.head().is_some_and(|(_, head)| has_external_ids(head));
        let record = blank(Kind::Removed, operation, self.runtime().wall().0)
            .with_metadata(removal.encode())
            .with_lineage(Some(Lineage { has_external_ids, ..Lineage::default() }));
        self.write_key(set, Write::shared(key.clone(), record, read)).await
    }

    /// Updates the key's head after a version was deleted, so that readers do not have to.
    pub async fn update_head(&self, set: SetIndex, key: &Key) -> Result<()> {
        for _ in 0..ATTEMPTS {
            let read = self.read_key(set, key).await?;
            match self.current_under(set, key, &read, false).await? {
                Some(_) => return Ok(()),
                None if named_by(&read).is_some() => self.name_current(set, key, &read).await?,
                None => return self.tombstone_if_empty(set, key, &read).await,
            }
        }
        Err(Error::Busy)
    }

    /// The current version according to one head. It is also `None` if the head names a deleted
    /// one.
    async fn current_under(
        &self,
        set: SetIndex,
        key: &Key,
        read: &KeyRead,
        copy: bool,
    ) -> Result<Option<Version>> {
        let Some(head @ (slot, record)) = read.head() else { return Ok(None) };
        if is_late(record) {
            let highest = self.highest_version((set, key), head, None).await?;
            return Ok(highest.map(|(_, version)| version));
        }
        match named_by(read) {
            Some(named) => self.noncurrent_version(set, key, slot.generation, named, copy).await,
            None => Ok(Version::of_head(read)),
        }
    }

    /// Reads the key again, and replaces a head that still names a deleted version.
    fn current_after_deletion<'a>(
        &'a self,
        set: SetIndex,
        key: &'a Key,
        copy: bool,
        purpose: Purpose,
    ) -> LocalBoxFuture<'a, Result<Option<Version>>> {
        Box::pin(async move {
            for _ in 0..ATTEMPTS {
                let (home, read) = self.read_following_moves(set, key).await?;
                let version = self.current_under(home, key, &read, copy).await?;
                if version.is_some() || named_by(&read).is_none() {
                    return Ok(version);
                }
                // Unlike a writer, a reader has not yet waited until a partition move to this set
                // accepts writes.
                if self.wait_for_opening(home).await? || read.is_elsewhere {
                    continue;
                }
                // A reader updates the head only if a write quorum is online. A proposal that too
                // few drives accept would leave the slot undecided for later reads.
                if purpose == Purpose::Write || self.sets().finds_write_quorum(home).await {
                    match self.name_current(home, key, &read).await {
                        Ok(()) => continue,
                        Err(Error::Unavailable { .. } | Error::Full { .. })
                            if purpose == Purpose::Read => {}
                        Err(error) => return Err(error),
                    }
                }
                if self.head_since(home, key, &read).await?.is_some() {
                    continue;
                }
                let Some(which) = self.newest_remaining(home, key, &read).await? else {
                    return Ok(None);
                };
                let generation = read.slot().generation;
                let version = self.noncurrent_version(home, key, generation, which, copy).await?;
                if version.is_some() {
                    return Ok(version);
                }
            }
            Err(Error::Busy)
        })
    }

    /// The newest version that remains, which a new head after `read` would name as current.
    async fn newest_remaining(
        &self,
        set: SetIndex,
        key: &Key,
        read: &KeyRead,
    ) -> Result<Option<VersionSelector>> {
        let head = read.head().expect("the key has had versions");
        Ok(match Removal::of(&head.1) {
            Some(removal) => self.next_current((set, key), head, removal.which).await?,
            None => self
                .highest_version((set, key), head, None)
                .await?
                .map(|(_, version)| version.which),
        })
    }

    /// Succeeds once the slot after `read` is decided: for a head that names the newest remaining
    /// version, or for another write.
    fn name_current<'a>(
        &'a self,
        set: SetIndex,
        key: &'a Key,
        read: &'a KeyRead,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let current = self.newest_remaining(set, key, read).await?;
            match self.make_current(set, key, read, current).await {
                Err(Error::Busy | Error::Moved | Error::Unknown { .. }) => {
                    self.head_since(set, key, read).await?.map(drop).ok_or(Error::Busy)
                }
                outcome => outcome,
            }
        })
    }
}
