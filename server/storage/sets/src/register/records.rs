//! Builds the records that writes propose: system records, tombstones and the next version of a
//! key.

use basalt_engine::record::{
    Etag, ExternalVersionId, Fields, Kind, ObjectLockState, PayloadForm, Record,
};
use basalt_engine::seam::{Clock, Random};
use basalt_engine::units::{Incarnation, Key, OperationId, SetIndex, Slot, VersionId};
use bytes::Bytes;

use super::Registers;
use super::head::KeyRead;
use super::noncurrent::lineage_after;
use super::position::Position;
use crate::api::Versioning;
use crate::error::{Error, Result};
use crate::format::replication_status::VersionReplication;
use crate::rules::NS_PER_MS;
use crate::rules::replication::uuid;
use crate::version::{VersionName, is_null};

impl Registers {
    /// A record that holds only a system value. Its ETag differs with each write, so that
    /// conditions work as they do on objects.
    pub fn system_record(&self, value: Bytes) -> Record {
        let operation = OperationId(self.runtime().random_u128());
        Record::encode(&Fields {
            operation,
            version: VersionId(operation.0),
            kind: Kind::Data,
            class: 0,
            incarnation: Incarnation::default(),
            lineage: None,
            modified_ms: self.runtime().wall().0,
            size: 0,
            etag: Etag { md5: operation.0.to_le_bytes(), parts: 0 },
            form: PayloadForm::None,
            payloads: Vec::new(),
            checksums: Bytes::new(),
            metadata: value,
            extension: Default::default(),
        })
    }

    /// A record that marks its key as deleted.
    pub fn tombstone(&self) -> Record {
        let operation = OperationId(self.runtime().random_u128());
        blank(Kind::Tombstone, operation, self.runtime().wall().0)
    }

    /// The fields of a new version that is proposed after the head in `read`. Fails as an unmet
    /// precondition if the key already has a version with its external id.
    pub async fn next_version_fields(
        &self,
        (set, key): (SetIndex, &Key),
        read: &KeyRead,
        versioning: Versioning,
        record: &Record,
    ) -> Result<Fields> {
        let mut lineage = lineage_after(versioning, read.head());
        if let (Some(id), Some(lineage)) = (record.extension().external_id, &mut lineage) {
            if id != own_id(record.version()) {
                Box::pin(self.check_unused(set, key, read, id)).await?;
            }
            lineage.has_external_ids = true;
        }
        let mut fields = Fields { lineage, ..record.fields() };
        let mut state = VersionReplication::of(record.metadata());
        let has_external_ids = lineage.is_some_and(|lineage| lineage.has_external_ids);
        if has_external_ids || state.expiry_of.is_some() {
            let highest = match Box::pin(self.highest_position((set, key), read)).await {
                // An unreadable noncurrent version must not stop expiry. The marker then ranks by
                // its time.
                Err(_) if !has_external_ids => None,
                highest => highest?,
            };
            rank_after(highest, read.next_slot(key), &mut state, &mut fields);
            if state != VersionReplication::default() {
                state.write(&mut fields);
            }
        }
        Ok(fields)
    }

    /// Fails if the key whose head was `read` has a version of that id.
    pub(crate) async fn check_unused(
        &self,
        set: SetIndex,
        key: &Key,
        read: &KeyRead,
        id: ExternalVersionId,
    ) -> Result<()> {
        match self.version_named(set, key, read, name_of(id)?, false).await? {
            Some(_) => Err(Error::PreconditionFailed),
            None => Ok(()),
        }
    }

    /// The versioning state for a write after the head in `read`, by a writer that read the bucket
    /// earlier. Object lock may have been enabled since, and the null version that this write would
    /// replace may be under retention or legal hold.
    pub async fn versioning_after(
        &self,
        key: &Key,
        read: &KeyRead,
        versioning: Versioning,
    ) -> Result<Versioning> {
        let may_replace_protected = |head: &Record| match head.kind() {
            Kind::Removed => true,
            kind if !kind.is_version() => false,
            _ => !is_null(head) || head.extension().protection != ObjectLockState::default(),
        };
        let is_locked = versioning != Versioning::Enabled
            && read.head().is_some_and(|(_, head)| may_replace_protected(head))
            && Box::pin(self.bucket_of(key)).await?.lock.is_some();
        Ok(if is_locked { Versioning::Enabled } else { versioning })
    }
}

/// A record with no payload or metadata.
pub fn blank(kind: Kind, operation: OperationId, modified_ms: u64) -> Record {
    Record::encode(&Fields {
        operation,
        version: VersionId(operation.0),
        kind,
        class: 0,
        incarnation: Incarnation::default(),
        lineage: None,
        modified_ms,
        size: 0,
        etag: Etag::default(),
        form: PayloadForm::None,
        payloads: Vec::new(),
        checksums: Bytes::new(),
        metadata: Bytes::new(),
        extension: Default::default(),
    })
}

/// The external id of a version that is replicated from its creation on. It is a UUID, because
/// MinIO accepts no other form.
pub fn own_id(version: VersionId) -> ExternalVersionId {
    ExternalVersionId::new(uuid(version.0).as_bytes()).expect("a UUID is short, and ASCII")
}

/// Ranks the new version in `slot` against the `highest` position that its key has.
fn rank_after(
    highest: Option<Position>,
    slot: Slot,
    state: &mut VersionReplication,
    fields: &mut Fields,
) {
    if state.is_replica {
        state.is_late = Some(Position::of(slot, &Record::encode(fields), None)) < highest;
    } else if let Some(hidden) = highest.filter(|_| state.expiry_of.is_some()) {
        (state.stamps.order_ns, state.expiry_of) = (Some(hidden.time_ns), Some(hidden.tie_break));
    } else {
        // Advance by a whole millisecond, because a target of release 0.1.0 compares only those.
        fields.modified_ms = fields.modified_ms.max(highest.map_or(0, Position::next_ms));
        // Store the position, so that a deleted version still in some core's index cannot raise it.
        state.stamps.order_ns =
            (!state.pending.is_empty()).then_some(fields.modified_ms * NS_PER_MS);
    }
}

pub fn name_of(id: ExternalVersionId) -> Result<VersionName> {
    let name = VersionName::parse(id.as_str()).filter(|name| *name != VersionName::Null);
    name.ok_or(Error::InvalidAnnex("the version id is not a UUID, a ULID or an S3 version id"))
}
