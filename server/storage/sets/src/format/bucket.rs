//! The encoding of a bucket's record, as specified in `docs/internals/object-format.md`. Format 1 builds
//! treat a bucket with fields after its versioning state as deleted, so those fields are written
//! only once all nodes are upgraded.

use basalt_engine::record::Record;
use basalt_engine::units::Incarnation;
use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::api::bucket_config::{DefaultEncryption, Lock, RulesRevision, Training};
use crate::api::versioning_exclusions::VersioningExclusions;
use crate::api::{Bucket, Versioning};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum State {
    Open,
    Closing,
    /// Drives that were offline when a closing was cancelled are being updated. The bucket accepts
    /// writes.
    Opening,
}

/// A bucket's record: incarnation (u64), created (u64), state (u8), versioning (u8; absent means
/// unset). Optional fields follow: the flags below (u8), quota in bytes (u64), object lock,
/// lifecycle revision (u64), replication revision (u64), encryption, and the prefixes excluded from
/// versioning.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Value {
    pub incarnation: Incarnation,
    pub created_ms: u64,
    pub state: State,
    pub versioning: Versioning,
    pub exempt: VersioningExclusions,
    pub quota_bytes: Option<u64>,
    pub lock: Option<Lock>,
    pub rules: Option<RulesRevision>,
    pub replication: Option<RulesRevision>,
    pub encryption: Option<DefaultEncryption>,
    /// Stored in the record's class, where earlier releases ignore it.
    pub training: Option<Training>,
}

const VALUE_BYTES: usize = 17;
/// Keys that end in a slash are exempt.
const FOLDERS: u8 = 1;
const QUOTA: u8 = 2;
const LOCK: u8 = 4;
const RULES: u8 = 8;
const REPLICATION: u8 = 16;
const ENCRYPTION: u8 = 32;
/// The class of a "closing" record whose bucket is really opening. Format 1 builds treat a bucket
/// in an unknown state as deleted; with this encoding they leave it to the operation in progress.
const OPENING_CLASS: u8 = 1;
/// The bit of the class that marks training data. The upper four bits then hold the data shards, or 0.
const TRAINING_CLASS: u8 = 2;

impl Value {
    pub(crate) fn class(&self) -> u8 {
        let training = |it: Training| TRAINING_CLASS | it.data_shards.unwrap_or(0) << 4;
        self.training.map_or(0, training)
            | if self.state == State::Opening { OPENING_CLASS } else { 0 }
    }

    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(VALUE_BYTES + 1);
        out.put_u64_le(self.incarnation.0);
        out.put_u64_le(self.created_ms);
        out.put_u8(match self.state {
            State::Open => 1,
            // Earlier releases would not recognise its class.
            State::Opening if self.training.is_some() => 3,
            State::Opening | State::Closing => 2,
        });
        out.put_u8(self.versioning as u8);
        let said = if self.exempt.folders { FOLDERS } else { 0 }
            | if self.quota_bytes.is_some() { QUOTA } else { 0 }
            | if self.lock.is_some() { LOCK } else { 0 }
            | if self.rules.is_some() { RULES } else { 0 }
            | if self.replication.is_some() { REPLICATION } else { 0 }
            | if self.encryption.is_some() { ENCRYPTION } else { 0 };
        if said != 0 || !self.exempt.prefixes.is_empty() {
            out.put_u8(said);
            if let Some(bytes) = self.quota_bytes {
                out.put_u64_le(bytes);
            }
            if let Some(lock) = self.lock {
                lock.encode_into(&mut out);
            }
            for revision in [self.rules, self.replication].into_iter().flatten() {
                out.put_u64_le(revision.0);
            }
            if let Some(encryption) = &self.encryption {
                encryption.encode_into(&mut out);
            }
            self.exempt.encode_prefixes_into(&mut out);
        }
        out.freeze()
    }

    pub fn bucket(&self, name: &str) -> Bucket {
        Bucket {
            name: name.to_owned(),
            created_ms: self.created_ms,
            incarnation: self.incarnation,
            versioning: self.versioning,
            exempt: self.exempt.clone(),
            quota_bytes: self.quota_bytes,
            lock: self.lock,
            rules: self.rules,
            replication: self.replication,
            encryption: self.encryption.clone(),
            training: self.training,
        }
    }

    /// The first field, also of a record whose other fields cannot be decoded.
    pub(crate) fn incarnation_in(record: &Record) -> Option<Incarnation> {
        record.metadata().try_get_u64_le().ok().map(Incarnation)
    }

    pub fn of(record: &Record) -> Option<Self> {
        let value = record.metadata();
        let (bytes, rest) = value.split_at_checked(VALUE_BYTES)?;
        let word = |at: usize| u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight"));
        let state = match bytes[16] {
            1 => State::Open,
            2 if record.class() & OPENING_CLASS != 0 => State::Opening,
            2 => State::Closing,
            3 => State::Opening,
            _ => return None,
        };
        let (versioning, rest) = match rest {
            [] => (Versioning::Unset, rest),
            [0, rest @ ..] => (Versioning::Unset, rest),
            [1, rest @ ..] => (Versioning::Enabled, rest),
            [2, rest @ ..] => (Versioning::Suspended, rest),
            _ => return None,
        };
        let (incarnation, created_ms) = (Incarnation(word(0)), word(8));
        let (said, mut rest) = rest.split_first().unwrap_or((&0, rest));
        if said & !(FOLDERS | QUOTA | LOCK | RULES | REPLICATION | ENCRYPTION) != 0 {
            return None;
        }
        let quota_bytes = match said & QUOTA {
            0 => None,
            _ => Some(rest.try_get_u64_le().ok()?),
        };
        let lock = match said & LOCK {
            0 => None,
            _ => Some(Lock::take(&mut rest)?),
        };
        let mut revision = |flag: u8| match said & flag {
            0 => Some(None),
            _ => rest.try_get_u64_le().ok().map(RulesRevision).map(Some),
        };
        let (rules, replication) = (revision(RULES)?, revision(REPLICATION)?);
        let encryption = match said & ENCRYPTION {
            0 => None,
            _ => Some(DefaultEncryption::take(&mut rest)?),
        };
        let exempt = VersioningExclusions::decode(said & FOLDERS != 0, rest)?;
        let data_shards = Some(record.class() >> 4).filter(|it| Training::DATA_SHARDS.contains(it));
        Some(Self {
            training: (record.class() & TRAINING_CLASS != 0).then_some(Training { data_shards }),
            incarnation,
            created_ms,
            state,
            versioning,
            exempt,
            quota_bytes,
            lock,
            rules,
            replication,
            encryption,
        })
    }
}
