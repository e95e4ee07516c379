//! Creates the buckets of a MinIO deployment.

use basalt_sets::api::Versioning;
use basalt_sets::api::bucket_config::Lock;
use basalt_sets::api::versioning_exclusions::VersioningExclusions;
use basalt_sets::error::{Error, Result};
use basalt_sets::format::bucket::{State, Value};
use basalt_sets::sets::Feature;
use futures_util::future::LocalBoxFuture;

use super::{ATTEMPTS, Buckets};
use crate::minio::Phase;

impl Buckets {
    /// Has no effect if the bucket exists or the import has finished.
    pub fn import_from_minio<'a>(
        &'a self,
        name: &'a str,
        created_ms: u64,
        versioning: Versioning,
        exempt: VersioningExclusions,
        lock: Option<Lock>,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let minio = self.minio();
            self.sets().require(Feature::MINIO_BUCKETS).await?;
            minio.note_bucket(name, false).await?;
            let value = Value {
                incarnation: minio.incarnation(name),
                created_ms,
                state: State::Open,
                versioning,
                exempt,
                quota_bytes: None,
                lock,
                rules: None,
                replication: None,
                encryption: None,
                training: None,
            };
            for _ in 0..ATTEMPTS {
                // In this order, so that a bucket which a client has deleted stays deleted.
                let (before, existing) = self.registers().bucket_value(name).await?;
                if minio.takeover("import a bucket").await?.phase != Phase::Importing {
                    return Ok(());
                }
                let value = existing.as_ref().unwrap_or(&value);
                match self.registers().write_bucket(name, value, &before).await {
                    Err(Error::Conflict) => {}
                    written => return written.map(drop),
                }
            }
            Err(Error::Conflict)
        })
    }
}
