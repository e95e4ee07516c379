//! Validates and updates a version's record extension, and enforces retention and legal hold. See
//! `docs/internals/protocol.md`, "Versions".
//!
//! Invariants: a write protects only a version with an id, and a null version is protected only in a bucket with object
//! lock. A version whose protection was acknowledged is neither removed nor replaced while that lasts.

use std::cell::Cell;

use basalt_engine::node_clock::Times;
use basalt_engine::record::{
    Fields, Kind, Lineage, ObjectLockState, PendingFlags, Record, RecordExtension, RetentionMode,
    WRAPPED_KEY_BYTES_MAX,
};
use basalt_engine::seam::{Clock, Random};
use basalt_engine::units::{Key, Keyspace, OperationId, SetIndex};
use basalt_sets::api::Versioning;
use basalt_sets::error::{Error, Result};
use basalt_sets::format::metadata::with_hold;
use basalt_sets::format::replication_status::VersionReplication;
use basalt_sets::register::noncurrent::Version;
use basalt_sets::register::records::name_of;
use basalt_sets::register::write::Write;
use basalt_sets::rules::merge::Attribute;
use basalt_sets::sets::Feature;
use basalt_sets::version::VersionName;
use bytes::Bytes;

use super::Objects;
use super::routed::WritableKey;
use super::update::ATTEMPTS;
use crate::replication_queue::mark_change_pending;

const NEEDS_AN_ID: Error = Error::InvalidAnnex(
    "retention, legal hold and explicit version ids require versioning to be enabled",
);
const RETAINED: Error = Error::Protected { by: "an unexpired retention period" };
const HELD: Error = Error::Protected { by: "a legal hold" };

/// Fails unless a version that is written under that versioning may have the extension.
pub(crate) fn check_extension(extension: &RecordExtension, versioning: Versioning) -> Result<()> {
    if extension.wrapped_key.len() > WRAPPED_KEY_BYTES_MAX {
        return Err(Error::InvalidAnnex("the wrapped key is too long"));
    }
    let name = extension.external_id.map(name_of).transpose()?;
    let needs_an_id = name.is_some() || extension.protection != ObjectLockState::default();
    if needs_an_id && versioning != Versioning::Enabled { Err(NEEDS_AN_ID) } else { Ok(()) }
}

/// Fails while the version is protected. `may_bypass_governance` bypasses retention in governance
/// mode.
pub fn check_removal(
    protection: ObjectLockState,
    may_bypass_governance: bool,
    now_ms: u64,
) -> Result<()> {
    match protection.is_held {
        true => Err(HELD),
        false => {
            check_change(protection, ObjectLockState::default(), may_bypass_governance, now_ms)
        }
    }
}

/// Runs a `check` of a retention at the confirmed time. While there is none, a request that the node's
/// own time would allow is to be repeated.
pub(super) fn by_confirmed_time(now: Times, check: impl Fn(u64) -> Result<()>) -> Result<()> {
    match check(now.confirmed.0) {
        Err(_) if now.confirmed.0 == 0 && check(now.wall.0).is_ok() => Err(Error::UNCONFIRMED_TIME),
        checked => checked,
    }
}

/// Fails if a retention in force would be shortened or change its mode.
fn check_change(
    from: ObjectLockState,
    to: ObjectLockState,
    may_bypass_governance: bool,
    now_ms: u64,
) -> Result<()> {
    let Some(from) = from.retention.filter(|from| now_ms < from.until_ms) else { return Ok(()) };
    let is_kept =
        to.retention.is_some_and(|to| to.until_ms >= from.until_ms && to.mode == from.mode);
    if is_kept || (may_bypass_governance && from.mode == RetentionMode::Governance) {
        Ok(())
    } else {
        Err(RETAINED)
    }
}

impl Objects {
    /// Fails unless the set may have a version with that extension which is written under that versioning.
    pub(crate) async fn admit_extension(
        &self,
        set: SetIndex,
        extension: &RecordExtension,
        versioning: Versioning,
    ) -> Result<()> {
        if !extension.is_empty() {
            self.sets().require_on(set, Feature::EXTENDED_METADATA).await?;
        }
        check_extension(extension, versioning)
    }

    /// The record extension of the current object or the given version.
    pub async fn extension(
        &self,
        bucket: &str,
        key: &Bytes,
        name: Option<VersionName>,
    ) -> Result<RecordExtension> {
        Ok(self.object(bucket, key, name, false).await?.record.extension())
    }

    /// Changes a version's retention or legal hold. With `may_bypass_governance`, a governance-mode
    /// retention can be shortened.
    pub async fn protect(
        &self,
        bucket: &str,
        key: &Bytes,
        name: VersionName,
        may_bypass_governance: bool,
        change: impl Fn(ObjectLockState) -> ObjectLockState,
    ) -> Result<()> {
        self.change_protection(bucket, key, name, may_bypass_governance, |fields| {
            let from = fields.extension.protection;
            fields.extension.protection = change(from);
            Attribute::Retention { from: from.retention, to: fields.extension.protection.retention }
        })
        .await
    }

    /// Sets the legal hold of a version to on or off.
    pub async fn set_legal_hold(
        &self,
        bucket: &str,
        key: &Bytes,
        name: VersionName,
        is_held: bool,
    ) -> Result<()> {
        self.change_protection(bucket, key, name, false, |fields| {
            fields.extension.protection.is_held = is_held;
            fields.metadata = with_hold(fields.metadata.clone(), is_held);
            Attribute::Hold
        })
        .await
    }

    async fn change_protection(
        &self,
        bucket: &str,
        key: &Bytes,
        name: VersionName,
        may_bypass_governance: bool,
        change: impl Fn(&mut Fields) -> Attribute,
    ) -> Result<()> {
        let found = self.registers().read_bucket(bucket).await?;
        // A writer that would replace the null version must be sure to learn of the lock.
        if name == VersionName::Null
            && (found.lock.is_none() || !Box::pin(self.registers().is_lock_decided(&found)).await?)
        {
            return Err(NEEDS_AN_ID);
        }
        let object = Key::new(Keyspace::Objects, found.incarnation, key);
        let rules = self.replication_queue().rules_for_key(&found, key).await?;
        let protect = async |home: WritableKey| {
            home.sets().require_on(home.place.set, Feature::RETENTION).await?;
            if name == VersionName::Null {
                Box::pin(home.fence_null_writers(&object)).await?;
            }
            let protects = Cell::new(true);
            let change = |fields: &mut Fields| {
                let from = fields.extension.protection;
                let attribute = change(fields);
                let to = fields.extension.protection;
                protects.set(to.is_held || attribute != Attribute::Hold && to.retention.is_some());
                let change = Some((attribute, self.runtime().wall().0));
                // A writer that still takes the bucket for unversioned notices a lineage.
                fields.lineage.get_or_insert(Lineage { is_null: true, ..Lineage::default() });
                let mut replication_state = VersionReplication::of(fields.metadata.clone());
                replication_state.is_released |=
                    from.is_held && !fields.extension.protection.is_held;
                mark_change_pending(fields, replication_state, change, rules.as_deref(), key);
                let check = |ms| check_change(from, to, may_bypass_governance, ms);
                by_confirmed_time(self.runtime().times(), check)
            };
            home.update_version(&object, true, Some(name), change).await?;
            match home.fence_removals(&object, name).await {
                // The release has taken effect, and may be what allowed the delete.
                Err(Error::NoSuchVersion) if !protects.get() => Ok(()),
                // A target may have got the protection before the delete won, and then returns the version.
                Err(Error::NoSuchVersion) if rules.is_some() => {
                    Err(Error::Unknown { set: home.place.set, is_full: false })
                }
                fenced => fenced,
            }
        };
        self.write_routed(&found, key, protect).await
    }

    /// Clears a pending mark of a version.
    pub async fn mark_done(
        &self,
        bucket: &str,
        key: &Bytes,
        name: VersionName,
        done: PendingFlags,
    ) -> Result<()> {
        let found = self.registers().read_bucket(bucket).await?;
        let object = Key::new(Keyspace::Objects, found.incarnation, key);
        let change = |fields: &mut Fields| {
            fields.extension.pending = fields.extension.pending.without(done);
            Ok(())
        };
        let end =
            async |home: WritableKey| home.update_version(&object, true, Some(name), change).await;
        self.write_routed(&found, key, end).await.map(drop)
    }
}

impl WritableKey {
    /// Succeeds once no removal of the version that was checked before this call can still be decided. A version that
    /// is current but stored in its version key is removed in the slot after the key's head, so this takes that slot.
    pub(super) async fn fence_removals(&self, key: &Key, name: VersionName) -> Result<()> {
        let set = self.place.set;
        for _ in 0..ATTEMPTS {
            let read = self.registers().read_key(set, key).await?;
            let version = self.registers().version_named(set, key, &read, name, false).await?;
            // A marker may have taken the place of a null version.
            version.filter(|one| one.record.kind() != Kind::Marker).ok_or(Error::NoSuchVersion)?;
            let Some((_, head)) = read.head().filter(|(_, head)| head.kind() == Kind::Removed)
            else {
                return Ok(());
            };
            self.registers().preserve_head(set, key, &read, false).await?;
            let operation = OperationId(self.runtime().random_u128());
            let again = Record::encode(&Fields { operation, ..head.fields() });
            match self.registers().write_key(set, Write::shared(key.clone(), again, &read)).await {
                Err(Error::Busy) => {}
                outcome => return outcome,
            }
        }
        Err(Error::Busy)
    }

    /// Decides a slot of a key in a locked bucket. Every writer that read the bucket before it was locked then loses its
    /// slot, and learns of the lock by `Registers::versioning_after`. If the null version is the head, protecting it takes that slot.
    async fn fence_null_writers(&self, key: &Key) -> Result<()> {
        let read = self.registers().read_key(self.place.set, key).await?;
        match Version::of_head(&read).map(|head| head.name()) {
            Some(VersionName::Null) => Ok(()),
            None => self.fence_removals(key, VersionName::Null).await,
            name => {
                match self.update_version_or_marker(key, (true, true), name, |_, _| Ok(())).await {
                    // If the head was archived or removed meanwhile, that took the slot.
                    Ok(_) | Err(Error::NoSuchVersion) => Ok(()),
                    Err(error) => Err(error),
                }
            }
        }
    }
}

#[cfg(test)]
mod null_tests;
#[cfg(test)]
mod tests;
