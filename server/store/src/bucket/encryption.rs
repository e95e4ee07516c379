//! A bucket's default encryption. It is stored in the bucket's record, which every write reads
//! anyway. Whether the bucket blocks SSE-C is a separate setting, which only SSE-C writes read.

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

use super::Buckets;
use crate::api::bucket_config::DefaultEncryption;
use crate::encryption::RequestedEncryption;
use crate::error::{EncryptionError, Result};
use crate::format::bucket::Value;
use crate::sets::Feature;

/// Holds `SSE-C` or `NONE`. Nodes of earlier releases could not read a bucket record with another bit.
const BLOCKED: &str = "blocked-encryption";

impl Buckets {
    /// Whether an object that is written to the bucket now is encrypted.
    pub async fn encrypts(&self, bucket: &str) -> Result<bool> {
        let default = self.get(bucket).await?.encryption;
        Ok(self
            .keyring()
            .effective_encryption(default.as_ref().map(DefaultEncryption::asked))
            .is_some())
    }

    /// Whether the bucket refuses new SSE-C objects; `None` if that was not configured.
    pub async fn blocks_customer_keys(&self, bucket: &str) -> Result<Option<bool>> {
        Ok(self.setting(bucket, BLOCKED).await?.map(|stored| stored != "NONE"))
    }

    pub async fn block_customer_keys(&self, bucket: &str, blocks: Option<bool>) -> Result<()> {
        let stored = blocks.map(|blocks| Bytes::from(if blocks { "SSE-C" } else { "NONE" }));
        self.set_setting(bucket, BLOCKED, stored).await
    }

    /// Fails if the request brings a customer's key for a write to a bucket that blocks SSE-C.
    pub(crate) async fn check_not_blocked(&self, bucket: &str) -> Result<()> {
        let is_blocked =
            matches!(self.requested_encryption(), Some(RequestedEncryption::Customer(_)))
                && Box::pin(self.cached_setting(bucket, BLOCKED))
                    .await?
                    .is_some_and(|stored| stored != "NONE");
        if is_blocked { Err(EncryptionError::Blocked.into()) } else { Ok(()) }
    }

    /// Sets the default encryption for writes that start after this returns. Existing objects do
    /// not change. `named` is the expected name of the master key.
    pub fn set_encryption<'a>(
        &'a self,
        bucket: &'a str,
        encryption: Option<DefaultEncryption>,
        named: Option<&'a str>,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            if encryption.is_some() {
                self.get(bucket).await?;
                self.keyring().master_key(named)?;
                self.sets().require(Feature::DEFAULT_ENCRYPTION).await?;
                // Nothing is set by which no write could go.
                self.keyring().kek_for_write().await?;
            }
            let change = |value| Value { encryption: encryption.clone(), ..value };
            self.change_bucket(bucket, &change).await.map(drop)
        })
    }
}
