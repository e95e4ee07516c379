//! The metadata file of an export: one line of JSON for each object, version and delete marker.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufWriter, Write};

use basalt_encoding::date;
use basalt_engine::record::RetentionMode;
use basalt_store::StorageClass;
use serde_json::json;

use super::directory::Directory;
use super::listing::Item;
use super::names::RelativePath;

pub(super) struct MetadataFile(RefCell<BufWriter<File>>);

impl MetadataFile {
    pub(super) fn create(directory: &Directory) -> io::Result<Self> {
        Ok(Self(BufWriter::new(directory.create_own("metadata.jsonl")?).into()))
    }

    pub(super) fn add(
        &self,
        bucket: &str,
        item: &Item,
        path: Option<&RelativePath>,
    ) -> io::Result<()> {
        let (object, (headers, tags)) = (&item.object, item.object.attributes());
        let retention = object.protection.retention.map(|retention| {
            let mode = match retention.mode {
                RetentionMode::Governance => "GOVERNANCE",
                RetentionMode::Compliance => "COMPLIANCE",
            };
            json!({ "mode": mode, "until": date::iso(retention.until_ms) })
        });
        let line = json!({
            "bucket": bucket,
            "key": String::from_utf8_lossy(&object.key),
            "path": path.map(RelativePath::to_string),
            "versionId": item.version.map(|version| version.to_string()),
            "isLatest": item.is_latest,
            "isDeleteMarker": item.is_marker,
            "size": object.size,
            "etag": object.etag.to_string(),
            "lastModified": date::iso(object.modified_ms),
            "storageClass": match object.class {
                StorageClass::Standard => "STANDARD",
                StorageClass::ReducedRedundancy => "REDUCED_REDUNDANCY",
            },
            "headers": BTreeMap::from_iter(headers),
            "tags": BTreeMap::from_iter(tags),
            "retention": retention,
            "legalHold": object.protection.is_held,
        });
        writeln!(self.0.borrow_mut(), "{line}")
    }

    pub(super) fn finish(self) -> io::Result<()> {
        self.0.into_inner().flush()
    }
}
