//! The parts of a bucket's configuration that are stored in its record.

use basalt_engine::read_copy::READ_COPY_DATA_SHARDS_MIN;
use basalt_engine::record::{ObjectLockState, Retention, RetentionMode, SMALL_SHARD_BYTES_MAX};
use basalt_engine::units::Incarnation;
use bytes::{Buf, BufMut, BytesMut};

use super::DAY_MS;
use crate::encryption::{RequestedEncryption, key_name_in};

/// The mark of a bucket with training data, whose small objects have read copies from their PUT on.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Training {
    /// The data shards of small objects, within [`Self::DATA_SHARDS`]. `None` for as many as usual.
    pub data_shards: Option<u8>,
}

impl Training {
    pub const DATA_SHARDS: std::ops::RangeInclusive<u8> = READ_COPY_DATA_SHARDS_MIN..=15;

    /// The most data shards for a payload of `bytes`. It gets more than were chosen if its shards would
    /// otherwise be too long to be read in one round trip.
    pub fn data_shards_max(self, bytes: u64) -> u8 {
        let needed = u8::try_from(bytes.div_ceil(SMALL_SHARD_BYTES_MAX)).unwrap_or(u8::MAX);
        self.data_shards.map_or(u8::MAX, |chosen| chosen.max(needed))
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DefaultEncryption {
    /// The master key as it was named, which may be not at all; `None` for S3's `AES256`.
    pub master_key: Option<String>,
    /// S3's `BucketKeyEnabled`. It is reported back and has no effect, since no object needs a
    /// request to a key service.
    pub has_bucket_key: bool,
}

impl DefaultEncryption {
    pub fn asked(&self) -> RequestedEncryption {
        match self.master_key.as_deref().map(key_name_in) {
            None => RequestedEncryption::Server,
            Some("") => RequestedEncryption::Master { name: None, context: String::new() },
            Some(name) => RequestedEncryption::BucketKey(name.to_owned()),
        }
    }

    /// Bits (u8: 1 by the master key's name, 2 bucket key), then that name with its length (u16).
    pub(crate) fn encode_into(&self, out: &mut BytesMut) {
        out.put_u8(u8::from(self.master_key.is_some()) | u8::from(self.has_bucket_key) << 1);
        if let Some(name) = &self.master_key {
            out.put_u16_le(u16::try_from(name.len()).expect("it is that of the master key"));
            out.put_slice(name.as_bytes());
        }
    }

    pub(crate) fn take(bytes: &mut &[u8]) -> Option<Self> {
        let bits = bytes.try_get_u8().ok().filter(|bits| *bits < 4)?;
        let mut master_key = None;
        if bits & 1 != 0 {
            let length = bytes.try_get_u16_le().ok()?;
            let name = bytes.split_off(..usize::from(length))?;
            master_key = Some(String::from_utf8(name.to_vec()).ok()?);
        }
        Some(Self { master_key, has_bucket_key: bits & 2 != 0 })
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Lock {
    /// The retention of a version whose writer names none.
    pub default: Option<(RetentionMode, Period)>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Period {
    Days(u16),
    Years(u16),
}

impl Period {
    /// Years have as many leap days as they can have: no calendar makes them longer.
    fn days(self) -> u64 {
        match self {
            Self::Days(days) => days.into(),
            Self::Years(years) => (u64::from(years) * (4 * 365 + 1)).div_ceil(4),
        }
    }
}

impl Lock {
    /// The protection of a version written at `now_ms`, given what the request `asked` for.
    pub fn protection(self, asked: ObjectLockState, now_ms: u64) -> ObjectLockState {
        let default = self
            .default
            .map(|(mode, period)| Retention { mode, until_ms: now_ms + period.days() * DAY_MS });
        // An upload may outlast what it has asked for.
        let binding = asked.retention.filter(|asked| now_ms < asked.until_ms);
        ObjectLockState { retention: binding.or(default).or(asked.retention), ..asked }
    }

    /// The default's mode (u8; 0: there is none, and nothing follows), its unit (u8) and how many of that (u16).
    pub(crate) fn encode_into(self, out: &mut BytesMut) {
        let Some((mode, period)) = self.default else { return out.put_u8(0) };
        out.put_u8(match mode {
            RetentionMode::Governance => 1,
            RetentionMode::Compliance => 2,
        });
        let (unit, count) = match period {
            Period::Days(days) => (1, days),
            Period::Years(years) => (2, years),
        };
        out.put_u8(unit);
        out.put_u16_le(count);
    }

    pub(crate) fn take(bytes: &mut &[u8]) -> Option<Self> {
        let mode = match bytes.try_get_u8().ok()? {
            0 => return Some(Self { default: None }),
            1 => RetentionMode::Governance,
            2 => RetentionMode::Compliance,
            _ => return None,
        };
        let period = match (bytes.try_get_u8().ok()?, bytes.try_get_u16_le().ok()?) {
            (1, days) => Period::Days(days),
            (2, years) => Period::Years(years),
            _ => return None,
        };
        Some(Self { default: Some((mode, period)) })
    }
}

/// A bucket and its quota.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Quota {
    pub bucket: Incarnation,
    pub bytes_max: Option<u64>,
}

/// Identifies a revision of rules, uniquely across all buckets.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct RulesRevision(pub u64);

impl RulesRevision {
    pub fn setting(self) -> String {
        format!("lifecycle/{:016x}", self.0)
    }

    pub fn presentation(self) -> String {
        format!("lifecycle-presentation/{:016x}", self.0)
    }
}
