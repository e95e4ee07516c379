//! Tier references, which track tier chunks independently of their version, since that may be
//! deleted at any time. All attempts that use the same reference send identical bytes.
//!
//! A reference is a cluster record if there is only one erasure set, or while a node of an earlier
//! release is connected. It is then named after the record whose transition has started. All
//! others are in [`super::set_reference`].

use basalt_engine::units::{Incarnation, OperationId};
use basalt_sets::format::tier_stub::{Stub, put_text, take_text};
use basalt_sets::version::VersionName;
use bytes::{Buf, BufMut, Bytes};

pub(crate) const FOLDER: &str = basalt_sets::format::set_keys::TIER_REFERENCES;
/// Begins the name of a reference to an object that MinIO put on the tier.
pub(crate) const MINIO_PREFIX: &str = "minio-";

pub(crate) struct TierReference {
    pub stub: Stub,
    pub incarnation: Incarnation,
    pub bucket: String,
    pub version: VersionName,
    pub key: Bytes,
}

pub(crate) fn folder_of(tier: &str) -> String {
    format!("{FOLDER}{tier}/")
}

pub(crate) fn name_of(tier: &str, id: OperationId) -> String {
    format!("{}{:032x}", folder_of(tier), id.0)
}

impl TierReference {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        self.stub.encode_into(&mut out);
        out.put_u64_le(self.incarnation.0);
        put_text(&self.bucket, &mut out);
        put_text(&self.version.to_string(), &mut out);
        out.put_slice(&self.key);
        out.into()
    }

    pub(crate) fn decode(mut bytes: Bytes) -> Option<Self> {
        Some(Self {
            stub: Stub::take(&mut bytes)?,
            incarnation: Incarnation(bytes.try_get_u64_le().ok()?),
            bucket: take_text(&mut bytes)?,
            version: VersionName::parse(&take_text(&mut bytes)?)?,
            key: bytes,
        })
    }
}
