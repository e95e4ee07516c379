//! The two documents of Veeam's Smart Object Storage API, from which Veeam learns the capacity of a bucket. They are
//! generated for a GET or HEAD that finds no stored object under their keys, and appear in no listing.

use crate::s3::object::ObjectApi;
use basalt_engine::handle::RuntimeHandle;
use basalt_engine::record::{Etag, Protection};
use basalt_engine::seam::{Aside, Clock, Random, Runtime, Spawn};
use basalt_engine::units::OperationId;
use basalt_net::mailbox::Mailbox;
use bytes::Bytes;
use md5::{Digest, Md5};
use serde_json::Value;

use super::Asked;
use crate::admin::Question;
use crate::object::{ObjectInfo, StorageClass};
use crate::s3::Server;
use crate::s3::answer::{Answer, AnswerBody};
use crate::s3::auth::Authorized;
use crate::s3::error::{Code, Failure};
use crate::s3::xml::Writer;

const FOLDER: &[u8] = b".system-d26a9498-cb7c-4a87-a44a-8ae204f5ba6c/";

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
        asked: &Asked<'_>,
        authorized: &Authorized,
        failure: Failure,
    ) -> Result<Answer, Failure> {
        let is_wanted = failure.code == Code::NoSuchKey && !authorized.asker().is_anonymous();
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
            *answer.body_mut() = AnswerBody::whole(bytes);
        }
        Ok(answer)
    }

    async fn space(&self, bucket: &str) -> Result<Space, Failure> {
        let bucket = self.store.bucket(bucket).await?;
        if let Some(capacity) = bucket.quota_bytes {
            let used = self.store.bucket_usage(bucket.incarnation).await?.bytes;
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
fn system() -> String {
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
        protection: Protection::default(),
        legal_hold: None,
        envelope: None,
        tier: None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::s3::testing::ALICE;
    use crate::s3::testing::world::{etag, refused, world};

    fn target(file: &str) -> String {
        format!("/bucket/{}{file}", FOLDER.escape_ascii())
    }

    #[test]
    fn the_documents_are_generated_unless_an_object_is_stored() {
        let (world, system) = (world(), target("system.xml"));
        let get = world.ask("GET", &system, &[], b"");
        assert_eq!((get.element("CapacityInfo"), get.header("etag")), ("true", &*etag(&get.body)));
        let head = world.ask("HEAD", &system, &[], b"");
        assert_eq!(head.header("content-length"), get.body.len().to_string());
        assert_eq!(world.ask("GET", &system, &[("range", "bytes=2-4")], b"").text(), "xml");
        refused(&world.ask("GET", &target("other.xml"), &[], b""), 404, "NoSuchKey");
        refused(&world.ask_as(ALICE, "GET", &system, &[], b""), 403, "AccessDenied");
        let public = br#"{"Statement": {"Effect": "Allow", "Principal": "*", "Action": "s3:*", "Resource": "*"}}"#;
        world.ask("PUT", "/bucket?policy", &[], public);
        refused(&world.ask_unsigned("GET", &system, &[], b""), 404, "NoSuchKey");
        world.ask("PUT", &system, &[], b"own");
        assert_eq!(world.ask("GET", &system, &[], b"").text(), "own");
    }

    #[test]
    fn a_quota_is_the_capacity() {
        let world = world();
        let store = world.store.clone();
        let set = async move { store.set_quota("bucket", Some(1000)).await };
        world.simulation.block_on(&world.runtime, set).unwrap();
        world.ask("PUT", "/bucket/key", &[], b"data");
        world.let_readers_go();
        let answer = world.ask("GET", &target("capacity.xml"), &[], b"");
        assert_eq!(
            ["Capacity", "Available", "Used"].map(|name| answer.element(name)),
            ["1000", "996", "4"]
        );
    }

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
