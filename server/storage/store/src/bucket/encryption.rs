//! A bucket's default encryption. It is stored in the bucket's record, which every write reads
//! anyway. Whether the bucket blocks SSE-C is a separate setting, which only SSE-C writes read.

use basalt_sets::api::bucket_config::DefaultEncryption;
use basalt_sets::encryption::RequestedEncryption;
use basalt_sets::error::{EncryptionError, Error, Result};
use basalt_sets::format::bucket::Value;
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

use super::Buckets;
use super::setting_table::BucketSetting;

/// Nodes of earlier releases could not read a bucket record with another bit.
const BLOCKED: BucketSetting = BucketSetting::BlockedEncryption;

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
        Ok(self.setting(bucket, BLOCKED.name()).await?.map(|stored| stored != "NONE"))
    }

    pub async fn block_customer_keys(&self, bucket: &str, blocks: Option<bool>) -> Result<()> {
        let stored = blocks.map(|blocks| Bytes::from(if blocks { "SSE-C" } else { "NONE" }));
        self.set_setting(bucket, BLOCKED.name(), stored).await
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
    /// not change.
    pub fn set_encryption<'a>(
        &'a self,
        bucket: &'a str,
        encryption: Option<DefaultEncryption>,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            if let Some(encryption) = &encryption {
                self.get(bucket).await?;
                // Unlike a later write, this must name a key that exists now.
                let requested = match encryption.asked() {
                    RequestedEncryption::BucketKey(name) => {
                        RequestedEncryption::Master { name: Some(name), context: String::new() }
                    }
                    requested => requested,
                };
                self.keyring().prepare_for(&requested).await?;
            }
            self.store_encryption(bucket, encryption).await
        })
    }

    /// As [`Self::set_encryption`], but a key that the key service lacks only makes writes fail.
    pub async fn import_encryption(
        &self,
        bucket: &str,
        encryption: Option<DefaultEncryption>,
    ) -> Result<()> {
        match self.set_encryption(bucket, encryption.clone()).await {
            Err(Error::Encryption(EncryptionError::Service(_))) => {
                Box::pin(self.store_encryption(bucket, encryption)).await
            }
            set => set,
        }
    }

    async fn store_encryption(
        &self,
        bucket: &str,
        encryption: Option<DefaultEncryption>,
    ) -> Result<()> {
        let change = |value| Value { encryption: encryption.clone(), ..value };
        self.change_bucket(bucket, &change).await.map(drop)
    }
}
