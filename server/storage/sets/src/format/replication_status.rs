//! A version's replication status: whether it is a replica, which targets have it, and which are
//! pending. It is stored in the record's metadata (`docs/internals/object-format.md`).
//!
//! Invariant: a record is marked as pending replication exactly while its status names a pending
//! target.

use basalt_engine::record::{ExternalVersionId, Fields, PendingFlags};
use bytes::Bytes;

use super::metadata::{STATUS, replication_in, with_replication};
use crate::rules::merge::Stamps;
use crate::rules::replication::{TargetId, Targets};

const REPLICA: &str = "REPLICA";
const FAILED: &str = "FAILED";
const RESYNCED: &str = "resynced";
const STAMPED: &str = "stamped";
const LATE: &str = "late";
const IMPORTING: &str = "importing";
const RELEASED: &str = "released";

/// Whether decoded metadata is that of a replica.
pub(crate) fn is_replica(metadata: &[(String, String)]) -> bool {
    metadata.iter().any(|(name, value)| name == STATUS && value == REPLICA)
}

#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct VersionReplication {
    pub is_replica: bool,
    /// The last try to send it did.
    pub has_failed: bool,
    /// Its legal hold was lifted here. Unless so, a target keeps one that it has.
    pub is_released: bool,
    /// The targets that lack the version, or its current tags or protection.
    pub pending: Targets,
    pub arrived: Targets,
    /// In an upload alone: the id of the replica that it is to become.
    pub id_to_be: Option<ExternalVersionId>,
    pub stamps: Stamps,
    /// The replica arrived after a version with a higher position.
    pub is_late: bool,
    /// While this record is the head, newer versions of its key are only in MinIO's files.
    pub is_import_incomplete: bool,
    /// Marks a delete marker that expiry created: the tie-break of the version that it hides.
    pub expiry_of: Option<u64>,
}

impl VersionReplication {
    pub fn replica() -> Self {
        Self { is_replica: true, ..Self::default() }
    }

    pub fn of(metadata: Bytes) -> Self {
        let Some((status, words)) = replication_in(metadata) else { return Self::default() };
        let after = |sign| words.split(' ').filter_map(move |word| word.strip_prefix(sign));
        let number = |sign| after(sign).find_map(|digits| u64::from_str_radix(digits, 16).ok());
        let stamp = |sign| number(sign).unwrap_or_default();
        Self {
            stamps: Stamps {
                order_ns: number('@'),
                tags_ms: stamp('T'),
                retention_ms: stamp('R'),
                bypass_ms: stamp('B'),
                hold_ms: stamp('H'),
                sent_as: after('<').find_map(TargetId::parse),
                is_resynced: words.split(' ').any(|word| word == RESYNCED),
                are_dropped: after('-').next().is_some()
                    && words.split(' ').all(|word| word != STAMPED),
            },
            is_late: words.split(' ').any(|word| word == LATE),
            is_import_incomplete: words.split(' ').any(|word| word == IMPORTING),
            expiry_of: number('X'),
            is_replica: status == REPLICA,
            has_failed: status == FAILED,
            is_released: words.split(' ').any(|word| word == RELEASED),
            pending: after('-').filter_map(TargetId::parse).collect(),
            arrived: after('+').filter_map(TargetId::parse).collect(),
            id_to_be: after('=').find_map(|id| ExternalVersionId::new(id.as_bytes())),
        }
    }

    /// Whether `target` may have the version from this deployment.
    pub fn may_have_sent(&self, target: TargetId) -> bool {
        !self.is_replica || self.pending.contains(&target) || self.arrived.contains(&target)
    }

    /// The status that clients see.
    fn status(&self) -> Option<&'static str> {
        match (self.is_replica, self.pending.is_empty()) {
            (true, _) => Some(REPLICA),
            (false, false) => Some(if self.has_failed { FAILED } else { "PENDING" }),
            (false, true) => (!self.arrived.is_empty()).then_some("COMPLETED"),
        }
    }

    /// The same metadata with this replication status.
    pub fn among(&self, metadata: Bytes) -> Bytes {
        let pending = self.pending.iter().map(|target| format!("-{target}"));
        let arrived = self.arrived.iter().map(|target| format!("+{target}"));
        let id = self.id_to_be.map(|id| format!("={}", id.as_str()));
        let released = (self.is_released && !self.pending.is_empty()).then(|| RELEASED.to_owned());
        let Stamps {
            order_ns,
            tags_ms,
            retention_ms,
            bypass_ms,
            hold_ms,
            sent_as,
            is_resynced,
            are_dropped,
        } = self.stamps;
        let resynced = is_resynced.then(|| RESYNCED.to_owned());
        let sent_as = sent_as.map(|target| format!("<{target}"));
        let stamps = [('T', tags_ms), ('R', retention_ms), ('B', bypass_ms), ('H', hold_ms)]
            .map(|(sign, ms)| (sign, (ms > 0).then_some(ms)));
        let numbers = [('@', order_ns), ('X', self.expiry_of)]
            .into_iter()
            .chain(stamps)
            .filter_map(|(sign, number)| Some(format!("{sign}{:x}", number?)));
        let stamped = (!are_dropped && !self.pending.is_empty()).then(|| STAMPED.to_owned());
        let late = self.is_late.then(|| LATE.to_owned());
        let words = pending.chain(arrived).chain(released).chain(id).chain(numbers).chain(late);
        let words = words.chain(self.is_import_incomplete.then(|| IMPORTING.to_owned()));
        let words =
            words.chain(sent_as).chain(resynced).chain(stamped).collect::<Vec<_>>().join(" ");
        let status = self.status().or((!words.is_empty()).then_some(""));
        with_replication(metadata, status.map(|status| (status, words.as_str())))
    }

    pub fn write(&self, fields: &mut Fields) {
        fields.metadata = self.among(fields.metadata.clone());
        fields.extension.pending = match self.pending.is_empty() {
            true => fields.extension.pending.without(PendingFlags::REPLICATION),
            false => fields.extension.pending.with(PendingFlags::REPLICATION),
        };
    }
}
