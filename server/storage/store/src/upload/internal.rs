//! The store's own multipart uploads, which hold the payloads of a long copy. The parts have decided
//! records, so they are never orphans, and an interrupted copy can resume.

use basalt_engine::record::{Etag, Fields, Kind, PayloadForm, Record};
use basalt_engine::seam::Clock;
use basalt_engine::units::VersionId;
use basalt_sets::api::{Condition, StorageClass};
use basalt_sets::error::{Error, Result};
use basalt_sets::format::upload::{State, Upload};
use basalt_sets::register::records::blank;
use basalt_sets::register::write::Write;
use basalt_sets::staging::stage::Staged;
use bytes::Bytes;

use super::{UploadLocation, Uploads};

impl Uploads {
    /// Creates the upload, unless it exists.
    pub async fn begin_internal(&self, names: &UploadLocation, class: StorageClass) -> Result<()> {
        let (registers, set) = (self.registers(), names.place.set);
        let before = registers.read_key(set, &names.upload).await?;
        if before.live().is_some() {
            return Ok(());
        }
        let upload = Upload {
            state: State::Open,
            class,
            checksum: None,
            attributes: Bytes::new(),
            protection: Default::default(),
            envelope: None,
        };
        let record = registers.system_record(upload.encode());
        let write = Write::staged(names.upload.clone(), record, Condition::Absent, &before, None);
        match registers.write_key(set, write).await {
            // Another node has created it.
            Err(Error::PreconditionFailed) => Ok(()),
            written => written,
        }
    }

    /// The record of a part. Its `source` identifies the data that was copied.
    pub fn internal_part(
        &self,
        names: &UploadLocation,
        source: VersionId,
        class: StorageClass,
        staged: &Staged,
    ) -> Record {
        let layout = staged.layout.clone().expect("a payload is not empty");
        Record::encode(&Fields {
            version: source,
            class: class as u8,
            incarnation: names.incarnation,
            size: layout.bytes,
            etag: Etag { md5: staged.sums.md5, parts: 0 },
            form: PayloadForm::Inline,
            payloads: vec![layout],
            ..blank(Kind::Data, staged.operation, self.runtime().wall().0).fields()
        })
    }
}
