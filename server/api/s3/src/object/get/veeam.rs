//! The two documents of Veeam's Smart Object Storage API, from which Veeam learns the capacity of a bucket. They are
//! generated for a GET or HEAD that finds no stored object under their keys, and appear in no listing.

use basalt_encoding::xml::Writer;
use basalt_engine::record::{Etag, ObjectLockState};
use basalt_engine::seam::Clock;
use basalt_engine::units::OperationId;
use basalt_store::{ObjectInfo, StorageClass};
use bytes::Bytes;
use md5::{Digest, Md5};
use serde_json::Value;

use super::ReadParameters;
use crate::auth::Authorized;
use crate::error::{Code, S3Error};
use crate::object::ObjectApi;
use crate::protocol::response::{S3Response, S3ResponseBody};

pub const FOLDER: &[u8] = b".system-d26a9498-cb7c-4a87-a44a-8ae204f5ba6c/";

/// In bytes of objects.
#[derive(Default, PartialEq, Eq, Debug)]
struct Space {
    capacity: u64,
    available: u64,
    used: u64,
}

impl ObjectApi {
    /// The answer to a read that ended in `failure`. Anonymous readers do not learn the capacity.
    pub(super) async fn generate_or_fail(
        &self,
        asked: &ReadParameters<'_>,
        authorized: &Authorized,
        failure: S3Error,
    ) -> Result<S3Response, S3Error> {
        let is_wanted = failure.code == Code::NoSuchKey && !authorized.requester().is_anonymous();
        let document = match asked.request.key().strip_prefix(FOLDER).filter(|_| is_wanted) {
            Some(b"system.xml") => system(),
            Some(b"capacity.xml") => Box::pin(self.space(asked.request.bucket())).await?.document(),
            _ => return Err(failure),
        };
        let info = describe(&document, self.store.runtime().wall().0);
        let sent = asked.select(&info, &[])?;
        let mut answer = asked.head_of_answer(&info, &[], sent)?;
        if let Some(span) = sent.span(&info) {
            let bytes = Bytes::from(document).slice(span.start as usize..span.end as usize);
            *answer.body_mut() = S3ResponseBody::whole(bytes);
        }
        Ok(answer)
    }

    async fn space(&self, bucket: &str) -> Result<Space, S3Error> {
        let bucket = self.store.buckets().get(bucket).await?;
        if let Some(capacity) = bucket.quota_bytes {
            let used = self.store.buckets().usage(bucket.incarnation).await?.bytes;
            return Ok(Space { capacity, available: capacity.saturating_sub(used), used });
        }
        let info = (self.storage_info)().await?;
        Ok(Space::of_drives(&serde_json::from_str(&info).expect("the server wrote it")))
    }
}

impl Space {
    /// The space on the online drives in a `storageinfo` message, less the parity of the standard class.
    fn of_drives(info: &Value) -> Self {
        let mut space = Self::default();
        for drive in info["Disks"].as_array().into_iter().flatten() {
            let pool = drive["pool_index"].as_u64().unwrap_or_default() as usize;
            let of_pool = |name| info["Backend"][name][pool].as_u64().unwrap_or(1);
            let usable = |name| {
                drive[name].as_u64().unwrap_or_default() * of_pool("StandardSCData")
                    / of_pool("DrivesPerSet")
            };
            space.capacity += usable("totalspace");
            space.available += usable("availspace");
        }
        Self { used: space.capacity.saturating_sub(space.available), ..space }
    }

    fn document(&self) -> String {
        let mut xml = Writer::document("CapacityInfo", None);
        xml.number("Capacity", self.capacity);
        xml.number("Available", self.available);
        xml.number("Used", self.used);
        xml.finish()
    }
}

/// Veeam expects the quotation marks.
pub fn system() -> String {
    let mut xml = Writer::document("SystemInfo", None);
    xml.text("ProtocolVersion", "\"1.0\"");
    xml.text("ModelName", concat!("\"Basalt ", env!("CARGO_PKG_VERSION"), "\""));
    xml.element("ProtocolCapabilities", |xml| {
        xml.flag("CapacityInfo", true);
        xml.flag("UploadSessions", false);
        xml.flag("IAMSTS", false);
    });
    xml.finish()
}

fn describe(document: &str, modified_ms: u64) -> ObjectInfo {
    ObjectInfo {
        operation: OperationId(0),
        size: document.len() as u64,
        etag: Etag { md5: Md5::digest(document).into(), parts: 0 },
        modified_ms,
        class: StorageClass::Standard,
        version: None,
        metadata: vec![("content-type".to_owned(), "application/xml".to_owned())],
        tags: Vec::new(),
        checksums: Vec::new(),
        checksum_parts: 0,
        only_part_checksums: Vec::new(),
        protection: ObjectLockState::default(),
        legal_hold: None,
        stamps: basalt_store::Stamps::default(),
        envelope: None,
        tier: None,
        restore: None,
        is_unconverted: false,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_capacity_of_drives_is_counted_without_parity() {
        let drive = |pool| json!({ "pool_index": pool, "totalspace": 1000, "availspace": 400 });
        let info = json!({
            "Disks": [drive(0), drive(1), { "pool_index": 1 }],
            "Backend": { "StandardSCData": [2, 6], "DrivesPerSet": [4, 8] },
        });
        assert_eq!(Space::of_drives(&info), Space { capacity: 1250, available: 500, used: 750 });
    }
}
