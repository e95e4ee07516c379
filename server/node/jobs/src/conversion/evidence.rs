//! Checks that the copy of a converted key still exists when its files are removed later, and reports the
//! files that stay because it does not. A set may have been restored or given up since the conversion.

use basalt_engine::record::Record;
use basalt_engine::units::{Key, Keyspace, SetIndex};
use basalt_minio::Object;
use basalt_sets::error::{Error, Result};
use basalt_sets::format::epoch;
use basalt_sets::format::minio_stub::MinioStub;
use basalt_sets::warnings::Warning;
use basalt_store::minio::{awaits_import, records};
use bytes::Bytes;

use super::Converter;
use super::key::SourceBucket;
use super::verify::doubt;

const SUBJECT: &str = "MinIO's files";

impl Converter {
    /// Whether each version in the files is converted, or was deleted by a client. `found` is what an
    /// interrupted removal has left of them.
    pub(super) async fn is_still_converted(
        &self,
        (source, key): (&SourceBucket, &Bytes),
        found: &basalt_minio::Result<Object>,
    ) -> Result<bool> {
        let Some(bucket) = &source.now else { return Ok(true) };
        let home = self.store.objects().route_when_open(&bucket.name, key).await?;
        let (registers, set) = (home.registers(), home.place.set);
        let key = Key::new(Keyspace::Objects, bucket.incarnation, key);
        let read = registers.read_head(set, &key, home.place.first_drive, true).await?;
        let needs_files = |record: &Record| {
            record.kind().is_version() && MinioStub::needs_files(&record.extension())
        };
        if awaits_import(&read) || read.head().is_none_or(|(_, head)| needs_files(head)) {
            return Ok(false);
        }
        for version in found.iter().flat_map(|found| &found.versions) {
            let name = records::name_of(version);
            let id = records::version_id((&bucket.name, key.name()), version);
            let is_safe = match registers.version_named(set, &key, &read, name, true).await? {
                Some(copy) if needs_files(&copy.record) => false,
                Some(copy) if copy.record.version() == id => true,
                _ => !self.has_replaced_lost_set(set),
            };
            if !is_safe {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// On such a set, the absence of a version does not prove that a client deleted it.
    pub(super) fn has_replaced_lost_set(&self, set: SetIndex) -> bool {
        epoch::first_term(self.store.sets().epoch(set)) > 0
    }

    /// Raises the warning, and returns the reason for keeping the key's files.
    pub(super) fn keep_without_copy(&self) -> Error {
        let text = "Some of MinIO's files are kept, because Basalt has neither a copy of their \
                    objects nor a record of a delete. Run `basalt minio convert status`.";
        if self.store.sets().warnings().raise(Warning::KeptData, SUBJECT, text.to_owned()) {
            tracing::warn!(
                "MinIO's files may be the only copy of some objects, and are kept; see `basalt minio convert status`"
            );
        }
        doubt("Basalt has neither a copy of a version nor a record of its delete")
    }

    pub(super) async fn clear_warning_unless_kept(&self) -> Result<()> {
        let warnings = self.store.sets().warnings();
        if warnings.count(Warning::KeptData) > 0 && self.count_kept().await? == 0 {
            warnings.clear(Warning::KeptData, SUBJECT);
        }
        Ok(())
    }
}
